//! C_EncapsulateKey and C_DecapsulateKey. The secret is created in the token, and leaves it like a derived key.

use super::backend::Session;
use super::fips::check_mechanism;
use super::key_import::IncomingKey;
use super::token_state::TokenInner;
use super::watchdog::Work;
use super::{Token, TokenError, TransferMode, UsedKey, WrappedNewKey};
use cryptoki_sys::{CKF_DECAPSULATE, CKF_ENCAPSULATE};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, Mechanism, ObjectClass,
};

impl Token {
    /// Creates a secret key of a CKK_ type, and exports it as specified by `transfer`. With a `ciphertext`, the
    /// secret is decapsulated with the private `key`. Without one, it is encapsulated for the public `key`, and
    /// the ciphertext is among the new key's public attributes.
    ///
    /// # Errors
    /// Like [`Token::derive_and_wrap`].
    pub async fn encapsulate_or_decapsulate(
        &self,
        transfer: impl Into<TransferMode>,
        mechanism: &Mechanism,
        key: UsedKey,
        ciphertext: Option<Vec<u8>>,
        key_type: u64,
        attributes: &Attributes,
    ) -> Result<(KeyAlgorithm, WrappedNewKey), TokenError> {
        let mechanism = mechanism.clone();
        let incoming = IncomingKey::new(transfer.into(), ObjectClass::SecretKey, key_type, attributes);
        self.with_session(Work::Write, move |inner, session| match ciphertext {
            Some(ciphertext) => inner.decapsulate(session, incoming, &mechanism, &key, &ciphertext),
            None => inner.encapsulate(session, incoming, &mechanism, &key),
        })
        .await
    }
}

impl TokenInner {
    fn encapsulate(
        &self,
        session: &Session,
        incoming: IncomingKey,
        mechanism: &Mechanism,
        public: &UsedKey,
    ) -> Result<(KeyAlgorithm, WrappedNewKey), TokenError> {
        incoming.check()?;
        check_mechanism(&self.state.profile, mechanism, CKF_ENCAPSULATE, &[])?;
        let _exclusive = self.object_lock.write();
        // The key may be created twice. The last one is exported, so its ciphertext is the one that counts.
        let mut last = Vec::new();
        let (algorithm, mut new_key) = self.create_and_wrap_incoming(session, incoming, |incoming| {
            self.with_keys_exclusively([public], |[public]| {
                let (secret, ciphertext) = session.encapsulate(mechanism, public, &incoming.template())?;
                last = ciphertext;
                Ok(secret)
            })
        })?;
        new_key.public_attributes.insert(A::CIPHERTEXT, V::Bytes(last));
        Ok((algorithm, new_key))
    }

    fn decapsulate(
        &self,
        session: &Session,
        incoming: IncomingKey,
        mechanism: &Mechanism,
        private: &UsedKey,
        ciphertext: &[u8],
    ) -> Result<(KeyAlgorithm, WrappedNewKey), TokenError> {
        incoming.check()?;
        check_mechanism(&self.state.profile, mechanism, CKF_DECAPSULATE, &[])?;
        let _exclusive = self.object_lock.write();
        self.create_and_wrap_incoming(session, incoming, |incoming| {
            self.with_keys_exclusively([private], |[private]| {
                Ok(session.decapsulate(mechanism, private, ciphertext, &incoming.template())?)
            })
        })
    }
}
