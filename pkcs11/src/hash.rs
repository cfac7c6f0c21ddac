//! Computes hashes in the application's process, because they need no key. Also splits mechanisms that hash
//! and sign, so that data of any length is signed by its digest.

use const_oid::db::{fips202, rfc5912};
use cryptoki_sys::*;
use keyraft_client::domain::{Mechanism, Parameters, digest_info};
use sha2::Digest;
use sha2::digest::common::hazmat::{SerializableState, SerializedState};

macro_rules! hashes {
    ($($kind:ident = $mechanism:ident, $hasher:ty, $bytes:literal;)*) => {
        /// A hash that the module computes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Hash { $($kind,)* }

        impl Hash {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// The hash of a CKM_ constant.
            pub fn of(mechanism: CK_MECHANISM_TYPE) -> Option<Self> {
                match mechanism { $($mechanism => Some(Self::$kind),)* _ => None }
            }

            /// Its CKM_ constant.
            pub fn mechanism(self) -> CK_MECHANISM_TYPE {
                match self { $(Self::$kind => $mechanism,)* }
            }

            /// The length of a digest, bytes.
            pub fn bytes(self) -> usize {
                match self { $(Self::$kind => $bytes,)* }
            }

            /// Starts a digest.
            pub fn begin(self) -> Hasher {
                match self { $(Self::$kind => Hasher::$kind(<$hasher>::new()),)* }
            }
        }

        /// A digest in progress.
        #[derive(Clone)]
        pub(crate) enum Hasher { $($kind($hasher),)* }

        impl Hasher {
            /// Adds data.
            pub fn update(&mut self, data: &[u8]) {
                match self { $(Self::$kind(hasher) => hasher.update(data),)* }
            }

            /// The digest of all added data.
            pub fn finish(self) -> Vec<u8> {
                match self { $(Self::$kind(hasher) => hasher.finalize().to_vec(),)* }
            }

            /// The state in the format of the hash's crate.
            fn state(&self) -> Vec<u8> {
                match self { $(Self::$kind(hasher) => hasher.serialize().to_vec(),)* }
            }

            fn of_state(hash: Hash, state: &[u8]) -> Option<Self> {
                match hash {
                    $(Hash::$kind => {
                        let state = SerializedState::<$hasher>::try_from(state).ok()?;
                        <$hasher>::deserialize(&state).ok().map(Self::$kind)
                    })*
                }
            }

            /// The hash that is being computed.
            pub fn hash(&self) -> Hash {
                match self { $(Self::$kind(_) => Hash::$kind,)* }
            }
        }
    };
}

hashes! {
    Md5 = CKM_MD5, md5::Md5, 16;
    Sha1 = CKM_SHA_1, sha1::Sha1, 20;
    Sha224 = CKM_SHA224, sha2::Sha224, 28;
    Sha256 = CKM_SHA256, sha2::Sha256, 32;
    Sha384 = CKM_SHA384, sha2::Sha384, 48;
    Sha512 = CKM_SHA512, sha2::Sha512, 64;
    Sha3x224 = CKM_SHA3_224, sha3::Sha3_224, 28;
    Sha3x256 = CKM_SHA3_256, sha3::Sha3_256, 32;
    Sha3x384 = CKM_SHA3_384, sha3::Sha3_384, 48;
    Sha3x512 = CKM_SHA3_512, sha3::Sha3_512, 64;
}

/// Length of the checksum after a saved state.
const CHECK_BYTES: usize = 32;

/// A checksum that distinguishes a saved state from other bytes. The prefix names the release that introduced the
/// format. That format is the hash crates', and a test notices if they change it.
fn checksum(state: &[u8]) -> [u8; CHECK_BYTES] {
    let begin = sha2::Sha256::new_with_prefix("keyraft digest state 0.1.0\0");
    begin.chain_update(state).finalize().into()
}

impl Hasher {
    /// The state for C_GetOperationState: mechanism, state, checksum.
    pub fn save(&self) -> Vec<u8> {
        let mut saved = self.hash().mechanism().to_be_bytes().to_vec();
        saved.extend_from_slice(&self.state());
        let check = checksum(&saved);
        saved.extend_from_slice(&check);
        saved
    }

    /// Continues a saved digest. None if it was not saved by this module.
    pub fn restore(saved: &[u8]) -> Option<Self> {
        let (state, sum) = saved.split_at_checked(saved.len().checked_sub(CHECK_BYTES)?)?;
        let (mechanism, state_alone) = state.split_first_chunk()?;
        if checksum(state) != sum {
            return None;
        }
        Self::of_state(Hash::of(CK_MECHANISM_TYPE::from_be_bytes(*mechanism))?, state_alone)
    }
}

/// The parts of a mechanism that hashes and signs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HashAndSign {
    /// The hash.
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
    fn saved_states_keep_the_format_of_the_first_release() {
        let mut states = Hash::Sha256.begin();
        for hash in &Hash::ALL[..10] {
            let mut hasher = hash.begin();
            hasher.update(&[7; 200]);
            states.update(&hasher.save());
        }
        assert_eq!(states.finish()[..8], [75, 203, 147, 232, 133, 173, 146, 124]);
    }

    #[test]
    fn every_hash_has_its_own_mechanism_and_length() {
        for &hash in Hash::ALL {
            assert_eq!(Hash::of(hash.mechanism()), Some(hash));
            assert_eq!(hash.begin().finish().len(), hash.bytes());
            assert_eq!(hash.begin().hash(), hash);
        }
        let mut hasher = Hash::Sha256.begin();
        hasher.update(b"ab");
        hasher.update(b"c");
        assert_eq!(hasher.finish()[..4], [0xBA, 0x78, 0x16, 0xBF]);
    }

    #[test]
    fn digest_continues_from_its_saved_state() {
        for &hash in Hash::ALL {
            let mut hasher = hash.begin();
            hasher.update(&[7; 100]);
            let saved = hasher.save();
            let mut restored = Hasher::restore(&saved).expect("was saved here");
            hasher.update(b"rest");
            restored.update(b"rest");
            assert_eq!(hasher.finish(), restored.finish(), "{hash:?}");
            let mut bad = saved.clone();
            bad[9] ^= 1;
            for bad in [&bad[..], &saved[1..], &saved[..saved.len() - 1], &[]] {
                assert!(Hasher::restore(bad).is_none(), "{hash:?} continues from invalid data");
            }
        }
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
