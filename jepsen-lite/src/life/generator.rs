//! Draws the next step. It looks at the model, so that most steps name something that exists.

use super::operations::{OPERATIONS, Operation, Topic, named};
use super::operator::Life;
use super::site::MACHINES;
use super::state::{DEFAULT, Key, State, version_in};
use super::step::{Argument, Step};
use crate::rng::Rng;
use std::collections::VecDeque;

/// Stands for any operation of the seed on keys or access.
const CHANGE: &str = "change";
const ALL: &str = "m0,m1,m2,m3";
/// Draws that may find nothing to name, before the life just waits.
const TRIES: usize = 50;
/// What a scope needs to have an effect.
const SERVICES: [&str; 4] =
    ["add-client m0", "set-pin m0 default", "calm-ring m0 rotate", "scope m0 default"];

/// Sequences that single draws would rarely give. Missing arguments are drawn when the step is due. `SET` stands for
/// the same machines each time, and `SERIAL` for the same new number.
const EPISODES: &[(Topic, &[&str])] = &[
    (
        Topic::Rollbacks,
        &[
            "snapshot SERIAL",
            "create",
            CHANGE,
            "kill ALL",
            "roll-back SET SERIAL machine",
            "start SET",
            "create",
            CHANGE,
            "start ALL",
        ],
    ),
    (Topic::Rollbacks, &["snapshot SERIAL", CHANGE, CHANGE, "roll-back SET SERIAL", "start SET"]),
    (Topic::Rollbacks, &["kill ALL", "roll-back SET", "start SET", CHANGE, "compact SET", "start ALL"]),
    (
        Topic::Rollbacks,
        &[
            "snapshot SERIAL",
            "rotate",
            CHANGE,
            "kill ALL",
            "roll-back SET SERIAL machine",
            "start SET",
            CHANGE,
            "start ALL",
        ],
    ),
    (
        Topic::Rollbacks,
        &["snapshot SERIAL", "join", CHANGE, "roll-back SET SERIAL machine", "start SET", CHANGE],
    ),
    (Topic::Backups, &["restore", "create", "backup", "restore", "import", "restore-key"]),
    (Topic::Backups, &["backup", "delete", "rotate", "restore-key"]),
    (Topic::Kills, &["kill SET", CHANGE, CHANGE, "compact", "start SET"]),
    (Topic::Keys, &["keep-deleted", "delete", CHANGE, "undelete"]),
];

pub struct Generator {
    rng: Rng,
    /// For the steps of [`Topic::Values`] and the later topics, so that they do not change which others a seed draws.
    value_rng: Rng,
    topics: Vec<Topic>,
    /// The beginnings of the next steps.
    planned: VecDeque<String>,
    serial: u32,
    has_rules: bool,
    has_services: bool,
    restores_peers: bool,
}

impl Generator {
    pub fn new(seed: u64, is_simulated: bool) -> Self {
        // The simulation's own generator begins with the seed.
        let mut rng = Rng::new(!seed);
        let mut topics = Vec::from_iter(OPERATIONS.iter().map(|operation| operation.topic));
        topics.dedup();
        topics.retain(|topic| match topic {
            Topic::Keys => true,
            Topic::Values | Topic::Declared | Topic::Approvals | Topic::Transit | Topic::Real => false,
            Topic::SimulatedFaults if !is_simulated => false,
            Topic::Locking => rng.below(3) == 0,
            _ => !is_simulated || rng.below(3) > 0,
        });
        let mut sometimes = |topic, word, otherwise| {
            if topics.contains(&topic) && rng.below(3) == 0 { word } else { otherwise }
        };
        let kind = sometimes(Topic::Locking, "locked", "ordinary");
        let release =
            sometimes(Topic::Upgrades, if is_simulated { "previous" } else { "current" }, "current");
        let members = rng.choose(&[1, 2, 3, 3, 3, 3, 3, 4]).copied().unwrap_or(3);
        let mut planned =
            VecDeque::from([match is_simulated && members > 1 && release == "current" && seed % 4 == 3 {
                true => format!("form {members} {kind}"),
                false => format!("init {members} {kind} {release}"),
            }]);
        planned.extend((rng.below(2) == 0).then(|| "keep-deleted m0 default 30d".into()));
        planned.extend((rng.below(3) == 0).then(|| "set-pin m0 default".into()));
        planned.extend(topics.contains(&Topic::Backups).then(|| "backup".into()));
        let has_rules = is_simulated && seed % 3 == 2;
        planned.extend(has_rules.then(|| format!("rule m0 {} set", ["group", DEFAULT][seed as usize % 2])));
        // The other seeds keep their lives, on one of which the test of a deliberate defect relies.
        let has_services = is_simulated && seed % 5 < 2;
        planned.extend(SERVICES.iter().filter(|_| has_services).map(|line| line.to_string()));
        let (value_rng, restores_peers) =
            (Rng::new(seed.rotate_left(32) ^ 1), is_simulated && seed.is_multiple_of(2));
        Self { has_rules, has_services, restores_peers, rng, value_rng, topics, planned, serial: 0 }
    }

    /// The step before all others, which draws no number. It is for half of the seeds with each remainder that `new` looks at.
    pub fn choose_residency(seed: u64, is_simulated: bool) -> Option<Step> {
        (is_simulated && seed % 8 < 4).then(|| "session-keys".parse().expect("is a step"))
    }

    pub fn next(&mut self, life: &Life<'_>) -> Step {
        let drawn = (0..TRIES).find_map(|_| {
            let beginning = self.planned.pop_front().unwrap_or_else(|| self.draw_beginning(life));
            self.complete(&beginning, life)
        });
        drawn.unwrap_or_else(|| "wait 100".into()).parse().expect("drawn arguments are valid")
    }

    /// The step about values, a declared state or the key ring that follows, after one of three other steps.
    pub fn next_about_values(&mut self, life: &Life<'_>) -> Option<Step> {
        if self.value_rng.below(3) > 0 {
            return None;
        }
        let mut own = Self {
            rng: Rng::new(self.value_rng.below(u64::MAX)),
            value_rng: self.value_rng.clone(),
            topics: if life.site.is_simulated() {
                vec![Topic::Values, Topic::Declared]
            } else {
                vec![Topic::Values, Topic::Declared, Topic::Real]
            },
            planned: VecDeque::new(),
            serial: self.serial,
            has_rules: self.has_rules,
            has_services: self.has_services,
            restores_peers: false,
        };
        own.topics.extend(self.has_rules.then_some(Topic::Approvals));
        own.topics.extend(self.has_services.then_some(Topic::Transit));
        let line = (0..TRIES).find_map(|_| {
            let name = own.draw_operation(|_| true);
            own.complete(&name, life)
        });
        self.serial = own.serial;
        Some(line?.parse().expect("drawn arguments are valid"))
    }

    /// Lets every watch catch up with a last put, because a change between two steps about one watch is rarely drawn.
    /// Then reads the earlier contents, which no check shows, and lets the service in again if it was pruned.
    pub fn last_reads(&self, life: &Life<'_>) -> Vec<Step> {
        let Some(at) = life.confirmed.keys().next() else { return Vec::new() };
        let lines = life.watches.keys().zip(self.serial + 1..).flat_map(|(partition, serial)| {
            [format!("put m{at} {partition} y {serial} always"), format!("watch m{at} {partition}")]
        });
        let values = life.model.state().into_iter().flat_map(|state| state.contents.keys());
        let histories = values.filter(|place| ["x", "y"].contains(&place.label.as_str()));
        let histories = histories.map(|place| format!("history m{at} {} {}", place.partition, place.label));
        let service = life.made.first().map(|_| format!("transit m{at} aes use 0"));
        lines.chain(histories).chain(service).map(|line| line.parse().expect("is a step")).collect()
    }

    fn pick<T>(&mut self, all: impl IntoIterator<Item = T>) -> Option<T> {
        let mut all = Vec::from_iter(all);
        (!all.is_empty()).then(|| all.swap_remove(self.rng.below(all.len() as u64) as usize))
    }

    fn draw_operation(&mut self, fits: impl Fn(&Operation) -> bool) -> String {
        let all = OPERATIONS.iter().filter(|one| self.topics.contains(&one.topic) && fits(one));
        let names = Vec::from_iter(all.flat_map(|one| (0..one.weight).map(|_| one.name)));
        self.pick(names).unwrap_or("wait").into()
    }

    fn draw_beginning(&mut self, life: &Life<'_>) -> String {
        // Little can be learnt from a group that stays down.
        let percent = if life.confirmed.is_empty() {
            50
        } else if life.is_ok {
            0
        } else {
            15
        };
        if self.rng.below(100) < percent {
            let stopped = life.members().into_iter().any(|machine| !life.machines[machine].is_running);
            return if stopped { format!("start {ALL}") } else { "repair".into() };
        }
        let episodes = Vec::from_iter(EPISODES.iter().filter(|(topic, _)| self.topics.contains(topic)));
        if self.rng.below(12) == 0
            && let Some((_, lines)) = self.pick(episodes)
            && let Some(set) = self.draw(Argument::Members, "", life)
        {
            self.serial += 1;
            let serial = self.serial.to_string();
            let fill = |line: &&str| line.replace("SET", &set).replace("SERIAL", &serial).replace("ALL", ALL);
            self.planned.extend(lines.iter().map(fill));
        }
        self.planned.pop_front().unwrap_or_else(|| self.draw_operation(|_| true))
    }

    fn complete(&mut self, beginning: &str, life: &Life<'_>) -> Option<String> {
        let mut words = Vec::from_iter(beginning.split(' ').map(String::from));
        if beginning == CHANGE {
            words[0] = self.draw_operation(|one| matches!(one.topic, Topic::Keys | Topic::Access));
        }
        if self.restores_peers && words[0] == "restore" {
            words[0] = "restore-peers".into();
        }
        let operation = named(&words[0])?;
        if operation.topic == Topic::SimulatedFaults && !life.site.is_simulated() {
            return None;
        }
        for argument in &operation.arguments[words.len() - 1..] {
            words.push(self.draw(*argument, words.last()?, life)?);
        }
        Some(words.join(" "))
    }

    fn draw(&mut self, argument: Argument, previous: &str, life: &Life<'_>) -> Option<String> {
        let initial = State::initial();
        let state = life.model.state().unwrap_or(&initial);
        let places = |keys: &[Key]| {
            let others = keys.iter().filter(|key| version_in(&key.place.label).is_none());
            Vec::from_iter(others.map(|key| key.place.to_string()))
        };
        let names =
            |machines: Vec<usize>| Vec::from_iter(machines.iter().map(|machine| format!("m{machine}")));
        let is_wild = self.rng.below(10) == 0;
        let choices = match argument {
            Argument::Running if is_wild || life.confirmed.is_empty() => names(life.running()),
            Argument::Running => names(life.confirmed.keys().copied().collect()),
            Argument::Member => names(life.members()),
            Argument::Empty => {
                names((0..MACHINES).filter(|at| life.machines[*at].member.is_none()).collect())
            }
            Argument::Machine => names((0..MACHINES).collect()),
            Argument::Members => {
                let mut members = self.rng.shuffled(life.members());
                members.truncate(self.pick([1, 1, 2, 2, 2, 3, MACHINES])?);
                members.sort_unstable();
                Vec::from_iter((!members.is_empty()).then(|| names(members).join(",")))
            }
            Argument::Key if is_wild => places(&state.deleted),
            Argument::Key => places(&state.keys),
            Argument::DeletedKey if is_wild => places(&state.keys),
            Argument::DeletedKey => places(&state.deleted),
            Argument::KeyOfBackup => {
                let mut keys =
                    Vec::from_iter(life.backups.get(&previous.parse().ok()?)?.keys.values().cloned());
                keys.retain(|key| is_wild || !state.values().contains(&key.value));
                places(&keys)
            }
            Argument::Partition if is_wild => vec!["p1".into(), "p2".into()],
            Argument::Partition => state.partitions.keys().cloned().collect(),
            Argument::Pin => {
                let partition = state.partitions.get(previous.split('/').next().unwrap_or(DEFAULT));
                vec![if is_wild { self.rng.below(3) as u32 } else { partition?.pin? }.to_string()]
            }
            Argument::Serial => {
                self.serial += 1;
                vec![self.serial.to_string()]
            }
            Argument::Backup => life.backups.keys().map(u32::to_string).collect(),
            Argument::Snapshot => life.snapshots.keys().map(u32::to_string).collect(),
            Argument::Below(bound) => vec![self.rng.below(bound).to_string()],
            Argument::OneOf(words) => words.iter().map(ToString::to_string).collect(),
        };
        self.pick(choices)
    }
}
