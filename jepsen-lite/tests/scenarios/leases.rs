//! Transactions, pages, lifetimes and locks of values: through failovers, restarts, wrong clocks and a forced quorum.

use crate::harness::*;
use crate::values::{put, read, restart_without_history, shown, watch};
use keyraft_client::objects::{Contender, LockRequest, ValueError};
use keyraft_core::domain::{Expiry, Revision};
use keyraft_core::limits::*;
use keyraft_core::mutant::Mutant;
use keyraft_protocol::Consistency::{Linearizable, Local};
use keyraft_protocol::{NameRange, Position, Transaction, ValuePage, ValuePut};
use std::time::Duration;

/// It is longer than a failover.
const LIFE: Duration = Duration::from_secs(6);
/// How often a scenario looks whether a value has expired.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// The latest end of such a lease: members add a tenth, and the scenario notices it a moment later.
const LIFE_MAX: Duration = Duration::from_millis(6_600).saturating_add(LOOK_INTERVAL.saturating_mul(2));

fn puts(names: &[&str], expiry: Expiry) -> Transaction {
    let put = |name: &&str| (name.to_string(), Some(ValuePut { data: secret("new"), expiry }));
    Transaction { conditions: Vec::new(), writes: names.iter().map(put).collect() }
}

fn transact(group: &mut Group, member: usize, transaction: Transaction) -> Result<Revision, ValueError> {
    at!(group, member, |objects| objects.transact(&transaction)).map(|committed| committed.revision)
}

/// True if the value `a` leaves a member within this time.
fn expires_within(group: &mut Group, member: usize, time: Duration) -> bool {
    let end = group.now() + time;
    while group.now() < end {
        if read(group, member, "a", Local) == Ok(None) {
            return true;
        }
        group.advance(LOOK_INTERVAL);
    }
    false
}

#[test]
fn lease_ends_in_time_at_a_new_primary_whose_clocks_are_wrong() {
    let script = |group: &mut Group| {
        let mut lease = at!(group, 1, |objects| objects.grant_lease(LIFE)).expect("is granted");
        let start = transact(group, 1, puts(&["a", "b"], Expiry::With(lease.id))).expect("is committed");
        group.advance(LIFE / 2);
        let (renewed, objects) = (group.now(), group.socket(2).objects());
        group.run(async move { objects.renew_lease(&mut lease).await }).expect("is renewed");
        group.advance(LIFE / 4);
        for member in [1, 2] {
            group.machine(member).skew.set_wall(3_600_000);
            group.machine(member).skew.set_rate(1_100_000);
        }
        group.kill(0);
        assert!(expires_within(group, 1, LIFE_MAX), "it does not expire");
        assert!(group.now() >= renewed + LIFE, "it expires early");
        assert_within(group.now() - renewed, LIFE..=LIFE_MAX);
        let changes = watch(group, "", start);
        assert_eq!(shown(&changes), ["a deleted", "b deleted"]);
        assert_eq!(changes[0].revision, changes[1].revision);
    };
    let defects =
        [Mutant::ExpireByWallClock, Mutant::IgnoreRenewal].map(|defect| (defect, "it expires early"));
    regression(3, &defects, script);
}

#[test]
fn lifetime_ends_although_all_members_restart_sooner() {
    // The log has to record at least one step of the timer between two restarts.
    const UPTIME: Duration = KEPT_AGING_INTERVAL.saturating_add(KEPT_CHECK_INTERVAL.saturating_mul(2));
    scenario(2, |group| {
        let (start, life) = (group.now(), UPTIME + KEPT_CHECK_INTERVAL);
        transact(group, 0, puts(&["a"], Expiry::After(life.as_millis() as u64))).expect("is committed");
        let has_expired = (0..3).any(|_| {
            let has_expired = expires_within(group, 0, UPTIME);
            if !has_expired {
                group.act_on(0..2, Action::Kill);
                group.act_on(0..2, Action::Start);
                group.wait_in_sync();
            }
            has_expired
        });
        assert!(has_expired, "it does not expire");
        assert_within(group.now() - start, life..);
    });
}

fn page(
    group: &mut Group,
    member: usize,
    after: Option<Position>,
    limit: u32,
) -> Result<ValuePage, ValueError> {
    let names = NameRange::Between("a".into(), None);
    at!(group, member, |objects| objects.range_values(names, after, limit, true, Linearizable))
}

#[test]
fn later_page_has_the_revision_of_the_first_at_a_restarted_member() {
    let script = |group: &mut Group| {
        let revisions = ["a", "b", "c"].map(|name| put(group, name, "old"));
        let first = page(group, 0, None, 1).expect("lists");
        let mut transaction = puts(&["b", "d"], Expiry::Never);
        transaction.writes.push(("c".into(), None));
        let revision = transact(group, 1, transaction).expect("is committed");
        let changes = watch(group, "", first.revision);
        assert_eq!(shown(&changes), ["b new", "c deleted", "d new"], "wrong changes");
        let ends = Vec::from_iter(changes.iter().map(|change| (change.revision, change.ends_revision)));
        assert_eq!(ends, [false, false, true].map(|is_last| (revision, is_last)));

        restart_without_history(group, &[2]);
        let last = page(group, 2, first.next.clone(), 9).expect("others have the history");
        let rows = Vec::from_iter(last.values.into_iter().map(|row| (row.revision, row.data)));
        assert_eq!(rows, [1, 2].map(|at| (revisions[at], Some(secret("old")))), "wrong page");
        assert_eq!((last.revision, last.next), (first.revision, None));

        restart_without_history(group, &[0, 1]);
        assert_eq!(page(group, 2, first.next, 9), Err(ValueError::TooOld(first.revision)));
    };
    let defects =
        [(Mutant::CommitPartOfTransaction, "wrong changes"), (Mutant::ListNewerPages, "wrong page")];
    regression(3, &defects, script);
}

fn contend(group: &mut Group, member: usize) -> Contender {
    let mut request = LockRequest::new("l", secret(""), LIFE);
    at!(group, member, |objects| objects.contend_for_lock(&mut request)).expect("joins the queue")
}

fn holds(group: &mut Group, contender: &mut Contender, wait: Duration) -> Result<bool, ValueError> {
    let (objects, mut own) = (group.socket(0).objects(), contender.clone());
    let result;
    (result, *contender) = group.run(async move { (objects.wait_for_lock(&mut own, wait).await, own) });
    result
}

fn write_as(group: &mut Group, holder: &Contender) -> Result<Revision, ValueError> {
    transact(group, 0, Transaction { conditions: vec![holder.condition()], ..puts(&["a"], Expiry::Never) })
}

/// A new contender gets the lock only after `former` has given it up by its own clock. From then on, only the new one writes.
fn take_over(group: &mut Group, former: &mut Contender) -> Contender {
    let mut next = contend(group, 0);
    group.wait_until(|group| holds(group, &mut next, LIFE).expect("keeps its place"));
    assert!(former.lease.left().is_zero(), "two holders");
    assert!(next.token > former.token);
    assert!(matches!(write_as(group, former), Err(ValueError::Unmet { .. })), "a former holder writes");
    assert_eq!(holds(group, former, Duration::ZERO), Err(former.lost()));
    write_as(group, &next).expect("holds the lock");
    next
}

#[test]
fn lock_passes_on_from_a_paused_holder_and_is_lost_with_a_forced_quorum() {
    let script = |group: &mut Group| {
        let mut paused = contend(group, 1);
        assert_eq!(holds(group, &mut paused, Duration::ZERO), Ok(true));
        let mut second = take_over(group, &mut paused);

        group.act_on(0..3, Action::Kill);
        group.force_quorum(0);
        group.restart(0);
        group.wait_until(|group| read(group, 0, "a", Linearizable).is_ok());
        assert_eq!(holds(group, &mut second, Duration::ZERO), Err(second.lost()));
        assert!(matches!(write_as(group, &second), Err(ValueError::Unmet { current: Some(_), .. })));
        take_over(group, &mut second);
    };
    let defects =
        [(Mutant::GrantHeldLock, "two holders"), (Mutant::IgnoreOtherConditions, "a former holder writes")];
    regression(3, &defects, script);
}
