//! Facts about the rotation of the SMK that requests and the replicated state share.

use super::cloning::CloningKey;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::fmt;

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
}
