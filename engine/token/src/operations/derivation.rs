//! Keys that come from other keys: C_DeriveKey, C_EncapsulateKey and C_DecapsulateKey.

use cryptoki_sys::{
    CKF_DECAPSULATE, CKF_ENCAPSULATE, CKK_GENERIC_SECRET, CKM_EXTRACT_KEY_FROM_KEY,
    CKR_MECHANISM_PARAM_INVALID,
};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, Mechanism, ObjectClass, Parameters,
};
use keyraft_core::key_encoding::octet_string;
use openssl::derive::Deriver;
use openssl::pkey::{Id, PKey};
use spki::der::Decode;
use spki::der::asn1::OctetStringRef;

use crate::backend::Handle;
use crate::device::fips::check_mechanism;
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::device::template::Template;
use crate::objects::key_import::IncomingKey;
use crate::token_state::TokenInner;
use crate::workers::watchdog::Work;
use crate::{Result, Token, TokenError, TransferMode, UsedKey, WrappedNewKey, key_math};

// C_DeriveKey for applications, with the same result on every token.
//
// The other party's point is checked here, because a token that computes with a point of another curve reveals the
// private key piece by piece.

const AES_BLOCK_BYTES: usize = 16;

impl TokenInner {
    /// The caller holds the exclusive lock.
    pub fn derive_for_application(
        &self,
        session: &Session,
        mechanism: &Mechanism,
        base: Handle,
        template: &Template,
    ) -> Result<Handle> {
        let mut mechanism = mechanism.clone();
        match (&mut mechanism.parameters, template.get_number(A::VALUE_LEN)) {
            (Parameters::Ecdh { public, .. }, _) => {
                let curve = session.read_if_present(base, A::EC_PARAMS)?;
                if let Some(key) = curve.and_then(|curve| KeyAlgorithm::of_ec_params(&curve)) {
                    *public = peer_point(key, public).ok_or(TokenError::InvalidData(
                        CKR_MECHANISM_PARAM_INVALID,
                        "the other party's point is not on the curve of the key, or has a low order",
                    ))?;
                    // It takes some raw points of X448 and brainpoolP512r1 for DER.
                    if self.state.profile.is_softhsm() {
                        *public = octet_string(public);
                    }
                }
            }
            // kryoptic 1.5.4 derives only keys that are as long as the data. The standard takes the leading bytes.
            (Parameters::CbcEncryptData { data, .. } | Parameters::StringData(data), Some(bytes))
                if self.state.profile.is_embedded() =>
            {
                data.truncate((bytes as usize).next_multiple_of(AES_BLOCK_BYTES));
                if data.len() as u64 > bytes {
                    let whole = template
                        .clone()
                        .number(A::KEY_TYPE, CKK_GENERIC_SECRET)
                        .number(A::VALUE_LEN, data.len() as u64)
                        .usages(ObjectClass::SecretKey, |usage| usage == A::DERIVE);
                    let mut temporary = TempObjects::new(session);
                    let whole = temporary.add(session.derive(&mechanism, base, &whole)?);
                    let leading =
                        Mechanism { number: CKM_EXTRACT_KEY_FROM_KEY, parameters: Parameters::Number(0) };
                    return session.derive(&leading, whole, template);
                }
            }
            _ => {}
        }
        session.derive(&mechanism, base, template)
    }
}

/// A valid point for ECDH with this key, uncompressed and without DER, which the dialect adds if it is needed.
fn peer_point(key: KeyAlgorithm, given: &[u8]) -> Option<Vec<u8>> {
    let in_der = <&OctetStringRef>::from_der(given).ok().map(OctetStringRef::as_bytes);
    [Some(given), in_der].into_iter().flatten().find_map(|point| match key {
        KeyAlgorithm::Ec(curve) => key_math::point_on(curve, point).map(|public| public.key().to_vec()),
        _ => montgomery_point(point).filter(|point| key.point_bytes() == Some(point.len())),
    })
}

/// With a point of low order, every private key agrees on zeros (RFC 7748, 6), which OpenSSL refuses.
fn montgomery_point(point: &[u8]) -> Option<Vec<u8>> {
    key_math::init();
    let id = if point.len() == 32 { Id::X25519 } else { Id::X448 };
    let peer = PKey::public_key_from_raw_bytes(point, id).ok()?;
    let any = PKey::private_key_from_raw_bytes(&vec![1; point.len()], id).ok()?;
    let mut agreement = Deriver::new(&any).ok()?;
    agreement.set_peer(&peer).ok()?;
    agreement.derive_to_vec().ok().map(|_| point.to_vec())
}

// C_EncapsulateKey and C_DecapsulateKey. The secret is created in the token, and leaves it like a derived key.
//
// So it is readable only if a derived key with the same template would be. Only the ciphertext is added to its public
// attributes.

impl Token {
    /// Creates a secret key of a CKK_ type, and exports it as specified by `transfer`. With a `ciphertext`, the
    /// secret is decapsulated with the private `key`. Without one, it is encapsulated for the public `key`, and
    /// the ciphertext is among the new key's public attributes.
    ///
    /// # Errors
    /// Like [`Token::derive_and_wrap`].
    pub async fn encapsulate_or_decapsulate(
        &self,
        transfer: impl Into<TransferMode>,
        mechanism: &Mechanism,
        key: UsedKey,
        ciphertext: Option<Vec<u8>>,
        key_type: u64,
        attributes: &Attributes,
    ) -> Result<(KeyAlgorithm, WrappedNewKey)> {
        let mechanism = mechanism.clone();
        let incoming = IncomingKey::new(transfer.into(), ObjectClass::SecretKey, key_type, attributes);
        self.with_session(Work::Write, move |inner, session| {
            incoming.check()?;
            let function = if ciphertext.is_some() { CKF_DECAPSULATE } else { CKF_ENCAPSULATE };
            check_mechanism(&inner.state.profile, &mechanism, function, &[])?;
            let mut exclusive = inner.object_lock.write();
            // The key may be created twice. The last one is exported, so its ciphertext is the one that counts.
            let mut last = None;
            let (algorithm, mut new_key) =
                inner.create_and_wrap_incoming(session, &mut exclusive, incoming, |incoming, _| {
                    inner.with_keys_exclusively([&key], |[key]| {
                        if let Some(ciphertext) = &ciphertext {
                            return session.decapsulate(&mechanism, key, ciphertext, &incoming.template());
                        }
                        let (secret, ciphertext) =
                            session.encapsulate(&mechanism, key, &incoming.template())?;
                        last = Some((A::CIPHERTEXT, V::Bytes(ciphertext)));
                        Ok(secret)
                    })
                })?;
            new_key.public_attributes.extend(last);
            Ok((algorithm, new_key))
        })
        .await
    }
}
