//! Objects that this member imports before their entries exist, so that the primary can name it as a holder.
//!
//! No call can use such an object, because calls look it up in the state. The member keeps it until the log has decided
//! about its id: an entry has created the object, or never can. No clock ends that, so the key is there however late its
//! entry comes. If none comes, the member reports the object, and the primary releases the id.
//!
//! Only session objects are prepared. They end with the process, so a crash leaves none behind.

use super::task::Reconciler;
use keyraft_core::domain::{ContentKey, Envelope, ObjectId, Residency};
use keyraft_core::limits::PREPARED_OBJECTS_MAX;
use keyraft_custody::envelope;
use keyraft_protocol::{ObjectReport, ObjectStatus, TokenHealth};
use keyraft_state::State;
use keyraft_state::command::FIRST_VERSION;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// After this time, a prepared object without an entry is reported. The primary has usually proposed it long before.
const ENTRY_WAIT: Duration = Duration::from_secs(1);

/// A request to import new objects.
pub struct Preparation {
    pub envelopes: Vec<(ContentKey, Envelope)>,
    /// Gets those that this member holds then.
    pub held: oneshot::Sender<Vec<ObjectId>>,
}

/// The prepared objects, each with the time of its request.
#[derive(Default)]
pub(super) struct Prepared(BTreeMap<ObjectId, Instant>);

impl Prepared {
    pub fn ids(&self) -> BTreeSet<ObjectId> {
        self.0.keys().copied().collect()
    }

    /// Removes the objects about which the log has decided. A round has to compare them with the state.
    pub fn take_decided(&mut self, state: &State) -> Vec<ObjectId> {
        self.0.extract_if(.., |id, _| !state.may_create(*id)).map(|(id, _)| id).collect()
    }

    /// The report about the objects whose entries do not come.
    pub fn overdue(&self, state: &State, now: Instant) -> Vec<ObjectReport> {
        let overdue =
            self.0.iter().filter(|(id, since)| **since + ENTRY_WAIT <= now && state.may_create(**id));
        let status = ObjectStatus::Prepared;
        overdue
            .map(|(id, _)| ObjectReport { object: *id, version: FIRST_VERSION, status: status.clone() })
            .collect()
    }
}

impl Reconciler {
    /// Imports and indexes new objects. A failure is not reported: the import is repeated after the commit.
    pub(super) async fn prepare(
        &self,
        Preparation { envelopes, held }: Preparation,
        prepared: &mut Prepared,
    ) {
        let replica = &*self.replica;
        // As with reports, a member counts only once it may serve.
        let is_fit = *self.confirmed.borrow() && self.progress.token() == TokenHealth::Healthy;
        if !is_fit || replica.token.profile().residency != Residency::Session || held.is_closed() {
            return;
        }
        let open = |(name, sealed): (ContentKey, Envelope)| {
            // A late request must not bring back a key that was created and deleted in the meantime.
            let is_new = replica.state.read(|state| state.may_create(name.object));
            let key = replica.keys.get(name.generation).filter(|_| is_new && replica.can_import(name))?;
            Some((name, envelope::open(&key, replica.group, name, &sealed).ok()?))
        };
        let room = PREPARED_OBJECTS_MAX.saturating_sub(prepared.0.len());
        let opened: Vec<_> = envelopes.into_iter().filter_map(open).take(room).collect();
        let mut ids: Vec<ObjectId> = opened.iter().map(|(name, _)| name.object).collect();
        let now = self.clock.now();
        prepared.0.extend(ids.iter().map(|id| (*id, now)));
        let resident: Vec<_> =
            opened.iter().filter(|(_, content)| content.record.class.is_resident()).cloned().collect();
        let enter = || {
            opened.iter().for_each(|(name, content)| replica.index.enter(name.object, name.version, content))
        };
        // The token's thread begins first.
        let (results, ()) = tokio::join!(biased; self.import_opened(resident), async { enter() });
        for (object, result) in results {
            match result {
                Ok(()) => self.metrics.imported(true),
                Err(_) => ids.retain(|id| *id != object),
            }
        }
        // The primary may have stopped waiting.
        let _ = held.send(ids);
    }
}
