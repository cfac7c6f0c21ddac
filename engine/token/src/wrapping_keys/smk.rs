//! The SMK (storage master key), and the member's own RSA keys.
//!
//! The stored SMK is not extractable, and only wraps and unwraps. To pass it on, the token unwraps the SMK's own blob
//! as a temporary key that can be wrapped and used for nothing else, so this file never sees the value. The same blob
//! identifies a delivered SMK, because RFC 5649 fails under any other key. An SMK is never replaced by another one of
//! its generation.
//!
//! The holder of the token's PIN can take the same steps with a key of their own. That is why a member is trusted with
//! all keys that are not locked. In a group that clones, the blobs are empty, and the cloning key takes the SMK's
//! place.

use crate::backend::Handle;
use crate::device::session::Session;
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::error::retry;
use crate::objects::key_wrap;
use crate::objects::public_key::{read_public, wrap_for};
use crate::token_state::{MemberKey, Smk, TokenInner};
use crate::{NewSmk, RecoveryKey, Result, SmkPresence, TokenError, TokenErrorCause};
use cryptoki_sys::CKR_VENDOR_DEFINED;
use keyraft_core::domain::{AttributeType as A, Generation, KeyAlgorithm, Mechanism, ObjectClass};
use keyraft_core::key_encoding::PublicKey;

pub(crate) const SMK: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
pub(crate) const MEMBER_KEY: KeyAlgorithm = KeyAlgorithm::Rsa { bits: 3072 };

/// The purpose of each of the two RSA keys. If one key had both usages, C_Decrypt would return the SMK.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Unwraps SMKs only.
    Transport,
    /// Decrypts the secrets in the data directory only.
    Unlock,
}

impl TokenInner {
    /// The member's key for a purpose. Created if the token does not have it.
    pub fn member_key(&self, purpose: Purpose) -> Result<MemberKey> {
        let _exclusive = self.object_lock.write();
        let tag = if purpose == Purpose::Transport { Tag::Transport } else { Tag::Unlock };
        if let Some(known) = self.state.index.lock().member_keys.get(&tag) {
            return Ok(known.clone());
        }
        let found = self.state.index.lock().found.get(&tag).and_then(|handles| handles.first().copied());
        let handle = found.map_or_else(|| self.create_member_key(purpose, tag), Ok)?;
        let key = MemberKey { handle, public: read_public(&self.owner_session, handle, MEMBER_KEY)? };
        self.state.index.lock().member_keys.insert(tag, key.clone());
        Ok(key)
    }

    fn create_member_key(&self, purpose: Purpose, tag: Tag) -> Result<Handle> {
        let public = template::object(ObjectClass::PublicKey, MEMBER_KEY.key_type(), false)
            .extend(MEMBER_KEY.size_attributes());
        let private = template::key(MEMBER_KEY, true, true, false).usages(ObjectClass::PrivateKey, |_| false);
        let private = member_key_template(purpose, private.tagged(tag));
        #[cfg(feature = "test-hooks")]
        if let Some(key) = crate::model::test_member_key(purpose as usize) {
            return key_wrap::create(&self.owner_session, private, MEMBER_KEY, &key);
        }
        let mechanism = Mechanism::plain(MEMBER_KEY.generator());
        let (public, private) = self.owner_session.generate_pair(&mechanism, &public, &private)?;
        self.owner_session.destroy(public)?;
        Ok(private)
    }

    pub fn create_smk(
        &self,
        session: &Session,
        generation: Generation,
        recovery: Option<&[u8]>,
    ) -> Result<NewSmk> {
        let transport = self.member_key(Purpose::Transport)?;
        let tag = Tag::Smk(self.group()?, generation);
        let recovery = recovery.map(parse_rsa).transpose()?;
        let _exclusive = self.object_lock.write();
        if self.has_generation(generation)? {
            return Err(TokenError::ForeignSmk(generation));
        }
        let mut temporary = TempObjects::new(session);
        let extractable_smk = temporary.add(generate_extractable_smk(session)?);
        let wrapped = wrap_for(session, extractable_smk, &transport.public)?;
        let recovery = recovery.map(|public| wrap_for(session, extractable_smk, &public)).transpose()?;
        let token =
            self.owner_session.unwrap_by_oaep(transport.handle, &wrapped, &smk_template(Some(tag)))?;
        let result = session
            .wrap(&session.rfc5649(), token, extractable_smk)
            .map_err(TokenError::from)
            .and_then(|self_blob| {
                self.register_smk(generation, token, &self_blob)?;
                Ok(self_blob)
            });
        if result.is_err() {
            self.discard(token)?;
        }
        Ok(NewSmk { self_blob: result?, recovery })
    }

    /// Checks whether the token has the SMK that wrapped itself in this blob.
    pub fn has_smk(&self, generation: Generation, self_blob: &[u8]) -> Result<SmkPresence> {
        if self_blob.is_empty() {
            return self.has_cloning_key();
        }
        let group = self.group()?;
        let _exclusive = self.object_lock.write();
        let (known, candidates, has_other_groups) = {
            let index = self.state.index.lock();
            let known = index.smks.get(&generation).map(|smk| smk.token);
            let candidates = index.found.get(&Tag::Smk(group, generation)).cloned().unwrap_or_default();
            let has_other_groups = index.found.keys().any(|tag| matches!(tag, Tag::Smk(g, _) if *g != group));
            (known, candidates, has_other_groups)
        };
        if let Some(handle) = known {
            let verified = self.can_unwrap(handle, self_blob)?;
            return Ok(if verified { SmkPresence::Present } else { SmkPresence::Foreign });
        }
        let mut verified = Vec::new();
        for handle in &candidates {
            if self.can_unwrap(*handle, self_blob)? {
                verified.push(*handle);
            }
        }
        match verified.split_first() {
            Some((first, rest)) => {
                self.register_smk(generation, *first, self_blob)?;
                // If the process is killed during a write to the token, it may contain additional complete
                // copies of the same key.
                for duplicate in rest {
                    self.destroy(*duplicate)?;
                }
                Ok(SmkPresence::Present)
            }
            None if candidates.is_empty() && !has_other_groups => Ok(SmkPresence::Absent),
            None => Ok(SmkPresence::Foreign),
        }
    }

    /// Wraps the SMK for another member's transport key. Only during this call does it exist as an
    /// extractable session object, which can be used for nothing else.
    pub fn wrap_smk_for(
        &self,
        session: &Session,
        generation: Generation,
        self_blob: &[u8],
        recipient: &[u8],
    ) -> Result<Vec<u8>> {
        let recipient = parse_rsa(recipient)?;
        if self_blob.is_empty() {
            return Ok(Vec::new());
        }
        let smk = self.smk(generation)?;
        let _exclusive = self.object_lock.write();
        let mut temporary = TempObjects::new(session);
        let template = template::key(SMK, false, true, true).usages(ObjectClass::SecretKey, |_| false);
        let copy = temporary.add(session.unwrap(&session.rfc5649(), smk, self_blob, &template)?);
        wrap_for(session, copy, &recipient)
    }

    /// Imports a delivered SMK, verifies it with its own blob, and destroys it if it is a different one.
    pub fn import_smk(&self, generation: Generation, wrapped: &[u8], self_blob: &[u8]) -> Result<()> {
        if self_blob.is_empty() {
            return self.get_or_create_cloning_key().map(drop);
        }
        if self.needs_smk(generation, self_blob)? {
            let transport = self.member_key(Purpose::Transport)?;
            let _exclusive = self.object_lock.write();
            self.unwrap_smk(generation, transport.handle, wrapped, self_blob)?;
        }
        Ok(())
    }

    /// Stores the recovery key until a generation is retired, because none of its keys is cloned for this token.
    pub fn store_recovery_key(&self, generation: Generation, recovery: &RecoveryKey) -> Result<()> {
        let (session, tag) = (&self.owner_session, Tag::Smk(self.group()?, generation));
        let _exclusive = self.object_lock.write();
        if self.has_generation(generation)? {
            return Ok(());
        }

        let mut temporary = TempObjects::new(session);
        let stored = temporary.add(import_recovery_key(session, recovery, Some(tag))?);
        // A token that does not unwrap with it has to say so before the restore changes anything.
        check_unwrapping(session, stored, recovery.public_key())?;
        temporary.release(stored);
        self.state.index.lock().found.insert(tag, vec![stored]);
        Ok(())
    }

    /// False if the token already has this SMK. A different SMK is never replaced.
    pub fn needs_smk(&self, generation: Generation, self_blob: &[u8]) -> Result<bool> {
        match self.has_smk(generation, self_blob)? {
            SmkPresence::Present => Ok(false),
            SmkPresence::Foreign if self.has_generation(generation)? => {
                Err(TokenError::ForeignSmk(generation))
            }
            SmkPresence::Foreign | SmkPresence::Absent => Ok(true),
        }
    }

    /// Unwraps an SMK as a token object, verifies it with its own blob, and destroys it if it is a different
    /// one. The caller holds the exclusive lock.
    pub fn unwrap_smk(
        &self,
        generation: Generation,
        unwrapper: Handle,
        wrapped: &[u8],
        self_blob: &[u8],
    ) -> Result<()> {
        let tag = Tag::Smk(self.group()?, generation);
        let token = self.owner_session.unwrap_by_oaep(unwrapper, wrapped, &smk_template(Some(tag)))?;
        let result = self.can_unwrap(token, self_blob).and_then(|is_same| {
            if is_same {
                self.register_smk(generation, token, self_blob)
            } else {
                Err(TokenError::Differs("the delivered SMK does not decrypt its own wrapped copy"))
            }
        });
        if result.is_err() {
            self.discard(token)?;
        }
        result
    }

    fn has_generation(&self, generation: Generation) -> Result<bool> {
        let group = self.group()?;
        let index = self.state.index.lock();
        Ok(index.smks.contains_key(&generation) || index.found.contains_key(&Tag::Smk(group, generation)))
    }

    /// Records an SMK and creates a session copy for operations. It is unwrapped from its own blob, so its
    /// protection is not weaker than that of the token object.
    fn register_smk(&self, generation: Generation, token: Handle, self_blob: &[u8]) -> Result<()> {
        let session_copy = self.owner_session.unwrap(
            &self.owner_session.rfc5649(),
            token,
            self_blob,
            &smk_template(None),
        )?;

        let group = self.group()?;
        let mut index = self.state.index.lock();
        index.found.remove(&Tag::Smk(group, generation));
        index.smks.insert(generation, Smk { token, session_copy });
        Ok(())
    }

    /// RFC 5649 protects the integrity, so only the right SMK unwraps its blob. An error means that the token
    /// is broken.
    fn can_unwrap(&self, smk: Handle, self_blob: &[u8]) -> Result<bool> {
        match retry(|| check_self_blob(&self.owner_session, smk, self_blob)) {
            Ok(()) => Ok(true),
            // Neither a vendor's code nor an error after the unwrapping says that this is another key.
            Err(
                error @ (TokenError::Call { code: CKR_VENDOR_DEFINED.., .. }
                | TokenError::ProtectionNotEnforced),
            ) => Err(error),
            Err(error @ TokenError::Call { call, .. }) if call != "C_UnwrapKey" => Err(error),
            Err(error) => match self.diagnose(error) {
                error if error.cause() == TokenErrorCause::Failed => Err(error),
                _ => Ok(false),
            },
        }
    }
}

/// Checks that a blob is this SMK under itself. The copy has to unwrap it too: otherwise any AES key under a locked SMK
/// would pass that off as an ordinary one.
pub(crate) fn check_self_blob(session: &Session, smk: Handle, self_blob: &[u8]) -> Result<()> {
    let mut temporary = TempObjects::new(session);
    let unwrap = |key| session.unwrap(&session.rfc5649(), key, self_blob, &smk_template(None));
    let copy = temporary.add(unwrap(smk)?);
    temporary.add(unwrap(copy)?);
    Ok(())
}

/// Adds the usage and the protection of one of the member's RSA keys.
pub(crate) fn member_key_template(purpose: Purpose, template: Template) -> Template {
    match purpose {
        Purpose::Transport => template
            .flag(A::UNWRAP, true)
            .nested(A::UNWRAP_TEMPLATE, &[(A::SENSITIVE, true), (A::EXTRACTABLE, false)]),
        Purpose::Unlock => template.flag(A::DECRYPT, true),
    }
    .read_only()
}

/// The template of the SMK as a token object, or as a session object with the same protection.
pub(crate) fn smk_template(tag: Option<Tag>) -> Template {
    let template = template::key(SMK, tag.is_some(), true, false)
        .usages(ObjectClass::SecretKey, |usage| usage == A::WRAP || usage == A::UNWRAP)
        .nested(A::UNWRAP_TEMPLATE, &[(A::SENSITIVE, true)]);
    tag.into_iter().fold(template, Template::tagged).read_only()
}

/// The recovery key as an object that only unwraps: a token object if it has a tag.
pub(crate) fn import_recovery_key(session: &Session, key: &RecoveryKey, tag: Option<Tag>) -> Result<Handle> {
    let algorithm = key.public_key().algorithm();
    let template = template::key(algorithm, tag.is_some(), true, false)
        .usages(ObjectClass::PrivateKey, |usage| usage == A::UNWRAP);
    key_wrap::create(
        session,
        tag.into_iter().fold(template, Template::tagged).read_only(),
        algorithm,
        key.pkcs8()?,
    )
}

/// Delivers a test SMK to an RSA key of this token.
pub(crate) fn check_unwrapping(session: &Session, private: Handle, public: &PublicKey) -> Result<()> {
    let mut temporary = TempObjects::new(session);
    let wrapped = wrap_for(session, temporary.add(generate_extractable_smk(session)?), public)?;
    temporary.add(session.unwrap(
        &session.oaep_hash().mechanism(),
        private,
        &wrapped,
        &smk_template(None),
    )?);
    Ok(())
}

/// Generates an SMK as a session object that can be wrapped, and used for nothing else.
pub(crate) fn generate_extractable_smk(session: &Session) -> Result<Handle> {
    let template = template::key(SMK, false, true, true)
        .usages(ObjectClass::SecretKey, |_| false)
        .number(A::VALUE_LEN, 32);
    session.generate(&Mechanism::plain(SMK.generator()), &template)
}

/// Checks that a key can be an offline recovery key: an RSA SubjectPublicKeyInfo (DER) of 2048 to 4096 bits.
/// Few tokens can unwrap with a longer one.
///
/// # Errors
/// Describes the problem with the key.
pub fn check_recovery_key(spki: &[u8]) -> Result<()> {
    match parse_rsa(spki)?.algorithm() {
        KeyAlgorithm::Rsa { bits } if bits > 4096 => {
            Err(TokenError::BadInput("an RSA key of more than 4096 bits"))
        }
        _ => Ok(()),
    }
}

/// Reads an RSA SubjectPublicKeyInfo of at least 2048 bits.
pub(crate) fn parse_rsa(spki: &[u8]) -> Result<PublicKey> {
    let key = PublicKey::parse(spki);
    match key.as_ref().map(PublicKey::algorithm) {
        Some(weak) if weak.is_weak() => {
            return Err(TokenError::BadInput("an RSA key of less than 2048 bits"));
        }
        Some(KeyAlgorithm::Rsa { .. }) => key,
        _ => None,
    }
    .ok_or(TokenError::BadInput("no RSA public key (SubjectPublicKeyInfo, DER)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_key_size_is_checked() {
        for (bits, is_valid) in [(1024, false), (2048, true), (4096, true), (6144, false)] {
            let key = PublicKey::from_numbers(&vec![0xC1; bits / 8], &[1, 0, 1]).expect("a key");
            assert_eq!(check_recovery_key(key.spki()).is_ok(), is_valid, "{bits}");
        }
    }
}
