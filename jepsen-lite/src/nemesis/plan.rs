//! Schedules faults: rounds with one fault, or two that overlap, followed by time to heal. Determined by the
//! seed.

use crate::rng::Rng;
use std::collections::BTreeSet;
use std::time::Duration;

macro_rules! faults {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        /// A fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
        pub enum Fault {
            $($(#[$doc])* #[serde(rename = $name)] $variant,)*
        }

        impl Fault {
            /// All faults. A type of run may support only some of them.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Its name in `--nemesis` and in histories.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

faults! {
    /// Kills the process with SIGKILL.
    Kill = "kill",
    /// Stops the process with SIGSTOP. Its connections stay open.
    Pause = "pause",
    /// Interrupts links between members without closing connections.
    Partition = "partition",
    /// Links lose packets or messages.
    Loss = "loss",
    /// Links deliver some packets or messages twice.
    Duplicate = "duplicate",
    /// Links delay packets or messages, and change their order.
    Delay = "delay",
    /// The clocks of the members are wrong.
    Clock = "clock",
    /// The data directory is full.
    DiskFull = "disk-full",
    /// Writes are slow.
    SlowDisk = "slow-disk",
    /// Writes hang until the fault ends.
    HungDisk = "hung-disk",
    /// Writes fail.
    ErringDisk = "erring-disk",
    /// Cuts the power of the disk: unsynced data is lost, and the process is killed.
    Power = "power",
    /// The token is missing: every call fails.
    TokenLost = "token-lost",
    /// The token is slow.
    TokenSlow = "token-slow",
    /// The token hangs: no call returns until the fault ends.
    TokenHung = "token-hung",
    /// The token executes calls, but returns errors.
    TokenLying = "token-lying",
    /// The member is removed from the group, and joins it again when the fault ends.
    Membership = "membership",
    /// The member takes a snapshot and purges its log.
    Snapshot = "snapshot",
    /// The SMK is rotated, and again just before every fault that starts in the meantime.
    Rotation = "rotation",
    /// The process is killed, and returns at another address. The old one stays silent.
    Move = "move",
    /// A copy of the member's machine runs beside it.
    Copy = "copy",
    /// The group is locked, and a ceremony runs up to a random step before every fault.
    Ceremony = "ceremony",
    /// The member's token is replaced by an empty one.
    NewToken = "new-token",
}

/// The effect of a fault on the affected members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// They do not respond, or cannot rely on answers, so they do not count for a quorum.
    Unavailable,
    /// They may temporarily lose contact with the others.
    Unreliable,
    /// They are still part of the group.
    Available,
}

impl Fault {
    /// The fault with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|fault| fault.name() == name)
    }

    /// True if a new primary has to be elected when this affects the current one.
    pub fn forces_election(self) -> bool {
        matches!(
            self,
            Self::Kill
                | Self::Move
                | Self::Pause
                | Self::Partition
                | Self::HungDisk
                | Self::ErringDisk
                | Self::Power
        )
    }

    /// True if it may end a member's process, which then has to be started again.
    pub fn needs_restart(self) -> bool {
        matches!(self, Self::Kill | Self::DiskFull | Self::HungDisk | Self::ErringDisk | Self::Power)
    }

    /// True if the member needs a separate disk.
    pub fn affects_disk(self) -> bool {
        matches!(self, Self::DiskFull | Self::SlowDisk | Self::HungDisk | Self::ErringDisk | Self::Power)
    }

    /// True if it may leave an affected process no alternative to exiting.
    pub fn may_force_exit(self) -> bool {
        let disk = matches!(self, Self::DiskFull | Self::HungDisk | Self::ErringDisk | Self::Power);
        disk || matches!(self, Self::TokenLost | Self::TokenHung | Self::TokenLying)
    }

    /// True if it needs a token whose faults can be controlled.
    pub fn affects_token(self) -> bool {
        matches!(self, Self::TokenLost | Self::TokenSlow | Self::TokenHung | Self::TokenLying)
    }

    /// True if real members need SoftHSM behind the shim.
    pub fn needs_shim(self) -> bool {
        self.affects_token() || matches!(self, Self::Ceremony | Self::NewToken)
    }

    /// How much longer than others it must last, milliseconds. It takes a while to detect that the disk of a
    /// primary hangs, and only then another one is elected.
    fn extra_duration_ms(self) -> u64 {
        if self == Self::HungDisk { 6_000 } else { 0 }
    }

    /// True if both can be active at the same time. A joining member needs the others. A hung disk prevents a
    /// process from exiting, so it is not combined with faults that require this.
    fn can_overlap(self, other: Self) -> bool {
        let alone = |fault: Self| fault == Self::Membership;
        let hangs = |fault: Self| matches!(fault, Self::HungDisk | Self::SlowDisk | Self::ErringDisk);
        let needs_exit = |fault: Self| fault.affects_disk() || fault == Self::Kill;
        let excludes = |one: Self, other: Self| alone(one) || (hangs(one) && needs_exit(other));
        // A new token needs the others too, but only when the fault begins.
        self != other && other != Self::NewToken && !excludes(self, other) && !excludes(other, self)
    }

    pub(super) fn effect(self) -> Effect {
        match self {
            Self::Kill
            | Self::Pause
            | Self::Partition
            | Self::DiskFull
            | Self::HungDisk
            | Self::ErringDisk
            | Self::Power
            | Self::Move
            | Self::NewToken
            | Self::Membership => Effect::Unavailable,
            Self::Loss | Self::Delay | Self::SlowDisk => Effect::Unreliable,
            Self::Duplicate
            | Self::Clock
            | Self::TokenLost
            | Self::TokenSlow
            | Self::TokenHung
            | Self::TokenLying
            | Self::Rotation
            | Self::Ceremony
            | Self::Copy
            | Self::Snapshot => Effect::Available,
        }
    }

    /// The members that it may affect. The first occurrence of each fault leaves a quorum.
    pub(crate) fn possible_targets(self, first: bool) -> &'static [FaultTarget] {
        use FaultTarget::{All, Majority, Minority, One, Primary};
        match (self, first) {
            (Self::Kill | Self::Pause | Self::Power | Self::HungDisk | Self::ErringDisk, true)
            | (Self::SlowDisk | Self::Clock | Self::Move, true)
            | (Self::TokenLost | Self::TokenSlow | Self::TokenHung | Self::TokenLying, true) => &[Primary],
            (Self::Kill | Self::Power | Self::Move, false) => &[Primary, One, Minority, Majority, All],
            (Self::Pause | Self::HungDisk | Self::ErringDisk, false) => &[Primary, One, Minority, Majority],
            (Self::Partition, true) => &[FaultTarget::PrimaryAlone],
            (Self::Partition, false) => &[
                FaultTarget::PrimaryAlone,
                FaultTarget::Halves,
                FaultTarget::PrimaryInMinority,
                FaultTarget::PrimaryInMajority,
                FaultTarget::NoInbound,
                FaultTarget::NoOutbound,
                FaultTarget::Bridge,
                FaultTarget::Ring,
            ],
            (Self::Loss | Self::Duplicate | Self::Delay, true) => &[All],
            (Self::Loss | Self::Duplicate | Self::Delay, false) => &[All, Primary, One],
            (Self::SlowDisk | Self::Clock | Self::TokenSlow, false) => &[Primary, One, Minority, All],
            (Self::TokenLost | Self::TokenHung | Self::TokenLying, false) => &[Primary, One, Minority],
            (Self::DiskFull, _) => &[One],
            (Self::Membership | Self::Copy | Self::NewToken, _) => &[One, Primary],
            (Self::Snapshot | Self::Rotation | Self::Ceremony, _) => &[All],
        }
    }
}

/// The faults with these names, if this type of run supports them. `all` selects all but those of locked groups,
/// so that its seeds keep their meaning.
///
/// # Errors
/// A name is unknown, or the fault is not supported.
pub fn parse_faults(names: &[String], level: &str, supported: &[Fault]) -> Result<Vec<Fault>, String> {
    let known: Vec<&str> = supported.iter().map(|fault| fault.name()).collect();
    let one = |name: &String| match Fault::named(name) {
        Some(fault) if supported.contains(&fault) => Ok(fault),
        Some(_) => {
            Err(format!("--rung {level} does not have the fault '{name}': it has {}", known.join(", ")))
        }
        None => Err(format!("there is no fault '{name}': --rung {level} has {}", known.join(", "))),
    };
    let has_all = names.iter().any(|name| name == "all");
    let all = supported
        .iter()
        .copied()
        .filter(|fault| has_all && !matches!(fault, Fault::Ceremony | Fault::NewToken));
    all.map(Ok).chain(names.iter().filter(|name| !["", "all"].contains(&name.as_str())).map(one)).collect()
}

/// The members that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultTarget {
    /// The primary.
    Primary,
    /// A random member.
    One,
    /// A minority.
    Minority,
    /// A majority.
    Majority,
    /// All members.
    All,
    /// The primary is isolated from the others.
    PrimaryAlone,
    /// A random minority and the majority are separated.
    Halves,
    /// A minority with the primary is separated from the majority.
    PrimaryInMinority,
    /// A minority is separated from the majority with the primary.
    PrimaryInMajority,
    /// One member receives nothing, but can send.
    NoInbound,
    /// One member can receive, but its messages are lost.
    NoOutbound,
    /// Two sides are separated, except for one member that has contact with both.
    Bridge,
    /// Each member has contact only with its two neighbours in a ring. Of three members, two have no contact.
    Ring,
}

impl FaultTarget {
    /// Its name in histories.
    pub fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::One => "one",
            Self::Minority => "minority",
            Self::Majority => "majority",
            Self::All => "all",
            Self::PrimaryAlone => "primary-alone",
            Self::Halves => "halves",
            Self::PrimaryInMinority => "primary-in-minority",
            Self::PrimaryInMajority => "primary-in-majority",
            Self::NoInbound => "deaf-one",
            Self::NoOutbound => "mute-one",
            Self::Bridge => "bridge",
            Self::Ring => "ring",
        }
    }
}

/// A scheduled fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{} {}", fault.name(), target.name())]
pub struct ScheduledFault {
    /// The fault.
    pub fault: Fault,
    /// The affected members.
    pub target: FaultTarget,
    /// Start, milliseconds since the beginning of the round.
    pub start_ms: u64,
    /// End, milliseconds since the beginning of the round.
    pub end_ms: u64,
}

/// Minimum time without faults between two rounds, milliseconds.
const PAUSE_MS: u64 = 1_500;
/// Minimum and maximum duration of a fault, milliseconds. Calls that are in progress at a hanging primary
/// take several seconds, and changes must be possible during the fault.
const DURATION_MS: (u64, u64) = (5_000, 9_000);
/// The same for a run that is too short for that, milliseconds. On a busy machine, it can take three seconds
/// until a change that was in progress at a hanging primary is completed.
const SHORT_DURATION_MS: (u64, u64) = (4_200, 5_200);
/// A run with less time than this per fault is short.
const NORMAL_TIME_PER_FAULT: Duration = Duration::from_secs(10);

/// The minimum and maximum duration of the faults in a run, milliseconds.
pub fn duration_range(faults: &[Fault], time: Duration) -> (u64, u64) {
    let each = time / u32::try_from(faults.len().max(1)).unwrap_or(u32::MAX);
    if each < NORMAL_TIME_PER_FAULT { SHORT_DURATION_MS } else { DURATION_MS }
}

/// The next round. Each fault occurs once before any of them is repeated. `done` contains those that have
/// occurred. For their duration see [`duration_range`].
pub fn next_round(
    faults: &[Fault],
    done: &mut Vec<Fault>,
    (least, most): (u64, u64),
    rng: &mut Rng,
) -> Vec<ScheduledFault> {
    let mut seen: BTreeSet<Fault> = done.iter().copied().collect();
    let unused: Vec<Fault> = faults.iter().copied().filter(|fault| !seen.contains(fault)).collect();
    let pool = if unused.is_empty() { faults } else { &unused };
    let mut selected: Vec<Fault> = rng.choose(pool).copied().into_iter().collect();
    // Faults overlap only after each has occurred alone, so that the most important situations are tested
    // first.
    if unused.is_empty() && faults.len() > 1 && rng.below(3) == 0 {
        let first = selected.first().copied();
        let can_overlap = |fault: &Fault| first.is_some_and(|first| first.can_overlap(*fault));
        let others: Vec<Fault> = faults.iter().copied().filter(can_overlap).collect();
        selected.extend(rng.choose(&others));
    }
    let mut start_ms = PAUSE_MS;
    let mut round = Vec::new();
    for fault in selected {
        let first = seen.insert(fault);
        let duration_ms = least + rng.below(most - least) + fault.extra_duration_ms();
        if let Some(target) = rng.choose(fault.possible_targets(first)) {
            round.push(ScheduledFault { fault, target: *target, start_ms, end_ms: start_ms + duration_ms });
        }
        done.push(fault);
        start_ms += duration_ms / 2;
    }
    round
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(seed: u64) -> Vec<Vec<ScheduledFault>> {
        let (mut rng, mut done) = (Rng::new(seed), Vec::new());
        (0..80).map(|_| next_round(Fault::ALL, &mut done, DURATION_MS, &mut rng)).collect()
    }

    #[test]
    fn same_seed_gives_the_same_plan() {
        assert_eq!(plan(7), plan(7));
        assert_ne!(plan(7), plan(8));
    }

    #[test]
    fn each_fault_occurs_alone_before_faults_overlap() {
        let plan = plan(3);
        let (first_rounds, _) = plan.split_at(Fault::ALL.len());
        let first: BTreeSet<Fault> = first_rounds.iter().flatten().map(|scheduled| scheduled.fault).collect();
        assert_eq!(first.len(), Fault::ALL.len());
        assert!(first_rounds.iter().all(|round| round.len() == 1));
        for scheduled in first_rounds.iter().flatten() {
            let applied = super::super::choose_targets(*scheduled, 3, Some(1), &mut Rng::new(1));
            assert!(super::super::quorum_state(&[applied], 3).quorum, "{scheduled}");
        }
        let overlap = |round: &Vec<ScheduledFault>| round.len() == 2 && round[1].start_ms < round[0].end_ms;
        assert!(plan.iter().any(overlap), "{plan:?}");
        let targets: BTreeSet<FaultTarget> =
            plan.iter().flatten().map(|scheduled| scheduled.target).collect();
        assert!(targets.len() > 6, "{targets:?}");
    }

    #[test]
    fn faults_are_shorter_in_a_short_run() {
        let four = &Fault::ALL[..4];
        assert_eq!(duration_range(four, Duration::from_secs(60)), DURATION_MS);
        assert_eq!(duration_range(four, Duration::from_secs(20)), SHORT_DURATION_MS);
        assert_eq!(duration_range(&four[..2], Duration::from_secs(20)), DURATION_MS);
        assert_eq!(duration_range(&[], Duration::from_secs(20)), DURATION_MS);
    }

    #[test]
    fn unsupported_faults_are_refused_by_name() {
        let names = |text: &str| text.split(',').map(str::to_string).collect::<Vec<_>>();
        let supported = [Fault::Kill, Fault::DiskFull];
        assert_eq!(
            parse_faults(&names("disk-full,kill"), "netns", &supported),
            Ok(vec![Fault::DiskFull, Fault::Kill])
        );
        assert_eq!(parse_faults(&names(""), "netns", &supported), Ok(Vec::new()));
        assert_eq!(parse_faults(&names("all"), "netns", &supported), Ok(supported.to_vec()));
        let why = parse_faults(&names("kill,clock"), "netns", &supported).expect_err("is not supported");
        assert!(why.contains("netns does not have the fault 'clock': it has kill, disk-full"), "{why}");
        let why = parse_faults(&names("flood"), "netns", &supported).expect_err("is unknown");
        assert!(why.contains("no fault 'flood'"), "{why}");
    }
}
