//! Objects that were created or deleted in one member's own slot. Only that member knows about them, until
//! `synchronize` undoes the changes or applies them to the group. The list is a small file in the member's
//! data directory. This module keeps it on disk, and decrypted in memory. The keys in it are encrypted like
//! those of the group, and are imported into the token when they are used, like session objects.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyraft_core::atomic_file::{self, AtomicFileError};
use keyraft_core::domain::{
    Attributes, ContentKey, Envelope, Fingerprint, GroupId, MemberId, ObjectId, RequestId, SessionObjectId,
};
use keyraft_core::limits;
use keyraft_custody::envelope::{self, EnvelopeError};
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};

use crate::envelope::EnvelopeKeys;
use crate::virtual_slot::index::{Index, Page};
use crate::virtual_slot::sealed::Opened;

const FILE: &str = "direct";

/// Why the list cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum LocalChangesError {
    #[error(transparent)]
    File(#[from] AtomicFileError),
    /// An object in it cannot be decrypted.
    #[error("object {object} cannot be decrypted: {source}")]
    Sealed { object: ObjectId, source: EnvelopeError },
    /// The list has changed since it was read.
    #[error("another local change on this member was saved first: try again")]
    Superseded,
}

/// The list of one member, for concurrent readers.
pub struct LocalChanges {
    path: PathBuf,
    group: GroupId,
    keys: Arc<EnvelopeKeys>,
    current: RwLock<Snapshot>,
    write_lock: Mutex<()>,
    changing: tokio::sync::Mutex<()>,
}

/// The list as on disk, and decrypted.
struct Snapshot {
    list: Arc<LocalChangeList>,
    index: Index,
    opened: BTreeMap<ObjectId, (ContentKey, Arc<Opened>)>,
}

impl LocalChanges {
    /// Reads the list in a member's data directory. The list of another member or group that used the
    /// directory before is ignored.
    pub fn open(
        dir: &Path,
        group: GroupId,
        member: MemberId,
        keys: Arc<EnvelopeKeys>,
    ) -> Result<Self, LocalChangesError> {
        let path = dir.join(FILE);
        let list = atomic_file::read::<LocalChangeList>(&path, limits::DIRECT_LIST_MAX_BYTES)?;
        let list = list
            .filter(|list| list.is_of(group, member))
            .unwrap_or_else(|| LocalChangeList::new(group, member));
        let current = Snapshot::of(list, group, &keys)?;
        Ok(Self {
            path,
            group,
            keys,
            current: RwLock::new(current),
            write_lock: Mutex::default(),
            changing: Default::default(),
        })
    }

    /// The current list, to be passed to [`LocalChanges::save`] as the base of a change.
    pub fn list(&self) -> Arc<LocalChangeList> {
        self.current.read().list.clone()
    }

    /// Replaces the list `before` by another one. Blocks until it is on disk.
    pub fn save(
        &self,
        before: &Arc<LocalChangeList>,
        list: LocalChangeList,
    ) -> Result<(), LocalChangesError> {
        // A caller may stop waiting while its change is being written. The next change must include it.
        let _guard = self.write_lock.lock();
        if !Arc::ptr_eq(before, &self.list()) {
            return Err(LocalChangesError::Superseded);
        }
        let next = Snapshot::of(list, self.group, &self.keys)?;
        atomic_file::write(&self.path, &*next.list, limits::DIRECT_LIST_MAX_BYTES)?;
        *self.current.write() = next;
        Ok(())
    }

    /// The same on another thread.
    pub async fn replace(
        self: &Arc<Self>,
        before: &Arc<LocalChangeList>,
        list: LocalChangeList,
    ) -> ApiResult<()> {
        let (changes, before) = (self.clone(), before.clone());
        let saved = crate::blocking::spawn_blocking(move || changes.save(&before, list)).await;
        saved.map_err(|error| ApiError::new(FailureKind::Internal, error))?.map_err(|error| match error {
            LocalChangesError::Superseded => ApiError::new(FailureKind::Busy, error),
            error => ApiError::new(FailureKind::Internal, error),
        })
    }

    /// Changes are made one at a time.
    pub async fn lock(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.changing.lock().await
    }

    /// True if this object of the group was deleted on this member.
    pub fn is_deleted(&self, object: ObjectId) -> bool {
        self.current.read().list.is_deleted(object)
    }

    /// An object that exists on this member only, and the name of its envelope.
    pub fn get(&self, object: ObjectId) -> Option<(ContentKey, Arc<Opened>)> {
        self.current.read().opened.get(&object).cloned()
    }

    /// See [`Index::find`].
    pub fn find(&self, template: &Attributes, private: bool, after: Option<ObjectId>, count: usize) -> Page {
        self.current.read().index.find(template, private, after, count, |_| true)
    }
}

impl Snapshot {
    fn of(list: LocalChangeList, group: GroupId, keys: &EnvelopeKeys) -> Result<Self, LocalChangesError> {
        let (mut index, mut opened) = (Index::default(), BTreeMap::new());
        for object in list.objects() {
            let content_key = object.content;
            let content = match keys.get(content_key.generation) {
                Some(key) => envelope::open(&key, group, content_key, &object.envelope),
                None => Err(EnvelopeError::DoesNotOpen),
            };
            let content =
                content.map_err(|source| LocalChangesError::Sealed { object: content_key.object, source })?;
            index.enter(content_key.object, content_key.version, &content.record);
            opened.insert(
                content_key.object,
                (content_key, Arc::new(Opened::new(content_key.generation, content))),
            );
        }
        Ok(Self { list: Arc::new(list), index, opened })
    }
}

// The list of changes to a member's own slot, and the ids of its objects. Pure.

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

#[cfg(test)]
mod tests {
    use keyraft_core::domain::{
        AttributeRecord, AttributeType as A, AttributeValue as V, ClientId, EnvelopeContent, Generation,
        LogIndex, ObjectClass, Version,
    };
    use keyraft_custody::envelope::EnvelopeKey;

    use super::*;

    const GROUP: GroupId = GroupId([7; 8]);

    fn keys() -> Arc<EnvelopeKeys> {
        let keys = EnvelopeKeys::default();
        keys.insert(Generation(1), EnvelopeKey::from_bytes([3; 32]));
        Arc::new(keys)
    }

    fn request(sequence: u64) -> RequestId {
        RequestId { client: ClientId { born: LogIndex(1), nonce: 1 }, sequence }
    }

    fn add_object(list: &mut LocalChangeList, label: &str) -> ObjectId {
        let object = list.next_ids(1).expect("allocates ids")[0];
        let content = ContentKey { object, version: Version(1), generation: Generation(1) };
        let attributes = Attributes::from([(A::LABEL, V::Bytes(label.as_bytes().to_vec()))]);
        let record = AttributeRecord { class: ObjectClass::Data, algorithm: None, attributes };
        let body = EnvelopeContent { record, wrapped: None };
        let keys = keys();
        let key = keys.get(Generation(1)).expect("exists");
        let envelope = envelope::seal(&key, GROUP, content, &body, [1; 12]).expect("seals");
        let new = MemberObject { content, envelope, request: request(object.0), adoption: None };
        list.put(vec![new]).expect("has free space");
        object
    }

    #[test]
    fn list_survives_a_restart_and_ids_are_never_reused() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let open = |member| LocalChanges::open(dir.path(), GROUP, MemberId(member), keys()).expect("opens");
        let local_changes = open(2);
        let mut list = LocalChangeList::clone(&local_changes.list());
        let (one, two) = (add_object(&mut list, "one"), add_object(&mut list, "two"));
        list.delete(ObjectId(9), request(1)).expect("has free space");
        list.remove(two, request(2));
        let before = local_changes.list();
        local_changes.save(&before, list.clone()).expect("saves");
        assert!(matches!(local_changes.save(&before, list), Err(LocalChangesError::Superseded)));
        let reopened = open(2);
        assert!(reopened.get(one).is_some() && reopened.get(two).is_none());
        assert!(reopened.is_deleted(ObjectId(9)) && !reopened.is_deleted(ObjectId(8)));
        let list = reopened.list();
        assert!(
            list.has_deleted(request(1)) && list.has_deleted(request(2)) && !list.has_deleted(request(3))
        );
        assert_eq!(list.created_by(request(one.0)), [one]);
        let mut list = LocalChangeList::clone(&list);
        let next = list.next_ids(1).expect("allocates ids")[0];
        assert!(next > two && is_direct(next) && !is_direct(ObjectId(9)));
        let label = Attributes::from([(A::LABEL, V::Bytes(b"one".to_vec()))]);
        assert_eq!(reopened.find(&label, false, None, 5).objects, [one]);
        // The list of a previous member is not used by the next one.
        assert!(open(3).get(one).is_none());
    }

    #[test]
    fn list_encrypted_with_another_key_is_refused() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let local_changes = LocalChanges::open(dir.path(), GROUP, MemberId(2), keys()).expect("opens");
        let mut list = LocalChangeList::clone(&local_changes.list());
        add_object(&mut list, "one");
        local_changes.save(&local_changes.list(), list).expect("saves");
        let other = EnvelopeKeys::default();
        other.insert(Generation(1), EnvelopeKey::from_bytes([4; 32]));
        let opened = LocalChanges::open(dir.path(), GROUP, MemberId(2), Arc::new(other));
        assert!(matches!(opened, Err(LocalChangesError::Sealed { .. })));
    }

    #[test]
    fn full_list_refuses_more_entries() {
        let mut list = LocalChangeList::new(GROUP, MemberId(1));
        for object in 0..limits::DIRECT_DELETED_MAX as u64 {
            list.delete(ObjectId(object), request(object)).expect("has free space");
        }
        assert_eq!(list.delete(ObjectId(u64::MAX), request(0)), Err(ListFull));
        assert!(
            list.has_deleted(request(limits::DIRECT_DELETED_MAX as u64 - 1)) && !list.has_deleted(request(0))
        );
        for _ in 0..limits::DIRECT_OBJECTS_MAX {
            add_object(&mut list, "x");
        }
        let more = list.objects().next().expect("exists").clone();
        let content = ContentKey { object: list.next_ids(1).expect("allocates ids")[0], ..more.content };
        assert_eq!(list.put(vec![MemberObject { content, ..more }]), Err(ListFull));
    }
}
