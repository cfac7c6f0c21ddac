//! Reads the value of a wrapped key, for a registered key that an operator releases to its client.
//!
//! This turns a sensitive key into a readable one, and relies on the caller's check that the client has registered it.
//! A locked key is refused.

use super::key_wrap;
use crate::device::temp_objects::TempObjects;
use crate::workers::watchdog::Work;
use crate::{Result, Token};
use keyraft_core::domain::{AttributeRecord, Generation, KeyAlgorithm, WrappedKey};
use zeroize::Zeroizing;

impl Token {
    /// The value of a key that is wrapped under a generation, as the record of a readable key has it. The caller
    /// decides whether this key may leave the tokens.
    ///
    /// # Errors
    /// The token does not support the key, has no readable keys, lacks the SMK, or fails.
    pub async fn read_wrapped_key(
        &self,
        generation: Generation,
        record: &AttributeRecord,
        key: &WrappedKey,
    ) -> Result<Zeroizing<Vec<u8>>> {
        let (record, wrapped) = (record.clone(), key.clone());
        self.with_session(Work::Write, move |inner, session| {
            let _exclusive = inner.object_lock.write();
            let mut temporary = TempObjects::new(session);
            let (algorithm, original) =
                inner.unwrap_extractable(session, &mut temporary, generation, &record, &wrapped)?;
            let mut value = key_wrap::read_copy(session, original.key, algorithm)?;
            if let KeyAlgorithm::Ec(curve) = algorithm {
                // Some tokens leave out the leading zeros of a scalar, which PKCS#8 needs.
                let zeros = vec![0; curve.coordinate_bytes().saturating_sub(value.len())];
                value = Zeroizing::new([zeros.as_slice(), value.as_slice()].concat());
            }
            // The value replaces the wrapped key, so a wrong one would lose the key.
            key_wrap::recreate_and_verify(session, algorithm, &record.attributes, &original, &value)?;
            Ok(value)
        })
        .await
    }
}
