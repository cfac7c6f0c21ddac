//! Members, and the capabilities of their tokens.

use crate::domain::cloning::DomainId;
use crate::domain::ids::Fingerprint;
use crate::domain::key_types::KeyAlgorithm;
use crate::domain::mechanism::{MechanismInfo, OaepFeature};
use crate::domain::object::WrapAlgorithm;
use crate::domain::{Release, fips};
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The identity that a token reports (CK_TOKEN_INFO, without padding).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenIdentity {
    /// CK_TOKEN_INFO.manufacturerID
    pub manufacturer: String,
    /// CK_TOKEN_INFO.model
    pub model: String,
    /// CK_TOKEN_INFO.serialNumber
    pub serial: String,
    /// CK_TOKEN_INFO.label
    pub label: String,
}

/// How a member stores imported keys in its token. The order of the variants is the log format: add new ones
/// at the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Residency {
    /// As token objects. Default for a vendor's PKCS#11 library.
    #[default]
    Token,
    /// As session objects, which are imported again at each start. Default for the embedded token.
    Session,
    /// As session objects, which are imported when they are used. The least recently used one is destroyed first.
    OnDemand {
        /// The most keys in the token, including applications' session keys and public keys.
        keys: u16,
    },
}

/// The capabilities of a token, as tested at the start of its member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TokenCapabilities {
    pub identity: TokenIdentity,
    /// Wrap formats that it can both create and read. Only the embedded token lists
    /// [`WrapAlgorithm::InEnvelope`].
    pub wrap_formats: BTreeSet<WrapAlgorithm>,
    /// Key types that can be generated, wrapped, unwrapped and used. One generic secret represents all
    /// lengths that are multiples of 8 bytes.
    pub supported_key_types: BTreeSet<KeyAlgorithm>,
    /// Key types that cannot, but whose value can be read from a non-sensitive session key and imported as a
    /// sensitive key. See [`KeyAlgorithm::representative`].
    pub supported_in_memory: BTreeSet<KeyAlgorithm>,
    /// True if secrets of any length are unwrapped unchanged. SoftHSM 2.6.1 pads them to a multiple of 8
    /// bytes.
    pub exact_lengths: bool,
    /// True if the token enforces the CKA_UNWRAP_TEMPLATE of a wrapping key.
    pub unwrap_template: bool,
    /// How imported keys are stored.
    pub residency: Residency,
    /// True in FIPS mode: the token gets only approved keys and mechanisms.
    pub fips: bool,
    /// The mechanisms that it reports (C_GetMechanismList, C_GetMechanismInfo), by number. At most
    /// [`TOKEN_MECHANISMS_MAX`](crate::limits::TOKEN_MECHANISMS_MAX).
    pub mechanisms: Vec<MechanismInfo>,
    /// What it refuses in the parameter of OAEP. None for a member of a release that does not test that.
    pub refused_oaep: Option<BTreeSet<OaepFeature>>,
    /// Further `supported_key_types`, which the group gets with an upgrade. So it then knows them of a member that is
    /// joining, or that was away.
    pub upcoming_key_types: BTreeSet<KeyAlgorithm>,
    /// The same for `supported_in_memory`.
    pub upcoming_in_memory: BTreeSet<KeyAlgorithm>,
    /// What the member reports about its machine.
    pub machine_secrets: crate::domain::MachineSecrets,
}

/// Why a token does not support a key type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum UnsupportedReason {
    /// The capability test failed for this type.
    #[display("its token does not support this key type")]
    Kind,
    /// The token changes secrets whose length is not a multiple of 8 bytes.
    #[display("its token does not support secrets whose length is not a multiple of 8 bytes")]
    Length,
    /// The token does not support the group's wrap format.
    #[display("its token has no wrap format in common with the group")]
    WrapFormat,
    /// The token can only import this type by value, and the group does not allow that.
    #[display(
        "its token cannot unwrap this key type; 'keyraft option set allow_inmemory_import true' \
         lets new keys of such types pass through the members' memory instead"
    )]
    InMemoryOnly,
    /// The member is in FIPS mode, and the type or size is not approved.
    #[display("it is in FIPS mode, and this key type is not approved")]
    NotApproved,
}

impl UnsupportedReason {
    /// The reason for a key that exists, whose stored form no option changes.
    pub fn for_existing_key(self) -> String {
        match self {
            Self::InMemoryOnly => {
                "its token cannot unwrap this key type, and the key is stored wrapped".into()
            }
            other => other.to_string(),
        }
    }
}

impl TokenCapabilities {
    /// Checks whether this token supports a key type. `in_memory` tells whether keys may be imported by
    /// value.
    pub fn supports(&self, algorithm: KeyAlgorithm, in_memory: bool) -> Result<(), UnsupportedReason> {
        self.check_approved(algorithm)?;
        let reason = match self.can_unwrap(algorithm) {
            Err(reason) if self.by_value_types().any(|key| key == algorithm.representative()) => reason,
            result => return result,
        };
        match reason {
            UnsupportedReason::WrapFormat => Err(reason),
            _ if in_memory => Ok(()),
            _ => Err(UnsupportedReason::InMemoryOnly),
        }
    }

    /// True for the embedded token, whose keys are in the memory of the member's process anyway.
    pub fn is_embedded(&self) -> bool {
        self.wrap_formats.contains(&WrapAlgorithm::InEnvelope)
    }

    /// True if it lists the mechanism that generates keys of this type. For a post-quantum type, a member does so
    /// only if such a key has passed its test.
    pub fn generates(&self, algorithm: KeyAlgorithm) -> bool {
        self.mechanisms.iter().any(|info| info.number == algorithm.generator())
    }

    /// The key types that it imports only by value.
    pub fn by_value_types(&self) -> impl Iterator<Item = KeyAlgorithm> {
        self.supported_in_memory.iter().chain(&self.upcoming_in_memory).copied()
    }

    /// Refuses a key type that is not approved, if this token is in FIPS mode.
    pub fn check_approved(&self, algorithm: KeyAlgorithm) -> Result<(), UnsupportedReason> {
        if self.fips && !fips::is_approved_key(algorithm) {
            Err(UnsupportedReason::NotApproved)
        } else {
            Ok(())
        }
    }

    fn can_unwrap(&self, algorithm: KeyAlgorithm) -> Result<(), UnsupportedReason> {
        if !self.wrap_formats.contains(&WrapAlgorithm::Rfc5649) {
            return Err(UnsupportedReason::WrapFormat);
        }
        let supported = match algorithm.representative() {
            KeyAlgorithm::GenericSecret { bytes } => {
                if bytes % 8 != 0 && !self.exact_lengths {
                    return Err(UnsupportedReason::Length);
                }
                self.supported_key_types.iter().any(|k| matches!(k, KeyAlgorithm::GenericSecret { .. }))
            }
            other => self.supported_key_types.contains(&other) || self.upcoming_key_types.contains(&other),
        };
        if supported { Ok(()) } else { Err(UnsupportedReason::Kind) }
    }
}

/// The data about a member that the member itself reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    /// A name for people.
    pub name: String,
    /// The `host:port` under which other members reach it.
    pub address: String,
    /// Its cloning domains. The first is the one in its configuration.
    pub domains: Vec<DomainId>,
    /// SHA-256 of its TLS key's SubjectPublicKeyInfo.
    pub tls: Fingerprint,
    /// SubjectPublicKeyInfo (DER) of its token's transport key (RSA-3072, UNWRAP only).
    pub transport_key: Vec<u8>,
    /// The capabilities of its token.
    pub profile: TokenCapabilities,
    /// The release that it runs.
    pub release: Release,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_pass_through_memory_only_if_allowed() {
        let ed = KeyAlgorithm::Ed25519;
        let secret = |bytes| KeyAlgorithm::GenericSecret { bytes };
        let mut profile = TokenCapabilities {
            wrap_formats: [WrapAlgorithm::Rfc5649].into(),
            supported_key_types: [secret(32)].into(),
            supported_in_memory: [ed, KeyAlgorithm::ODD_SECRET].into(),
            exact_lengths: false,
            ..TokenCapabilities::default()
        };
        for (kind, without_memory, with_memory) in [
            (secret(40), Ok(()), Ok(())),
            (ed, Err(UnsupportedReason::InMemoryOnly), Ok(())),
            (secret(7), Err(UnsupportedReason::InMemoryOnly), Ok(())),
            (KeyAlgorithm::Aes { bits: 256 }, Err(UnsupportedReason::Kind), Err(UnsupportedReason::Kind)),
        ] {
            assert_eq!(
                (profile.supports(kind, false), profile.supports(kind, true)),
                (without_memory, with_memory),
                "{kind}"
            );
        }
        profile.supported_in_memory.clear();
        assert_eq!(profile.supports(secret(7), true), Err(UnsupportedReason::Length));
        profile.wrap_formats.clear();
        profile.supported_in_memory.insert(ed);
        assert_eq!(
            profile.supports(ed, true),
            Err(UnsupportedReason::WrapFormat),
            "without a common wrap format, the token cannot receive the SMK either"
        );
    }
}
