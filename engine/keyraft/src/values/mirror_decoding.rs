//! Makes a mirror's type from values with JSON. The errors of serde quote what they reject, so no text of theirs is kept.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::fmt::Display;
use std::sync::Arc;

use keyraft_client::protocol::SecretBytes;
use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, IgnoredAny, MapAccess, Visitor};

/// The contents of a prefix, by the rest of their names.
pub(super) type Contents = BTreeMap<String, SecretBytes>;

/// Brings a copy up to date. It cannot fail, so a copy changes completely or not at all.
pub(super) type Edit<T> = Box<dyn FnOnce(&mut Arc<T>)>;

/// Gets all contents, and the names that have changed since the last copy.
pub(super) type Decoder<T> = fn(&Contents, &BTreeSet<String>) -> Result<Edit<T>, Misfit>;

/// Why the contents are not of the type.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Misfit(pub String);

impl de::Error for Misfit {
    fn custom<T: Display>(_: T) -> Self {
        Self("the type refuses these names or contents".into())
    }

    fn missing_field(name: &'static str) -> Self {
        Self(format!("{name:?} is missing"))
    }
}

pub(super) fn decode<T: DeserializeOwned>(contents: &Contents) -> Result<T, Misfit> {
    T::deserialize(MapAccessDeserializer::new(Fields { rest: contents.iter(), current: None }))
}

/// A type that serde builds can only be built anew.
pub(super) fn decode_all<T: DeserializeOwned + 'static>(
    contents: &Contents,
    _: &BTreeSet<String>,
) -> Result<Edit<T>, Misfit> {
    let new = Arc::new(decode(contents)?);
    Ok(Box::new(move |copy| *copy = new))
}

pub(super) fn decode_changed<T: DeserializeOwned + Clone + 'static>(
    contents: &Contents,
    changed: &BTreeSet<String>,
) -> Result<Edit<BTreeMap<String, T>>, Misfit> {
    let present = changed.iter().filter_map(|name| Some((name.clone(), contents.get(name)?.clone())));
    let new: BTreeMap<String, T> = decode(&present.collect())?;
    let deleted: Vec<_> = changed.iter().filter(|name| !contents.contains_key(*name)).cloned().collect();
    Ok(Box::new(move |copy| {
        let map = Arc::make_mut(copy);
        map.extend(new);
        for name in &deleted {
            map.remove(name);
        }
    }))
}

struct Fields<'de> {
    rest: btree_map::Iter<'de, String, SecretBytes>,
    current: Option<(&'de String, &'de SecretBytes)>,
}

impl<'de> MapAccess<'de> for Fields<'de> {
    type Error = Misfit;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Misfit> {
        self.current = self.rest.next();
        let Some((name, _)) = self.current else { return Ok(None) };
        let key = seed.deserialize(StrDeserializer::<Misfit>::new(name));
        key.map(Some).map_err(|_| Misfit(format!("the type does not allow the name {name:?}")))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Misfit> {
        let (name, data) = self.current.take().ok_or_else(|| Misfit("the type has read no name".into()))?;
        let misfit = |what: &str, error: serde_json::Error| {
            Misfit(format!("{name:?} {what}, at line {}, column {}", error.line(), error.column()))
        };
        match serde_json::from_slice::<IgnoredAny>(&data.0) {
            Ok(_) => (seed.deserialize(&mut serde_json::Deserializer::from_slice(&data.0)))
                .map_err(|error| misfit("has another type or range", error)),
            Err(error) => {
                seed.deserialize(NoJson).map_err(|_| misfit("is no JSON (a text needs quotes)", error))
            }
        }
    }
}

/// A content that can only be ignored. So a value that the type does not know cannot stop a mirror.
struct NoJson;

impl<'de> de::Deserializer<'de> for NoJson {
    type Error = Misfit;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Misfit> {
        Err(de::Error::custom("no JSON"))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Config {
        port: u16,
        user: Option<String>,
    }

    fn contents(pairs: &[(&str, &str)]) -> Contents {
        pairs
            .iter()
            .map(|(name, data)| (name.to_string(), SecretBytes(data.as_bytes().to_vec().into())))
            .collect()
    }

    #[test]
    fn misfit_names_the_value_and_not_its_content() {
        let decoded = |pairs| decode::<Config>(&contents(pairs)).map_err(|misfit| misfit.0);
        assert_eq!(decoded(&[("port", "80\n"), ("other", "no JSON")]), Ok(Config { port: 80, user: None }));
        assert_eq!(decoded(&[]), Err("\"port\" is missing".into()));
        let wrong = decoded(&[("port", "\"secret\"")]);
        assert_eq!(wrong, Err("\"port\" has another type or range, at line 1, column 8".into()));
        let trailing = decoded(&[("port", "80 secret")]);
        assert_eq!(trailing, Err("\"port\" is no JSON (a text needs quotes), at line 1, column 4".into()));
    }

    #[test]
    fn map_decodes_only_what_has_changed() {
        let mut copy = Arc::new(BTreeMap::from([("a".to_owned(), 1), ("b".to_owned(), 2)]));
        let (all, changed) =
            (contents(&[("a", "is not read"), ("c", "3")]), BTreeSet::from(["b", "c"].map(String::from)));
        decode_changed::<u8>(&all, &changed).expect("decodes")(&mut copy);
        assert_eq!(*copy, BTreeMap::from([("a".into(), 1), ("c".into(), 3)]));
    }
}
