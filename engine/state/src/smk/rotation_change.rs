//! The commands of a rotation.

use crate::RecoveryChange;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    CloningKey, ContentKey, Envelope, Generation, MemberId, Recipient, RecoveryCopy, RotationReason,
    UseCounts,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A step of a rotation. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum RotationChange {
    /// Makes the next generation the current one.
    #[display("Install {} ({})", _0.smk.generation, _0.reason)]
    Install(Box<Installation>),
    /// Adds the copy for a member whose keys were unknown at the installation.
    #[display("Deliver {generation} to {member}")]
    Deliver { member: MemberId, generation: Generation, copy: Box<MemberCopy> },
    /// A member has a generation in its token and on its disk.
    #[display("Confirm {generation} by {member}")]
    Confirm {
        member: MemberId,
        generation: Generation,
        /// Its keys for the next one.
        recipient: Recipient,
    },
    /// Replaces envelopes by those of the same versions under the current generation.
    #[display("Rewrap {}", _0.len())]
    Rewrap(Vec<(ContentKey, Envelope)>),
    /// Removes a generation that nothing needs any more.
    #[display("Retire {_0}")]
    Retire(Generation),
    /// Starts the schedule of a group that has never rotated.
    #[display("StartSchedule")]
    StartSchedule(UnixMillis),
    /// Names other recovery keys. No other entry does.
    #[display("SetRecoveryKeys")]
    SetRecoveryKeys(Box<RecoveryChange>),
    /// Adds the encryptions that a member has counted.
    #[display("CountUses")]
    CountUses(UseCounts),
}

/// A new generation. Nothing in it is encrypted under an older one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    pub smk: Smk,
    /// A copy for each member whose keys are known.
    pub copies: BTreeMap<MemberId, MemberCopy>,
    /// The primary's time.
    pub at: UnixMillis,
    pub reason: RotationReason,
}

/// A generation of the SMK in the replicated state.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Smk {
    pub generation: Generation,
    /// The SMK wrapped by itself (RFC 5649, 40 bytes). It is unwrapped during admission and is never an
    /// application's object.
    pub self_blob: Vec<u8>,
    /// SMK and envelope key, encrypted to each offline recovery key.
    pub recovery: Vec<RecoveryCopy>,
    /// Set in a group that replicates by cloning. There is no SMK then, and all its wrapped forms are empty.
    pub cloning: Option<ClonedFor>,
}

impl Smk {
    /// The public keys that it is encrypted to. SubjectPublicKeyInfo, DER.
    pub fn recovery_keys(&self) -> Vec<Vec<u8>> {
        self.recovery.iter().map(|copy| copy.recipient.clone()).collect()
    }

    /// Its copy for one of them.
    pub fn copy_for(&self, recovery_key: &[u8]) -> Option<&RecoveryCopy> {
        self.recovery.iter().find(|copy| copy.recipient == recovery_key)
    }
}

impl fmt::Debug for Smk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Smk({})", self.generation)
    }
}

/// The tokens that all keys of a generation are cloned for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClonedFor {
    /// Their cloning keys.
    pub tokens: Vec<CloningKey>,
    /// A MAC of these and of the recovery keys, under the generation's envelope key.
    pub tag: [u8; 32],
}

/// A generation, encrypted to the token of one member (RSA-OAEP).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberCopy {
    /// Identifies the keys that it is encrypted to: see [`Recipient::tag`].
    pub recipient_tag: [u8; 32],
    /// The SMK, wrapped for the transport key.
    pub smk: Vec<u8>,
    /// The envelope key, encrypted to the unlock key.
    pub envelope_key: Vec<u8>,
    /// A MAC under a generation that the member already has.
    pub tag: [u8; 32],
}

impl fmt::Debug for MemberCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemberCopy(..)")
    }
}
