//! The mechanism of a command: the named one, or the default for the key.

use crate::exit::{CommandError, Result};
use keyraft_client::objects::{NamedMechanism, Purpose, ecdsa};
use keyraft_core::domain::KeyAlgorithm;

/// The default mechanism for a key. An error if it does not have the purpose.
pub fn default_for(algorithm: Option<KeyAlgorithm>, purpose: Purpose) -> Result<NamedMechanism> {
    algorithm.and_then(|algorithm| NamedMechanism::default_for(algorithm, purpose)).ok_or_else(|| {
        let kind = algorithm.map_or("an object that is not a key".into(), |k| format!("a key of type {k}"));
        let verb = if purpose == Purpose::Sign { "sign" } else { "encrypt" };
        let remedy = match algorithm {
            Some(KeyAlgorithm::MlKem(_)) => "use another key, or 'keyraft key encapsulate'",
            _ => "use another key, or a --mechanism that suits it",
        };
        CommandError::usage(format!("{kind} cannot {verb}"), remedy)
    })
}

/// An error if a mechanism has another purpose.
pub fn check_purpose(named: NamedMechanism, purpose: Purpose) -> Result<NamedMechanism> {
    if named.purpose() == purpose {
        return Ok(named);
    }
    let alternatives = NamedMechanism::ALL.iter().filter(|m| m.purpose() == purpose).map(|m| m.name());
    let what = format!("{} cannot be used with this command", named.name());
    Err(CommandError::usage(what, format!("use one of {}", alternatives.collect::<Vec<_>>().join(", "))))
}

/// Converts an ECDSA signature from DER to the format of PKCS#11.
pub fn signature_from_der(signature: &[u8], algorithm: Option<KeyAlgorithm>) -> Result<Vec<u8>> {
    let Some(KeyAlgorithm::Ec(curve)) = algorithm else {
        return Err(CommandError::usage("the key is not an EC key", "use a --mechanism that suits the key"));
    };
    ecdsa::from_der(signature, curve).ok_or_else(|| {
        CommandError::usage("the signature is not DER, or not of this curve", "use --format raw for r || s")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mechanism_must_fit_the_key_and_the_command() {
        assert_eq!(check_purpose(NamedMechanism::Eddsa, Purpose::Sign), Ok(NamedMechanism::Eddsa));
        assert!(check_purpose(NamedMechanism::Eddsa, Purpose::Encrypt).is_err());
        assert!(default_for(None, Purpose::Sign).is_err());
        assert!(default_for(Some(KeyAlgorithm::Ed25519), Purpose::Encrypt).is_err());
    }
}
