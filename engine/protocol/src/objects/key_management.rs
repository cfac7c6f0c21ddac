//! What only operators do with the objects of a partition.

use std::collections::BTreeMap;

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ForeignObject, KeyAlgorithm,
    KeyLock, ObjectClass, ObjectId, PartitionId,
};
use serde::{Deserialize, Serialize};

use crate::declaration::{local_write, requests};
use crate::objects::call::{alteration, query, setting};
use crate::{Answer, CallInfo, Change, GuardedCall, Principal, RequestInfo};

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

/// The change of attributes that `key restrict` makes. An operator may also make it to a protected key.
pub fn unextractable() -> Attributes {
    [(A::SENSITIVE, V::Bool(true)), (A::EXTRACTABLE, V::Bool(false))].into()
}

// Requests of `key adopt`. They concern the token of the member that receives them, and may be repeated.

requests! {
    /// A request of `key adopt`. The order of the variants is the wire format.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    #[serde(remote = "Self")]
    pub enum KeyAdoptionRequest -> RequestInfo<'_>, within ClientRequest::KeyAdoption {
        /// Lists the objects in the token that keyraft did not create.
        List {
            /// Only those with this CKA_LABEL.
            label: Option<String>,
        } => local_write(Base).shown_as("key adopt"),
            fn foreign_objects -> Vec<ForeignObject> { Answer::KeyAdoption(KeyAdoptionAnswer::Listed(all)) => all };

        /// Takes one of them into a partition, if that is possible.
        Adopt(object: ForeignObject, partition: PartitionId) => local_write(Base)
            .in_partition(*partition)
            .with("handle", object.handle)
            .audited_by_fields("key adopt"),
            fn adopt_key -> AdoptionRow { Answer::KeyAdoption(KeyAdoptionAnswer::Adopted(row)) => row };
    }
}

/// An answer for `key adopt`. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum KeyAdoptionAnswer {
    /// The answer to List.
    Listed(Vec<ForeignObject>),
    /// The answer to Adopt.
    Adopted(AdoptionRow),
}

/// An object of the token, and what became of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptionRow {
    /// CKA_LABEL.
    pub label: String,
    /// CKA_ID.
    pub id: Vec<u8>,
    pub class: ObjectClass,
    /// Type and size of a key, if groups support it.
    pub algorithm: Option<KeyAlgorithm>,
    /// What became of it.
    pub outcome: AdoptionOutcome,
}

/// What became of an object. The original is unchanged in any case. The order of the variants is the wire
/// format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdoptionOutcome {
    /// The group has a copy now.
    Adopted,
    /// The group already has it, as this object.
    Present(ObjectId),
    /// The group cannot have it, for this reason. It can be used in the member's own slot.
    MemberOnly(String),
    /// It can only be used with the token's own library, for this reason.
    Skipped(String),
}
