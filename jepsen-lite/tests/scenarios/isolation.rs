//! Members without a quorum: with fencing, no key is used after its deletion was acknowledged. Without it, they
//! continue.

use crate::harness::*;
use keyraft_client::objects::{ObjectClient, create_request};
use keyraft_core::domain::{AttributeType, AttributeValue, GroupOption, IsolatedService, LogIndex};
use keyraft_core::limits::*;
use keyraft_jepsen_lite::sim::parts::{ClientConfig, PIN};
use keyraft_protocol::{ClientRequest, FailureKind, KeyRef, SlotCall, SlotRequest};
use std::time::Duration;

const FENCE: GroupOption = GroupOption::IsolatedService(IsolatedService::Fence);
/// The greatest age of a lease: two requests with their confirmations by a quorum, and the pause between them.
const LEASE_AGE: Duration = LEASE_REQUEST_INTERVAL.saturating_add(ROUND_TRIP.saturating_mul(6));

#[test]
fn fenced_member_does_not_use_a_deleted_key() {
    // The successor of a primary must assume that leases were granted until its election.
    for (victim, election) in [(1, Duration::ZERO), (0, ELECTION_MAX)] {
        scenario(3, |group| {
            group.set(FENCE);
            let [deleted, kept] = ["deleted", "kept"].map(|label| group.create(0, label));
            let (uses, isolated) = (group.repeat_use_at(victim, deleted), group.now());
            group.isolate(victim);
            group.delete(2, deleted);
            let acknowledged = group.now() - isolated;
            assert_within(
                acknowledged,
                election + LEASE_WAIT - LEASE_AGE..=4 * election + LEASE_WAIT + MEMBER_HEARTBEAT + 2 * COMMIT,
            );
            group.advance(ISOLATION_GRACE + SILENCE_MAX);
            group.heal();
            group.wait_in_sync();
            let last = group.calls(&uses).into_iter().rfind(|call| call.result.is_ok()).expect("had a lease");
            assert_within(
                last.start - isolated,
                LEASE - LEASE_AGE - LOAD_PAUSE - ROUND_TRIP..LEASE.min(acknowledged),
            );
            group.advance(LEASE_AGE);
            group.assert_usable(&[kept]);
            assert_eq!(group.use_at(victim, deleted), Err(FailureKind::NotFound));
        });
    }
}

#[test]
fn fencing_is_not_confirmed_while_an_isolated_member_may_serve() {
    scenario(3, |group| {
        // An earlier confirmation does not count.
        group.set(FENCE);
        group.set(GroupOption::IsolatedService(IsolatedService::Serve));
        let key = group.create(0, "deleted");
        group.wait_in_sync();
        group.isolate(1);
        let (refused, time) = group.timed(|group| group.call(2, ClientRequest::SetOption(FENCE)));
        assert!(refused.expect_err("is refused").message.contains("have not confirmed it yet"));
        assert_within(time, FENCE_CONFIRM..=FENCE_CONFIRM + COMMIT + 3 * ROUND_TRIP);
        let deletion = group.spawn(group.socket(2).delete(key));
        group.advance(2 * LEASE_WAIT);
        assert!(deletion.is_empty() && group.use_at(1, key).is_ok());
        assert_eq!(group.find(2, labelled("deleted")), Ok(vec![]), "there is no guarantee to wait for yet");
        group.heal();
        group.finish(deletion).expect("is deleted");
        assert!(group.use_at(1, key).is_err());
        group.set(FENCE);
    });
}

#[test]
fn paused_fenced_member_refuses_a_key_deleted_meanwhile() {
    scenario(3, |group| {
        group.set(FENCE);
        let key = group.create(0, "deleted");
        group.assert_usable(&[key]);
        group.pause(1);
        // This request is the first that the member reads when it continues.
        let uses = group.repeat_use_at(1, key);
        group.delete(0, key);
        group.resume(1);
        group.wait_in_sync();
        group.advance(LEASE);
        let calls = group.calls(&uses);
        assert!(calls.iter().all(|call| call.result.is_err()), "{calls:?}");
        assert_eq!(group.use_at(1, key), Err(FailureKind::NotFound));
    });
}

#[test]
fn key_missed_by_a_fenced_search_is_deleted_everywhere() {
    scenario(3, |group| {
        group.set(FENCE);
        let key = group.create(0, "deleted");
        // A killed member leaves the in-sync set at once, so only its lease delays the deletion.
        group.advance(LEASE_WAIT);
        group.kill(1);
        let (killed, deletion) = (group.now(), group.spawn(group.socket(0).delete(key)));
        group.wait_until(|group| group.status(0).objects == 0);
        assert_eq!(group.status(0).pending, 1);
        assert_eq!(group.find(2, labelled("deleted")), Ok(vec![]));
        assert_within(
            group.now() - killed,
            LEASE_WAIT - LEASE_AGE..=LEASE_WAIT + MEMBER_HEARTBEAT + 2 * COMMIT,
        );
        assert_eq!(group.status(2).pending, 0);
        group.finish(deletion).expect("is deleted");
    });
}

#[test]
fn isolated_member_continues_to_serve_without_fencing() {
    scenario(3, |group| {
        let key = group.create(0, "kept");
        group.wait_in_sync();
        let uses = group.repeat_use_at(1, key);
        group.isolate(1);
        group.advance(SILENCE_MAX);
        assert_within(group.longest_call(&uses), ..=ROUND_TRIP);
        group.heal();
        group.wait_in_sync();
    });
}

#[test]
fn keys_stay_usable_without_a_quorum() {
    scenario(3, |group| {
        let key = group.create(0, "kept");
        group.wait_in_sync();
        group.kill(0);
        group.kill(2);
        assert_eq!(group.use_through(1, key), Ok(1));
        let mut creation =
            operator_call(create_request(change_id(1), &AES, &labelled("no")).expect("is valid"));
        creation.set_time_left(QUORUM_WAIT);
        let (refused, time) = group.timed(|group| group.call(1, creation).expect_err("needs a quorum"));
        assert!(
            refused.kind == FailureKind::NoQuorum && refused.message.contains("no other was elected"),
            "{refused:?}"
        );
        // The rest of the time is left to the caller, which repeats the request.
        let last_try = QUORUM_WAIT * 3 / 4;
        assert_within(time, last_try - RETRY_PAUSE..=last_try + ROUND_TRIP);
        assert_eq!(group.find(1, labelled("kept")), Ok(vec![key]));
        assert_eq!(group.find(1, labelled("other")), Err(FailureKind::NoQuorum), "it may exist");
        group.act(1, Action::Stop);
        group.restart(1);
        let (by, time) = group.timed(|group| group.use_through(1, key));
        assert_eq!(by, Ok(1));
        assert_within(
            time,
            ISOLATION_GRACE - 2 * ROUND_TRIP..=ISOLATION_GRACE + RETRY_PAUSE + 3 * ROUND_TRIP,
        );
        group.start(0);
        group.start(2);
        group.wait_in_sync();
        let new = group.create(1, "yes");
        group.assert_keys(&[key, new]);
    });
}

/// Two members die before they could inform the third one about the last acknowledged change.
#[test]
fn survivor_serves_clients_that_saw_later_changes() {
    for survivor in [1, 0] {
        scenario(3, |group| {
            let (objects, public) =
                (group.socket(0).objects(), [(AttributeType::PRIVATE, AttributeValue::Bool(false))]);
            let key =
                group.run(async move { objects.create(&AES, &public.into()).await }).expect("is created")[0]
                    .object;
            group.wait_in_sync();
            let seen = LogIndex(group.status(survivor).applied.0 + 100);
            let call = |request| SlotCall { seen, ..first_attempt(None, request) };
            group.kill(1 - survivor);
            group.kill(2);
            let time = group
                .wait_until(|group| group.slot(survivor, call(SlotRequest::Random { bytes: 8 })).is_ok());
            assert_within(time, ..=MEMBER_DEAD + SEEN_WAIT + 2 * ROUND_TRIP);
            group.slot(survivor, call(SlotRequest::Read(key))).expect("is read");
        });
    }
}

#[test]
fn attributes_that_a_client_has_seen_stay_while_it_reaches_a_member_that_has_them() {
    // A client reads at one member until that fails.
    let faults = [(1, 0), (2, 0), (1, 2), (2, 1)];
    for ((isolated, killed), pin) in faults.into_iter().flat_map(|fault| [(fault, Some(PIN)), (fault, None)])
    {
        scenario(3, |group| {
            let key = group.create(0, "old");
            let objects = ObjectClient::new(ClientConfig::local(&group.simulation).client(OVERALL), random());
            let objects = pin.into_iter().fold(objects, |objects, pin| objects.with_pin(secret(pin)));
            let objects =
                group.run(async move { objects.read(key).await.map(|_| objects) }).expect("is read");
            group.isolate(isolated);
            let (change, attributes) = (change_id(1), labelled("new"));
            let rename = SlotRequest::SetAttributes { change, key: KeyRef::Object(key), attributes };
            group.call(0, operator_call(rename)).expect("is renamed");
            let (found, objects) =
                group.run(async move { (objects.find(&labelled("new"), None).await, objects) });
            assert_eq!(found.expect("searches").0, [key]);
            group.kill(killed);
            let row = group.run(async move { objects.read(key).await }).expect("is read");
            assert_eq!(row.attributes[&AttributeType::LABEL], labelled("new")[&AttributeType::LABEL]);
        });
    }
}
