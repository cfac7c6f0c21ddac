//! The health check, with keys of its own. It also tells a token's failure from a refusal.

use cryptoki_sys::{
    CKM_AES_ECB, CKM_SHA256_HMAC, CKR_DEVICE_ERROR, CKR_DEVICE_MEMORY, CKR_ENCRYPTED_DATA_INVALID,
    CKR_FUNCTION_FAILED, CKR_GENERAL_ERROR, CKR_KEY_NOT_WRAPPABLE, CKR_SIGNATURE_INVALID,
    CKR_WRAPPED_KEY_INVALID,
};
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm, Mechanism};

use crate::backend::Operation;
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::error::Fault;
use crate::objects::{key_check, key_wrap};
use crate::token_state::{TokenInner, broken};
use crate::wrapping_keys::known_key::generate_object_key;
use crate::{Result, TokenError, TokenErrorCause};

impl TokenInner {
    /// Executes a health check. The caller holds the lock.
    pub fn run_health_check(&self, session: &Session) -> Result<()> {
        self.state.device.module.token_info(self.state.device.slot).map_err(broken)?;
        let mut change = None;
        if let Some((path, device, inode)) = &self.health_check.file {
            use std::os::unix::fs::MetadataExt;
            let Some(file) = std::fs::metadata(path).ok().filter(|m| (m.dev(), m.ino()) == (*device, *inode))
            else {
                let reason = "its database is gone or was replaced while the token was open".to_string();
                return Err(TokenError::Folder { dir: path.clone(), reason });
            };
            change = Some((file.ctime(), file.ctime_nsec()));
        }
        // Without its cloning key, a token that works otherwise would refuse every new key.
        let cloning_key = self.state.index.lock().cloning_key;
        if let Some((private, _)) = cloning_key {
            session.read(private, A::CLASS).map_err(broken)?;
        }
        // The embedded token takes long to read a stored key, and would read it from its cache while the file is the same.
        if change.is_none() || change != *self.health_check.checked_change.lock() {
            let result = key_check::encrypt_zeros(session, self.health_check.key)
                .map_err(|e| e.with_cause(TokenErrorCause::Failed))?;
            if result != self.health_check.expected {
                return Err(broken(Fault { call: "C_Encrypt", code: CKR_DEVICE_ERROR }));
            }
            *self.health_check.checked_change.lock() = change;
        }
        match &self.health_check.signer {
            Some((key, public)) => key_check::check_private(session, *key, public)
                .map_err(|e| e.with_cause(TokenErrorCause::Failed)),
            None => Ok(()),
        }
    }

    /// Decides who caused an error: the token, if its health check fails as well. A broken token can return any
    /// code, and its refusal would be final for the caller, or for the whole group.
    pub fn classify(&self, error: TokenError) -> TokenError {
        if !error.may_be_token_failure() {
            return error;
        }
        let _shared = self.object_lock.read();
        self.diagnose(error)
    }

    /// The same for a caller that holds the lock.
    pub fn diagnose(&self, error: TokenError) -> TokenError {
        if !error.may_be_token_failure() {
            return error;
        }
        *self.health_check.checked_change.lock() = None;
        let is_healthy = self.open_session().is_ok_and(|session| self.run_health_check(&session).is_ok());
        match error {
            _ if is_healthy => error.with_cause(TokenErrorCause::Refused),
            TokenError::Call { .. } => error.with_cause(TokenErrorCause::Failed),
            _ => TokenError::Unhealthy(Box::new(error)),
        }
    }
}

// Tells wrong data from a failing device. Tokens return the same codes for both, and the health check neither
// decrypts, verifies nor wraps. So the data is only blamed if the same function accepts right data, and then refuses
// this data again.

const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };

/// The input that may be the cause of an ambiguous error.
#[derive(Clone, Copy)]
pub(crate) enum Input {
    Ciphertext,
    Signature,
    KeyToWrap,
    WrappedKey,
}

impl Input {
    /// None if the error is not ambiguous, or the token is known to have failed.
    pub fn suspected_by(error: &TokenError) -> Option<Self> {
        let TokenError::Call {
            call,
            code: CKR_DEVICE_ERROR | CKR_FUNCTION_FAILED | CKR_GENERAL_ERROR,
            cause: TokenErrorCause::Refused | TokenErrorCause::Caller(_),
        } = error
        else {
            return None;
        };
        match *call {
            "C_Decrypt" => Some(Self::Ciphertext),
            "C_Verify" | "C_VerifyRecover" => Some(Self::Signature),
            "C_WrapKey" => Some(Self::KeyToWrap),
            "C_UnwrapKey" => Some(Self::WrappedKey),
            _ => None,
        }
    }

    /// The error that blames it.
    pub fn refusal(self) -> TokenError {
        let (code, reason) = match self {
            Self::Ciphertext => (
                CKR_ENCRYPTED_DATA_INVALID,
                "the ciphertext was altered, or made with another key or parameter",
            ),
            Self::Signature => (CKR_SIGNATURE_INVALID, "the signature is not valid"),
            Self::KeyToWrap => {
                (CKR_KEY_NOT_WRAPPABLE, "this mechanism cannot wrap this key: use CKM_AES_KEY_WRAP_KWP")
            }
            Self::WrappedKey => (
                CKR_WRAPPED_KEY_INVALID,
                "the wrapped key was altered, made with another key or parameter, or is no key of this type",
            ),
        };
        TokenError::RefusedData(code, reason)
    }

    /// Fails if the token fails with a right input of this kind. The caller holds the exclusive lock.
    pub fn check_function(self, session: &Session) -> Result<()> {
        match self.try_right_data(session) {
            Err(TokenError::Call { code: CKR_DEVICE_MEMORY, .. }) => Ok(()),
            Err(error) if error.is_ambiguous() || error.cause() == TokenErrorCause::Failed => {
                Err(TokenError::FailsWithRightData(Box::new(error)))
            }
            // A token's policy may forbid the test.
            _ => Ok(()),
        }
    }

    fn try_right_data(self, session: &Session) -> Result<()> {
        let mut temporary = TempObjects::new(session);
        let algorithm =
            if let Self::Signature = self { KeyAlgorithm::GenericSecret { bytes: 32 } } else { AES };
        let usage = if let Self::Signature = self { A::VERIFY } else { A::DECRYPT };
        let template = key_wrap::checkable(algorithm, true, true).flag(usage, true);
        let key = key_wrap::generate_as(session, &mut temporary, algorithm, template.clone())?.key;
        match self {
            Self::Ciphertext => {
                let ciphertext = key_check::encrypt_zeros(session, key)?;
                if *session.run(Operation::Decrypt, &Mechanism::plain(CKM_AES_ECB), key, &ciphertext)?
                    != [0; 16]
                {
                    return Err(broken(Fault { call: "C_Decrypt", code: CKR_DEVICE_ERROR }));
                }
            }
            Self::Signature => {
                let hmac = Mechanism::plain(CKM_SHA256_HMAC);
                session.verify(&hmac, key, &[0], &session.run(Operation::Sign, &hmac, key, &[0])?)?;
            }
            Self::KeyToWrap | Self::WrappedKey => {
                let wrapping = temporary.add(generate_object_key(session)?);
                let wrapped = session.wrap(&session.rfc5649(), wrapping, key)?;
                temporary.add(session.unwrap(&session.rfc5649(), wrapping, &wrapped, &template)?);
            }
        }
        Ok(())
    }
}

impl TokenInner {
    /// Runs an operation that takes the lock itself, and replaces an ambiguous error by its cause.
    pub fn with_cause_of_error<T>(
        &self,
        session: &Session,
        work: impl Fn(&Session) -> Result<T>,
    ) -> Result<T> {
        let error = match work(session) {
            Err(error) => error,
            output => return output,
        };
        let Some(input) = Input::suspected_by(&error) else { return Err(error) };
        let _test = self.state.calls.begin_write();
        // A failed operation can invalidate its session. Opening and closing one count as writes.
        let fresh = {
            let _exclusive = self.object_lock.write();
            let fresh = self.open_session().map_err(broken)?;
            input.check_function(&fresh)?;
            fresh
        };
        let repeated = work(&fresh);
        let _exclusive = self.object_lock.write();
        drop(fresh);
        Err(match repeated {
            // A result would keep the first session in use, so the caller has to repeat the call.
            Ok(_) => TokenError::FailsWithRightData(Box::new(error)),
            Err(again) => Input::suspected_by(&again).map_or(again, Input::refusal),
        })
    }
}
