//! The list of changes to a member's own slot, and the ids of its objects. Pure.

use keyraft_core::domain::{
    ContentKey, Envelope, Fingerprint, GroupId, MemberId, ObjectId, RequestId, SessionObjectId,
};
use keyraft_core::limits;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The handles of objects that exist on one member only have this bit, and not the bit above it. Handles of
/// the group's objects have neither. An application's session objects have the bit above.
const DIRECT_BIT: u64 = 1 << 62;
/// The bits of the member's number in such a handle. The remaining bits count its objects.
const MEMBER_BITS: u32 = 30;

/// True for the handle of an object that exists on one member only.
pub fn is_direct(object: ObjectId) -> bool {
    object.0 >> 62 == 1
}

/// The name of such an object in a token. It always refers to the same content.
pub fn session_name(content: ContentKey) -> SessionObjectId {
    let mut name = [0; 16];
    name[..4].copy_from_slice(b"dir:");
    name[4..8].copy_from_slice(&content.version.0.to_be_bytes());
    name[8..].copy_from_slice(&content.object.0.to_be_bytes());
    SessionObjectId(name)
}

/// The list is full: see [`limits::DIRECT_OBJECTS_MAX`], [`limits::DIRECT_DELETED_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this member has the maximum number of local changes: run 'keyraft synchronize', which undoes or adopts \
     them, depending on the group's option direct_changes"
)]
pub struct ListFull;

/// An object that was created on one member only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberObject {
    pub content: ContentKey,
    /// Its content, encrypted under that name.
    pub envelope: Envelope,
    /// The request that created it, so that a repeated request does not create a second one.
    pub request: RequestId,
    /// The request that makes it an object of the group, once that was started.
    pub adoption: Option<RequestId>,
}

/// All objects that were created or deleted on one member only since the last `synchronize`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_new::new)]
pub struct LocalChangeList {
    group: GroupId,
    member: MemberId,
    /// The number of the last object created.
    #[new(default)]
    last: u32,
    #[new(default)]
    objects: BTreeMap<ObjectId, MemberObject>,
    /// The objects among them that refer to a key that cannot leave the token, with its name. They are not
    /// changes, so `synchronize` keeps them.
    #[new(default)]
    references: BTreeMap<ObjectId, Fingerprint>,
    #[new(default)]
    deleted: BTreeSet<ObjectId>,
    /// The most recent deletions, of both kinds.
    #[new(default)]
    recent_deletions: VecDeque<RequestId>,
}

impl LocalChangeList {
    pub fn is_of(&self, group: GroupId, member: MemberId) -> bool {
        (self.group, self.member) == (group, member)
    }

    /// Begins at a random id in the first half, for a member that continues another one.
    #[must_use]
    pub fn skipping_ids(self, random: u32) -> Self {
        Self { last: random / 2, ..self }
    }

    /// Allocates ids, which are never used again.
    pub fn next_ids(&mut self, count: u64) -> Result<Vec<ObjectId>, ListFull> {
        let member = self.member.0 & ((1 << MEMBER_BITS) - 1);
        let first = self.last;
        self.last = u32::try_from(count).ok().and_then(|count| first.checked_add(count)).ok_or(ListFull)?;
        let id = |sequence: u32| ObjectId(DIRECT_BIT | member << 32 | u64::from(sequence));
        Ok((first + 1..=self.last).map(id).collect())
    }

    /// All objects, by id.
    pub fn objects(&self) -> impl Iterator<Item = &MemberObject> {
        self.objects.values()
    }

    /// The objects that applications have created.
    pub fn created(&self) -> impl Iterator<Item = &MemberObject> {
        self.objects().filter(|entry| !self.references.contains_key(&entry.content.object))
    }

    /// The other objects: the name of a key in the token, and the envelope that refers to it.
    pub fn references(&self) -> impl Iterator<Item = (Fingerprint, ContentKey)> {
        self.references.iter().filter_map(|(object, name)| Some((*name, self.object(*object)?.content)))
    }

    /// Adds an object that refers to the key with this name in the token.
    pub fn put_reference(&mut self, name: Fingerprint, entry: MemberObject) -> Result<(), ListFull> {
        let object = entry.content.object;
        self.put(vec![entry])?;
        self.references.insert(object, name);
        Ok(())
    }

    pub fn object(&self, object: ObjectId) -> Option<&MemberObject> {
        self.objects.get(&object)
    }

    /// The objects that a request has created, in order.
    pub fn created_by(&self, request: RequestId) -> Vec<ObjectId> {
        self.objects().filter(|entry| entry.request == request).map(|entry| entry.content.object).collect()
    }

    /// Adds objects, or replaces older versions.
    pub fn put(&mut self, objects: Vec<MemberObject>) -> Result<(), ListFull> {
        let new = objects.iter().filter(|object| !self.objects.contains_key(&object.content.object)).count();
        if self.objects.len() + new > limits::DIRECT_OBJECTS_MAX {
            return Err(ListFull);
        }
        self.objects.extend(objects.into_iter().map(|object| (object.content.object, object)));
        Ok(())
    }

    /// Removes an object that was deleted by this request.
    pub fn remove(&mut self, object: ObjectId, request: RequestId) {
        self.objects.remove(&object);
        self.record_deletion(request);
    }

    /// Records the request that makes an object part of the group.
    pub fn begin_adoption(&mut self, object: ObjectId, request: RequestId) {
        if let Some(entry) = self.objects.get_mut(&object) {
            entry.adoption = Some(request);
        }
    }

    /// Removes that record, because the group refused the object.
    pub fn end_adoption(&mut self, object: ObjectId) {
        if let Some(entry) = self.objects.get_mut(&object) {
            entry.adoption = None;
        }
    }

    /// Removes an object that is now part of the group, or whose creation was undone.
    pub fn discard(&mut self, object: ObjectId) {
        self.references.remove(&object);
        self.objects.remove(&object);
    }

    /// Objects of the group that were deleted on this member.
    pub fn deleted(&self) -> impl Iterator<Item = ObjectId> {
        self.deleted.iter().copied()
    }

    /// True if this object of the group was deleted on this member.
    pub fn is_deleted(&self, object: ObjectId) -> bool {
        self.deleted.contains(&object)
    }

    /// Records that an object of the group was deleted on this member by this request.
    pub fn delete(&mut self, object: ObjectId, request: RequestId) -> Result<(), ListFull> {
        if self.deleted.len() >= limits::DIRECT_DELETED_MAX && !self.is_deleted(object) {
            return Err(ListFull);
        }
        self.deleted.insert(object);
        self.record_deletion(request);
        Ok(())
    }

    /// Removes such a record: the object was restored, or the group has deleted it too.
    pub fn restore(&mut self, object: ObjectId) {
        self.deleted.remove(&object);
    }

    /// True if this deletion was already executed.
    pub fn has_deleted(&self, request: RequestId) -> bool {
        self.recent_deletions.contains(&request)
    }

    pub fn is_empty(&self) -> bool {
        self.created().next().is_none() && self.deleted.is_empty()
    }

    /// A summary for the operator. None if there are no changes.
    pub fn summary(&self) -> Option<String> {
        let (created, deleted) = (self.created().count(), self.deleted.len());
        (!self.is_empty())
            .then(|| format!("{created} objects were created and {deleted} deleted on this member alone"))
    }

    fn record_deletion(&mut self, request: RequestId) {
        if self.recent_deletions.len() >= limits::DIRECT_ENDED_MAX {
            self.recent_deletions.pop_front();
        }
        self.recent_deletions.push_back(request);
    }
}
