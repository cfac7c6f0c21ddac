//! Released values have room for one recovery key. Each begins with bytes that are never empty, so empty ones announce
//! the newer form. Where a release had an `Option`, a list takes its place, which is encoded in the same way.

use crate::domain::{CeremonyRecovery, LockedSmk, RecoveryCopies, RecoveryCopy};
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::marker::PhantomData;

const NEWER: &[u8] = &[];

enum Form<Rest, Newer> {
    Released(Vec<u8>, Rest),
    Newer(Newer),
}

struct Forms<Rest, Newer>(PhantomData<(Rest, Newer)>);

impl<'de, Rest: Deserialize<'de>, Newer: Deserialize<'de>> Visitor<'de> for Forms<Rest, Newer> {
    type Value = Form<Rest, Newer>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a value for recovery keys")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let form = match fields.next_element::<Vec<u8>>()? {
            Some(first) if first != NEWER => fields.next_element()?.map(|rest| Form::Released(first, rest)),
            _ => fields.next_element()?.map(Form::Newer),
        };
        form.ok_or_else(|| A::Error::custom("a field is missing"))
    }
}

impl RecoveryCopies {
    fn fits_released_form(&self) -> bool {
        matches!(&self.0[..], [only] if only.recipient != NEWER)
    }
}

impl Serialize for RecoveryCopies {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.fits_released_form() {
            true => self.0[0].serialize(serializer),
            false => (NEWER, &self.0).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for RecoveryCopies {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match deserializer.deserialize_tuple(2, Forms(PhantomData))? {
            Form::Released(recipient, (smk, envelope_key, tag)) => {
                RecoveryCopy { recipient, smk, envelope_key, tag }.into()
            }
            Form::Newer(copies) => Self(copies),
        })
    }
}

impl Serialize for CeremonyRecovery {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.new_keys.is_empty() && self.copies.fits_released_form() {
            true => self.copies.serialize(serializer),
            false => (NEWER, (&self.copies.0, &self.new_keys)).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for CeremonyRecovery {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match deserializer.deserialize_tuple(2, Forms(PhantomData))? {
            Form::Released(recipient, (smk, envelope_key, tag)) => {
                RecoveryCopy { recipient, smk, envelope_key, tag }.into()
            }
            Form::Newer((copies, new_keys)) => Self { copies: RecoveryCopies(copies), new_keys },
        })
    }
}

impl Serialize for LockedSmk {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { check, recovery, second, later } = self;
        match check != NEWER && second.is_none() && later.is_empty() {
            true => (check, recovery).serialize(serializer),
            false => (NEWER, (check, recovery, second, later)).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for LockedSmk {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match deserializer.deserialize_tuple(2, Forms(PhantomData))? {
            Form::Released(check, recovery) => Self::new(check, recovery),
            Form::Newer((check, recovery, second, later)) => Self { check, recovery, second, later },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};
    use crate::domain::Fingerprint;
    use serde::de::DeserializeOwned;

    fn assert_bytes<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(
        value: &T,
        parts: &[&[u8]],
    ) {
        let bytes = encode(value).expect("encodes");
        assert_eq!(bytes[1..], parts.concat());
        assert_eq!(decode::<T>(&bytes, 999).as_ref(), Ok(value));
    }

    #[test]
    fn one_recovery_key_has_the_released_form() {
        let copy = RecoveryCopy { recipient: vec![5], smk: vec![6], envelope_key: vec![7], tag: [8; 32] };
        let one = &[&[1, 5, 1, 6, 1, 7][..], &[8; 32]].concat()[..];
        assert_bytes(&RecoveryCopies::from(copy.clone()), &[one]);
        assert_bytes(&CeremonyRecovery::from(copy.clone()), &[one]);
        assert_bytes(&RecoveryCopies(vec![copy.clone(); 2]), &[&[0, 2], one, one]);
        assert_bytes(
            &CeremonyRecovery { new_keys: vec![vec![9]], ..copy.into() },
            &[&[0, 1], one, &[1, 1, 9]],
        );

        let smk = LockedSmk::new(vec![5], vec![6]);
        assert_bytes(&smk, &[&[1, 5, 1, 6]]);
        let second = Some((Fingerprint([8; 32]), vec![7]));
        assert_bytes(&LockedSmk { second, ..smk }, &[&[0, 1, 5, 1, 6, 1], &[8; 32], &[1, 7, 0]]);
    }
}
