//! The locked SMK, which unwraps only keys that cannot leave their token (decision 27).

use super::Fingerprint;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Names a locked SMK. It is not a counter, because a restore would use a number twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{:032x}", u128::from_be_bytes(*_0))]
pub struct LockedSmkId(pub [u8; 16]);

/// All that exists of a locked SMK outside of tokens.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockedSmk {
    /// A discarded AES-256 key, wrapped under it (RFC 5649). Only the right SMK unwraps that.
    pub check: Vec<u8>,
    /// The SMK, wrapped for the recovery key (RSA-OAEP).
    pub recovery: Vec<u8>,
}

impl LockedSmk {
    /// The fingerprint that operators compare.
    pub fn id(&self) -> LockedSmkId {
        let length = (self.check.len() as u64).to_be_bytes();
        let Fingerprint(hash) = Fingerprint::of(&[&length[..], &self.check, &self.recovery].concat());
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

#[cfg(test)]
mod tests {
    #[test]
    fn name_in_advice_is_one_argument() {
        let arguments = ["berlin-2", "b 2; touch ran", "it's $HOME", "--help"]
            .map(|name| super::accept_command(name).replace("keyraft token accept ", ""));
        assert_eq!(arguments, ["berlin-2", "'b 2; touch ran'", r"'it'\''s $HOME'", "-- --help"]);
    }
}
