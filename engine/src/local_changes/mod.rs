//! Objects that were created or deleted in one member's own slot. Only that member knows about them, until
//! `synchronize` undoes the changes or applies them to the group. The list is a small file in the member's
//! data directory. This module keeps it on disk, and decrypted in memory. The keys in it are encrypted like
//! those of the group, and are imported into the token when they are used, like session objects.

mod list; // the content of the file (pure)

pub use list::{ListFull, LocalChangeList, MemberObject, is_direct, session_name};

use crate::envelope::EnvelopeKeys;
use crate::virtual_slot::index::{Index, Page};
use crate::virtual_slot::sealed::Opened;
use keyraft_core::atomic_file::AtomicFileError;
use keyraft_core::domain::{Attributes, ContentKey, GroupId, MemberId, ObjectId};
use keyraft_core::{atomic_file, limits};
use keyraft_custody::envelope;
use keyraft_custody::envelope::EnvelopeError;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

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

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{
        AttributeRecord, AttributeType as A, AttributeValue as V, ClientId, EnvelopeContent, Generation,
        LogIndex, ObjectClass, RequestId, Version,
    };
    use keyraft_custody::envelope::EnvelopeKey;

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
