//! Hedged requests.

use super::*;

/// The result of one call, and the members that received it.
fn call(scripts: &[Script], request: ClientRequest) -> (Result<Answer, GroupCallError>, Vec<usize>) {
    let client = ordered(scripts, Clusters::single(scripts.len()));
    let result = run(client.call_once(request, CallClass::Signing));
    (result, client.io().attempts.lock().iter().map(|(member, ..)| *member).collect())
}

#[test]
fn hedged_request_is_a_first_attempt_on_a_new_connection() {
    let client = ordered(&[SilentThen(&Crashes), Answers], Clusters::single(2));
    run(client.call_once(signature_request(1), CallClass::Signing)).expect("is answered");
    assert_eq!(*client.io().attempts.lock(), [(0, 1, true), (1, 1, false)]);
    assert!(client.health_states()[0] != HealthState::Down, "silence alone ejects no member yet");
}

#[test]
fn first_attempt_continues_if_the_hedged_request_fails() {
    for second in [Fails(&FailureKind::NotInSync), Crashes] {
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
        let client = ordered(&[SilentThen(&Answers), Answers], clusters);
        run(client.call_once(signature_request(1), CallClass::Signing)).expect("is answered");
        assert_eq!(client.io().attempts.lock().len(), 1);
    }
}

#[test]
fn hedged_requests_use_the_retry_budget() {
    let selector = &ordered(&[Answers; 2], Clusters::single(2)).servers.get().selector;
    let first = selector.begin(0, CallClass::Quick);
    let hedges = (0..10_000).map_while(|_| selector.begin_hedge(&first, CallClass::Quick, &[1]));
    let count = hedges.inspect(|hedge| _ = selector.end(hedge, CallOutcome::Unknown)).count();
    assert_eq!(count, 100);
}
