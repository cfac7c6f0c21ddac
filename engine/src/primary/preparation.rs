//! Lets the members import new keys before their entries are proposed, so that a creation takes one entry.

use super::{Primary, unfinished_change};
use crate::context::{SharedRuns, calls};
use crate::reconciler::Preparation;
use futures::future::try_join_all;
use keyraft_core::domain::{ContentKey, Envelope, Feature, MemberId, ObjectId, Residency};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::ApiResult;
use keyraft_state::{Holders, NewObject, State};
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;
use tokio::time::timeout;

type Envelopes = Vec<(ContentKey, Envelope)>;

/// The result has the members that were asked, and the objects that all of them hold.
pub(super) type SharedPreparations = SharedRuns<Envelopes, Option<(Holders, Vec<ObjectId>)>>;

/// The members that changes wait for, if all of them can prepare objects.
fn members_to_ask(state: &State) -> Option<Holders> {
    let members = state.required();
    let has_session_keys =
        |id: &MemberId| state.member(*id).is_some_and(|row| row.info.profile.residency == Residency::Session);
    (state.supports(Feature::PreparedCreations) && members.iter().all(has_session_keys))
        .then(|| Holders { members, since: state.applied() })
}

/// The envelopes of the first creations that fit into one request.
fn in_one_request(creations: Vec<Envelopes>) -> Envelopes {
    let (mut count, mut bytes) = (0, 0);
    let fits = |envelopes: &Envelopes| {
        count += envelopes.len();
        bytes += envelopes.iter().map(|(_, envelope)| envelope.sealed.len()).sum::<usize>();
        count <= limits::PREPARED_OBJECTS_MAX && bytes <= limits::APPEND_MAX_BYTES
    };
    creations.into_iter().take_while(fits).flatten().collect()
}

impl Primary {
    /// Lets all members that changes wait for import the objects of a creation. None if one of them has not done so.
    pub async fn prepare(&self, objects: &[NewObject]) -> Option<Holders> {
        // Which members may have another kind of key is only decided when its entry is applied.
        let is_for_all = |object: &NewObject| object.excluded.is_empty() && object.not_approved.is_none();
        if !objects.iter().all(is_for_all) || self.cx.state.read(members_to_ask).is_none() {
            return None;
        }
        let envelopes: Envelopes =
            objects.iter().map(|object| (object.content, object.envelope.clone())).collect();
        let ask = |creations| self.prepare_everywhere(in_one_request(creations));
        let (holders, held) = self.shared_preparations.join(envelopes, ask).await?;
        objects.iter().all(|object| held.contains(&object.content.object)).then_some(holders)
    }

    async fn prepare_everywhere(&self, envelopes: Envelopes) -> Option<(Holders, Vec<ObjectId>)> {
        let holders = self.cx.state.read(members_to_ask).filter(|_| !envelopes.is_empty())?;
        let mut held: Vec<ObjectId> = envelopes.iter().map(|(name, _)| name.object).collect();
        let mut asks = Vec::new();
        for member in &holders.members {
            if *member == self.cx.me || !mutant::is_on(Mutant::CountUnpreparedMember) {
                asks.push(self.prepare_at(*member, envelopes.clone()));
            }
        }
        for answer in try_join_all(asks).await.ok()? {
            held.retain(|id| answer.contains(id));
        }
        Some((holders, held))
    }

    async fn prepare_at(&self, member: MemberId, envelopes: Envelopes) -> ApiResult<Vec<ObjectId>> {
        match member == self.cx.me {
            true => Ok(self.prepare_here(envelopes).await),
            false => self.cx.call_member(member, calls::prepare(envelopes), limits::PREPARATION).await,
        }
    }

    /// At any member: returns the objects that its reconciler has imported in time.
    pub async fn prepare_here(&self, envelopes: Vec<(ContentKey, Envelope)>) -> Vec<ObjectId> {
        let (held, answer) = oneshot::channel();
        // A full queue drops the request, which ends the wait.
        let _ = self.preparations.try_send(Preparation { envelopes, held });
        timeout(limits::PREPARATION, answer).await.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Waits until all members that changes wait for have the entries of finalized objects on disk. A member that takes
    /// too long leaves the in-sync set.
    pub async fn wait_until_stored(&self, ids: &[ObjectId]) -> ApiResult<()> {
        let last =
            self.cx.state.read(|state| ids.iter().filter_map(|id| Some(state.object(*id)?.index)).max());
        let Some(index) = last.filter(|_| !mutant::is_on(Mutant::AcknowledgeBeforeAllStore)) else {
            return Ok(());
        };
        self.awaited_entry.fetch_max(index.0, Ordering::Relaxed);
        match timeout(self.cx.timeouts.change(), self.cx.consensus.wait_stored(index)).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(unfinished_change()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::samples::{bootstrap, content_key};
    use keyraft_core::domain::LogIndex;
    use keyraft_state::Command;

    #[test]
    fn members_are_asked_only_with_session_keys_and_after_the_upgrade() {
        let is_asked = |residency, feature: Feature| {
            let (mut state, mut first) = (State::default(), bootstrap());
            (first.info.profile.residency, first.info.release.newest_level) = (residency, feature.level());
            state.apply(LogIndex(1), Command::Bootstrap(Box::new(first)));
            members_to_ask(&state).is_some()
        };
        assert!(is_asked(Residency::Session, Feature::PreparedCreations));
        assert!(!is_asked(Residency::Session, Feature::Base));
        assert!(!is_asked(Residency::Token, Feature::PreparedCreations));
    }

    #[test]
    fn request_has_only_whole_creations_and_is_limited() {
        let creation =
            |count, bytes| vec![(content_key(1), Envelope { nonce: [0; 12], sealed: vec![0; bytes] }); count];
        let count = |creations| in_one_request(creations).len();
        assert_eq!(count(vec![creation(2, 9), creation(1, 9)]), 3);
        assert_eq!(count(vec![creation(1, 9), creation(limits::PREPARED_OBJECTS_MAX, 9)]), 1);
        assert_eq!(count(vec![creation(1, 9), creation(2, limits::APPEND_MAX_BYTES / 2)]), 1);
    }
}
