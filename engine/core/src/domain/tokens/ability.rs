//! What a member's token can do. Calls are routed by it, and `status` says what depends on few members.

use crate::domain::key_types::KeyAlgorithm;
use crate::domain::mechanism::{
    CKM_KEYRAFT_AES_GCM, FIRST_RESERVED_MECHANISM, Mechanism, MechanismInfo, OaepFeature, Parameters,
};
use crate::domain::mechanism_table::SupportedMechanism;
use crate::domain::member::TokenCapabilities;
use crate::domain::object::WrapAlgorithm;
use crate::limits::TOKEN_MECHANISMS_MAX;
use cryptoki_sys::*;
use derive_more::Display;
use std::collections::{BTreeMap, BTreeSet};

/// Something that some tokens can do and others cannot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display)]
pub enum Ability {
    /// It creates keys of this type for the group, and rewraps them.
    #[display("creates {_0}")]
    Creates(KeyAlgorithm),
    /// It accepts this in the parameter of OAEP.
    #[display("CKM_RSA_PKCS_OAEP with {_0}")]
    Oaep(OaepFeature),
    /// It encrypts with an IV that it has not generated.
    #[display("CKM_AES_GCM with the caller's IV")]
    CallersIv,
    /// It has the mechanism with this name, which uses keys.
    #[display("{_0}")]
    Mechanism(&'static str),
}

/// The members that have each ability.
pub fn members_by_ability<'a, M: Clone>(
    members: impl IntoIterator<Item = (M, &'a TokenCapabilities)>,
) -> BTreeMap<Ability, Vec<M>> {
    let mut all = BTreeMap::<_, Vec<M>>::new();
    for (member, token) in members {
        for ability in token.abilities() {
            all.entry(ability).or_default().push(member.clone());
        }
    }
    all
}

impl TokenCapabilities {
    /// Everything that this token can do for applications. To compare members, use [`members_by_ability`].
    pub fn abilities(&self) -> BTreeSet<Ability> {
        let rows = SupportedMechanism::all().filter(|row| {
            !row.is_generator() && row.number != CKM_KEYRAFT_AES_GCM && self.lists(row.number, row.functions)
        });
        let mut all: BTreeSet<_> = rows.map(|row| Ability::Mechanism(row.name)).collect();
        let creates = |key: &KeyAlgorithm| self.generates(*key) && self.supports(*key, true).is_ok();
        all.extend(KeyAlgorithm::supported().filter(creates).map(Ability::Creates));
        if self.mechanism(CKM_RSA_PKCS_OAEP).is_some() {
            let hashes = OaepFeature::HASHES.into_iter().map(|(feature, ..)| feature);
            let features = hashes.chain([OaepFeature::OtherMgf, OaepFeature::Label]);
            all.extend(features.filter(|feature| !self.refuses(*feature)).map(Ability::Oaep));
        }
        if self.lists(CKM_AES_GCM, CKF_ENCRYPT) && !self.generates_ivs() {
            all.insert(Ability::CallersIv);
        }
        all
    }

    /// What this token is known to lack for a function (CKF_) with a supported mechanism.
    pub fn missing_ability(&self, mechanism: &Mechanism, function: u64) -> Option<Ability> {
        if !self.lists(mechanism.number, function) {
            return SupportedMechanism::find(mechanism.number).map(|row| Ability::Mechanism(row.name));
        }
        let (Parameters::Oaep { hash, mgf, label } | Parameters::RsaAesWrap { hash, mgf, label, .. }) =
            &mechanism.parameters
        else {
            return None;
        };
        let known = OaepFeature::HASHES.into_iter().find(|(_, number, _)| number == hash);
        let needed = [
            known.map(|(feature, ..)| feature),
            known.filter(|(.., own)| own != mgf).map(|_| OaepFeature::OtherMgf),
            (!label.is_empty()).then_some(OaepFeature::Label),
        ];
        needed.into_iter().flatten().find(|feature| self.refuses(*feature)).map(Ability::Oaep)
    }

    /// The token's entry for a CKM_ constant.
    pub fn mechanism(&self, number: u64) -> Option<MechanismInfo> {
        self.mechanisms.binary_search_by_key(&number, |info| info.number).ok().map(|at| self.mechanisms[at])
    }

    /// The same, including what its member makes of other mechanisms. These are not announced, so that equal tokens do
    /// not differ during an upgrade.
    pub fn provided(&self, number: u64) -> Option<MechanismInfo> {
        const WRAPS: u64 = CKF_WRAP | CKF_UNWRAP;
        let has_rfc5649 = || self.wrap_formats.contains(&WrapAlgorithm::Rfc5649);
        match number {
            CKM_AES_KEY_WRAP_PAD | CKM_AES_KEY_WRAP_KWP if has_rfc5649() => {
                let listed = self.mechanism(CKM_AES_KEY_WRAP_KWP).or(self.mechanism(CKM_AES_KEY_WRAP_PAD));
                let flags = listed.map_or(0, |info| info.flags) | WRAPS;
                Some(MechanismInfo { number, min_key: 16, max_key: 32, flags })
            }
            CKM_RSA_AES_KEY_WRAP if has_rfc5649() => {
                let oaep = self.mechanism(CKM_RSA_PKCS_OAEP)?;
                Some(MechanismInfo { number, flags: oaep.flags & (WRAPS | CKF_HW), ..oaep })
            }
            _ => self.mechanism(number),
        }
    }

    /// True if its member provides a mechanism for a function (CKF_).
    pub fn lists(&self, number: u64, function: u64) -> bool {
        self.provided(number).is_some_and(|info| info.flags & function != 0)
    }

    /// True for SoftHSM, some of whose limits no call reports.
    pub fn is_softhsm(&self) -> bool {
        self.identity.manufacturer.starts_with("SoftHSM")
    }

    /// False for a member of an older release.
    pub fn has_tested_parameters(&self) -> bool {
        self.refused_oaep.is_some()
    }

    /// True if it encrypts by AES-GCM only with IVs that it generates.
    pub fn generates_ivs(&self) -> bool {
        self.mechanism(CKM_KEYRAFT_AES_GCM).is_some()
    }

    /// True if both tokens can be expected to refuse the same calls.
    pub fn is_same_kind(&self, other: &Self) -> bool {
        let are_tested = self.has_tested_parameters() && other.has_tested_parameters();
        // Equal tokens differ in this one during an upgrade.
        let is_known = |info: &&MechanismInfo| info.number != CKM_EC_MONTGOMERY_KEY_PAIR_GEN;
        self.identity.manufacturer == other.identity.manufacturer
            && self.identity.model == other.identity.model
            && (self.fips, self.exact_lengths) == (other.fips, other.exact_lengths)
            && self.supported_key_types == other.supported_key_types
            && (!are_tested || self.refused_oaep == other.refused_oaep)
            && self.mechanisms.iter().filter(is_known).eq(other.mechanisms.iter().filter(is_known))
    }

    /// Records the result of the test of parameters.
    pub fn record_parameters(&mut self, refused: &[OaepFeature], generates_ivs: bool) {
        self.mechanisms
            .retain(|info| !matches!(info.number, CKM_KEYRAFT_AES_GCM | FIRST_RESERVED_MECHANISM..));
        // Both results count against the limit.
        self.mechanisms.truncate(TOKEN_MECHANISMS_MAX - 2);
        if let Some(gcm) = self.mechanism(CKM_AES_GCM).filter(|_| generates_ivs) {
            self.mechanisms.push(MechanismInfo { number: CKM_KEYRAFT_AES_GCM, flags: CKF_ENCRYPT, ..gcm });
        }
        self.refused_oaep = Some(refused.iter().copied().collect());
        self.mechanisms.sort_unstable();
    }

    fn refuses(&self, feature: OaepFeature) -> bool {
        self.refused_oaep.as_ref().is_some_and(|refused| refused.contains(&feature))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::Curve;

    /// It only imports EC keys, and has not tested its parameters.
    fn untested() -> TokenCapabilities {
        let listed =
            [(CKM_RSA_PKCS_OAEP, CKF_DECRYPT), (CKM_AES_KEY_GEN, CKF_GENERATE), (CKM_AES_GCM, CKF_ENCRYPT)];
        TokenCapabilities {
            wrap_formats: [WrapAlgorithm::Rfc5649].into(),
            supported_key_types: [KeyAlgorithm::Aes { bits: 256 }, KeyAlgorithm::Ec(Curve::P256)].into(),
            mechanisms: listed
                .map(|(number, flags)| MechanismInfo { number, min_key: 0, max_key: 0, flags })
                .into(),
            ..TokenCapabilities::default()
        }
    }

    fn tested(refused: &[OaepFeature], generates_ivs: bool) -> TokenCapabilities {
        let mut token = untested();
        token.record_parameters(refused, generates_ivs);
        token
    }

    #[test]
    fn members_differ_in_the_parameters_that_they_refuse() {
        let (full, limited) = (tested(&[], false), tested(&[OaepFeature::Sha256], true));
        let only_first = |first| -> Vec<String> {
            let all = members_by_ability([(1, first), (2, &limited)]).into_iter();
            all.filter(|(_, members)| *members == [1]).map(|(ability, _)| ability.to_string()).collect()
        };
        assert_eq!(only_first(&full), ["CKM_RSA_PKCS_OAEP with SHA-256", "CKM_AES_GCM with the caller's IV"]);
        let created = full.abilities().into_iter().filter(|ability| matches!(ability, Ability::Creates(_)));
        assert_eq!(created.map(|ability| ability.to_string()).collect::<Vec<_>>(), ["creates aes:256"]);
    }

    #[test]
    fn call_needs_its_function_hash_mgf_and_label() {
        use OaepFeature::{Label, OtherMgf, Sha256};
        let token = tested(&[Sha256, OtherMgf, Label], false);
        for (hash, mgf, label, missing) in [
            (CKM_SHA_1, CKG_MGF1_SHA1, "", None),
            (CKM_SHA256, CKG_MGF1_SHA256, "", Some(Sha256)),
            (CKM_SHA384, CKG_MGF1_SHA1, "", Some(OtherMgf)),
            (CKM_SHA_1, CKG_MGF1_SHA1, "label", Some(Label)),
        ] {
            let parameters = Parameters::Oaep { hash, mgf, label: label.into() };
            let oaep = Mechanism { number: CKM_RSA_PKCS_OAEP, parameters };
            assert_eq!(token.missing_ability(&oaep, CKF_DECRYPT), missing.map(Ability::Oaep));
            assert_eq!(untested().missing_ability(&oaep, CKF_DECRYPT), None);
            assert_eq!(token.missing_ability(&oaep, CKF_WRAP), Some(Ability::Mechanism("CKM_RSA_PKCS_OAEP")));
        }
    }
}
