//! Service modes: which member executes the calls of an application that knows one address, or all.

use crate::harness::*;
use cryptoki_sys::CKM_AES_ECB;
use keyraft_core::domain::{
    Distribution, GroupOption, LogIndex, Mechanism, ObjectId, ServiceMode, ServingRole, UseKind,
};
use keyraft_core::limits::*;
use keyraft_jepsen_lite::sim::parts::PIN;
use keyraft_protocol::{Answer, ClientRequest, KeyRef, RetryAdvice, Role, SlotCall, SlotRequest};
use std::time::Duration;

/// Sets the mode. Returns a new key, and a call that uses it, by an application that knows one address.
fn set_up(group: &mut Group, mode: ServiceMode) -> (ObjectId, SlotCall) {
    let (key, mechanism) = (group.create(0, "key"), Mechanism::plain(CKM_AES_ECB));
    let ticket = group.run(group.socket(0).login(Role::User, PIN, 1)).expect("logs in");
    group.set(GroupOption::ServiceMode(mode));
    let request =
        SlotRequest::Use { key: KeyRef::Object(key), kind: UseKind::Encrypt, mechanism, data: secret(BLOCK) };
    (key, first_attempt(Some(&ticket), request))
}

fn set_weights(group: &mut Group, weights: &[u32]) {
    for (member, weight) in weights.iter().enumerate() {
        group.change(ClientRequest::SetWeight { member: group.id(member), weight: *weight });
    }
}

/// Sends one call for each process to a member. Returns the members that executed them.
fn executed_by(
    group: &mut Group,
    at: usize,
    call: &SlotCall,
    processes: impl IntoIterator<Item = u64>,
) -> Vec<usize> {
    let mut count = 0;
    for process in processes {
        group.slot(at, SlotCall { process, ..call.clone() }).expect("is executed");
        count += 1;
    }
    group.operations(at, count).iter().map(|row| group.index(row.by)).collect()
}

fn counts<const N: usize>(members: &[usize]) -> [usize; N] {
    std::array::from_fn(|index| members.iter().filter(|member| **member == index).count())
}

/// The members that report that they use keys.
fn reported_serving(group: &mut Group, at: usize) -> Vec<usize> {
    let answer = group.call(at, ClientRequest::HealthReports);
    let Ok(Answer::HealthReports(rows)) = answer else { panic!("{answer:?}") };
    let serving = rows.iter().filter(|row| row.report.as_ref().is_some_and(|report| report.serves));
    serving.map(|row| group.index(row.member)).collect()
}

/// The longest call while a killed primary is replaced: the election with a split vote, and the pause of a retry.
fn election_pause() -> Duration {
    2 * ELECTION_MAX + FAST_ELECTION_STEP + FAST_ELECTION_PAUSE + RETRY_PAUSE + 4 * COMMIT
}

#[test]
fn eight_members_serve_in_each_mode() {
    for (mode, expected, serving, longest) in [
        (ServiceMode::Balanced, counts(&[7; 16]), 8, 2 * ROUND_TRIP),
        (ServiceMode::ActivePassive, counts(&[0; 16]), 1, election_pause()),
        (ServiceMode::Distributed, [2; 8], 8, 5 * ROUND_TRIP),
    ] {
        scenario(8, |group| {
            let (key, call) = set_up(group, mode);
            group.advance(MEMBER_DEAD);
            assert_eq!(counts(&executed_by(group, 7, &call, 1..=16)), expected);
            assert_eq!(reported_serving(group, 7).len(), serving);
            let applications = [None, Some(7)].map(|only| group.application(only, key));
            group.kill(0);
            group.advance(MEMBER_DEAD);
            for application in &applications {
                assert_within(group.longest_call(application), ..=longest);
            }
        });
    }
}

#[test]
fn only_the_primary_serves_in_active_passive_mode() {
    scenario(3, |group| {
        let (key, _) = set_up(group, ServiceMode::ActivePassive);
        let application = group.application(None, key);
        assert_eq!(group.serving(0), [0]);
        group.kill(0);
        group.advance(2 * MEMBER_DEAD);
        assert_within(group.longest_call(&application), ..=election_pause());
        let second = group.primary(1).expect("is elected");
        assert_eq!(group.serving(1), [second]);
        group.kill(second);
        group.advance(MEMBER_DEAD);
        assert_eq!(group.serving(3 - second), [3 - second], "without a quorum");
        assert_within(
            group.longest_call(&application),
            ..=MEMBER_DEAD + STANDBY_CHECK_INTERVAL + RETRY_PAUSE + 3 * ROUND_TRIP,
        );
    });
}

#[test]
fn first_survivor_in_election_order_serves_without_a_quorum() {
    scenario(4, |group| {
        let (key, _) = set_up(group, ServiceMode::ActivePassive);
        // By id and by uptime, the last member would be the last candidate.
        for (member, priority) in [(0, 1), (3, 2)] {
            group.change(ClientRequest::SetPriority { member: group.id(member), priority });
        }
        group.set(GroupOption::PrimaryOverride(true));
        // The primary distributes the order of candidates with its heartbeats.
        group.advance(MEMBER_DEAD);
        let application = group.application(Some(2), key);
        group.kill(1);
        for (lost, next) in [(0, 3), (3, 2)] {
            group.pause(lost);
            let check = STANDBY_CHECK_INTERVAL + 2 * ROUND_TRIP;
            assert_within(
                group.wait_until(|group| group.use_at(next, key).is_ok()),
                MEMBER_DEAD - MEMBER_HEARTBEAT - check..=MEMBER_DEAD + check,
            );
            assert_within(group.longest_call(&application), ..=TAKEOVER_WAIT_MAX);
            assert_eq!((group.serving(2), reported_serving(group, 2)), (vec![next], vec![next]));
        }
    });
}

#[test]
fn calls_are_distributed_by_source_or_in_turn() {
    scenario(3, |group| {
        let (_, call) = set_up(group, ServiceMode::Distributed);
        group.set(GroupOption::Distribution(Distribution::RoundRobin));
        assert_eq!(counts(&executed_by(group, 1, &call, [1; 9])), [3, 3, 3]);
        assert_eq!(executed_by(group, 1, &SlotCall { ranked: true, ..call.clone() }, [2; 3]), [1; 3]);
        let Ok(Answer::Callers(callers)) = group.call(0, ClientRequest::Callers) else {
            panic!("no callers")
        };
        assert_eq!(callers.clients[0].processes.iter().map(|(_, count)| count).sum::<u32>(), 2);
        let anonymous = group.slot(1, SlotCall { ticket: None, ..call.clone() });
        assert_eq!(anonymous.expect_err("the key is private").retry_advice(), RetryAdvice::Fail);

        group.set(GroupOption::Distribution(Distribution::Source));
        set_weights(group, &[40, 40, 20]);
        let mut first = executed_by(group, 1, &call, 100..200);
        assert_eq!(counts(&first), [40, 40, 20]);
        // A call that fails at every member moves no other source.
        group.slot(1, SlotCall { seen: LogIndex(u64::MAX), ..call.clone() }).expect_err("is invalid");
        first.rotate_left(1);
        assert_eq!(executed_by(group, 1, &call, (101..200).chain([100])), first);
        set_weights(group, &[1, 0]);
        group.set_role(2, ServingRole::Standby);
        assert_eq!(executed_by(group, 1, &call, 200..209), [0; 9]);
    });
}

/// The distributor's view of the members is shared by all applications.
#[test]
fn calls_that_cannot_be_relayed_eject_no_member() {
    scenario(2, |group| {
        let (_, call) = set_up(group, ServiceMode::Distributed);
        // Nearly every new source gets the other member, and leaves it for good if that one is ejected.
        set_weights(group, &[1, 1000]);
        let without_time = vec![SlotCall { seen: LogIndex(u64::MAX), time_left_ms: 3, ..call.clone() }; 100];
        // One of these fits into a frame only until the member adds the name of its sender.
        let of_a_full_frame = (0..6).map(|step| {
            let mut large = call.clone();
            let rest = FRAME_MAX_BYTES - keyraft_core::codec::encoded_len(&call).expect("encodes");
            let SlotRequest::Use { data, .. } = &mut large.request else { unreachable!() };
            data.0.extend(vec![0; rest - 10 - 4 * step]);
            large
        });
        for (process, invalid_calls) in [(1, without_time), (2, of_a_full_frame.collect())] {
            for invalid in invalid_calls {
                group.slot(0, SlotCall { process, ..invalid }).expect_err("is invalid");
            }
            assert_eq!(executed_by(group, 0, &call, [process]), [1]);
        }
    });
}

#[test]
fn busy_member_is_avoided_but_only_a_silent_one_is_left() {
    scenario(3, |group| {
        let (_, call) = set_up(group, ServiceMode::Distributed);
        group.set(GroupOption::Distribution(Distribution::FewestConnections));
        set_weights(group, &[0]);
        let generation = keyraft_client::objects::create_request(change_id(2), &AES, &labelled("slow"));
        let Ok(SlotRequest::Create { change, mut by, .. }) = generation else { unreachable!() };
        let keyraft_protocol::CreateMethod::Generate { template, .. } = &mut *by else { unreachable!() };
        template.remove(&keyraft_core::domain::AttributeType::TOKEN);
        let request = SlotRequest::Create { change, keep: keyraft_protocol::Persistence::Session, by };
        (1..3).for_each(|member| group.machine(member).token.set_pause(2 * ATTEMPT));
        let slow = group.spawn(group.socket(0).slot(SlotCall { request, ..call.clone() }));
        group.advance(2 * ROUND_TRIP);
        (1..3).for_each(|member| group.machine(member).token.set_pause(Duration::ZERO));
        let idle = executed_by(group, 0, &call, [1; 6]);
        group.finish(slow).expect("is created");
        let slow = group
            .operations(0, 100)
            .into_iter()
            .find(|row| row.kind == "create (session)")
            .expect("is listed");
        assert_within(Duration::from_micros(slow.micros), 2 * ATTEMPT..=2 * ATTEMPT + ROUND_TRIP);
        assert_eq!(idle, [3 - group.index(slow.by); 6]);

        group.pause(2);
        assert_eq!(executed_by(group, 0, &call, [1; 4]), [1; 4]);
        let longest = group.operations(0, 4).iter().map(|row| row.micros).max().expect("are listed");
        assert_within(
            Duration::from_micros(longest),
            HEDGE_DELAY_MIN..=MEMBER_DEAD + MEMBER_HEARTBEAT + 2 * ROUND_TRIP,
        );
        group.resume(2);
        assert_within(
            group.wait_until(|group| executed_by(group, 0, &call, [1]) == [2]),
            ..=SILENT_MIN + SLOW_START,
        );
    });
}

#[test]
fn new_primary_sends_old_sources_where_they_were() {
    scenario(3, |group| {
        let (_, call) = set_up(group, ServiceMode::Distributed);
        let before = executed_by(group, 0, &call, 1..=300);
        assert_eq!(counts(&before), [100; 3]);
        let served_by =
            |member| (1..).zip(&before).filter(move |(_, by)| **by == member).map(|(process, _)| process);
        group.advance(PICKUP_AGE);
        assert_eq!(
            counts(&executed_by(group, 1, &call, served_by(2).take(9))),
            [3; 3],
            "pickup is off by default"
        );
        group.set(GroupOption::SessionPickup(true));
        group.advance(MEMBER_HEARTBEAT + ROUND_TRIP);
        group.kill(0);
        group.wait_until(|group| !group.member_status(1, 0).in_sync);
        group.make_primary(1);
        assert_eq!(executed_by(group, 1, &call, served_by(2).skip(9)), [2; 91]);
        assert_eq!(executed_by(group, 1, &call, served_by(1)), [1; 100]);
        assert_eq!(counts(&executed_by(group, 1, &call, served_by(0))), [0, 50, 50]);
    });
}
