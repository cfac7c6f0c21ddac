//! The accepted process of each other member, and the copies that call. Pure.

use keyraft_core::domain::MemberId;
use keyraft_core::limits::COPIES_MAX;
use keyraft_protocol::{MemberProcess, ProcessVerdict};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A member's address must be silent for this long before a process at another one is accepted as the member.
const MOVE_SILENCE: Duration = Duration::from_secs(3);
/// A copy is reported for this long after its last introduction.
const COPY_REPORTED_FOR: Duration = Duration::from_secs(10);

/// What was found at a member's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// This process of the member.
    Process(MemberProcess),
    /// The member is not there.
    Absent,
    /// There was no answer.
    Silent,
}

impl Found {
    pub fn is(&self, process: &MemberProcess) -> bool {
        matches!(self, Self::Process(found) if found.id == process.id)
    }

    /// True if another process has answered that runs the member.
    pub fn is_other_than(&self, process: &MemberProcess) -> bool {
        matches!(self, Self::Process(found) if found.id != process.id && !found.is_copy)
    }
}

/// What to do with a process that calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// It runs the member.
    Accept,
    /// The member's address has not been silent for long enough.
    Wait,
    /// It is a copy.
    Refuse,
}

#[derive(Debug)]
struct Accepted {
    process: MemberProcess,
    reached_at: Option<String>,
}

#[derive(Debug, Default)]
pub struct ProcessTable {
    accepted: BTreeMap<MemberId, Accepted>,
    /// The process that waits to be accepted, and since when the member's address has been silent.
    waiting: BTreeMap<MemberId, (u64, Instant)>,
    /// The last call of each copy, by member and address.
    copies: BTreeMap<(MemberId, String), Instant>,
}

impl ProcessTable {
    pub fn address(&self, member: MemberId) -> Option<String> {
        let Accepted { process, reached_at } = self.accepted.get(&member)?;
        Some(reached_at.as_ref().unwrap_or(&process.address).clone())
    }

    /// The verdict, if this process is accepted and has not changed since.
    pub fn verdict(&self, member: MemberId, process: &MemberProcess) -> Option<ProcessVerdict> {
        let accepted = self.accepted.get(&member).filter(|accepted| accepted.process == *process)?;
        Some(ProcessVerdict::Accepted { reached_at: accepted.reached_at.clone() })
    }

    /// Decides about a process that has called, by what was `found` afterwards at the member's `known` address.
    pub fn decide(
        &mut self,
        (member, process): (MemberId, &MemberProcess),
        (known, found): (&str, &Found),
        (asked, now): (Instant, Instant),
    ) -> Decision {
        let since =
            self.waiting.remove(&member).filter(|(id, _)| *id == process.id).map_or(asked, |(_, at)| at);
        let was_accepted =
            self.accepted.get(&member).is_some_and(|accepted| accepted.process.id == process.id);
        let is_move = !was_accepted && (process.address != known || process.machine_address.is_some());
        if found.is_other_than(process) && !was_accepted {
            Decision::Refuse
        } else if *found == Found::Silent && is_move && now.saturating_duration_since(since) < MOVE_SILENCE {
            self.waiting.insert(member, (process.id, since));
            Decision::Wait
        } else {
            Decision::Accept
        }
    }

    /// This process runs the member from now on.
    pub fn accept(&mut self, member: MemberId, process: MemberProcess, reached_at: Option<String>) {
        self.accepted.insert(member, Accepted { process, reached_at });
    }

    /// A copy has called from this address. True if it was not reported before.
    pub fn note_copy(&mut self, member: MemberId, id: u64, address: &str, now: Instant) -> bool {
        self.accepted.retain(|of, accepted| (*of, accepted.process.id) != (member, id));
        self.copies.retain(|_, at| now.saturating_duration_since(*at) < COPY_REPORTED_FOR);
        let key = (member, address.to_string());
        let has_room = self.copies.len() < COPIES_MAX || self.copies.contains_key(&key);
        has_room && self.copies.insert(key, now).is_none()
    }

    /// The copies that have called recently.
    pub fn copies(&self, now: Instant) -> Vec<(MemberId, String)> {
        let recent =
            self.copies.iter().filter(|(_, at)| now.saturating_duration_since(**at) < COPY_REPORTED_FOR);
        recent.map(|(copy, _)| copy.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::Clock;

    const MEMBER: MemberId = MemberId(3);

    fn process(id: u64, address: &str) -> MemberProcess {
        MemberProcess { id, address: address.into(), machine_address: None, is_copy: false }
    }

    #[test]
    fn only_an_answer_of_another_process_makes_a_caller_a_copy() {
        let (now, original) = (Clock.now(), process(1, "old:1"));
        let refused_copy = MemberProcess { is_copy: true, ..original.clone() };
        for (address, found, expected) in [
            ("new:1", Found::Process(original.clone()), Decision::Refuse),
            ("old:1", Found::Process(original), Decision::Refuse),
            ("new:1", Found::Process(refused_copy), Decision::Accept),
            ("new:1", Found::Process(process(2, "new:1")), Decision::Accept),
            ("new:1", Found::Absent, Decision::Accept),
            ("old:1", Found::Silent, Decision::Accept),
            ("new:1", Found::Silent, Decision::Wait),
        ] {
            let caller = process(2, address);
            let decision = ProcessTable::default().decide((MEMBER, &caller), ("old:1", &found), (now, now));
            assert_eq!(decision, expected, "{address}, {found:?}");
        }
    }

    #[test]
    fn member_moves_once_its_old_address_was_silent_for_long_enough() {
        let (start, mut table) = (Clock.now(), ProcessTable::default());
        let mut decide = |id, after| {
            let now = start + after;
            table.decide((MEMBER, &process(id, "new:1")), ("old:1", &Found::Silent), (now, now))
        };
        assert_eq!(decide(2, std::time::Duration::ZERO), Decision::Wait);
        assert_eq!(decide(3, MOVE_SILENCE), Decision::Wait, "each process waits by itself");
        assert_eq!(decide(3, MOVE_SILENCE * 2), Decision::Accept);
    }

    #[test]
    fn copy_loses_the_address_and_is_reported_while_it_calls() {
        let (now, mut table) = (Clock.now(), ProcessTable::default());
        table.accept(MEMBER, process(1, "old:1"), None);
        assert!(table.note_copy(MEMBER, 2, "new:1", now) && !table.note_copy(MEMBER, 2, "new:1", now));
        assert_eq!(table.address(MEMBER).as_deref(), Some("old:1"));
        assert_eq!(table.copies(now), [(MEMBER, "new:1".to_string())]);
        assert!(table.copies(now + COPY_REPORTED_FOR).is_empty());
        table.note_copy(MEMBER, 1, "old:1", now);
        assert_eq!(table.address(MEMBER), None);
    }
}
