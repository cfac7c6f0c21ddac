//! Lets libraries sign with a key of the group.

use crate::{Error, Key, Mechanism, blocking};
use keyraft_client::domain::{Curve, KeyAlgorithm, MlDsa};
use keyraft_client::key_encoding::PublicKey;
use rcgen::PublicKeyData;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::{SignatureAlgorithm, SignatureScheme};

/// A key pair for libraries that sign: it implements [`signature::Signer`], [`rustls::sign::SigningKey`] and
/// [`rcgen::SigningKey`]. The private key stays in the tokens. Each signature blocks its thread for as long as a token
/// needs, and up to the timeout of the group if no member can be reached. With an RSA key, `signature` uses RSA-PSS, and `rcgen` PKCS#1 v1.5.
/// Of the post-quantum keys it accepts ML-DSA, because neither rustls nor rcgen supports SLH-DSA.
///
/// ```no_run
/// use keyraft::{Signature, SigningKey, blocking::Group};
/// use signature::Signer;
///
/// # fn example(group: &Group) -> Result<(), Box<dyn std::error::Error>> {
/// let key = SigningKey::try_from(group.find("web")?)?;
/// let signature: Signature = key.try_sign(b"message")?;
/// let certificate = rcgen::CertificateParams::new(["www.example.com".to_string()])?.self_signed(&key)?;
/// # let _ = (signature, certificate);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct SigningKey {
    key: blocking::Key,
    spki: Vec<u8>,
    /// The content of the BIT STRING in `spki`.
    public: Vec<u8>,
    kind: &'static Kind,
}

/// What the libraries have to know about a key type.
#[derive(Debug)]
struct Kind {
    /// The algorithm of TLS.
    tls: SignatureAlgorithm,
    /// The schemes of TLS, best first.
    schemes: &'static [(SignatureScheme, Mechanism)],
    /// The algorithm of certificates.
    certificate: &'static rcgen::SignatureAlgorithm,
    certificate_mechanism: Mechanism,
}

static P256: Kind = Kind {
    tls: SignatureAlgorithm::ECDSA,
    schemes: &[(SignatureScheme::ECDSA_NISTP256_SHA256, Mechanism::EcdsaSha256)],
    certificate: &rcgen::PKCS_ECDSA_P256_SHA256,
    certificate_mechanism: Mechanism::EcdsaSha256,
};
static P384: Kind = Kind {
    tls: SignatureAlgorithm::ECDSA,
    schemes: &[(SignatureScheme::ECDSA_NISTP384_SHA384, Mechanism::EcdsaSha384)],
    certificate: &rcgen::PKCS_ECDSA_P384_SHA384,
    certificate_mechanism: Mechanism::EcdsaSha384,
};
static P521: Kind = Kind {
    tls: SignatureAlgorithm::ECDSA,
    schemes: &[(SignatureScheme::ECDSA_NISTP521_SHA512, Mechanism::EcdsaSha512)],
    certificate: &rcgen::PKCS_ECDSA_P521_SHA512,
    certificate_mechanism: Mechanism::EcdsaSha512,
};
static ED25519: Kind = Kind {
    tls: SignatureAlgorithm::ED25519,
    schemes: &[(SignatureScheme::ED25519, Mechanism::Eddsa)],
    certificate: &rcgen::PKCS_ED25519,
    certificate_mechanism: Mechanism::Eddsa,
};
static RSA: Kind = Kind {
    tls: SignatureAlgorithm::RSA,
    schemes: &[
        (SignatureScheme::RSA_PSS_SHA256, Mechanism::RsaPssSha256),
        (SignatureScheme::RSA_PSS_SHA384, Mechanism::RsaPssSha384),
        (SignatureScheme::RSA_PSS_SHA512, Mechanism::RsaPssSha512),
        (SignatureScheme::RSA_PKCS1_SHA256, Mechanism::RsaPkcsSha256),
        (SignatureScheme::RSA_PKCS1_SHA384, Mechanism::RsaPkcsSha384),
        (SignatureScheme::RSA_PKCS1_SHA512, Mechanism::RsaPkcsSha512),
    ],
    certificate: &rcgen::PKCS_RSA_SHA256,
    certificate_mechanism: Mechanism::RsaPkcsSha256,
};
static ML_DSA_44: Kind = Kind {
    tls: ONLY_TLS_1_3,
    schemes: &[(SignatureScheme::ML_DSA_44, Mechanism::MlDsa)],
    certificate: &rcgen::PKCS_ML_DSA_44,
    certificate_mechanism: Mechanism::MlDsa,
};
static ML_DSA_65: Kind = Kind {
    tls: ONLY_TLS_1_3,
    schemes: &[(SignatureScheme::ML_DSA_65, Mechanism::MlDsa)],
    certificate: &rcgen::PKCS_ML_DSA_65,
    certificate_mechanism: Mechanism::MlDsa,
};
static ML_DSA_87: Kind = Kind {
    tls: ONLY_TLS_1_3,
    schemes: &[(SignatureScheme::ML_DSA_87, Mechanism::MlDsa)],
    certificate: &rcgen::PKCS_ML_DSA_87,
    certificate_mechanism: Mechanism::MlDsa,
};

/// ML-DSA has no number among the algorithms of TLS 1.2. rustls uses this value for its own ML-DSA keys.
const ONLY_TLS_1_3: SignatureAlgorithm = SignatureAlgorithm::Unknown(0);

impl TryFrom<Key> for SigningKey {
    type Error = Error;

    fn try_from(key: Key) -> Result<Self, Error> {
        key.blocking().clone().try_into()
    }
}

impl TryFrom<blocking::Key> for SigningKey {
    type Error = Error;

    fn try_from(key: blocking::Key) -> Result<Self, Error> {
        let kind = match key.key_type() {
            KeyAlgorithm::Ec(Curve::P256) => &P256,
            KeyAlgorithm::Ec(Curve::P384) => &P384,
            KeyAlgorithm::Ec(Curve::P521) => &P521,
            KeyAlgorithm::Ed25519 => &ED25519,
            KeyAlgorithm::Rsa { .. } => &RSA,
            KeyAlgorithm::MlDsa(MlDsa::MlDsa44) => &ML_DSA_44,
            KeyAlgorithm::MlDsa(MlDsa::MlDsa65) => &ML_DSA_65,
            KeyAlgorithm::MlDsa(MlDsa::MlDsa87) => &ML_DSA_87,
            other @ (KeyAlgorithm::Ec(_)
            | KeyAlgorithm::Ed448
            | KeyAlgorithm::X25519
            | KeyAlgorithm::X448
            | KeyAlgorithm::MlKem(_)
            | KeyAlgorithm::SlhDsa(_)) => {
                let label = key.label();
                return Err(Error::Refused(format!(
                    "rustls and rcgen cannot sign with '{label}', a key of type {other}"
                )));
            }
            KeyAlgorithm::Aes { .. } | KeyAlgorithm::GenericSecret { .. } | KeyAlgorithm::Hmac { .. } => {
                return Err(Error::Refused(format!("'{}' is a secret key, not a key pair", key.label())));
            }
        };
        let unreadable = || Error::Refused(format!("the public key of '{}' cannot be read", key.label()));
        let spki = key.public_key().ok_or_else(unreadable)?.to_vec();
        let public = PublicKey::parse(&spki).ok_or_else(unreadable)?.key().to_vec();
        Ok(Self { key, spki, public, kind })
    }
}

impl PublicKeyData for SigningKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        self.kind.certificate
    }
}

impl rcgen::SigningKey for SigningKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signed = self.key.sign_with(self.kind.certificate_mechanism, message);
        signed.map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

impl rustls::sign::SigningKey for SigningKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn rustls::sign::Signer>> {
        let (scheme, mechanism) = self.kind.schemes.iter().find(|(scheme, _)| offered.contains(scheme))?;
        Some(Box::new(TlsSigner { key: self.key.clone(), scheme: *scheme, mechanism: *mechanism }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(SubjectPublicKeyInfoDer::from(self.spki.as_slice()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.kind.tls
    }
}

/// A key with the scheme of one handshake.
#[derive(Debug)]
struct TlsSigner {
    key: blocking::Key,
    scheme: SignatureScheme,
    mechanism: Mechanism,
}

impl rustls::sign::Signer for TlsSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        self.key.sign_with(self.mechanism, message).map_err(|error| rustls::Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

/// A signature, as [`blocking::Key::sign`] returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature(Vec<u8>);

impl From<Signature> for Vec<u8> {
    fn from(signature: Signature) -> Self {
        signature.0
    }
}

impl TryFrom<&[u8]> for Signature {
    type Error = signature::Error;

    fn try_from(bytes: &[u8]) -> Result<Self, signature::Error> {
        Ok(Self(bytes.to_vec()))
    }
}

impl signature::SignatureEncoding for Signature {
    type Repr = Vec<u8>;
}

impl signature::Signer<Signature> for SigningKey {
    fn try_sign(&self, message: &[u8]) -> Result<Signature, signature::Error> {
        self.key.sign(message).map(Signature).map_err(signature::Error::from_source)
    }
}

/// The hash function follows from the length of the digest: SHA-256, SHA-384 or SHA-512.
impl signature::hazmat::PrehashSigner<Signature> for SigningKey {
    fn sign_prehash(&self, digest: &[u8]) -> Result<Signature, signature::Error> {
        let mechanisms = self.kind.schemes.iter().map(|(_, mechanism)| *mechanism);
        let mechanism = mechanisms.into_iter().find(|mechanism| mechanism.for_digest(digest).is_some());
        let mechanism = mechanism.ok_or_else(signature::Error::new)?;
        self.key.sign_digest(mechanism, digest).map(Signature).map_err(signature::Error::from_source)
    }
}

impl signature::Verifier<Signature> for SigningKey {
    fn verify(&self, message: &[u8], signature: &Signature) -> Result<(), signature::Error> {
        self.key.verify(message, &signature.0).map_err(signature::Error::from_source)
    }
}
