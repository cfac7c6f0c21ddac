//! Tests the parameters in which tokens differ, so that members know who can execute a call. Whatever cannot be tested
//! counts as accepted: a call that the token then refuses is delegated too, but only after it was tried.

use super::known_answers;
use crate::backend::{Handle, Operation};
use crate::device::session::{Role, Session};
use crate::device::temp_objects::TempObjects;
use crate::error::retry;
use crate::objects::public_key::create_public;
use crate::objects::{key_check, key_wrap};
use crate::{Result, TokenError};
use cryptoki_sys::{CKG_MGF1_SHA1, CKG_MGF1_SHA256, CKM_AES_GCM, CKM_RSA_PKCS_OAEP};
use keyraft_core::domain::{
    AttributeType as A, GENERATED_IV_BYTES, KeyAlgorithm, Mechanism, OaepFeature, Parameters,
    TokenCapabilities,
};

/// Adds the results to the capabilities. Needs no operation with a private key.
pub(crate) fn probe(session: &Session, profile: &mut TokenCapabilities) -> Result<()> {
    let mut refused = refused_oaep_features(session).unwrap_or_default();
    let generates_ivs = profile.mechanism(CKM_AES_GCM).is_some() && generates_ivs(session) == Some(true);
    if !refused.is_empty() {
        // A refusal counts only if it recurs, after which the device still works.
        let again = refused_oaep_features(session).unwrap_or_default();
        refused.retain(|feature| again.contains(feature));
        let mut temporary = TempObjects::new(session);
        key_check::encrypt_zeros(
            session,
            key_wrap::generate(session, &mut temporary, KeyAlgorithm::Aes { bits: 256 }, true)?.key,
        )?;
    }
    profile.record_parameters(&refused, generates_ivs);
    Ok(())
}

fn encrypts(session: &Session, mechanism: &Mechanism, key: Handle) -> bool {
    // A failed operation can invalidate its session.
    let encrypt = || session.device.open(Role::Worker)?.run(Operation::Encrypt, mechanism, key, &[0; 16]);
    encrypt()
        .or_else(
            |fault| if TokenError::from(fault).is_lasting_refusal() { Err(fault) } else { retry(encrypt) },
        )
        .is_ok()
}

fn refused_oaep_features(session: &Session) -> Option<Vec<OaepFeature>> {
    let public =
        key_wrap::public_of(known_answers::RSA, known_answers::private_key(known_answers::RSA)?).ok()?;
    let mut temporary = TempObjects::new(session);
    let key = temporary.add(retry(|| create_public(session, &public, &[A::ENCRYPT])).ok()?);
    let accepts = |hash, mgf, label: &[u8]| {
        let parameters = Parameters::Oaep { hash, mgf, label: label.to_vec() };
        encrypts(session, &Mechanism { number: CKM_RSA_PKCS_OAEP, parameters }, key)
    };
    let (accepted, refused): (Vec<_>, Vec<_>) =
        OaepFeature::HASHES.into_iter().partition(|(_, hash, mgf)| accepts(*hash, *mgf, b""));
    let &(_, hash, mgf) = accepted.first()?;
    let other_mgf = if mgf == CKG_MGF1_SHA1 { CKG_MGF1_SHA256 } else { CKG_MGF1_SHA1 };
    let mut refused: Vec<_> = refused.into_iter().map(|(feature, ..)| feature).collect();
    refused.extend((!accepts(hash, other_mgf, b"")).then_some(OaepFeature::OtherMgf));
    refused.extend((!accepts(hash, mgf, b"label")).then_some(OaepFeature::Label));
    Some(refused)
}

/// True if the token refuses or replaces a caller's IV, and fills a zeroed one.
fn generates_ivs(session: &Session) -> Option<bool> {
    let mut temporary = TempObjects::new(session);
    let key = retry(|| key_wrap::generate(session, &mut temporary, KeyAlgorithm::Aes { bits: 256 }, true))
        .ok()?
        .key;
    let parameters = Parameters::Gcm { iv: vec![1; GENERATED_IV_BYTES], aad: Vec::new(), tag_bits: 128 };
    let own = Mechanism { number: CKM_AES_GCM, parameters };
    Some(!encrypts(session, &own, key) && encrypts(session, &own.with_generated_iv()?, key))
}
