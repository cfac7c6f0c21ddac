//! The mechanisms of the slot. The engine defines which ones a group supports, and their parameters.

pub(crate) mod hash;

use const_oid::db::{fips202, rfc5912};
use cryptoki_sys::{CK_MECHANISM_TYPE, CKF_DIGEST, CKF_SIGN, CKF_VERIFY, CKK_EC, CKM_ECDSA, *};
use keyraft_client::domain::{Mechanism, MechanismInfo, Parameters, SupportedMechanism, digest_info};

use hash::Hash;

/// Converts CK_EDDSA_PARAMS. Without prehashing and context it is plain EdDSA, and no parameter is sent: some
/// tokens would select Ed25519ctx, which requires a context (RFC 8032 section 5.1).
pub(crate) fn eddsa(prehash: bool, context: Vec<u8>) -> Parameters {
    if !prehash && context.is_empty() { Parameters::None } else { Parameters::Eddsa { prehash, context } }
}

/// The CKK_ constant of the keys for a mechanism. None if groups do not support it.
pub(crate) fn key_type(mechanism: CK_MECHANISM_TYPE) -> Option<u64> {
    SupportedMechanism::find(mechanism).map(|found| found.key_type)
}

/// True for CKM_ECDSA, with or without a hash.
pub(crate) fn is_ecdsa(mechanism: CK_MECHANISM_TYPE) -> bool {
    key_type(mechanism) == Some(CKK_EC)
}

/// The mechanisms of the slot, by number: those of the members, the hashes of the module, and ECDSA with a
/// hash if the members support only ECDSA.
pub(crate) fn slot_mechanisms(shared: &[MechanismInfo]) -> Vec<MechanismInfo> {
    let mut all = shared.to_vec();
    let is_shared = |number: u64| shared.iter().any(|info| info.number == number);
    let digest =
        |hash: &Hash| MechanismInfo { number: hash.mechanism(), min_key: 0, max_key: 0, flags: CKF_DIGEST };
    all.extend(Hash::ALL.iter().map(digest).filter(|info| !is_shared(info.number)));
    if let Some(ecdsa) = shared.iter().find(|info| info.number == CKM_ECDSA) {
        let flags = ecdsa.flags & (CKF_SIGN | CKF_VERIFY);
        let hashed = ECDSA_HASHED.iter().filter(|number| !is_shared(**number));
        all.extend(hashed.map(|number| MechanismInfo { number: *number, flags, ..*ecdsa }));
    }
    // Only the module itself computes digests.
    all.retain(|info| info.flags & CKF_DIGEST == 0 || Hash::of(info.number).is_some());
    all.sort_unstable();
    all
}

// Splits mechanisms that hash and sign, so that data of any length is signed by its digest.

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

    #[test]
    fn eddsa_without_prehash_and_context_has_no_parameters() {
        assert_eq!(eddsa(false, Vec::new()), Parameters::None);
        for (prehash, context) in [(true, vec![]), (false, vec![1])] {
            assert_eq!(eddsa(prehash, context.clone()), Parameters::Eddsa { prehash, context });
        }
    }

    #[test]
    fn ecdsa_adds_its_hashed_mechanisms() {
        let ecdsa =
            MechanismInfo { number: CKM_ECDSA, min_key: 256, max_key: 521, flags: CKF_SIGN | CKF_VERIFY | 1 };
        let all = slot_mechanisms(&[ecdsa]);
        assert_eq!(all.len(), 1 + Hash::ALL.len() + ECDSA_HASHED.len());
        let hashed = all.iter().find(|info| info.number == ECDSA_HASHED[2]).expect("is listed");
        assert_eq!((hashed.flags, hashed.max_key), (CKF_SIGN | CKF_VERIFY, 521));
        assert_eq!(slot_mechanisms(&[]).len(), Hash::ALL.len());
    }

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
