//! Checks requests for C_EncapsulateKey and C_DecapsulateKey (PKCS#11 v3.2).

use super::creation::source::ObjectSource;
use super::{Objects, SlotError};
use crate::virtual_slot::template;
use cryptoki_sys::{
    CKK_GENERIC_SECRET, CKR_KEY_SIZE_RANGE, CKR_TEMPLATE_INCONSISTENT, CKR_WRAPPED_KEY_LEN_RANGE,
};
use keyraft_core::domain::{AttributeType as A, Attributes, KeyAlgorithm, Mechanism, MlKem, ObjectClass};
use keyraft_policy::key_uses::{KeyUsage, check_trusted, may_use};
use keyraft_policy::{ObjectFlags, Permit};
use keyraft_protocol::{ApiError, KeyRef};

impl Objects {
    /// Plans a decapsulation of `ciphertext`, or an encapsulation if there is none.
    pub(super) async fn plan_encapsulation(
        &self,
        mechanism: &Mechanism,
        key: &KeyRef,
        ciphertext: Option<&[u8]>,
        template: &Attributes,
        permit: &Permit<'_>,
    ) -> Result<ObjectSource, SlotError> {
        let (usage, required) = match ciphertext {
            Some(_) => (KeyUsage::Decapsulate, A::DECAPSULATE_TEMPLATE),
            None => (KeyUsage::Encapsulate, A::ENCAPSULATE_TEMPLATE),
        };
        let opened = self.open_object(permit, key, usage.bad_handle()).await?;
        let record = &opened.content.record;
        may_use(&ObjectFlags::of(record), usage, mechanism.number, permit)?;
        let expected =
            record.algorithm.and_then(KeyAlgorithm::parameter_set).map_or(0, |set| set.output_bytes);
        if let Some(ciphertext) = ciphertext.filter(|ciphertext| ciphertext.len() != expected) {
            let text =
                format!("the ciphertext has {} bytes, and this key needs {expected}", ciphertext.len());
            return Err(ApiError::pkcs11(CKR_WRAPPED_KEY_LEN_RANGE, text).into());
        }
        let default = Some((ObjectClass::SecretKey, CKK_GENERIC_SECRET));
        let plan = template::unwrap_or_derive_template(template, record.attributes.get(&required), default)?;
        check_trusted(&plan.attributes, permit)?;
        if plan.class != ObjectClass::SecretKey {
            return Err(
                ApiError::pkcs11(CKR_TEMPLATE_INCONSISTENT, "the mechanism creates secret keys").into()
            );
        }
        // With several truncated keys, a caller could guess a sensitive secret piece by piece.
        if plan.value_len.is_some_and(|length| length != u64::from(MlKem::SECRET_BYTES)) {
            let text = format!("an encapsulated secret has {} bytes", MlKem::SECRET_BYTES);
            return Err(ApiError::pkcs11(CKR_KEY_SIZE_RANGE, text).into());
        }
        Ok(ObjectSource::Encapsulated {
            plan,
            mechanism: mechanism.clone(),
            key: opened.used_key(),
            ciphertext: ciphertext.map(<[u8]>::to_vec),
        })
    }
}
