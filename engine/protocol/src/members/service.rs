//! What members tell each other and operators about who serves which callers.

use crate::Principal;
use keyraft_core::domain::{HostConfig, MemberId, Name};
use serde::{Deserialize, Serialize};

/// Whether a member uses keys. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceState {
    /// It serves as an active member.
    Active,
    /// It serves, because it hears no active member.
    TakenOver(ElectionRank),
    /// It could serve, but is on standby.
    Waiting(ElectionRank),
    /// It cannot serve: it is not in sync, has no lease, or its token has failed.
    Unable,
}

/// A member's place in the election order. The lowest is first. Each member states its own, so that two members
/// agree on their order even if one has missed the primary's last ranking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ElectionRank {
    /// True if an operator has made it a standby member.
    pub standby: bool,
    /// Its position in the primary's last ranking. 255 if it was no candidate, or has restarted since.
    pub position: u8,
    pub priority: u8,
    pub member: MemberId,
}

/// Entries of a source table, by the hash of their client's name.
pub type SourceBatch = Vec<([u8; 4], Vec<SourceEntry>)>;

/// An entry of a source table. Its times are relative, because the clocks of members may differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceEntry {
    /// The hash of the process's number.
    pub process: [u8; 4],
    /// The member that executes its calls.
    pub member: MemberId,
    /// The time since its first call, tenths of a second.
    pub age: u16,
    /// The time since its last call, tenths of a second.
    pub idle: u16,
}

/// The processes of one client for which a member has used keys recently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenProcesses {
    pub client: Principal,
    /// The number of each process, and the milliseconds since its last call.
    pub processes: Vec<(u64, u32)>,
}

/// Where the processes of one client are served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientProcesses {
    pub client: Principal,
    /// The number of processes whose last call each member has executed.
    pub processes: Vec<(MemberId, u32)>,
    /// The name of its host configuration.
    pub host_config: Option<Name>,
}

/// The answer to Callers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Callers {
    /// The clients that have used keys recently, by name.
    pub clients: Vec<ClientProcesses>,
    /// Their host configurations.
    pub host_configs: Vec<(Name, HostConfig)>,
}

/// A connected application that could use no other member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DependentApplication {
    pub client: Principal,
    /// The member that it is connected to.
    pub member: MemberId,
    pub why: Dependence,
}

/// Why an application could use no other member. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Dependence {
    /// It knows one socket.
    OneSocket,
    /// Its list has only this member's address, and is fixed: by a setting, or until its next call.
    FixedList,
    /// It knows one address, which may be a load balancer's, and is too old to use the group's list. Only
    /// members of release 0.3.0 serve and report such an application.
    OlderRelease,
}
