//! The keys and mechanisms that only some members have: who is excluded from a key, and what depends on single members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cryptoki_sys::{CKF_ENCRYPT, CKM_AES_GCM, CKM_RSA_PKCS_OAEP};
use keyraft_core::domain::{
    Ability, FUNCTIONS, FipsMixed, KeyAlgorithm, MemberId, ObjectId, PartialKeys, SupportedMechanism,
    TokenCapabilities, UnsupportedReason, members_by_ability,
};
use keyraft_core::limits::{DEPENDENCIES_MAX, DEPENDENCY_EXAMPLES_MAX};
use keyraft_protocol::{ApiError, ApiResult, Dependencies, Dependency, DependencyKind, FailureKind};
use keyraft_state::{Refusal, State};

use crate::context::quoted_label;
use crate::reconciler::{Catalog, SimilarObjects};
use crate::virtual_slot::Entry;

// Finds the keys and mechanisms that only some members have, for `join`, `status` and `check`. Pure.

/// Keys that are equal for this purpose.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct KeyClass {
    algorithm: KeyAlgorithm,
    is_resident: bool,
    /// CKF_
    functions: u64,
    allowed: Box<[u64]>,
    holders: Vec<MemberId>,
}

type Tokens<'a> = BTreeMap<MemberId, &'a TokenCapabilities>;

/// `failed` has the members that could not import an object. Unless the caller `needs_key_count`, the result is empty if
/// equal tokens hold all keys.
pub(crate) fn find_dependencies(
    state: &State,
    catalog: &Catalog,
    needs_key_count: bool,
    failed: &BTreeMap<ObjectId, Vec<MemberId>>,
) -> Dependencies {
    let tokens: Tokens = state.members().map(|(id, row)| (id, &row.info.profile)).collect();
    let are_equal = tokens
        .values()
        .zip(tokens.values().skip(1))
        .all(|(one, other)| one.is_same_kind(other) && one.supported_in_memory == other.supported_in_memory);
    let importing: Vec<_> =
        tokens.iter().filter(|(_, token)| is_importing(token)).map(|(id, _)| *id).collect();
    let excluded_from = |set: &SimilarObjects| {
        Vec::from_iter(tokens.iter().filter(|(id, token)| set.exclude(**id, token)).map(|(id, _)| *id))
    };
    let are_complete = failed.is_empty() && catalog.sets().all(|set| excluded_from(&set).is_empty());
    if are_equal && are_complete && !needs_key_count && importing.is_empty() {
        return Dependencies::default();
    }
    // Each set is represented by its first objects, which may become examples, and by those that have failed.
    let (mut samples, mut failed_in) = (Vec::new(), BTreeMap::<_, usize>::new());
    for (id, members) in failed {
        let Some((set, _)) = catalog.set_of(*id) else { continue };
        *failed_in.entry(set.objects.first()).or_default() += 1;
        let lacking = [excluded_from(&set), members.clone()].concat();
        samples.extend(set.entry.map(|entry| Sample { id: *id, entry: entry.clone(), lacking, count: 1 }));
    }
    for set in catalog.sets() {
        let mut left = set.objects.count_after(|_| false) - failed_in.get(&set.objects.first()).unwrap_or(&0);
        let others = set.objects.skip(|_| false).filter(|(_, id)| !failed.contains_key(id));
        for (number, (_, id)) in (1..=DEPENDENCY_EXAMPLES_MAX).zip(others) {
            let count = if number < DEPENDENCY_EXAMPLES_MAX { 1 } else { left };
            left -= count;
            let entry = catalog.set_of(*id).and_then(|(own, _)| own.entry.cloned());
            samples.extend(entry.map(|entry| Sample { id: *id, entry, lacking: excluded_from(&set), count }));
        }
    }
    samples.sort_by_key(|sample| sample.id);
    let keys = samples.iter().filter(|it| it.entry.class.is_resident()).map(|it| it.count as u64).sum();
    Dependencies { rows: find_rows(&tokens, samples), importing, keys, silent: Vec::new() }
}

/// An object that stands for `count` similar ones.
struct Sample {
    id: ObjectId,
    entry: Arc<Entry>,
    /// Members that lack it, even if they support it.
    lacking: Vec<MemberId>,
    count: usize,
}

fn is_importing(token: &TokenCapabilities) -> bool {
    token.supported_key_types.iter().any(|key| only_imports(token, *key))
}

fn only_imports(token: &TokenCapabilities, key: KeyAlgorithm) -> bool {
    token.supports(key, false).is_ok() && !token.generates(key)
}

fn find_rows(tokens: &Tokens, samples: Vec<Sample>) -> Vec<Dependency> {
    let (mut rows, mut classes) = (Vec::<Dependency>::new(), BTreeSet::new());
    let mut add = |kind: DependencyKind, members: &[MemberId], count: usize, name: String| {
        let at = rows
            .binary_search_by(|row| (row.kind, &row.members[..]).cmp(&(kind, members)))
            .unwrap_or_else(|at| {
                rows.insert(at, Dependency { kind, members: members.to_vec(), count: 0, names: Vec::new() });
                at
            });
        let row = &mut rows[at];
        row.count += count;
        if kind != DependencyKind::Keys || row.names.len() < DEPENDENCY_EXAMPLES_MAX {
            row.names.push(name);
        }
    };
    for Sample { id, entry, lacking, count } in samples {
        let Some(algorithm) = entry.algorithm.map(KeyAlgorithm::representative) else { continue };
        let holds =
            |member: &MemberId| !lacking.contains(member) && entry.unsupported_by(tokens[member]).is_none();
        let holders = Vec::from_iter(tokens.keys().copied().filter(holds));
        let is_resident = entry.class.is_resident();
        if is_resident && holders.len() < tokens.len() {
            add(
                DependencyKind::Keys,
                &holders,
                count,
                format!("{} (object {id})", quoted_label(&entry.label)),
            );
        }
        let (functions, allowed) = (entry.functions(), entry.allowed.clone());
        classes.insert(KeyClass { algorithm, is_resident, functions, allowed, holders });
    }
    let only_imported = classes.iter().filter(|class| {
        class.is_resident
            && class.algorithm.is_pair()
            && !class.holders.is_empty()
            && class.holders.iter().all(|member| only_imports(tokens[member], class.algorithm))
    });
    for key in only_imported.map(|class| class.algorithm).collect::<BTreeSet<_>>() {
        add(DependencyKind::Creation, &[], 1, key.to_string());
    }
    for (ability, able) in members_by_ability(tokens.iter().map(|(id, token)| (*id, *token))) {
        let (kind, name) = match ability {
            Ability::Creates(key) if tokens.values().any(|token| token.has_not_announced(key)) => continue,
            _ if able.len() == tokens.len() => continue,
            Ability::Creates(key) => (DependencyKind::Creation, key.to_string()),
            other => (DependencyKind::Mechanisms, other.to_string()),
        };
        let users: BTreeSet<_> =
            classes.iter().filter(|class| class.needs(ability)).map(|class| &class.holders).collect();
        if users.is_empty() && !matches!(ability, Ability::Creates(key) if key.is_optional_curve()) {
            add(DependencyKind::Unused, &able, 1, name.clone());
        }
        // A call needs the key and the mechanism on one member. If all holders have it, the key's row says enough.
        let both = users.into_iter().filter_map(|holders| {
            let both: Vec<_> = holders.iter().copied().filter(|member| able.contains(member)).collect();
            (1..holders.len()).contains(&both.len()).then_some(both)
        });
        for members in both.collect::<BTreeSet<_>>() {
            add(kind, &members, 1, name.clone());
        }
    }
    rows.sort_by_key(|row| (row.kind == DependencyKind::Unused, row.members.len()));
    rows.truncate(DEPENDENCIES_MAX);
    rows
}

impl KeyClass {
    fn needs(&self, ability: Ability) -> bool {
        let (row, functions) = match ability {
            Ability::Creates(key) => return self.is_resident && key.representative() == self.algorithm,
            Ability::Oaep(_) => (SupportedMechanism::find(CKM_RSA_PKCS_OAEP), FUNCTIONS),
            Ability::CallersIv => (SupportedMechanism::find(CKM_AES_GCM), CKF_ENCRYPT),
            Ability::Mechanism(name) => (SupportedMechanism::named(name), FUNCTIONS),
        };
        row.is_some_and(|row| {
            row.takes(self.algorithm.key_type())
                && row.functions & functions & self.functions != 0
                && (self.allowed.is_empty() || self.allowed.contains(&row.number))
        })
    }
}

// Decides which members do not get a key, how it reaches the others, and whether the group allows that. Pure.

/// True if new keys of this type may be replicated by value.
pub(crate) fn may_pass_by_value(state: &State, algorithm: KeyAlgorithm) -> bool {
    state.options().allow_inmemory_import || algorithm.is_post_quantum() && has_only_embedded_tokens(state)
}

/// True if post-quantum keys are replicated by value although no operator has allowed it.
pub fn passes_by_value_implicitly(state: &State) -> bool {
    !state.options().allow_inmemory_import && has_only_embedded_tokens(state)
}

/// True if every member has its keys in the memory of its own process.
fn has_only_embedded_tokens(state: &State) -> bool {
    state.members().all(|(_, row)| row.info.profile.is_embedded())
}

/// The members whose tokens do not support a key type, or an error if the group's options refuse the key.
/// Unreachable members count, because they need the key when they are back. Members that may not hold it in FIPS
/// mode are not listed: the state machine adds them, including those that join later.
pub(crate) fn excluded_members(
    state: &State,
    algorithm: KeyAlgorithm,
) -> ApiResult<BTreeMap<MemberId, Refusal>> {
    if let Some((member, row)) =
        state.members().find(|(_, row)| row.info.profile.has_not_announced(algorithm))
    {
        let text = format!(
            "{member} ('{}') has not reported yet whether it supports keys of type {algorithm}. Nothing was \
             created. Start that member, or remove it with 'keyraft member remove {member}'",
            row.info.name
        );
        return Err(ApiError::new(FailureKind::Busy, text));
    }
    let (options, by_value) = (state.options(), may_pass_by_value(state, algorithm));
    let support: Vec<_> = state
        .members()
        .map(|(id, row)| (id, &row.info.name, row.info.profile.supports(algorithm, by_value)))
        .collect();
    let has_holder = support.iter().any(|(_, _, support)| support.is_ok());
    let is_unknown = support.iter().all(|(_, _, support)| *support == Err(UnsupportedReason::Kind));
    let add_member = format!("add a member that supports it, such as one with {}", algorithm.known_tokens());
    let mut excluded = BTreeMap::new();
    for (member, name, support) in support {
        let Err(reason) = support else { continue };
        let advice = match reason {
            _ if is_unknown => add_member.as_str(),
            _ if !has_holder => "add a member that supports it",
            UnsupportedReason::NotApproved if options.fips_mixed == FipsMixed::Exclude => continue,
            UnsupportedReason::NotApproved => {
                "allow keys that members in FIPS mode lack with 'keyraft option set fips_mixed exclude'"
            }
            _ if options.partial_keys == PartialKeys::Allow => {
                excluded.insert(member, Refusal { member, reason: reason.to_string() });
                continue;
            }
            _ => "allow keys that some members lack with 'keyraft option set partial_keys allow'",
        };
        let text = format!(
            "{member} ('{name}') does not support keys of type {algorithm}: {reason}. Nothing was created. \
             Choose another type, or {advice}"
        );
        if is_unknown && algorithm.is_optional_curve() {
            return Err(ApiError::pkcs11(cryptoki_sys::CKR_CURVE_NOT_SUPPORTED, text));
        }
        return Err(ApiError::new(FailureKind::Refused, text));
    }
    Ok(excluded)
}

/// Checks a joining token against the existing and kept `keys` that it may have to hold. `needs_option` is true if
/// post-quantum keys were replicated by value only because all tokens are embedded.
pub(crate) fn check_joining_token(
    name: &str,
    token: &TokenCapabilities,
    keys: impl Iterator<Item = (ObjectId, Arc<Entry>)>,
    partial_keys: PartialKeys,
    needs_option: bool,
) -> ApiResult<()> {
    let (mut first, mut count, mut has_post_quantum) = (None, 0_u64, false);
    for (object, entry) in keys {
        let Some(algorithm) = entry.algorithm else { continue };
        has_post_quantum |= algorithm.is_post_quantum();
        // The state machine excludes a member in FIPS mode.
        if let Some(why) = entry.unsupported_by(token).filter(|why| *why != UnsupportedReason::NotApproved) {
            first.get_or_insert((object, entry, algorithm, why));
            count += 1;
        }
    }
    let text = match first.filter(|_| partial_keys == PartialKeys::Refuse) {
        Some((object, entry, algorithm, why)) => format!(
            "'{name}' does not support keys of type {algorithm}, such as {} (object {object}): {}. It cannot hold \
             {count} of the group's keys, so it was not admitted. Choose another token, delete and purge such keys \
             (those in 'keyraft key list --deleted' count too), or let it serve the others with 'keyraft option set \
             partial_keys allow'",
            quoted_label(&entry.label),
            why.for_existing_key()
        ),
        // A member decrypts the envelopes of all keys, also of those that its token cannot hold.
        _ if needs_option && has_post_quantum && !token.is_embedded() => format!(
            "'{name}' does not have the embedded token, and the group's post-quantum keys would pass through its \
             memory. Allow that with 'keyraft option set allow_inmemory_import true', or delete and purge them, \
             and try again"
        ),
        _ => return Ok(()),
    };
    Err(ApiError::new(FailureKind::Refused, text))
}

/// Checks that one of the `tokens` can rewrap each of the kept `keys`. The error is a finding of `check`.
pub(crate) fn check_rewrappable(
    tokens: &[&TokenCapabilities],
    keys: &[(ObjectId, Arc<Entry>)],
) -> Result<(), String> {
    let mut stuck = keys.iter().filter(|(_, entry)| {
        let can_rewrap = |token: &&TokenCapabilities| {
            entry.unsupported_by(token).is_none()
                && entry.algorithm.is_some_and(|key| token.generates(key.representative()))
        };
        entry.is_wrapped && !tokens.iter().any(can_rewrap)
    });
    let Some((object, entry)) = stuck.next() else { return Ok(()) };
    Err(format!(
        "the rotation cannot finish, because no member can wrap {} of the deleted keys that are kept, such as {} \
         (object {object}). Add a member that can, or drop such keys with 'keyraft key purge'",
        stuck.count() + 1,
        quoted_label(&entry.label)
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::virtual_slot::index::EntryHasher;
    use cryptoki_sys::{CKM_EC_KEY_PAIR_GEN, CKM_ECDH1_DERIVE, CKM_ECDSA, CKM_ECDSA_SHA3_256};
    use keyraft_core::domain::Curve;
    use keyraft_core::domain::WrapAlgorithm::{self, Cloned, InEnvelope, Rfc5649};
    use keyraft_core::domain::{
        AttributeRecord, AttributeType as A, AttributeValue as V, EnvelopeContent, MechanismInfo, Version,
        WrappedKey,
    };

    /// A key that may only sign. Its label is its type and a line break.
    pub fn key(kind: &str, form: WrapAlgorithm) -> Arc<Entry> {
        let algorithm: KeyAlgorithm = kind.parse().expect("is a key type");
        let attributes = [(A::LABEL, V::Bytes(format!("{kind}\n").into())), (A::SIGN, V::Bool(true))].into();
        let record =
            AttributeRecord { class: algorithm.resident_class(), algorithm: Some(algorithm), attributes };
        let content =
            EnvelopeContent { record, wrapped: Some(WrappedKey { algorithm: form, bytes: vec![1] }) };
        Arc::new(EntryHasher::default().entry_of_content(Version(1), &content))
    }

    /// It unwraps AES-256, imports Ed25519 by value, and has not announced its ML-DSA yet.
    fn token() -> TokenCapabilities {
        let number = cryptoki_sys::CKM_ML_DSA_KEY_PAIR_GEN;
        let generator = MechanismInfo { number, min_key: 0, max_key: 0, flags: 0 };
        let mut token = TokenCapabilities {
            wrap_formats: [Rfc5649].into(),
            supported_key_types: [KeyAlgorithm::Aes { bits: 256 }].into(),
            supported_in_memory: [KeyAlgorithm::Ed25519].into(),
            exact_lengths: false,
            ..crate::virtual_slot::mechanisms::tests::token(&[generator], false)
        };
        token.record_parameters(&[], false);
        token
    }

    /// Empty if the token may join.
    fn refusal(
        token: &TokenCapabilities,
        key: Arc<Entry>,
        partial: PartialKeys,
        needs_option: bool,
    ) -> String {
        let result = check_joining_token("b", token, [(ObjectId(7), key)].into_iter(), partial, needs_option);
        result.err().map(|error| error.message).unwrap_or_default()
    }

    #[test]
    fn token_joins_only_if_it_holds_each_key_as_stored_or_partial_keys_are_allowed() {
        let embedded = TokenCapabilities { wrap_formats: [Rfc5649, InEnvelope].into(), ..token() };
        for (token, kind, form, reason) in [
            (token(), "aes:256", Cloned, None),
            (token(), "ed25519", InEnvelope, None),
            (token(), "ed25519", Rfc5649, Some("stored wrapped")),
            (token(), "ed25519", Cloned, Some("stored wrapped")),
            (token(), "secret:21", Rfc5649, Some("multiple of 8")),
            (token(), "ec:p521", Rfc5649, Some("'ec:p521\\n' (object 7)")),
            (token(), "ml-dsa:65", Rfc5649, None),
            (embedded, "ml-dsa:65", Rfc5649, Some("stored wrapped")),
            (TokenCapabilities { fips: true, ..token() }, "rsa:1024", Rfc5649, None),
        ] {
            let text = refusal(&token, key(kind, form), PartialKeys::Refuse, false);
            let explains = |reason| text.contains(reason) && text.contains("partial_keys allow");
            assert!(reason.map_or(text.is_empty(), explains), "{kind}: {text}");
            assert_eq!(refusal(&token, key(kind, form), PartialKeys::Allow, false), "");
        }
    }

    #[test]
    fn kept_key_holds_up_a_rotation_only_if_a_token_has_to_wrap_it() {
        let check = |form| check_rewrappable(&[&token()], &[(ObjectId(7), key("ed25519", form))]);
        assert_eq!(check(InEnvelope), Ok(()));
        assert!(check(Cloned).is_err_and(|text| text.contains("(object 7)") && text.contains("key purge")));
    }

    #[test]
    fn other_token_joins_only_if_it_supports_the_keys_and_may_see_their_values() {
        let (mut token, signing, kem) =
            (token(), key("ml-dsa:65", InEnvelope), key("ml-kem:768", InEnvelope));
        assert_eq!(refusal(&token, key("aes:256", Rfc5649), PartialKeys::Refuse, true), "");
        assert_eq!(refusal(&token, signing.clone(), PartialKeys::Refuse, false), "");
        assert!(
            refusal(&token, signing.clone(), PartialKeys::Refuse, true).contains("allow_inmemory_import")
        );
        assert!(refusal(&token, kem.clone(), PartialKeys::Refuse, false).contains("ml-kem:768"));
        assert!(refusal(&token, kem, PartialKeys::Allow, true).contains("allow_inmemory_import"));
        token.wrap_formats.insert(InEnvelope);
        assert_eq!(refusal(&token, signing, PartialKeys::Refuse, true), "");
    }

    fn token_with(numbers: &[u64]) -> TokenCapabilities {
        let info = |&number: &u64| MechanismInfo { number, min_key: 0, max_key: 0, flags: FUNCTIONS };
        TokenCapabilities {
            wrap_formats: [Rfc5649].into(),
            supported_key_types: [KeyAlgorithm::Ec(Curve::P256)].into(),
            ..crate::virtual_slot::mechanisms::tests::token(
                &numbers.iter().map(info).collect::<Vec<_>>(),
                false,
            )
        }
    }

    #[test]
    fn similar_keys_are_counted_once_whether_or_not_they_have_failed() {
        let (mut catalog, entry) = (Catalog::default(), key("ec:p256", Rfc5649));
        for id in 1..=9 {
            let object = crate::reconciler::catalog::tests::object(id, entry.class);
            catalog.set(ObjectId(id), Some((&object, Default::default())), Some(entry.clone()));
            for failed in [&[][..], &[1], &[2, 5, 77]] {
                let failed = failed.iter().map(|id| (ObjectId(*id), vec![MemberId(1)])).collect();
                assert_eq!(find_dependencies(&State::default(), &catalog, true, &failed).keys, id);
            }
        }
    }

    #[test]
    fn mechanism_counts_only_where_a_key_that_permits_it_is_held() {
        let full = token_with(&[CKM_EC_KEY_PAIR_GEN, CKM_ECDSA, CKM_ECDSA_SHA3_256, CKM_ECDH1_DERIVE]);
        let importing = token_with(&[CKM_ECDSA]);
        assert!(is_importing(&importing) && !is_importing(&full));
        let tokens: Tokens = (1..).map(MemberId).zip([&full, &full, &importing]).collect();
        let rows = |kind, copies, lacking: &[u64]| -> Vec<String> {
            let lacking = Vec::from_iter(lacking.iter().copied().map(MemberId));
            let object = |id| Sample {
                id: ObjectId(id),
                entry: key(kind, Rfc5649),
                lacking: lacking.clone(),
                count: 1,
            };
            let describe = |row: Dependency| {
                let members: Vec<_> = row.members.iter().map(|member| member.0).collect();
                format!("{:?} {members:?} {}/{}", row.kind, row.names.len(), row.count)
            };
            find_rows(&tokens, (0..copies).map(object).collect()).into_iter().map(describe).collect()
        };
        assert_eq!(rows("ec:p256", 0, &[]), ["Unused [1, 2] 3/3"]);
        assert_eq!(rows("ed25519", 1, &[]), ["Keys [] 1/1", "Unused [1, 2] 3/3"]);
        // The key may not derive.
        let ecdh = "Unused [1, 2] 1/1";
        assert_eq!(rows("ec:p256", 2, &[]), ["Mechanisms [1, 2] 1/1", "Creation [1, 2] 1/1", ecdh]);
        assert_eq!(rows("ec:p256", 1, &[1, 2]), ["Creation [] 1/1", "Keys [3] 1/1", ecdh]);
        assert_eq!(rows("ec:p256", 9, &[3]), ["Keys [1, 2] 3/9", ecdh]);
        assert_eq!(
            rows("ec:p256", 1, &[1]),
            ["Mechanisms [2] 1/1", "Creation [2] 1/1", "Keys [2, 3] 1/1", ecdh]
        );
    }
}
