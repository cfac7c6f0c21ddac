//! The mechanisms that all members' tokens have and that groups support.

use cryptoki_sys::CKM_RSA_PKCS_KEY_PAIR_GEN;
use keyraft_core::domain::{
    FeatureLevel, MechanismInfo, RSA_BITS, SupportedMechanism, TokenCapabilities, WEAK_RSA_BITS, fips,
};

/// The mechanisms of a slot with these members, in a group at this level. See [`offered_one`].
pub fn offered<'a>(
    members: impl Iterator<Item = &'a TokenCapabilities>,
    level: FeatureLevel,
) -> Vec<MechanismInfo> {
    let members: Vec<_> = members.collect();
    let candidates =
        members.iter().min_by_key(|member| member.fips).map_or(&[][..], |member| &member.mechanisms);
    let is_usable = |info: &&MechanismInfo| {
        level >= FeatureLevel::POST_QUANTUM
            || SupportedMechanism::find(info.number).is_some_and(|row| !row.is_post_quantum())
    };
    candidates
        .iter()
        .filter(is_usable)
        .filter_map(|info| offered_one(|| members.iter().copied(), info.number))
        .collect()
}

/// What the members have in common of one mechanism. Members in FIPS mode delegate what is not approved, so for
/// such a mechanism only the other members count, if there are any.
pub fn offered_one<'a, I: Iterator<Item = &'a TokenCapabilities>>(
    members: impl Fn() -> I,
    number: u64,
) -> Option<MechanismInfo> {
    let is_delegated = || !fips::is_fully_approved(number) && members().any(|member| !member.fips);
    let executing = members().filter(|member| !(member.fips && is_delegated()));
    shared_one(executing.map(|member| &member.mechanisms[..]), number)
}

/// The same list for a group that allows weak keys.
pub fn with_weak_keys(mut shared: Vec<MechanismInfo>) -> Vec<MechanismInfo> {
    for info in shared.iter_mut().filter(|info| info.number == CKM_RSA_PKCS_KEY_PAIR_GEN) {
        info.min_key = WEAK_RSA_BITS.into();
    }
    shared
}

/// The common part of one mechanism: the largest minimum key size, the smallest maximum key size, and the
/// common flags. None if a token does not have the mechanism, or if groups do not support it. The members'
/// lists are sorted by number.
fn shared_one<'a>(
    members: impl IntoIterator<Item = &'a [MechanismInfo]>,
    number: u64,
) -> Option<MechanismInfo> {
    let mut shared: Option<MechanismInfo> = None;
    for member in members {
        let theirs = member.binary_search_by_key(&number, |info| info.number).ok().map(|at| member[at])?;
        shared = Some(shared.map_or(theirs, |ours| MechanismInfo {
            number,
            min_key: ours.min_key.max(theirs.min_key),
            max_key: ours.max_key.min(theirs.max_key),
            flags: ours.flags & theirs.flags,
        }));
    }
    let mut info = SupportedMechanism::offer(shared?)?;
    if info.number == CKM_RSA_PKCS_KEY_PAIR_GEN {
        let [smallest, .., largest] = RSA_BITS.map(u64::from);
        info.min_key = info.min_key.max(smallest);
        info.max_key = info.max_key.min(largest);
    }
    Some(info)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use cryptoki_sys::{CKF_SIGN, CKM_ECDSA, CKM_ECDSA_SHA256, CKM_MD5_HMAC};
    use keyraft_core::domain::{Residency, TokenIdentity};

    fn info(number: u64, min_key: u64, max_key: u64, flags: u64) -> MechanismInfo {
        MechanismInfo { number, min_key, max_key, flags }
    }

    pub(crate) fn token(mechanisms: &[MechanismInfo], fips: bool) -> TokenCapabilities {
        TokenCapabilities {
            identity: TokenIdentity::default(),
            wrap_formats: [].into(),
            supported_key_types: [].into(),
            supported_in_memory: [].into(),
            exact_lengths: true,
            unwrap_template: true,
            residency: Residency::Token,
            fips,
            mechanisms: mechanisms.to_vec(),
        }
    }

    #[test]
    fn member_in_fips_mode_limits_only_the_approved_mechanisms() {
        let [md5, ecdsa, hashed] =
            [CKM_MD5_HMAC, CKM_ECDSA, CKM_ECDSA_SHA256].map(|n| info(n, 0, 0, CKF_SIGN));
        let members = [token(&[ecdsa], true), token(&[md5, ecdsa, hashed], false)];
        assert_eq!(offered(members.iter(), FeatureLevel::FIRST), [md5, ecdsa]);
        assert_eq!(offered(members[..1].iter(), FeatureLevel::FIRST), [ecdsa]);
    }

    #[test]
    fn slot_offers_only_mechanisms_that_all_members_share() {
        let one = [
            info(0, 512, 16384, 0x1_0000),
            info(1, 512, 4096, CKF_SIGN | 0x100),
            info(0x120, 0, 0, 0x8000),
            info(0x291, 0, 0, CKF_SIGN),
            info(0x1041, 112, 521, CKF_SIGN),
            info(0x8000_0001, 0, 0, 0x8_0000),
        ];
        let two = [
            info(0, 1024, 16384, 0x1_0000),
            info(1, 1024, 8192, CKF_SIGN),
            info(0x120, 0, 0, 0x8000),
            info(0x291, 0, 0, CKF_SIGN),
            info(0x8000_0001, 0, 0, 0x8_0000),
        ];
        let found = offered([token(&one, false), token(&two, false)].iter(), FeatureLevel::FIRST);
        assert_eq!(found, [info(0, 2048, 4096, 0x1_0000), info(1, 1024, 4096, CKF_SIGN)]);
        assert_eq!(offered([].iter(), FeatureLevel::FIRST), []);
        assert_eq!(with_weak_keys(found), [info(0, 1024, 4096, 0x1_0000), info(1, 1024, 4096, CKF_SIGN)]);
    }
}
