//! Which process runs a member, and where.

use crate::MemberRequest;
use keyraft_core::domain::MemberId;
use serde::{Deserialize, Serialize};

/// What a member's process says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProcess {
    /// A random number, new at each start.
    pub id: u64,
    /// The `host:port` that its configuration advertises.
    pub address: String,
    /// Its machine's address, if the machine does not have the advertised one.
    pub machine_address: Option<String>,
    /// True if it knows that it is a copy.
    pub is_copy: bool,
}

/// A request between the processes of members. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum ProcessRequest {
    /// A request that is executed only if the receiver accepts the sender as its member's process.
    Call(MemberProcess, MemberRequest),
    /// Asks which process answers.
    Identify,
    /// The same, and asks whether the receiver accepts the sender.
    Introduce(MemberProcess),
}

/// Whether a process is accepted as its member. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessVerdict {
    /// It is.
    Accepted {
        /// The address at which it has answered, if any.
        reached_at: Option<String>,
    },
    /// It is not known yet whether another process runs the member.
    Pending,
    Copy {
        /// The address at which another process of the member answers.
        original_at: String,
    },
}

/// The answer to Identify and Introduce.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessReport {
    /// The process that answers.
    pub process: MemberProcess,
    /// Its verdict on the sender of Introduce. A copy has none.
    pub verdict: Option<ProcessVerdict>,
    /// The addresses at which it calls the members, then those from `member set-address`: up to two for each member.
    pub addresses: Vec<(MemberId, String)>,
    /// The copies that have called it recently, with their addresses.
    pub copies: Vec<(MemberId, String)>,
}
