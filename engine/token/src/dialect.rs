//! The form in which a token wants its calls. Vendors contradict each other, so all other code writes standard
//! templates, and the dialect alone turns them into what this token accepts. Nothing here calls a token.

use keyraft_core::domain::{AttributeType as A, pkcs11_names};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// The hash of RSA-OAEP for keyraft's own keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OaepHash {
    /// Preferred, because SoftHSM has no other. The security of OAEP does not depend on collision resistance.
    #[default]
    Sha1,
    /// For tokens that forbid SHA-1.
    Sha256,
}

/// One deviation from the standard form of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Adaptation {
    /// CKA_VALUE_LEN is sent when a secret is unwrapped.
    ValueLen,
    /// Public keys have CKA_PRIVATE=true.
    PrivatePublicKeys,
    /// Public keys have CKA_PRIVATE=false.
    OpenPublicKeys,
    /// Points are sent without the DER OCTET STRING around them.
    RawPoints,
    /// Ed25519 is named by the string "edwards25519".
    Ed25519Name,
    /// Ed25519 is named by the OID 1.3.6.1.4.1.11591.15.1.
    Ed25519LegacyOid,
    /// Private EC keys get CKA_NSS_DB.
    NssDb,
    /// No two objects have the same CKA_ID.
    UniqueIds,
    /// Keys are always sensitive.
    SensitiveOnly,
    /// A key is unwrapped as a session object, then protected, then copied.
    ProtectAndCopy,
    /// A key whose value is known is wrapped and unwrapped instead of created.
    ImportByUnwrapping,
    /// This attribute is not sent. The token's default for it is read back.
    Omit(A),
}

const NAMES: [(Adaptation, &str); 11] = [
    (Adaptation::ValueLen, "value-len"),
    (Adaptation::PrivatePublicKeys, "private-public-keys"),
    (Adaptation::OpenPublicKeys, "open-public-keys"),
    (Adaptation::RawPoints, "raw-points"),
    (Adaptation::Ed25519Name, "ed25519-name"),
    (Adaptation::Ed25519LegacyOid, "ed25519-legacy-oid"),
    (Adaptation::NssDb, "nss-db"),
    (Adaptation::UniqueIds, "unique-ids"),
    (Adaptation::SensitiveOnly, "sensitive-only"),
    (Adaptation::ProtectAndCopy, "protect-and-copy"),
    (Adaptation::ImportByUnwrapping, "import-by-unwrapping"),
];

/// The attributes that a template can do without.
const OPTIONAL: [A; 14] = [
    A::SIGN_RECOVER,
    A::VERIFY_RECOVER,
    A::COPYABLE,
    A::UNWRAP_TEMPLATE,
    A::MODIFIABLE,
    A::DERIVE,
    A::WRAP,
    A::UNWRAP,
    A::ENCRYPT,
    A::DECRYPT,
    A::SIGN,
    A::VERIFY,
    A::SENSITIVE,
    A::EXTRACTABLE,
];

impl Adaptation {
    /// All that exist.
    pub fn all() -> impl Iterator<Item = Self> {
        NAMES.into_iter().map(|(adaptation, _)| adaptation).chain(OPTIONAL.map(Self::Omit))
    }
}

impl fmt::Display for Adaptation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Omit(attribute) => write!(f, "omit:{}", pkcs11_names::attribute(attribute.0)),
            _ => NAMES.iter().filter(|(named, _)| named == self).try_for_each(|(_, name)| f.write_str(name)),
        }
    }
}

impl FromStr for Adaptation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::all().find(|known| known.to_string() == text).ok_or_else(|| {
            let known: Vec<_> = Self::all().map(|known| known.to_string()).collect();
            format!("{text:?} is not one of {}", known.join(", "))
        })
    }
}

/// The parts of the dialect that the configuration decides instead of the probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DialectOverrides {
    /// The number (CKM_) of RFC 5649. It has to give the known answers too.
    pub wrap_mechanism: Option<u64>,
    /// The hash of RSA-OAEP.
    pub oaep_hash: Option<OaepHash>,
    /// Applied to every call that they concern.
    pub always: BTreeSet<Adaptation>,
    /// Never tried.
    pub never: BTreeSet<Adaptation>,
}
