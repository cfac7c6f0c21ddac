//! What only operators do with the objects of a partition.

use crate::declaration::requests;
use crate::objects::call::{alteration, query, setting};
use crate::{CallInfo, Change, GuardedCall, Principal};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, KeyLock, ObjectId, RingChange,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

requests! {
    /// An operator's call. The order of the variants is the wire format.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum KeyManagement -> CallInfo<'_> {
        /// The protected objects after this one. The answer is Found.
        ListProtected(after: Option<ObjectId>) => query(Base);

        /// Deletes an object even if it is protected, or has CKA_DESTROYABLE = false. The answer is Done.
        ForceDestroy(change: Change, object: ObjectId) =>
            alteration(Base).revoking(Some(*change)).guarded_object(*object, GuardedCall::ForceDelete);

        /// The deleted objects after this one that are still kept. The answer is Deleted.
        ListDeleted(after: Option<ObjectId>) => query(Base);

        /// Creates new objects from one or two deleted ones, which are then no longer kept. The answer is Created, in the
        /// same order.
        Restore(change: Change, objects: Vec<ObjectId>) => setting(Base);

        /// Deletes an object, which is then kept for the whole time, as after ForceDestroy. The answer is Done.
        Destroy(change: Change, object: ObjectId) =>
            alteration(Base).revoking(Some(*change)).guarded_object(*object, GuardedCall::Delete);

        /// Which of up to `limits::READ_AHEAD_MAX` objects are locked. The answer is Locks.
        ListLocks(objects: Vec<ObjectId>) => query(Base);

        /// The fingerprints of up to `limits::FINGERPRINTS_PER_REQUEST_MAX` existing or kept objects. The answer is
        /// Fingerprints.
        ListFingerprints(objects: Vec<ObjectId>) => query(Base);
    }
}

/// A partition of a locked group, and some of its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLocks {
    /// True if the partition takes no further unlocked keys.
    pub refuses_unlocked: bool,
    /// The private and secret keys among the named objects.
    pub keys: BTreeMap<ObjectId, KeyLock>,
}

/// A deleted object that can be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedObject {
    /// The id that it had.
    pub object: ObjectId,
    /// Its readable attributes, never with a secret value.
    pub record: AttributeRecord,
    /// Who deleted it.
    pub by: Principal,
    pub deleted: UnixMillis,
    /// When it expires. Time during which the group does not run postpones that.
    pub until: UnixMillis,
}

/// The change of attributes that `key restrict` makes.
pub fn unextractable() -> Attributes {
    [(A::SENSITIVE, V::Bool(true)), (A::EXTRACTABLE, V::Bool(false))].into()
}

/// True for the changes that an operator may make to a protected key. Unprotecting it first would expose it to deletion and
/// to namesakes.
pub fn may_change_protected(change: &Attributes) -> bool {
    *change == unextractable() || RingChange::of(change).is_some()
}

/// True for a change of attributes whose finality an operator has to learn.
pub(crate) fn is_revocation(change: &Attributes) -> bool {
    *change == unextractable() || RingChange::of(change).is_some_and(|change| change.may_restrict())
}
