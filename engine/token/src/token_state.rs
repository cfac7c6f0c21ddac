//! The state of an open token: the session that owns session objects, the index of its objects, and the lock
//! that orders its calls.
//!
//! A handle is only a number, and a token may give it to the next object. So the keys that operations use are destroyed
//! under the exclusive lock, and an operation begins under the shared one: it cannot begin with another key than the
//! one that it has looked up. A copy that was only found in the token is not used before an import has verified it.

use crate::backend::Handle;
use crate::checks::finding::Finding;
use crate::device::library::SlotLock;
use crate::device::session::{Device, Role, Session};
use crate::device::tag::Tag;
use crate::embedded::shards::Shards;
use crate::error::{Fault, retry};
use crate::objects::session_object_cache::{CachedObjectName, KeySource, SessionObjectCache};
use crate::operations::stream_state::OpenStreams;
use crate::workers::watchdog::RunningCalls;
use crate::{Result, TokenError, TokenErrorCause};
use keyraft_core::domain::{
    AttributeType as A, CloningKey, ContentKey, Generation, GroupId, LockedSmkId, ObjectId,
    TokenCapabilities, Version,
};
use keyraft_core::key_encoding::PublicKey;
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

#[derive(Default)]
pub(super) struct Copies {
    /// The content that was imported and verified since this start. None for copies that were only found.
    pub verified: Option<ContentKey>,
    /// The copies with a tag, and others that could not be destroyed yet.
    pub tagged: Vec<(ContentKey, Handle)>,
    /// A session object without a tag, for operations.
    pub session_copy: Option<Handle>,
    /// True until the first use has tried to create the session copy.
    pub is_copy_due: bool,
    /// The generation from which a key that could be locked was imported as an unlocked one.
    pub unlocked_in: Option<Generation>,
}

impl Copies {
    /// The handle for operations: the session copy if there is one.
    pub fn usable(&self) -> Option<Handle> {
        let name = self.verified?;
        self.session_copy.or_else(|| self.tagged.iter().find(|(n, _)| *n == name).map(|(_, handle)| *handle))
    }
}

pub(super) struct Smk {
    /// The token object.
    pub token: Handle,
    /// A session copy with the same protection, because operations with token objects are slow in kryoptic.
    pub session_copy: Handle,
}

/// What is known of locked SMKs besides their token objects, which are in [`Index::found`].
#[derive(Default)]
pub(super) struct LockedSmks {
    /// Those whose token objects have failed their check.
    pub damaged: BTreeSet<LockedSmkId>,
    /// Session copies with the same restrictions, oldest first.
    pub copies: Vec<(LockedSmkId, Handle)>,
    /// Session copies that unwrap keys as extractable, each with the only SMK for which they may. None if the token has
    /// reported a failure, after which it may have the copy anyway.
    pub opened: BTreeMap<LockedSmkId, Option<(Handle, LockedSmkId)>>,
}

/// One of the member's RSA keys in the token.
#[derive(Clone)]
pub(super) struct MemberKey {
    pub handle: Handle,
    pub public: PublicKey,
}

/// The known objects in the token. The index is built when the token is opened and updated afterwards, so a
/// serving token is never searched.
#[derive(Default)]
pub(super) struct Index {
    pub group: Option<GroupId>,
    /// Token objects with a tag that were found when the token was opened.
    pub found: BTreeMap<Tag, Vec<Handle>>,
    /// Not a hash table: one that grows is copied at once, while the runtime's threads wait for the index.
    pub keys: BTreeMap<ObjectId, Copies>,
    /// The object whose copies an import has taken out of `keys` until it ends, with their version.
    pub being_replaced: Option<(ObjectId, Version)>,
    /// New keys that are being stored under the shared lock.
    pub being_stored: BTreeSet<ObjectId>,
    pub smks: BTreeMap<Generation, Smk>,
    /// The session copies of retired SMKs.
    pub retired_smks: BTreeMap<Generation, Handle>,
    pub locked: LockedSmks,
    pub member_keys: BTreeMap<Tag, MemberKey>,
    /// The private and the public cloning key, once they are verified.
    pub cloning_key: Option<(Handle, CloningKey)>,
    pub cached_objects: SessionObjectCache,
    /// For keys that are only listed: they count as verified and have no copy, except in `cached_objects`.
    pub key_source: Option<Arc<dyn KeySource>>,
}

impl Index {
    /// Adds the found objects of this group to its keys.
    pub fn set_group(&mut self, group: GroupId) {
        if self.group == Some(group) {
            return;
        }
        self.group = Some(group);
        let keys = self.found.iter().filter_map(|(tag, handles)| match tag {
            Tag::Key(g, name) if *g == group => Some((*name, handles)),
            _ => None,
        });
        for (name, handles) in keys {
            let copies = self.keys.entry(name.object).or_default();
            copies.tagged.extend(handles.iter().map(|handle| (name, *handle)));
        }
        self.found.retain(|tag, _| !matches!(tag, Tag::Key(g, _) if *g == group));
    }

    /// See [`Token::list_key`](crate::Token::list_key).
    pub fn list_key(&mut self, name: ContentKey) -> bool {
        let is_new = !self.keys.contains_key(&name.object);
        if is_new {
            self.keys.insert(name.object, Copies { verified: Some(name), ..Copies::default() });
        }
        is_new
    }

    /// Removes all copies of an object from the index, including one that was imported on demand.
    pub fn take_copies(&mut self, object: ObjectId) -> Option<Copies> {
        let copies = self.keys.remove(&object)?;
        let cached = self.cached_objects.remove(CachedObjectName::Replicated(object));
        Some(Copies { session_copy: copies.session_copy.or(cached), ..copies })
    }

    /// The version of an object in the token, also while it is imported again.
    pub fn imported_version(&self, object: ObjectId) -> Option<Version> {
        let replaced = self.being_replaced.filter(|(other, _)| *other == object).map(|(_, version)| version);
        self.keys.get(&object).map(Self::version).or(replaced)
    }

    /// Version 0 means that the copies were found and are not verified yet.
    pub fn version(copies: &Copies) -> Version {
        copies.verified.map_or(Version(0), |name| name.version)
    }
}

/// The state that is readable through all handles of the token.
pub(super) struct TokenState {
    pub device: Arc<Device>,
    pub profile: TokenCapabilities,
    pub findings: Vec<Finding>,
    /// True if workers generate and store new keys under the shared lock.
    pub concurrent_writes: bool,
    pub index: Mutex<Index>,
    pub calls: Arc<RunningCalls>,
}

pub(super) struct HealthCheckKey {
    pub key: Handle,
    pub expected: Vec<u8>,
    /// A session key that signs, because some broken tokens can still encrypt.
    pub signer: Option<(Handle, PublicKey)>,
    /// The path, device and inode of the embedded token's database. The token continues to work when the file
    /// is deleted.
    pub file: Option<(PathBuf, u64, u64)>,
    /// When that file had last changed before the stored key passed a check.
    pub checked_change: Mutex<Option<(i64, i64)>>,
}

/// An open token. Owned by its threads only: its sessions are closed when the last of them ends.
pub(super) struct TokenInner {
    pub streams: OpenStreams,
    pub shards: Shards,
    /// Owns all permanent session objects. Only used while `object_lock` is locked exclusively.
    pub owner_session: Session,
    /// Operations take the shared lock, changes of objects the exclusive one. Otherwise SoftHSM returns
    /// errors and loses handles. The lock is fair, so that neither side starves.
    pub object_lock: RwLock<()>,
    /// The number of operations, which tells imports whether applications are using the token.
    pub uses: AtomicU64,
    /// False if operations use token objects.
    pub session_copies: bool,
    pub state: Arc<TokenState>,
    pub health_check: HealthCheckKey,
    /// Releases the slot for another handle after the sessions are closed. Dropped last.
    pub _slot_lock: SlotLock,
}

impl Drop for TokenInner {
    fn drop(&mut self) {
        self.state.device.spare_sessions.get().inspect(|spare| spare.close_all());
    }
}

impl TokenInner {
    pub fn open_session(&self) -> Result<Session, Fault> {
        self.state.device.open(Role::Worker)
    }

    /// Runs a change that touches neither the owner session nor an object that others use.
    pub fn write_own<T>(&self, change: impl FnOnce() -> T) -> T {
        if self.state.concurrent_writes {
            let _shared = self.object_lock.read();
            return change();
        }
        let exclusive = self.object_lock.write();
        let result = change();
        RwLockWriteGuard::unlock_fair(exclusive);
        result
    }

    pub fn group(&self) -> Result<GroupId> {
        self.state.index.lock().group.ok_or(TokenError::Unbound)
    }

    /// The handle for wrapping and unwrapping.
    pub fn smk(&self, generation: Generation) -> Result<Handle> {
        let index = self.state.index.lock();
        let retired = || index.retired_smks.get(&generation).copied();
        let live = index
            .smks
            .get(&generation)
            .map(|smk| if self.session_copies { smk.session_copy } else { smk.token });
        live.or_else(retired).ok_or(TokenError::NoSmk(generation))
    }

    /// Destroys an object, and returns whether it is gone. The caller holds the exclusive lock.
    pub fn destroy(&self, handle: Handle) -> Result<bool> {
        Ok(self.shards.destroy_copies(handle)? && self.owner_session.destroy_and_check(handle)?)
    }

    /// Destroys one of keyraft's own keys, which `what` names. The caller holds the exclusive lock.
    pub fn destroy_own(&self, handle: Handle, what: &'static str) -> Result<()> {
        retry(|| self.destroy(handle)?.then_some(()).ok_or(TokenError::OwnKeyNotDestroyed(what)))
    }

    /// Destroys an object of a failed step. It is tried repeatedly, because no list has the object for a later
    /// attempt. The caller holds the exclusive lock.
    pub fn discard(&self, handle: Handle) -> Result<()> {
        retry(|| self.destroy(handle)).map(drop)
    }

    /// Destroys the token objects or the session objects with this CKA_ID. A call that fails may have created one without
    /// returning its handle, and the owner session is not closed after an error. The caller holds the exclusive lock.
    pub fn destroy_unreported(&self, id: &str, is_stored: bool, what: &'static str) -> Result<()> {
        let found = self.owner_session.find_by(A::ID, id, is_stored)?;
        found.into_iter().try_for_each(|object| self.destroy_own(object, what))
    }
}

/// The error of a call that a working token never refuses.
pub(super) fn broken(fault: Fault) -> TokenError {
    TokenError::from(fault).with_cause(TokenErrorCause::Failed)
}
