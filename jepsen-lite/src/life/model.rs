//! The states that the group may be in. Pure.
//!
//! There is one, until a command is undecided, or a value may expire: that may happen then, later or never. After a rollback of disks,
//! the group may continue from any earlier state, but no member may lose a change that its present disk has applied.

use super::site::MACHINES;
use super::state::{Change, State};
use keyraft_core::limits::OVERALL;
use std::collections::BTreeSet;
use std::time::Duration;

/// A state, and the numbers of the changes that have led to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub state: State,
    changes: BTreeSet<u32>,
}

pub type Versions = BTreeSet<Version>;

impl Version {
    fn after(&self, number: u32, change: &Change) -> Option<Self> {
        let (state, mut changes) = (self.state.after(change)?, self.changes.clone());
        changes.extend((state != self.state).then_some(number));
        Some(Self { state, changes })
    }
}

/// What a machine is known to have.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    applied: BTreeSet<u32>,
    /// The values of keys that it was seen to use, and that nobody has tried to delete since.
    pub values: BTreeSet<u32>,
}

/// What a command has reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Failed,
    Undecided,
}

/// Why no version explains what members hold.
#[derive(Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The commands have not led to this state.
    Unknown(String),
    /// The member has lost changes that it had applied.
    Dropped(String),
}

#[derive(Clone, Debug, Default)]
pub struct Model {
    current: Versions,
    /// All versions of this cluster epoch.
    past: Versions,
    /// Changes that may still happen, with their numbers and times.
    undecided: Vec<(u32, Change, Duration)>,
    changes: u32,
    /// True from a rollback until all machines agree again.
    pub may_have_forked: bool,
    pub disks: [Disk; MACHINES],
    /// The values of the acknowledged keys that nobody has tried to delete.
    pub acknowledged: BTreeSet<u32>,
}

impl Model {
    /// The versions of a new group.
    pub fn initial() -> Versions {
        [Version { state: State::initial(), changes: BTreeSet::new() }].into()
    }

    /// Begins a cluster epoch with one of these versions.
    pub fn begin_epoch(&mut self, versions: Versions) {
        (self.current, self.past, self.may_have_forked) = (versions.clone(), versions, false);
        self.undecided.clear();
    }

    /// One of the likely states.
    pub fn state(&self) -> Option<&State> {
        self.current.first().map(|version| &version.state)
    }

    pub fn undecided(&self) -> usize {
        self.undecided.len()
    }

    /// Enough time has passed: each undecided change has happened, or never will.
    pub fn decide(&mut self) {
        self.current = self.with_undecided(self.current.clone());
        self.past.extend(self.possible());
        self.undecided.clear();
    }

    /// True if a value may expire at any moment.
    pub fn may_expire(&self) -> bool {
        self.possible().iter().any(|version| version.state.expiring().next().is_some())
    }

    /// Adds what may follow without a further command.
    fn with_undecided(&self, mut versions: Versions) -> Versions {
        let mut open = Vec::from_iter(versions.iter().cloned());
        while let Some(version) = open.pop() {
            let missing = self.undecided.iter().filter(|(number, ..)| !version.changes.contains(number));
            let later = missing.filter_map(|(number, change, _)| version.after(*number, change));
            let by_itself = version.state.next_by_itself().into_iter();
            let later =
                later.chain(by_itself.map(|state| Version { state, changes: version.changes.clone() }));
            open.extend(later.filter(|later| versions.insert(later.clone())));
        }
        versions
    }

    /// The versions that a member with a quorum may have.
    pub fn possible(&self) -> Versions {
        self.with_undecided(if self.may_have_forked { &self.past } else { &self.current }.clone())
    }

    /// The versions that a machine may have without a quorum.
    pub fn possible_at(&self, machine: usize) -> Versions {
        let mut versions = self.with_undecided(self.past.clone());
        versions.retain(|version| version.changes.is_superset(&self.disks[machine].applied));
        versions
    }

    /// These machines have applied every change that has certainly led to the present state.
    pub fn note_applied_by(&mut self, machines: &[usize]) {
        let certain = self.current.iter().map(|version| version.changes.clone()).reduce(|a, b| &a & &b);
        machines.iter().for_each(|machine| self.disks[*machine].applied.extend(certain.iter().flatten()));
    }

    /// True if no possible state refuses a change.
    pub fn permits(&self, change: &Change) -> bool {
        self.possible().iter().all(|version| version.state.after(change).is_some())
    }

    /// Takes note of a command. False if it was done although every possible state refuses it.
    pub fn record(&mut self, change: &Change, outcome: Outcome, now: Duration) -> bool {
        if outcome == Outcome::Failed {
            return true;
        }
        self.changes += 1;
        let (mut after, mut added) = (Versions::new(), None::<BTreeSet<u32>>);
        for before in self.possible() {
            let Some(next) = before.after(self.changes, change) else { continue };
            let (old, new) = (before.state.values(), next.state.values());
            for deleted in old.difference(&new) {
                self.acknowledged.remove(deleted);
                self.disks.iter_mut().for_each(|disk| disk.values.retain(|value| value != deleted));
            }
            added = Some(added.map_or(&new - &old, |added| &added & &(&new - &old)));
            after.insert(next);
        }
        if outcome == Outcome::Undecided {
            self.undecided.push((self.changes, change.clone(), now));
        } else if after.is_empty() {
            return false;
        } else {
            self.acknowledged.extend(added.unwrap_or_default());
            self.current = after;
        }
        true
    }

    /// Takes note of what members with a quorum hold. `answered` is the one that has just acknowledged a change.
    pub fn observe(
        &mut self,
        states: &[(usize, &State)],
        answered: Option<usize>,
        now: Duration,
    ) -> Result<(), Mismatch> {
        let latest = self.with_undecided(self.current.clone());
        let all = &self.possible() | &latest;
        let mut seen = Versions::new();
        for (machine, state) in states {
            let candidates = if answered == Some(*machine) { &latest } else { &all };
            let mut equal = Vec::from_iter(candidates.iter().filter(|one| one.state.visible() == **state));
            let differences = latest.iter().map(|version| state.difference(&version.state.visible()));
            let describe = || {
                let [has, lacks] =
                    differences.clone().min_by_key(|both| both.concat().len()).unwrap_or_default();
                format!("the member on m{machine} has {has:?} in place of {lacks:?}")
            };
            if equal.is_empty() {
                return Err(Mismatch::Unknown(describe()));
            }
            let disk = &mut self.disks[*machine];
            equal.retain(|version| version.changes.is_superset(&disk.applied));
            let common = equal.iter().map(|version| version.changes.clone()).reduce(|a, b| &a & &b);
            disk.applied = common.ok_or_else(|| Mismatch::Dropped(describe()))?;
            disk.values = state.values();
            seen.extend(equal.into_iter().cloned());
        }
        // A log that is behind, or a backup, may have an undecided change that the group has dropped.
        let may_be_dropped = !self.undecided.is_empty() && !self.may_have_forked;
        // After a rollback, the members that were read may have another history than the one that has acknowledged a change.
        let is_unread = |answered: usize| states.iter().all(|(machine, _)| *machine != answered);
        if may_be_dropped || self.may_have_forked && answered.is_some_and(is_unread) || states.is_empty() {
            self.past.extend(latest);
        }
        if !states.is_empty() {
            self.past.extend(seen.iter().cloned());
            // A member works on a request for at most OVERALL.
            self.undecided.retain(|(number, _, since)| {
                self.may_have_forked
                    || now < *since + OVERALL && !seen.iter().all(|version| version.changes.contains(number))
            });
            self.current = seen;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::contents::Lifetime;
    use super::super::state::{DEFAULT, Key, Place};
    use super::*;
    use crate::op::Condition::Always;

    const NOW: Duration = Duration::ZERO;

    fn create(value: u32) -> Change {
        let place = Place { partition: DEFAULT.into(), label: format!("k{value}") };
        Change::Create(Key { place, value, protected: false, permits: Default::default() })
    }

    fn new_model() -> Model {
        let mut model = Model::default();
        model.begin_epoch(Model::initial());
        model
    }

    fn observe(model: &mut Model, machine: usize, values: &[u32]) -> Result<(), Mismatch> {
        let add = |state: State, value: &u32| state.after(&create(*value)).expect("is new");
        model.observe(&[(machine, &values.iter().fold(State::initial(), add))], None, NOW)
    }

    #[test]
    fn only_an_undecided_change_may_happen_later_or_never() {
        let mut model = new_model();
        for (value, outcome) in [(1, Outcome::Done), (2, Outcome::Failed), (3, Outcome::Undecided)] {
            assert!(model.record(&create(value), outcome, NOW));
        }
        assert!(!model.clone().record(&create(1), Outcome::Done, NOW));
        for (values, is_possible) in
            [(&[][..], false), (&[1, 2], false), (&[1], true), (&[1, 3], true), (&[1], false)]
        {
            assert_eq!(observe(&mut model, 0, values).is_ok(), is_possible, "{values:?}");
        }
        assert_eq!(model.acknowledged, [1].into());
    }

    #[test]
    fn value_with_a_short_lifetime_may_go_once_and_leaves_what_it_has_replaced() {
        let place = Place { partition: DEFAULT.into(), label: "x".into() };
        let put =
            |number| Change::WriteValue { place: place.clone(), content: Some(number), condition: Always };
        let changes = (1..=12).map(put).chain([Change::PutExpiring(place.clone(), 13, Lifetime::Short)]);
        let (mut model, mut state) = (new_model(), State::initial().settled());
        assert_eq!(model.observe(&[(0, &state)], None, NOW), Ok(()));
        for change in changes {
            assert!(model.record(&change, Outcome::Done, NOW));
            state = state.after(&change).expect("is permitted");
        }
        let [expired] = &state.next_by_itself()[..] else { panic!("{state:?}") };
        for (state, is_possible) in [(&state, true), (expired, true), (&state, false)] {
            assert_eq!(model.observe(&[(0, &state.visible())], None, NOW).is_ok(), is_possible);
        }
        let restored = expired.after(&Change::UndeleteValue(place.clone())).expect("is kept");
        assert_eq!(restored.contents[&place].versions(), Vec::from_iter((4..=12).rev()));
    }

    #[test]
    fn change_in_a_history_that_cannot_be_read_yet_is_remembered() {
        let mut model = Model { may_have_forked: true, ..new_model() };
        model.record(&create(1), Outcome::Done, NOW);
        assert_eq!(model.observe(&[(1, &State::initial())], Some(0), NOW), Ok(()));
        assert_eq!(observe(&mut model, 0, &[1]), Ok(()));
    }

    #[test]
    fn only_a_disk_that_was_rolled_back_may_lose_a_change() {
        let mut model = new_model();
        let snapshot = model.disks[0].clone();
        model.record(&create(1), Outcome::Done, NOW);
        assert_eq!([0, 1].map(|machine| observe(&mut model, machine, &[1])), [Ok(()), Ok(())]);
        (model.disks[0], model.may_have_forked) = (snapshot, true);
        assert_eq!(observe(&mut model, 0, &[]), Ok(()));
        assert!(matches!(observe(&mut model, 1, &[]), Err(Mismatch::Dropped(_))));
    }
}
