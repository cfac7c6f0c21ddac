//! Reads keys from the store, for the reconciler and for a token that imports them on demand.

use crate::envelope::EnvelopeKeys;
use crate::raft::AppliedState;
use crate::telemetry::LogThrottle;
use keyraft_core::clock::MemberClock;
use keyraft_core::domain::{ContentKey, EnvelopeContent, Generation, GroupId, ObjectId};
use keyraft_core::events::Event;
use keyraft_custody::envelope;
use keyraft_state::Phase;
use keyraft_token::KeySource;
use std::sync::{Arc, Weak};
use tracing::warn;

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
