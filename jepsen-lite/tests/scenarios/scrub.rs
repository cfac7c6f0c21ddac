//! The scrub in the background.

use crate::harness::*;
use keyraft_core::domain::{ContentKey, Generation, ObjectId, Version};
use keyraft_core::events::Event;
use keyraft_core::limits::{SCRUB_CHECK_INTERVAL, SCRUB_INTERVAL};
use keyraft_protocol::{ScrubStatus, typed};
use std::time::Duration;

/// Long enough for a scrub to begin and, with a few keys, to end.
const CHECK: Duration = SCRUB_CHECK_INTERVAL.saturating_add(Duration::from_secs(5));

fn scrub_status(group: &mut Group, member: usize) -> ScrubStatus {
    let typed::TypedRequest { request, read } = typed::scrub_status();
    let all = group.call(member, request).and_then(read).expect("answers");
    all.into_iter()
        .find(|(id, _)| *id == group.id(member))
        .and_then(|(_, status)| status)
        .expect("knows itself")
}

fn name(object: ObjectId) -> ContentKey {
    ContentKey { object, version: Version(1), generation: Generation(1) }
}

#[test]
fn damage_is_found_without_an_operator_and_repaired_when_another_member_answers() {
    scenario(3, |group| {
        let keys = [group.create(0, "altered"), group.create(0, "lost")];
        let store = group.machine(2).disk.store();
        let original = keys.map(|key| store.content(name(key)).expect("reads").expect("exists"));
        let mut altered = original[0].clone();
        altered.sealed[20] ^= 1;
        store.put_contents(&[(name(keys[0]), altered)]).expect("writes");
        store.retain_contents(&|key| key != name(keys[1])).expect("deletes");
        group.isolate(2);
        group.advance(CHECK);
        group.wait_until(|group| scrub_status(group, 2).finished.is_some());
        assert_eq!(scrub_status(group, 2).unrepaired, 2);
        assert_eq!(Vec::from_iter(group.machine(2).token.copies()), keys);

        group.heal();
        group.advance(CHECK);
        let status = scrub_status(group, 2);
        assert_eq!((status.repaired, status.unrepaired), (2, 0));
        assert_eq!(group.logged(Event::DamageNotRepaired.code()), 2);
        assert_eq!(keys.map(|key| store.content(name(key)).expect("reads").expect("exists")), original);
        group.assert_usable(&keys);
        assert_eq!(group.logged(Event::ScrubFinished.code()), 3);
    });
}

#[test]
fn member_that_restarts_often_finishes_its_scrub_and_begins_the_next_after_a_day() {
    scenario(1, |group| {
        let keys = [group.create(0, "one"), group.create(0, "two"), group.create(0, "three")];
        let mut starts = 0;
        while scrub_status(group, 0).finished.is_none() {
            // The pause after each key is then longer than the rest of the member's life.
            group.machine(0).token.set_pause(Duration::from_millis(100));
            group.advance(CHECK);
            group.kill(0);
            group.restart(0);
            starts += 1;
            assert!(starts <= keys.len() + 1, "{:?}", scrub_status(group, 0));
        }
        assert!(starts > 1);
        group.machine(0).token.set_pause(Duration::ZERO);
        group.advance(CHECK);
        assert_eq!(group.logged(Event::ScrubFinished.code()), 1);
        group.machine(0).skew.set_wall(SCRUB_INTERVAL.as_millis() as i64);
        group.advance(CHECK);
        assert_eq!(group.logged(Event::ScrubFinished.code()), 2);
    });
}
