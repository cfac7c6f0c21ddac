//! How the state is encoded in checkpoints, snapshots and backups. Its feature level selects the format: from level 3
//! on, the vacant places follow the fields of the earlier levels, from level 4 on the partitions, from level 6 on what
//! KMIP clients need, from level 7 on the lock, and from level 8 on the digest of the history and the
//! erasure of earlier versions.

use crate::State;
use keyraft_core::domain::FeatureLevel;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::sync::Arc;

/// The fields of all levels, which the derived functions of [`State`] write.
#[derive(Serialize)]
struct Writing<'a>(#[serde(serialize_with = "write_fields")] &'a State);

#[derive(Deserialize)]
struct Reading(#[serde(deserialize_with = "State::deserialize")] State);

fn write_fields<S: Serializer>(state: &&State, serializer: S) -> Result<S::Ok, S::Error> {
    State::serialize(state, serializer)
}

impl Serialize for State {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let fourth = (&self.partitions, &self.backups, &self.deleted);
        let sixth = (&self.clients, &self.kmip_authorities);
        if self.feature_level >= FeatureLevel::EIGHTH {
            (Writing(self), &*self.vacancies, fourth, sixth, &*self.lock, (&self.history, &self.erasure))
                .serialize(serializer)
        } else if self.feature_level >= FeatureLevel::LOCKED_GROUPS {
            (Writing(self), &*self.vacancies, fourth, sixth, &*self.lock).serialize(serializer)
        } else if self.feature_level >= FeatureLevel::SIXTH {
            (Writing(self), &*self.vacancies, fourth, sixth).serialize(serializer)
        } else if self.feature_level >= FeatureLevel::PARTITIONS {
            (Writing(self), &*self.vacancies, fourth).serialize(serializer)
        } else if self.feature_level >= FeatureLevel::THIRD {
            (Writing(self), &*self.vacancies).serialize(serializer)
        } else {
            Writing(self).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for State {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // A tuple has no length in the encoding, so its later parts can be absent.
        deserializer.deserialize_tuple(6, Parts)
    }
}

struct Parts;

impl<'de> Visitor<'de> for Parts {
    type Value = State;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the replicated state")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<State, A::Error> {
        let Reading(mut state) = parts.next_element()?.ok_or_else(|| Error::invalid_length(0, &self))?;
        if state.feature_level >= FeatureLevel::THIRD {
            state.vacancies = Arc::new(parts.next_element()?.ok_or_else(|| Error::invalid_length(1, &self))?);
        }
        if state.feature_level >= FeatureLevel::PARTITIONS {
            (state.partitions, state.backups, state.deleted) =
                parts.next_element()?.ok_or_else(|| Error::invalid_length(2, &self))?;
        }
        if state.feature_level >= FeatureLevel::SIXTH {
            (state.clients, state.kmip_authorities) =
                parts.next_element()?.ok_or_else(|| Error::invalid_length(3, &self))?;
        }
        if state.feature_level >= FeatureLevel::LOCKED_GROUPS {
            state.lock = Arc::new(parts.next_element()?.ok_or_else(|| Error::invalid_length(4, &self))?);
        }
        if state.feature_level >= FeatureLevel::EIGHTH {
            (state.history, state.erasure) =
                parts.next_element()?.ok_or_else(|| Error::invalid_length(5, &self))?;
        }
        Ok(state)
    }
}
