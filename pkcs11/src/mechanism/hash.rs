//! Computes hashes in the application's process, because they need no key.

use cryptoki_sys::*;
use sha2::Digest;
use sha2::digest::common::hazmat::{SerializableState, SerializedState};

macro_rules! hashes {
    ($($kind:ident = $mechanism:ident, $hasher:ty, $bytes:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Hash { $($kind,)* }

        impl Hash {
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

            pub fn begin(self) -> Hasher {
                match self { $(Self::$kind => Hasher::$kind(<$hasher>::new()),)* }
            }
        }

        #[derive(Clone)]
        pub(crate) enum Hasher { $($kind($hasher),)* }

        impl Hasher {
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
