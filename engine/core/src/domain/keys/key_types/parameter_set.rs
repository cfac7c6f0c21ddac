//! What the post-quantum key types have in common: a parameter set determines all sizes of a key.

use const_oid::ObjectIdentifier;

/// One parameter set of a post-quantum key type. Lengths are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParameterSet {
    /// The name of the key type on the command line, such as `ml-dsa:65`.
    pub name: &'static str,
    /// CKA_PARAMETER_SET: the CKP_ constant. It is unique only within one CKK_ type.
    pub number: u64,
    /// The algorithm in SubjectPublicKeyInfo, PKCS#8 and X.509 signatures.
    pub oid: ObjectIdentifier,
    /// CKA_VALUE of the public key.
    pub public_bytes: usize,
    /// CKA_VALUE of the private key.
    pub private_bytes: usize,
    /// CKA_SEED, from which the private key is computed. None if the type has no such attribute.
    pub seed_bytes: Option<usize>,
    /// A signature, or the ciphertext of an encapsulation.
    pub output_bytes: usize,
}
