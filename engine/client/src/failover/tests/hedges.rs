//! Hedged requests. Only member 0 has a weight, so members are tried in their order.

use super::*;
use keyraft_protocol::{ApiError, SlotAnswer, SlotReply};
use std::io;

/// What a member does with a call.
#[derive(Clone, Copy)]
enum Script {
    Answers,
    NotInSync,
    Crashes,
    /// It is silent until the call is hedged, and then continues like this.
    SilentThen(&'static Script),
}

use Script::{Answers, Crashes, NotInSync, SilentThen};

/// Members that take no time.
struct ScriptedIo {
    scripts: Vec<Script>,
    /// For each attempt: the member, the number of the attempt, and whether it may use an idle connection.
    attempts: Mutex<Vec<(usize, u8, bool)>>,
}

impl Io for ScriptedIo {
    async fn attempt(&self, attempt: Attempt<'_>) -> AttemptResult {
        let ClientRequest::Slot(call) = attempt.request else { panic!("is a call to the slot") };
        self.attempts.lock().push((attempt.member, call.tries, attempt.may_resend));
        let mut script = self.scripts[attempt.member];
        if let SilentThen(next) = script {
            if let Some(hedge) = attempt.hedge
                && hedge.attempt.await
            {
                return AttemptResult::superseded(true);
            }
            script = *next;
        }
        match script {
            Answers | SilentThen(_) => {
                let reply = SlotReply::new(keyraft_core::domain::LogIndex(1), SlotAnswer::Done);
                AttemptResult::done(Ok(Answer::Slot(Box::new(reply))))
            }
            NotInSync => AttemptResult::done(Err(ApiError::new(FailureKind::NotInSync, "simulated").into())),
            Crashes => {
                let error = CallError::Lost(io::ErrorKind::UnexpectedEof.into());
                AttemptResult { member_lost: true, ..AttemptResult::done(Err(error)) }
            }
        }
    }

    async fn probe(&self, _: usize, _: Duration, _: bool) -> Result<bool, CallError> {
        Ok(false)
    }

    async fn sleep(&self, _: Duration) {}
}

fn scripted(scripts: &[Script], clusters: Clusters) -> GroupClient<ScriptedIo> {
    let options = ClientOptions {
        weights: (0..scripts.len()).map(|member| u32::from(member == 0)).collect(),
        replay_bytes_max: 100,
        clusters,
        ..ClientOptions::new(scripts.len(), limits::OVERALL)
    };
    GroupClient::new(ScriptedIo { scripts: scripts.to_vec(), attempts: Mutex::default() }, options)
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
