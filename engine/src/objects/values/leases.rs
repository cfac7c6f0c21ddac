//! Grants, renews and expires the leases of values, and tells contenders for a lock where they stand.
//!
//! Every member measures the time of every lease, from when it has applied the last renewal. That is after the owner has
//! sent it, so no lease ends early, and a new primary continues without a delay. No wall clock is involved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyraft_core::clock::{BootTime, UnixMillis};
use keyraft_core::domain::{Expiry, LogIndex, PartitionId, Revision, ValueLeaseId, ValueOutcome};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_policy::Permit;
use keyraft_protocol::{ApiResult, Change, LockTurn, NameRange, contended_lock, lock_entry_prefix};
use keyraft_state::{Command, CommandResult, DataObject, LeaseChange, ObjectChange, RequestState, State};
use tracing::debug;

use super::Values;
use super::index::NameIndex;
use super::writes::outcome_of;
use crate::context::internal;
use crate::timer::next_tick;

/// How often a member notes renewals, and the primary ends the leases that are due.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Over a longer time, a clock that is being corrected gains no more than this, or a thousandth.
const LEASE_MARGIN_MAX: Duration = Duration::from_secs(60);

/// What a member adds to a lifetime, because its clock may run faster than the owner's.
fn margin(life: Duration) -> Duration {
    (life / 10).min(LEASE_MARGIN_MAX).max(life / 1000)
}

/// When the leases end by this member's clock. Pure.
#[derive(Default)]
pub(super) struct Deadlines {
    /// The renewals up to this entry are known.
    seen: LogIndex,
    /// Each with the renewal that it counts from. Some of these leases have ended.
    of: BTreeMap<ValueLeaseId, (BootTime, LogIndex)>,
    in_order: BTreeSet<(BootTime, ValueLeaseId)>,
}

impl Deadlines {
    /// `now` was read after the state.
    fn note_renewals(&mut self, state: &State, now: BootTime) {
        for (id, lease) in state.leases().renewed_after(self.seen) {
            let end = BootTime(now.0 + state.left_of(lease) + margin(Duration::from_millis(lease.life_ms)));
            if let Some((earlier, _)) = self.of.insert(id, (end, lease.renewed)) {
                self.in_order.remove(&(earlier, id));
            }
            self.in_order.insert((end, id));
        }
        self.seen = state.applied();
        if self.of.len() > 2 * state.leases().count() {
            self.of.retain(|id, _| state.leases().get(*id).is_some());
            self.in_order.retain(|(_, id)| self.of.contains_key(id));
        }
    }

    /// The leases that are due, as many as one entry ends.
    fn due(&mut self, state: &State, now: BootTime) -> Vec<(ValueLeaseId, LogIndex)> {
        let (mut due, mut ended, mut values) = (Vec::new(), Vec::new(), 0);
        for &(end, id) in self.in_order.iter().take_while(|(end, _)| *end <= now) {
            match self.of.get(&id).filter(|_| state.leases().get(id).is_some()) {
                Some(_) if values >= limits::LEASED_VALUES_MAX => break,
                Some(&(_, renewed)) => {
                    values += state.leases().values_of(id).count().max(1);
                    due.push((id, renewed));
                }
                None => ended.push((end, id)),
            }
        }
        for (end, id) in ended {
            self.in_order.remove(&(end, id));
            self.of.remove(&id);
        }
        due
    }

    /// About how long a value of this state stays without a renewal.
    fn left(&self, state: &State, value: &DataObject, now: BootTime) -> Option<Duration> {
        let id = match value.expiry {
            Expiry::Never => return None,
            Expiry::After(_) => value.content.object.into(),
            Expiry::With(lease) => lease,
        };
        state.data_object(value.content.object).filter(|present| present.index == value.index)?;
        let lease = state.leases().get(id)?;
        Some(match self.of.get(&id).filter(|(_, renewed)| *renewed == lease.renewed) {
            Some((end, _)) => end.0.saturating_sub(now.0 + margin(Duration::from_millis(lease.life_ms))),
            None => state.left_of(lease),
        })
    }
}

/// Where the contender with this entry stands. Pure.
fn turn_of(
    index: &NameIndex,
    state: &State,
    partition: PartitionId,
    name: &str,
    token: Revision,
) -> LockTurn {
    let is_own = |own: &DataObject| state.revisions().at(own.index) == token;
    let own = index.visible(partition, name).map(|own| own.object).filter(is_own);
    let Some((own, lock)) = own.and_then(|own| Some((own, contended_lock(name, own.expiry)?))) else {
        return LockTurn::Lost;
    };
    let entries = NameRange::Prefix(lock_entry_prefix(lock));
    let has_to_wait = index.values(partition, &entries, None).any(|(other, holder)| {
        (holder.object.index, &**other) < (own.index, name)
            && contended_lock(other, holder.object.expiry) == Some(lock)
    });
    if has_to_wait && !mutant::is_on(Mutant::GrantHeldLock) { LockTurn::Waiting } else { LockTurn::Held }
}

impl Values {
    pub(super) async fn grant_lease(
        &self,
        id: &Change,
        life_ms: u64,
        permit: &Permit<'_>,
    ) -> ApiResult<ValueOutcome> {
        let request =
            self.keyring.request_context(id.request, id.watermark, &(permit.partition(), life_ms))?;
        let lease = self.primary.take_ids(1).await?.pop().ok_or_else(|| internal("no id was reserved"))?;
        let change = ObjectChange::Lease(LeaseChange::Grant(lease.into(), life_ms));
        outcome_of(self.cx.propose(self.audit.carry(permit.command(request, change)).await).await?)
    }

    pub(super) async fn renew_lease(
        &self,
        lease: ValueLeaseId,
        permit: &Permit<'_>,
    ) -> ApiResult<ValueOutcome> {
        outcome_of(self.cx.propose(Command::RenewLease(permit.author(), lease)).await?)
    }

    pub(super) async fn end_lease(
        &self,
        id: &Change,
        lease: ValueLeaseId,
        permit: &Permit<'_>,
    ) -> ApiResult<ValueOutcome> {
        let request =
            self.keyring.request_context(id.request, id.watermark, &(permit.partition(), lease, "end"))?;
        let change = ObjectChange::Lease(LeaseChange::End(lease, self.cx.clock.unix()));
        outcome_of(self.cx.propose(self.audit.carry(permit.command(request, change)).await).await?)
    }

    /// Waits at most this long for a contender's turn.
    pub(super) async fn wait_for_lock(
        &self,
        partition: PartitionId,
        (name, token): (&str, Revision),
        wait: Duration,
    ) -> ApiResult<LockTurn> {
        let mut changes = self.begin_wait(wait).await?;
        loop {
            let turn = self
                .read_view(partition, |view, live| turn_of(&view.index, &live.state, partition, name, token));
            match turn.await? {
                LockTurn::Waiting if self.wait_for_entry(&mut changes).await? => {}
                turn => return Ok(turn),
            }
        }
    }

    /// See [`keyraft_protocol::ValueDetails::left_ms`].
    pub(super) fn left_ms(&self, state: &State, value: &DataObject) -> Option<u64> {
        let left = (value.expiry != Expiry::Never)
            .then(|| self.deadlines.lock().left(state, value, self.lease_time()));
        left.flatten().map(|left| left.as_millis() as u64)
    }

    fn lease_time(&self) -> BootTime {
        match mutant::is_on(Mutant::ExpireByWallClock) {
            true => BootTime(Duration::from_millis(self.cx.clock.unix().0)),
            false => self.cx.clock.boot(),
        }
    }

    /// Measures the time of all leases, and at the primary ends those that are due, and hides the values whose versions are.
    pub async fn expire_leases(self: Arc<Self>) {
        loop {
            let at = self.cx.clock.unix();
            let due = self.cx.state.read(|state| {
                let (mut deadlines, now) = (self.deadlines.lock(), self.lease_time());
                deadlines.note_renewals(state, now);
                let hides = state.due_to_hide(at).next().is_some();
                let due = ((hides || state.leases().count() > 0) && self.cx.leads())
                    .then(|| deadlines.due(state, now));
                due.filter(|due| hides || !due.is_empty())
            });
            if let Some(due) = due
                && self.expire(at, due).await
            {
                continue;
            }
            next_tick(LEASE_CHECK_INTERVAL).await;
        }
    }

    /// False if it has to be repeated.
    async fn expire(&self, at: UnixMillis, due: Vec<(ValueLeaseId, LogIndex)>) -> bool {
        let partitions: BTreeMap<_, _> = self.cx.state.read(|state| {
            let values = due
                .iter()
                .flat_map(|(lease, _)| state.leases().values_of(*lease))
                .chain(state.due_to_hide(at));
            values.map(|value| (value, state.partitions().placement(value).partition)).collect()
        });
        let proposal = self.cx.propose(Command::ExpireLeases(at, due));
        match self.cx.run_until(self.cx.clock.now() + limits::OVERALL, Box::pin(proposal)).await {
            Ok(CommandResult::Request(RequestState::Value(ValueOutcome::Committed { objects, .. }))) => {
                let placed = |value| Some((*partitions.get(&value)?, value));
                self.audit
                    .audit_expiry("value expire", objects.into_iter().flatten().filter_map(placed).collect());
                true
            }
            result => {
                result.inspect_err(|failure| debug!(%failure, "the expiry of leases is repeated")).is_ok()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn margin_is_a_tenth_of_a_short_life_and_a_thousandth_of_a_long_one() {
        let margins = [10, 600, 3600, 1_000_000].map(|life| margin(Duration::from_secs(life)).as_secs());
        assert_eq!(margins, [1, 60, 60, 1000]);
    }
}
