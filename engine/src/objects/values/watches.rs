//! The changes of values after a position. A member keeps nothing about a watch between two calls.

use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::LogIndex;
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_policy::Permit;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ChangePage, ClientRequest, Consistency, FailureKind, NameRange, Position,
    SlotAnswer, SlotCall, SlotRequest, ValueAnswer, ValueCall, ValueChange,
};
use keyraft_state::State;
use tokio::sync::watch;

use super::Values;
use super::feed::View;
use super::history::{Event, follows};
use super::index::page;

/// A call that waits for changes of data objects.
pub(super) struct Wait {
    added: watch::Receiver<()>,
    end: Instant,
    /// When it last asked the primary.
    asked: Instant,
}

/// A page of the changes after a position, and the entry of the change that follows it. None if some may be missing.
fn events_after(
    (view, state, now): (&View, &State, UnixMillis),
    permit: &Permit<'_>,
    prefix: &str,
    (index, name): (LogIndex, Option<&str>),
) -> Option<(Vec<Event>, Option<LogIndex>)> {
    let partition = permit.partition();
    let name = if mutant::is_on(Mutant::RepeatWatchedChange) { Some("") } else { name };
    let Some(events) = view.history.after(partition, index, name) else {
        // Without the history, the state can still show that only other names were written.
        let is_unchanged = !follows(state.revisions().last_change_besides_puts(partition), None, index, name)
            && (view.index.values(partition, &NameRange::Prefix(prefix.into()), None))
                .all(|(other, holder)| !follows(holder.object.index, Some(other), index, name));
        return is_unchanged.then(Default::default);
    };
    let bytes =
        |event: &Event| event.name.len() + event.value.as_ref().map_or(0, |value| value.bytes as usize);
    let events = events.filter(|event| event.name.starts_with(prefix) && permit.reads_value(&event.name));
    let (events, following) = page(events.cloned(), usize::MAX, bytes);
    // Skipping such a put would show a part of its transaction, and then delete a name that the watch may never have seen.
    let lacks_content =
        events.iter().filter_map(|event| event.value.as_ref()).any(|it| it.is_gone(state, now));
    (!lacks_content).then(|| (events, following.map(|event| event.index)))
}

impl Values {
    /// The changes that this member knows. If there are none, it waits for one.
    pub(super) async fn wait_for_changes(
        &self,
        permit: &Permit<'_>,
        prefix: &str,
        mut after: Option<Position>,
        wait: Duration,
    ) -> ApiResult<ValueAnswer> {
        let (mut wait, asked) = (self.begin_wait(wait).await?, after.clone());
        loop {
            match self.changes_after(permit, prefix, after.as_ref()).await? {
                ValueAnswer::Changes(page)
                    if page.changes.is_empty() && self.wait_for_entry(&mut wait).await? =>
                {
                    after = Some(page.next)
                }
                // A snapshot has replaced the history during the wait. The next call asks the other members.
                ValueAnswer::TooOld(revision) if after != asked => {
                    return Ok(ValueAnswer::Changes(ChangePage {
                        changes: Vec::new(),
                        next: revision.into(),
                    }));
                }
                answer => return Ok(answer),
            }
        }
    }

    /// From here on, a revision that this member has not reached is none of the group's.
    pub(super) async fn begin_wait(&self, wait: Duration) -> ApiResult<Wait> {
        let asked = self.cx.clock.now();
        self.quorum.share_confirmed_index(limits::FIND_WAIT).await?;
        Ok(Wait { added: self.cx.state.data_journal().subscribe(), end: asked + wait, asked })
    }

    /// Waits until a data object may have changed. False if the time was over before.
    pub(super) async fn wait_for_entry(&self, wait: &mut Wait) -> ApiResult<bool> {
        let left = wait.end.saturating_duration_since(self.cx.clock.now());
        if left.is_zero() {
            return Ok(false);
        }
        // The primary would otherwise take this member for one without callers, and tell it of changes later.
        if self.cx.clock.now() >= wait.asked + limits::CALLERS_MEMORY / 2 {
            wait.asked = self.cx.clock.now();
            // Only the request matters, so a change does not wait for its answer.
            tokio::select! {
                biased;
                _ = self.quorum.share_confirmed_index(limits::MEMBER_HEARTBEAT) => {}
                _ = wait.added.changed() => {}
            }
            return Ok(true);
        }
        let is_quiet =
            tokio::time::timeout(left.min(limits::MEMBER_DEAD), wait.added.changed()).await.is_err();
        // The caller may reach members that learn of changes.
        if is_quiet && !self.cx.has_primary_contact() {
            self.quorum.share_confirmed_index(limits::FIND_WAIT).await?;
        }
        Ok(true)
    }

    async fn changes_after(
        &self,
        permit: &Permit<'_>,
        prefix: &str,
        after: Option<&Position>,
    ) -> ApiResult<ValueAnswer> {
        let (found, live) = self
            .read_view(permit.partition(), |view, live| {
                let state = &live.state;
                let found = after.map_or(Ok(Default::default()), |Position { revision, name }| {
                    // No group has revision 0, and it precedes those of all.
                    match state.revisions().index_of(*revision).or((revision.0 == 0).then_some(LogIndex(0))) {
                        Some(index) if index <= state.applied() => {
                            let events = events_after(
                                (view, state, self.cx.clock.unix()),
                                permit,
                                prefix,
                                (index, name.as_deref()),
                            );
                            events.ok_or(ValueAnswer::TooOld(*revision))
                        }
                        _ => Err(ValueAnswer::Foreign(*revision)),
                    }
                });
                (found, live.clone())
            })
            .await?;
        let (state, (events, following)) = match found {
            Ok(found) => (&live.state, found),
            Err(answer) => return Ok(answer),
        };
        let mut changes = Vec::with_capacity(events.len());
        let next_indexes = events.iter().skip(1).map(|event| Some(event.index)).chain([following]);
        for (Event { index, name, value, .. }, next_index) in events.iter().zip(next_indexes) {
            let value = match value.as_ref().and_then(|holder| Some((holder, holder.sealed.as_ref()?))) {
                Some((_, sealed)) if !self.can_open(sealed.content.generation) => {
                    return Ok(ValueAnswer::TooOld(
                        after.map_or(state.revisions().at(*index), |at| at.revision),
                    ));
                }
                Some((holder, sealed)) => Some(self.value_of(state, holder, &self.open_value(sealed)?)),
                None => None,
            };
            let (revision, ends_revision) = (state.revisions().at(*index), next_index != Some(*index));
            changes.push(ValueChange { name: name.to_string(), revision, value, ends_revision });
        }
        let last = changes.last().filter(|_| following.is_some()).map(ValueChange::position);
        if changes.len() > 1 && mutant::is_on(Mutant::SkipWatchedChange) {
            changes.remove(0);
        }
        let next = last.unwrap_or_else(|| state.revisions().at(state.applied()).into());
        Ok(ValueAnswer::Changes(ChangePage { changes, next }))
    }

    /// Asks the other members for what this one's history lacks. They may have run for longer. None if none has it.
    pub(super) async fn ask_other_members(
        &self,
        call: &SlotCall,
        request: &ValueCall,
    ) -> ApiResult<Option<ValueAnswer>> {
        let mut request = request.clone();
        match &mut request {
            ValueCall::Changes { wait_ms, is_second_opinion: is_second_opinion @ false, .. } => {
                (*wait_ms, *is_second_opinion) = (0, true);
            }
            // The values at a revision are the same at every member that has reached it.
            ValueCall::List { consistency: consistency @ Consistency::Linearizable, .. }
            | ValueCall::Range { consistency: consistency @ Consistency::Linearizable, .. } => {
                *consistency = Consistency::Local;
            }
            _ => return Ok(None),
        }
        let limit = limits::ATTEMPT.min(call.time_left() / 2);
        // On a first attempt, a member that cannot answer does not forward the call.
        let call = SlotCall {
            request: SlotRequest::Values(Box::new(request)),
            tries: 1,
            ranked: true,
            ..call.clone()
        };
        let mut answers = FuturesUnordered::new();
        for member in self.cx.other_members() {
            answers.push(self.router.forward_to(member, ClientRequest::Slot(Box::new(call.clone())), limit));
        }
        let mut busy: Option<ApiError> = None;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Answer::Slot(reply)) => {
                    if let SlotAnswer::Values(found @ (ValueAnswer::Changes(_) | ValueAnswer::Page(_))) =
                        reply.answer
                    {
                        return Ok(Some(found));
                    }
                }
                // It runs, and may have them.
                Err(failure) if failure.kind == FailureKind::Busy => busy = Some(failure),
                Ok(_) | Err(_) => {}
            }
        }
        busy.map_or(Ok(None), Err)
    }
}
