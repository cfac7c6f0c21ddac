//! The blocking parts of a round: planning the steps for the token, and updating the index of objects. For many objects,
//! each runs on a separate thread.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use keyraft_core::clock::MemberClock;
use keyraft_core::domain::{
    ContentKey, EnvelopeContent, Generation, GroupId, KeyLock, MemberId, ObjectId, Unlocked, Version,
};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::envelope;
use keyraft_state::{Phase, State};
use keyraft_token::{KeySource, Token};
use parking_lot::Mutex;
use tracing::warn;

use super::object_index::ObjectIndex;
use super::plan::{Plan, plan};
use crate::envelope::EnvelopeKeys;
use crate::local_changes::LocalChanges;
use crate::raft::AppliedState;
use crate::telemetry::LogThrottle;

/// From this number of objects on, the reconciler reads their envelopes on all processors.
const INDEX_PARALLEL_MIN: usize = 4096;

/// What is compared: the replicated state, and this member's copies of it.
pub struct Replica {
    pub me: MemberId,
    pub group: GroupId,
    pub state: Arc<AppliedState>,
    pub token: Token,
    pub keys: Arc<EnvelopeKeys>,
    /// Objects that were deleted on this member only.
    pub local_changes: Arc<LocalChanges>,
    pub index: Arc<ObjectIndex>,
}

#[derive(Default)]
pub(super) struct Scope {
    /// True for all objects in the replicated state, in the index or in the token.
    pub all: bool,
    pub objects: BTreeSet<ObjectId>,
    /// Objects that stay in the index and the token although they are not in the state yet.
    pub prepared: BTreeSet<ObjectId>,
}

pub(super) struct Differences {
    pub compared: BTreeSet<ObjectId>,
    pub plan: Plan,
    /// Those whose entry in the index is missing, old or superfluous.
    pub outdated: Vec<ObjectId>,
}

/// Why the index does not have the current version of an object.
pub(super) enum NotIndexed {
    /// This member lacks its generation.
    Waiting,
    /// Its envelope cannot be read, for this reason.
    Unreadable(String),
}

impl Replica {
    /// See [`plan`] for `confirmed`.
    pub(super) fn compare(&self, scope: Scope, confirmed: bool) -> Differences {
        self.state.read(|state| {
            let mut compared = scope.objects;
            if scope.all {
                let (indexed, imported) = (self.index.ids(), self.token.imported_objects());
                let unreadable = self.index.catalog().unreadable();
                let strays = indexed
                    .into_iter()
                    .chain(imported)
                    .chain(unreadable)
                    .filter(|id| state.object(*id).is_none());
                compared = state.objects().map(|(id, _)| id).chain(strays).chain(compared).collect();
            }
            compared.retain(|id| !scope.prepared.contains(id) || state.object(*id).is_some());
            let locked_in = |id| {
                let generation = state.lock().first.and_then(|_| state.object(id))?.content.generation;
                state.locked_smk(generation).map(|_| generation)
            };
            // Locking keeps a key's version, but a copy from before can be changed in the token.
            let is_stale = |id| {
                locked_in(id)
                    .is_some_and(|now| self.token.imported_unlocked_in(id).is_some_and(|then| then != now))
            };
            let imported_version = |id| {
                self.token.imported_version(id).map(|version| if is_stale(id) { Version(0) } else { version })
            };
            let awaits_lock = |id| {
                self.index.entry(id).and_then(|entry| entry.lock) == Some(KeyLock::Unlocked(Unlocked::NotYet))
            };
            let is_deleted_here = |id| self.local_changes.is_deleted(id);
            let plan = plan(state, self.me, imported_version, is_deleted_here, &compared, confirmed);
            let is_current = |id: &ObjectId| {
                state
                    .object(*id)
                    .is_some_and(|object| self.index.version(*id) == Some(object.content.version))
                    && !(locked_in(*id).is_some() && awaits_lock(*id))
            };
            let (current, outdated): (Vec<ObjectId>, _) = compared.iter().copied().partition(is_current);
            // A finalization, an exclusion or a move changes no entry.
            for batch in current.chunks(limits::INDEX_BATCH) {
                self.index.update_catalog(state, batch);
            }
            Differences { compared, plan, outdated }
        })
    }

    /// Returns the objects that are still outdated. One processor is left to the token if it `is_importing` meanwhile.
    pub(super) fn update_index(
        &self,
        objects: &[ObjectId],
        is_importing: bool,
    ) -> Vec<(ObjectId, NotIndexed)> {
        let (batches, failures) = (Mutex::new(objects.chunks(limits::INDEX_BATCH)), Mutex::new(Vec::new()));
        let next_batch = || batches.lock().next();
        let work = || std::iter::from_fn(next_batch).for_each(|batch| self.index_batch(batch, &failures));
        if objects.len() < INDEX_PARALLEL_MIN {
            work();
            return failures.into_inner();
        }
        std::thread::scope(|threads| {
            let processors = std::thread::available_parallelism().map_or(1, usize::from);
            // The threads insert one at a time, so it takes one more to keep all processors busy.
            let count = if is_importing { processors - 1 } else { processors + 1 };
            for _ in 1..count {
                // If a thread cannot be started, the others do its work.
                let _ = std::thread::Builder::new().name("index".into()).spawn_scoped(threads, work);
            }
            work();
        });
        failures.into_inner()
    }

    fn index_batch(&self, batch: &[ObjectId], failures: &Mutex<Vec<(ObjectId, NotIndexed)>>) {
        let (hasher, mut entries) = (self.index.hasher(), Vec::with_capacity(batch.len()));
        for &id in batch {
            match self.current_content(id) {
                None => self.index.remove(id),
                Some(name) if !self.has_envelope_key(name) => failures.lock().push((id, NotIndexed::Waiting)),
                Some(name) => match self.open(name) {
                    Ok(content) => entries.push((id, hasher.entry_of_content(name.version, &content))),
                    Err(reason) => failures.lock().push((id, NotIndexed::Unreadable(reason))),
                },
            }
        }
        self.index.insert(entries);
        self.state.read(|state| self.index.update_catalog(state, batch));
    }

    /// During a long round, an object may have been rewrapped, and its old envelope deleted.
    pub(super) fn current_content(&self, id: ObjectId) -> Option<ContentKey> {
        self.state.read(|state| state.object(id).map(|object| object.content))
    }

    /// False if this member is about to import the generation, or has joined after its retirement and is still applying
    /// old entries.
    fn has_envelope_key(&self, name: ContentKey) -> bool {
        self.keys.get_even_if_retired(name.generation).is_some()
    }

    /// False while the key of an object cannot be imported yet. In a group without an SMK, it also has to be cloned for
    /// this token. In a locked group, the token needs the locked SMK.
    pub(super) fn can_import(&self, name: ContentKey) -> bool {
        let is_cloned_for_others = |state: &State| {
            let cloning = state.smks().find(|smk| smk.generation == name.generation)?.cloning.as_ref()?;
            Some(!self.token.can_unwrap_clones(name.generation, &cloning.tokens))
        };
        let locked =
            self.state.read(|state| state.lock().generations.get(&name.generation).map(|(id, _)| *id));
        locked.is_none_or(|id| self.token.locked_smks().contains(&id))
            && self.has_envelope_key(name)
            && self.state.read(is_cloned_for_others) != Some(true)
    }

    pub(super) fn open(&self, name: ContentKey) -> Result<EnvelopeContent, String> {
        open_stored(&self.state, &self.keys, self.group, name)
    }
}

// Reads keys from the store, for the reconciler and for a token that imports them on demand.

pub(super) struct StoredKeys {
    pub group: GroupId,
    /// Weak, because the threads of a hung token must not keep the store open.
    pub state: Weak<AppliedState>,
    pub keys: Arc<EnvelopeKeys>,
    pub clock: MemberClock,
    pub warnings: LogThrottle<ObjectId>,
}

impl KeySource for StoredKeys {
    fn is_being_created(&self, object: ObjectId) -> bool {
        self.state.upgrade().is_some_and(|state| {
            state
                .read(|state| state.object(object).is_some_and(|row| matches!(row.phase, Phase::Creating(_))))
        })
    }

    fn load(&self, object: ObjectId) -> Option<(Generation, EnvelopeContent)> {
        let state = self.state.upgrade()?;
        let name = state.read(|state| {
            state.object(object).filter(|row| !matches!(row.phase, Phase::Deleting(_))).map(|row| row.content)
        })?;
        let content = open_stored(&state, &self.keys, self.group, name);
        Some((name.generation, content.inspect_err(|reason| self.warn_unreadable(object, reason)).ok()?))
    }
}

impl StoredKeys {
    fn warn_unreadable(&self, object: ObjectId, reason: &str) {
        if self.warnings.should_log(object, self.clock.now()) {
            warn!(
                code = Event::KeyNotLoaded.code(), %object, reason,
                "a key could not be read from the store on demand; other members use it instead"
            );
        }
    }
}

/// Reads an envelope from the store, and decrypts it.
pub(crate) fn open_stored(
    state: &AppliedState,
    keys: &EnvelopeKeys,
    group: GroupId,
    name: ContentKey,
) -> Result<EnvelopeContent, String> {
    let envelope = match state.content(name) {
        Ok(Some(envelope)) => envelope,
        Ok(None) => return Err(format!("the store lacks the content of object {name}")),
        Err(error) => return Err(format!("the store cannot read object {name}: {error}")),
    };
    let key = keys
        .get_even_if_retired(name.generation)
        .ok_or_else(|| format!("this member has no envelope key of generation {}", name.generation))?;
    envelope::open(&key, group, name, &envelope).map_err(|error| error.to_string())
}
