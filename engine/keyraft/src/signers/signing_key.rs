//! Lets rustls and rcgen sign with a key of the group.

use crate::{Error, Key, KeyType, Mechanism, blocking};
use keyraft_client::events::Event;
use keyraft_client::key_encoding::PublicKey;
use rcgen::PublicKeyData;
use rustls::pki_types::{AlgorithmIdentifier, SubjectPublicKeyInfoDer, alg_id};
use rustls::{SignatureAlgorithm, SignatureScheme};

/// A key pair for libraries that sign: rustls, rcgen, and those that take the traits of the crate `signature`, such as
/// x509-cert. The private key stays in the tokens.
///
/// The key is a P-256, P-384, P-521, Ed25519, RSA or ML-DSA key. With an RSA key, `signature` uses RSA-PSS with SHA-256,
/// and rcgen PKCS#1 v1.5. If a signature for rustls or rcgen fails, its cause is logged as a warning with the code KR2701.
///
/// ```
/// # use keyraft::{KeySpec, Signature, SigningKey};
/// use signature::{Signer, Verifier};
///
/// # doc_group::blocking(|group| {
/// let key = SigningKey::try_from(group.generate(KeySpec::ec_p256())?)?;
/// let signature: Signature = key.try_sign(b"message")?;
/// key.verify(b"message", &signature)?;
///
/// let certificate = rcgen::CertificateParams::new(["www.example.com".into()])?.self_signed(&key)?;
/// let identity = rustls::sign::CertifiedKey::new(vec![certificate.into()], std::sync::Arc::new(key));
/// assert!(identity.keys_match().is_ok());
/// # Ok(()) });
/// ```
///
/// # In async code
///
/// Each signature blocks its thread for as long as a token needs, and up to the timeout of the group if no member
/// answers. That is also true of `signature::AsyncSigner`, which that crate derives from `Signer`. So in async code, give
/// each TLS handshake to `keyraft::offload_handshake`, use [`AsyncSigningKey`](crate::AsyncSigningKey) with x509-cert,
/// and call rcgen in your runtime's `spawn_blocking`.
#[derive(Clone, Debug)]
pub struct SigningKey {
    pub(crate) key: blocking::Key,
    pub(crate) spki: Vec<u8>,
    /// The content of the BIT STRING in `spki`.
    public: Vec<u8>,
    pub(crate) kind: &'static Kind,
}

/// What the libraries have to know about a key type.
#[derive(Debug)]
pub(crate) struct Kind {
    /// The algorithm of TLS.
    tls: SignatureAlgorithm,
    /// The schemes of TLS, best first.
    pub schemes: &'static [(SignatureScheme, Mechanism)],
    /// The algorithm of certificates.
    certificate: &'static rcgen::SignatureAlgorithm,
    certificate_mechanism: Mechanism,
    /// How X.509 names the signatures of [`blocking::Key::sign`], without the SEQUENCE around it.
    pub identifier: AlgorithmIdentifier,
}

static P256: Kind = Kind {
    tls: SignatureAlgorithm::ECDSA,
    schemes: &[(SignatureScheme::ECDSA_NISTP256_SHA256, Mechanism::EcdsaSha256)],
    certificate: &rcgen::PKCS_ECDSA_P256_SHA256,
    certificate_mechanism: Mechanism::EcdsaSha256,
    identifier: alg_id::ECDSA_SHA256,
};
static P384: Kind = Kind {
    tls: SignatureAlgorithm::ECDSA,
    schemes: &[(SignatureScheme::ECDSA_NISTP384_SHA384, Mechanism::EcdsaSha384)],
    certificate: &rcgen::PKCS_ECDSA_P384_SHA384,
    certificate_mechanism: Mechanism::EcdsaSha384,
    identifier: alg_id::ECDSA_SHA384,
};
static P521: Kind = Kind {
    tls: SignatureAlgorithm::ECDSA,
    schemes: &[(SignatureScheme::ECDSA_NISTP521_SHA512, Mechanism::EcdsaSha512)],
    certificate: &rcgen::PKCS_ECDSA_P521_SHA512,
    certificate_mechanism: Mechanism::EcdsaSha512,
    identifier: alg_id::ECDSA_SHA512,
};
static ED25519: Kind = Kind {
    tls: SignatureAlgorithm::ED25519,
    schemes: &[(SignatureScheme::ED25519, Mechanism::Eddsa)],
    certificate: &rcgen::PKCS_ED25519,
    certificate_mechanism: Mechanism::Eddsa,
    identifier: alg_id::ED25519,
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
    identifier: alg_id::RSA_PSS_SHA256,
};
static ML_DSA_44: Kind = Kind {
    tls: ONLY_TLS_1_3,
    schemes: &[(SignatureScheme::ML_DSA_44, Mechanism::MlDsa)],
    certificate: &rcgen::PKCS_ML_DSA_44,
    certificate_mechanism: Mechanism::MlDsa,
    identifier: alg_id::ML_DSA_44,
};
static ML_DSA_65: Kind = Kind {
    tls: ONLY_TLS_1_3,
    schemes: &[(SignatureScheme::ML_DSA_65, Mechanism::MlDsa)],
    certificate: &rcgen::PKCS_ML_DSA_65,
    certificate_mechanism: Mechanism::MlDsa,
    identifier: alg_id::ML_DSA_65,
};
static ML_DSA_87: Kind = Kind {
    tls: ONLY_TLS_1_3,
    schemes: &[(SignatureScheme::ML_DSA_87, Mechanism::MlDsa)],
    certificate: &rcgen::PKCS_ML_DSA_87,
    certificate_mechanism: Mechanism::MlDsa,
    identifier: alg_id::ML_DSA_87,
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
            KeyType::EcP256 => &P256,
            KeyType::EcP384 => &P384,
            KeyType::EcP521 => &P521,
            KeyType::Ed25519 => &ED25519,
            KeyType::Rsa { .. } => &RSA,
            KeyType::MlDsa44 => &ML_DSA_44,
            KeyType::MlDsa65 => &ML_DSA_65,
            KeyType::MlDsa87 => &ML_DSA_87,
            KeyType::Aes { .. } | KeyType::Hmac { .. } => {
                return Err(Error::Refused(format!("'{}' is a secret key, not a key pair", key.label())));
            }
            _ => {
                let (label, other) = (key.label(), key.algorithm());
                return Err(Error::Refused(format!(
                    "rustls and rcgen cannot sign with '{label}', a key of type {other}"
                )));
            }
        };
        let unreadable = || Error::Refused(format!("the public key of '{}' cannot be read", key.label()));
        let spki = key.public_key().ok_or_else(unreadable)?.to_vec();
        let public = PublicKey::parse(&spki).ok_or_else(unreadable)?.key().to_vec();
        Ok(Self { key, spki, public, kind })
    }
}

#[cfg(feature = "rustls")]
impl SigningKey {
    /// The configuration of a TLS server that signs with this key. `chain` begins with the key's own certificate.
    ///
    /// The server accepts TLS 1.2 and 1.3, and asks for no client certificate. It uses the default provider of the
    /// process, or aws-lc-rs if none is installed. For other settings, give a `CertifiedKey` to rustls's own builder.
    ///
    /// # Errors
    /// The chain is empty, or its first certificate is unreadable or belongs to another key.
    pub fn server_config(
        &self,
        chain: Vec<rustls::pki_types::CertificateDer<'static>>,
    ) -> Result<rustls::ServerConfig, Error> {
        use rustls::crypto::{CryptoProvider, aws_lc_rs};
        use rustls::sign::{CertifiedKey, SingleCertAndKey};
        use std::sync::Arc;

        let refused = |why| Error::Refused(format!("a TLS server cannot use '{}': {why}", self.key.label()));
        let identity = CertifiedKey::new(chain, Arc::new(self.clone()));
        identity.keys_match().map_err(|error| {
            let fault = match error {
                rustls::Error::NoCertificatesPresented => "the chain is empty".into(),
                rustls::Error::InconsistentKeys(_) => "the first certificate belongs to another key".into(),
                error => format!("the first certificate cannot be read ({error})"),
            };
            refused(format!("{fault}. Begin the chain with this key's certificate, in DER"))
        })?;
        // rustls's own choice panics in a program that also uses ring.
        let installed = CryptoProvider::get_default().cloned();
        let provider = installed.unwrap_or_else(|| aws_lc_rs::default_provider().into());
        let builder = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| refused(format!("the installed provider of rustls is unusable: {error}")))?;
        Ok(builder.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(identity))))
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
        let signed = sign_or_log(&self.key, self.kind.certificate_mechanism, message);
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
        sign_or_log(&self.key, self.mechanism, message)
            .map_err(|error| rustls::Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

/// rcgen's error has no room for a cause, and servers seldom show the errors of handshakes.
fn sign_or_log(key: &blocking::Key, mechanism: Mechanism, message: &[u8]) -> Result<Vec<u8>, Error> {
    key.sign_with(mechanism, message).inspect_err(|error| {
        tracing::warn!(code = Event::SignatureFailed.code(), key = key.label(), %error, "a key could not sign");
    })
}
