//! Compares two objects without a token. Values are compared in constant time, because they can be secrets.

use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, EnvelopeContent, Generation, ObjectClass, WrapAlgorithm,
};
use keyraft_token::{clear_secret, fingerprint_without_token};
use subtle::ConstantTimeEq;

pub(super) fn are_equal(one: &AttributeRecord, other: &AttributeRecord, attributes: &[A]) -> bool {
    attributes.iter().all(|attribute| one.bytes(*attribute).ct_eq(other.bytes(*attribute)).into())
}

/// None for two secrets that only a token can compare. Unlike their fingerprints, this works for short ones too.
pub(super) fn compare_without_token(
    (one_generation, one): (Generation, &EnvelopeContent),
    (other_generation, other): (Generation, &EnvelopeContent),
) -> Option<bool> {
    let has_equal = |attributes: &[A]| are_equal(&one.record, &other.record, attributes);
    if (one.record.class, one.record.algorithm) != (other.record.class, other.record.algorithm) {
        return Some(false);
    }
    match one.record.class {
        // Unrelated data objects can have the same value, such as an empty one.
        ObjectClass::Data => Some(has_equal(&[A::VALUE, A::LABEL, A::APPLICATION, A::OBJECT_ID])),
        ObjectClass::Certificate => Some(has_equal(&[A::VALUE, A::URL, A::HASH_OF_SUBJECT_PUBLIC_KEY])),
        ObjectClass::PublicKey | ObjectClass::PrivateKey => {
            let [one, other] = [one, other].map(|key| fingerprint_without_token(key)?.value().ok());
            Some(one.is_some() && one == other)
        }
        ObjectClass::SecretKey => {
            if let Some((one, other)) = clear_secret(one).zip(clear_secret(other)) {
                return Some(one.ct_eq(other).into());
            }
            let [sum, other_sum] = [one, other].map(|key| key.record.bytes(A::CHECK_VALUE));
            if !sum.is_empty() && !other_sum.is_empty() && sum != other_sum {
                return Some(false);
            }
            // RFC 5649 is deterministic: under one SMK, equal keys give equal bytes.
            let (one, other) = one.wrapped.as_ref().zip(other.wrapped.as_ref())?;
            let has_same_smk = match (one.algorithm, other.algorithm) {
                (WrapAlgorithm::Rfc5649, WrapAlgorithm::Rfc5649) => one_generation == other_generation,
                (one, other) => one.locked_smk().is_some() && one.locked_smk() == other.locked_smk(),
            };
            has_same_smk.then(|| one.bytes == other.bytes)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{AttributeValue as V, WrappedKey};

    fn object(class: ObjectClass, attributes: &[(A, u8)], wrapped: Option<u8>) -> EnvelopeContent {
        let attributes = attributes.iter().map(|(name, byte)| (*name, V::Bytes(vec![*byte]))).collect();
        EnvelopeContent {
            record: AttributeRecord { class, algorithm: None, attributes },
            wrapped: wrapped.map(|byte| WrappedKey { algorithm: WrapAlgorithm::Rfc5649, bytes: vec![byte] }),
        }
    }

    fn compare(one: &EnvelopeContent, other: &EnvelopeContent, generation: u32) -> Option<bool> {
        compare_without_token((Generation(1), one), (Generation(generation), other))
    }

    #[test]
    fn equal_check_values_prove_nothing() {
        let key = |sum, wrapped| object(ObjectClass::SecretKey, &[(A::CHECK_VALUE, sum)], Some(wrapped));
        assert_eq!(compare(&key(1, 1), &key(1, 1), 1), Some(true));
        assert_eq!(compare(&key(1, 1), &key(1, 2), 1), Some(false));
        assert_eq!(compare(&key(1, 1), &key(1, 1), 2), None);
        assert_eq!(compare(&key(1, 1), &key(2, 1), 2), Some(false));
    }

    #[test]
    fn other_objects_are_compared_by_their_content() {
        use ObjectClass::{Certificate, Data, PrivateKey, PublicKey};
        let with =
            |class, value, public| object(class, &[(A::VALUE, value), (A::PUBLIC_KEY_INFO, public)], None);
        for (one, other, is_same) in [
            (with(Certificate, 1, 1), with(Certificate, 1, 2), true),
            (with(Certificate, 1, 1), with(Certificate, 2, 1), false),
            (with(PublicKey, 1, 1), with(PublicKey, 1, 1), true),
            (with(PublicKey, 1, 1), with(PrivateKey, 1, 1), false),
            (object(PrivateKey, &[], Some(1)), object(PrivateKey, &[], Some(2)), false),
            (with(Data, 1, 1), with(Data, 2, 1), false),
            (object(Data, &[(A::LABEL, 1)], None), object(Data, &[(A::LABEL, 2)], None), false),
        ] {
            assert_eq!(compare(&one, &other, 1), Some(is_same), "{one:?} and {other:?}");
        }
    }
}
