//! The commands of a locked group, and why they are rejected.

use crate::{Installation, RecoveryInstallation};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::accept_command;
use keyraft_core::domain::{
    CeremonyId, CeremonyPurpose, Fingerprint, Generation, LockedSmk, MemberId, TokenReport, WayOut,
    list_ways_out,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A change to a locked group. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum LockChange {
    /// Locks a group that was just created, at this time.
    #[display("Init")]
    Init(TaggedSmk, UnixMillis),
    /// Records what a member has found in its token.
    #[display("Report by {_0}")]
    Report(MemberId, TokenReport),
    /// Accepts the present token of the member with this name if that needs it, or else its next one.
    #[display("Accept {_0}")]
    Accept(String),
    /// Begins a ceremony, and accepts the present tokens of these names. It replaces an unanswered one of its purpose.
    #[display("Begin {}", _0.id)]
    Begin(Ceremony, BTreeSet<String>),
    /// Takes the place of [`RotationChange::Install`](crate::RotationChange::Install).
    #[display("Install {}", installation.smk.generation)]
    Install {
        installation: Box<Installation>,
        locked: TaggedSmk,
        /// The answer that has brought it. None if it is the current one.
        answer: Option<AnswerId>,
    },
    /// All receivers have imported an answer that brings no new locked SMK.
    #[display("Received {}", _0.ceremony)]
    Received(AnswerId),
    /// Ends a ceremony, unless it has ended.
    #[display("End {_0}")]
    End(CeremonyId),
    /// No generation is encrypted to this member until it has another transport key.
    #[display("RetireTransportKey of {_0}")]
    RetireTransportKey(MemberId),
    /// The member has destroyed its retired transport key, and has this one instead.
    #[display("SetTransportKey of {_0}")]
    SetTransportKey(MemberId, Vec<u8>),
    /// These members have no keys of these ceremonies any more.
    #[display("Closed")]
    Closed(BTreeMap<MemberId, CeremonyId>),
    /// A member stores no version that an entry up to this one has replaced.
    #[display("Erased by {_0} up to {_1}")]
    Erased(MemberId, keyraft_core::domain::LogIndex),
    /// Takes the place of `Install` in a ceremony that [`RecoveryChange::Begin`](crate::RecoveryChange::Begin) has begun.
    #[display("InstallForNewKeys {}", new.installation.smk.generation)]
    InstallForNewKeys {
        /// The generations, for exactly the recovery keys that the beginning has named.
        new: Box<RecoveryInstallation>,
        locked: TaggedSmk,
        /// The answer that has brought it.
        answer: AnswerId,
        /// All other locked SMKs, with their copies for those keys.
        earlier: Vec<LockedSmk>,
    },
}

/// The locked SMK of a generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaggedSmk {
    /// Its public record.
    pub smk: LockedSmk,
    /// A MAC of its id under the generation's envelope key.
    pub tag: [u8; 32],
}

/// Identifies an answer. One request can have several, each with another new SMK.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerId {
    pub ceremony: CeremonyId,
    pub hash: Fingerprint,
}

/// A ceremony. Its transport keys are only in the memory of the receivers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ceremony {
    pub id: CeremonyId,
    pub purpose: CeremonyPurpose,
    /// The generation whose envelope key authenticates request and answer.
    pub generation: Generation,
    /// The members that take part.
    pub receivers: BTreeSet<MemberId>,
    /// Those that the operator has left out.
    pub without: BTreeSet<MemberId>,
    /// For how long each receiver takes part.
    pub life_seconds: u32,
    /// The end of that time, by the primary's clock.
    pub expires: UnixMillis,
}

/// Why a change to a locked group is rejected. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LockRejection {
    /// Only locked groups have ceremonies.
    #[error("the group is not locked, so it needs no ceremony: 'keyraft lock' locks it")]
    NotLocked,
    /// A group is locked only once.
    #[error("the group is already locked: 'keyraft ceremony request --rotate' replaces its locked SMK")]
    AlreadyLocked,
    /// There is no SMK.
    #[error("a group that replicates by cloning cannot be locked: create one with 'keyraft init --locked'")]
    Cloning,
    /// Nobody could answer a ceremony.
    #[error(
        "a group without a recovery key cannot be locked: give it one with 'keyraft recovery-key add', or create a \
         group with 'keyraft init --locked --recovery-key FILE'"
    )]
    NoRecoveryKey,
    /// The token of the member with this name has ways out.
    #[error(
        "the token of '{name}' would let a stolen host take the keys of a locked group: {}. Use another token, or \
         accept that at a running member with \"{}\", and try again", list_ways_out(.ways_out), accept_command(.name)
    )]
    TokenNotAccepted { name: String, ways_out: BTreeSet<WayOut> },
    /// One ceremony runs at a time.
    #[error("ceremony {0} ({1}) is still running: let it finish, or run 'keyraft ceremony cancel'")]
    Running(CeremonyId, CeremonyPurpose),
    /// An answer comes too late.
    #[error(
        "ceremony {0} is not running, or waits for no answer: it has expired, was cancelled, replaced or already \
         applied, its receivers have restarted, or a member was removed. Make a new request"
    )]
    NotRunning(CeremonyId),
    /// A member would be left without the new locked SMK.
    #[error(
        "{0} takes no part in the ceremony, and would lack the new locked SMK. Make a new request while it is running \
         and reachable, or leave it out with --without {0}: it then needs its own ceremony"
    )]
    LeftOut(MemberId),
    /// No member would serve.
    #[error("no member in sync takes part in the ceremony: make a new request with one")]
    NoneInSync,
    /// The keys would be usable nowhere.
    #[error(
        "{0} is the last member whose token has the locked SMK: first give it to another with 'keyraft ceremony request'"
    )]
    LastHolder(MemberId),
    /// No receiver has the name.
    #[error("no member named '{0}' takes part in the ceremony: see 'keyraft member list'")]
    NoSuchName(String),
}
