//! C_WrapKey and C_UnwrapKey for applications. Every member has RFC 5649 and RSA-OAEP for its own use, so it offers
//! the first under both of its names, and composes CKM_RSA_AES_KEY_WRAP from the two.
//!
//! The engine has decided that this key may be wrapped by that one. The temporary AES key is sensitive and has one
//! usage. A client that may unwrap with CKM_RSA_PKCS learns whether a padding is valid, as on any token.

use super::crypto_ops::{Exclusive, check_modulus_length, with_rfc5649};
use crate::backend::Handle;
use crate::checks::health::Input;
use crate::device::fips::check_mechanism;
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::objects::{key_check, key_wrap};
use crate::token_state::TokenInner;
use crate::{Result, TokenError, TokenErrorCause, UsedKey, trim};
use cryptoki_sys::*;
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm, Mechanism, ObjectClass, Parameters};

/// The steps of CKM_RSA_AES_KEY_WRAP: OAEP wraps a temporary AES key, which wraps the key.
struct RsaAesWrap {
    oaep: Mechanism,
    aes: KeyAlgorithm,
}

impl RsaAesWrap {
    fn aes_template(&self, usage: A) -> Template {
        template::key(self.aes, false, true, usage == A::WRAP)
            .usages(ObjectClass::SecretKey, |other| other == usage)
    }

    fn wrap(&self, session: &Session, public: Handle, key: Handle) -> Result<Vec<u8>> {
        let mut temporary = TempObjects::new(session);
        let aes = key_wrap::generate_as(session, &mut temporary, self.aes, self.aes_template(A::WRAP))?.key;
        Ok([session.wrap(&self.oaep, public, aes)?, session.wrap(&session.rfc5649(), aes, key)?].concat())
    }

    fn unwrap(
        &self,
        session: &Session,
        private: Handle,
        wrapped: &[u8],
        template: &Template,
        by_rsa: impl FnOnce(&Mechanism, &[u8], &Template) -> Result<Handle>,
    ) -> Result<Handle> {
        let modulus_bytes = trim(&session.read(private, A::MODULUS)?).len();
        let (first, second) = wrapped.split_at_checked(modulus_bytes).ok_or(Input::WrappedKey.refusal())?;
        let mut template = template.clone();
        if template.get_number(A::KEY_TYPE) == Some(CKK_AES) {
            template.length = Some(second.len().saturating_sub(8) as u64);
        }
        let mut temporary = TempObjects::new(session);
        let aes = by_rsa(&self.oaep, first, &self.aes_template(A::UNWRAP));
        match aes.and_then(|aes| session.unwrap(&session.rfc5649(), temporary.add(aes), second, &template)) {
            // The first part holds no AES key.
            Err(TokenError::Call { code: CKR_KEY_SIZE_RANGE, .. }) => Err(Input::WrappedKey.refusal()),
            result => result,
        }
    }
}

impl TokenInner {
    pub fn wrap_key(
        &self,
        session: &Session,
        mechanism: &Mechanism,
        wrapping: &UsedKey,
        key: &UsedKey,
    ) -> Result<Vec<u8>> {
        check_mechanism(&self.state.profile, mechanism, CKF_WRAP, &[])?;
        let composed = self.composed(mechanism, CKF_WRAP)?;
        self.with_cause_of_error(session, |session| {
            let wrap =
                |[wrapping, key]: [Handle; 2]| {
                    check_modulus_length(session, mechanism, wrapping)?;
                    match &composed {
                        Some(steps) => steps.wrap(session, wrapping, key),
                        None => with_rfc5649(session, mechanism, CKF_WRAP, |own| {
                            Ok(session.wrap(own, wrapping, key)?)
                        }),
                    }
                };
            if composed.is_none() {
                match self.with_keys([wrapping, key], wrap) {
                    Err(TokenError::Call { code: CKR_KEY_NOT_WRAPPABLE, .. }) => {}
                    // C_WrapKey has no data. Only the token knows the length of a private key's PKCS#8.
                    Err(TokenError::Call { code: CKR_DATA_LEN_RANGE, .. }) => {
                        let text =
                            "this mechanism cannot wrap a key of this length: use CKM_AES_KEY_WRAP_KWP";
                        return Err(TokenError::Lacks(CKR_KEY_SIZE_RANGE, text.into()));
                    }
                    result => return result,
                }
            }
            let _exclusive = self.object_lock.write();
            let mut temporary = TempObjects::new(session);
            self.with_keys_exclusively([wrapping, key], |handles| match wrap(handles) {
                Err(error @ TokenError::Call { code: CKR_KEY_NOT_WRAPPABLE, .. }) => {
                    wrap([handles[0], temporary.add(self.pkcs8_as_secret(session, key)?.ok_or(error)?)])
                }
                result => result,
            })
        })
    }

    pub fn unwrap_for_application(
        &self,
        session: &Session,
        exclusive: &mut Exclusive<'_>,
        mechanism: &Mechanism,
        unwrapping: Handle,
        wrapped: &[u8],
        template: &Template,
    ) -> Result<Handle> {
        let composed = self.composed(mechanism, CKF_UNWRAP)?;
        let mut by_rsa = |mechanism: &Mechanism, wrapped: &[u8], template: &Template| {
            self.unwrap_by_rsa((session, exclusive), (mechanism, unwrapping), wrapped, template)
        };
        let mut unwrap = |template: &Template| match &composed {
            Some(steps) => steps.unwrap(session, unwrapping, wrapped, template, &mut by_rsa),
            None if is_plain_rsa(mechanism) => by_rsa(mechanism, wrapped, template),
            None => with_rfc5649(session, mechanism, CKF_UNWRAP, |own| {
                session.unwrap(own, unwrapping, wrapped, template)
            }),
        };
        let mut result = unwrap(template);
        if let Some(input) = result.as_ref().err().and_then(Input::suspected_by) {
            input.check_function(session)?;
            result = unwrap(template);
        }
        let key_type = template.get_number(A::KEY_TYPE).unwrap_or_default();
        match result.map_err(|error| self.diagnose(error)) {
            Ok(key) if key_type == CKK_AES => self.check_aes_key(session, key),
            Err(error) if is_about_content(&error, key_type) => {
                let tokens_differ =
                    template.get_number(A::CLASS) == Some(CKO_PRIVATE_KEY) && key_type != CKK_RSA;
                let mut temporary = TempObjects::new(session);
                if tokens_differ && unwrap(&opaque_secret()).map(|intact| temporary.add(intact)).is_ok() {
                    let text = "the wrapped key is intact, but this token finds no key of this type in it";
                    return Err(TokenError::Lacks(CKR_WRAPPED_KEY_INVALID, text.into()));
                }
                Err(Input::WrappedKey.refusal())
            }
            result => result,
        }
    }

    /// The error of an unwrapped private key whose numbers do not belong together. The caller holds the lock.
    pub fn blame_wrapped_key(&self, error: TokenError) -> TokenError {
        match self.diagnose(error) {
            TokenError::Differs(_)
            | TokenError::Call { call: "C_Sign", cause: TokenErrorCause::Refused, .. } => {
                Input::WrappedKey.refusal()
            }
            error => error,
        }
    }

    /// SoftHSM unwraps bytes of any length as an AES key.
    fn check_aes_key(&self, session: &Session, key: Handle) -> Result<Handle> {
        let Err(error) = key_check::encrypt_zeros(session, key) else { return Ok(key) };
        TempObjects::new(session).add(key);
        let error = self.diagnose(error);
        Err(if error.suggests_device_failure() { error } else { Input::WrappedKey.refusal() })
    }

    /// None unless this is CKM_RSA_AES_KEY_WRAP, and the token lacks it for this function (CKF_).
    fn composed(&self, mechanism: &Mechanism, function: u64) -> Result<Option<RsaAesWrap>> {
        let profile = &self.state.profile;
        let Parameters::RsaAesWrap { aes_bits, hash, mgf, label } = &mechanism.parameters else {
            return Ok(None);
        };
        if profile.mechanism(mechanism.number).is_some_and(|info| info.flags & function != 0) {
            return Ok(None);
        }
        if let Some(missing) = profile.missing_ability(mechanism, function) {
            let text = format!(
                "the token lacks {missing}, which this call of CKM_RSA_AES_KEY_WRAP needs: choose another parameter \
                 (SoftHSM has only SHA-1 without a label), or add a member with the embedded token"
            );
            return Err(TokenError::Lacks(CKR_MECHANISM_PARAM_INVALID, text));
        }
        let parameters = Parameters::Oaep { hash: *hash, mgf: *mgf, label: label.clone() };
        let aes =
            KeyAlgorithm::of_secret(CKK_AES, aes_bits / 8).ok_or(TokenError::KeyLength(aes_bits / 8))?;
        Ok(Some(RsaAesWrap { oaep: Mechanism { number: CKM_RSA_PKCS_OAEP, parameters }, aes }))
    }
}

/// True if the wrapped bytes are one RSA ciphertext.
pub(crate) fn is_plain_rsa(mechanism: &Mechanism) -> bool {
    matches!(mechanism.number, CKM_RSA_PKCS | CKM_RSA_PKCS_OAEP | CKM_RSA_X_509)
}

/// True if a working token objects to the wrapped bytes, or to what they hold.
fn is_about_content(error: &TokenError, key_type: u64) -> bool {
    let TokenError::Call { code, cause: TokenErrorCause::Refused, .. } = error else { return false };
    matches!(*code, CKR_WRAPPED_KEY_INVALID | CKR_ENCRYPTED_DATA_INVALID | CKR_DATA_INVALID)
        || *code == CKR_KEY_SIZE_RANGE && key_type == CKK_AES
        || Input::suspected_by(error).is_some()
}

/// The template of a secret of any length that permits nothing.
fn opaque_secret() -> Template {
    template::object(ObjectClass::SecretKey, CKK_GENERIC_SECRET, false)
        .flag(A::PRIVATE, true)
        .flag(A::SENSITIVE, true)
        .flag(A::EXTRACTABLE, false)
        .usages(ObjectClass::SecretKey, |_| false)
}
