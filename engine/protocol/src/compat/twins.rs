//! Variants that are sent in two forms. bincode numbers variants by their position, and the enum has no
//! position for the second form. So the positions after it are shifted on their way to and from the derived code.

use crate::{
    ClientRequest, JoinAnswer, JoinRequest, KeyAdoptionRequest, KeyCopyRequest, KeyRestoreRequest,
    ManagementRequest, MemberRequest, ValueAnswer,
};
use keyraft_core::domain::{PartitionId, ServingRole};
use serde::de::value::U32Deserializer;
use serde::de::{DeserializeSeed, EnumAccess, VariantAccess};
use serde::ser::{Error, Impossible};
use serde::{Serialize, Serializer};

/// Implements serde for an enum with `#[serde(remote = "Self")]`. Each row is a released form: its number, its
/// fields, and the value that it means. That value is both a pattern and an expression, unless `reads` follows. A value
/// is written by the first row that matches. A field that the pattern does not have names what is written for it.
macro_rules! twins {
    ($name:ident: $numbers:expr => {
        $($number:literal ($($field:ident $(= $written:expr)?),*) = [$($value:tt)+] $(if $guard:expr, reads $read:expr)?;)+
    }) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use $name::*;
                match self {
                    $($($value)+ $(if $guard)? => serializer.serialize_newtype_variant("", $number, "", &($(twins!(@first $($written,)? $field),)*)),)+
                    #[allow(unreachable_patterns, reason = "the rows may cover a small enum")]
                    _ => $name::serialize(self, Shifted { serializer, numbers: $numbers }),
                }
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                use serde::de::{EnumAccess, VariantAccess, Visitor, value::EnumAccessDeserializer};
                use $name::*;

                struct Forms;

                impl<'de> Visitor<'de> for Forms {
                    type Value = $name;

                    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                        f.write_str(stringify!($name))
                    }

                    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<$name, A::Error> {
                        match access.variant::<u32>()? {
                            $(($number, fields) => {
                                let ($($field,)*) = fields.newtype_variant()?;
                                Ok(twins!(@first $($read,)? $($value)+))
                            })+
                            (number, fields) => {
                                let unknown = || serde::de::Error::custom(format_args!("no variant has the number {number}"));
                                let position = $numbers.position_of(number).ok_or_else::<A::Error, _>(unknown)?;
                                $name::deserialize(EnumAccessDeserializer::new(Variant(position, fields)))
                            }
                        }
                    }
                }

                deserializer.deserialize_enum(stringify!($name), &[], Forms)
            }
        }
    };
    (@first $first:expr $(, $($other:tt)+)?) => { $first };
}

twins! {
    ClientRequest: Numbers::Declared(ClientRequest::NUMBERS) => {
        3 (life_seconds) = [Invite { life_seconds, serving_role: ServingRole::Active }];
        14 (life_seconds) = [Invite { life_seconds, serving_role: ServingRole::Standby }];
        10 (role, pin) = [SetPin { partition, role, pin, keep_old_seconds: 0 }]
            if partition.to_string() == PartitionId::DEFAULT_NAME, reads ClientRequest::set_default_pin(role, pin);
        42 (partition, role, pin, keep_old_seconds) = [SetPin { partition, role, pin, keep_old_seconds }];
        18 (adoption) = [Adopt(adoption, PartitionId::DEFAULT)];
        45 (adoption, partition) = [Adopt(adoption, partition)];
    }
}

twins! {
    ManagementRequest: Numbers::Without(&[7]) => {
        2 (name, signing_request) = [AddOperator { name, signing_request, is_read_only: false }];
        7 (name, signing_request) = [AddOperator { name, signing_request, is_read_only: true }];
    }
}

twins! {
    KeyAdoptionRequest: Numbers::Without(&[2]) => {
        1 (object) = [Adopt(object, PartitionId::DEFAULT)];
        2 (object, partition) = [Adopt(object, partition)];
    }
}

twins! {
    KeyCopyRequest: Numbers::Without(&[3]) => {
        2 (target, objects) = [Import { target, objects, partition: PartitionId::DEFAULT, protected: false }];
        3 (target, objects, partition, protected) = [Import { target, objects, partition, protected }];
    }
}

twins! {
    KeyRestoreRequest: Numbers::Without(&[4]) => {
        1 (change, partition, generation, objects) = [Create { change, partition, generation, objects, source: None }];
        4 (change, partition, generation, objects, source) =
            [Create { change, partition, generation, objects, source: Some(source) }];
    }
}

twins! {
    MemberRequest: Numbers::Without(&[27]) => {
        21 (join) = [CommitJoin(join, None)];
        27 (join, token) = [CommitJoin(join, Some(token))];
    }
}

twins! {
    JoinRequest: Numbers::Without(&[2]) => {
        1 (proof) = [Prove { proof, token: None }];
        2 (proof, token) = [Prove { proof, token: Some(token) }];
    }
}

twins! {
    JoinAnswer: Numbers::Without(&[2, 3]) => {
        0 (challenge) = [Challenge { challenge, is_locked: false }];
        3 (challenge) = [Challenge { challenge, is_locked: true }];
        1 (delivery) = [Admitted { delivery, notice: None }];
        2 (delivery, notice) = [Admitted { delivery, notice: Some(notice) }];
    }
}

twins! {
    ValueAnswer: Numbers::Without(&[6, 7, 8]) => {
        6 (value, details = answer.details()) = [answer @ Value(value)]
            if !answer.details().is_empty(), reads Value(value).with_details(details);
        7 (page, details = answer.details()) = [answer @ Page(page)]
            if !answer.details().is_empty(), reads Page(page).with_details(details);
        8 (page, details = answer.details()) = [answer @ Changes(page)]
            if !answer.details().is_empty(), reads Changes(page).with_details(details);
    }
}

/// The numbers of an enum's variants.
#[derive(Clone, Copy)]
enum Numbers {
    /// They count the positions, and skip these numbers, which are ascending.
    Without(&'static [u32]),
    /// Each position has its own.
    Declared(&'static [u32]),
}

impl Numbers {
    fn number_at(self, position: u32) -> u32 {
        match self {
            Self::Without(gaps) => gaps.iter().fold(position, |at, gap| at + u32::from(at >= *gap)),
            Self::Declared(numbers) => numbers[position as usize],
        }
    }

    fn position_of(self, number: u32) -> Option<u32> {
        match self {
            Self::Without(gaps) => Some(gaps.iter().rfold(number, |at, gap| at - u32::from(at > *gap))),
            Self::Declared(numbers) => {
                numbers.iter().zip(0..).find(|(it, _)| **it == number).map(|(_, at)| at)
            }
        }
    }
}

/// A variant whose number was read already, with its position.
struct Variant<A>(u32, A);

impl<'de, A: VariantAccess<'de>> EnumAccess<'de> for Variant<A> {
    type Error = A::Error;
    type Variant = A;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, A), A::Error> {
        Ok((seed.deserialize(U32Deserializer::<A::Error>::new(self.0))?, self.1))
    }
}

/// Writes a variant with the number of its position.
struct Shifted<S> {
    serializer: S,
    numbers: Numbers,
}

macro_rules! variants {
    ($($method:ident $(<$generic:ident>)? ($($argument:ident: $type:ty)?) -> $ok:ty;)+) => {$(
        fn $method $(<$generic: Serialize + ?Sized>)? (
            self, name: &'static str, position: u32, variant: &'static str $(, $argument: $type)?
        ) -> Result<$ok, S::Error> {
            let number = self.numbers.number_at(position);
            self.serializer.$method(name, number, variant $(, $argument)?)
        }
    )+};
}

macro_rules! no_variants {
    ($($method:ident $(<$generic:ident>)? ($($type:ty),*) $ok:ident)+) => {$(
        fn $method $(<$generic: Serialize + ?Sized>)? (self $(, _: $type)*) -> Result<Self::$ok, S::Error> {
            Err(S::Error::custom("only an enum has twins"))
        }
    )+};
}

impl<S: Serializer> Serializer for Shifted<S> {
    type Ok = S::Ok;
    type Error = S::Error;
    type SerializeTupleVariant = S::SerializeTupleVariant;
    type SerializeStructVariant = S::SerializeStructVariant;
    type SerializeSeq = Impossible<S::Ok, S::Error>;
    type SerializeTuple = Self::SerializeSeq;
    type SerializeTupleStruct = Self::SerializeSeq;
    type SerializeMap = Self::SerializeSeq;
    type SerializeStruct = Self::SerializeSeq;

    variants! {
        serialize_unit_variant() -> S::Ok;
        serialize_newtype_variant<T>(value: &T) -> S::Ok;
        serialize_tuple_variant(len: usize) -> S::SerializeTupleVariant;
        serialize_struct_variant(len: usize) -> S::SerializeStructVariant;
    }

    no_variants! {
        serialize_bool(bool) Ok serialize_char(char) Ok serialize_str(&str) Ok serialize_bytes(&[u8]) Ok
        serialize_i8(i8) Ok serialize_i16(i16) Ok serialize_i32(i32) Ok serialize_i64(i64) Ok serialize_f32(f32) Ok
        serialize_u8(u8) Ok serialize_u16(u16) Ok serialize_u32(u32) Ok serialize_u64(u64) Ok serialize_f64(f64) Ok
        serialize_none() Ok serialize_some<T>(&T) Ok serialize_unit() Ok serialize_unit_struct(&'static str) Ok
        serialize_newtype_struct<T>(&'static str, &T) Ok serialize_tuple_struct(&'static str, usize) SerializeSeq
        serialize_seq(Option<usize>) SerializeSeq serialize_tuple(usize) SerializeSeq
        serialize_map(Option<usize>) SerializeSeq serialize_struct(&'static str, usize) SerializeSeq
    }
}
