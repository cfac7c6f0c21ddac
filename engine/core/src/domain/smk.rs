//! The SMK as requests and the replicated state know it: its rotation, its lock, and the ceremonies of a locked group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::cloning::CloningKey;
use super::{Fingerprint, MemberId};
use crate::hash::sha256;

// Facts about the rotation of the SMK that requests and the replicated state share.

/// Why a generation was installed. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum RotationReason {
    /// An operator asked for it.
    #[display("requested")]
    Requested,
    /// The interval of the option `smk_rotation` had passed, or the envelope key had encrypted as much as it may.
    #[display("scheduled")]
    Scheduled,
    /// A former member knows the generation before it.
    #[display("member removed")]
    MemberRemoved,
    /// The group replicates by cloning, and a member has a token that the keys are not cloned for.
    #[display("new token")]
    NewToken,
}

/// The public keys of a member's token, to which new generations are encrypted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipient {
    /// Unwraps the SMK. SubjectPublicKeyInfo, DER.
    pub transport_key: Vec<u8>,
    /// Decrypts the envelope key. SubjectPublicKeyInfo, DER.
    pub unlock_key: Vec<u8>,
    /// Receives cloned keys. None in a group with an SMK.
    pub cloning_key: Option<CloningKey>,
    /// A MAC of the member's id and its keys, under the generation that the member has confirmed.
    pub tag: [u8; 32],
}

/// The time between scheduled rotations, seconds. 0 means that there is no schedule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotationInterval(pub u32);

/// Minutes are left out, because `3m` could be read as months.
const UNITS: [(char, u32); 3] = [('d', 86_400), ('h', 3_600), ('s', 1)];

impl RotationInterval {
    /// Reads `off`, or a number with a unit, such as `90d`.
    pub fn parse(text: &str) -> Option<Self> {
        if text == "off" {
            return Some(Self(0));
        }
        // A bare 90 is more likely meant as days than as seconds.
        text.parse::<u64>().err()?;
        crate::duration::parse_seconds::<u32>(text.trim_start_matches('+'))
            .filter(|seconds| *seconds > 0)
            .map(Self)
    }

    /// The interval in milliseconds. None without a schedule.
    pub fn millis(self) -> Option<u64> {
        (self.0 > 0).then(|| u64::from(self.0) * 1000)
    }
}

impl fmt::Display for RotationInterval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match UNITS.into_iter().find(|(_, seconds)| self.0 > 0 && self.0.is_multiple_of(*seconds)) {
            Some((unit, seconds)) => write!(f, "{}{unit}", self.0 / seconds),
            None => f.write_str("off"),
        }
    }
}

// The locked SMK, which unwraps only keys that cannot leave their token.

/// Names a locked SMK. It is not a counter, because a restore would use a number twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{:032x}", u128::from_be_bytes(*_0))]
pub struct LockedSmkId(pub [u8; 16]);

/// All that exists of a locked SMK outside of tokens.
#[derive(Clone, PartialEq, Eq)]
pub struct LockedSmk {
    /// A discarded AES-256 key, wrapped under it (RFC 5649). Only the right SMK unwraps that.
    pub check: Vec<u8>,
    /// The SMK, wrapped (RSA-OAEP) for the first recovery key of its time.
    pub recovery: Vec<u8>,
    /// The same for the second one, with that key's fingerprint.
    pub second: Option<(Fingerprint, Vec<u8>)>,
    /// The same for the group's recovery keys, if these have changed since. Its id does not cover them, so they only
    /// serve to get keys from under an SMK that was replaced.
    pub later: BTreeMap<Fingerprint, Vec<u8>>,
}

impl LockedSmk {
    /// An SMK for one recovery key.
    pub fn new(check: Vec<u8>, recovery: Vec<u8>) -> Self {
        Self { check, recovery, second: None, later: BTreeMap::new() }
    }

    /// The SMK wrapped for this recovery key, if it is one of the group's.
    pub fn wrapped_for(&self, recovery_key: &[u8]) -> &[u8] {
        let key = Fingerprint::of(recovery_key);
        let second = self.second.as_ref().filter(|(of, _)| *of == key).map(|(_, wrapped)| wrapped);
        self.later.get(&key).or(second).unwrap_or(&self.recovery)
    }

    /// All wrapped keys in it.
    pub fn parts(&self) -> impl Iterator<Item = &Vec<u8>> {
        let second = self.second.iter().map(|(_, wrapped)| wrapped);
        [&self.check, &self.recovery].into_iter().chain(second).chain(self.later.values())
    }

    /// The fingerprint that operators compare.
    pub fn id(&self) -> LockedSmkId {
        let length = (self.check.len() as u64).to_be_bytes();
        let Fingerprint(mut hash) = Fingerprint::of(&[&length[..], &self.check, &self.recovery].concat());
        if let Some((key, wrapped)) = &self.second {
            hash = Fingerprint::of(&[&hash[..], &key.0, wrapped].concat()).0;
        }
        LockedSmkId(std::array::from_fn(|at| hash[at]))
    }
}

impl fmt::Debug for LockedSmk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LockedSmk({})", self.id())
    }
}

/// How the holder of a token's PIN gets a key from under a locked SMK. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
pub enum WayOut {
    /// The embedded token.
    #[display("it keeps its keys in the host's memory")]
    HostMemory,
    /// C_UnwrapKey does not enforce CKA_UNWRAP_TEMPLATE.
    #[display("it unwraps keys with weaker attributes than the SMK demands")]
    OtherAttributes,
    /// C_UnwrapKey with another class, key type or curve.
    #[display("it unwraps a key as a weaker type")]
    OtherType,
    /// C_UnwrapKey with CKA_VALUE_LEN.
    #[display("it unwraps a part of a key")]
    OtherLength,
    /// The SMK works with more than AES key wrap.
    #[display("it lets the SMK decrypt, or use other mechanisms than AES key wrap")]
    OtherMechanism,
    /// C_CopyObject.
    #[display("it copies a key with weaker attributes")]
    Copy,
    /// C_SetAttributeValue.
    #[display("it lets a key's protection be changed")]
    ChangedAttributes,
    /// C_DeriveKey.
    #[display("it derives from a key that may not derive")]
    Derivation,
    /// C_WrapKey.
    #[display("it wraps a key that is not extractable")]
    Wrapping,
    /// C_GetAttributeValue.
    #[display("it returns the value of a sensitive key")]
    Reading,
}

/// The command that accepts the token of the member with this name, which that member has chosen.
pub fn accept_command(name: &str) -> String {
    let end_of_options = if name.starts_with('-') { "-- " } else { "" };
    format!("keyraft token accept {end_of_options}{}", crate::escape::shell_word(name))
}

// Facts about the ceremonies of a locked group that requests and the replicated state share.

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_need_a_unit_and_round_trip() {
        for (text, seconds) in [("off", 0), ("90d", 7_776_000), ("36h", 129_600), ("5s", 5)] {
            assert_eq!(RotationInterval::parse(text), Some(RotationInterval(seconds)));
            assert_eq!(RotationInterval(seconds).to_string(), text);
        }
        for text in ["", "90", "0d", "-1d", "3ms", "d", "99999d"] {
            assert_eq!(RotationInterval::parse(text), None, "{text}");
        }
    }

    #[test]
    fn name_in_advice_is_one_argument() {
        let arguments = ["berlin-2", "b 2; touch ran", "it's $HOME", "--help"]
            .map(|name| super::accept_command(name).replace("keyraft token accept ", ""));
        assert_eq!(arguments, ["berlin-2", "'b 2; touch ran'", r#""it's "'$HOME'"#, "-- --help"]);
    }
}
