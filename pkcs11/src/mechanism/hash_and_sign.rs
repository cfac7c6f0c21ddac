//! Splits mechanisms that hash and sign, so that data of any length is signed by its digest.

use super::hash::Hash;
use const_oid::db::{fips202, rfc5912};
use cryptoki_sys::*;
use keyraft_client::domain::{Mechanism, Parameters, digest_info};

/// The parts of a mechanism that hashes and signs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HashAndSign {
    pub hash: Hash,
    /// The mechanism that signs the result of [`HashAndSign::signing_input`].
    pub sign_mechanism: CK_MECHANISM_TYPE,
}

/// Splits a mechanism that hashes and signs. None for all others.
pub(crate) fn split_mechanism(mechanism: CK_MECHANISM_TYPE) -> Option<HashAndSign> {
    let (hash, raw) = match mechanism {
        CKM_SHA1_RSA_PKCS => (Hash::Sha1, CKM_RSA_PKCS),
        CKM_SHA224_RSA_PKCS => (Hash::Sha224, CKM_RSA_PKCS),
        CKM_SHA256_RSA_PKCS => (Hash::Sha256, CKM_RSA_PKCS),
        CKM_SHA384_RSA_PKCS => (Hash::Sha384, CKM_RSA_PKCS),
        CKM_SHA512_RSA_PKCS => (Hash::Sha512, CKM_RSA_PKCS),
        CKM_SHA1_RSA_PKCS_PSS => (Hash::Sha1, CKM_RSA_PKCS_PSS),
        CKM_SHA224_RSA_PKCS_PSS => (Hash::Sha224, CKM_RSA_PKCS_PSS),
        CKM_SHA256_RSA_PKCS_PSS => (Hash::Sha256, CKM_RSA_PKCS_PSS),
        CKM_SHA384_RSA_PKCS_PSS => (Hash::Sha384, CKM_RSA_PKCS_PSS),
        CKM_SHA512_RSA_PKCS_PSS => (Hash::Sha512, CKM_RSA_PKCS_PSS),
        CKM_ECDSA_SHA1 => (Hash::Sha1, CKM_ECDSA),
        CKM_ECDSA_SHA224 => (Hash::Sha224, CKM_ECDSA),
        CKM_ECDSA_SHA256 => (Hash::Sha256, CKM_ECDSA),
        CKM_ECDSA_SHA384 => (Hash::Sha384, CKM_ECDSA),
        CKM_ECDSA_SHA512 => (Hash::Sha512, CKM_ECDSA),
        CKM_HASH_ML_DSA_SHA224 => (Hash::Sha224, CKM_HASH_ML_DSA),
        CKM_HASH_ML_DSA_SHA256 => (Hash::Sha256, CKM_HASH_ML_DSA),
        CKM_HASH_ML_DSA_SHA384 => (Hash::Sha384, CKM_HASH_ML_DSA),
        CKM_HASH_ML_DSA_SHA512 => (Hash::Sha512, CKM_HASH_ML_DSA),
        CKM_HASH_ML_DSA_SHA3_224 => (Hash::Sha3x224, CKM_HASH_ML_DSA),
        CKM_HASH_ML_DSA_SHA3_256 => (Hash::Sha3x256, CKM_HASH_ML_DSA),
        CKM_HASH_ML_DSA_SHA3_384 => (Hash::Sha3x384, CKM_HASH_ML_DSA),
        CKM_HASH_ML_DSA_SHA3_512 => (Hash::Sha3x512, CKM_HASH_ML_DSA),
        CKM_HASH_SLH_DSA_SHA224 => (Hash::Sha224, CKM_HASH_SLH_DSA),
        CKM_HASH_SLH_DSA_SHA256 => (Hash::Sha256, CKM_HASH_SLH_DSA),
        CKM_HASH_SLH_DSA_SHA384 => (Hash::Sha384, CKM_HASH_SLH_DSA),
        CKM_HASH_SLH_DSA_SHA512 => (Hash::Sha512, CKM_HASH_SLH_DSA),
        CKM_HASH_SLH_DSA_SHA3_224 => (Hash::Sha3x224, CKM_HASH_SLH_DSA),
        CKM_HASH_SLH_DSA_SHA3_256 => (Hash::Sha3x256, CKM_HASH_SLH_DSA),
        CKM_HASH_SLH_DSA_SHA3_384 => (Hash::Sha3x384, CKM_HASH_SLH_DSA),
        CKM_HASH_SLH_DSA_SHA3_512 => (Hash::Sha3x512, CKM_HASH_SLH_DSA),
        _ => return None,
    };
    Some(HashAndSign { hash, sign_mechanism: raw })
}

/// ECDSA with a hash. If the tokens support only CKM_ECDSA, the module computes the hash.
pub(crate) const ECDSA_HASHED: [CK_MECHANISM_TYPE; 5] =
    [CKM_ECDSA_SHA1, CKM_ECDSA_SHA224, CKM_ECDSA_SHA256, CKM_ECDSA_SHA384, CKM_ECDSA_SHA512];

impl HashAndSign {
    /// The signing mechanism, given the parameters of the mechanism that was split. HashML-DSA and HashSLH-DSA
    /// also sign the name of the hash, so it becomes a parameter.
    pub fn signing_mechanism(self, parameters: &Parameters) -> Mechanism {
        let hash = self.hash.mechanism();
        let parameters = match (self.sign_mechanism, parameters.clone()) {
            (CKM_HASH_ML_DSA | CKM_HASH_SLH_DSA, Parameters::None) => {
                Parameters::HashSignContext { hedge: CKH_HEDGE_PREFERRED, context: Vec::new(), hash }
            }
            (_, Parameters::SignContext { hedge, context }) => {
                Parameters::HashSignContext { hedge, context, hash }
            }
            (_, unchanged) => unchanged,
        };
        Mechanism { number: self.sign_mechanism, parameters }
    }

    /// The input of the signing mechanism: the digest, for PKCS#1 v1.5 as part of a DigestInfo (RFC 8017,
    /// 9.2).
    pub fn signing_input(self, digest: &[u8]) -> Vec<u8> {
        if self.sign_mechanism != CKM_RSA_PKCS {
            return digest.to_vec();
        }
        let oid = match self.hash {
            Hash::Md5 => rfc5912::ID_MD_5,
            Hash::Sha1 => rfc5912::ID_SHA_1,
            Hash::Sha224 => rfc5912::ID_SHA_224,
            Hash::Sha256 => rfc5912::ID_SHA_256,
            Hash::Sha384 => rfc5912::ID_SHA_384,
            Hash::Sha512 => rfc5912::ID_SHA_512,
            Hash::Sha3x224 => fips202::ID_SHA_3_224,
            Hash::Sha3x256 => fips202::ID_SHA_3_256,
            Hash::Sha3x384 => fips202::ID_SHA_3_384,
            Hash::Sha3x512 => fips202::ID_SHA_3_512,
        };
        digest_info(oid, digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_client::domain::SupportedMechanism;

    #[test]
    fn post_quantum_mechanisms_are_split_into_the_parts_of_their_names() {
        let supported = (0..0x100).filter_map(SupportedMechanism::find);
        let split: Vec<_> = supported
            .filter(|row| matches!(row.key_type, CKK_ML_DSA | CKK_SLH_DSA))
            .filter_map(|row| Some((row.name, split_mechanism(row.number)?)))
            .collect();
        assert_eq!(split.len(), 16);
        for (name, parts) in split {
            let signing = SupportedMechanism::find(parts.sign_mechanism).expect("is supported").name;
            let hash = format!("{:?}", parts.hash).replace('x', "_").to_uppercase();
            assert_eq!(name, format!("{signing}_{hash}"));
        }
    }

    #[test]
    fn hash_of_a_post_quantum_mechanism_becomes_a_parameter() {
        let signing = |number, parameters| {
            split_mechanism(number).expect("is split").signing_mechanism(&parameters).parameters
        };
        let (hedge, hash) = (CKH_DETERMINISTIC_REQUIRED, CKM_SHA3_256);
        assert_eq!(
            signing(CKM_HASH_ML_DSA_SHA3_256, Parameters::SignContext { hedge, context: vec![1] }),
            Parameters::HashSignContext { hedge, context: vec![1], hash }
        );
        assert_eq!(
            signing(CKM_HASH_SLH_DSA_SHA3_256, Parameters::None),
            Parameters::HashSignContext { hedge: CKH_HEDGE_PREFERRED, context: Vec::new(), hash }
        );
        assert_eq!(signing(CKM_ECDSA_SHA256, Parameters::None), Parameters::None);
    }

    #[test]
    fn digest_info_is_added_for_rsa_but_not_for_ecdsa() {
        let parts = split_mechanism(CKM_SHA256_RSA_PKCS).expect("known");
        let prefix = [
            0x30, 0x31, 0x30, 0x0d, 0x06, 0x09, 0x60, 0x86, 0x48, 0x01, 0x65, 0x03, 0x04, 0x02, 0x01, 5, 0,
            4, 0x20,
        ];
        assert_eq!(parts.signing_input(&[7; 32])[..19], prefix);
        assert_eq!(super::split_mechanism(CKM_ECDSA_SHA384).expect("known").signing_input(&[1; 48]), [1; 48]);
    }
}
