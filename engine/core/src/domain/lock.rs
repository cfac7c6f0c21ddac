//! The locked SMK, which unwraps only keys that cannot leave their token.

use super::Fingerprint;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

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

#[cfg(test)]
mod tests {
    #[test]
    fn name_in_advice_is_one_argument() {
        let arguments = ["berlin-2", "b 2; touch ran", "it's $HOME", "--help"]
            .map(|name| super::accept_command(name).replace("keyraft token accept ", ""));
        assert_eq!(arguments, ["berlin-2", "'b 2; touch ran'", r#""it's "'$HOME'"#, "-- --help"]);
    }
}
