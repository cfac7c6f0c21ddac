//! The mechanisms that at least one member's token has and that groups support.

use cryptoki_sys::{CKF_HW, CKM_RSA_PKCS_KEY_PAIR_GEN};
use keyraft_core::domain::{
    FeatureLevel, MechanismInfo, RSA_BITS, SupportedMechanism, TokenCapabilities, WEAK_RSA_BITS, fips,
};
use keyraft_state::State;
use std::collections::BTreeMap;

/// The mechanisms of the group's slot. Members that are away count, because applications cache the list.
pub fn of_group(state: &State) -> Vec<MechanismInfo> {
    let tokens: Vec<_> = state.members().map(|(_, row)| &row.info.profile).collect();
    accepted_by_all(&tokens, state.feature_level())
}

/// Members of older releases refuse what not all tokens have, apart from what those in FIPS mode delegate.
fn accepted_by_all(tokens: &[&TokenCapabilities], level: FeatureLevel) -> Vec<MechanismInfo> {
    let all = offered(tokens.iter().copied(), level);
    if tokens.iter().all(|token| token.has_tested_parameters()) {
        return all;
    }
    let common = |info: MechanismInfo| {
        let is_delegated = !fips::is_fully_approved(info.number) && tokens.iter().any(|token| !token.fips);
        let mut executing = tokens.iter().filter(|token| !(token.fips && is_delegated));
        executing.try_fold(info, |ours, token| {
            let theirs = SupportedMechanism::offer(token.mechanism(ours.number)?)?;
            let (min_key, max_key) = (ours.min_key.max(theirs.min_key), ours.max_key.min(theirs.max_key));
            SupportedMechanism::offer(MechanismInfo {
                min_key,
                max_key,
                flags: ours.flags & theirs.flags,
                ..ours
            })
        })
    };
    all.into_iter().filter_map(common).collect()
}

/// The mechanisms of a slot with these members, in a group at this level, by number. Each has the key sizes and the
/// functions of any member.
pub fn offered<'a>(
    members: impl Iterator<Item = &'a TokenCapabilities>,
    level: FeatureLevel,
) -> Vec<MechanismInfo> {
    let is_usable = |info: &MechanismInfo| {
        level >= FeatureLevel::POST_QUANTUM
            || SupportedMechanism::find(info.number).is_some_and(|row| !row.is_post_quantum())
    };
    let listed = members.flat_map(|member| member.mechanisms.iter().copied());
    let mut all = BTreeMap::new();
    for theirs in listed.filter_map(SupportedMechanism::offer).filter(is_usable) {
        let ours = all.entry(theirs.number).or_insert(theirs);
        ours.min_key = ours.min_key.min(theirs.min_key);
        ours.max_key = ours.max_key.max(theirs.max_key);
        // CKF_HW is a promise about every call.
        ours.flags = (ours.flags | theirs.flags) & !((ours.flags ^ theirs.flags) & CKF_HW);
    }
    if let Some(info) = all.get_mut(&CKM_RSA_PKCS_KEY_PAIR_GEN) {
        let [smallest, .., largest] = RSA_BITS.map(u64::from);
        info.min_key = info.min_key.max(smallest);
        info.max_key = info.max_key.min(largest);
    }
    all.into_values().collect()
}

/// The same list for a group that allows weak keys.
pub fn with_weak_keys(mut shared: Vec<MechanismInfo>) -> Vec<MechanismInfo> {
    for info in shared.iter_mut().filter(|info| info.number == CKM_RSA_PKCS_KEY_PAIR_GEN) {
        info.min_key = WEAK_RSA_BITS.into();
    }
    shared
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
    fn member_in_fips_mode_takes_no_mechanism_away() {
        let [md5, ecdsa, hashed] =
            [CKM_MD5_HMAC, CKM_ECDSA, CKM_ECDSA_SHA256].map(|n| info(n, 0, 0, CKF_SIGN));
        let members = [token(&[ecdsa], true), token(&[md5, ecdsa, hashed], false)];
        assert_eq!(offered(members.iter(), FeatureLevel::FIRST), [md5, ecdsa, hashed]);
        assert_eq!(offered(members[..1].iter(), FeatureLevel::FIRST), [ecdsa]);
    }

    #[test]
    fn slot_offers_the_supported_mechanisms_of_any_member() {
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
            info(1, 1024, 8192, CKF_SIGN | CKF_HW),
            info(0x120, 0, 0, 0x8000),
            info(0x291, 0, 0, CKF_SIGN),
            info(0x8000_0001, 0, 0, 0x8_0000),
        ];
        let found = offered([token(&one, false), token(&two, false)].iter(), FeatureLevel::FIRST);
        let [rsa, ecdsa] = [info(1, 512, 8192, CKF_SIGN | 0x100), one[4]];
        assert_eq!(found, [info(0, 2048, 4096, 0x1_0000), rsa, ecdsa]);
        assert_eq!(offered([].iter(), FeatureLevel::FIRST), []);
        assert_eq!(with_weak_keys(found), [info(0, 1024, 4096, 0x1_0000), rsa, ecdsa]);
    }

    #[test]
    fn slot_offers_what_members_share_until_all_are_upgraded() {
        let [md5, ecdsa, hashed] =
            [CKM_MD5_HMAC, CKM_ECDSA, CKM_ECDSA_SHA256].map(|n| info(n, 0, 0, CKF_SIGN));
        let (mut weak, mut strong) = (token(&[ecdsa], true), token(&[md5, ecdsa, hashed], false));
        strong.record_parameters(&[], false);
        assert_eq!(accepted_by_all(&[&weak, &strong], FeatureLevel::FIRST), [md5, ecdsa]);
        weak.record_parameters(&[], false);
        assert_eq!(accepted_by_all(&[&weak, &strong], FeatureLevel::FIRST), [md5, ecdsa, hashed]);
    }
}
