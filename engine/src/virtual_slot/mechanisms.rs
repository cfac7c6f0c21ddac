//! What the members' tokens can do: their mechanisms, the inputs that these accept, and the keys that they can use.

use cryptoki_sys::{
    CKF_DERIVE, CKF_GENERATE, CKF_HW, CKF_UNWRAP, CKF_WRAP, CKK_AES, CKK_RSA, CKM_GENERIC_SECRET_KEY_GEN,
    CKM_RSA_AES_KEY_WRAP, CKM_RSA_PKCS, CKM_RSA_PKCS_OAEP, CKM_RSA_PKCS_PSS, CKM_RSA_X_509,
    CKR_CURVE_NOT_SUPPORTED, CKR_KEY_HANDLE_INVALID, CKR_KEY_SIZE_RANGE,
};
use keyraft_core::domain::input_lengths::{self, LengthError};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, KeyAlgorithm, Mechanism, MechanismInfo, ObjectClass,
    SupportedMechanism, TokenCapabilities, UseKind, WeakKeys,
};
use keyraft_core::limits::SECRET_MAX_BYTES;
use keyraft_custody::key_value::invalid;
use keyraft_protocol::{ApiError, ApiResult};
use keyraft_state::State;
use std::sync::LazyLock;

// The mechanisms that at least one member's token has and that groups support.

/// What decides which new keys a group accepts.
pub struct KeyRules<'a> {
    weak_keys: WeakKeys,
    by_value: &'a dyn Fn(KeyAlgorithm) -> bool,
}

impl<'a> KeyRules<'a> {
    /// `by_value` tells whether keys of a type may be replicated by value.
    pub fn new(state: &State, by_value: &'a dyn Fn(KeyAlgorithm) -> bool) -> Self {
        Self { weak_keys: state.options().weak_keys, by_value }
    }

    fn allows_new(&self, token: &TokenCapabilities, key: KeyAlgorithm) -> bool {
        (!key.is_weak() || self.weak_keys == WeakKeys::Allow)
            && (token.supports(key, (self.by_value)(key)).is_ok() || token.has_not_announced(key))
    }
}

/// The mechanisms of the group's slot. Members that are away count, because applications cache the list.
pub fn of_group(state: &State, rules: &KeyRules<'_>) -> Vec<MechanismInfo> {
    let tokens: Vec<_> = state.members().map(|(_, row)| &row.info.profile).collect();
    offered(&tokens, rules)
}

/// The mechanisms of a slot with these members, by number. Each has the key sizes and the functions of any member.
pub fn offered(tokens: &[&TokenCapabilities], rules: &KeyRules<'_>) -> Vec<MechanismInfo> {
    let unite = |ours: MechanismInfo, theirs: MechanismInfo| MechanismInfo {
        number: ours.number,
        min_key: ours.min_key.min(theirs.min_key),
        max_key: ours.max_key.max(theirs.max_key),
        // CKF_HW is a promise about every call.
        flags: (ours.flags | theirs.flags) & !((ours.flags ^ theirs.flags) & CKF_HW),
    };
    // Each process that starts asks for the list.
    static KEYS: LazyLock<Vec<Vec<(KeyAlgorithm, u64)>>> =
        LazyLock::new(|| SupportedMechanism::all().map(bounding_keys).collect());
    SupportedMechanism::all()
        .zip(KEYS.iter())
        .filter_map(|(row, keys)| {
            tokens.iter().filter_map(|token| of_member(token, row, keys, rules)).reduce(unite)
        })
        .collect()
}

/// A warning about an HMAC key that all tokens hold but none computes with. It can still be wrapped or derived from.
pub fn unusable_hmac_warning(state: &State, key: KeyAlgorithm) -> Option<String> {
    let KeyAlgorithm::Hmac { hash, bytes } = key else { return None };
    let listed = state.members().filter_map(|(_, row)| row.info.profile.mechanism(hash.mechanism()));
    let keys = match listed.map(|info| info.min_key).min() {
        Some(shortest) if shortest <= bytes.into() => return None,
        Some(shortest) => format!("has at least {shortest} bytes"),
        None => "is for another hash".into(),
    };
    Some(format!(
        "no member's token computes an HMAC with keys of type {key}: use one that {keys}, or add a member with {}",
        key.known_tokens()
    ))
}

/// A mechanism with the sizes of the keys that this member can have. Tokens list others, and in other units.
fn of_member(
    token: &TokenCapabilities,
    row: &SupportedMechanism,
    bounding_keys: &[(KeyAlgorithm, u64)],
    rules: &KeyRules<'_>,
) -> Option<MechanismInfo> {
    let generates_secrets = row.functions == CKF_GENERATE && row.key_type != CKK_AES;
    let listed = match generates_secrets {
        true => token.mechanism(CKM_GENERIC_SECRET_KEY_GEN),
        false => token.provided(row.number),
    };
    let info = SupportedMechanism::offer(MechanismInfo { number: row.number, ..listed? })?;
    // Existing keys work whatever the options say now.
    let mut keys = bounding_keys.iter().copied().filter(|(key, _)| match row.is_generator() {
        true => rules.allows_new(token, *key),
        false => token.supports(*key, true).is_ok(),
    });
    let Some((smallest, mut min_key)) = keys.next() else {
        // It may still serve public keys, and keys that only this member has.
        return (!row.is_generator()).then_some(info);
    };
    let mut max_key = keys.next_back().map_or(min_key, |(_, size)| size);
    // The probe tries only some sizes of these types.
    if row.key_type == CKK_RSA || row.key_type != CKK_AES && !smallest.is_pair() {
        let unit = if generates_secrets && row.number != CKM_GENERIC_SECRET_KEY_GEN { 8 } else { 1 };
        min_key = info.min_key.div_ceil(unit).clamp(min_key, max_key);
        // SoftHSM takes longer HMAC keys than it lists.
        if info.max_key != 0 && !token.is_softhsm() {
            max_key = (info.max_key / unit).clamp(min_key, max_key);
        }
    }
    Some(MechanismInfo { min_key, max_key, ..info })
}

/// The keys that may be the smallest or the largest for a mechanism, ordered by their sizes in its unit (PKCS#11 v3.2, 6).
fn bounding_keys(row: &SupportedMechanism) -> Vec<(KeyAlgorithm, u64)> {
    if row.key_type == CKK_RSA {
        let rsa = |bits| Some((KeyAlgorithm::of_rsa(bits)?, bits));
        return [1024, 2048, 3072, 4096, 8192].into_iter().filter_map(rsa).collect();
    }
    let unit = if row.number == CKM_GENERIC_SECRET_KEY_GEN { 8 } else { 1 };
    let secret = |bytes| Some((KeyAlgorithm::of_secret(row.key_type, bytes)?, bytes * unit));
    let secrets = [1, 8, 14, 16, 24, 32, 1024, SECRET_MAX_BYTES as u64].into_iter().filter_map(secret);
    let pairs = KeyAlgorithm::supported().filter(|key| key.is_pair() && row.takes(key.key_type()));
    let size = |key: KeyAlgorithm| match (key, key.parameter_set()) {
        (_, Some(set)) => set.public_bytes as u64,
        (KeyAlgorithm::Ec(curve), _) => curve.bits() as u64,
        _ if key.point_bytes() == Some(32) => 255,
        _ => 448,
    };
    let mut keys = Vec::from_iter(secrets.chain(pairs.map(|key| (key, size(key)))));
    keys.sort_by_key(|(_, size)| *size);
    keys
}

// Checks an application's mechanism, and the lengths of its inputs, before a token sees them. The key was checked
// by [`keyraft_policy::key_uses`].

/// Checks the mechanism for a function (CKF_), and then the lengths for the type of the key.
fn check(
    key: Option<KeyAlgorithm>,
    mechanism: &Mechanism,
    function: u64,
    lengths: impl FnOnce(KeyAlgorithm) -> Result<(), LengthError>,
) -> ApiResult<()> {
    SupportedMechanism::check(mechanism, function).map_err(|error| ApiError::pkcs11(error.code(), error))?;
    lengths(key_type(key)?).map_err(|error| ApiError::pkcs11(error.code, error))
}

fn key_type(key: Option<KeyAlgorithm>) -> ApiResult<KeyAlgorithm> {
    key.ok_or_else(|| ApiError::pkcs11(CKR_KEY_HANDLE_INVALID, "the object is not a key"))
}

/// C_Sign, C_Encrypt and the similar functions.
///
/// # Errors
/// The CKR_ constant with the reason.
pub fn check_use(
    key: Option<KeyAlgorithm>,
    kind: &UseKind,
    mechanism: &Mechanism,
    data: &[u8],
) -> ApiResult<()> {
    check(key, mechanism, kind.function(), |key| input_lengths::check_use(key, kind, mechanism, data.len()))
}

/// C_WrapKey by a token with these capabilities.
///
/// # Errors
/// The CKR_ constant with the reason.
pub fn check_wrap(
    wrapping: Option<KeyAlgorithm>,
    mechanism: &Mechanism,
    key: Option<KeyAlgorithm>,
    token: &TokenCapabilities,
) -> ApiResult<()> {
    let key = key_type(key)?;
    check(wrapping, mechanism, CKF_WRAP, |wrapping| input_lengths::check_wrap(wrapping, mechanism, key))?;
    let is_odd = key.representative() == KeyAlgorithm::ODD_SECRET;
    if (mechanism.is_rfc5649() || mechanism.number == CKM_RSA_AES_KEY_WRAP) && is_odd && !token.exact_lengths
    {
        let text = format!(
            "this token would append zeros to a key of type {key}, and unwrap another key: wrap it with RSA-OAEP"
        );
        return Err(ApiError::pkcs11(CKR_KEY_SIZE_RANGE, text).token_limit());
    }
    Ok(())
}

/// C_UnwrapKey.
///
/// # Errors
/// The CKR_ constant with the reason.
pub fn check_unwrap(key: Option<KeyAlgorithm>, mechanism: &Mechanism, wrapped: &[u8]) -> ApiResult<()> {
    check(key, mechanism, CKF_UNWRAP, |key| input_lengths::check_unwrap(key, mechanism, wrapped.len()))
}

/// C_DeriveKey, with the CKA_VALUE_LEN of its template.
///
/// # Errors
/// The CKR_ constant with the reason.
pub fn check_derive(
    base: Option<KeyAlgorithm>,
    mechanism: &Mechanism,
    value_len: Option<u64>,
) -> ApiResult<()> {
    check(base, mechanism, CKF_DERIVE, |base| input_lengths::check_derive(base, mechanism, value_len))
}

// Whether any member's token can use a new key.

/// Refuses a public key of a size or on a curve that no member's token supports.
///
/// # Errors
/// ATTRIBUTE_VALUE_INVALID or CURVE_NOT_SUPPORTED.
pub fn check_usable<'a>(
    record: &AttributeRecord,
    mut members: impl Iterator<Item = &'a TokenCapabilities>,
) -> ApiResult<()> {
    const RSA: [u64; 4] = [CKM_RSA_PKCS, CKM_RSA_X_509, CKM_RSA_PKCS_OAEP, CKM_RSA_PKCS_PSS];
    if let Some(key) = record.algorithm.filter(|key| key.is_optional_curve())
        && !members.any(|token| token.supports(key, true).is_ok())
    {
        let text =
            format!("no member's token has keys of type {key}: add a member with {}", key.known_tokens());
        return Err(ApiError::pkcs11(CKR_CURVE_NOT_SUPPORTED, text));
    }
    let (ObjectClass::PublicKey, Some(KeyAlgorithm::Rsa { bits })) = (record.class, record.algorithm) else {
        return Ok(());
    };
    let supports = |info: &MechanismInfo| {
        RSA.contains(&info.number) && (info.min_key..=info.max_key).contains(&u64::from(bits))
    };
    if members.any(|token| token.mechanisms.iter().any(supports)) {
        return Ok(());
    }
    Err(invalid(A::MODULUS, &format!("no member's token uses RSA keys of {bits} bits")))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use cryptoki_sys::CKR_ATTRIBUTE_VALUE_INVALID;
    use cryptoki_sys::{
        CKF_SIGN, CKM_AES_KEY_WRAP_KWP, CKM_AES_KEY_WRAP_PAD, CKM_ECDSA, CKM_ECDSA_SHA256, CKM_MD5_HMAC,
    };
    use keyraft_core::domain::WrapAlgorithm;
    use keyraft_protocol::FailureKind;

    fn rules() -> KeyRules<'static> {
        KeyRules::new(&State::default(), &|_| false)
    }

    fn info(number: u64, min_key: u64, max_key: u64, flags: u64) -> MechanismInfo {
        MechanismInfo { number, min_key, max_key, flags }
    }

    pub(crate) fn token(mechanisms: &[MechanismInfo], fips: bool) -> TokenCapabilities {
        TokenCapabilities {
            exact_lengths: true,
            unwrap_template: true,
            fips,
            mechanisms: mechanisms.to_vec(),
            ..TokenCapabilities::default()
        }
    }

    #[test]
    fn member_in_fips_mode_takes_no_mechanism_away() {
        let [md5, ecdsa, hashed] =
            [CKM_MD5_HMAC, CKM_ECDSA, CKM_ECDSA_SHA256].map(|n| info(n, 0, 0, CKF_SIGN));
        let members = [token(&[ecdsa], true), token(&[md5, ecdsa, hashed], false)];
        assert_eq!(offered(&members.each_ref(), &rules()), [md5, ecdsa, hashed]);
        assert_eq!(offered(&[&members[0]], &rules()), [ecdsa]);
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
        let mut tokens = [token(&one, false), token(&two, false)];
        let [rsa, ecdsa] = [info(1, 512, 8192, CKF_SIGN | 0x100), one[4]];
        assert_eq!(offered(&tokens.each_ref(), &rules()), [rsa, ecdsa], "no key can be generated");
        assert_eq!(offered(&[], &rules()), []);

        tokens[0].wrap_formats.insert(WrapAlgorithm::Rfc5649);
        tokens[0].supported_key_types = [1024, 2048, 4096].map(|bits| KeyAlgorithm::Rsa { bits }).into();
        for (weak_keys, smallest) in [(WeakKeys::Refuse, 2048), (WeakKeys::Allow, 1024)] {
            let mut listed = offered(&tokens.each_ref(), &KeyRules { weak_keys, ..rules() });
            // Every member with RFC 5649 provides these.
            listed.retain(|info| ![CKM_AES_KEY_WRAP_PAD, CKM_AES_KEY_WRAP_KWP].contains(&info.number));
            assert_eq!(
                listed,
                [info(0, smallest, 4096, 0x1_0000), MechanismInfo { min_key: 1024, ..rsa }, ecdsa]
            );
        }
    }

    pub(crate) fn code<T>(result: ApiResult<T>) -> u64 {
        match result.map(|_| ()).expect_err("refused").kind {
            FailureKind::Pkcs11 { code } => code,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn rsa_public_key_needs_a_token_for_its_size() {
        let (algorithm, attributes) = (KeyAlgorithm::Rsa { bits: 512 }, [].into());
        let record =
            AttributeRecord { class: ObjectClass::PublicKey, algorithm: Some(algorithm), attributes };
        let mechanism = |number, min_key, max_key| MechanismInfo { number, min_key, max_key, flags: 0 };
        let check = |members: &[&[MechanismInfo]]| {
            let tokens: Vec<_> = members.iter().map(|listed| token(listed, false)).collect();
            check_usable(&record, tokens.iter())
        };
        let (large, other, small) =
            ([mechanism(1, 1024, 4096)], [mechanism(2, 0, 9999)], [mechanism(1, 512, 4096)]);
        assert_eq!(code(check(&[])), CKR_ATTRIBUTE_VALUE_INVALID);
        assert_eq!(code(check(&[&large, &other])), CKR_ATTRIBUTE_VALUE_INVALID);
        assert_eq!(check(&[&large, &small]), Ok(()));
    }
}
