//! One step of a life: the name of an operation, and its arguments. Pure.

use super::site::MACHINES;
use super::state::Place;
use std::fmt;

/// The kind of a step's argument, which also says how it is drawn.
#[derive(Clone, Copy, Debug)]
pub enum Argument {
    /// A machine whose member runs, such as `m2`. Otherwise the step is skipped.
    Running,
    /// A machine with a member. Otherwise the step is skipped.
    Member,
    /// A machine without a member. Otherwise the step is skipped.
    Empty,
    /// Any machine.
    Machine,
    /// Machines such as `m0,m2`. Those without a member are left out.
    Members,
    /// A place such as `default/k3`.
    Key,
    DeletedKey,
    /// A key of the backup that the previous argument names.
    KeyOfBackup,
    Partition,
    /// The number of the PIN of the partition that the previous argument names.
    Pin,
    /// A number that no other step has, for a key's value, a backup or a snapshot.
    Serial,
    Backup,
    Snapshot,
    Below(u64),
    OneOf(&'static [&'static str]),
}

fn parse_machine(word: &str) -> Option<usize> {
    word.strip_prefix('m')?.parse().ok().filter(|machine| *machine < MACHINES)
}

fn is_name(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_lowercase())
        && word.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit())
}

impl Argument {
    pub fn accepts(self, word: &str) -> bool {
        match self {
            Self::Running | Self::Member | Self::Empty | Self::Machine => parse_machine(word).is_some(),
            Self::Members => word.split(',').all(|one| parse_machine(one).is_some()),
            Self::Key | Self::DeletedKey | Self::KeyOfBackup => {
                word.split_once('/').is_some_and(|(partition, label)| is_name(partition) && is_name(label))
            }
            Self::Partition => is_name(word),
            Self::Pin | Self::Serial | Self::Backup | Self::Snapshot => word.parse::<u16>().is_ok(),
            Self::Below(bound) => word.parse::<u64>().is_ok_and(|number| number < bound),
            Self::OneOf(words) => words.contains(&word),
        }
    }
}

/// An operation with its arguments: one line of a script.
#[derive(Clone)]
pub struct Step {
    pub(super) name: &'static str,
    pub(super) words: Vec<String>,
}

/// The arguments were checked when the step was parsed.
impl Step {
    pub(super) fn word(&self, at: usize) -> &str {
        &self.words[at]
    }

    pub(super) fn number(&self, at: usize) -> u32 {
        self.words[at].parse().expect("is a number")
    }

    pub(super) fn machine(&self, at: usize) -> usize {
        parse_machine(&self.words[at]).expect("is a machine")
    }

    pub(super) fn machines(&self, at: usize) -> Vec<usize> {
        self.words[at].split(',').filter_map(parse_machine).collect()
    }

    pub(super) fn place(&self, at: usize) -> Place {
        let (partition, label) = self.words[at].split_once('/').expect("is a place");
        Place { partition: partition.into(), label: label.into() }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)?;
        self.words.iter().try_for_each(|word| write!(f, " {word}"))
    }
}
