//! Verifies a key by using it: the result is compared with that of another copy, or verified outside of the
//! token with the recorded public key.
//!
//! A token does not show a sensitive value, and its attributes may be wrong, so only a result identifies a key. No
//! caller chooses the input of a check, so none can have its own data signed or decrypted by one.

use super::public_key::{create_public, read_public};
use crate::backend::{Handle, Operation};
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::device::template;
use crate::{Result, TokenError, key_math};
use aws_lc_rs::signature::{self, UnparsedPublicKey};
use aws_lc_rs::{cipher, digest, hmac, kem};
use const_oid::db::rfc5912::ID_SHA_256;
use cryptoki_sys::{
    CKD_NULL, CKM_AES_ECB, CKM_ECDH1_DERIVE, CKM_ECDSA, CKM_EDDSA, CKM_ML_DSA, CKM_ML_KEM, CKM_RSA_PKCS,
    CKM_SHA_1, CKM_SHA_1_HMAC, CKM_SHA256_HMAC, CKM_SLH_DSA,
};
use keyraft_core::domain::{
    AttributeType as A, Curve, KeyAlgorithm, Mechanism, MlDsa, MlKem, Parameters, digest_info,
};
use keyraft_core::key_encoding::PublicKey;

/// The message that is signed for the check. It describes itself, so that the signature cannot be mistaken
/// for another one.
const MESSAGE: &[u8] = b"keyraft proves by use that this key is the recorded one";

/// The usage that a key needs for its check.
pub(crate) fn usage(algorithm: KeyAlgorithm) -> A {
    match algorithm {
        KeyAlgorithm::Aes { .. } => A::ENCRYPT,
        KeyAlgorithm::GenericSecret { .. }
        | KeyAlgorithm::Rsa { .. }
        | KeyAlgorithm::Ec(_)
        | KeyAlgorithm::Hmac { .. }
        | KeyAlgorithm::Ed25519
        | KeyAlgorithm::Ed448
        | KeyAlgorithm::MlDsa(_)
        | KeyAlgorithm::SlhDsa(_) => A::SIGN,
        KeyAlgorithm::MlKem(_) => A::DECAPSULATE,
        KeyAlgorithm::X25519 | KeyAlgorithm::X448 => A::DERIVE,
    }
}

/// AES of one block of zeros. The first three bytes are the check value of PKCS#11.
pub(crate) fn encrypt_zeros(session: &Session, key: Handle) -> Result<Vec<u8>> {
    Ok(session.run(Operation::Encrypt, &Mechanism::plain(CKM_AES_ECB), key, &[0; 16])?.to_vec())
}

/// True if a secret can be verified by an operation. SoftHSM does not accept HMAC keys that are shorter than
/// the hash.
pub(crate) fn has_fingerprint(algorithm: KeyAlgorithm) -> bool {
    !algorithm.is_pair()
        && !matches!(algorithm.in_token(), KeyAlgorithm::GenericSecret { bytes } if bytes < 20)
}

/// A result that only this secret produces, for comparison with another copy of it.
pub(crate) fn fingerprint(session: &Session, key: Handle, algorithm: KeyAlgorithm) -> Result<Vec<u8>> {
    let mac = match algorithm.in_token() {
        KeyAlgorithm::Aes { .. } => return encrypt_zeros(session, key),
        KeyAlgorithm::GenericSecret { bytes } if bytes < 32 => CKM_SHA_1_HMAC,
        KeyAlgorithm::GenericSecret { .. } => CKM_SHA256_HMAC,
        _ => return Err(TokenError::BadInput("a key pair is checked with its public key")),
    };
    Ok(session.run(Operation::Sign, &Mechanism::plain(mac), key, MESSAGE)?.to_vec())
}

/// Compares a CKA_CHECK_VALUE with that of a secret key: the first three bytes of an encrypted block of zeros for
/// AES, and of the SHA-1 hash of the value otherwise. An empty one only says that the application wants none.
pub(crate) fn verify_check_value(
    session: &Session,
    key: Handle,
    algorithm: KeyAlgorithm,
    value: Option<&[u8]>,
    given: &[u8],
) -> Result<()> {
    let whole = match (algorithm, value) {
        _ if given.is_empty() => return Ok(()),
        (KeyAlgorithm::Aes { .. }, _) => encrypt_zeros(session, key)?,
        (_, Some(value)) => digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, value).as_ref().to_vec(),
        (_, None) => session.digest_key(&Mechanism::plain(CKM_SHA_1), key)?,
    };
    if whole.get(..3) == Some(given) { Ok(()) } else { Err(TokenError::WrongCheckValue) }
}

/// Checks that a private key belongs to a public key: it signs, and the signature is verified outside of the token.
/// The caller holds the exclusive lock.
pub(crate) fn check_private(session: &Session, key: Handle, public: &PublicKey) -> Result<()> {
    match public.algorithm() {
        KeyAlgorithm::MlKem(set) => check_ml_kem(session, key, set, public),
        KeyAlgorithm::SlhDsa(_) => check_slh_dsa(session, key, public),
        KeyAlgorithm::X25519 | KeyAlgorithm::X448 => check_agreement(session, key, public),
        _ => sign_and_check(session, key, public).map(drop),
    }
}

/// Checks that a secret has a value, by repeating its [`fingerprint`] outside of the token.
pub(crate) fn check_secret(
    session: &Session,
    key: Handle,
    algorithm: KeyAlgorithm,
    value: &[u8],
) -> Result<()> {
    const DIFFERS: TokenError = TokenError::Differs("its result is not that of the key's value");
    let expected = if let KeyAlgorithm::Aes { bits } = algorithm {
        let aes = [&cipher::AES_128, &cipher::AES_192, &cipher::AES_256][usize::from(bits / 64 - 2)];
        let (key, mut block) = (cipher::UnboundCipherKey::new(aes, value), vec![0; 16]);
        key.and_then(cipher::EncryptingKey::ecb)
            .and_then(|key| key.encrypt(&mut block))
            .map_err(|_| DIFFERS)?;
        block
    } else {
        let hash = if value.len() < 32 { hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY } else { hmac::HMAC_SHA256 };
        hmac::sign(&hmac::Key::new(hash, value), MESSAGE).as_ref().to_vec()
    };
    if fingerprint(session, key, algorithm)? == expected { Ok(()) } else { Err(DIFFERS) }
}

/// Signs, and verifies outside of the token. Returns the mechanism, the data and the signature.
pub(crate) fn sign_and_check(
    session: &Session,
    key: Handle,
    public: &PublicKey,
) -> Result<(Mechanism, Vec<u8>, Vec<u8>)> {
    let hash = |algorithm| digest::digest(algorithm, MESSAGE).as_ref().to_vec();
    let plain = Mechanism::plain;
    let (mechanism, data) = match public.algorithm() {
        KeyAlgorithm::Rsa { .. } => (plain(CKM_RSA_PKCS), digest_info(ID_SHA_256, &hash(&digest::SHA256))),
        KeyAlgorithm::Ec(curve) => {
            let algorithm = match curve.bits() {
                256 => &digest::SHA256,
                384 => &digest::SHA384,
                _ => &digest::SHA512,
            };
            (plain(CKM_ECDSA), hash(algorithm))
        }
        KeyAlgorithm::Ed25519 => (plain(CKM_EDDSA), MESSAGE.to_vec()),
        KeyAlgorithm::Ed448 => {
            let parameters = Parameters::Eddsa { prehash: false, context: Vec::new() };
            (Mechanism { number: CKM_EDDSA, parameters }, MESSAGE.to_vec())
        }
        KeyAlgorithm::MlDsa(_) => (plain(CKM_ML_DSA), MESSAGE.to_vec()),
        _ => return Err(TokenError::BadInput("this key is not checked by a signature")),
    };
    let signature = session.run(Operation::Sign, &mechanism, key, &data)?.to_vec();
    let is_valid = if let KeyAlgorithm::MlDsa(set) = public.algorithm() {
        let scheme = match set {
            MlDsa::MlDsa44 => &signature::ML_DSA_44,
            MlDsa::MlDsa65 => &signature::ML_DSA_65,
            MlDsa::MlDsa87 => &signature::ML_DSA_87,
        };
        UnparsedPublicKey::new(scheme, public.key()).verify(&data, &signature).is_ok()
    } else if public.algorithm() == KeyAlgorithm::Ec(Curve::P256) {
        // OpenSSL would first construct the curve.
        UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, public.key())
            .verify(MESSAGE, &signature)
            .is_ok()
    } else {
        key_math::is_signature(public, &data, &signature)
    };
    is_valid
        .then_some((mechanism, data, signature))
        .ok_or(TokenError::Differs("its signature does not verify with the recorded public key"))
}

/// The secret on which an X25519 or X448 key agrees with the base point is its public key.
fn check_agreement(session: &Session, key: Handle, public: &PublicKey) -> Result<()> {
    const DIFFERS: TokenError = TokenError::Differs("it does not belong to the recorded public key");
    let base = key_math::base_point(public.algorithm()).ok_or(DIFFERS)?;
    let algorithm =
        KeyAlgorithm::GenericSecret { bytes: public.key().len().try_into().map_err(|_| DIFFERS)? };
    let template =
        template::key(algorithm, false, true, true).flag(A::SIGN, true).extend(algorithm.size_attributes());
    let parameters = Parameters::Ecdh { kdf: CKD_NULL, shared: Vec::new(), public: base.key().to_vec() };
    let mut temporary = TempObjects::new(session);
    let secret = session.derive(&Mechanism { number: CKM_ECDH1_DERIVE, parameters }, key, &template)?;
    check_secret(session, temporary.add(secret), algorithm, public.key())
        .map_err(|error| if matches!(error, TokenError::Differs(_)) { DIFFERS } else { error })
}

/// Encapsulates a secret outside of the token, and lets the token decapsulate it.
fn check_ml_kem(session: &Session, key: Handle, set: MlKem, public: &PublicKey) -> Result<()> {
    const DIFFERS: TokenError = TokenError::Differs("it does not decapsulate for the recorded public key");
    let scheme = match set {
        MlKem::MlKem512 => &kem::ML_KEM_512,
        MlKem::MlKem768 => &kem::ML_KEM_768,
        MlKem::MlKem1024 => &kem::ML_KEM_1024,
    };
    let public = kem::EncapsulationKey::new(scheme, public.key()).map_err(|_| DIFFERS)?;
    let (ciphertext, expected) = public.encapsulate().map_err(|_| DIFFERS)?;
    let algorithm = KeyAlgorithm::GenericSecret { bytes: MlKem::SECRET_BYTES };
    let template = template::key(algorithm, false, true, true).flag(A::SIGN, true);
    let mut temporary = TempObjects::new(session);
    let secret = session.decapsulate(&Mechanism::plain(CKM_ML_KEM), key, ciphertext.as_ref(), &template)?;
    check_secret(session, temporary.add(secret), algorithm, expected.as_ref())
        .map_err(|error| if matches!(error, TokenError::Differs(_)) { DIFFERS } else { error })
}

/// A signature can block the token for seconds. So the public key that is part of the private key is compared, if
/// the token returns it.
fn check_slh_dsa(session: &Session, key: Handle, public: &PublicKey) -> Result<()> {
    if let Ok(contained) = read_public(session, key, public.algorithm()) {
        let differs = TokenError::Differs("it contains another public key than the recorded one");
        return if contained == *public { Ok(()) } else { Err(differs) };
    }
    let mechanism = Mechanism::plain(CKM_SLH_DSA);
    let signature = session.run(Operation::Sign, &mechanism, key, MESSAGE)?;
    let mut temporary = TempObjects::new(session);
    let public = temporary.add(create_public(session, public, &[A::VERIFY])?);
    Ok(session.verify(&mechanism, public, MESSAGE, &signature)?)
}
