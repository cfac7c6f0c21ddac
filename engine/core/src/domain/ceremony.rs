//! Facts about the ceremonies of a locked group that requests and the replicated state share.

use super::{Fingerprint, LockedSmkId, MemberId, WayOut};
use crate::hash::sha256;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Names a ceremony. It is random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{:016x}", u64::from_be_bytes(*_0))]
pub struct CeremonyId(pub [u8; 8]);

/// What a ceremony does. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum CeremonyPurpose {
    /// Gives the locked SMKs to the members that lack one.
    #[display("deliver")]
    Deliver,
    /// Gives an ordinary group its first locked SMK.
    #[display("lock")]
    Lock,
    /// Moves all keys to a new locked SMK.
    #[display("rotate")]
    Rotate,
    /// Gives the primary's token keys of another, locked group. It has its own files.
    #[display("copy")]
    Copy,
}

impl CeremonyPurpose {
    /// True if the answer brings a new locked SMK.
    pub fn creates_smk(self) -> bool {
        matches!(self, Self::Lock | Self::Rotate)
    }

    /// True if the receivers can take keys from under the old locked SMKs while the ceremony runs.
    pub fn opens_smks(self) -> bool {
        self == Self::Rotate
    }
}

/// A member that receives locked SMKs in a ceremony.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receiver {
    pub member: MemberId,
    pub name: String,
    /// The one-time transport key in its token. SubjectPublicKeyInfo, DER.
    pub transport_key: Vec<u8>,
    /// True if its token unwraps by RSA-OAEP with SHA-256 instead of SHA-1.
    pub oaep_sha256: bool,
}

impl Receiver {
    /// What the operator compares with the member's own display.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.transport_key)
    }
}

impl Fingerprint {
    /// The SHA-256 of these bytes.
    pub fn of(bytes: &[u8]) -> Self {
        Self(sha256(bytes))
    }
}

/// What a member has found in its token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenReport {
    /// Identifies the token, by its unlock key.
    pub token: Fingerprint,
    /// The ways out that it permits.
    pub ways_out: BTreeSet<WayOut>,
    /// The locked SMKs that it has.
    pub held: BTreeSet<LockedSmkId>,
    /// Those that keys of the member's own slot are wrapped under.
    pub own_slot: BTreeSet<LockedSmkId>,
}

/// The ways out of a token, as part of a sentence.
pub fn list_ways_out(ways: &BTreeSet<WayOut>) -> String {
    ways.iter().map(WayOut::to_string).collect::<Vec<_>>().join("; ")
}
