//! The mechanisms of the slot. The engine defines which ones a group supports, and their parameters.

pub(crate) mod hash;
pub(crate) mod hash_and_sign; // splits mechanisms that hash and sign // hashes, which need no member

use cryptoki_sys::{CK_MECHANISM_TYPE, CKF_DIGEST, CKF_SIGN, CKF_VERIFY, CKK_EC, CKM_ECDSA};
use hash::Hash;
use hash_and_sign::ECDSA_HASHED;
use keyraft_client::domain::{MechanismInfo, Parameters, SupportedMechanism};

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
}
