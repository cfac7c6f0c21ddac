//! C_DeriveKey for applications, with the same result on every token.
//!
//! The other party's point is checked here, because a token that computes with a point of another curve reveals the
//! private key piece by piece.

use crate::backend::Handle;
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::device::template::Template;
use crate::token_state::TokenInner;
use crate::{Result, TokenError, key_math};
use cryptoki_sys::{CKK_GENERIC_SECRET, CKM_EXTRACT_KEY_FROM_KEY, CKR_MECHANISM_PARAM_INVALID};
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm, Mechanism, ObjectClass, Parameters};
use keyraft_core::key_encoding::octet_string;
use openssl::derive::Deriver;
use openssl::pkey::{Id, PKey};
use spki::der::Decode;
use spki::der::asn1::OctetStringRef;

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
