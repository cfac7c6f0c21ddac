//! Verifies signatures outside of the tokens with another library and the public key.

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ECDSA_P521_SHA512_FIXED, ED25519,
    RSA_PSS_2048_8192_SHA256, UnparsedPublicKey, VerificationAlgorithm,
};
use keyraft_client::objects::NamedMechanism;
use keyraft_core::domain::AttributeType;
use keyraft_core::key_encoding::PublicKey;
use keyraft_protocol::ObjectRow;

/// True if the signature is valid. It has the format of PKCS#11.
pub fn is_valid_signature(row: &ObjectRow, named: NamedMechanism, data: &[u8], signature: &[u8]) -> bool {
    let algorithm: &dyn VerificationAlgorithm = match named {
        NamedMechanism::EcdsaSha256 => &ECDSA_P256_SHA256_FIXED,
        NamedMechanism::EcdsaSha384 => &ECDSA_P384_SHA384_FIXED,
        NamedMechanism::EcdsaSha512 => &ECDSA_P521_SHA512_FIXED,
        NamedMechanism::Eddsa => &ED25519,
        NamedMechanism::RsaPssSha256 => &RSA_PSS_2048_8192_SHA256,
        _ => return false,
    };
    row.bytes(AttributeType::PUBLIC_KEY_INFO)
        .and_then(PublicKey::parse)
        .is_some_and(|key| UnparsedPublicKey::new(algorithm, key.key()).verify(data, signature).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use aws_lc_rs::encoding::{AsDer, PublicKeyX509Der};
    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
    use keyraft_core::domain::{AttributeValue, ObjectClass, ObjectId};

    fn row(spki: &PublicKeyX509Der<'_>) -> ObjectRow {
        let value = AttributeValue::Bytes(spki.as_ref().to_vec());
        ObjectRow {
            object: ObjectId(1),
            class: ObjectClass::PublicKey,
            algorithm: None,
            attributes: [(AttributeType::PUBLIC_KEY_INFO, value)].into(),
            warnings: Vec::new(),
        }
    }

    #[test]
    fn only_valid_signatures_are_accepted() {
        let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("creates a key");
        let signature = pair.sign(&SystemRandom::new(), b"data").expect("signs");
        let spki: PublicKeyX509Der<'_> = pair.public_key().as_der().expect("writes");
        assert!(is_valid_signature(&row(&spki), NamedMechanism::EcdsaSha256, b"data", signature.as_ref()));
        assert!(!is_valid_signature(&row(&spki), NamedMechanism::EcdsaSha256, b"other", signature.as_ref()));
        let pair = Ed25519KeyPair::generate().expect("creates a key");
        let spki: PublicKeyX509Der<'_> = pair.public_key().as_der().expect("writes");
        let row = row(&spki);
        assert!(is_valid_signature(&row, NamedMechanism::Eddsa, b"data", pair.sign(b"data").as_ref()));
        assert!(!is_valid_signature(
            &row,
            NamedMechanism::RsaPssSha256,
            b"data",
            pair.sign(b"data").as_ref()
        ));
    }
}
