use super::*;
use crate::telemetry::{CallerTable, count_processes};
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::codec;
use keyraft_core::domain::{MemberId, Principal};
use keyraft_core::limits::{CALLER_LIFE, CALLERS_MAX, MEMBER_HEARTBEAT, SOURCES_MAX};
use keyraft_protocol::{MemberRequest, Request};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn client(name: &str) -> Principal {
    Principal(format!("client:{name}"))
}

fn web(process: u64) -> Source {
    Source::new(&client("web"), process)
}

fn equal_weights(members: impl IntoIterator<Item = u64>) -> Vec<(MemberId, u32)> {
    members.into_iter().map(|member| (MemberId(member), 1)).collect()
}

/// True if the source stays at this member, although the rotation would select another one.
fn stays_at(table: &mut SourceTable, source: Source, member: u64, now: Instant) -> bool {
    table.assign(source, &[(MemberId(99), u32::MAX), (MemberId(member), 1)], now) == Some(MemberId(member))
}

/// A member that receives copies.
#[derive(Default)]
struct Receiver {
    table: SourceTable,
    cursor: PickupCursor,
    started: UnixMillis,
}

impl Receiver {
    /// One heartbeat in a group with this number of receivers. Returns the size of the request.
    fn receive(&mut self, from: &SourceTable, receivers: usize, now: Instant) -> usize {
        let (batch, next) = from.batch(self.cursor, batch_bytes_max(receivers), now).expect("is encoded");
        self.table.merge(&batch, now);
        self.cursor.confirm(next, self.started);
        codec::encode(&Request::Member(MemberRequest::Sources(batch))).expect("is encoded").len()
    }
}

fn cases(vectors: &str) -> Vec<Value> {
    let vectors: Value = serde_json::from_str(vectors).expect("is JSON");
    vectors["cases"].as_array().expect("has cases").clone()
}

fn number(value: &Value) -> u32 {
    value.as_u64().and_then(|number| number.try_into().ok()).expect("is a number")
}

#[test]
fn new_sources_match_source_affinity_vectors() {
    for case in cases(include_str!("../../vectors/source_affinity.json")) {
        let by_member = |key: &str| -> Vec<(MemberId, u32)> {
            (1..).map(MemberId).zip(case[key].as_object().expect("is a table").values().map(number)).collect()
        };
        let (weights, mut table, now) = (by_member("weights"), SourceTable::default(), Clock.now());
        let mut assign = |process: u32| table.assign(web(process.into()), &weights, now).expect("a member");
        let sources = 0..number(&case["new_sources"]);
        let first: Vec<MemberId> = sources.clone().map(&mut assign).collect();
        for (member, count) in by_member("counts") {
            assert_eq!(first.iter().filter(|other| **other == member).count(), count as usize, "{case}");
        }
        for process in sources.rev() {
            assert_eq!([assign(process), assign(process)], [first[process as usize]; 2]);
        }
    }
}

#[test]
fn source_of_a_failed_member_moves_once() {
    let (mut table, now) = (SourceTable::default(), Clock.now());
    assert_eq!(table.assign(web(1), &equal_weights([1, 2]), now), Some(MemberId(1)));
    assert_eq!(table.assign(web(1), &[(MemberId(1), 0), (MemberId(2), 1)], now), Some(MemberId(2)));
    assert_eq!(table.assign(web(1), &[(MemberId(1), 0), (MemberId(2), 0)], now), None);
    assert_eq!(table.assign(web(1), &[(MemberId(1), 100), (MemberId(2), 1)], now), Some(MemberId(2)));
}

#[test]
fn entry_ends_ten_minutes_after_its_last_use() {
    let (mut table, mut now) = (SourceTable::default(), Clock.now());
    table.assign(web(1), &equal_weights([1]), now);
    for _ in 0..3 {
        now += MINUTE * 10 - SECOND;
        table.expire(now);
        assert!(stays_at(&mut table, web(1), 1, now));
    }
    assert!(!stays_at(&mut table, web(1), 1, now + MINUTE * 10));
    table.expire(now + MINUTE * 20);
    assert!(!table.has_own_entries());
}

#[test]
fn client_that_invents_processes_displaces_only_its_own() {
    let (mut table, now, weights) = (SourceTable::default(), Clock.now(), equal_weights([1]));
    for process in 0..100 {
        table.assign(web(process), &weights, now);
    }
    let (hostile, now) = (client("hostile"), now + SECOND);
    for process in 0..SOURCES_MAX as u64 + 100 {
        table.assign(Source::new(&hostile, process), &weights, now);
    }
    assert!((0..100).all(|process| stays_at(&mut table, web(process), 1, now)));
    let (all, _) = table.batch(PickupCursor::default(), usize::MAX, now).expect("is encoded");
    assert_eq!(all.iter().map(|(_, entries)| entries.len()).sum::<usize>(), SOURCES_MAX);
}

#[test]
fn takeover_matches_session_pickup_vectors() {
    let id = |name: &Value| u64::from(name.as_str().expect("is a name").as_bytes()[0]);
    for case in cases(include_str!("../../vectors/session_pickup.json")) {
        for session in case["sessions"].as_array().expect("has sessions") {
            let (mut leader, mut next, start) = (SourceTable::default(), Receiver::default(), Clock.now());
            let (source, member) = (web(number(&session["id"]).into()), id(&session["member"]));
            leader.assign(source, &equal_weights([member]), start);
            if case["pickup"] == true {
                next.receive(&leader, 2, start + MEMBER_HEARTBEAT);
            }
            let weights =
                [(MemberId(99), u32::MAX), (MemberId(member), u32::from(member != id(&case["dead"])))];
            let expected = match session["then"].as_str() {
                Some("rescheduled" | "lost") => 99,
                _ => id(&session["then"]),
            };
            let takeover = start + SECOND * number(&session["age_s"]);
            assert_eq!(next.table.assign(source, &weights, takeover), Some(MemberId(expected)), "{session}");
        }
    }
}

/// The hardest case: all sources appear at once, and the leader is lost as soon as they are older than 30 s.
#[test]
fn hundred_thousand_sources_are_picked_up_with_a_megabyte_per_second() {
    for (members, clients) in [(8, 1000), (32, 10)] {
        let (mut leader, mut next, start) = (SourceTable::default(), Receiver::default(), Clock.now());
        let (weights, receivers) = (equal_weights(1..=members), members as usize - 1);
        let assign = |process: u64| {
            let source = Source::new(&client(&(process % clients).to_string()), process);
            (source, leader.assign(source, &weights, start).expect("a member"))
        };
        let sources: Vec<_> = (0..100_000).map(assign).collect();
        let sizes: Vec<usize> =
            (1..=100).map(|beat| next.receive(&leader, receivers, start + MEMBER_HEARTBEAT * beat)).collect();
        let rate = (sizes.iter().max().expect("a batch") * receivers) as f64 / MEMBER_HEARTBEAT.as_secs_f64();
        let duration = MEMBER_HEARTBEAT * sizes.iter().filter(|size| **size > 10).count() as u32;
        let now = start + SECOND * 30 + Duration::from_millis(1);
        let kept = sources
            .iter()
            .filter(|(source, member)| stays_at(&mut next.table, *source, member.0, now))
            .count();
        println!("{members} members: {rate:.0} bytes/s for {duration:?}, {kept} sources keep their member");
        assert!(rate <= 1e6 && kept >= 99_000, "{members} members: {rate} bytes/s, {kept} sources");
    }
}

#[test]
fn copies_last_while_their_source_calls() {
    let (mut leader, mut next, mut now) = (SourceTable::default(), Receiver::default(), Clock.now());
    leader.assign(web(2), &equal_weights([2]), now);
    for _ in 0..100 {
        now += SECOND * 10;
        leader.assign(web(1), &equal_weights([2]), now);
        next.receive(&leader, 2, now);
    }
    assert!(!next.table.has_own_entries(), "copies are not passed on");
    assert!(stays_at(&mut next.table, web(1), 2, now) && !stays_at(&mut next.table, web(2), 2, now));
}

#[test]
fn restarted_member_receives_all_entries_again() {
    let (mut leader, mut next, now) = (SourceTable::default(), Receiver::default(), Clock.now());
    leader.assign(web(1), &equal_weights([2]), now);
    next.receive(&leader, 2, now);
    (next.table, next.started) = (SourceTable::default(), UnixMillis(1));
    for _ in 0..2 {
        next.receive(&leader, 2, now + MINUTE);
    }
    assert!(stays_at(&mut next.table, web(1), 2, now + MINUTE));
}

#[test]
fn copy_replaces_an_own_entry_only_if_that_is_not_in_use() {
    for (pause, member) in [(SECOND, 1), (MINUTE * 2, 2)] {
        let (mut other, mut own, now) = (SourceTable::default(), Receiver::default(), Clock.now());
        own.table.assign(web(1), &equal_weights([1]), now);
        other.assign(web(1), &equal_weights([2]), now + pause);
        own.receive(&other, 2, now + pause);
        assert!(stays_at(&mut own.table, web(1), member, now + pause + MINUTE), "{pause:?}");
    }
}

#[test]
fn process_counts_once_where_it_was_served_last() {
    let (mut first, mut second, now) = (CallerTable::default(), CallerTable::default(), Clock.now());
    for process in 1..=3 {
        first.record(&client("web"), process, now + SECOND);
    }
    second.record(&client("web"), 1, now);
    second.record(&client("web"), 2, now + SECOND * 2);
    second.record(&client("mail"), 1, now);
    let later = now + SECOND * 3;
    let counts = count_processes([(MemberId(1), first.report(later)), (MemberId(2), second.report(later))]);
    assert_eq!(counts[&client("web")], BTreeMap::from([(MemberId(1), 2), (MemberId(2), 1)]));
    assert_eq!(counts[&client("mail")], BTreeMap::from([(MemberId(2), 1)]));
}

#[test]
fn callers_are_bounded_and_forgotten() {
    let (mut table, now) = (CallerTable::default(), Clock.now());
    for process in 0..CALLERS_MAX as u64 + 10 {
        table.record(&client("web"), process, now);
    }
    assert_eq!(table.report(now)[0].processes.len(), CALLERS_MAX);
    table.expire(now + CALLER_LIFE);
    assert_eq!(table.report(now + CALLER_LIFE), []);
}
