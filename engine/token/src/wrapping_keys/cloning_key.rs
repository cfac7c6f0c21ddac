//! The token's cloning key: a P-256 pair whose private key can only agree on keys (ECDH). In a group without an SMK
//! it is the only way to the group's keys.
//!
//! The private key is not extractable, and an agreed key is a sensitive object with one usage. A peer's point is
//! checked before the token sees it, because points of another curve would reveal the private key. A pair that cannot
//! be tested is never replaced, because the keys that were cloned for it would be lost.

use crate::backend::Handle;
use crate::device::session::Session;
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::device::template;
use crate::device::template::Template;
use crate::objects::key_check;
use crate::objects::public_key::read_public;
use crate::token_state::TokenInner;
use crate::{Result, SmkPresence, TokenError};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, ParsedPublicKey};
use cryptoki_sys::{CKD_NULL, CKM_ECDH1_DERIVE};
use keyraft_core::domain::{
    AttributeType as A, CloningKey, Curve, KeyAlgorithm, Mechanism, ObjectClass, Parameters,
};
use keyraft_core::key_encoding::octet_string;

const PAIR: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);
/// The type of agreed keys and of object keys.
pub(crate) const WRAPPING_KEY: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };

impl TokenInner {
    /// Whether the token has a cloning key for its group, or belongs to another group.
    pub fn has_cloning_key(&self) -> Result<SmkPresence> {
        let group = self.group()?;
        let _exclusive = self.object_lock.write();
        if self.load_cloning_key()?.is_some() {
            return Ok(SmkPresence::Present);
        }
        let is_foreign = |tag: &Tag| matches!(tag, Tag::Smk(of, _) | Tag::Cloning(of) if *of != group);
        let has_other_groups = self.state.index.lock().found.keys().any(is_foreign);
        Ok(if has_other_groups { SmkPresence::Foreign } else { SmkPresence::Absent })
    }

    /// The public cloning key. The pair is created if the token does not have it.
    pub fn get_or_create_cloning_key(&self) -> Result<CloningKey> {
        let _exclusive = self.object_lock.write();
        if let Some(key) = self.load_cloning_key()? {
            return Ok(key);
        }
        let tag = Tag::Cloning(self.group()?);
        let mut unverified = TempObjects::new(&self.owner_session);
        let (public, private) = generate_agreement_pair(&self.owner_session, &mut unverified, |half| {
            half.flag(A::TOKEN, true).tagged(tag).read_only()
        })?;
        let key = read_point(&self.owner_session, public)?;
        if !self.is_pair(private, &key)? {
            return Err(TokenError::Differs("the two sides of its key agreement get different keys"));
        }
        unverified.release(public);
        unverified.release(private);
        self.state.index.lock().cloning_key = Some((private, key));
        Ok(key)
    }

    /// Generates the sender's pair for the agreements about one object.
    pub fn generate_ephemeral(
        &self,
        session: &Session,
        temporary: &mut TempObjects<'_>,
    ) -> Result<(Handle, CloningKey)> {
        let (public, private) = generate_agreement_pair(session, temporary, |half| half)?;
        Ok((private, read_point(session, public)?))
    }

    /// Both halves are token objects, because a private EC key need not know its point. A crash can leave a half of
    /// an earlier pair, so the halves are matched by use. The caller holds the exclusive lock.
    fn load_cloning_key(&self) -> Result<Option<CloningKey>> {
        let (session, tag) = (&self.owner_session, Tag::Cloning(self.group()?));
        let found = {
            let index = self.state.index.lock();
            if let Some((_, key)) = index.cloning_key {
                return Ok(Some(key));
            }
            index.found.get(&tag).cloned().unwrap_or_default()
        };
        let (mut public_halves, mut private_halves) = (Vec::new(), Vec::new());
        for half in found {
            let is_public =
                session.read_number_if_present(half, A::CLASS)? == Some(ObjectClass::PublicKey.number());
            if is_public { &mut public_halves } else { &mut private_halves }.push(half);
        }
        let mut result = Ok(None);
        for public in public_halves {
            for &private in &private_halves {
                match read_point(session, public)
                    .and_then(|key| Ok(self.is_pair(private, &key)?.then_some(key)))
                {
                    Ok(Some(key)) => {
                        self.state.index.lock().cloning_key = Some((private, key));
                        return Ok(Some(key));
                    }
                    Ok(None) => {}
                    // A pair that could not be tested must not be replaced.
                    Err(error) => result = Err(error),
                }
            }
        }
        result
    }

    /// True if both sides of an agreement get the same key.
    fn is_pair(&self, private: Handle, public: &CloningKey) -> Result<bool> {
        // A failed operation can invalidate its session.
        let session = self.open_session()?;
        let mut temporary = TempObjects::new(&session);
        let (ephemeral, ephemeral_public) = self.generate_ephemeral(&session, &mut temporary)?;
        let sender = temporary.add(agree(&session, ephemeral, public, A::ENCRYPT)?);
        let receiver = temporary.add(agree(&session, private, &ephemeral_public, A::ENCRYPT)?);
        Ok(key_check::encrypt_zeros(&session, sender)? == key_check::encrypt_zeros(&session, receiver)?)
    }
}

/// Returns the public and the private key. `complete` adds to both templates.
pub(crate) fn generate_agreement_pair(
    session: &Session,
    temporary: &mut TempObjects<'_>,
    complete: impl Fn(Template) -> Template,
) -> Result<(Handle, Handle)> {
    let public = template::object(ObjectClass::PublicKey, PAIR.key_type(), false)
        // Otherwise it could be destroyed without the PIN.
        .flag(A::PRIVATE, true)
        .extend(PAIR.size_attributes());
    let private =
        template::key(PAIR, false, true, false).usages(ObjectClass::PrivateKey, |usage| usage == A::DERIVE);
    let (public, private) =
        session.generate_pair(&Mechanism::plain(PAIR.generator()), &complete(public), &complete(private))?;
    Ok((temporary.add(public), temporary.add(private)))
}

/// ECDH with a peer's point, whose result is the shared secret itself.
pub(crate) fn ecdh(public: Vec<u8>) -> Mechanism {
    Mechanism {
        number: CKM_ECDH1_DERIVE,
        parameters: Parameters::Ecdh { kdf: CKD_NULL, shared: Vec::new(), public },
    }
}

/// The AES key that a private key agrees on with a peer, as a session object with one usage. It is the shared secret
/// itself, because SoftHSM has no key derivation function for ECDH.
pub(crate) fn agree(session: &Session, private: Handle, peer: &CloningKey, usage: A) -> Result<Handle> {
    let point = peer.point();
    // Points of another curve would reveal the private key of a token that does not check them.
    ParsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, &point)
        .map_err(|_| TokenError::BadInput("a cloning key that is not on P-256"))?;

    let template = template::key(WRAPPING_KEY, false, true, false)
        .usages(ObjectClass::SecretKey, |granted| granted == usage)
        .extend(WRAPPING_KEY.size_attributes());
    session.derive(&ecdh(octet_string(&point)), private, &template)
}

fn read_point(session: &Session, public: Handle) -> Result<CloningKey> {
    CloningKey::from_point(read_public(session, public, PAIR)?.key())
        .ok_or(TokenError::Differs("its cloning key is not a P-256 key"))
}
