//! Revocations, and the machines of members that may not have applied them.

use super::{ApplicationName, MemberId, Name, ObjectId, Principal, Role};
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A change that takes access away. A member that lacks it and is cut off still allows that access. The order of the
/// variants is the stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum Revocation {
    /// It stands for those that no longer fit into the list.
    #[display("earlier revocations")]
    Earlier,
    /// By an operator.
    #[display("the deletion of object {_0}")]
    Deletion(ObjectId),
    /// By applications, which may delete very many.
    #[display("deletions by applications in the partition '{_0}'")]
    Deletions(Name),
    /// Kept objects were purged.
    #[display("a purge in the partition '{_0}'")]
    Purge(Name),
    /// Objects have left a partition.
    #[display("a move out of the partition '{_0}'")]
    Move(Name),
    /// A partition was deleted.
    #[display("the deletion of the partition '{_0}'")]
    Partition(Name),
    /// A client has lost its role in a partition, or has a lower one or a narrower scope.
    #[display("the end of a role of {_0} in the partition '{_1}'")]
    Role(Principal, Name),
    /// A client was removed.
    #[display("the removal of the client '{_0}'")]
    Client(ApplicationName),
    /// A client has lost a TLS key, an access token, a JWT binding, or its login by certificate.
    #[display("the end of a credential of the client '{_0}'")]
    Credential(ApplicationName),
    /// An operator was removed or suspended, or has another key or other partitions.
    #[display("a change of the operator '{_0}'")]
    Operator(Name),
    /// A PIN was set.
    #[display("the new {_1} PIN of the partition '{_0}'")]
    Pin(Name, Role),
    /// A member was removed, with the client of its machine.
    #[display("the removal of {_0}")]
    Member(MemberId),
    /// A key has a new version that permits less.
    #[display("a restriction of object {_0}")]
    Restriction(ObjectId),
}

/// What an operator states about the machine of a removed member. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
pub enum MachineState {
    /// It is switched off, and its member will never run again.
    #[display("off")]
    Off,
    /// Its files are erased too, so nobody can read the secrets that it had.
    #[display("wiped")]
    Wiped,
}

/// What the holders of a join secret compare, to see whether they have the same one.
pub type JoinSecretCheck = [u8; 4];

/// The group's secrets that a member has found on its machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineSecrets {
    /// The recovery keys that the group had when the member found a private one. Empty once it is gone.
    pub recovery_keys: BTreeSet<super::Fingerprint>,
    /// The roles of the partition `default` for which setup has left a PIN.
    pub pins: BTreeSet<Role>,
    /// The join secret in its configuration.
    pub join_secret: Option<JoinSecretCheck>,
}

/// The machine of a member that is away and lacks revocations, or of a removed one that knew secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsentMachine {
    pub member: MemberId,
    /// That member's name.
    pub name: String,
    /// True if the member was removed.
    pub is_removed: bool,
    /// What is not final because of it, the oldest first.
    pub lacks: Vec<Revocation>,
    /// The PINs of the partition `default` that it knew, and that are still valid.
    pub pins: Vec<Role>,
    /// The join secret that the group had when the member was removed.
    pub join_secret: Option<JoinSecretCheck>,
    /// The present recovery keys whose private half it had.
    pub recovery_keys: Vec<super::Fingerprint>,
}

impl AbsentMachine {
    /// The secrets that it knows and that are still valid, given the join secrets that members accept now.
    pub fn valid_secrets(&self, mut accepted: impl Iterator<Item = JoinSecretCheck>) -> Vec<&'static str> {
        let pins = self.pins.iter().map(|role| match role {
            Role::User => "the user PIN",
            Role::SecurityOfficer => "the security officer's PIN",
        });
        let join_secret =
            accepted.any(|secret| Some(secret) == self.join_secret).then_some("the join secret");
        pins.chain(join_secret).collect()
    }
}
