//! How the state is encoded in checkpoints, snapshots and backups. It begins with the feature level, which says how many
//! of the released parts follow. From level 8 on, numbered fields follow those.

use super::Level;
use crate::access::clients::Clients;
use crate::access::partition_pins::PartitionPins;
use crate::history::History;
use crate::members::Members;
use crate::objects::ids::ObjectIds;
use crate::objects::tombstones::Tombstones;
use crate::partitions::Partitions;
use crate::smk::recovery_keys::RecoveryChanges;
use crate::{Access, Erasure, Revisions, State, shared};
use imbl::{OrdMap, OrdSet};
use keyraft_core::codec::numbered::Numbered;
use keyraft_core::domain::{Feature, FeatureLevel, MemberId, ObjectId, PartitionId};
use serde::de::{DeserializeOwned, Error, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeSet;
use std::fmt;

/// What the state has gained since level 7. A new field stays empty until the group has its feature.
struct NewerParts {
    history: History,
    carried_records: crate::CarriedRecords,
    http_logins: crate::access::http_logins::HttpLogins,
    admissions: crate::access::Admissions,
    suspension: std::sync::Arc<crate::access::suspension::Suspension>,
    suspended_operators: std::sync::Arc<std::collections::BTreeSet<keyraft_core::domain::Name>>,
    former_members: std::sync::Arc<crate::members::epoch::FormerMembers>,
    approvals: std::sync::Arc<crate::approvals::Approvals>,
    operator_limits: crate::access::operators::OperatorLimits,
    recorded_uses: crate::partitions::recorded_uses::RecordedUses,
    erasure: Erasure,
    key_uses: std::sync::Arc<crate::smk::key_uses::KeyUses>,
    tombstones: Tombstones,
    scopes: crate::partitions::scopes::Scopes,
    retirements: crate::retirements::Retirements,
    origins: crate::access::origins::Origins,
    revisions: Revisions,
    leases: crate::ValueLeases,
    earlier: crate::EarlierContents,
    recovery: RecoveryChanges,
    is_marked_formed: bool,
    finality: std::sync::Arc<crate::members::finality::Finality>,
    deleted: crate::objects::deleted::DeletedAdditions,
}

keyraft_core::numbered_fields!(stored NewerParts {} optional {
    1 => history, 2 => erasure, 3 => revisions, 4 => is_marked_formed, 5 => approvals,
    6 => recorded_uses, 7 => recovery, 8 => tombstones, 9 => operator_limits,
    10 => finality, 11 => deleted, 12 => retirements, 13 => suspension, 14 => former_members,
    15 => admissions, 16 => key_uses, 17 => suspended_operators, 18 => origins, 19 => leases, 20 => earlier,
    25 => scopes, 26 => http_logins, 27 => carried_records
});

impl NewerParts {
    fn of(state: &State) -> Self {
        Self {
            history: state.history.clone(),
            carried_records: state.carried_records.clone(),
            http_logins: state.http_logins.clone(),
            admissions: state.admissions.clone(),
            suspension: state.suspension.clone(),
            suspended_operators: state.suspended_operators.clone(),
            former_members: state.former_members.clone(),
            approvals: state.approvals.clone(),
            operator_limits: state.operator_limits.clone(),
            recorded_uses: state.recorded_uses.clone(),
            erasure: state.erasure.clone(),
            key_uses: state.key_uses.clone(),
            tombstones: state.tombstones.clone(),
            scopes: state.scopes.clone(),
            retirements: state.retirements.clone(),
            origins: state.origins.clone(),
            revisions: state.revisions.clone(),
            leases: state.leases.clone(),
            earlier: state.earlier.clone(),
            recovery: state.recovery.clone(),
            is_marked_formed: state.is_marked_formed,
            finality: state.finality.clone(),
            deleted: state.deleted.additions(),
        }
    }

    fn move_into(self, state: &mut State) {
        let deleted;
        Self {
            history: state.history,
            carried_records: state.carried_records,
            http_logins: state.http_logins,
            admissions: state.admissions,
            suspension: state.suspension,
            suspended_operators: state.suspended_operators,
            former_members: state.former_members,
            approvals: state.approvals,
            operator_limits: state.operator_limits,
            recorded_uses: state.recorded_uses,
            erasure: state.erasure,
            key_uses: state.key_uses,
            tombstones: state.tombstones,
            scopes: state.scopes,
            retirements: state.retirements,
            origins: state.origins,
            revisions: state.revisions,
            leases: state.leases,
            earlier: state.earlier,
            recovery: state.recovery,
            is_marked_formed: state.is_marked_formed,
            finality: state.finality,
            deleted,
        } = self;
        state.deleted.add(deleted);
    }
}

/// The pattern names every field, so a new one does not compile until it is stored somewhere. Each row has the parts that
/// a level has added, in their order, with the function that reads each.
macro_rules! released_parts {
    ($fields:pat, $($level:literal: $($read:ident($part:ident)),+;)+) => {
        fn write_released<S: SerializeTuple>(state: &State, level: FeatureLevel, parts: &mut S) -> Result<(), S::Error> {
            let $fields = state;
            $(if level >= FeatureLevel($level) {
                $(parts.serialize_element($part)?;)+
            })+
            Ok(())
        }

        fn read_released<'de, A: SeqAccess<'de>>(state: &mut State, level: FeatureLevel, parts: &mut A) -> Result<(), A::Error> {
            let $fields = state;
            $(if level >= FeatureLevel($level) {
                $(*$part = $read(parts)?;)+
            })+
            state.partitions.list_protected();
            state.generations = crate::objects::generations::GenerationCounts::of(&state.objects);
            Ok(())
        }
    };
}

released_parts! {
    State {
        level: _, history: _, erasure: _, revisions: _, is_marked_formed: _, recovery: _, recorded_uses: _,
        suspension: _, suspended_operators: _, former_members: _, admissions: _, http_logins: _,
        applied, group, options, members: Members(members), next_member, invites, fence, vacancies, objects, pending,
        object_ids: ObjectIds { next: next_object, reserved },
        requests, quotas, backups, deleted, applications, kmip_authorities, smks, rotation, lock,
        approvals: _, operator_limits: _, tombstones: _, scopes: _, finality: _, key_uses: _,
        access: Access {
            changed, host_configs, bindings, certificate_logins, operators, read_only_operators, weights, addresses
        },
        clients: Clients { details, old_keys },
        partitions: Partitions { all: partitions, last: last_partition, placements, grants, protected: _ },
        retirements: _, origins: _, leases: _, earlier: _, generations: _, carried_records: _,
        pins: PartitionPins { default: default_pins, others: other_pins, old: old_pins },
    },
    1: value(applied), value(group), value(options), map(members), value(next_member), map(invites), map(smks),
        value(rotation), map(objects), set(pending), value(next_object), reserved_ids(reserved), value(requests),
        value(default_pins), value(quotas), value(applications), value(fence), value(changed), map(host_configs),
        map(bindings), set(certificate_logins), map(operators), map(weights), value(addresses);
    3: value(vacancies);
    4: map(partitions), map(other_pins), map(old_pins), value(last_partition), map(placements),
        value(grants), set(read_only_operators), map(old_keys), value(backups), value(deleted);
    6: map(details), value(kmip_authorities);
    7: value(lock);
}

fn value<'de, A: SeqAccess<'de>, T: DeserializeOwned>(parts: &mut A) -> Result<T, A::Error> {
    parts.next_element()?.ok_or_else(|| Error::custom("a part of the state is missing"))
}

fn map<'de, A: SeqAccess<'de>, K, V>(parts: &mut A) -> Result<OrdMap<K, V>, A::Error>
where
    K: DeserializeOwned + Ord + Clone,
    V: DeserializeOwned + Clone,
{
    #[derive(Deserialize)]
    #[serde(bound = "K: Deserialize<'de> + Ord + Clone, V: Deserialize<'de> + Clone")]
    struct Map<K, V>(#[serde(deserialize_with = "shared::map")] OrdMap<K, V>);
    value(parts).map(|Map(map)| map)
}

/// imbl itself would allocate memory for the claimed number of entries.
fn set<'de, A: SeqAccess<'de>, T: DeserializeOwned + Ord + Clone>(
    parts: &mut A,
) -> Result<OrdSet<T>, A::Error> {
    Ok(value::<A, BTreeSet<T>>(parts)?.into_iter().collect())
}

fn reserved_ids<'de, A: SeqAccess<'de>>(
    parts: &mut A,
) -> Result<OrdMap<MemberId, OrdSet<ObjectId>>, A::Error> {
    let sets: OrdMap<MemberId, BTreeSet<ObjectId>> = map(parts)?;
    Ok(sets
        .into_iter()
        .map(|(member, ids)| (member, ids.into_iter().collect::<OrdSet<ObjectId>>()))
        .collect())
}

/// From this level on, the partitions that refuse unlocked keys follow the released parts.
const LOCKED_GROUPS: FeatureLevel = FeatureLevel(7);

/// A tuple has no length in the encoding, so it can end wherever the level says.
const ANY_LENGTH: usize = usize::MAX;

impl Serialize for State {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut parts = serializer.serialize_tuple(ANY_LENGTH)?;
        parts.serialize_element(&self.feature_level())?;
        write_released(self, self.feature_level(), &mut parts)?;
        if self.feature_level() >= LOCKED_GROUPS {
            let refusing = self.partitions.iter().filter(|(_, partition)| partition.refuses_unlocked_keys);
            parts.serialize_element(&Vec::from_iter(refusing.map(|(id, _)| id)))?;
        }
        if self.supports(Feature::Base) {
            parts.serialize_element(&Numbered(&NewerParts::of(self)))?;
        }
        parts.end()
    }
}

impl<'de> Deserialize<'de> for State {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(ANY_LENGTH, Parts)
    }
}

struct Parts;

impl<'de> Visitor<'de> for Parts {
    type Value = State;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the replicated state")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<State, A::Error> {
        let feature_level = value(&mut parts)?;
        let mut state = State { level: Level(feature_level), ..State::default() };
        read_released(&mut state, feature_level, &mut parts)?;
        if feature_level >= LOCKED_GROUPS {
            for id in value::<A, BTreeSet<PartitionId>>(&mut parts)? {
                let missing = || A::Error::custom("a partition that refuses unlocked keys does not exist");
                state.partitions.all.get_mut(&id).ok_or_else(missing)?.refuses_unlocked_keys = true;
            }
        }
        if state.supports(Feature::Base) {
            value::<A, Numbered<NewerParts>>(&mut parts)?.0.move_into(&mut state);
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::group_at;
    use keyraft_core::codec::{decode, encode};
    use keyraft_core::domain::LogIndex;

    fn bytes(state: &State) -> Vec<u8> {
        encode(state).expect("encodes")
    }

    #[test]
    fn level_7_ends_in_the_partitions_that_refuse_unlocked_keys() {
        let mut state = group_at(FeatureLevel(7));
        let before = bytes(&state);
        state.partitions.all[&PartitionId::DEFAULT].refuses_unlocked_keys = true;
        assert_eq!(bytes(&state), [&before[..before.len() - 1], &[1, 0]].concat());
        assert_eq!(decode(&bytes(&state), 999), Ok(state));
    }

    #[test]
    fn level_8_ends_in_numbered_fields_and_refuses_an_unknown_one() {
        let mut state = group_at(FeatureLevel(8));
        let mut released = bytes(&state);
        assert_eq!(released.pop(), Some(0));
        state.erasure = Erasure::of_everything(LogIndex(9));
        assert_eq!(bytes(&state), [&released[..], &[1, 2, 9, 9, 0, 0]].concat());
        assert_eq!(decode(&bytes(&state), 999), Ok(state));
        let error = decode::<State>(&[&released[..], &[1, 250, 0]].concat(), 999).expect_err("is refused");
        assert!(error.to_string().contains("field 250 of NewerParts is from a newer release"), "{error}");
    }

    /// Each row is a part's number and its bytes. The other parts of this level have their bytes beside their types.
    #[test]
    fn parts_of_level_9_keep_their_form() {
        let name: &[u8] = b"\x01a";
        let who: &[u8] = b"\x05uid:5";
        let key: &[u8] = &[6; 32];
        let parts: [&[&[u8]]; 11] = [
            // Finality, with open revocations, and with a removed machine.
            &[&[10, 9, 1, 2, 8, 4, 5, 0, 6, 1, 7, 7, 6], who, name, &[8, 10], name, &[1, 0]],
            &[&[10, 9, 0, 0, 1, 3], name, &[1, 1, 1, 4, 1, 7, 7, 7, 7, 1], key],
            &[&[11, 1, 9, 7, 2]],
            &[&[13, 1], name, &[1], key, &[1, 1], who, &[1], name, key],
            &[&[14, 9, 1], b"\x03a:1", &[4]],
            &[&[15, 1], who, &[9]],
            &[&[17, 1], name],
            &[&[19, 1, 5], who, &[0, 100, 9, 1, 8, 0, 1, 7, 5]],
            &[&[20, 1, 7, 1, 1, 1, 8, 9, 40, 7, 0, 1, 3, 1, 1, 6, 1, 7, 2, 1, 7, 1, 5]],
            &[&[25, 1], who, &[1, 0, 1, 1, 0], name, &[1, 2, 9, 8, 7, 20]],
            &[&[27, 1, 2, 9, 2, 7, 8, 3, 1], &[0; 12], &[1, 5, 1, 4, 6, 2, 1, 7]],
        ];
        let token: &[&[u8]] = &[key, &[6; 8], name, &[1], key, &[60, 120, 5, 9, 3, 0]];
        let binding: &[&[u8]] = &[name, name, name, &[1], name, name, b"\x00\x02{}", &[60, 120]];
        let (token, binding) = (token.concat(), binding.concat());
        let http_logins: &[&[u8]] =
            &[&[26, 1], &token, &[1], name, name, &binding, &[9, 1], who, &[1, 1, 1], name, &[3]];
        for part in parts.into_iter().chain([http_logins]) {
            let stored = [vec![1, 1], part.concat()].concat();
            let Numbered(read) = decode::<Numbered<NewerParts>>(&stored, 999)
                .unwrap_or_else(|error| panic!("part {}: {error}", stored[2]));
            assert_eq!(encode(&Numbered(&read)), Ok(stored));
        }
    }

    #[test]
    fn forged_length_of_any_part_is_refused() {
        let mut state = State { level: Level(FeatureLevel(8)), ..State::default() };
        state.object_ids.reserved.insert(MemberId(1), OrdSet::new());
        let valid = bytes(&state);
        for at in 1..valid.len() {
            let forged = [&valid[..at], &[253, 0, 0, 0, 0, 0, 0, 0, 1], &valid[at + 1..]].concat();
            // Where the byte was a number, it is merely a large one.
            let decoded = decode::<State>(&forged, 999);
            assert!(decoded.is_err() || decoded.is_ok_and(|state| bytes(&state) == forged), "byte {at}");
        }
    }
}
