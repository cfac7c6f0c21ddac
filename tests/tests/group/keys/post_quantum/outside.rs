//! Independent implementations: AWS-LC, and RustCrypto for SLH-DSA. The embedded token uses OpenSSL.

use aws_lc_rs::kem;
use aws_lc_rs::signature::{self, UnparsedPublicKey};
use keyraft_core::domain::{KeyAlgorithm, MlDsa, MlKem, SlhDsa};

/// True if a signature with the empty context is valid for a public key's CKA_VALUE.
pub fn is_valid(algorithm: KeyAlgorithm, public: &[u8], data: &[u8], signature: &[u8]) -> bool {
    match algorithm {
        KeyAlgorithm::MlDsa(set) => {
            let scheme = match set {
                MlDsa::MlDsa44 => &signature::ML_DSA_44,
                MlDsa::MlDsa65 => &signature::ML_DSA_65,
                MlDsa::MlDsa87 => &signature::ML_DSA_87,
            };
            UnparsedPublicKey::new(scheme, public).verify(data, signature).is_ok()
        }
        KeyAlgorithm::SlhDsa(set) => {
            let is_valid = match set {
                SlhDsa::Sha2_128s => is_valid_slh_dsa::<slh_dsa::Sha2_128s>,
                SlhDsa::Shake128s => is_valid_slh_dsa::<slh_dsa::Shake128s>,
                SlhDsa::Sha2_128f => is_valid_slh_dsa::<slh_dsa::Sha2_128f>,
                SlhDsa::Shake128f => is_valid_slh_dsa::<slh_dsa::Shake128f>,
                SlhDsa::Sha2_192s => is_valid_slh_dsa::<slh_dsa::Sha2_192s>,
                SlhDsa::Shake192s => is_valid_slh_dsa::<slh_dsa::Shake192s>,
                SlhDsa::Sha2_192f => is_valid_slh_dsa::<slh_dsa::Sha2_192f>,
                SlhDsa::Shake192f => is_valid_slh_dsa::<slh_dsa::Shake192f>,
                SlhDsa::Sha2_256s => is_valid_slh_dsa::<slh_dsa::Sha2_256s>,
                SlhDsa::Shake256s => is_valid_slh_dsa::<slh_dsa::Shake256s>,
                SlhDsa::Sha2_256f => is_valid_slh_dsa::<slh_dsa::Sha2_256f>,
                SlhDsa::Shake256f => is_valid_slh_dsa::<slh_dsa::Shake256f>,
            };
            is_valid(public, data, signature)
        }
        other => panic!("{other} is not a post-quantum type that signs"),
    }
}

fn is_valid_slh_dsa<P: slh_dsa::ParameterSet>(public: &[u8], data: &[u8], signature: &[u8]) -> bool {
    let public = slh_dsa::VerifyingKey::<P>::try_from(public).expect("has the right length");
    let signature = slh_dsa::Signature::<P>::try_from(signature).expect("has the right length");
    public.try_verify_with_context(data, &[], &signature).is_ok()
}

fn kem_scheme(set: MlKem) -> &'static kem::Algorithm {
    match set {
        MlKem::MlKem512 => &kem::ML_KEM_512,
        MlKem::MlKem768 => &kem::ML_KEM_768,
        MlKem::MlKem1024 => &kem::ML_KEM_1024,
    }
}

/// A ciphertext for a public key's CKA_VALUE, and its secret.
pub fn encapsulate(set: MlKem, public: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let public = kem::EncapsulationKey::new(kem_scheme(set), public).expect("is a public key");
    let (ciphertext, secret) = public.encapsulate().expect("encapsulates");
    (ciphertext.as_ref().to_vec(), secret.as_ref().to_vec())
}

/// The secret in a ciphertext, with a private key's CKA_VALUE.
pub fn decapsulate(set: MlKem, private: &[u8], ciphertext: &[u8]) -> Vec<u8> {
    let private = kem::DecapsulationKey::new(kem_scheme(set), private).expect("is a private key");
    private.decapsulate(ciphertext.into()).expect("decapsulates").as_ref().to_vec()
}
