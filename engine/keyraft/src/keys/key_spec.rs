//! Descriptions of new keys.

use crate::Error;
use keyraft_client::domain::{
    AttributeType as A, AttributeValue, Attributes, Curve, KeyAlgorithm, MlDsa, MlKem, SlhDsa, has_usage,
};
use keyraft_client::objects::{NamedMechanism, ObjectRow, Purpose};
use std::str::FromStr;

/// Describes a new key. By default it is sensitive and cannot be extracted, and it may be used for everything that
/// its type supports.
///
/// ```
/// # doc_group::blocking(|group| {
/// use keyraft::KeySpec;
///
/// let named = group.generate("ec:p521".parse::<KeySpec>()?.label("web").id([1]))?;
/// assert_eq!(named.algorithm(), "ec:p521");
///
/// let root = group.generate(KeySpec::ec_p384().label("root").sign_only().protected())?;
/// assert!(root.delete().is_err());
///
/// // A program that relies on a key that cannot leave is refused one that can.
/// group.find_or_generate("export", KeySpec::aes(256).extractable())?;
/// assert!(group.find_or_generate("export", KeySpec::aes(256)).is_err());
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct KeySpec {
    pub(crate) key_type: KeyAlgorithm,
    pub(crate) attributes: Attributes,
    pub(crate) is_protected: bool,
}

/// Every key type by its name in `keyraft key create`, such as `ec:secp256k1`, `ec:brainpoolp256r1`, `ed448`, `x25519`
/// or `hmac-sha384`.
impl FromStr for KeySpec {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self, Error> {
        name.parse::<KeyAlgorithm>().map(Self::new).map_err(|unknown| Error::Refused(unknown.to_string()))
    }
}

impl KeySpec {
    fn new(key_type: KeyAlgorithm) -> Self {
        Self { key_type, attributes: Attributes::new(), is_protected: false }
    }

    /// An ECDSA key pair on the curve P-256.
    pub fn ec_p256() -> Self {
        Self::new(KeyAlgorithm::Ec(Curve::P256))
    }

    /// An ECDSA key pair on the curve P-384.
    pub fn ec_p384() -> Self {
        Self::new(KeyAlgorithm::Ec(Curve::P384))
    }

    /// An ECDSA key pair on the curve P-521.
    pub fn ec_p521() -> Self {
        Self::new(KeyAlgorithm::Ec(Curve::P521))
    }

    /// An Ed25519 key pair.
    pub fn ed25519() -> Self {
        Self::new(KeyAlgorithm::Ed25519)
    }

    /// An RSA key pair of 2048 to 8192 bits. Generating more than 4096 can take minutes, and is given five
    /// unless [`ConnectOptions::timeout`](crate::ConnectOptions::timeout) is set.
    pub fn rsa(bits: u16) -> Self {
        Self::new(KeyAlgorithm::Rsa { bits })
    }

    /// An ML-DSA-44 key pair, for post-quantum signatures (FIPS 204).
    pub fn ml_dsa_44() -> Self {
        Self::new(KeyAlgorithm::MlDsa(MlDsa::MlDsa44))
    }

    /// An ML-DSA-65 key pair, for post-quantum signatures (FIPS 204).
    pub fn ml_dsa_65() -> Self {
        Self::new(KeyAlgorithm::MlDsa(MlDsa::MlDsa65))
    }

    /// An ML-DSA-87 key pair, for post-quantum signatures (FIPS 204).
    pub fn ml_dsa_87() -> Self {
        Self::new(KeyAlgorithm::MlDsa(MlDsa::MlDsa87))
    }

    /// An ML-KEM-512 key pair, for post-quantum key encapsulation (FIPS 203).
    pub fn ml_kem_512() -> Self {
        Self::new(KeyAlgorithm::MlKem(MlKem::MlKem512))
    }

    /// An ML-KEM-768 key pair, for post-quantum key encapsulation (FIPS 203).
    pub fn ml_kem_768() -> Self {
        Self::new(KeyAlgorithm::MlKem(MlKem::MlKem768))
    }

    /// An ML-KEM-1024 key pair, for post-quantum key encapsulation (FIPS 203).
    pub fn ml_kem_1024() -> Self {
        Self::new(KeyAlgorithm::MlKem(MlKem::MlKem1024))
    }

    /// An SLH-DSA key pair, for post-quantum signatures that rely only on a hash function (FIPS 205). With a parameter
    /// set that ends in `s`, a signature can take seconds.
    pub fn slh_dsa(parameter_set: SlhDsa) -> Self {
        Self::new(KeyAlgorithm::SlhDsa(parameter_set))
    }

    /// An AES key of 128, 192 or 256 bits.
    pub fn aes(bits: u16) -> Self {
        Self::new(KeyAlgorithm::Aes { bits })
    }

    /// A secret for HMAC, of this many bytes.
    pub fn hmac(bytes: u16) -> Self {
        Self::new(KeyAlgorithm::GenericSecret { bytes })
    }

    /// Sets the label (CKA_LABEL), by which [`Group::find`](crate::Group::find) finds the key.
    #[must_use]
    pub fn label(self, label: impl Into<String>) -> Self {
        self.with(A::LABEL, AttributeValue::Bytes(label.into().into_bytes()))
    }

    /// Sets CKA_ID.
    #[must_use]
    pub fn id(self, id: impl Into<Vec<u8>>) -> Self {
        self.with(A::ID, AttributeValue::Bytes(id.into()))
    }

    /// The key also derives, for example by ECDH. In a locked group it does not by default, because such a key is not
    /// locked.
    #[must_use]
    pub fn derives(self) -> Self {
        self.with(A::DERIVE, AttributeValue::Bool(true))
    }

    /// Allows other keys to wrap this one (CKA_EXTRACTABLE).
    #[must_use]
    pub fn extractable(self) -> Self {
        self.with(A::EXTRACTABLE, AttributeValue::Bool(true))
    }

    /// Protects the new key against changes and deletion, until `keyraft key unprotect`. Only operators and members can
    /// create such a key: it is refused with [`ConnectOptions::pin`](crate::ConnectOptions::pin).
    #[must_use]
    pub fn protected(self) -> Self {
        Self { is_protected: true, ..self }
    }

    /// The key only signs and verifies. By default, an RSA key also decrypts, and an EC key also agrees on secrets (ECDH).
    #[must_use]
    pub fn sign_only(self) -> Self {
        self.without(&[A::ENCRYPT, A::DECRYPT, A::WRAP, A::UNWRAP, A::DERIVE, A::DECAPSULATE])
    }

    /// The key only encrypts and decrypts. By default, an RSA key also signs, and every key also wraps other keys.
    #[must_use]
    pub fn encrypt_only(self) -> Self {
        self.without(&[A::SIGN, A::VERIFY, A::WRAP, A::UNWRAP, A::DERIVE, A::DECAPSULATE])
    }

    /// How an existing secret or private key differs from this description, apart from its protection.
    pub(crate) fn differences(&self, key: &ObjectRow) -> Vec<String> {
        if let Some(other) = key.algorithm.filter(|other| *other != self.key_type) {
            return vec![format!("its type is {other} and not {}", self.key_type)];
        }
        let mut expected = self.implied_flags();
        expected.extend(self.attributes.clone());
        let difference = |(attribute, value): (A, AttributeValue)| match value {
            AttributeValue::Bool(wanted) => {
                let found = key.is(attribute, true);
                (found != wanted).then(|| format!("its {attribute} is {found}"))
            }
            value => (key.attributes.get(&attribute) != Some(&value))
                .then(|| format!("it has another {attribute}")),
        };
        expected.into_iter().filter_map(difference).collect()
    }

    /// What a caller relies on without naming it: the value stays secret, and the functions of a key work. Other
    /// usages are left open, because their defaults depend on the group.
    fn implied_flags(&self) -> Attributes {
        let supports = |purpose| NamedMechanism::default_for(self.key_type, purpose).is_some();
        let (signs, encrypts) = (supports(Purpose::Sign), supports(Purpose::Encrypt));
        let usages = [
            (A::SIGN, signs),
            (A::VERIFY, signs),
            (A::ENCRYPT, encrypts),
            (A::DECRYPT, encrypts),
            (A::DECAPSULATE, true),
        ];
        let (class, key_type) = (self.key_type.resident_class(), self.key_type.key_type());
        let needed =
            usages.into_iter().filter(|(usage, is_used)| *is_used && has_usage(class, key_type, *usage));
        let flags = needed.chain([(A::SENSITIVE, true), (A::EXTRACTABLE, false)]);
        flags.map(|(attribute, flag)| (attribute, AttributeValue::Bool(flag))).collect()
    }

    fn without(self, usages: &[A]) -> Self {
        usages.iter().fold(self, |spec, usage| spec.with(*usage, AttributeValue::Bool(false)))
    }

    fn with(mut self, attribute: A, value: AttributeValue) -> Self {
        self.attributes.insert(attribute, value);
        self
    }
}
