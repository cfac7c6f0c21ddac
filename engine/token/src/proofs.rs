//! Tries at `init` what a group would otherwise first try in a disaster, or when its second member joins.

use super::finding::Finding;
use super::smk::{self, SMK, parse_rsa};
use super::temp_objects::TempObjects;
use super::watchdog::Work;
use super::{RecoveryKey, Result, Token, TokenError, TokenErrorCause, key_check, key_wrap, template};
use keyraft_core::domain::{Attributes, CloneRecipients, Generation, ObjectClass};

impl Token {
    /// What the probe has found.
    pub fn findings(&self) -> &[Finding] {
        &self.workers.state.findings
    }

    /// How calls are adapted to this token, in the words of the configuration.
    pub fn dialect(&self) -> Vec<String> {
        self.workers.state.device.dialect.read().names()
    }

    /// A failed step, with the mechanism and the attribute of the refused call.
    pub fn explain(&self, step: &str, error: &TokenError, remedy: &str) -> Finding {
        self.workers.state.device.explain(step, error, remedy)
    }

    /// Restores a test key with a stand-in for the offline recovery key (SubjectPublicKeyInfo), and wraps one for
    /// the real one.
    ///
    /// # Errors
    /// Such a token could not be restored.
    pub async fn prove_restore(&self, recovery_spki: &[u8]) -> Result<()> {
        let recipient = parse_rsa(recovery_spki)?;
        let proof = self.with_session(Work::Write, move |inner, session| {
            let size = recipient.algorithm();
            // Tokens list the usual sizes, and have those in between.
            let types = inner.state.profile.supported_key_types.range(size..);
            if !types.into_iter().any(|larger| larger.key_type() == size.key_type()) {
                inner.check_supported(size, false)?;
            }
            let _exclusive = inner.object_lock.write();
            let (mut temporary, stand_in) = (TempObjects::new(session), RecoveryKey::fixed()?);
            let key = temporary.add(smk::import_recovery_key(session, stand_in, None)?);
            smk::check_unwrapping(session, key, stand_in.public_key())?;
            super::public_key::wrap_for(
                session,
                temporary.add(smk::generate_extractable_smk(session)?),
                &recipient,
            )
        });
        let remedy = "Allow the import of RSA private keys of that size in the token's policy, or create the group on \
                      another member";
        proof.await.map(drop).map_err(|error| self.unsuitable("restore from the recovery key", error, remedy))
    }

    /// Clones a test key for this token, hands it on as for a new member, and uses the result.
    ///
    /// # Errors
    /// No second member would get the keys of this one.
    pub async fn prove_cloning(&self) -> Result<()> {
        let proof = self.with_session(Work::Write, |inner, session| {
            let own = CloneRecipients { tokens: vec![inner.get_or_create_cloning_key()?], recovery: None };
            let _exclusive = inner.object_lock.write();
            let (mut temporary, generation) = (TempObjects::new(session), Generation(1));
            let key = key_wrap::generate(session, &mut temporary, SMK, true)?;
            let cloned = inner.clone_key(session, &own, SMK, &Attributes::new(), &key)?;
            let handed_on = inner.change_recipients(session, generation, &cloned.bytes, &own)?;
            let template = template::key(SMK, false, true, false)
                .usages(ObjectClass::SecretKey, |usage| usage == key_check::usage(SMK));
            let copy = temporary.add(inner.unwrap_clone(session, generation, &handed_on.bytes, &template)?);
            let is_same =
                key_check::encrypt_zeros(session, copy)? == key_check::encrypt_zeros(session, key.key)?;
            if is_same {
                Ok(())
            } else {
                Err(TokenError::Differs("a key is another one after it was handed on"))
            }
        });
        let remedy = "Allow ECDH without a key derivation function (CKD_NULL) and the export of unwrapped keys, or use \
                      --replication smk";
        proof.await.map_err(|error| self.unsuitable("hand a key on by cloning", error, remedy))
    }

    /// The refusal of a healthy token, as the step that it fails.
    pub fn unsuitable(&self, step: &str, error: TokenError, remedy: &str) -> TokenError {
        match error.cause() {
            TokenErrorCause::Refused => TokenError::Unsuitable(Box::new(self.explain(step, &error, remedy))),
            _ => error,
        }
    }
}
