//! The health check, with keys of its own. It also tells a token's failure from a refusal.

use crate::device::session::Session;
use crate::error::Fault;
use crate::objects::key_check;
use crate::token_state::{TokenInner, broken};
use crate::{Result, TokenError, TokenErrorCause};
use cryptoki_sys::CKR_DEVICE_ERROR;
use keyraft_core::domain::AttributeType as A;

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
