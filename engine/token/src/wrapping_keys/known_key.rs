//! An AES key that both the token and this process know. It shows what a token really wraps, and brings values into
//! tokens that refuse C_CreateObject. No token ever wraps a key of the group with it.
//!
//! For a secret value, the token generates the key and wraps it for an RSA key that only this process has. The fixed
//! RSA key, which everybody knows, is for test keys only.

use crate::backend::Handle;
use crate::device::session::Session;
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::objects::public_key::wrap_for;
use crate::{RecoveryKey, Result, TokenError};
use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrapPadded};
use keyraft_core::domain::{AttributeType as A, KeyAlgorithm, Mechanism, ObjectClass};
use zeroize::Zeroizing;

const NOT_RFC5649: TokenError = TokenError::Differs("its AES key wrap is not that of RFC 5649");

/// A temporary wrapping key, and its value.
pub(crate) struct KnownKey {
    pub handle: Handle,
    value: Zeroizing<Vec<u8>>,
}

impl KnownKey {
    /// For a value that is secret. The token generates the key, because some distrust imported ones.
    pub fn one_time<T>(session: &Session, work: impl FnOnce(Self) -> Result<T>) -> Result<T> {
        let mut temporary = TempObjects::new(session);
        work(Self::receive(
            session,
            temporary.add(generate_object_key(session)?),
            RecoveryKey::of_process()?,
        )?)
    }

    /// Lets the token wrap a key for an RSA key of this process.
    pub fn receive(session: &Session, handle: Handle, recipient: &RecoveryKey) -> Result<Self> {
        let value = recipient.decrypt(&wrap_for(session, handle, recipient.public_key())?);
        Ok(Self {
            handle,
            value: value.map_err(|_| TokenError::Differs("its RSA-OAEP is not that of RFC 8017"))?,
        })
    }

    /// Creates a key from the bytes of a secret, or from PKCS#8.
    pub fn import(&self, session: &Session, value: &[u8], template: &Template) -> Result<Handle> {
        session.unwrap(&session.rfc5649(), self.handle, &wrap(&self.value, value)?, template)
    }

    /// What the token wraps for an extractable key.
    pub fn export(&self, session: &Session, key: Handle) -> Result<Vec<u8>> {
        let wrapped = session.wrap(&session.rfc5649(), self.handle, key)?;
        let mut value = vec![0; wrapped.len()];
        Ok(kek(&self.value)?.unwrap_with_padding(&wrapped, &mut value).map_err(|_| NOT_RFC5649)?.to_vec())
    }
}

/// RFC 5649 outside of a token.
pub(crate) fn wrap(key: &[u8], value: &[u8]) -> Result<Vec<u8>> {
    let mut wrapped = vec![0; value.len() + 15];
    Ok(kek(key)?.wrap_with_padding(value, &mut wrapped).map_err(|_| NOT_RFC5649)?.to_vec())
}

fn kek(key: &[u8]) -> Result<AesKek> {
    AesKek::new(&AES_256, key).map_err(|_| TokenError::Differs("its AES key has another length"))
}

/// Generates a session key that wraps, and can be wrapped.
pub(crate) fn generate_object_key(session: &Session) -> Result<Handle> {
    let algorithm = KeyAlgorithm::Aes { bits: 256 };
    let template = template::key(algorithm, false, true, true)
        .usages(ObjectClass::SecretKey, |usage| usage == A::WRAP || usage == A::UNWRAP)
        .extend(algorithm.size_attributes());
    session.generate(&Mechanism::plain(algorithm.generator()), &template)
}
