//! Hedged requests. Only member 0 has a weight, so members are tried in their order.

use super::scripted_io::Script::{self, Answers, Crashes, NotInSync, SilentThen};
use super::scripted_io::ScriptedIo;
use super::*;

fn scripted(scripts: &[Script], clusters: Clusters) -> GroupClient<ScriptedIo> {
    let options = ClientOptions {
        weights: (0..scripts.len()).map(|member| u32::from(member == 0)).collect(),
        replay_bytes_max: 100,
        clusters,
        ..ClientOptions::new(scripts.len(), limits::OVERALL)
    };
    GroupClient::new(ScriptedIo::new(scripts), options)
}

/// The result of one call, and the members that received it.
fn call(scripts: &[Script], request: ClientRequest) -> (Result<Answer, GroupCallError>, Vec<usize>) {
    let client = scripted(scripts, Clusters::single(scripts.len()));
    let result = run_blocking(client.call_once(request, CallClass::Signing));
    (result, client.io().attempts.lock().iter().map(|(member, ..)| *member).collect())
}

#[test]
fn hedged_request_is_a_first_attempt_on_a_new_connection() {
    let client = scripted(&[SilentThen(&Crashes), Answers], Clusters::single(2));
    run_blocking(client.call_once(signature_request(1), CallClass::Signing)).expect("is answered");
    assert_eq!(*client.io().attempts.lock(), [(0, 1, true), (1, 1, false)]);
    assert!(client.health_states()[0] != HealthState::Down, "silence alone ejects no member yet");
}

#[test]
fn first_attempt_continues_if_the_hedged_request_fails() {
    for second in [NotInSync, Crashes] {
        let (result, members) = call(&[SilentThen(&Answers), second, Answers], signature_request(1));
        assert!(result.is_ok(), "{result:?}");
        assert_eq!(members, [0, 1]);
    }
}

#[test]
fn hedged_request_costs_at_most_two_members() {
    let slow_crash = SilentThen(&Crashes);
    for scripts in [[slow_crash; 4], [Crashes, slow_crash, Crashes, Crashes]] {
        let (result, members) = call(&scripts, signature_request(1));
        assert!(matches!(result, Err(GroupCallError::SuspectRequest(_))), "{result:?}");
        assert_eq!(members, [0, 1]);
    }
}

#[test]
fn only_repeatable_uses_of_keys_are_hedged() {
    let find = slot(SlotRequest::Find { template: Attributes::default(), after: None });
    for request in [signature_request(101), find] {
        assert_eq!(call(&[SilentThen(&Answers), Answers], request).1, [0]);
    }
}

#[test]
fn hedged_request_stays_in_its_cluster() {
    for clusters in [Clusters::new(vec![0, 1], 50), Clusters::with_preferred(1, 2)] {
        let client = scripted(&[SilentThen(&Answers), Answers], clusters);
        run_blocking(client.call_once(signature_request(1), CallClass::Signing)).expect("is answered");
        assert_eq!(client.io().attempts.lock().len(), 1);
    }
}

#[test]
fn hedged_requests_use_the_retry_budget() {
    let selector = &scripted(&[Answers; 2], Clusters::single(2)).servers.get().selector;
    let first = selector.begin(0, CallClass::Quick);
    let hedges = (0..10_000).map_while(|_| selector.begin_hedge(&first, CallClass::Quick, &[1]));
    let count = hedges.inspect(|hedge| _ = selector.end(hedge, CallOutcome::Unknown)).count();
    assert!((100..10_000).contains(&count), "{count}");
}

/// Whether the member falls silent on an open connection or before its greeting.
#[test]
fn silent_member_on_a_socket_is_suspected_but_not_ejected() {
    let _lock = TEST_LOCK.lock();
    for earlier_calls in [0, 1] {
        let members = [IMMEDIATE; 2].map(SimulatedMember::new);
        let client = new_client(&members, ClientOptions { weights: vec![1, 0], ..options(&members) });
        request_times(&client, earlier_calls);
        members[0].set_behaviour(Behaviour::Stopped);
        request_times(&client, 1);
        assert_eq!(client.health_states()[0], HealthState::Suspect, "after {earlier_calls} calls");
    }
}
