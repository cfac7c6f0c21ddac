//! How long the calls of applications are delayed when a member fails, and which members execute them.

use crate::harness::*;
use cryptoki_sys::CKM_AES_ECB;
use keyraft_client::health::CallClass;
use keyraft_client::objects::ObjectClient;
use keyraft_core::domain::{LogIndex, Mechanism, ObjectId, UseKind};
use keyraft_core::limits::*;
use keyraft_jepsen_lite::sim::parts::{ClientConfig, OUTSIDE, PIN};
use keyraft_protocol::{ClientRequest, KeyRef, Role, SlotCall, SlotRequest, Ticket};
use keyraft_token::TokenFault;
use std::sync::Arc;
use std::time::Duration;

/// A new connection, and a call on it.
const FIRST_CALL: Duration = ROUND_TRIP.saturating_mul(2);
/// From the failure of a primary to the first change of its successor, with one split vote.
const ELECTION: Duration = ELECTION_MAX.saturating_add(RAFT_TICK).saturating_add(COMMIT).saturating_mul(3);

/// Sets and clears a fault of the primary, and of a follower. Uses of a key wait for `use_delay` before another member
/// executes them, and creations at most for `change_delay`.
fn check_delays(use_delay: Duration, change_delay: Duration, set_fault: fn(&mut Group, usize, bool)) {
    for member in [0, 1] {
        scenario(3, |group| {
            let key = group.create(0, "used");
            let application = group.application(None, key);
            assert_eq!(group.serving(0), [0, 1, 2]);
            set_fault(group, member, true);
            let (_, time) = group.timed(|group| group.create(2, "meanwhile"));
            assert_within(time, ..=change_delay + 3 * COMMIT + RETRY_PAUSE);
            group.advance(SILENCE_MAX);
            assert_within(group.longest_call(&application), use_delay..=use_delay + ROUND_TRIP + FIRST_CALL);
            set_fault(group, member, false);
            group.wait_in_sync();
            group.wait_until(|group| group.serving(2) == [0, 1, 2]);
            assert_within(group.longest_call(&application), ..=ROUND_TRIP + FIRST_CALL);
        });
    }
}

#[test]
fn killed_member_does_not_delay_uses() {
    check_delays(Duration::ZERO, ELECTION, |group, member, is_set| match is_set {
        true => group.kill(member),
        false => group.start(member),
    });
}

#[test]
fn stopped_member_delays_uses_until_they_are_hedged() {
    assert_eq!(HEDGE_DELAY_MIN.as_millis(), 200, "as documented");
    check_delays(HEDGE_DELAY_MIN, ELECTION + MEMBER_DEAD, |group, member, is_set| {
        group.machine(member).pause(is_set);
    });
}

#[test]
fn unreachable_member_delays_uses_until_they_are_hedged() {
    check_delays(HEDGE_DELAY_MIN, ELECTION + MEMBER_DEAD, |group, member, is_set| match is_set {
        true => group.cut(&[member], &[1 - member, 2, OUTSIDE]),
        false => group.heal(),
    });
}

/// An encryption by an application that has seen this index.
fn encryption(key: ObjectId, ticket: &Ticket, seen: LogIndex) -> SlotCall {
    let request = SlotRequest::Use {
        key: KeyRef::Object(key),
        kind: UseKind::Encrypt,
        mechanism: Mechanism::plain(CKM_AES_ECB),
        data: secret(BLOCK),
    };
    SlotCall { seen, ticket: Some(ticket.clone()), ..SlotCall::new(request) }
}

#[test]
fn restarted_member_refuses_a_use_instead_of_waiting_for_entries() {
    scenario(3, |group| {
        let key = group.create(0, "used");
        let ticket = group.run(group.socket(0).login(Role::User, PIN, 1)).expect("logs in");
        // The time between the primary's first heartbeat and its first entries depends on when the member starts.
        for absence in 1..=4 {
            group.kill(1);
            group.create(0, "meanwhile");
            group.advance(absence * RAFT_HEARTBEAT);
            let call = SlotCall { tries: 1, ..encryption(key, &ticket, group.status(0).applied) };
            group.start(1);
            group.wait_until(|group| {
                let (answer, time) = group.timed(|group| group.slot(1, call.clone()));
                assert_within(time, ..=ROUND_TRIP + FIRST_CALL);
                answer.is_ok()
            });
            group.wait_in_sync();
        }
    });
}

#[test]
fn hedged_request_is_not_forwarded_to_the_silent_member() {
    scenario(3, |group| {
        let key = group.create(0, "used");
        let ticket = group.run(group.socket(0).login(Role::User, PIN, 1)).expect("logs in");
        // Members forward a call while they are behind, as after a commit that only a lost primary knew.
        let seen = LogIndex(group.status(0).applied.0 + 10);
        let client = Arc::new(ClientConfig::local(&group.simulation).client(OVERALL));
        let start_calls = |group: &Group, seen| {
            [(); 12].map(|()| {
                let (client, request) =
                    (client.clone(), ClientRequest::Slot(Box::new(encryption(key, &ticket, seen))));
                group.spawn(async move { client.call(request, CallClass::Quick).await.answer })
            })
        };
        for call in start_calls(group, LogIndex(0)) {
            group.finish(call).expect("opens the connections");
        }
        group.pause(1);
        let calls = start_calls(group, seen);
        group.advance(HEDGE_DELAY_MIN + 3 * SEEN_WAIT);
        assert_eq!(group.logged("KR1608"), 0, "silence is no loss");
        group.kill(1);
        while group.status(0).applied < seen {
            group.create(0, "later");
        }
        for call in calls {
            group.finish(call).expect("has lost only one member");
        }
    });
}

#[test]
fn failing_token_does_not_delay_uses() {
    check_delays(Duration::ZERO, HEALTH_CHECK_INTERVAL + ELECTION, |group, member, is_set| {
        group.machine(member).token.set_fault(is_set.then_some(TokenFault::Fails));
    });
}

#[test]
fn hanging_token_delays_uses_for_one_attempt() {
    scenario(3, |group| {
        let key = group.create(0, "used");
        let application = group.application(None, key);
        group.machine(1).token.set_hung(true);
        group.advance(2 * HEALTH_CHECK_TIMEOUT);
        assert_within(group.longest_call(&application), ATTEMPT..=ATTEMPT + ROUND_TRIP + FIRST_CALL);
    });
}

#[test]
fn loss_of_the_quorum_does_not_delay_uses() {
    scenario(2, |group| {
        let key = group.create(0, "used");
        let application = group.application(None, key);
        group.kill(0);
        group.advance(2 * QUORUM_WAIT);
        assert_within(group.longest_call(&application), ..=ROUND_TRIP + FIRST_CALL);
    });
}

#[test]
fn all_members_share_the_load() {
    scenario(3, |group| {
        let key = group.create(0, "used");
        let client = ClientConfig::local(&group.simulation).client(OVERALL);
        let objects = Arc::new(ObjectClient::new(client, random()).with_pin(secret(PIN)));
        group.run(async move {
            encrypt(&objects, key).await.expect("logs in");
            // The first rounds open the connections.
            for _ in 0..25 {
                futures::future::try_join_all((0..9).map(|_| encrypt(&objects, key)))
                    .await
                    .expect("encrypts");
            }
        });
        let rows = group.operations(0, 180);
        let shares = [0, 1, 2].map(|member| rows.iter().filter(|row| row.by == group.id(member)).count());
        assert_eq!(shares.iter().sum::<usize>(), 180);
        // The default ranking draws members at random.
        assert!(shares.iter().all(|share| (45..=75).contains(share)), "{shares:?}");
    });
}

#[test]
fn new_processes_do_not_wait_for_a_quorum_that_is_known_to_be_lost() {
    scenario(3, |group| {
        let key = group.create(0, "used");
        group.kill(1);
        group.kill(2);
        group.advance(MEMBER_DEAD + SELF_CHECK_INTERVAL + QUORUM_WAIT);
        for _ in 0..10 {
            let client = ClientConfig::local(&group.simulation).client(OVERALL);
            let objects = ObjectClient::new(client, random()).with_pin(secret(PIN));
            let process = async move {
                assert_eq!(objects.find(&labelled("used"), None).await?.0, [key]);
                encrypt(&objects, key).await
            };
            let (_, time) = group.timed(|group| group.run(process).expect("works"));
            // The login, the search and the use may each try all members.
            assert_within(time, ..=3 * 3 * FIRST_CALL);
        }
    });
}

/// The reconciler processes entries that do not change objects at its next tick.
#[test]
fn searches_do_not_wait_for_the_reconciler() {
    scenario(3, |group| {
        let key = group.create(0, "found");
        for attempt in 0..20 {
            group.call(0, ClientRequest::set_default_pin(Role::User, secret(PIN))).expect("is set");
            group.run(group.socket(0).login(Role::SecurityOfficer, PIN, attempt)).expect_err("has no PIN");
            let (found, time) = group.timed(|group| group.find(1, labelled("found")));
            assert_eq!(found, Ok(vec![key]));
            assert_within(time, ..=2 * ROUND_TRIP + COMMIT);
        }
    });
}
