//! Whether a primary confirms this member now, and what only a member in conflict knows.

use super::Diagnostics;
use crate::blocking::spawn_blocking;
use crate::context::{calls, internal, truncated, unexpected_answer};
use keyraft_core::domain::{ConflictReport, FeatureLevel, LogIndex, MemberId, ObjectDifference, ObjectId};
use keyraft_core::mutant::{self, Mutant};
use keyraft_core::{codec, limits};
use keyraft_protocol::{ApiError, ApiResult, ConflictAnswer, ConflictRequest, FailureKind, Standing};
use keyraft_state::State;
use std::sync::Arc;

/// The state that a member in conflict is reading from this one, with its index.
pub(super) type EncodedState = (LogIndex, Arc<Vec<u8>>);

impl Diagnostics {
    /// Asks the primary. This member's own state says only what was true when it last heard of one.
    pub async fn standing(&self) -> Standing {
        let confirmed = self.confirm().await;
        let conflicts = match self.cx.consensus.conflict() {
            Some(_) => vec![self.cx.me],
            None => self.cx.members_in_conflict(),
        };
        let in_sync = self.cx.state.read(State::in_sync).into_iter().collect();
        let mut diverged = self.cx.other_members();
        diverged.retain(|member| self.cx.consensus.diverged_members().contains(member));
        Standing { unconfirmed: confirmed.err().map(|failure| failure.message), in_sync, conflicts, diverged }
    }

    async fn confirm(&self) -> ApiResult<()> {
        self.processes.check_not_copy()?;
        self.cx.check_own_history()?;
        if mutant::is_on(Mutant::TrustOwnState) {
            return Ok(());
        }
        let patience = self.quorum.quorum_patience(limits::ATTEMPT);
        let mut last =
            ApiError::new(FailureKind::NoQuorum, "no primary answers, or none reaches this member");
        let attempts = async {
            loop {
                match self.quorum.wait_confirmed_index().await {
                    // A member that can only call out gets the read index too, but no longer helps to form a quorum.
                    Ok(_) if self.cx.has_primary_contact() => return,
                    Ok(_) => {}
                    Err(failure) => last = failure,
                }
                tokio::time::sleep(limits::RETRY_PAUSE).await;
            }
        };
        let confirmed = tokio::time::timeout(patience, attempts).await;
        confirmed.map_err(|_| last)
    }

    /// What only this member knows. None unless it is in conflict.
    pub async fn conflict_report(&self) -> ApiResult<Option<ConflictReport>> {
        let Some(primary) = self.cx.consensus.conflict() else { return Ok(None) };
        if self.cx.feature_level() < FeatureLevel::EIGHTH {
            let text = format!("members compare their states from feature level {}", FeatureLevel::EIGHTH);
            return Err(ApiError::new(FailureKind::Refused, text));
        }
        let unreachable = |failure: ApiError| ApiError::new(FailureKind::Refused, failure);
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

    /// Answers a member in conflict.
    pub async fn answer_conflict_request(&self, request: ConflictRequest) -> ApiResult<ConflictAnswer> {
        let (index, offset) = match request {
            ConflictRequest::Labels(objects) => {
                let objects = objects.into_iter().take(limits::CONFLICT_ROWS_MAX);
                return Ok(ConflictAnswer::Labels(objects.map(|object| self.label_of(object)).collect()));
            }
            ConflictRequest::State { next: Some(next) } => next,
            ConflictRequest::State { next: None } => {
                let state = self.cx.state.read(State::clone);
                let index = state.applied();
                let bytes = spawn_blocking(move || codec::encode(&state)).await.map_err(internal)?;
                *self.encoded_state.lock() = Some((index, Arc::new(bytes.map_err(internal)?)));
                (index, 0)
            }
        };
        let mut encoded = self.encoded_state.lock();
        let state = encoded.clone().filter(|(at, _)| *at == index).map(|(_, bytes)| bytes);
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
            Err(failure) => vec![format!("the differences cannot be listed: {failure}")],
        };
        Some([vec![advice], differences].concat())
    }
}
