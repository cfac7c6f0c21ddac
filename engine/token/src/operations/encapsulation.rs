//! C_EncapsulateKey and C_DecapsulateKey. The secret is created in the token, and leaves it like a derived key.
//!
//! So it is readable only if a derived key with the same template would be. Only the ciphertext is added to its public
//! attributes.

use crate::device::fips::check_mechanism;
use crate::objects::key_import::IncomingKey;
use crate::workers::watchdog::Work;
use crate::{Result, Token, TransferMode, UsedKey, WrappedNewKey};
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
    ) -> Result<(KeyAlgorithm, WrappedNewKey)> {
        let mechanism = mechanism.clone();
        let incoming = IncomingKey::new(transfer.into(), ObjectClass::SecretKey, key_type, attributes);
        self.with_session(Work::Write, move |inner, session| {
            incoming.check()?;
            let function = if ciphertext.is_some() { CKF_DECAPSULATE } else { CKF_ENCAPSULATE };
            check_mechanism(&inner.state.profile, &mechanism, function, &[])?;
            let mut exclusive = inner.object_lock.write();
            // The key may be created twice. The last one is exported, so its ciphertext is the one that counts.
            let mut last = None;
            let (algorithm, mut new_key) =
                inner.create_and_wrap_incoming(session, &mut exclusive, incoming, |incoming, _| {
                    inner.with_keys_exclusively([&key], |[key]| {
                        if let Some(ciphertext) = &ciphertext {
                            return session.decapsulate(&mechanism, key, ciphertext, &incoming.template());
                        }
                        let (secret, ciphertext) =
                            session.encapsulate(&mechanism, key, &incoming.template())?;
                        last = Some((A::CIPHERTEXT, V::Bytes(ciphertext)));
                        Ok(secret)
                    })
                })?;
            new_key.public_attributes.extend(last);
            Ok((algorithm, new_key))
        })
        .await
    }
}
