//! Why the state machine rejects a command.

use crate::PartitionRejection;
use crate::access::ManagementRejection;
use crate::objects::quotas::QuotaExceeded;
use keyraft_core::domain::{
    ApplicationName, Generation, MemberId, ObjectId, Role, UnsupportedLevel, Version,
};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Why `apply` rejected a command. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// A second Bootstrap.
    #[error("the group already exists")]
    AlreadyBootstrapped,
    /// A command before Bootstrap.
    #[error("the group does not exist yet")]
    NotBootstrapped,
    #[error("there is no member {0}: see 'keyraft member list'")]
    NoSuchMember(MemberId),
    /// The group has the maximum number of members.
    #[error("the group already has {max} members, which is the maximum", max = keyraft_core::limits::MEMBERS_MAX)]
    TooManyMembers,
    /// The name or address is in use.
    #[error(
        "another member already has the name or address '{0}': change it in the configuration of the new \
         member"
    )]
    MemberExists(String),
    /// The invitation is unknown, used or expired.
    #[error(
        "the invitation is unknown, used, expired or older than the removal of a member: ask for a new one with 'keyraft invite'"
    )]
    InviteInvalid,
    #[error("{max} invitations are open, which is the maximum: use one, or wait until one expires", max = keyraft_core::limits::INVITES_MAX)]
    TooManyInvites,
    /// The last in-sync member cannot leave the set.
    #[error("{0} is the last member in sync, so it cannot be removed from the in-sync set")]
    LastInSync(MemberId),
    /// The member is not in the state that the command requires.
    #[error("{0} is not in the right state for this change: see 'keyraft member list'")]
    WrongSyncState(MemberId),
    /// The object id is not in a reserved block, or was already used.
    #[error("object id {0} is already in use or not reserved")]
    IdNotFree(ObjectId),
    /// Encrypted with a generation that is not current.
    #[error("generation {0} of the group's storage master key (SMK) is not the current one")]
    StaleGeneration(Generation),
    /// There is no such finalized object.
    #[error("there is no object {0}: see 'keyraft key list'")]
    NoSuchObject(ObjectId),
    /// The sequence is below the watermark, or the client was dropped from the table.
    #[error(
        "the request is too old, and its result is no longer stored: check 'keyraft key list' before you \
         retry"
    )]
    Expired,
    /// The request id was used with other parameters.
    #[error("the request id was already used for another request")]
    ParametersDiffer,
    /// The client has too many open requests.
    #[error(
        "the client has sent {max} changes since its oldest unfinished one, which is the maximum: wait until \
         that one is finished", max = keyraft_core::limits::OUTCOMES_PER_CLIENT_MAX
    )]
    TooManyRequests,
    /// The command is invalid (too many objects, a text that is too long, a wrapped key that is the SMK
    /// itself).
    #[error("the request is invalid: {0}")]
    Malformed(String),
    /// The client has used up its attempts.
    #[error(
        "the PIN is locked for this client after {max} wrong attempts. The security officer can unlock the \
         user's PIN with C_InitPIN. An operator can unlock both PINs with 'keyraft pin set'", max = keyraft_core::limits::PIN_TRIES_MAX
    )]
    PinLocked,
    #[error("the {0} PIN is not set: an operator can set it with 'keyraft pin set --role {0}'")]
    PinNotSet(Role),
    #[error("the {0} PIN was changed in the meantime: try again")]
    PinChanged(Role),
    /// The object was changed in the meantime.
    #[error("the object was changed in the meantime, to version {0}")]
    Superseded(Version),
    /// The name is in use with another key, or the key with another name.
    #[error(
        "a client '{0}' already exists: use another name, or give it a new folder with 'keyraft client add {0} --replace --out DIR'"
    )]
    ClientExists(ApplicationName),
    #[error("there is no client '{0}': see 'keyraft client list'")]
    NoSuchClient(ApplicationName),
    #[error("the group has as many clients as it takes, which is {max} once all members are upgraded: remove one that is no longer used", max = keyraft_core::limits::APPLICATIONS_MAX)]
    TooManyClients,
    /// The last active member cannot become a standby member.
    #[error(
        "{0} is the last active member and cannot become a standby: activate another one first with \
         'keyraft member activate'"
    )]
    LastActive(MemberId),
    /// A change to a host configuration, a binding or the list of operators.
    #[error(transparent)]
    Management(#[from] ManagementRejection),
    #[error("there is no virtual address {0}: see 'keyraft address list'")]
    NoSuchAddress(IpAddr),
    #[error("the group has {max} virtual addresses, which is the maximum: remove one with 'keyraft address remove'", max = keyraft_core::limits::ADDRESSES_MAX)]
    TooManyAddresses,
    /// Too many generations of the SMK are live.
    #[error(
        "too many generations of the SMK are not retired yet: 'keyraft smk show' shows what they wait for"
    )]
    TooManyGenerations,
    /// A generation is not encrypted to the keys that a member has now.
    #[error("the token keys of {0} are not registered yet, or have just changed: try again")]
    RecipientChanged(MemberId),
    /// A client would own too much.
    #[error(transparent)]
    Quota(QuotaExceeded),
    /// A member's release does not support the feature level.
    #[error(transparent)]
    UnsupportedLevel(#[from] UnsupportedLevel),
    /// A partition, a grant or a protected object.
    #[error(transparent)]
    Partition(#[from] PartitionRejection),
    #[error(transparent)]
    Lock(#[from] crate::LockRejection),
    /// The name of a value may have been written since the primary looked it up.
    #[error("the value was changed in the meantime: try again")]
    NameChanged,
    /// An approval, or an entry that lacks one.
    #[error(transparent)]
    Approval(#[from] crate::ApprovalRejection),
}
