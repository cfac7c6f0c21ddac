//! What waits for an operator after histories have diverged or a group was restored.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use keyraft_core::domain::{
    ConflictReport, HistoryDigest, LogIndex, MemberId, ObjectDifference, ObjectId, Position, Principal,
    unlisted_differences,
};
use keyraft_core::events::Event;
use keyraft_core::{codec, limits};
use keyraft_protocol::{
    ApiError, ApiResult, ConflictAnswer, ConflictRequest, FailureKind, Hello, OtherEpoch,
};
use keyraft_state::State;
use tracing::warn;

use super::Diagnostics;
use crate::blocking::spawn_blocking;
use crate::context::{calls, internal, ticks, truncated, unexpected_answer};
use crate::transport::pki::MemberSubject;
use crate::transport::{ConnectionId, Identity, call_former_member};

// Finds the conflicts that Raft's requests cannot find, and lists what only a member in conflict knows.

/// The state that a member in conflict is reading from this one, with its index and its connection.
pub(super) type EncodedState = (LogIndex, ConnectionId, Arc<Vec<u8>>);

impl Diagnostics {
    /// If the lost history has a rotation or a join, the two sides refuse each other, and no Raft request arrives. The
    /// primary and a member without one then ask. Only answers count, because they come from a listed key and address.
    pub async fn compare_with_refusing_members(self: Arc<Self>) {
        let (consensus, mut tick) = (&self.cx.consensus, ticks(limits::REFUSED_COMPARISON_INTERVAL));
        loop {
            tick.tick().await;
            let mut members = self.cx.other_members();
            members.retain(|member| match self.quorum.has_lost_primary() {
                // Members that do not list this one may accept its connections, and refuse its requests.
                true => consensus.conflict().is_none() && !self.cx.links.is_absent(*member),
                false => {
                    let refusal = self.cx.links.refusal_age(*member);
                    self.cx.leads()
                        && refusal.is_some_and(|age| age < limits::REFUSAL_LIFETIME)
                        && !consensus.has_diverged(*member)
                }
            });
            join_all(members.into_iter().map(|member| self.compare_with(member))).await;
        }
    }

    async fn compare_with(&self, member: MemberId) {
        let own = self.cx.consensus.position().zip(self.cx.state.read(|state| state.history().origin()));
        let Some((position, origin)) = own else { return };
        let call = calls::conflict(ConflictRequest::Compare { position, origin });
        if let Ok(ConflictAnswer::Compared { is_in_conflict, position }) =
            self.cx.call_refusing_member(member, call).await
            && (is_in_conflict || self.cx.consensus.group_lacks(position))
        {
            self.cx.consensus.record_divergence(member, is_in_conflict);
        }
    }

    /// Answers such a member. This changes nothing, because the caller has not proved its token.
    pub fn compare_history(
        &self,
        theirs: Position,
        origin: HistoryDigest,
        is_listed: bool,
    ) -> ApiResult<ConflictAnswer> {
        let (position, own_origin) = self.cx.state.read(|state| (state.position(), state.history().origin()));
        if !is_listed && own_origin != Some(origin) {
            return Err(ApiError::new(
                FailureKind::Forbidden,
                "the caller has never had this member's history",
            ));
        }
        Ok(ConflictAnswer::Compared { is_in_conflict: self.cx.consensus.group_lacks(theirs), position })
    }

    /// What only this member knows. None unless it is in conflict.
    pub async fn conflict_report(&self) -> ApiResult<Option<ConflictReport>> {
        let Some(primary) = self.cx.consensus.conflict() else { return Ok(None) };
        let unreachable = |failure: ApiError| match self.cx.links.refusal_age(primary) {
            // The reason of the refusal advises steps that would destroy this member's keys.
            Some(_) => {
                let text = format!(
                    "{} refuses it, as after a rotation or a join that the group has lost",
                    self.cx.named(primary)
                );
                ApiError::new(FailureKind::Refused, text)
            }
            None => ApiError::new(FailureKind::Refused, failure),
        };
        let bytes = self.encoded_state_of(primary).await.map_err(unreachable)?;
        let own = self.cx.state.read(State::clone);
        let compare = move || {
            codec::decode::<State>(&bytes, limits::SNAPSHOT_STATE_MAX_BYTES)
                .map(|group| own.conflict_with(&group))
        };
        let mut report = spawn_blocking(compare).await.map_err(internal)?.map_err(internal)?;
        let (deleted, own): (Vec<_>, Vec<_>) =
            report.objects.iter_mut().partition(|row| row.difference == ObjectDifference::Deleted);
        own.into_iter().for_each(|row| row.label = self.label_of(row.object));
        let request = ConflictRequest::Labels(deleted.iter().map(|row| row.object).collect());
        if let Ok(ConflictAnswer::Labels(labels)) = self.ask_about_conflict(primary, request).await {
            deleted.into_iter().zip(labels).for_each(|(row, label)| row.label = label);
        }
        Ok(Some(report))
    }

    async fn ask_about_conflict(
        &self,
        primary: MemberId,
        request: ConflictRequest,
    ) -> ApiResult<ConflictAnswer> {
        self.cx.call_member(primary, calls::conflict(request), limits::SNAPSHOT_CHUNK).await
    }

    async fn encoded_state_of(&self, primary: MemberId) -> ApiResult<Vec<u8>> {
        let (mut state, mut next) = (Vec::new(), None);
        loop {
            match self.ask_about_conflict(primary, ConflictRequest::State { next }).await? {
                ConflictAnswer::State { bytes, next: following }
                    if !bytes.is_empty() && state.len() < limits::SNAPSHOT_STATE_MAX_BYTES =>
                {
                    state.extend(bytes);
                    next = following;
                }
                _ => return Err(unexpected_answer(self.cx.named(primary))),
            }
            if next.is_none() {
                return Ok(state);
            }
        }
    }

    fn label_of(&self, object: ObjectId) -> Option<String> {
        self.index.entry(object).map(|entry| truncated(&entry.label))
    }

    /// Drops the state that a member has not read to its end.
    pub fn forget_comparison(&self, connection: ConnectionId) {
        self.encoded_state.lock().take_if(|(_, reader, _)| *reader == connection);
    }

    /// Answers a member in conflict.
    pub async fn answer_conflict_request(
        &self,
        connection: ConnectionId,
        request: ConflictRequest,
    ) -> ApiResult<ConflictAnswer> {
        let (index, offset) = match request {
            ConflictRequest::Labels(objects) => {
                let objects = objects.into_iter().take(limits::CONFLICT_ROWS_MAX);
                return Ok(ConflictAnswer::Labels(objects.map(|object| self.label_of(object)).collect()));
            }
            ConflictRequest::Compare { position, origin } => {
                return self.compare_history(position, origin, true);
            }
            ConflictRequest::State { next: Some(next) } => next,
            ConflictRequest::State { next: None } => {
                let state = self.cx.state.read(State::clone);
                let index = state.applied();
                let bytes = spawn_blocking(move || codec::encode(&state)).await.map_err(internal)?;
                *self.encoded_state.lock() = Some((index, connection, Arc::new(bytes.map_err(internal)?)));
                (index, 0)
            }
        };
        let mut encoded = self.encoded_state.lock();
        let state = encoded.clone().filter(|(at, ..)| *at == index).map(|(.., bytes)| bytes);
        let rest = state.as_ref().and_then(|state| state.get(usize::try_from(offset).ok()?..));
        let rest =
            rest.ok_or_else(|| ApiError::new(FailureKind::Busy, "another comparison has begun: try again"))?;
        let bytes = rest[..rest.len().min(limits::SNAPSHOT_CHUNK_MAX_BYTES)].to_vec();
        let next = (bytes.len() < rest.len()).then_some((index, offset + bytes.len() as u64));
        if next.is_none() {
            *encoded = None;
        }
        Ok(ConflictAnswer::State { bytes, next })
    }

    /// The findings of `check` at a member in conflict. None at any other.
    pub(super) async fn conflict_findings(&self) -> Option<Vec<String>> {
        let advice = self.cx.check_own_history().err()?.message;
        let differences = match self.conflict_report().await {
            Ok(report) => report?.sentences(),
            Err(failure) => vec![unlisted_differences(&failure.message)],
        };
        Some([vec![advice], differences].concat())
    }
}

// What waits for an operator after a restore: suspended clients, and former members that still run.
//
// The former members and the restored group both accept changes, and neither can stop the other, because they no longer
// share a key that both trust. So each side names the conflict.

/// How long the status names a member of another epoch after it was last seen.
const OTHER_EPOCH_LIFETIME: Duration = Duration::from_secs(20);

impl Diagnostics {
    /// The suspended applications, and the suspended users of this member's socket.
    pub fn suspended_clients(&self, state: &State) -> Vec<Principal> {
        let is_operator = |uid: u32| uid == 0 || uid == rustix::process::geteuid().as_raw();
        let users = self
            .socket_users
            .iter()
            .copied()
            .filter(|uid| state.is_suspended_user(*uid) && !is_operator(*uid));
        state
            .suspended_applications()
            .map(Principal::of_application)
            .chain(users.map(Principal::of_user))
            .collect()
    }

    /// The members of other epochs that were seen lately.
    pub fn other_epochs(&self) -> Vec<OtherEpoch> {
        let (mut seen, now) = (self.other_epochs.lock(), self.cx.clock.now());
        seen.retain(|_, at| now < *at + OTHER_EPOCH_LIFETIME);
        seen.keys().cloned().collect()
    }

    /// A restore states that the former members are off. One that answers refutes that, and lacks every revocation.
    pub fn check_no_former_member_runs(&self) -> ApiResult<()> {
        let former = Vec::from_iter(self.other_epochs().into_iter().filter_map(|other| match other {
            OtherEpoch::Former(address) => Some(address),
            OtherEpoch::Later(_) => None,
        }));
        if former.is_empty() {
            return Ok(());
        }
        let text = format!(
            "the change was made, but it is not final: a member from before the restore still runs at {}, and serves \
             without it. Stop that member for good",
            former.join(" and ")
        );
        let lacking = former.into_iter().map(|address| (None, address)).collect();
        Err(ApiError { lacking, ..ApiError::new(FailureKind::Refused, text) })
    }

    pub fn note_other_epoch(&self, other: OtherEpoch) {
        let known = self.other_epochs();
        if !known.contains(&other) {
            // Strangers can claim a later epoch, and must not displace a former member.
            if matches!(other, OtherEpoch::Later(_)) && known.len() >= limits::MEMBERS_MAX {
                return;
            }
            warn!(code = Event::OtherEpochRuns.code(), "{other}");
        }
        self.other_epochs.lock().insert(other, self.cx.clock.now());
    }

    /// Calls the addresses that the members had before the restore, and those of this member's peers.
    pub async fn look_for_former_members(self: Arc<Self>, identity: Identity, hello: Hello) {
        let mut tick = ticks(limits::FORMER_MEMBERS_INTERVAL);
        loop {
            tick.tick().await;
            let state = self.cx.state.read(State::clone);
            let Some(former) = state.addresses_before_restore(self.cx.clock.unix()) else { continue };
            let peers = self.cx.formation.iter().flat_map(|formation| &formation.peers);
            let mut addresses: BTreeSet<&String> = former.iter().chain(peers).collect();
            addresses.retain(|address| state.members().all(|(_, row)| row.info.address != **address));
            let is_former = |found: &MemberSubject| {
                found.group == self.cx.group && state.is_from_before_restore(found.member, found.tls)
            };
            let calls =
                addresses.iter().map(|address| call_former_member(address, &identity, &hello, is_former));
            for (address, found) in addresses.iter().zip(join_all(calls).await) {
                if found.is_some() {
                    self.note_other_epoch(OtherEpoch::Former(address.to_string()));
                }
            }
        }
    }
}
