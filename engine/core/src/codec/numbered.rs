//! Structs that can gain a field. bincode writes neither names nor the number of fields, so a reader cannot tell that
//! a struct has grown. [`numbered_fields!`](crate::numbered_fields) encodes it as a map from numbers to values instead.
//!
//! An optional field is left out while it has its default. So the bytes stay the same until the new field is used, and
//! bytes from before the field still decode. What a reader does with an unknown number depends on the struct:
//!
//! - `stored`: it refuses the value. Members that skipped different parts of a log entry would reach different states.
//! - `answer`: it skips the field. For that each value is preceded by its length, and is copied once more. That copy is
//!   not wiped, so such a struct must not hold a secret.

use serde::de::{DeserializeOwned, Error as _, MapAccess};
use serde::ser::{Error as _, SerializeMap};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A struct with numbered fields. [`numbered_fields!`](crate::numbered_fields) implements it.
pub trait NumberedFields: Sized {
    /// Writes the fields by ascending numbers.
    fn write_fields<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error>;

    /// Reads what [`NumberedFields::write_fields`] of this or another release wrote.
    fn read_fields<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error>;
}

/// Encodes a struct, or a reference to it, by its numbered fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Numbered<T>(pub T);

impl<T: NumberedFields> Serialize for Numbered<&T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.write_fields(serializer)
    }
}

impl<'de, T: NumberedFields> Deserialize<'de> for Numbered<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::read_fields(deserializer).map(Self)
    }
}

/// For `#[serde(with = "codec::numbered")]`.
pub fn serialize<T: NumberedFields, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value.write_fields(serializer)
}

/// Reads what [`serialize`] wrote.
pub fn deserialize<'de, T: NumberedFields, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::read_fields(deserializer)
}

/// The fields of a value of the log or the state.
#[doc(hidden)]
pub mod stored {
    use super::*;

    pub fn write<M: SerializeMap>(map: &mut M, number: u16, value: &impl Serialize) -> Result<(), M::Error> {
        map.serialize_entry(&number, value)
    }

    pub fn read<'de, A: MapAccess<'de>, T: DeserializeOwned>(map: &mut A) -> Result<T, A::Error> {
        map.next_value()
    }

    pub fn unknown<'de, A: MapAccess<'de>>(_: &mut A, name: &str, number: u16) -> Result<(), A::Error> {
        Err(A::Error::custom(format_args!(
            "field {number} of {name} is from a newer release: use the keyraft version that wrote it"
        )))
    }
}

/// The fields of an answer.
#[doc(hidden)]
pub mod answer {
    use super::*;
    use crate::codec;

    #[derive(Serialize, Deserialize)]
    struct Encoded(#[serde(with = "codec::bytes")] Vec<u8>);

    pub fn write<M: SerializeMap>(map: &mut M, number: u16, value: &impl Serialize) -> Result<(), M::Error> {
        map.serialize_entry(&number, &Encoded(codec::encode(value).map_err(M::Error::custom)?))
    }

    pub fn read<'de, A: MapAccess<'de>, T: DeserializeOwned>(map: &mut A) -> Result<T, A::Error> {
        let Encoded(bytes) = map.next_value()?;
        codec::decode(&bytes, bytes.len()).map_err(A::Error::custom)
    }

    pub fn unknown<'de, A: MapAccess<'de>>(map: &mut A, _: &str, _: u16) -> Result<(), A::Error> {
        map.next_value::<Encoded>().map(drop)
    }
}

#[doc(hidden)]
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Numbers the fields of a struct, which is `stored` or an `answer` (see [`numbered`](crate::codec::numbered)). The
/// numbers ascend, and are never used again for something else. A field that is added to a released struct is
/// `optional`. A field without a number does not compile.
///
/// ```
/// struct Limits { keys: u32, bytes: Option<u64> }
/// keyraft_core::numbered_fields!(stored Limits { 1 => keys } optional { 2 => bytes });
/// ```
#[macro_export]
macro_rules! numbered_fields {
    ($kind:ident $name:ident { $($number:literal => $field:ident),* $(,)? }
     $(optional { $($optional_number:literal => $optional:ident),* $(,)? })?) => {
        const _: () = {
            use $crate::codec::numbered::{self, $kind as kind};
            use ::serde::de::{Error, MapAccess, Visitor};
            use ::serde::ser::SerializeMap;

            const NUMBERS: &[u16] = &[$($number,)* $($($optional_number,)*)?];
            let mut index = 1;
            while index < NUMBERS.len() {
                assert!(NUMBERS[index - 1] < NUMBERS[index], "the numbers of fields must ascend");
                index += 1;
            }

            struct Fields;

            impl<'de> Visitor<'de> for Fields {
                type Value = $name;

                fn expecting(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                    f.write_str(concat!("the fields of ", stringify!($name)))
                }

                fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> ::std::result::Result<$name, A::Error> {
                    $(let mut $field = None;)*
                    $($(let mut $optional = None;)*)?
                    let mut previous = None;
                    while let Some(number) = map.next_key::<u16>()? {
                        if previous.replace(number) >= Some(number) {
                            return Err(A::Error::custom(concat!("the fields of ", stringify!($name), " are out of order")));
                        }
                        match number {
                            $($number => $field = Some(kind::read(&mut map)?),)*
                            $($($optional_number => $optional = Some(kind::read(&mut map)?),)*)?
                            _ => kind::unknown(&mut map, stringify!($name), number)?,
                        }
                    }
                    Ok($name {
                        $($field: $field.ok_or_else(|| A::Error::missing_field(stringify!($field)))?,)*
                        $($($optional: $optional.unwrap_or_default(),)*)?
                    })
                }
            }

            impl numbered::NumberedFields for $name {
                fn write_fields<S: ::serde::Serializer>(&self, serializer: S) -> ::std::result::Result<S::Ok, S::Error> {
                    let left_out = [$($(numbered::is_default(&self.$optional),)*)? false];
                    let len = NUMBERS.len() - left_out.into_iter().filter(|is_default| *is_default).count();
                    let mut map = serializer.serialize_map(Some(len))?;
                    $(kind::write(&mut map, $number, &self.$field)?;)*
                    $($(if !numbered::is_default(&self.$optional) {
                        kind::write(&mut map, $optional_number, &self.$optional)?;
                    })*)?
                    map.end()
                }

                fn read_fields<'de, D: ::serde::Deserializer<'de>>(deserializer: D) -> ::std::result::Result<Self, D::Error> {
                    deserializer.deserialize_map(Fields)
                }
            }
        };
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{CodecError, decode, encode};

    macro_rules! releases {
        ($kind:ident $old:ident $new:ident) => {
            #[derive(Debug, PartialEq)]
            struct $old {
                id: u8,
            }
            #[derive(Debug, PartialEq)]
            struct $new {
                id: u8,
                note: String,
            }
            numbered_fields!($kind $old { 1 => id });
            numbered_fields!($kind $new { 1 => id } optional { 2 => note });
        };
    }
    releases!(stored OldEntry NewEntry);
    releases!(answer OldAnswer NewAnswer);

    fn bytes(value: &impl NumberedFields) -> Vec<u8> {
        encode(&Numbered(value)).expect("encodes")
    }

    fn read<T: NumberedFields>(bytes: &[u8]) -> Result<T, CodecError> {
        decode(bytes, 64).map(|Numbered(value)| value)
    }

    #[test]
    fn new_field_changes_no_byte_until_it_is_used() {
        let unused = NewEntry { id: 7, note: String::new() };
        assert_eq!((bytes(&OldEntry { id: 7 }), bytes(&unused)), (vec![1, 1, 1, 7], vec![1, 1, 1, 7]));
        assert_eq!(read(&[1, 1, 1, 7]), Ok(unused));
        assert_eq!(read(&bytes(&OldAnswer { id: 7 })), Ok(NewAnswer { id: 7, note: String::new() }));
    }

    #[test]
    fn unknown_field_is_skipped_in_an_answer_and_refused_in_a_stored_value() {
        let answer = bytes(&NewAnswer { id: 7, note: "a".into() });
        assert_eq!(answer, [1, 2, 1, 2, 1, 7, 2, 3, 1, 1, b'a']);
        assert_eq!(read(&answer), Ok(OldAnswer { id: 7 }));
        assert_eq!(read(&answer), Ok(NewAnswer { id: 7, note: "a".into() }));

        let entry = bytes(&NewEntry { id: 7, note: "a".into() });
        assert_eq!(read(&entry), Ok(NewEntry { id: 7, note: "a".into() }));
        let error = read::<OldEntry>(&entry).expect_err("is refused").to_string();
        assert!(error.contains("field 2 of OldEntry is from a newer release"), "{error}");
    }

    #[test]
    fn missing_repeated_and_forged_fields_are_refused() {
        assert!(read::<NewEntry>(&[1, 1, 2, 1, b'a']).is_err());
        assert!(read::<NewEntry>(&[1, 2, 1, 7, 1, 8]).is_err());
        assert!(
            read::<OldAnswer>(&[1, 2, 1, 2, 1, 7, 9, 253, 255, 255, 255, 255, 255, 255, 255, 127]).is_err()
        );
        assert!(read::<OldAnswer>(&[1, 1, 1, 3, 1, 7, 7]).is_err());
    }
}
