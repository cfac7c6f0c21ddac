//! Histories: the events of a run in order, and the files that contain them.

mod edn_maps; // history.edn
mod etcd; // logs of old Jepsen versions
mod files; // reads history files
mod json; // history.jsonl
mod operation; // combines the call and the end of an operation
mod worker_calls; // the calls of the workers for tenants and for values

pub use edn_maps::write as write_edn;
pub use files::{parse, read};
pub use json::{from_value, to_value, write as write_jsonl};
pub use operation::{Operation, OperationOutcome, operations};
pub use worker_calls::{WorkerCall, worker_calls, worker_event};

use crate::edn::Value;
use std::fmt;

/// The process of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Process {
    /// A client, which executes one operation at a time. After an operation without an answer it continues
    /// with a new number.
    Client(u64),
    /// The process that causes and heals faults, and observes the members.
    Nemesis,
}

/// The type of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventKind {
    /// The start of an operation.
    Invoke,
    /// It succeeded.
    Ok,
    /// It was certainly not executed. For a comparison that failed and for an object that does not exist,
    /// this is a result too.
    Fail,
    /// It is unknown whether it was executed or ever will be.
    Info,
}

impl EventKind {
    /// Its name in histories.
    pub fn name(self) -> &'static str {
        match self {
            Self::Invoke => "invoke",
            Self::Ok => "ok",
            Self::Fail => "fail",
            Self::Info => "info",
        }
    }

    /// The type with this name.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Invoke, Self::Ok, Self::Fail, Self::Info].into_iter().find(|kind| kind.name() == name)
    }
}

macro_rules! functions {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        /// The function of an event.
        #[derive(Clone, Debug, PartialEq, Eq, Hash)]
        pub enum Function {
            $($(#[$doc])* $variant,)*
            /// A function that no checker uses.
            Other(String),
        }

        impl Function {
            /// Its name in histories.
            pub fn name(&self) -> &str {
                match self {
                    $(Self::$variant => $name,)*
                    Self::Other(name) => name,
                }
            }

            /// The function with this name.
            pub fn named(name: &str) -> Self {
                match name {
                    $($name => Self::$variant,)*
                    other => Self::Other(other.into()),
                }
            }
        }
    };
}

functions! {
    /// Reads a register.
    Read = "read",
    /// Writes a register.
    Write = "write",
    /// Compares and sets a register: [from to].
    Cas = "cas",
    /// Reads the text of a key.
    Get = "get",
    /// Replaces a text.
    Put = "put",
    /// Appends to a text.
    Append = "append",
    /// Creates a key. The argument is its tag, the result the id of the object. The `key` of the event is the
    /// label.
    Create = "create",
    /// Returns the ids of all keys with a label.
    Find = "find",
    /// Uses a key.
    Use = "use",
    /// Reads an attribute of a key. The result is [id tag value].
    ReadAttribute = "look",
    /// Sets the attribute of a key: [id value].
    Set = "set",
    /// Deletes a key.
    Delete = "delete",
    /// Opens a session, and creates a session key in it. The argument is its tag, the result its number.
    SessionCreate = "session-make",
    /// Uses a session key.
    SessionUse = "session-use",
    /// Closes the session that created it.
    SessionEnd = "session-end",
    /// Nemesis, once: describes the group.
    Group = "group",
    /// Nemesis: a fault starts.
    FaultBegin = "fault-begin",
    /// Nemesis: a fault ends.
    FaultEnd = "fault-end",
    /// Nemesis: whether every member was in sync again in time.
    Recovery = "whole",
    /// Nemesis: a member's process has exited by itself, with the reason.
    ProcessExit = "ended",
    /// Nemesis: the state of the group according to a member.
    MemberStatus = "seen",
    /// Nemesis: the use of a key at one member just after its creation was acknowledged.
    Probe = "probe",
    /// Nemesis: the use of a key at one member just after its deletion was acknowledged.
    DeletedKeyProbe = "ghost",
    /// Nemesis, at the end: the ids that a member lists.
    KeyList = "listed",
    /// Nemesis, at the end: a member's output for the same text with a key.
    KeyOutput = "proof",
    /// Nemesis, at the end: the ids of the keys in a member's token.
    TokenKeys = "held",
    /// Nemesis: a member's token has deleted its last copy of a key.
    Destroyed = "destroyed",
    /// Nemesis: the members whose machines answer for a virtual address from now on.
    AddressHolders = "address-holders",
    /// Nemesis: the group has acknowledged a revision of the host configuration.
    HostConfigChanged = "host-config-changed",
    /// Nemesis: the revision that a client follows.
    HostConfigFollowed = "host-config-followed",
    /// Nemesis: a step of the operator of a locked group.
    Ceremony = "ceremony",
    /// Nemesis: a call in a tenant begins: [worker call]. It is not part of any key's order.
    TenantCall = "tenant-call",
    /// Nemesis: it ends: [worker ending].
    TenantEnding = "tenant-ending",
    /// Nemesis: a call about values begins: [worker call].
    ValueCall = "value-call",
    /// Nemesis: it ends: [worker ending].
    ValueEnding = "value-ending",
    /// Nemesis, at the end: where plaintext keys were found, and how much was searched.
    InClear = "in-clear",
}

impl Function {
    /// True if it changes the replicated state.
    pub fn changes(&self) -> bool {
        matches!(self, Self::Create | Self::Set | Self::Delete | Self::Write | Self::Cas)
    }
}

/// An event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Its process.
    pub process: Process,
    /// Its type.
    pub kind: EventKind,
    /// Its function.
    pub function: Function,
    /// The register or the label.
    pub key: Option<String>,
    /// The arguments or the result.
    pub value: Value,
    /// The reason of a failure or of an unknown result. [`ABSENT`] is a result.
    pub error: Option<String>,
    /// The only member that the client uses, from 0. None if it uses any.
    pub member: Option<usize>,
    /// Time since the beginning of the run, nanoseconds. None if the file does not contain it.
    pub time: Option<u64>,
}

/// The error of an operation whose key does not exist. This is a result, not a failure.
pub const ABSENT: &str = "absent";

impl Event {
    /// An event of the nemesis.
    pub fn nemesis(function: Function, value: Value) -> Self {
        Self {
            process: Process::Nemesis,
            kind: EventKind::Info,
            function,
            key: None,
            value,
            error: None,
            member: None,
            time: None,
        }
    }
}

/// The events of a run in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The events.
    pub events: Vec<Event>,
    /// The line of each event in the file, from 1. Empty if the history was not read from a file.
    pub lines: Vec<usize>,
}

impl History {
    /// A history that was not read from a file.
    pub fn new(events: Vec<Event>) -> Self {
        Self { events, lines: Vec::new() }
    }

    /// The line of an event, or its number from 1 if there are no lines.
    pub fn line(&self, event: usize) -> usize {
        self.lines.get(event).copied().unwrap_or(event + 1)
    }

    /// The time of an event, nanoseconds. Without times, there is one event per millisecond.
    pub fn time(&self, event: usize) -> u64 {
        let recorded = self.events.get(event).and_then(|event| event.time);
        recorded.unwrap_or(event as u64 * 1_000_000)
    }

    /// The events of the nemesis with this function, with their positions.
    pub fn nemesis_events(&self, function: &Function) -> impl Iterator<Item = (usize, &Event)> {
        let all = self.events.iter().enumerate();
        all.filter(move |(_, event)| event.process == Process::Nemesis && event.function == *function)
    }
}

/// Why a history cannot be checked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    /// The file.
    #[error("{0}")]
    File(String),
    /// A line is invalid.
    #[error("line {line}: {why}")]
    Line {
        /// The line, from 1.
        line: usize,
        /// The reason.
        why: String,
    },
}

impl HistoryError {
    /// An error in a line.
    pub fn at(line: usize, why: impl fmt::Display) -> Self {
        Self::Line { line, why: why.to_string() }
    }
}

impl From<crate::edn::EdnError> for HistoryError {
    fn from(error: crate::edn::EdnError) -> Self {
        Self::Line { line: error.line, why: error.why }
    }
}
