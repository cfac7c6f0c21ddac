//! Tests of the failover, with scripted members, virtual time and fixed random numbers.

mod deadlines; // attempts that the deadline cuts short
mod hedges; // calls that are also sent to a second member
mod host_configs; // clients that follow a host configuration
mod lost_answers; // attempts without an answer
mod scripted_io; // a transport whose members follow scripts
#[expect(dead_code, reason = "the tests of the PKCS#11 module use the rest")]
mod simulated_member; // sockets that answer, fail or do not respond
mod sockets; // what depends on real connections

use super::*;
use crate::CallError;
use crate::balance::{Clusters, Ranking};
use crate::health::CallOutcome;
use keyraft_core::domain::{
    Attributes, ClientId, LogIndex, Mechanism, ObjectId, Parameters, RequestId, UseKind,
};
use keyraft_core::limits;
use keyraft_protocol::{
    Change, Consistency, FailureKind, KeyRef, SecretBytes, SlotCall, SlotRequest, ValueCall,
};
use parking_lot::Mutex;
use scripted_io::Script::{self, Answers, Crashes, Fails, Gone, NoQuorumThen, Silent, SilentThen, Works};
use scripted_io::{MS, ScriptedIo, run, run_all};

const TIMEOUT: Duration = Duration::from_secs(10);

impl<I: Io> GroupClient<I> {
    fn sign(&self, bytes: usize) -> GroupCallResult {
        run(self.call(signature_request(bytes), CallClass::Signing))
    }

    /// A single attempt at each available member.
    fn sign_once(&self) -> GroupCallResult {
        let mut call = self.new_call(signature_request(1), CallClass::Signing, Duration::MAX);
        let answer = run(self.try_servers(&mut call));
        call.end(answer)
    }

    /// Makes calls that must succeed. Returns the delays of those that took longer than an answer.
    async fn delays(&self, calls: usize) -> Vec<Duration> {
        let mut delays = Vec::new();
        for _ in 0..calls {
            let due = Clock.now() + MS;
            self.call(signature_request(1), CallClass::Signing).await.answer.expect("is answered");
            delays.extend((Clock.now() > due).then(|| Clock.now() - due));
        }
        delays
    }
}

impl GroupClient<ScriptedIo> {
    fn set_script(&self, member: usize, script: Script) {
        self.io().scripts.lock()[member] = script;
    }

    /// The number of attempts at each member since they were last taken.
    fn take_counts(&self) -> Vec<usize> {
        let mut counts = vec![0; self.servers.get().count()];
        self.io().attempts.lock().drain(..).for_each(|(member, ..)| counts[member] += 1);
        counts
    }

    /// The same after calls of which none may be delayed.
    #[track_caller]
    fn counts_after(&self, calls: usize) -> Vec<usize> {
        assert_eq!(run(self.delays(calls)), [MS; 0]);
        self.take_counts()
    }

    /// The kind of a call's error, and when it is returned.
    fn timed_failure(&self) -> (Option<FailureKind>, Duration) {
        let start = Clock.now();
        (failure_of(self.sign(1)), Clock.now() - start)
    }
}

/// The kind of a call's error. None if it reached no member.
fn failure_of(result: GroupCallResult) -> Option<FailureKind> {
    match result.answer {
        Err(GroupCallError::Failed(failure)) => Some(failure.kind),
        Err(GroupCallError::Unreachable) => None,
        other => panic!("{other:?}"),
    }
}

fn options(members: usize) -> ClientOptions {
    ClientOptions { replay_bytes_max: 100, ..ClientOptions::new(members, TIMEOUT) }
}

/// Only member 0 has a weight, so members are tried in their order.
fn in_order(members: usize) -> ClientOptions {
    ClientOptions { weights: (0..members).map(|member| u32::from(member == 0)).collect(), ..options(members) }
}

fn ranked(ranking: Ranking, scripts: &[Script]) -> GroupClient<ScriptedIo> {
    GroupClient::new(ScriptedIo::new(scripts), ClientOptions { ranking, ..options(scripts.len()) })
}

fn round_robin(scripts: &[Script]) -> GroupClient<ScriptedIo> {
    ranked(Ranking::RoundRobin, scripts)
}

fn ordered(scripts: &[Script], clusters: Clusters) -> GroupClient<ScriptedIo> {
    GroupClient::new(ScriptedIo::new(scripts), ClientOptions { clusters, ..in_order(scripts.len()) })
}

fn slot(request: SlotRequest) -> ClientRequest {
    ClientRequest::Slot(Box::new(SlotCall::new(request)))
}

/// An operation with this amount of data.
fn signature_request(bytes: usize) -> ClientRequest {
    slot(SlotRequest::Use {
        key: KeyRef::Object(ObjectId(1)),
        kind: UseKind::Sign,
        mechanism: Mechanism { number: 1, parameters: Parameters::None },
        data: SecretBytes(vec![1; bytes].into()),
    })
}

const REQUEST_ID: RequestId = RequestId { client: ClientId { born: LogIndex(1), nonce: 1 }, sequence: 1 };

/// A change of the group's objects.
fn destroy_request() -> ClientRequest {
    slot(SlotRequest::Destroy { change: Change { request: REQUEST_ID, watermark: 1 }, object: ObjectId(1) })
}

#[test]
fn linearizable_reads_of_values_go_to_the_known_primary() {
    let get = |consistency| {
        let request = slot(SlotRequest::Values(Box::new(ValueCall::Get { name: "a".into(), consistency })));
        let client = round_robin(&[Answers; 3]);
        client.servers.get().selector.record_primary(2, true);
        // The member of this search would get all further ones.
        let selector = &client.servers.get().selector;
        selector.end(&selector.begin(1, CallClass::Search), CallOutcome::Answered);
        run(client.call(request, CallClass::Search)).answer.expect("is answered");
        client.take_counts()
    };
    assert_eq!(get(Consistency::Linearizable), [0, 0, 1]);
    assert_eq!(get(Consistency::Local), [0, 1, 0]);
}

#[test]
fn every_ranking_uses_all_members() {
    for (name, ranking) in Ranking::NAMES {
        let expected = match ranking {
            Ranking::SourceAffinity => [300, 0, 0],
            // The last calls come in bursts.
            Ranking::LeastBusy => [104, 105, 91],
            Ranking::ResponseTime | Ranking::RoundRobin | Ranking::FewestCalls => [100; 3],
        };
        assert_eq!(ranked(ranking, &[Answers; 3]).counts_after(300), expected, "{name}");
    }
}

#[test]
fn stopped_member_is_left_and_found_again() {
    let client = round_robin(&[Answers; 3]);
    assert_eq!(client.counts_after(30), [10; 3]);
    client.set_script(0, Silent);
    assert_eq!(run(client.delays(5000)), [limits::HEDGE_DELAY_MIN], "no call waits for a probe");
    assert_eq!((client.take_counts()[0], client.health_states()[0]), (1, HealthState::Down));
    client.set_script(0, Answers);
    client.counts_after(20_000);
    assert_eq!(client.counts_after(300), [100; 3]);
}

#[test]
fn concurrent_callers_wait_at_most_once_for_a_stopped_member() {
    let client = ranked(Ranking::default(), &[Answers; 3]);
    client.counts_after(30);
    client.set_script(2, Silent);
    let delays = run_all((0..8).map(|_| client.delays(3000)));
    assert!(delays.iter().all(|delays| delays.len() <= 1), "{delays:?}");
    assert_eq!(delays.concat(), [limits::HEDGE_DELAY_MIN; 4]);
}

#[test]
fn member_that_closes_connections_does_not_delay_calls() {
    let client = ranked(Ranking::default(), &[Answers; 2]);
    client.counts_after(20);
    client.set_script(1, Crashes);
    assert_eq!(client.counts_after(200), [200, 2]);
}

#[test]
fn long_operation_is_not_a_failure() {
    // The second call continues after the timeout of an attempt, because there is no other member.
    for time in [MS * 1500, limits::ATTEMPT * 2] {
        let client = round_robin(&[Works(time + MS)]);
        assert_eq!(run(client.delays(1)), [time]);
        assert_eq!(client.take_counts(), [1]);
    }
}

#[test]
fn too_long_call_is_sent_to_another_member() {
    let client = round_robin(&[Works(Duration::MAX), Answers]);
    assert_eq!(run(client.delays(2)), [limits::ATTEMPT]);
    assert_eq!(client.take_counts(), [1, 2]);
}

#[test]
fn members_that_do_not_serve_are_skipped_but_not_dead() {
    for kind in [&FailureKind::NotInSync, &FailureKind::Stopping, &FailureKind::TokenFailed] {
        let client = round_robin(&[Fails(kind), Answers]);
        assert_eq!(client.counts_after(400), [3, 400], "{kind:?}: at once, and after 100 and 300 ms");
        client.set_script(0, Answers);
        client.counts_after(9900);
        assert_eq!(client.counts_after(100), [50, 50], "{kind:?}: it serves again");
    }
}

/// The standby member forwards the second attempt. The other member would refuse the login of this application.
#[test]
fn standby_member_is_asked_again_before_members_without_a_login() {
    let scripts = [Fails(&FailureKind::Standby), Answers];
    let options = ClientOptions { clusters: Clusters::with_preferred(1, 2), ..options(2) };
    assert_eq!(GroupClient::new(ScriptedIo::new(&scripts), options).counts_after(1), [2, 1]);
    assert_eq!(round_robin(&scripts).counts_after(3), [1, 3], "with the same login, it is left at once");
}

#[test]
fn member_without_a_primary_executes_operations() {
    let kind = &FailureKind::NotPrimary { primary: None };
    let client = round_robin(&[Fails(kind); 2]);
    assert_eq!(failure_of(run(client.call(destroy_request(), CallClass::Slow))).as_ref(), Some(kind));
    client.take_counts();
    client.io().scripts.lock().fill(Answers);
    assert_eq!(client.counts_after(100), [50, 50]);
}

#[test]
fn refusal_is_final_but_busy_is_retried() {
    let client = round_robin(&[Fails(&FailureKind::Refused)]);
    assert_eq!(client.timed_failure(), (Some(FailureKind::Refused), Duration::ZERO));
    assert_eq!(client.take_counts(), [1]);
    client.set_script(0, Fails(&FailureKind::Busy));
    assert_eq!(client.timed_failure(), (Some(FailureKind::Busy), TIMEOUT));
    assert_eq!(client.take_counts(), [6 + 38], "the pauses double for 310 ms, and then last 250 ms");
}

#[test]
fn searches_stay_with_one_member() {
    let client = ranked(Ranking::default(), &[Answers; 3]);
    for _ in 0..50 {
        let find = SlotRequest::Find { template: Attributes::default(), after: None };
        run(client.call(slot(find), CallClass::Search)).answer.expect("is answered");
        client.sign(1).answer.expect("is answered");
    }
    let attempts = client.io().attempts.lock().clone();
    assert!(attempts.iter().step_by(2).all(|search| *search == attempts[0]), "{attempts:?}");
    assert_eq!(client.take_counts(), [65, 17, 18]);
}

#[test]
fn diagnostics_stay_with_the_member_that_has_sent_the_status() {
    let client = round_robin(&[Answers; 3]);
    for request in [ClientRequest::Status, ClientRequest::Standing, ClientRequest::HealthReports] {
        let class = CallClass::of(&request);
        run(client.call(request, class)).answer.expect("is answered");
    }
    assert_eq!(client.take_counts().into_iter().max(), Some(3));
}

#[test]
fn call_succeeds_when_a_lost_member_returns() {
    let client = round_robin(&[Gone; 2]);
    assert_eq!(client.timed_failure(), (None, TIMEOUT));
    client.set_script(1, Answers);
    assert_eq!(run(client.delays(1)), [MS; 0]);
}

/// A call that crashes members must not crash all of them, even if they are primaries that it was forwarded to.
#[test]
fn call_that_loses_two_members_is_not_sent_to_a_third() {
    for script in [Crashes, Fails(&FailureKind::MemberLost)] {
        let client = ordered(&[script; 4], Clusters::single(4));
        assert!(matches!(client.sign(1).answer, Err(GroupCallError::SuspectRequest(Some(1)))));
        assert_eq!(client.take_counts(), [1, 1, 0, 0]);
    }
}

#[test]
fn member_that_refuses_the_application_is_avoided() {
    let client = &ranked(Ranking::default(), &[Fails(&FailureKind::Forbidden), Answers]);
    assert_eq!(client.counts_after(200), [2, 200]);
    // A call waits for the serving member, which is back when the next call begins.
    let call = |(start, script)| async move {
        client.io().sleep(start).await;
        client.set_script(1, script);
        client.delays(1).await
    };
    let delays = run_all([(Duration::ZERO, Gone), (REFUSAL_WAIT / 4, Answers)].map(call));
    assert_eq!(delays.concat(), [MS * 560]);
}

#[test]
fn removed_application_gets_a_forbidden_error() {
    let client = round_robin(&[Fails(&FailureKind::Forbidden); 2]);
    assert_eq!(client.timed_failure(), (Some(FailureKind::Forbidden), Duration::ZERO));
    assert_eq!(client.take_counts(), [1, 1]);
    for other in [Gone, Fails(&FailureKind::NotInSync)] {
        client.set_script(1, other);
        let next_round = REFUSAL_WAIT + MS * 60;
        assert_eq!(client.timed_failure(), (Some(FailureKind::Forbidden), next_round), "{other:?}");
    }
    // A member that is overloaded may still accept the application.
    client.set_script(1, Fails(&FailureKind::Busy));
    assert_eq!(failure_of(client.sign_once()), Some(FailureKind::Busy));
}

#[test]
fn token_failures_are_retried_within_a_budget() {
    for kind in [&FailureKind::TokenFailed, &FailureKind::Internal] {
        let client = round_robin(&[Fails(kind); 2]);
        assert_eq!(failure_of(client.sign_once()).as_ref(), Some(kind));
        assert_eq!(client.take_counts(), [1, 1]);
        while client.servers.get().selector.may_retry() {}
        assert_eq!(failure_of(client.sign_once()).as_ref(), Some(kind));
        assert_eq!(client.io().attempts.lock().len(), 1, "{kind:?}");
    }
}

#[test]
fn failure_of_the_only_member_uses_no_retry_budget() {
    let client = round_robin(&[Fails(&FailureKind::Busy)]);
    for _ in 0..10 {
        assert_eq!(failure_of(client.sign_once()), Some(FailureKind::Busy));
    }
    assert_eq!((0..200).take_while(|_| client.servers.get().selector.may_retry()).count(), 100);
}

#[test]
fn single_round_does_not_wait_for_missing_members() {
    let (client, start) = (round_robin(&[Gone]), Clock.now());
    let answer = run(client.call_once(signature_request(1), CallClass::Quick));
    assert!(matches!(answer, Err(GroupCallError::Unreachable)));
    assert_eq!(Clock.now(), start);
}
