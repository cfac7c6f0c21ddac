//! The names of adaptations in the configuration and in reports.

use super::{Adaptation, Dialect, Form, OPTIONAL};
use keyraft_core::domain::pkcs11_names;
use std::fmt;
use std::str::FromStr;

const NAMES: [(Adaptation, &str); 14] = [
    (Adaptation::ValueLen, "value-len"),
    (Adaptation::PrivatePublicKeys, "private-public-keys"),
    (Adaptation::OpenPublicKeys, "open-public-keys"),
    (Adaptation::RawPoints, "raw-points"),
    (Adaptation::DerPoints, "der-points"),
    (Adaptation::Ed25519Name, "ed25519-name"),
    (Adaptation::Ed25519LegacyOid, "ed25519-legacy-oid"),
    (Adaptation::NssDb, "nss-db"),
    (Adaptation::EcAsSecret, "ec-as-secret"),
    (Adaptation::UniqueIds, "unique-ids"),
    (Adaptation::SensitiveOnly, "sensitive-only"),
    (Adaptation::ProtectAndCopy, "protect-and-copy"),
    (Adaptation::ImportByUnwrapping, "import-by-unwrapping"),
    (Adaptation::MontgomeryAsEdwards, "montgomery-as-edwards"),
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

impl Dialect {
    /// The adaptations of all calls, in the words of the configuration.
    pub fn names(&self) -> Vec<String> {
        let all: Form = self.forms.values().flatten().copied().collect();
        all.iter().map(ToString::to_string).collect()
    }
}
