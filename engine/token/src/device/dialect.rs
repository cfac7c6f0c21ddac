//! The form in which a token wants its calls. Vendors contradict each other, so all other code writes standard
//! templates, and the dialect alone turns them into what this token accepts. Nothing here calls a token.
//!
//! An adaptation can omit even CKA_SENSITIVE. That is safe only because `session` reads the protection of every key
//! back.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use cryptoki_sys::{
    CKG_MGF1_SHA1, CKG_MGF1_SHA256, CKK_EC, CKK_EC_EDWARDS, CKK_EC_MONTGOMERY, CKM_AES_KEY_WRAP_KWP,
    CKM_AES_KEY_WRAP_PAD, CKM_EC_EDWARDS_KEY_PAIR_GEN, CKM_EC_MONTGOMERY_KEY_PAIR_GEN, CKM_RSA_PKCS_OAEP,
    CKM_SHA_1, CKM_SHA256, CKO_PUBLIC_KEY,
};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, KeyAlgorithm, Mechanism, Parameters, pkcs11_names,
};
use keyraft_core::key_encoding::octet_string;
use spki::der::asn1::{OctetStringRef, PrintableStringRef};
use spki::der::{Decode, Encode};

use super::tag::PUBLIC_SUFFIX;
use super::template::Template;

/// The hash of RSA-OAEP for keyraft's own keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OaepHash {
    /// Preferred, because SoftHSM has no other. The security of OAEP does not depend on collision resistance.
    #[default]
    Sha1,
    /// For tokens that forbid SHA-1.
    Sha256,
}

/// One deviation from the standard form of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Adaptation {
    /// CKA_VALUE_LEN is sent when a secret is unwrapped.
    ValueLen,
    /// Public keys have CKA_PRIVATE=true.
    PrivatePublicKeys,
    /// Public keys have CKA_PRIVATE=false.
    OpenPublicKeys,
    /// Points are sent without the DER OCTET STRING around them.
    RawPoints,
    /// Points for ECDH are sent with it.
    DerPoints,
    /// Ed25519 is named by the string "edwards25519", and Ed448, X25519 and X448 likewise.
    Ed25519Name,
    /// Ed25519 is named by the OID 1.3.6.1.4.1.11591.15.1.
    Ed25519LegacyOid,
    /// Private EC keys get CKA_NSS_DB.
    NssDb,
    /// An imported EC key is wrapped again as a generic secret that holds its PKCS#8, because the token would drop the
    /// leading zeros of the scalar.
    EcAsSecret,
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
    /// X25519 and X448 keys have the type and the generator of Edwards keys, as in SoftHSM.
    MontgomeryAsEdwards,
}

/// The attributes that a template can do without, those that tokens refuse most often first.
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

/// The parts of the dialect that the configuration decides instead of the probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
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

/// The ways in which a token creates an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Creation {
    Generate,
    Create,
    Unwrap,
    UnwrapByOaep,
    /// Also encapsulation.
    Derive,
}

/// The calls for which an adaptation holds: vendors have other rules for each function and key type.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Scope {
    pub creation: Creation,
    /// CKO_, of the private half for a pair.
    class: u64,
    /// CKK_. None for all types of the class.
    key_type: Option<u64>,
}

impl Scope {
    pub fn of(creation: Creation, template: &Template) -> Self {
        let class = template.get_number(A::CLASS).unwrap_or_default();
        Self { creation, class, key_type: template.get_number(A::KEY_TYPE) }
    }

    pub fn is_unwrap(self) -> bool {
        matches!(self.creation, Creation::Unwrap | Creation::UnwrapByOaep)
    }
}

/// The adaptations of one call.
pub(crate) type Form = BTreeSet<Adaptation>;

/// What a token wants.
#[derive(Clone)]
pub(crate) struct Dialect {
    /// The number (CKM_) of RFC 5649.
    pub wrap_mechanism: u64,
    pub oaep_hash: OaepHash,
    /// Under None, those for every call.
    forms: BTreeMap<Option<Scope>, Form>,
    never: Form,
}

impl Dialect {
    /// The standard, except for what is configured.
    pub fn new(overrides: &DialectOverrides) -> Self {
        Self {
            wrap_mechanism: overrides.wrap_mechanism.unwrap_or(CKM_AES_KEY_WRAP_KWP),
            oaep_hash: overrides.oaep_hash.unwrap_or_default(),
            forms: [(None, overrides.always.clone())].into(),
            never: overrides.never.clone(),
        }
    }

    pub fn form(&self, scope: Scope) -> Form {
        let scopes = [None, Some(Scope { key_type: None, ..scope }), Some(scope)];
        scopes.iter().filter_map(|scope| self.forms.get(scope)).flatten().copied().collect()
    }

    /// True if any call is adapted in this way.
    pub fn has(&self, adaptation: Adaptation) -> bool {
        self.forms.values().any(|form| form.contains(&adaptation))
    }

    /// True if any kind of key is unwrapped without this attribute.
    pub fn unwraps_without(&self, attribute: A) -> bool {
        let mut forms = self.forms.iter().filter(|(scope, _)| scope.is_none_or(Scope::is_unwrap));
        forms.any(|(_, form)| form.contains(&Adaptation::Omit(attribute)))
    }

    pub fn allows(&self, adaptation: Adaptation) -> bool {
        !self.never.contains(&adaptation)
    }

    /// Adapts the calls of a scope, or all calls, unless the configuration forbids it.
    pub fn learn(&mut self, scope: Option<Scope>, adaptation: Adaptation) {
        // These are policies for a whole class, and testing them with RSA would need another key generation.
        let is_policy = matches!(adaptation, Adaptation::SensitiveOnly | Adaptation::ImportByUnwrapping);
        let scope = scope.map(|scope| Scope { key_type: scope.key_type.filter(|_| !is_policy), ..scope });
        // A token that ignores one template is trusted with none.
        let scope = scope.filter(|_| adaptation != Adaptation::ProtectAndCopy);
        if self.allows(adaptation) {
            self.forms.entry(scope).or_default().insert(adaptation);
        }
    }
}

impl OaepHash {
    pub(crate) fn mechanism(self) -> Mechanism {
        let (hash, mgf) = match self {
            Self::Sha1 => (CKM_SHA_1, CKG_MGF1_SHA1),
            Self::Sha256 => (CKM_SHA256, CKG_MGF1_SHA256),
        };
        Mechanism { number: CKM_RSA_PKCS_OAEP, parameters: Parameters::Oaep { hash, mgf, label: Vec::new() } }
    }

    /// Tries this hash and then the other one, because a ciphertext does not say which one its sender had.
    pub(crate) fn or_other<T, E>(self, attempt: impl Fn(Self) -> Result<T, E>) -> Result<T, E> {
        let other = if self == Self::Sha1 { Self::Sha256 } else { Self::Sha1 };
        attempt(self).or_else(|error| attempt(other).map_err(|_| error))
    }
}

/// A template as a token with this form accepts it.
pub(crate) fn adapt_template(form: &Form, scope: Scope, template: &Template) -> Template {
    const CKA_NSS_DB: A = A(0xD5A0_DB00);
    let (class, key_type) = (template.get_number(A::CLASS), template.get_number(A::KEY_TYPE));
    let is_public = class == Some(CKO_PUBLIC_KEY);
    let curve = || template.get_bytes(A::EC_PARAMS).and_then(KeyAlgorithm::of_ec_params);
    let is_imported_ec = !is_public && key_type == Some(CKK_EC) && scope.creation != Creation::Generate;
    let bytes = |attribute, value: &[u8]| Some((attribute, V::Bytes(value.to_vec())));
    form.iter().fold(template.clone(), |adapted, adaptation| {
        let change = match *adaptation {
            Adaptation::Omit(attribute) if !template.required.contains(&attribute) => {
                return adapted.without(attribute);
            }
            Adaptation::ValueLen if scope.is_unwrap() => {
                template.length.map(|n| (A::VALUE_LEN, V::Number(n)))
            }
            Adaptation::PrivatePublicKeys if is_public => Some((A::PRIVATE, V::Bool(true))),
            Adaptation::OpenPublicKeys if is_public => Some((A::PRIVATE, V::Bool(false))),
            Adaptation::RawPoints => {
                template.get_bytes(A::EC_POINT).and_then(|point| bytes(A::EC_POINT, raw_point(point)))
            }
            Adaptation::MontgomeryAsEdwards if key_type == Some(CKK_EC_MONTGOMERY) => {
                Some((A::KEY_TYPE, V::Number(CKK_EC_EDWARDS)))
            }
            Adaptation::Ed25519Name => curve().filter(|key| key.is_rfc8410()).and_then(|key| {
                bytes(A::EC_PARAMS, &PrintableStringRef::new(key.curve_names().last()?).ok()?.to_der().ok()?)
            }),
            Adaptation::Ed25519LegacyOid if curve() == Some(KeyAlgorithm::Ed25519) => {
                bytes(A::EC_PARAMS, b"\x06\x09\x2B\x06\x01\x04\x01\xDA\x47\x0F\x01")
            }
            // Any value does for a key that is only used. A wrapped key has it as its public key.
            Adaptation::NssDb if is_imported_ec => {
                bytes(CKA_NSS_DB, template.point.as_deref().unwrap_or(&[0]))
            }
            Adaptation::UniqueIds if is_public => template
                .get_bytes(A::ID)
                .and_then(|id| bytes(A::ID, &[id, PUBLIC_SUFFIX.as_bytes()].concat())),
            Adaptation::SensitiveOnly if template.is_readable() => Some((A::SENSITIVE, V::Bool(true))),
            _ => None,
        };
        change.into_iter().fold(adapted, |adapted, (attribute, value)| adapted.set(attribute, value))
    })
}

/// The same for a mechanism.
pub(crate) fn adapt_mechanism(form: &Form, mechanism: &Mechanism) -> Mechanism {
    let mut adapted = mechanism.clone();
    let as_edwards = form.contains(&Adaptation::MontgomeryAsEdwards);
    if as_edwards && adapted.number == CKM_EC_MONTGOMERY_KEY_PAIR_GEN {
        adapted.number = CKM_EC_EDWARDS_KEY_PAIR_GEN;
    }
    if let Parameters::Ecdh { public, .. } = &mut adapted.parameters {
        let raw = raw_point(public);
        // SoftHSM takes some raw points of X448 and brainpoolP512r1 for DER.
        *public = match raw.len() {
            56 if as_edwards => octet_string(raw),
            32 | 56 => raw.to_vec(),
            _ if form.contains(&Adaptation::RawPoints) => raw.to_vec(),
            length if length == 129 || form.contains(&Adaptation::DerPoints) => octet_string(raw),
            _ => public.clone(),
        };
    }
    adapted
}

/// Both forms begin with the byte 4, so only the length tells them apart.
fn raw_point(point: &[u8]) -> &[u8] {
    let is_point =
        |bytes: &&[u8]| KeyAlgorithm::supported().any(|key| key.point_bytes() == Some(bytes.len()));
    <&OctetStringRef>::from_der(point).ok().map(OctetStringRef::as_bytes).filter(is_point).unwrap_or(point)
}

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

// What is tried, and in which order, to find the dialect of a token.

/// The numbers that may mean RFC 5649 on a token. Those of vendors collide, so each is tried only on its own.
pub(crate) fn wrap_mechanisms(manufacturer: &str) -> Vec<u64> {
    const VENDORS: [(&[&str], u64); 2] = [
        (&["safenet", "gemalto", "thales"], 0x8000_0171),
        (&["amazon", "aws", "cavium", "marvell"], 0x8000_216F),
    ];
    let manufacturer = manufacturer.to_lowercase();
    let own = VENDORS.into_iter().filter(|(names, _)| names.iter().any(|name| manufacturer.contains(name)));
    [CKM_AES_KEY_WRAP_KWP, CKM_AES_KEY_WRAP_PAD].into_iter().chain(own.map(|(_, number)| number)).collect()
}

/// The fewest of `candidates` with which a call works. Likely omissions are tried first, because a refusal is fast
/// while a success may generate an RSA key. Each one is then tested for being needed, so that a brief error of the
/// device teaches nothing.
pub(crate) fn search(candidates: &[Adaptation], works: impl Fn(&Form) -> bool) -> Option<Form> {
    let (omissions, others): (Vec<_>, Vec<_>) =
        candidates.iter().partition(|candidate| matches!(candidate, Adaptation::Omit(_)));
    let combine = |(omitted, bits): (usize, usize)| -> Form {
        let chosen = others.iter().enumerate().filter(|(bit, _)| bits >> bit & 1 == 1);
        chosen.map(|(_, other)| other).chain(&omissions[..omitted]).copied().collect()
    };
    let all =
        (0..=omissions.len()).flat_map(|omitted| (0..1 << others.len()).map(move |bits| (omitted, bits)));
    let mut form = all.skip(1).map(combine).find(&works)?;
    for adaptation in form.clone() {
        form.remove(&adaptation);
        if !works(&form) && !works(&form) {
            form.insert(adaptation);
        }
    }
    Some(form)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::Adaptation::{Omit, RawPoints, ValueLen};
    use super::*;

    #[test]
    fn raw_point_that_looks_like_der_is_kept() {
        let point = [&[4, 63][..], &[7; 63]].concat();
        assert_eq!(raw_point(&point), point);
        assert_eq!(raw_point(&octet_string(&point)), point);
    }

    #[test]
    fn search_keeps_only_what_is_needed() {
        let candidates = [ValueLen, RawPoints, Omit(A::COPYABLE), Omit(A::MODIFIABLE), Omit(A::WRAP)];
        let needed = Form::from([RawPoints, Omit(A::COPYABLE), Omit(A::WRAP)]);
        let found = search(&candidates, |form| form.is_superset(&needed) && !form.contains(&ValueLen));
        assert_eq!(found, Some(needed));
        assert_eq!(search(&candidates, |_| false), None);
        for failures in 0..15 {
            let calls = Cell::new(0);
            let found = search(&candidates, |_| calls.replace(calls.get() + 1) >= failures);
            assert_eq!(found, Some(Form::new()), "after an outage of {failures} calls");
        }
    }

    #[test]
    fn numbers_of_vendors_are_tried_only_on_their_tokens() {
        assert_eq!(wrap_mechanisms("SoftHSM project"), [0x210B, 0x210A]);
        assert_eq!(wrap_mechanisms("Safenet, Inc."), [0x210B, 0x210A, 0x8000_0171]);
        assert_eq!(wrap_mechanisms("Marvell Semiconductors, Inc."), [0x210B, 0x210A, 0x8000_216F]);
    }
}
