//! The attributes that a foreign object gets from `key adopt` or `key import`, and which objects cannot be adopted.
//! An adopted key never permits more than its original.

use super::attribute_rules::{READ_ONLY, has_attribute, is_value_part};
use super::template::{self, ImportedObject, KeyPlan, Provenance};
use cryptoki_sys::{CKA_VENDOR_DEFINED, CKO_DATA};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, EnvelopeContent, Fingerprint,
    ObjectClass, WrapAlgorithm, WrappedKey, usages_of,
};
use keyraft_custody::key_value;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_token::ForeignRecord;

fn refuse(reason: impl std::fmt::Display) -> ApiError {
    ApiError::new(FailureKind::Refused, reason)
}

/// Refuses an object whose attributes forbid a copy.
pub fn check_copyable(foreign: &ForeignRecord) -> ApiResult<()> {
    let record = &foreign.record;
    if record.class == ObjectClass::Data {
        return Err(match key_value::number(&record.attributes, A::CLASS).unwrap_or(CKO_DATA) {
            CKO_DATA if record.flag(A::PRIVATE) => {
                refuse("data objects are not adopted: copy it with 'pkcs11-tool --write-object --private'")
            }
            CKO_DATA => refuse("data objects are not adopted: export it, and use 'keyraft key import data'"),
            other => refuse(format!("groups have no objects of its CKA_CLASS, {other:#x}")),
        });
    }
    if record.class.is_resident() && !record.flag(A::EXTRACTABLE) {
        return Err(refuse("it cannot leave the token (CKA_EXTRACTABLE = false)"));
    }
    if record.flag(A::WRAP_WITH_TRUSTED) {
        return Err(refuse("only trusted keys may wrap it (CKA_WRAP_WITH_TRUSTED = true)"));
    }
    foreign.unreadable.map_or(Ok(()), |attribute| Err(refuse(format!("a copy would lack its {attribute}"))))
}

/// The record of a public key or a certificate.
pub fn plain_record(original: &AttributeRecord) -> ApiResult<AttributeRecord> {
    match template::create(&template_of(original))? {
        ImportedObject::Plain(record) => Ok(record),
        ImportedObject::Key(..) => Err(refuse("it is neither a public key nor a certificate")),
    }
}

/// The attributes of a private or secret key.
pub fn key_plan(original: &AttributeRecord) -> ApiResult<KeyPlan> {
    let algorithm = original.algorithm.ok_or_else(|| refuse("groups do not support its type or size"))?;
    let mut requested = template_of(original);
    requested
        .retain(|attribute, _| matches!(*attribute, A::CLASS | A::KEY_TYPE) || !is_value_part(*attribute));
    // More applications reach the group than reached the token, so the key needs a login.
    requested.insert(A::PRIVATE, V::Bool(true));
    requested.entry(A::EXTRACTABLE).or_insert(V::Bool(false));
    let attributes = template::unwrap_or_derive_template(&requested, None, None)?.attributes;
    Ok(KeyPlan { algorithm, attributes })
}

/// An object for the member's own slot that refers to the key with this name in its token.
pub fn reference(original: &AttributeRecord, name: Fingerprint) -> ApiResult<EnvelopeContent> {
    if original.flag(A::ALWAYS_AUTHENTICATE) {
        return Err(refuse("each use needs the token's PIN (CKA_ALWAYS_AUTHENTICATE = true)"));
    }
    let mut plan = key_plan(original)?;
    // The original is never changed, and a copy of the reference would mean nothing at another member.
    plan.attributes.extend([A::MODIFIABLE, A::COPYABLE, A::DESTROYABLE].map(|flag| (flag, V::Bool(false))));
    plan.attributes.insert(A::SENSITIVE, V::Bool(true));
    let public = match plan.algorithm.is_pair() {
        true => select(original, &[A::MODULUS, A::PUBLIC_EXPONENT, A::EC_PARAMS, A::PARAMETER_SET]),
        false => Attributes::from_iter(plan.algorithm.size_attributes()),
    };
    let wrapped = Some(WrappedKey { algorithm: WrapAlgorithm::InToken, bytes: name.0.to_vec() });
    Ok(EnvelopeContent { record: template::key_record(plan, &public, Provenance::Imported), wrapped })
}

/// The template that creates a copy of an object from all of its attributes, and those that the copy will lack.
pub fn import_template(class: ObjectClass, original: &Attributes) -> (Attributes, Vec<A>) {
    let usages = usages_of(class, key_value::number(original, A::KEY_TYPE).unwrap_or_default());
    let (mut template, mut left_out) =
        (Attributes::from_iter(usages.map(|it| (it, V::Bool(false)))), Vec::new());
    for (&attribute, value) in original {
        let is_empty = *value == V::Bytes(Vec::new()) || *value == V::Template(Attributes::new());
        // Tokens round these, or do not set them for an unwrapped key. The group computes them from the value.
        let is_computed = matches!(attribute, A::VALUE_LEN | A::MODULUS_BITS)
            || attribute == A::CHECK_VALUE && class == ObjectClass::SecretKey;
        if is_empty || is_computed || READ_ONLY.contains(&attribute) {
            continue;
        }
        if has_attribute(class, attribute) && attribute != A::TRUSTED && attribute.0 < CKA_VENDOR_DEFINED {
            template.insert(attribute, value.clone());
        } else if !matches!(value, V::Bool(false) | V::Number(0)) {
            left_out.push(attribute);
        }
    }
    (template, left_out)
}

/// The template by which applications find an object: its class, label and id.
pub fn search_template(record: &AttributeRecord) -> Attributes {
    let mut template = select(record, &[A::LABEL, A::ID]);
    template.insert(A::CLASS, V::Number(record.class.number()));
    template
}

fn select(record: &AttributeRecord, attributes: &[A]) -> Attributes {
    attributes.iter().filter_map(|a| Some((*a, record.attributes.get(a)?.clone()))).collect()
}

fn template_of(original: &AttributeRecord) -> Attributes {
    let class = original.class;
    let mut template = original.attributes.clone();
    template.retain(|attribute, _| has_attribute(class, *attribute));
    template.insert(A::CLASS, V::Number(class.number()));
    // The defaults of the group would grant a usage that the token does not report.
    let usages = usages_of(class, key_value::number(&template, A::KEY_TYPE).unwrap_or_default());
    template.extend(usages.map(|usage| (usage, V::Bool(original.flag(usage)))));
    template
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::KeyAlgorithm;

    fn key(flags: &[A]) -> AttributeRecord {
        let algorithm = KeyAlgorithm::Aes { bits: 256 };
        let mut attributes: Attributes = flags.iter().map(|flag| (*flag, V::Bool(true))).collect();
        attributes.insert(A::KEY_TYPE, V::Number(algorithm.key_type()));
        AttributeRecord { class: ObjectClass::SecretKey, algorithm: Some(algorithm), attributes }
    }

    #[test]
    fn advice_keeps_a_data_object_private() {
        for is_private in [false, true] {
            let attributes = [(A::PRIVATE, V::Bool(is_private))].into();
            let record = AttributeRecord { class: ObjectClass::Data, algorithm: None, attributes };
            let refusal =
                check_copyable(&ForeignRecord { record, unreadable: None }).expect_err("is refused");
            assert_eq!(refusal.message.contains("key import data"), !is_private);
        }
    }

    #[test]
    fn restricted_keys_are_not_copied() {
        let check =
            |flags: &[A], unreadable| check_copyable(&ForeignRecord { record: key(flags), unreadable });
        assert_eq!(check(&[A::EXTRACTABLE], None), Ok(()));
        for (result, attribute) in [
            (check(&[], None), A::EXTRACTABLE),
            (check(&[A::EXTRACTABLE, A::WRAP_WITH_TRUSTED], None), A::WRAP_WITH_TRUSTED),
            (check(&[A::EXTRACTABLE], Some(A::UNWRAP_TEMPLATE)), A::UNWRAP_TEMPLATE),
        ] {
            assert!(result.expect_err("is refused").message.contains(&attribute.to_string()));
        }
    }

    #[test]
    fn reference_permits_only_the_usages_of_the_original() {
        let original = key(&[A::WRAP, A::COPYABLE, A::DESTROYABLE]);
        let record = reference(&original, Fingerprint([1; 32])).expect("is usable").record;
        let granted: Vec<A> = record.attributes.keys().copied().filter(|a| record.flag(*a)).collect();
        assert_eq!(granted, [A::PRIVATE, A::SENSITIVE, A::WRAP]);
    }
}
