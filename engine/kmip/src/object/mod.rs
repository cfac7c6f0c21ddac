//! An object as it is stored. The attributes that PKCS#11 has too are its PKCS#11 attributes. The state is
//! CKA_KEYRAFT_STATE. All others are in CKA_KEYRAFT_KMIP_ATTRIBUTES, as a sequence of TTLV items.

pub(crate) mod algorithm; // key types by their KMIP numbers (pure)
pub(crate) mod key_block; // the values of objects (pure)

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, KeyDefaults,
    KeyState, ObjectClass, ObjectId, Tombstone,
};
use keyraft_core::limits;
use keyraft_policy::key_dates::Dates;
use keyraft_protocol::ObjectRow;
use zeroize::Zeroize;

use crate::Tag;
use crate::failure::{Reason, Result, unsupported};
use crate::message::Version;
use crate::ttlv::{self, Item};

/// The types of the Link to the public key and to the private key.
pub(crate) const PAIR_LINKS: [u32; 2] = [0x102, 0x103];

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
    id.ok_or_else(|| Reason::ObjectNotFound.because(format!("there is no object '{text:.64}'")))
}

pub(crate) fn identifier_item(tag: Tag, id: ObjectId) -> Item {
    tag.text(&id.0.to_string())
}

/// The CKA_LABEL for a Name.
pub(crate) fn label(name: &Item) -> Result<V> {
    let text = name.require(Tag::NAME_VALUE)?.text()?;
    if text.len() > limits::TEXT_MAX_BYTES {
        return Err(Reason::InvalidAttributeValue
            .because(format!("a Name has at most {} bytes", limits::TEXT_MAX_BYTES)));
    }
    Ok(V::Bytes(text.into()))
}

/// True if a client with these defaults cannot give this Name to a second object of its partition.
pub fn is_unique_name(name: &[u8], keys: Option<KeyDefaults>) -> bool {
    keys.is_some() && !is_default_name(name)
}

/// True for the Names that PyKMIP sends for every object that has none, such as all of Barbican's.
pub fn is_default_name(name: &[u8]) -> bool {
    const UNNAMED: [&str; 7] = [
        "",
        "Symmetric Key",
        "Public Key",
        "Private Key",
        "X.509 Certificate",
        "Secret Data",
        "Opaque Object",
    ];
    UNNAMED.iter().any(|unnamed| unnamed.as_bytes() == name)
}

pub(crate) fn link(link_type: u32, to: ObjectId) -> Item {
    Tag::LINK.structure([
        Tag::LINK_TYPE.enumeration(link_type),
        identifier_item(Tag::LINKED_OBJECT_IDENTIFIER, to),
    ])
}

impl Object {
    pub fn new(row: ObjectRow) -> Self {
        // A PKCS#11 application can write anything there, which must not make the object unusable.
        let stored = ttlv::decode(row.bytes(A::KMIP_ATTRIBUTES).unwrap_or_default()).unwrap_or_default();
        Self { row, stored: Tag::ATTRIBUTES.structure(stored) }
    }

    /// For callers that do not need its identifier.
    pub fn of_record(record: &AttributeRecord) -> Self {
        let (class, algorithm, attributes) = (record.class, record.algorithm, record.attributes.clone());
        Self::new(ObjectRow { object: ObjectId(0), class, algorithm, attributes, warnings: Vec::new() })
    }

    pub fn identifier(&self) -> Item {
        identifier_item(Tag::UNIQUE_IDENTIFIER, self.row.object)
    }

    pub fn object_type(&self) -> Item {
        match (self.row.class, self.stored.get(Tag::OPAQUE_DATA_TYPE)) {
            (ObjectClass::Data, Some(_)) => Tag::OBJECT_TYPE.enumeration(OPAQUE_OBJECT),
            (class, _) => object_type(class),
        }
    }

    pub fn stored_bytes(&self) -> &[u8] {
        self.row.bytes(A::KMIP_ATTRIBUTES).unwrap_or_default()
    }

    pub fn date(&self, tag: Tag) -> Option<i64> {
        self.stored.get(tag)?.date().ok()
    }

    pub fn state(&self, now: i64) -> KeyState {
        Dates::of(self.stored_bytes()).state(KeyState::of(&self.row.attributes), now)
    }

    pub fn flag(&self, attribute: A) -> bool {
        self.row.attributes.get(&attribute) == Some(&V::Bool(true))
    }

    /// The type of the Link to the other key of its pair, unless it stores such a Link.
    pub fn missing_pair_link(&self) -> Option<u32> {
        let link_type = PAIR_LINKS[usize::from(self.row.class != ObjectClass::PrivateKey)];
        let has_type = |link: &Item| link.fields().contains(&Tag::LINK_TYPE.enumeration(link_type));
        (!self.stored.all(Tag::LINK).any(has_type)).then_some(link_type)
    }

    /// The keys of a pair have the same CKA_PUBLIC_KEY_INFO, wherever they were created. None for other objects.
    pub fn other_half_template(&self) -> Option<Attributes> {
        let other = match self.row.class {
            ObjectClass::PrivateKey => ObjectClass::PublicKey,
            ObjectClass::PublicKey => ObjectClass::PrivateKey,
            _ => return None,
        };
        let public = V::Bytes(self.row.bytes(A::PUBLIC_KEY_INFO)?.to_vec());
        Some([(A::CLASS, V::Number(other.number())), (A::PUBLIC_KEY_INFO, public)].into())
    }

    pub fn algorithm(&self) -> Result<KeyAlgorithm> {
        let no_key = || Reason::InvalidObjectType.because(format!("object {} is not a key", self.row.object));
        self.row.algorithm.ok_or_else(no_key)
    }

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
}

pub(crate) const OPAQUE_OBJECT: u32 = 8;

/// Each class with its Object Type and the tag of its value.
pub(crate) const OBJECT_TYPES: [(ObjectClass, u32, Tag); 6] = [
    (ObjectClass::Certificate, 1, Tag::CERTIFICATE),
    (ObjectClass::SecretKey, 2, Tag::SYMMETRIC_KEY),
    (ObjectClass::PublicKey, 3, Tag::PUBLIC_KEY),
    (ObjectClass::PrivateKey, 4, Tag::PRIVATE_KEY),
    (ObjectClass::Data, 7, Tag::SECRET_DATA),
    (ObjectClass::Data, OPAQUE_OBJECT, Tag::OPAQUE_OBJECT),
];

/// The Object Type of a class, and the tag of its value.
pub(crate) fn describe(class: ObjectClass) -> (u32, Tag) {
    let found = OBJECT_TYPES.into_iter().find(|(known, ..)| *known == class);
    found.map(|(_, number, tag)| (number, tag)).expect("all classes are listed")
}

pub(crate) fn object_type(class: ObjectClass) -> Item {
    Tag::OBJECT_TYPE.enumeration(describe(class).0)
}

pub(crate) fn class_of_type(object_type: &Item) -> Result<ObjectClass> {
    Ok(read_type(object_type)?.0)
}

/// The same, and the tag of its value.
pub(crate) fn read_type(object_type: &Item) -> Result<(ObjectClass, Tag)> {
    let number = object_type.enumeration()?;
    let found = OBJECT_TYPES.into_iter().find(|(_, known, _)| *known == number);
    found.map(|(class, _, tag)| (class, tag)).ok_or_else(|| unsupported(Tag::OBJECT_TYPE.name_of(number)))
}

// The attributes that remain of a destroyed object.

/// The tombstone of an object that is destroyed at this time.
pub fn tombstone(record: &AttributeRecord, at: UnixMillis) -> Tombstone {
    Tombstone {
        class: record.class,
        is_opaque: Object::of_record(record).object_type() == Tag::OBJECT_TYPE.enumeration(OPAQUE_OBJECT),
        was_compromised: KeyState::of(&record.attributes) == KeyState::Compromised,
        at,
    }
}

/// True if a request for the attributes with these names is answered for a destroyed object. A client may take a success
/// as the sign that its key exists, so the answer has to show the destruction. Before KMIP 2.1, it has to be asked for.
pub(crate) fn is_answered(names: &[String], version: Version) -> bool {
    names.is_empty() && version > Version::V2_0
        || [Tag::STATE, Tag::DESTROY_DATE].iter().any(|tag| names.contains(&tag.to_string()))
}

pub(crate) fn attributes(id: ObjectId, tombstone: Tombstone) -> Vec<Item> {
    const DESTROYED: u32 = 5;
    const DESTROYED_COMPROMISED: u32 = 6;
    let Tombstone { class, is_opaque, was_compromised, at } = tombstone;
    let date = (at.0 / 1000).cast_signed();
    vec![
        identifier_item(Tag::UNIQUE_IDENTIFIER, id),
        if is_opaque { Tag::OBJECT_TYPE.enumeration(OPAQUE_OBJECT) } else { object_type(class) },
        Tag::STATE.enumeration(if was_compromised { DESTROYED_COMPROMISED } else { DESTROYED }),
        Tag::DESTROY_DATE.date(date),
        Tag::LAST_CHANGE_DATE.date(date),
    ]
}
