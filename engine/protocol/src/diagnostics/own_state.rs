//! Lists from a member's own state, for the time without a quorum, and the names that it cannot look up.

use crate::ClientRow;
use keyraft_core::domain::{ApplicationName, ClientDetails, MemberId, ObjectId, PartitionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What to list. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum OwnListRequest {
    /// The objects of a partition.
    Objects {
        partition: PartitionId,
        /// Only those with this label.
        label: Option<String>,
        /// Continue after this object.
        after: Option<ObjectId>,
    },
    /// The applications that have a certificate.
    Clients,
}

/// A list that no quorum has confirmed. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum OwnList {
    /// The answer to Objects.
    Objects {
        /// Their ids, ascending.
        objects: Vec<ObjectId>,
        /// True if there are more.
        more: bool,
    },
    /// The answer to Objects in a group with fencing, whose isolated members say nothing about keys.
    Fenced,
    /// The answer to Clients.
    Clients(Vec<ClientRow>, BTreeMap<ApplicationName, ClientDetails>),
}

/// A member has no connection to another one, whose name it cannot look up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedLookup {
    /// The member that has tried.
    pub by: MemberId,
    /// The member that it wants to reach.
    pub member: MemberId,
    /// That member's `host:port`.
    pub address: String,
    pub reason: String,
}
