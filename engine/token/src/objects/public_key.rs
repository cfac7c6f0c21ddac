//! Reads a public key from a token, and creates one in it.
//!
//! `wrap_for` wraps for whatever key it is given, so its caller must know whose key that is.

use super::session_object_cache::PUBLIC_USAGES;
use crate::backend::Handle;
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::device::template;
use crate::{Result, TokenError};
use keyraft_core::domain::{AttributeRecord, AttributeType as A, KeyAlgorithm, ObjectClass};
use keyraft_core::key_encoding::PublicKey;

/// The public attributes of a key pair, read from its public key, or from a private key that has them.
pub(crate) fn read_public(session: &Session, key: Handle, algorithm: KeyAlgorithm) -> Result<PublicKey> {
    // The CKA_VALUE of a private key is not its public key.
    let is_private = || session.read_number(key, A::CLASS) != Some(ObjectClass::PublicKey.number());
    let public = if algorithm.is_post_quantum() && is_private() {
        PublicKey::parse(&session.read(key, A::PUBLIC_KEY_INFO)?)
    } else {
        PublicKey::from_attributes(algorithm, |attribute| session.read(key, attribute))?
    };
    public
        .filter(|public| public.algorithm() == algorithm)
        .ok_or(TokenError::Differs("its public attributes are not those of this key type"))
}

/// Creates a public key as a session object with these usages.
pub(crate) fn create_public(session: &Session, public: &PublicKey, usages: &[A]) -> Result<Handle> {
    let public_attributes =
        public.attributes().into_iter().filter(|(attribute, _)| *attribute != A::PUBLIC_KEY_INFO);
    let template = template::object(ObjectClass::PublicKey, public.algorithm().key_type(), false)
        .flag(A::PRIVATE, false)
        .usages(ObjectClass::PublicKey, |usage| usages.contains(&usage))
        .extend(public_attributes)
        .extend(public.value());
    session.create(&template)
}

pub(crate) fn public_key_of(record: &AttributeRecord) -> Result<PublicKey> {
    PublicKey::parse(record.bytes(A::PUBLIC_KEY_INFO))
        .ok_or(TokenError::BadInput("the record contains no supported public key"))
}

/// Creates the public key of a record as a session object, with the usages of that record.
pub(crate) fn create_public_of(session: &Session, record: &AttributeRecord) -> Result<Handle> {
    let usages: Vec<A> = PUBLIC_USAGES.into_iter().filter(|usage| record.flag(*usage)).collect();
    create_public(session, &public_key_of(record)?, &usages)
}

/// Wraps a secret for an RSA key, by OAEP.
pub(crate) fn wrap_for(session: &Session, key: Handle, public: &PublicKey) -> Result<Vec<u8>> {
    let mut temporary = TempObjects::new(session);
    let recipient = temporary.add(create_public(session, public, &[A::WRAP])?);
    Ok(session.wrap(&session.oaep_hash().mechanism(), recipient, key)?)
}
