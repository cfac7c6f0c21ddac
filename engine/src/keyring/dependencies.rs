//! Finds the keys and mechanisms that only some members have, for `join`, `status` and `check`. Pure.

use crate::context::quoted_label;
use crate::reconciler::ObjectIndex;
use crate::virtual_slot::Entry;
use cryptoki_sys::{CKF_ENCRYPT, CKM_AES_GCM, CKM_RSA_PKCS_OAEP};
use keyraft_core::domain::mechanism_table::function;
use keyraft_core::domain::{
    Ability, FUNCTIONS, KeyAlgorithm, MemberId, ObjectId, SupportedMechanism, TokenCapabilities,
    members_by_ability,
};
use keyraft_core::limits::{DEPENDENCIES_MAX, DEPENDENCY_EXAMPLES_MAX, INDEX_BATCH};
use keyraft_protocol::{Dependencies, Dependency, DependencyKind};
use keyraft_state::{Phase, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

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

/// `has_failed` says whether a member could not import an object. Unless a token `may_lack_keys`, a group of equal
/// tokens needs no pass over the objects.
pub(crate) fn find_dependencies(
    state: &State,
    index: &ObjectIndex,
    may_lack_keys: bool,
    has_failed: impl Fn(MemberId, ObjectId) -> bool,
) -> Dependencies {
    let tokens: Tokens = state.members().map(|(id, row)| (id, &row.info.profile)).collect();
    let are_equal = tokens
        .values()
        .zip(tokens.values().skip(1))
        .all(|(one, other)| one.is_same_kind(other) && one.supported_in_memory == other.supported_in_memory);
    let importing: Vec<_> =
        tokens.iter().filter(|(_, token)| is_importing(token)).map(|(id, _)| *id).collect();
    if are_equal && !may_lack_keys && importing.is_empty() {
        return Dependencies::default();
    }
    let (mut keys, has_failed) = (0, &has_failed);
    let page = |after| Some(index.page(after, INDEX_BATCH));
    let pages = std::iter::successors(page(None), |before| page(Some(before.last()?.0)));
    let entries = pages.flatten().filter_map(|(id, entry)| {
        let row = state.object(id).filter(|row| row.phase == Phase::Active)?;
        keys += u64::from(row.class.is_resident());
        Some((id, entry, move |member| row.excluded.contains_key(&member) || has_failed(member, id)))
    });
    let rows = find_rows(&tokens, entries);
    Dependencies { rows, importing, keys, silent: Vec::new() }
}

fn is_importing(token: &TokenCapabilities) -> bool {
    token.supported_key_types.iter().any(|key| only_imports(token, *key))
}

fn only_imports(token: &TokenCapabilities, key: KeyAlgorithm) -> bool {
    token.supports(key, false).is_ok() && !token.generates(key)
}

/// Each object comes with a test of whether a member lacks it for other reasons than its capabilities.
fn find_rows(
    tokens: &Tokens,
    objects: impl Iterator<Item = (ObjectId, Arc<Entry>, impl Fn(MemberId) -> bool)>,
) -> Vec<Dependency> {
    let (mut rows, mut classes, mut holders) = (Vec::<Dependency>::new(), BTreeSet::new(), Vec::new());
    let mut add = |kind: DependencyKind, members: &[MemberId], name: &dyn Fn() -> String| {
        let at = rows
            .binary_search_by(|row| (row.kind, &row.members[..]).cmp(&(kind, members)))
            .unwrap_or_else(|at| {
                rows.insert(at, Dependency { kind, members: members.to_vec(), count: 0, names: Vec::new() });
                at
            });
        let row = &mut rows[at];
        row.count += 1;
        if kind != DependencyKind::Keys || row.count <= DEPENDENCY_EXAMPLES_MAX {
            row.names.push(name());
        }
    };
    for (id, entry, lacks) in objects {
        let Some(algorithm) = entry.algorithm.map(KeyAlgorithm::representative) else { continue };
        let holds = |member: &MemberId| !lacks(*member) && entry.unsupported_by(tokens[member]).is_none();
        holders.clear();
        holders.extend(tokens.keys().copied().filter(holds));
        let is_resident = entry.class.is_resident();
        if is_resident && holders.len() < tokens.len() {
            add(DependencyKind::Keys, &holders, &|| format!("{} (object {id})", quoted_label(&entry.label)));
        }
        let usages = entry.class.usages().iter().filter(|usage| entry.flags.is_set(**usage));
        let functions = usages.fold(0, |functions, usage| functions | function(*usage));
        let class = KeyClass { algorithm, is_resident, functions, allowed: entry.allowed.clone(), holders };
        // The next key reuses the list of an equal one.
        holders = classes.replace(class).map(|equal| equal.holders).unwrap_or_default();
    }
    let only_imported = classes.iter().filter(|class| {
        class.is_resident
            && class.algorithm.is_pair()
            && !class.holders.is_empty()
            && class.holders.iter().all(|member| only_imports(tokens[member], class.algorithm))
    });
    for key in only_imported.map(|class| class.algorithm).collect::<BTreeSet<_>>() {
        add(DependencyKind::Creation, &[], &|| key.to_string());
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
            add(DependencyKind::Unused, &able, &|| name.clone());
        }
        // A call needs the key and the mechanism on one member. If all holders have it, the key's row says enough.
        let both = users.into_iter().filter_map(|holders| {
            let both: Vec<_> = holders.iter().copied().filter(|member| able.contains(member)).collect();
            (1..holders.len()).contains(&both.len()).then_some(both)
        });
        for members in both.collect::<BTreeSet<_>>() {
            add(kind, &members, &|| name.clone());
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

#[cfg(test)]
mod tests {
    use super::super::exclusions::tests::key;
    use super::*;
    use cryptoki_sys::{CKM_EC_KEY_PAIR_GEN, CKM_ECDH1_DERIVE, CKM_ECDSA, CKM_ECDSA_SHA3_256};
    use keyraft_core::domain::{Curve, MechanismInfo, WrapAlgorithm::Rfc5649};

    fn token(numbers: &[u64]) -> TokenCapabilities {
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
    fn mechanism_counts_only_where_a_key_that_permits_it_is_held() {
        let full = token(&[CKM_EC_KEY_PAIR_GEN, CKM_ECDSA, CKM_ECDSA_SHA3_256, CKM_ECDH1_DERIVE]);
        let importing = token(&[CKM_ECDSA]);
        assert!(is_importing(&importing) && !is_importing(&full));
        let tokens: Tokens = (1..).map(MemberId).zip([&full, &full, &importing]).collect();
        let rows = |kind, copies, lacking: &[u64]| -> Vec<String> {
            let object =
                |id| (ObjectId(id), key(kind, Rfc5649), |member: MemberId| lacking.contains(&member.0));
            let describe = |row: Dependency| {
                let members: Vec<_> = row.members.iter().map(|member| member.0).collect();
                format!("{:?} {members:?} {}/{}", row.kind, row.names.len(), row.count)
            };
            find_rows(&tokens, (0..copies).map(object)).into_iter().map(describe).collect()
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
