//! openraft's types for this project.

use crate::{Command, CommandResult};
use tokio::runtime::{Handle, RuntimeFlavor};

openraft::declare_raft_types!(
    /// openraft's configuration of types. Addresses are stored in the member list and not in Raft's
    /// membership. Each term has at most one leader, as in the Raft paper (section 5.2). With openraft's
    /// default, a second candidate could win the same term, and code that identifies a leader by its term,
    /// such as the fence, would be wrong.
    pub TypeConfig:
        D = Command,
        R = CommandResult,
        NodeId = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        Node = openraft::EmptyNode,
);

impl std::fmt::Display for CommandResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self:?}")
    }
}

pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
/// Raft's membership as it is stored.
pub type Membership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;

/// The identity of a leader in log ids.
pub type LeaderId = openraft::type_config::alias::CommittedLeaderIdOf<TypeConfig>;

/// The command of an entry. Raft's own entries have none.
pub fn command_of(entry: &Entry) -> Option<&Command> {
    match &entry.payload {
        openraft::EntryPayload::Normal(command) => Some(command),
        _ => None,
    }
}

pub fn is_routine(entry: &Entry) -> bool {
    command_of(entry).is_some_and(Command::is_routine)
}

/// Does work that may take long on this thread, while another one takes over the runtime's tasks. Raft has only one.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}
