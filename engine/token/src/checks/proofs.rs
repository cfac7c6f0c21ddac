//! Tries at `init` and `join` what would otherwise first fail in a disaster, or after the group has changed.

use super::finding::Finding;
use super::known_answers::SECRET;
use crate::device::session::Role;
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::objects::{key_check, key_wrap};
use crate::workers::watchdog::Work;
use crate::wrapping_keys::smk::{self, Purpose, SMK, parse_rsa};
use crate::{MemberKeys, RecoveryKey, Result, Token, TokenError, TokenErrorCause};
use keyraft_core::domain::{Attributes, CloneRecipients, Generation};

// The names of the steps.
pub(crate) const MEMBER_KEYS: &str = "create the member's keys";
pub(crate) const TAKE_SMK: &str = "take the SMK";
pub(crate) const RESTORE: &str = "restore from the recovery key";
pub(crate) const CLONING: &str = "hand a key on by cloning";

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

    /// [`Token::get_or_create_member_keys`], and a decryption as at each start.
    ///
    /// # Errors
    /// Such a member could not start.
    pub async fn prove_member_keys(&self) -> Result<MemberKeys> {
        let proof = async {
            let keys = self.get_or_create_member_keys().await?;
            let is_same = *self.decrypt(&self.encrypt_to_self(SECRET).await?).await? == SECRET;
            if is_same {
                Ok(keys)
            } else {
                Err(TokenError::Differs("its RSA-OAEP decrypts to something else"))
            }
        };
        let remedy = "Allow stored RSA-3072 keys that unwrap or decrypt with OAEP in the token's policy, and check its \
                      free space";
        match proof.await {
            Err(error) if self.check_health().await.is_ok() => {
                Err(self.unsuitable(MEMBER_KEYS, error, remedy))
            }
            result => result,
        }
    }

    /// Stores a test key as a delivered SMK is stored, unwraps with it, and destroys it.
    ///
    /// # Errors
    /// The group would admit a member that cannot take its keys.
    pub async fn prove_join(&self) -> Result<()> {
        let proof = self.with_session(Work::Write, |inner, _| {
            let transport = inner.member_key(Purpose::Transport)?;
            // No group has this generation, so a member destroys such a key if a crash leaves it.
            let stored = smk::smk_template(Some(Tag::Smk(inner.group()?, Generation(0))));
            let _exclusive = inner.object_lock.write();
            let session = &inner.state.device.open(Role::Proof)?;
            let mut temporary = TempObjects::new(session);
            let original = temporary.add(smk::generate_extractable_smk(session)?);
            let delivery = crate::objects::public_key::wrap_for(session, original, &transport.public)?;
            let key = temporary.add(session.unwrap(
                &session.oaep_hash().mechanism(),
                transport.handle,
                &delivery,
                &stored,
            )?);
            let self_blob = session.wrap(&session.rfc5649(), key, original)?;
            temporary.add(session.unwrap(&session.rfc5649(), key, &self_blob, &smk::smk_template(None))?);
            Ok(())
        });
        let remedy = "Allow AES keys to be unwrapped with RSA-OAEP and stored in the token's policy, and check its free \
                      space";
        proof.await.map_err(|error| self.unsuitable(TAKE_SMK, error, remedy))
    }

    /// Restores a test key with a stand-in for the offline recovery key (SubjectPublicKeyInfo), and wraps one for
    /// the real one.
    ///
    /// # Errors
    /// Such a token could not be restored.
    pub async fn prove_restore(&self, recovery_spki: &[u8]) -> Result<()> {
        let recipient = parse_rsa(recovery_spki)?;
        let proof = self.with_session(Work::Write, move |inner, session| {
            // A simulated token imports no other RSA key than its recovery key.
            #[cfg(feature = "test-hooks")]
            if let crate::backend::Module::Model(_) = inner.state.device.module {
                return Ok(Vec::new());
            }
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
            crate::objects::public_key::wrap_for(
                session,
                temporary.add(smk::generate_extractable_smk(session)?),
                &recipient,
            )
        });
        let remedy = "Allow the import of RSA private keys of that size in the token's policy, or create the group on \
                      another member";
        proof.await.map(drop).map_err(|error| self.unsuitable(RESTORE, error, remedy))
    }

    /// Clones a test key for this token, hands it on as for a new member, and uses the result.
    ///
    /// # Errors
    /// No second member would get the keys of this one.
    pub async fn prove_cloning(&self) -> Result<()> {
        let proof = self.with_session(Work::Write, |inner, session| {
            let own =
                CloneRecipients { tokens: vec![inner.get_or_create_cloning_key()?], recovery: Vec::new() };
            let _exclusive = inner.object_lock.write();
            let (mut temporary, generation) = (TempObjects::new(session), Generation(1));
            let key = key_wrap::generate(session, &mut temporary, SMK, true)?;
            let cloned = inner.clone_key(session, &own, SMK, &Attributes::new(), &key)?;
            let handed_on = inner.change_recipients(session, generation, &cloned.bytes, &own)?;
            let template = key_wrap::checkable(SMK, true, false);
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
        proof.await.map_err(|error| self.unsuitable(CLONING, error, remedy))
    }

    /// The refusal of a healthy token, as the step that it fails.
    pub fn unsuitable(&self, step: &str, error: TokenError, remedy: &str) -> TokenError {
        match error.cause() {
            TokenErrorCause::Refused => TokenError::Unsuitable(Box::new(self.explain(step, &error, remedy))),
            _ => error,
        }
    }
}
