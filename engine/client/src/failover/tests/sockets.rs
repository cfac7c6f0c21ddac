//! What depends on real connections. These tests assert outcomes, and no times.

use super::simulated_member::{Behaviour, SimulatedMember};
use super::*;
use crate::failover::servers::NextStep;
use crate::{MemberAddress, Sockets};
use std::sync::atomic::Ordering;

const IMMEDIATE: Behaviour = Behaviour::Works(Duration::ZERO);

fn start<const N: usize>(behaviours: [Behaviour; N]) -> ([SimulatedMember; N], GroupClient<Sockets>) {
    let members = behaviours.map(SimulatedMember::new);
    let addresses = members.iter().map(|member| MemberAddress::Socket(member.path.clone()));
    let client = GroupClient::new(Sockets::new(addresses, |_| {}), in_order(N));
    (members, client)
}

fn connections(member: &SimulatedMember) -> u32 {
    member.greetings.load(Ordering::Relaxed)
}

#[test]
fn connection_is_reused_unless_it_was_idle_for_long() {
    let ([member], client) = start([IMMEDIATE]);
    run(client.delays(10));
    assert_eq!(connections(&member), 1);
    client.io().backdate_idle(0);
    assert!(!client.sign(1).answer_lost);
    assert_eq!(connections(&member), 2);
}

/// As in a chroot.
#[test]
fn idle_connection_is_kept_while_no_other_can_be_opened() {
    let ([member], client) = start([IMMEDIATE]);
    client.sign(1).answer.expect("is answered");
    std::fs::remove_file(&member.path).expect("exists");
    // The longer data is never sent twice, so it would get a new connection.
    for bytes in [1, 101] {
        client.io().backdate_idle(0);
        let result = client.sign(bytes);
        assert!(result.answer.is_ok() && !result.answer_lost, "{result:?}");
    }
    assert_eq!(connections(&member), 1);
}

/// A member whose token hangs closes the connection after this answer.
#[test]
fn connection_is_not_reused_after_a_token_failure() {
    for (kind, expected) in [(&FailureKind::TokenFailed, 2), (&FailureKind::NotInSync, 1)] {
        let ([member], client) = start([Behaviour::Fails(kind)]);
        assert_eq!(failure_of(client.sign_once()).as_ref(), Some(kind));
        member.set_behaviour(IMMEDIATE);
        client.sign(1).answer.expect("is answered");
        assert_eq!(connections(&member), expected, "{kind:?}");
    }
}

#[test]
fn local_resource_shortage_does_not_eject_a_member() {
    let ([member], client) = start([IMMEDIATE]);
    client.sign(1).answer.expect("is answered");
    let mut call = client.new_call(signature_request(1), CallClass::Quick, Duration::MAX);
    let started = client.servers.get().selector.begin(0, CallClass::Quick);
    let short = rustix::io::Errno::MFILE.raw_os_error();
    let error = CallError::Unreachable(std::io::Error::from_raw_os_error(short));
    let (outcome, next) = client.servers.get().evaluate_silence(&started, &error, &mut call);
    assert!(
        outcome == CallOutcome::Unknown
            && matches!(next, NextStep::Retry(GroupCallError::Unreachable))
            && !call.answer_lost
    );
    client.servers.get().selector.end(&started, outcome);
    client.sign(1).answer.expect("is answered");
    assert_eq!(connections(&member), 1, "its connection is kept");
}

#[test]
fn data_over_the_replay_limit_is_sent_only_once() {
    let (members, client) = start([Behaviour::HangsUp, IMMEDIATE]);
    assert!(matches!(client.sign(101).answer, Err(GroupCallError::TooLargeToRetry)));
    assert_eq!(members.each_ref().map(SimulatedMember::calls), [1, 0]);
    // Nothing is sent to a member before its greeting.
    for (behaviour, bytes) in [(Behaviour::HangsUp, 100), (Behaviour::Stopped, 101)] {
        let (members, client) = start([behaviour, IMMEDIATE]);
        client.sign(bytes).answer.expect("is answered");
        assert_eq!(members[1].calls(), 1);
    }
}

#[test]
fn only_members_that_have_received_a_call_count_as_lost_by_it() {
    use Behaviour::{Gone, HangsUp};
    let (members, client) = start([Gone, Gone, Gone, HangsUp, HangsUp, HangsUp]);
    let result = run(client.call(destroy_request(), CallClass::Slow));
    let Err(error @ GroupCallError::SuspectRequest(_)) = &result.answer else { panic!("{result:?}") };
    assert!(!error.to_string().contains("mechanism"), "{error}");
    assert_eq!(members.each_ref().map(SimulatedMember::calls), [0, 0, 0, 1, 1, 0]);
}

/// The caller must know this, so that it does not repeat the change with another id.
#[test]
fn attempt_lost_on_a_kept_connection_is_reported() {
    let ([member], client) = start([IMMEDIATE]);
    client.sign(1).answer.expect("is answered");
    std::fs::remove_file(&member.path).expect("exists");
    assert!(!client.sign(1).answer_lost, "the connection is kept");
    member.set_behaviour(Behaviour::HangsUp);
    let result = client.sign_once();
    assert!(matches!(result.answer, Err(GroupCallError::Unreachable)) && result.answer_lost);
}

#[test]
fn working_member_is_awaited_until_the_failover_abandons_it() {
    let ([member], client) = start([Behaviour::Works(TIMEOUT * 2)]);
    let mut decisions = vec![false, true, true];
    let result = run(client.io().attempt(Attempt {
        member: 0,
        request: &signature_request(1),
        deadline: Clock.now() + TIMEOUT,
        silence_max: TIMEOUT,
        may_resend: true,
        keep_waiting: &mut || decisions.pop().expect("is not abandoned yet"),
        hedge: None,
    }));
    assert!(matches!(result.end, AttemptEnd::Abandoned), "{result:?}");
    assert_eq!((decisions.len(), member.calls()), (0, 1));
}

/// Whether the member falls silent on an open connection or before its greeting.
#[test]
fn silent_member_is_suspected_and_probed_in_the_background() {
    for earlier_calls in [0, 1] {
        let (members, client) = start([IMMEDIATE; 2]);
        run(client.delays(earlier_calls));
        members[0].set_behaviour(Behaviour::Stopped);
        client.sign(1).answer.expect("is answered");
        assert_eq!(client.health_states()[0], HealthState::Suspect, "after {earlier_calls} calls");
        let has_greeted = || run(client.io().probe(0, TIMEOUT, false)).expect("does not wait for a timeout");
        assert!(!has_greeted());
        members[0].set_behaviour(IMMEDIATE);
        assert!((0..10_000).inspect(|_| std::thread::sleep(MS)).any(|_| has_greeted()));
    }
}
