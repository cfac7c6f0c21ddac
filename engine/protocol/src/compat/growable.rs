//! Released structs that can gain a field. While all new fields have their defaults, such a struct has its released
//! form. Otherwise it is a tag followed by numbered fields, of which a reader skips those that it does not know. The
//! tag is a value of the first field that no release has sent.
//!
//! A new field needs the next number among the `optional` ones below, and no feature level.

use crate::{ApiError, Delivery, FailureKind, GroupStatus, MemberHealthReport, MemberStatus, PartitionRow};
use keyraft_core::codec::numbered::{Numbered, is_default};
use keyraft_core::domain::{GroupId, MemberId, PartitionId};
use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

fn next<'de, A: SeqAccess<'de>, T: Deserialize<'de>>(fields: &mut A) -> Result<T, A::Error> {
    fields.next_element()?.ok_or_else(|| A::Error::custom("a field is missing"))
}

/// The fields before `optional` are the released ones, in their released order.
macro_rules! growable {
    ($name:ident { 1 => $first:ident $(, $number:literal => $field:ident)+ }
     optional { $($new_number:literal => $new:ident),* } tag $tag:expr) => {
        keyraft_core::numbered_fields!(answer $name { 1 => $first $(, $number => $field)+ } optional { $($new_number => $new),* });

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if self.$first == $tag $(|| !is_default(&self.$new))* {
                    return ($tag, Numbered(self)).serialize(serializer);
                }
                let mut fields = serializer.serialize_tuple([1 $(, $number)+].len())?;
                fields.serialize_element(&self.$first)?;
                $(fields.serialize_element(&self.$field)?;)+
                fields.end()
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Forms;

                impl<'de> Visitor<'de> for Forms {
                    type Value = $name;

                    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                        f.write_str(stringify!($name))
                    }

                    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<$name, A::Error> {
                        let $first = next(&mut fields)?;
                        if $tag.eq(&$first) {
                            return next(&mut fields).map(|Numbered(value)| value);
                        }
                        Ok($name { $first, $($field: next(&mut fields)?,)+ $($new: Default::default(),)* })
                    }
                }

                deserializer.deserialize_tuple([1 $(, $number)+].len(), Forms)
            }
        }
    };
}

const NO_MEMBER: MemberId = MemberId(u64::MAX);

growable! {
    ApiError { 1 => kind, 2 => message }
    optional { 3 => caveat, 4 => lacks_usage, 5 => approval, 6 => tombstone, 7 => lacking, 8 => is_outside_scope }
    tag FailureKind::NotPrimary { primary: Some(NO_MEMBER) }
}

growable! {
    GroupStatus {
        1 => answered_by, 2 => group, 3 => epoch, 4 => label, 5 => primary, 6 => term, 7 => applied, 8 => objects,
        9 => pending, 10 => options, 11 => members, 12 => user_pin, 13 => so_pin, 14 => recovery, 15 => smk,
        16 => leader_changes, 17 => removed, 18 => feature_level
    }
    optional { 19 => has_newer_values, 20 => absent_machines, 21 => suspended_clients, 22 => other_epochs,
        23 => is_from_removed_member, 24 => suspended_operators, 25 => is_starting }
    tag NO_MEMBER
}

growable! {
    MemberStatus {
        1 => member, 2 => name, 3 => address, 4 => domains, 5 => voter, 6 => in_sync, 7 => reason, 8 => reached,
        9 => token, 10 => cannot, 11 => serving_role, 12 => awaits_operator, 13 => priority, 14 => weight, 15 => release
    }
    optional { 16 => has_sealed_pin, 17 => has_private_recovery_key }
    tag NO_MEMBER
}

growable! {
    MemberHealthReport {
        1 => refuses, 2 => serves, 3 => token, 4 => reached, 5 => reconcile_failures, 6 => rate, 7 => pending,
        8 => audit_problem, 9 => addresses, 10 => started, 11 => last_contacts, 12 => clock
    }
    optional { 13 => cannot_hold_keys, 14 => join_secret, 15 => full_disk, 16 => postponed_erasure,
        17 => is_starting, 18 => is_refused, 19 => deployment, 20 => callers }
    tag Some(String::new())
}

// Release 0.3.0 knows only the released form of this one, so `Codec` keeps a scope from it.
growable! {
    PartitionRow {
        1 => id, 2 => name, 3 => label, 4 => serial, 5 => user_pin, 6 => so_pin, 7 => usage, 8 => quotas,
        9 => keep_deleted_seconds, 10 => deleted, 11 => grants, 12 => oldest_grant_of
    }
    optional { 13 => scopes }
    tag PartitionId(u32::MAX)
}

growable! {
    Delivery { 1 => group, 2 => epoch, 3 => label, 4 => member, 5 => certificate, 6 => roster, 7 => warnings, 8 => sealed }
    optional { 9 => dependencies }
    tag GroupId([0xFF; 8])
}
