//! Tests of failover with simulated members: sockets that answer, fail, do not respond, or close the
//! connection.

mod deadlines; // attempts that the deadline cuts short
mod hedges; // calls that are also sent to a second member
mod host_configs; // clients that follow a host configuration
mod lost_answers; // attempts without an answer
mod scripted_io; // a transport whose members follow scripts
#[expect(dead_code, reason = "the tests of the PKCS#11 module use the rest")]
mod simulated_member; // sockets that answer, fail or do not respond

use super::servers::NextStep;
use super::*;
use crate::balance::{Clusters, Ranking};
use crate::health::CallOutcome;
use crate::{CallError, MemberAddress, Sockets, run_blocking};
use keyraft_core::domain::{
    Attributes, ClientId, LogIndex, Mechanism, ObjectId, Parameters, RequestId, UseKind,
};
use keyraft_core::limits;
use keyraft_protocol::{Change, FailureKind, KeyRef, SecretBytes, SlotCall, SlotRequest};
use parking_lot::Mutex;
use simulated_member::{Behaviour, SimulatedMember};
use std::sync::atomic::Ordering;

type Client = GroupClient<Sockets>;

impl Client {
    fn request(&self, request: ClientRequest, class: CallClass) -> Result<Answer, GroupCallError> {
        self.request_detailed(request, class).answer
    }

    fn request_detailed(&self, request: ClientRequest, class: CallClass) -> GroupCallResult {
        run_blocking(self.call(request, class))
    }

    fn request_once(&self, request: ClientRequest, class: CallClass) -> Result<Answer, GroupCallError> {
        run_blocking(self.call_once(request, class))
    }
}

const IMMEDIATE: Behaviour = Behaviour::Works(Duration::ZERO);

/// The tests measure times, so they run one after another.
static TEST_LOCK: Mutex<()> = Mutex::new(());

/// A busy machine may disturb one attempt, but not all three.
fn pass_one_of_three(attempt: impl Fn() -> Result<(), String>) {
    let failed: Vec<String> = (0..3).map_while(|_| attempt().err()).collect();
    assert!(failed.len() < 3, "{failed:?}");
}

/// Sends calls for this time, or until `enough` returns true.
fn request_for(client: &Client, time: Duration, is_done: impl Fn() -> bool) -> Vec<Duration> {
    let end = Clock.now() + time;
    let mut times = Vec::new();
    while Clock.now() < end && !is_done() {
        times.push(timed_request(client));
        std::thread::sleep(Duration::from_millis(1));
    }
    times
}

fn new_client(members: &[SimulatedMember], options: ClientOptions) -> Client {
    let addresses = members.iter().map(|member| MemberAddress::Socket(member.path.clone()));
    GroupClient::new(Sockets::new(addresses, |_| {}), options)
}

fn options(members: &[SimulatedMember]) -> ClientOptions {
    ClientOptions { replay_bytes_max: 100, ..ClientOptions::new(members.len(), Duration::from_secs(10)) }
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

fn timed_request(client: &Client) -> Duration {
    let start = Clock.now();
    client.request(signature_request(10), CallClass::Signing).expect("is answered");
    start.elapsed()
}

fn request_times(client: &Client, times: u32) {
    for _ in 0..times {
        timed_request(client);
    }
}

#[test]
fn every_ranking_uses_all_members() {
    let _lock = TEST_LOCK.lock();
    for (name, ranking) in Ranking::NAMES {
        // A call that is delayed for a moment is also sent to a second member.
        pass_one_of_three(|| {
            let members = [IMMEDIATE; 3].map(SimulatedMember::new);
            let client = new_client(&members, ClientOptions { ranking, ..options(&members) });
            request_times(&client, 300);
            let counts: Vec<u32> = members.iter().map(SimulatedMember::calls).collect();
            // On a busy machine, delays affect the measured response times.
            let is_distributed = match ranking {
                Ranking::SourceAffinity => counts.contains(&300),
                Ranking::LeastBusy | Ranking::ResponseTime => counts.iter().all(|count| *count > 0),
                Ranking::RoundRobin | Ranking::FewestCalls => counts.iter().all(|count| *count == 100),
            };
            // All calls use one connection per member.
            let greetings = members.each_ref().map(|member| member.greetings.load(Ordering::Relaxed));
            if counts.iter().sum::<u32>() == 300
                && is_distributed
                && greetings.iter().all(|count| *count <= 1)
            {
                Ok(())
            } else {
                Err(format!("{name}: calls {counts:?}, connections {greetings:?}"))
            }
        });
    }
}

#[test]
fn stopped_member_is_left_and_found_again() {
    let _lock = TEST_LOCK.lock();
    let members = [IMMEDIATE; 3].map(SimulatedMember::new);
    let client = new_client(&members, ClientOptions { ranking: Ranking::RoundRobin, ..options(&members) });
    pass_one_of_three(|| {
        request_times(&client, 50);
        members[0].set_behaviour(Behaviour::Stopped);
        let mut times = request_for(&client, Duration::from_secs(5), || false);
        times.sort_unstable_by(|one, other| other.cmp(one));
        println!("stopped for 5 s: the longest of {} calls took {:?}", times.len(), &times[..3]);
        members[0].set_behaviour(IMMEDIATE);
        let before = members[0].calls();
        request_for(&client, Duration::from_secs(20), || members[0].calls() >= before + 100);
        assert!(members[0].calls() >= before + 100, "it serves again");
        // No call waits for the check whether the member is back.
        let is_fast = times[0] < limits::MEMBER_DEAD + Duration::from_millis(600)
            && times[1] < limits::PROBE_TIMEOUT_STEP;
        if is_fast { Ok(()) } else { Err(format!("{:?}", &times[..3])) }
    });
}

#[test]
fn member_that_closes_connections_does_not_delay_calls() {
    let _lock = TEST_LOCK.lock();
    pass_one_of_three(|| {
        let members = [IMMEDIATE; 2].map(SimulatedMember::new);
        let client = new_client(&members, options(&members));
        request_times(&client, 20);
        members[1].set_behaviour(Behaviour::HangsUp);
        let longest = (0..200).map(|_| timed_request(&client)).max();
        let calls = members[1].calls();
        if longest < Some(Duration::from_secs(1)) && calls < 60 {
            Ok(())
        } else {
            Err(format!("{longest:?}, {calls} calls went to it"))
        }
    });
}

#[test]
fn long_operation_is_not_a_failure() {
    let _lock = TEST_LOCK.lock();
    // The second call continues after the timeout of an attempt, because there is no other member.
    for time in [Duration::from_millis(1500), limits::ATTEMPT * 2] {
        // During a pause of the machine, the member is really silent, and the call is sent again.
        pass_one_of_three(|| {
            let members = [SimulatedMember::new(Behaviour::Works(time))];
            let client =
                new_client(&members, ClientOptions { timeout: limits::OVERALL, ..options(&members) });
            assert!(timed_request(&client) >= time);
            let calls = members[0].calls();
            if calls == 1 { Ok(()) } else { Err(format!("{time:?}: it received {calls} requests")) }
        });
    }
}

#[test]
fn too_long_call_is_sent_to_another_member() {
    let _lock = TEST_LOCK.lock();
    let members = [Behaviour::Works(Duration::from_secs(60)), IMMEDIATE].map(SimulatedMember::new);
    let client = new_client(&members, ClientOptions { ranking: Ranking::RoundRobin, ..options(&members) });
    for _ in 0..2 {
        // The total timeout is 10 s, and the first member would take a minute.
        assert!(timed_request(&client) < limits::ATTEMPT * 3);
    }
    assert_eq!((members[0].calls(), members[1].calls()), (1, 2));
}

#[test]
fn members_that_do_not_serve_are_skipped_but_not_dead() {
    let _lock = TEST_LOCK.lock();
    for kind in [&FailureKind::NotInSync, &FailureKind::Stopping, &FailureKind::TokenFailed] {
        let members = [Behaviour::Fails(kind), IMMEDIATE].map(SimulatedMember::new);
        let client =
            new_client(&members, ClientOptions { ranking: Ranking::RoundRobin, ..options(&members) });
        let calls = request_for(&client, Duration::from_millis(400), || false).len();
        // Immediately, and after 100 and 300 ms.
        assert!((1..=4).contains(&members[0].calls()), "{kind:?}: {} of {calls}", members[0].calls());
        members[0].set_behaviour(IMMEDIATE);
        let before = members[0].calls();
        request_for(&client, Duration::from_secs(10), || members[0].calls() >= before + 50);
        assert!(members[0].calls() >= before + 50, "{kind:?}: it serves again");
    }
}

/// The standby member forwards the second attempt. The other member would refuse the login of this application.
#[test]
fn standby_member_is_asked_again_before_members_without_a_login() {
    let _lock = TEST_LOCK.lock();
    let members = [Behaviour::Fails(&FailureKind::Standby), IMMEDIATE].map(SimulatedMember::new);
    let client =
        new_client(&members, ClientOptions { clusters: Clusters::with_preferred(1, 2), ..options(&members) });
    timed_request(&client);
    assert_eq!((members[0].calls(), members[1].calls()), (2, 1), "it is used if both attempts fail");
    let client = new_client(&members, options(&members));
    request_times(&client, 3);
    assert!(members[0].calls() <= 3, "with the same login, another member is used at once");
}

/// Without a primary, members still execute operations.
#[test]
fn member_without_a_primary_executes_operations() {
    let _lock = TEST_LOCK.lock();
    let members = [Behaviour::Fails(&FailureKind::NotPrimary { primary: None }); 2].map(SimulatedMember::new);
    let (timeout, ranking) = (Duration::from_millis(300), Ranking::RoundRobin);
    let client = new_client(&members, ClientOptions { timeout, ranking, ..options(&members) });
    assert!(matches!(client.request(signature_request(1), CallClass::Slow), Err(GroupCallError::Failed(_))));
    let before = members.each_ref().map(SimulatedMember::calls);
    members.iter().for_each(|member| member.set_behaviour(IMMEDIATE));
    request_times(&client, 100);
    let after = members.each_ref().map(SimulatedMember::calls);
    assert!((0..2).all(|index| after[index] > before[index] + 20), "{before:?}, then {after:?}");
}

#[test]
fn refusal_is_final_but_busy_is_retried() {
    let _lock = TEST_LOCK.lock();
    let members = [SimulatedMember::new(Behaviour::Fails(&FailureKind::Refused))];
    let client =
        new_client(&members, ClientOptions { timeout: Duration::from_millis(1500), ..options(&members) });
    assert!(matches!(client.request(signature_request(1), CallClass::Quick), Err(GroupCallError::Failed(_))));
    assert_eq!(members[0].calls(), 1);
    members[0].set_behaviour(Behaviour::Fails(&FailureKind::Busy));
    assert!(matches!(client.request(signature_request(1), CallClass::Quick), Err(GroupCallError::Failed(_))));
    let tries = members[0].calls() - 1;
    assert!((2..=16).contains(&tries), "{tries} tries, with growing pauses");
}

#[test]
fn data_over_the_replay_limit_is_sent_only_once() {
    let _lock = TEST_LOCK.lock();
    for behaviour in [Behaviour::HangsUp, Behaviour::Stopped] {
        let members = [behaviour; 2].map(SimulatedMember::new);
        members[1].set_behaviour(IMMEDIATE);
        // A stopped member would have to send its greeting.
        let client =
            new_client(&members, ClientOptions { ranking: Ranking::RoundRobin, ..options(&members) });
        let mut refused = 0;
        for _ in 0..4 {
            match client.request(signature_request(101), CallClass::Quick) {
                Ok(_) => {}
                Err(GroupCallError::TooLargeToRetry) => {
                    refused += 1;
                    break;
                }
                Err(other) => panic!("{behaviour:?}: {other:?}"),
            }
        }
        let expected = u32::from(matches!(behaviour, Behaviour::HangsUp));
        assert_eq!((refused, members[0].calls()), (expected, expected), "{behaviour:?}");
        // A call with less data is sent again.
        assert!(client.request(signature_request(100), CallClass::Quick).is_ok());
    }
}

#[test]
fn searches_stay_with_one_member() {
    let _lock = TEST_LOCK.lock();
    let members = [IMMEDIATE; 3].map(SimulatedMember::new);
    let client = new_client(&members, options(&members));
    for _ in 0..50 {
        let find = SlotRequest::Find { template: Attributes::default(), after: None };
        client.request(slot(find), CallClass::Search).expect("is answered");
        timed_request(&client);
    }
    let counts: Vec<u32> = members.iter().map(SimulatedMember::calls).collect();
    assert!(counts.iter().any(|count| *count > 50) && counts.iter().all(|count| *count > 0), "{counts:?}");
}

#[test]
fn call_succeeds_when_a_lost_member_returns() {
    let _lock = TEST_LOCK.lock();
    let members = [Behaviour::Gone; 2].map(SimulatedMember::new);
    let client =
        new_client(&members, ClientOptions { timeout: Duration::from_millis(500), ..options(&members) });
    assert!(matches!(
        client.request(signature_request(1), CallClass::Quick),
        Err(GroupCallError::Unreachable)
    ));
    members[1].set_behaviour(IMMEDIATE);
    let times = timed_request(&client);
    assert!(times < Duration::from_secs(2), "{times:?}");
}

/// A call that crashes members must not crash all of them.
#[test]
fn call_that_loses_two_members_is_not_sent_to_a_third() {
    let _lock = TEST_LOCK.lock();
    let members = [Behaviour::HangsUp; 4].map(SimulatedMember::new);
    let client = new_client(&members, ClientOptions { ranking: Ranking::RoundRobin, ..options(&members) });
    let calls = || members.iter().map(SimulatedMember::calls).sum::<u32>();
    assert!(matches!(
        client.request(signature_request(1), CallClass::Quick),
        Err(GroupCallError::SuspectRequest(Some(1)))
    ));
    assert_eq!(calls(), 2);
    // The same applies to a call that members forwarded to a primary that was lost, and then to the next one.
    members.iter().for_each(|member| member.set_behaviour(Behaviour::Fails(&FailureKind::MemberLost)));
    let before = calls();
    assert!(matches!(
        client.request(signature_request(1), CallClass::Quick),
        Err(GroupCallError::SuspectRequest(_))
    ));
    assert_eq!(calls() - before, 2, "even if there is a new primary soon");
}

#[test]
fn unreachable_members_do_not_count_as_lost_by_a_call() {
    let _lock = TEST_LOCK.lock();
    let members = [Behaviour::Gone, Behaviour::Gone, Behaviour::Gone, Behaviour::HangsUp, IMMEDIATE]
        .map(SimulatedMember::new);
    let client = new_client(&members, ClientOptions { ranking: Ranking::RoundRobin, ..options(&members) });
    request_times(&client, 10);
    assert!(members[4].calls() >= 10);
}

#[test]
fn threads_continue_quickly_after_the_loss_of_a_member() {
    let _lock = TEST_LOCK.lock();
    pass_one_of_three(|| {
        let members = [IMMEDIATE; 3].map(SimulatedMember::new);
        let client = new_client(&members, options(&members));
        let end = Clock.now() + Duration::from_secs(3);
        let longest = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..8)
                .map(|_| {
                    scope.spawn(|| {
                        let mut longest = Duration::ZERO;
                        while Clock.now() < end {
                            longest = longest.max(timed_request(&client));
                            std::thread::sleep(Duration::from_millis(1));
                        }
                        longest
                    })
                })
                .collect();
            std::thread::sleep(Duration::from_millis(500));
            members[2].set_behaviour(Behaviour::Stopped);
            threads.into_iter().map(|thread| thread.join().expect("no error")).max().expect("some")
        });
        println!("8 threads: the longest call took {longest:?}");
        if longest < Duration::from_millis(1500) { Ok(()) } else { Err(format!("{longest:?}")) }
    });
}

/// A single attempt at each available member.
fn request_each_member_once(client: &Client) -> Result<Answer, GroupCallError> {
    client.request_once(signature_request(10), CallClass::Quick)
}

fn is_forbidden(reply: &Result<Answer, GroupCallError>) -> bool {
    matches!(reply, Err(error) if error.is_refusal())
}

#[test]
fn member_that_refuses_the_application_is_avoided() {
    let _lock = TEST_LOCK.lock();
    let members = [Behaviour::Fails(&FailureKind::Forbidden), IMMEDIATE].map(SimulatedMember::new);
    let client = new_client(&members, options(&members));
    request_times(&client, 200);
    assert!(members[0].calls() < 60, "{} calls", members[0].calls());
    // The serving member is lost for a while.
    members[1].set_behaviour(Behaviour::Gone);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(REFUSAL_WAIT / 4);
            members[1].set_behaviour(IMMEDIATE);
        });
        timed_request(&client);
    });
}

#[test]
fn removed_application_gets_a_forbidden_error() {
    let _lock = TEST_LOCK.lock();
    let members = [Behaviour::Fails(&FailureKind::Forbidden); 2].map(SimulatedMember::new);
    let client = new_client(&members, options(&members));
    assert!(is_forbidden(&client.request(signature_request(1), CallClass::Quick)));
    assert_eq!(members.each_ref().map(SimulatedMember::calls), [1, 1], "each receives one request");
    for other in [Behaviour::Gone, Behaviour::Fails(&FailureKind::NotInSync)] {
        members[1].set_behaviour(other);
        let start = Clock.now();
        assert!(is_forbidden(&client.request(signature_request(1), CallClass::Quick)), "{other:?}");
        let times = start.elapsed();
        assert!(times >= REFUSAL_WAIT && times < client.servers.get().timeout, "{other:?}: {times:?}");
    }
    // A member that is overloaded may still accept the application.
    members[1].set_behaviour(Behaviour::Fails(&FailureKind::Busy));
    assert!(!is_forbidden(&request_each_member_once(&client)));
}

#[test]
fn long_idle_connection_is_not_reused() {
    let _lock = TEST_LOCK.lock();
    let members = [SimulatedMember::new(IMMEDIATE)];
    let client = new_client(&members, options(&members));
    timed_request(&client);
    client.io().backdate_idle(0);
    assert!(!client.request_detailed(signature_request(1), CallClass::Quick).answer_lost);
    assert_eq!(members[0].greetings.load(Ordering::Relaxed), 2);
}

#[test]
fn local_resource_shortage_does_not_eject_a_member() {
    let _lock = TEST_LOCK.lock();
    let members = [SimulatedMember::new(IMMEDIATE)];
    let client = new_client(&members, options(&members));
    timed_request(&client);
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
    timed_request(&client);
    assert_eq!(members[0].greetings.load(Ordering::Relaxed), 1, "its connection is kept");
}

#[test]
fn token_failures_are_retried_within_a_budget() {
    let _lock = TEST_LOCK.lock();
    for kind in [&FailureKind::TokenFailed, &FailureKind::Internal] {
        pass_one_of_three(|| {
            let members = [Behaviour::Fails(kind); 2].map(SimulatedMember::new);
            let client = new_client(&members, options(&members));
            assert!(matches!(request_each_member_once(&client), Err(GroupCallError::Failed(_))));
            assert_eq!(members.each_ref().map(SimulatedMember::calls), [1, 1]);
            while client.servers.get().selector.may_retry() {}
            assert!(matches!(request_each_member_once(&client), Err(GroupCallError::Failed(_))));
            let calls: u32 = members.iter().map(SimulatedMember::calls).sum();
            if calls == 3 { Ok(()) } else { Err(format!("{kind:?}: {calls} calls")) }
        });
    }
}

#[test]
fn failure_of_the_only_member_uses_no_retry_budget() {
    let _lock = TEST_LOCK.lock();
    let members = [SimulatedMember::new(Behaviour::Fails(&FailureKind::Busy))];
    let client = new_client(&members, options(&members));
    for _ in 0..10 {
        assert!(matches!(request_each_member_once(&client), Err(GroupCallError::Failed(_))));
    }
    let left = (0..200).take_while(|_| client.servers.get().selector.may_retry()).count();
    assert!(left as f64 >= limits::RETRY_BUDGET_MAX, "{left}");
}

#[test]
fn single_round_does_not_wait_for_missing_members() {
    let _lock = TEST_LOCK.lock();
    let members = [SimulatedMember::new(IMMEDIATE)];
    let client = new_client(&members, options(&members));
    std::fs::remove_file(&members[0].path).expect("exists");
    let start = Clock.now();
    assert!(matches!(request_each_member_once(&client), Err(GroupCallError::Unreachable)));
    assert!(start.elapsed() < client.servers.get().timeout / 2, "{:?}", start.elapsed());
}

/// A member whose token hangs closes the connection after this answer.
#[test]
fn connection_is_not_reused_after_a_token_failure() {
    let _lock = TEST_LOCK.lock();
    for (kind, greetings) in [(&FailureKind::TokenFailed, 2), (&FailureKind::NotInSync, 1)] {
        let members = [SimulatedMember::new(Behaviour::Fails(kind))];
        let client = new_client(&members, options(&members));
        assert!(matches!(request_each_member_once(&client), Err(GroupCallError::Failed(_))));
        members[0].set_behaviour(IMMEDIATE);
        timed_request(&client);
        assert_eq!(members[0].greetings.load(Ordering::Relaxed), greetings, "{kind:?}");
    }
}
