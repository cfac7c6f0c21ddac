//! Histories: the events of a run in order. In a file, each line is the JSON array of an event's time, in nanoseconds, and
//! the event. Members are named by their index, from 0.

use crate::limits;
use crate::nemesis::ceremonies::CeremonyStep;
use crate::nemesis::{AppliedFault, Fault, ScheduledFault, quorum_state};
use crate::op::{Call, Ending, WorkloadConfig};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Who makes a call. Each process makes one at a time.
#[derive(
    Clone, Copy, Debug, derive_more::Display, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Process {
    /// An application in the partition `default`. As in Jepsen, it gets a new number after an unknown outcome.
    #[display("process {_0}")]
    Client(u64),
    #[display("tenant worker {_0}")]
    Tenants(usize),
    #[display("value worker {_0}")]
    Values(usize),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum Event {
    Call(Process, Call),
    End(Process, Ending),

    /// The first event of a run.
    Group(Group),
    FaultBegin(ActiveFault),
    /// The end of a fault can isolate members too: the one that returns may lead, and other faults may separate the two.
    FaultEnd {
        fault: Fault,
        weak: BTreeSet<usize>,
    },
    /// The wait for all members to be in sync again has ended. `failure` says why they are not.
    Recovery {
        took: Duration,
        failure: Option<String>,
    },
    /// A member's process has exited by itself. That is excused if its disk or token left no alternative.
    Exit {
        member: usize,
        why: String,
        excused: bool,
    },
    Ceremony(CeremonyStep),

    Status(Status),
    /// The use of a key at one member soon after its creation was acknowledged.
    Probe(Probe),
    /// The same after its deletion.
    DeletedKeyProbe(Probe),
    /// A member's token has destroyed its last copy of a key.
    Destroyed {
        member: usize,
        key: u64,
    },
    /// The members whose machines answer for a virtual address from now on.
    AddressHolders {
        address: String,
        members: Vec<usize>,
    },
    /// The group has acknowledged this revision of the host configuration.
    HostConfigChanged(u16),
    HostConfigFollowed {
        client: usize,
        revision: u16,
    },

    /// At the end: the keys that a member lists.
    KeyList {
        member: usize,
        keys: BTreeSet<ListedKey>,
    },
    /// At the end: a member's ciphertext of a fixed text.
    KeyOutput {
        member: usize,
        key: u64,
        output: String,
    },
    /// At the end: the keys in a member's token, and the number of its other objects.
    TokenKeys {
        member: usize,
        keys: Vec<u64>,
        strangers: usize,
    },
    /// At the end: where keys were found in clear, and how much was searched. That is bytes, or in the simulation writes
    /// and messages.
    InClear {
        disk: usize,
        wire: usize,
        leaks: Vec<String>,
    },
}

/// Describes a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Group {
    #[serde(flatten)]
    pub config: WorkloadConfig,
    /// True if members without a quorum do not serve.
    pub is_fenced: bool,
    pub faults: Vec<Fault>,
    pub demands: Demands,
    /// The command that repeats the run.
    pub command: String,
}

/// What a run must have done to prove something.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Demands {
    pub answered: usize,
    pub answered_percent: usize,
    pub primaries: usize,
    pub snapshot: bool,
    /// Changes under each fault, and an answer to each kind of call. Of short seeds, all together must have those.
    pub everything: bool,
    /// What was observed: the tokens, the disks and the traffic, virtual addresses, and a host configuration.
    pub tokens: bool,
    pub in_clear: bool,
    pub addresses: bool,
    pub host_config: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveFault {
    pub fault: Fault,
    /// The name of its target.
    pub shape: String,
    pub members: BTreeSet<usize>,
    /// Interrupted links, each from the first member to the second.
    pub cut: BTreeSet<(usize, usize)>,
    /// The members that may be isolated by all faults together.
    pub weak: BTreeSet<usize>,
    /// True if these leave a quorum.
    pub quorum: bool,
}

/// A member's view of the group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Status {
    pub member: usize,
    pub term: u64,
    pub primary: Option<usize>,
    pub in_sync: Vec<usize>,
    pub applied: u64,
    /// True if it has written a snapshot since the run began.
    pub has_snapshot: bool,
}

impl Status {
    pub fn leads(&self) -> bool {
        self.primary == Some(self.member)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Probe {
    pub member: usize,
    pub key: u64,
    /// True if the member has called itself in sync both before and after the use.
    pub in_sync: bool,
    pub result: ProbeResult,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProbeResult {
    Used,
    /// The key does not exist. This answer is based on the read index.
    Absent,
    /// The member knows the key, but its token does not have it.
    Lacking,
    /// The member leaves the use of keys to an active one.
    Standby,
    Silent,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListedKey {
    pub key: u64,
    pub tag: String,
    pub label: String,
}

impl Event {
    /// `active` are all active faults including this one, in a group of `count` members.
    pub fn fault_started(
        scheduled: ScheduledFault,
        applied: &AppliedFault,
        active: &[AppliedFault],
        count: usize,
    ) -> Self {
        let state = quorum_state(active, count);
        Self::FaultBegin(ActiveFault {
            fault: scheduled.fault,
            shape: scheduled.target.name().into(),
            members: applied.members.clone(),
            cut: applied.cut_links.clone(),
            weak: state.maybe_isolated,
            quorum: state.quorum,
        })
    }

    pub fn fault_ended(scheduled: ScheduledFault, others: &[AppliedFault], count: usize) -> Self {
        Self::FaultEnd { fault: scheduled.fault, weak: quorum_state(others, count).maybe_isolated }
    }
}

/// The events of a history that match a pattern: the position of each, and the value of the expression.
macro_rules! events {
    ($history:expr, $pattern:pat $(if $guard:expr)? => $value:expr) => {
        $history.0.iter().enumerate().filter_map(|(at, (_, event))| match event {
            $pattern $(if $guard)? => Some((at, $value)),
            _ => None,
        })
    };
}
pub(crate) use events;

/// A call with its ending, and their positions in the history.
#[derive(Clone, Debug)]
pub struct Record {
    pub process: Process,
    pub call: Call,
    pub ending: Ending,
    pub called: usize,
    /// Where its process stopped waiting. None if the history ends before.
    pub ended: Option<usize>,
    /// The same, but `usize::MAX` if its outcome is unknown.
    pub answered: usize,
}

impl std::ops::Deref for Record {
    type Target = Call;

    fn deref(&self) -> &Call {
        &self.call
    }
}

impl std::fmt::Display for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {:?}", self.process, self.op)?;
        self.key.iter().try_for_each(|key| write!(f, " {key}"))?;
        let texts = [&self.name, &self.tag, &self.text];
        texts.iter().filter(|text| !text.is_empty()).try_for_each(|text| write!(f, " '{text}'"))?;
        write!(f, " -> {:?}", self.ending)
    }
}

/// The events of a run in order, each after its time since the beginning, nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History(pub Vec<(u64, Event)>);

impl FromIterator<Event> for History {
    /// With one event per millisecond.
    fn from_iter<T: IntoIterator<Item = Event>>(events: T) -> Self {
        Self((0..).step_by(1_000_000).zip(events).collect())
    }
}

impl History {
    pub fn read(path: &Path) -> Result<Self, String> {
        let read = || -> Result<Self, Box<dyn std::error::Error>> {
            let mut text = String::new();
            std::fs::File::open(path)?.take(limits::FILE_MAX_BYTES + 1).read_to_string(&mut text)?;
            if text.len() as u64 > limits::FILE_MAX_BYTES {
                return Err(format!("more than {} bytes", limits::FILE_MAX_BYTES).into());
            }
            Ok(text.parse()?)
        };
        read().map_err(|why| format!("{}: {why}", path.display()))
    }

    pub fn write(&self, mut to: impl Write) -> io::Result<()> {
        self.0.iter().try_for_each(|event| writeln!(to, "{}", serde_json::to_string(event)?))?;
        to.flush()
    }

    /// The time of an event. A position after the last one gives the end of the history.
    pub fn time(&self, event: usize) -> u64 {
        self.0.get(event).or(self.0.last()).map_or(0, |(time, _)| *time)
    }

    pub fn group(&self) -> Option<&Group> {
        events!(self, Event::Group(group) => group).next().map(|(_, group)| group)
    }

    /// The first event after this one at which all members were in sync again, or `usize::MAX`.
    pub fn recovery_after(&self, event: usize) -> usize {
        let mut recoveries = events!(self, Event::Recovery { failure: None, .. } => ());
        recoveries.find(|(at, ())| *at > event).map_or(usize::MAX, |(at, ())| at)
    }

    /// The first event after this one that ends such a fault, or `usize::MAX`.
    pub fn end_of_fault(&self, begin: usize, fault: Fault) -> usize {
        let mut ends = events!(self, Event::FaultEnd { fault, .. } => *fault);
        ends.find(|(at, ended)| *at > begin && *ended == fault).map_or(usize::MAX, |(at, _)| at)
    }

    /// All calls, in the order in which they began. An error names the line at which the history is inconsistent.
    pub fn records(&self) -> Result<Vec<Record>, String> {
        let (mut all, mut last) = (Vec::<Record>::new(), BTreeMap::<Process, usize>::new());
        for (at, (_, event)) in self.0.iter().enumerate() {
            let (Event::Call(process, _) | Event::End(process, _)) = *event else { continue };
            let fails = |why: String| Err(format!("line {}: {process} {why}", at + 1));
            match (event, last.get(&process).map(|index| &mut all[*index])) {
                (Event::End(_, ending), Some(open @ Record { ended: None, .. })) => {
                    (open.ending, open.ended) = (ending.clone(), Some(at));
                    open.answered = if ending.is_unknown() { usize::MAX } else { at };
                }
                (_, Some(Record { ended: None, called, .. })) => {
                    return fails(format!("has not completed its operation of line {}", *called + 1));
                }
                (
                    _,
                    Some(Record {
                        process: Process::Client(_),
                        ending: Ending::Unknown(_),
                        ended: Some(end),
                        ..
                    }),
                ) => {
                    return fails(format!("continues after its unknown outcome in line {}", *end + 1));
                }
                (Event::Call(_, call), _) => {
                    last.insert(process, all.len());
                    let (call, ending) = (call.clone(), Ending::Unknown(String::new()));
                    all.push(Record { process, call, ending, called: at, ended: None, answered: usize::MAX });
                }
                _ => return fails("completes an operation that it did not start".into()),
            }
        }
        Ok(all)
    }
}

impl std::str::FromStr for History {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = |(at, line): (usize, &str)| {
            serde_json::from_str(line).map_err(|why| format!("line {}: {why}", at + 1))
        };
        match text.trim_end() {
            "" => Err("there is no event".into()),
            text => text.lines().enumerate().map(parse).collect::<Result<_, _>>().map(Self),
        }
    }
}

/// Collects the events of all tasks and threads. The time of a call is taken before it, and that of its end afterwards.
#[derive(Debug)]
pub struct Recorder {
    clock: fn() -> Duration,
    /// The clock's reading at the beginning of the run.
    pub start: Duration,
    /// The latest time that it has read, and the events.
    state: Mutex<(u64, Vec<(u64, Event)>)>,
}

impl Recorder {
    pub fn new(clock: fn() -> Duration) -> Self {
        Self { clock, start: clock(), state: Mutex::default() }
    }

    pub fn record(&self, event: Event) {
        let (latest, events) = &mut *lock(&self.state);
        // The clock of a simulated machine may be one tick ahead of those that are advanced after it.
        *latest = (*latest).max((self.clock)().saturating_sub(self.start).as_nanos() as u64);
        events.push((*latest, event));
    }

    /// Adds an event of another process, which reads the same clock.
    pub fn record_at(&self, time: u64, event: Event) {
        lock(&self.state).1.push((time, event));
    }

    /// Takes the events so far.
    pub fn history(&self) -> History {
        let mut events = std::mem::take(&mut lock(&self.state).1);
        events.sort_by_key(|(time, _)| *time);
        History(events)
    }
}

/// Locks a mutex, even after a panic, which is reported elsewhere.
pub fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::Op;

    fn call(process: u64) -> Event {
        Event::Call(Process::Client(process), Call::new(Op::Read, "label \"a\"", Some(7)))
    }

    fn end(process: u64, ending: Ending) -> Event {
        Event::End(Process::Client(process), ending)
    }

    fn unknown() -> Ending {
        Ending::Unknown("timeout".into())
    }

    #[test]
    fn histories_round_trip() {
        let fault = Event::FaultEnd { fault: Fault::DiskFull, weak: [0, 2].into() };
        let history =
            History::from_iter([Event::Group(Group::default()), fault, call(3), end(3, Ending::Absent)]);
        let mut text = Vec::new();
        history.write(&mut text).expect("is written");
        assert_eq!(String::from_utf8_lossy(&text).parse(), Ok(history));
    }

    #[test]
    fn invalid_histories_are_refused() {
        let first = r#"[0, {"host-config-changed": 1}]"#;
        for (text, why) in
            [("", "there is no event"), ("hello\n", "line 1: "), (&format!("{first}\n[1, {{"), "line 2: ")]
        {
            assert!(text.parse::<History>().is_err_and(|error| error.starts_with(why)), "{text}");
        }
        assert!(History::read(Path::new("missing")).is_err_and(|error| error.starts_with("missing: ")));
    }

    #[test]
    fn calls_are_paired_with_their_endings() {
        let events = [
            call(0),
            call(1),
            end(0, Ending::Done),
            end(1, Ending::Absent),
            call(2),
            end(2, unknown()),
            call(3),
        ];
        let records = History::from_iter(events).records().expect("are consistent");
        let ends = Vec::from_iter(
            records.iter().map(|one| (one.called, one.ended, one.answered, one.ending.is_ok())),
        );
        let never = usize::MAX;
        assert_eq!(
            ends,
            [
                (0, Some(2), 2, true),
                (1, Some(3), 3, false),
                (4, Some(5), never, false),
                (6, None, never, false)
            ]
        );
    }

    #[test]
    fn overlapping_calls_of_one_process_are_refused() {
        for (events, why) in [
            (vec![call(0), call(0)], "line 2: process 0 has not completed its operation of line 1"),
            (vec![end(0, Ending::Done)], "line 1: process 0 completes an operation that it did not start"),
            (
                vec![call(0), end(0, unknown()), call(0)],
                "line 3: process 0 continues after its unknown outcome in line 2",
            ),
        ] {
            assert_eq!(History::from_iter(events).records().expect_err(why), why);
        }
    }
}
