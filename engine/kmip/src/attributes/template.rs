//! The template of a new object, from the attributes of its request.

use super::edit::Edit;
use super::table::{self, Access};
use super::usage;
use crate::Tag;
use crate::failure::{Reason, Result, unsupported};
use crate::object::{self, algorithm, key_block};
use crate::slot::Settings;
use crate::ttlv::Item;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, ObjectClass};

pub(crate) fn new_object(
    class: ObjectClass,
    key: Option<KeyAlgorithm>,
    attributes: &[Item],
    settings: Settings,
    now: i64,
) -> Result<Edit> {
    let mut edit = Edit::new_object(settings, now);
    if class == ObjectClass::Data {
        // Secret Data needs a login, as secret keys do.
        edit.changed.insert(A::PRIVATE, V::Bool(true));
    }
    if settings.is_readable() {
        edit.store(Tag::FRESH.boolean(true));
    }
    // MySQL sends this field of Locate as an attribute.
    for (at, attribute) in
        attributes.iter().enumerate().filter(|(_, item)| item.tag != Tag::STORAGE_STATUS_MASK)
    {
        let (tag, access) = (attribute.tag, table::check(attribute)?);
        match attributes[..at]
            .iter()
            .find(|earlier| earlier.tag == tag)
            .filter(|_| access != Access::Multiple)
        {
            Some(earlier) if earlier == attribute => {}
            Some(_) => {
                return Err(Reason::AttributeSingleValued.because(format!("an object has only one {tag}")));
            }
            None if access == Access::Initial => add_initial(&mut edit, class, key, attribute)?,
            None if matches!(tag, Tag::SENSITIVE | Tag::EXTRACTABLE) => {
                let (is_sensitive, value) = (tag == Tag::SENSITIVE, attribute.boolean()?);
                if class.is_resident() {
                    edit.changed
                        .insert(if is_sensitive { A::SENSITIVE } else { A::EXTRACTABLE }, V::Bool(value));
                } else if class == ObjectClass::Data && value == is_sensitive {
                    return Err(unsupported("Secret Data or an Opaque Object that cannot be read"));
                }
            }
            None => _ = edit.add(attribute)?,
        }
    }
    if edit.changed.get(&A::SENSITIVE) == Some(&V::Bool(false)) {
        edit.changed.entry(A::EXTRACTABLE).or_insert(V::Bool(true));
    }
    Ok(edit)
}

fn add_initial(
    edit: &mut Edit,
    class: ObjectClass,
    key: Option<KeyAlgorithm>,
    attribute: &Item,
) -> Result<()> {
    let (fits, is_stored) = match (attribute.tag, key) {
        (Tag::CRYPTOGRAPHIC_USAGE_MASK, Some(key)) => {
            edit.changed.extend(usage::to_attributes(attribute.integer()?, class, key));
            (true, true)
        }
        (Tag::CRYPTOGRAPHIC_ALGORITHM, Some(key)) => (algorithm::fits(attribute.enumeration()?, key)?, true),

        (Tag::CRYPTOGRAPHIC_LENGTH, Some(key)) => (algorithm::has_length(key, attribute.count()?), false),
        (Tag::KEY_FORMAT_TYPE, Some(key)) => {
            (key_block::formats(class, Some(key)).contains(&attribute.enumeration()?), true)
        }
        (Tag::OBJECT_TYPE, _) => {
            (object::class_of_type(attribute)? == class || key.is_some_and(KeyAlgorithm::is_pair), false)
        }
        // These follow from the object itself.
        (
            Tag::KEY_FORMAT_TYPE
            | Tag::CERTIFICATE_TYPE
            | Tag::CERTIFICATE_LENGTH
            | Tag::OPAQUE_DATA_TYPE
            | Tag::PROTECTION_STORAGE_MASK,
            _,
        ) => (true, false),
        _ => (true, true),
    };
    if !fits {
        let object = key.map_or("this object".into(), |key| format!("a key of type {key}"));
        return Err(
            Reason::InvalidAttributeValue.because(format!("the {} does not fit {object}", attribute.tag))
        );
    }
    if is_stored {
        edit.store(attribute.clone());
    }
    Ok(())
}

/// Completes the template of a secret or private key: it gets KMIP's defaults, and its client as the owner. A
/// key that is not extractable stays sensitive, so that its value is only in the tokens.
pub(crate) fn with_owner_and_defaults(requested: &Attributes) -> Attributes {
    let is_extractable = requested.get(&A::EXTRACTABLE) != Some(&V::Bool(false));
    let mut template = Attributes::from([
        (A::SENSITIVE, V::Bool(!is_extractable)),
        (A::EXTRACTABLE, V::Bool(is_extractable)),
        (A::OWNER, V::Bytes(Vec::new())),
    ]);
    template.extend(requested.clone());
    template
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{Object, identifier};
    use crate::ttlv::{self, Value};
    use keyraft_core::domain::{KeyState, ObjectId};
    use keyraft_policy::key_dates::is_created_by_kmip;
    use keyraft_protocol::ObjectRow;

    const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
    const NOW: i64 = 1_000_000;

    fn created(attributes: &[Item]) -> Result<Object> {
        let class = ObjectClass::SecretKey;
        let attributes = new_object(class, Some(AES), attributes, Settings::default(), NOW)?.finish()?;
        let row =
            ObjectRow { object: ObjectId(7), class, algorithm: Some(AES), attributes, warnings: Vec::new() };
        Ok(Object::new(row))
    }

    fn activation(date: i64) -> Item {
        Tag::ACTIVATION_DATE.with(Value::DateTime(date))
    }

    #[test]
    fn usage_mask_is_the_usage_attributes() {
        let mask = |bits| Tag::CRYPTOGRAPHIC_USAGE_MASK.integer(bits);
        let key = created(&[mask(0x04 | 0x80)]).expect("is valid");
        assert_eq!([A::ENCRYPT, A::SIGN].map(|usage| key.flag(usage)), [true; 2]);
        assert_eq!(key.row.attributes.get(&A::DECRYPT), Some(&V::Bool(false)));
        assert_eq!(usage::mask_of(&key), Some(0x84));
        let mut key = created(&[mask(0x44)]).expect("is valid");
        key.row.attributes.extend([(A::ENCRYPT, V::Bool(false)), (A::DECRYPT, V::Bool(true))]);
        assert_eq!(usage::mask_of(&key), Some(0x48));
    }

    #[test]
    fn activation_date_decides_the_first_state() {
        let state = |attributes: &[Item]| created(attributes).map(|key| key.state(NOW)).map_err(|e| e.reason);
        assert_eq!(state(&[]), Ok(KeyState::PreActive));
        assert_eq!(state(&[activation(NOW - 5)]), Ok(KeyState::Active));
        assert_eq!(state(&[activation(NOW + 3600)]), Ok(KeyState::PreActive));
        assert_eq!(state(&[Tag::STATE.enumeration(2)]), Err(Reason::AttributeReadOnly));
        assert_eq!(
            state(&[Tag::COMMENT.text("a"), Tag::COMMENT.text("b")]),
            Err(Reason::AttributeSingleValued)
        );
    }

    #[test]
    fn stored_bytes_cannot_pretend_another_state() {
        let mut row = created(&[]).expect("is valid").row.clone();
        let active = Tag::STATE.enumeration(KeyState::Active as u32);
        row.attributes
            .insert(A::KMIP_ATTRIBUTES, V::Bytes(ttlv::encode(std::slice::from_ref(&active)).to_vec()));
        assert!(!Object::new(row).attributes(NOW).contains(&active));
    }

    #[test]
    fn registered_key_has_the_defaults_of_kmip_unless_the_request_says_otherwise() {
        // Sensitive and Extractable in the request, and both in the key.
        for (requested, expected) in [
            ([None, None], [false, true]),
            ([None, Some(true)], [false, true]),
            ([Some(true), None], [true, true]),
            ([Some(false), None], [false, true]),
            ([Some(true), Some(true)], [true, true]),
            ([None, Some(false)], [true, false]),
        ] {
            let items = [Tag::SENSITIVE, Tag::EXTRACTABLE].into_iter().zip(requested);
            let items: Vec<_> =
                items.filter_map(|(tag, flag)| Some(tag.with(Value::Boolean(flag?)))).collect();
            let key = created(&items).expect("is valid");
            let template = with_owner_and_defaults(&key.row.attributes);
            assert_eq!([A::SENSITIVE, A::EXTRACTABLE].map(|a| template[&a].clone()), expected.map(V::Bool));
            assert!(is_created_by_kmip(key.row.bytes(A::KMIP_ATTRIBUTES).expect("has a date")));
        }
        assert!(!is_created_by_kmip(&ttlv::encode(&[activation(NOW)])));
    }

    #[test]
    fn change_at_a_member_whose_clock_is_ahead_deactivates_nothing() {
        let mut key = created(&[activation(NOW)]).expect("is valid");
        for (attribute, now) in
            [(Tag::DEACTIVATION_DATE.date(NOW + 5), NOW), (Tag::COMMENT.text("a"), NOW + 9)]
        {
            let (mut edit, mut row) = (Edit::of(&key, Settings::default(), now), key.row.clone());
            edit.add(&attribute).expect("is valid");
            row.attributes.extend(edit.finish().expect("fits"));
            key = Object::new(row);
        }
        assert_eq!([NOW, NOW + 5].map(|now| key.state(now)), [KeyState::Active, KeyState::Deactivated]);
    }

    #[test]
    fn identifier_has_one_spelling() {
        let read = |text| identifier(&Tag::UNIQUE_IDENTIFIER.text(text)).ok();
        assert_eq!(["7", "07", "+7", ""].map(read), [Some(ObjectId(7)), None, None, None]);
    }
}
