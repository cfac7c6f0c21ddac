//! Gets, lists and watches values.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use keyraft_core::domain::{AttributeRecord, AttributeType as A, LogIndex, PartitionId, Revision};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ChangePage, ClientRequest, Consistency, FailureKind, ListedValue, Position,
    SecretBytes, SlotAnswer, SlotCall, SlotRequest, Value, ValueAnswer, ValueCall, ValueChange, ValuePage,
};
use keyraft_state::State;

use super::Values;
use super::feed::{Event, View, follows};
use super::index::{Holder, page};

// Gets and lists values.

fn data_of(record: &AttributeRecord) -> SecretBytes {
    SecretBytes(record.bytes(A::VALUE).to_vec().into())
}

pub(super) fn value_of(state: &State, holder: &Holder, record: &AttributeRecord) -> Value {
    Value { revision: state.revisions().at(holder.object.index), object: holder.id(), data: data_of(record) }
}

impl Values {
    /// Waits until this member may answer a read. A linearizable one needs neither its token nor a lease.
    async fn wait_readable(&self, consistency: Consistency, defect: Mutant) -> ApiResult<()> {
        match consistency {
            Consistency::Linearizable if mutant::is_on(defect) => Ok(()),
            Consistency::Linearizable => self.quorum.share_confirmed_index(limits::FIND_WAIT).await.map(drop),
            Consistency::Local => self.serving.check_may_answer(),
        }
    }

    pub(super) async fn get(
        &self,
        partition: PartitionId,
        name: &str,
        consistency: Consistency,
    ) -> ApiResult<Option<Value>> {
        self.wait_readable(consistency, Mutant::GetWithoutReadIndex).await?;
        let (holder, live) = self
            .read_view(partition, |view, live| {
                (view.index.holders(partition, name).first().cloned(), live.clone())
            })
            .await?;
        let Some(holder) = holder else { return Ok(None) };
        Ok(Some(value_of(&live.state, &holder, &self.record_of(&live.state, &holder)?)))
    }

    pub(super) async fn list(
        &self,
        partition: PartitionId,
        prefix: &str,
        after: Option<&Position>,
        with_data: bool,
        consistency: Consistency,
    ) -> ApiResult<ValueAnswer> {
        self.wait_readable(consistency, Mutant::ListWithoutReadIndex).await?;
        let ((rows, following), live) = self
            .read_view(partition, |view, live| {
                let values = view.index.values(partition, prefix, after.and_then(|at| at.name.as_deref()));
                let rows = values.map(|(name, holder)| (name.to_string(), holder.clone()));
                let data_bytes = |holder: &Holder| if with_data { holder.bytes as usize } else { 0 };
                (page(rows, |(name, holder)| name.len() + data_bytes(holder)), live.clone())
            })
            .await?;
        let state = &live.state;
        let revision = after.map_or(state.revisions().at(state.applied()), |at| at.revision);
        match state.revisions().index_of(revision) {
            Some(index) if index <= state.applied() => {}
            // A watch from the listing's revision would miss what this page lacks.
            Some(_) if consistency == Consistency::Local => {
                let text = format!("{} has not reached revision {revision} yet", self.cx.named(self.cx.me));
                return Err(ApiError::new(FailureKind::NotInSync, text));
            }
            _ => return Ok(ValueAnswer::Foreign(revision)),
        }
        let next = following.map(|_| Position { revision, name: rows.last().map(|(name, _)| name.clone()) });
        let values =
            rows.into_iter().skip(mutant::is_on(Mutant::OmitListedValue).into()).map(|(name, holder)| {
                let data =
                    with_data.then(|| self.record_of(state, &holder)).transpose()?.as_ref().map(data_of);
                let revision = state.revisions().at(holder.object.index);
                Ok(ListedValue { name, revision, object: holder.id(), bytes: holder.bytes, data })
            });
        Ok(ValueAnswer::Page(ValuePage { values: values.collect::<ApiResult<_>>()?, revision, next }))
    }
}

// The changes of values after a position. A member keeps nothing about a watch between two calls.

/// A page of the changes after a position, and the entry of the change that follows it. None if some may be missing.
fn events_after(
    (view, state): (&View, &State),
    partition: PartitionId,
    prefix: &str,
    (index, name): (LogIndex, Option<&str>),
) -> Option<(Vec<Event>, Option<LogIndex>)> {
    let name = if mutant::is_on(Mutant::RepeatWatchedChange) { Some("") } else { name };
    let Some(events) = view.history.after(partition, index, name) else {
        // Without the history, the state can still show that only other names were written.
        let is_unchanged = !follows(state.revisions().last_change_besides_puts(partition), None, index, name)
            && (view.index.values(partition, prefix, None))
                .all(|(other, holder)| !follows(holder.object.index, Some(other), index, name));
        return is_unchanged.then(Default::default);
    };
    let bytes =
        |event: &Event| event.name.len() + event.value.as_ref().map_or(0, |value| value.bytes as usize);
    let (events, following) = page(events.filter(|event| event.name.starts_with(prefix)).cloned(), bytes);
    Some((events, following.map(|event| event.index)))
}

impl Values {
    /// The changes that this member knows. If there are none, it waits for one.
    pub(super) async fn wait_for_changes(
        &self,
        partition: PartitionId,
        prefix: &str,
        mut after: Option<Position>,
        wait: Duration,
    ) -> ApiResult<ValueAnswer> {
        let end = self.cx.clock.now() + wait;
        // From here on, a revision that this member has not reached is none of the group's.
        self.quorum.share_confirmed_index(limits::FIND_WAIT).await?;
        let (mut added, asked) = (self.cx.state.data_journal().subscribe(), after.clone());
        loop {
            let left = end.saturating_duration_since(self.cx.clock.now());
            match self.changes_after(partition, prefix, after.as_ref()).await? {
                ValueAnswer::Changes(page) if page.changes.is_empty() && !left.is_zero() => {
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
            let is_quiet =
                tokio::time::timeout(left.min(limits::MEMBER_DEAD), added.changed()).await.is_err();
            // The caller may reach members that learn of changes.
            if is_quiet && !self.cx.has_primary_contact() {
                self.quorum.share_confirmed_index(limits::FIND_WAIT).await?;
            }
        }
    }

    async fn changes_after(
        &self,
        partition: PartitionId,
        prefix: &str,
        after: Option<&Position>,
    ) -> ApiResult<ValueAnswer> {
        let (found, live) = self
            .read_view(partition, |view, live| {
                let state = &live.state;
                let found = after.map_or(Ok(Default::default()), |Position { revision, name }| {
                    // No group has revision 0, and it precedes those of all.
                    match state.revisions().index_of(*revision).or((revision.0 == 0).then_some(LogIndex(0))) {
                        Some(index) if index <= state.applied() => {
                            let events =
                                events_after((view, state), partition, prefix, (index, name.as_deref()));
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
                Some((holder, sealed)) => Some(value_of(state, holder, &self.open_value(sealed)?)),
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

    /// Asks the other members for changes that this one lacks. They may have run for longer.
    pub(super) async fn ask_for_changes(
        &self,
        call: &SlotCall,
        prefix: &str,
        after: &Option<Position>,
        revision: Revision,
    ) -> ApiResult<ValueAnswer> {
        let request = ValueCall::Changes {
            prefix: prefix.into(),
            after: after.clone(),
            wait_ms: 0,
            is_second_opinion: true,
        };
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
                    if let SlotAnswer::Values(changes @ ValueAnswer::Changes(_)) = reply.answer {
                        return Ok(changes);
                    }
                }
                // It runs, and may have them.
                Err(failure) if failure.kind == FailureKind::Busy => busy = Some(failure),
                Ok(_) | Err(_) => {}
            }
        }
        busy.map_or(Ok(ValueAnswer::TooOld(revision)), Err)
    }
}
