//! The KMIP attributes of an object. Those that PKCS#11 has too are its PKCS#11 attributes. The state is
//! CKA_KEYRAFT_STATE. All others are in CKA_KEYRAFT_KMIP_ATTRIBUTES, as a sequence of TTLV items.

use crate::failure::{Reason, Result, unsupported};
use crate::message::Version;
use crate::object_type::object_type;
use crate::ttlv::{self, Item, Value};
use crate::{Tag, algorithm};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, KeyState, ObjectClass, ObjectId,
    can_have_usage,
};
use keyraft_core::limits;
use keyraft_protocol::ObjectRow;
use zeroize::Zeroize;

/// Each usage attribute, with its bit in Cryptographic Usage Mask for key pairs and for secret keys, and further bits
/// that ask for it.
const USAGES: [(A, i32, i32, i32); 7] = [
    (A::SIGN, 0x01, 0x80, 0x3000), // Sign, MAC Generate; Certificate Sign, CRL Sign
    (A::VERIFY, 0x02, 0x100, 0),   // Verify, MAC Verify
    (A::ENCRYPT, 0x04, 0x04, 0),
    (A::DECRYPT, 0x08, 0x08, 0),
    (A::WRAP, 0x10, 0x10, 0),
    (A::UNWRAP, 0x20, 0x20, 0),
    (A::DERIVE, 0x800, 0x200, 0), // Key Agreement, Derive Key
];

const FLAGS: [(Tag, A); 4] = [
    (Tag::SENSITIVE, A::SENSITIVE),
    (Tag::EXTRACTABLE, A::EXTRACTABLE),
    (Tag::ALWAYS_SENSITIVE, A::ALWAYS_SENSITIVE),
    (Tag::NEVER_EXTRACTABLE, A::NEVER_EXTRACTABLE),
];

/// What clients may store: once, and any number of times.
const SINGLE: [Tag; 3] = [Tag::CONTACT_INFORMATION, Tag::DESCRIPTION, Tag::COMMENT];
const MULTIPLE: [Tag; 6] = [
    Tag::ATTRIBUTE,
    Tag::OBJECT_GROUP,
    Tag::APPLICATION_SPECIFIC_INFORMATION,
    Tag::ALTERNATIVE_NAME,
    Tag::CRYPTOGRAPHIC_PARAMETERS,
    Tag::LINK,
];
/// What operations store.
const RECORDED: [Tag; 6] = [
    Tag::INITIAL_DATE,
    Tag::ACTIVATION_DATE,
    Tag::DEACTIVATION_DATE,
    Tag::COMPROMISE_DATE,
    Tag::COMPROMISE_OCCURRENCE_DATE,
    Tag::REVOCATION_REASON,
];

/// An object with its readable attributes, whose secret parts are wiped on drop.
pub(crate) struct Object {
    pub row: ObjectRow,
    /// The content of CKA_KEYRAFT_KMIP_ATTRIBUTES.
    pub stored: Item,
}

impl Drop for Object {
    fn drop(&mut self) {
        for (attribute, value) in &mut self.row.attributes {
            if let (true, V::Bytes(bytes)) = (attribute.is_secret_part(), value) {
                bytes.zeroize();
            }
        }
    }
}

/// The object that a Unique Identifier names.
pub(crate) fn identifier(item: &Item) -> Result<ObjectId> {
    let text = item.text()?;
    let id = text.parse().ok().map(ObjectId).filter(|id| id.0.to_string() == text);
    id.ok_or_else(|| Reason::ItemNotFound.because(format!("there is no object '{text:.64}'")))
}

pub(crate) fn identifier_item(tag: Tag, id: ObjectId) -> Item {
    tag.text(&id.0.to_string())
}

/// The CKA_LABEL for a Name.
pub(crate) fn label(name: &Item) -> Result<V> {
    Ok(V::Bytes(name.require(Tag::NAME_VALUE)?.text()?.into()))
}

/// True if this CKA_KEYRAFT_KMIP_ATTRIBUTES is that of an object from Create, CreateKeyPair or Register: only they store
/// an Initial Date, and they store it first.
pub fn is_created_by_kmip(stored: &[u8]) -> bool {
    let date = ttlv::encode(&[Tag::INITIAL_DATE.with(Value::DateTime(0))]);
    stored.starts_with(&date[..ttlv::HEADER_BYTES])
}

/// Completes the template of a registered secret or private key: it gets KMIP's defaults, and its client as the owner. A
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

/// True if the template leaves it to the defaults whether Get returns the key.
pub(crate) fn relies_on_defaults(requested: &Attributes) -> bool {
    match requested.get(&A::EXTRACTABLE) {
        Some(V::Bool(true)) => !requested.contains_key(&A::SENSITIVE),
        extractable => extractable.is_none(),
    }
}

impl Object {
    pub fn new(row: ObjectRow) -> Self {
        // A PKCS#11 application can write anything there, which must not make the object unusable.
        let stored = ttlv::decode(row.bytes(A::KMIP_ATTRIBUTES).unwrap_or_default()).unwrap_or_default();
        Self { row, stored: Tag::ATTRIBUTES.structure(stored) }
    }

    pub fn identifier(&self) -> Item {
        identifier_item(Tag::UNIQUE_IDENTIFIER, self.row.object)
    }

    pub fn state(&self) -> KeyState {
        KeyState::of(&self.row.attributes)
    }

    pub fn flag(&self, attribute: A) -> bool {
        self.row.attributes.get(&attribute) == Some(&V::Bool(true))
    }

    /// Its key type.
    pub fn algorithm(&self) -> Result<KeyAlgorithm> {
        let no_key = || Reason::InvalidField.because(format!("object {} is not a key", self.row.object));
        self.row.algorithm.ok_or_else(no_key)
    }

    /// Its Cryptographic Algorithm.
    pub fn algorithm_number(&self) -> Option<u32> {
        let stored = self.stored.get(Tag::CRYPTOGRAPHIC_ALGORITHM).and_then(|item| item.enumeration().ok());
        self.row.algorithm.and_then(|algorithm| stored.or(algorithm::number(algorithm)))
    }

    /// Cryptographic Algorithm and Cryptographic Length, if it has them.
    pub fn algorithm_items(&self) -> Vec<Item> {
        let bits = self.row.algorithm.and_then(algorithm::bits).and_then(|bits| bits.try_into().ok());
        let number = self.algorithm_number().map(|number| Tag::CRYPTOGRAPHIC_ALGORITHM.enumeration(number));
        number.into_iter().chain(bits.map(|bits| Tag::CRYPTOGRAPHIC_LENGTH.integer(bits))).collect()
    }

    fn usage_mask(&self) -> i32 {
        let is_secret = self.row.class == ObjectClass::SecretKey;
        let granted = USAGES.iter().filter(|(usage, ..)| self.flag(*usage));
        granted.map(|(_, pair, secret, _)| if is_secret { secret } else { pair }).sum()
    }

    /// All attributes that exist in this version, without the link to the other key of a pair.
    pub fn attributes(&self, version: Version) -> Vec<Item> {
        const UNINTERPRETED_TEXT: u32 = 1;
        let mut items = vec![self.identifier(), object_type(self.row.class)];
        items.extend(self.row.bytes(A::LABEL).map(|label| {
            let value = Tag::NAME_VALUE.text(&String::from_utf8_lossy(label));
            Tag::NAME.structure([value, Tag::NAME_TYPE.enumeration(UNINTERPRETED_TEXT)])
        }));
        items.extend(self.algorithm_items());
        items.extend(self.row.algorithm.map(|_| Tag::CRYPTOGRAPHIC_USAGE_MASK.integer(self.usage_mask())));
        items.push(Tag::STATE.enumeration(self.state() as u32));
        if self.row.class.is_resident() && version >= Version::V1_4 {
            items.extend(FLAGS.map(|(tag, flag)| tag.with(Value::Boolean(self.flag(flag)))));
        }
        let is_attribute =
            |item: &&Item| [&SINGLE[..], &MULTIPLE, &RECORDED].iter().any(|tags| tags.contains(&item.tag));
        items.extend(self.stored.fields().iter().filter(is_attribute).cloned());
        items
    }

    /// True if Locate finds it by these attributes.
    pub fn matches(&self, wanted: &[Item]) -> bool {
        let attributes = self.attributes(Version::V2_0);
        wanted.iter().all(|wanted| match (wanted.tag, &wanted.value) {
            (Tag::CRYPTOGRAPHIC_USAGE_MASK, Value::Integer(mask)) => self.usage_mask() & mask == *mask,
            _ => attributes.contains(wanted),
        })
    }

    /// A change that begins with the object's current attributes.
    pub fn edit(&self, now: i64) -> Edit {
        let has_name = self.row.bytes(A::LABEL).is_some();
        let stored = self.row.bytes(A::KMIP_ATTRIBUTES).unwrap_or_default().to_vec();
        let tags = self.stored.fields().iter().map(|item| item.tag).chain(has_name.then_some(Tag::NAME));
        Edit { now, state: self.state(), tags: tags.collect(), stored, changed: Attributes::new() }
    }
}

/// Collects the PKCS#11 attributes for a new object, or for a change.
pub(crate) struct Edit {
    now: i64,
    state: KeyState,
    /// The attributes that the object has so far.
    tags: Vec<Tag>,
    stored: Vec<u8>,
    changed: Attributes,
}

impl Edit {
    /// The template of a new object with these attributes.
    pub fn new_object(
        class: ObjectClass,
        key: Option<KeyAlgorithm>,
        attributes: &[Item],
        now: i64,
    ) -> Result<Self> {
        let state = KeyState::PreActive;
        let mut edit = Self { now, state, tags: Vec::new(), stored: Vec::new(), changed: Attributes::new() };
        edit.store_date(Tag::INITIAL_DATE);
        if class == ObjectClass::Data {
            // Secret Data needs a login, as secret keys do.
            edit.changed.insert(A::PRIVATE, V::Bool(true));
        }
        for attribute in attributes {
            edit.add_initial(class, key, attribute)?;
        }
        if edit.changed.get(&A::SENSITIVE) == Some(&V::Bool(false)) {
            edit.changed.entry(A::EXTRACTABLE).or_insert(V::Bool(true));
        }
        Ok(edit)
    }

    fn add_initial(&mut self, class: ObjectClass, key: Option<KeyAlgorithm>, attribute: &Item) -> Result<()> {
        match (attribute.tag, key) {
            (Tag::CRYPTOGRAPHIC_USAGE_MASK, Some(key)) => {
                let mask = attribute.integer()?;
                for (usage, pair, secret, more) in USAGES {
                    if can_have_usage(class, key.key_type(), usage) {
                        self.changed.insert(usage, V::Bool(mask & (pair | secret | more) != 0));
                    }
                }
            }
            (Tag::CRYPTOGRAPHIC_ALGORITHM, Some(key)) => {
                if algorithm::key_type(attribute.enumeration()?)? != key.key_type() {
                    return Err(Reason::InvalidField.because(format!("the key is of type {key}")));
                }
                self.store(attribute);
            }
            (Tag::SENSITIVE | Tag::EXTRACTABLE, _) => {
                let is_sensitive = attribute.tag == Tag::SENSITIVE;
                let value = attribute.boolean()?;
                if class.is_resident() {
                    self.changed
                        .insert(if is_sensitive { A::SENSITIVE } else { A::EXTRACTABLE }, V::Bool(value));
                } else if class == ObjectClass::Data && value == is_sensitive {
                    return Err(unsupported("Secret Data that cannot be read"));
                }
            }
            // These follow from the object itself, or restrict operations that it does not have.
            (
                Tag::CRYPTOGRAPHIC_LENGTH
                | Tag::CRYPTOGRAPHIC_DOMAIN_PARAMETERS
                | Tag::CRYPTOGRAPHIC_USAGE_MASK,
                _,
            ) => {}
            (Tag::OPERATION_POLICY_NAME, _) if attribute.text()? == "default" => {}
            _ => self.add(attribute)?,
        }
        Ok(())
    }

    /// Adds an attribute that can be added at any time.
    pub fn add(&mut self, attribute: &Item) -> Result<()> {
        let tag = attribute.tag;
        if self.tags.contains(&tag) && !MULTIPLE.contains(&tag) {
            return Err(Reason::InvalidField.because(format!("the object has its {tag} already")));
        }
        match tag {
            Tag::NAME => {
                self.changed.insert(A::LABEL, label(attribute)?);
                self.tags.push(tag);
            }
            // Members whose clocks differ would disagree about the state.
            Tag::ACTIVATION_DATE
                if attribute.date()? > self.now + limits::CLOCK_TOLERANCE.as_secs().cast_signed() =>
            {
                return Err(unsupported("an Activation Date in the future"));
            }
            Tag::ACTIVATION_DATE => self.activate(attribute.date()?)?,
            Tag::ATTRIBUTE => {
                attribute.require(Tag::VENDOR_IDENTIFICATION)?.text()?;
                attribute.require(Tag::ATTRIBUTE_NAME)?.text()?;
                attribute.require(Tag::ATTRIBUTE_VALUE)?;
                self.store(attribute);
            }
            _ if SINGLE.contains(&tag) || MULTIPLE.contains(&tag) => self.store(attribute),
            _ => return Err(unsupported(format!("setting {tag}"))),
        }
        Ok(())
    }

    pub fn activate(&mut self, date: i64) -> Result<()> {
        self.change_state(KeyState::Active)?;
        self.store(&Tag::ACTIVATION_DATE.with(Value::DateTime(date)));
        Ok(())
    }

    /// Applies the payload of Revoke.
    pub fn revoke(&mut self, payload: &Item) -> Result<()> {
        const KEY_COMPROMISE: u32 = 2;
        const CA_COMPROMISE: u32 = 3;
        let reason = payload.require(Tag::REVOCATION_REASON)?;
        if matches!(
            reason.require(Tag::REVOCATION_REASON_CODE)?.enumeration()?,
            KEY_COMPROMISE | CA_COMPROMISE
        ) {
            self.change_state(KeyState::Compromised)?;
            self.store_date(Tag::COMPROMISE_DATE);
            if let Some(date) = payload.optional(Tag::COMPROMISE_OCCURRENCE_DATE, Item::date)? {
                self.store(&Tag::COMPROMISE_OCCURRENCE_DATE.with(Value::DateTime(date)));
            }
        } else {
            self.change_state(KeyState::Deactivated)?;
            self.store_date(Tag::DEACTIVATION_DATE);
        }
        self.store(reason);
        Ok(())
    }

    fn change_state(&mut self, next: KeyState) -> Result<()> {
        if next <= self.state {
            return Err(Reason::PermissionDenied.because(format!("the object is {} already", self.state)));
        }
        self.state = next;
        Ok(())
    }

    fn store_date(&mut self, tag: Tag) {
        self.store(&tag.with(Value::DateTime(self.now)));
    }

    pub fn store(&mut self, item: &Item) {
        self.stored.extend_from_slice(&ttlv::encode(std::slice::from_ref(item)));
        self.tags.push(item.tag);
    }

    /// The new state, without what else was recorded.
    pub fn state_only(&self) -> Attributes {
        [(A::STATE, self.state.value())].into()
    }

    /// The attributes to set. The slot refuses them if another change has come first, because the stored attributes
    /// may only be extended.
    pub fn finish(mut self) -> Result<Attributes> {
        ttlv::decode(&self.stored).map_err(|error| {
            Reason::InvalidField.because(format!("the attributes cannot be stored: {error}"))
        })?;
        self.changed.extend([(A::KMIP_ATTRIBUTES, V::Bytes(self.stored)), (A::STATE, self.state.value())]);
        Ok(self.changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
    const NOW: i64 = 1_000_000;

    fn created(attributes: &[Item]) -> Result<Object> {
        let class = ObjectClass::SecretKey;
        let attributes = Edit::new_object(class, Some(AES), attributes, NOW)?.finish()?;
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
        assert_eq!([0x84, 0x04, 0x0C].map(|bits| key.matches(&[mask(bits)])), [true, true, false]);
    }

    #[test]
    fn only_a_past_activation_date_activates_a_key() {
        let state = |attributes: &[Item]| created(attributes).map(|key| key.state()).map_err(|e| e.reason);
        assert_eq!(state(&[]), Ok(KeyState::PreActive));
        assert_eq!(state(&[activation(NOW - 5)]), Ok(KeyState::Active));
        assert_eq!(state(&[activation(NOW + 3600)]), Err(Reason::FeatureNotSupported));
        assert_eq!(state(&[Tag::STATE.enumeration(2)]), Err(Reason::FeatureNotSupported));
        assert_eq!(state(&[Tag::COMMENT.text("a"), Tag::COMMENT.text("b")]), Err(Reason::InvalidField));
    }

    #[test]
    fn stored_bytes_cannot_pretend_another_state() {
        let mut row = created(&[]).expect("is valid").row.clone();
        let active = Tag::STATE.enumeration(KeyState::Active as u32);
        row.attributes
            .insert(A::KMIP_ATTRIBUTES, V::Bytes(ttlv::encode(std::slice::from_ref(&active)).to_vec()));
        assert!(!Object::new(row).matches(&[active]));
    }

    #[test]
    fn registered_key_has_the_defaults_of_kmip_unless_the_request_says_otherwise() {
        // Sensitive and Extractable in the request, both in the key, and whether that needs the defaults.
        for (requested, expected, relies) in [
            ([None, None], [false, true], true),
            ([None, Some(true)], [false, true], true),
            ([Some(true), None], [true, true], true),
            ([Some(false), None], [false, true], false),
            ([Some(true), Some(true)], [true, true], false),
            ([None, Some(false)], [true, false], false),
        ] {
            let items = [Tag::SENSITIVE, Tag::EXTRACTABLE].into_iter().zip(requested);
            let items: Vec<_> =
                items.filter_map(|(tag, flag)| Some(tag.with(Value::Boolean(flag?)))).collect();
            let key = created(&items).expect("is valid");
            let template = with_owner_and_defaults(&key.row.attributes);
            assert_eq!([A::SENSITIVE, A::EXTRACTABLE].map(|a| template[&a].clone()), expected.map(V::Bool));
            assert_eq!(relies_on_defaults(&key.row.attributes), relies, "{requested:?}");
            assert!(is_created_by_kmip(key.row.bytes(A::KMIP_ATTRIBUTES).expect("has a date")));
        }
        assert!(!is_created_by_kmip(&ttlv::encode(&[activation(NOW)])));
    }

    #[test]
    fn identifier_has_one_spelling() {
        let read = |text| identifier(&Tag::UNIQUE_IDENTIFIER.text(text)).ok();
        assert_eq!(["7", "07", "+7", ""].map(read), [Some(ObjectId(7)), None, None, None]);
    }
}
