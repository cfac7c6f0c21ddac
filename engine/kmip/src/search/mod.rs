//! What Locate searches for, and whether an object has it.

pub(crate) mod index_search; // answers Locate from that index // what a member's index keeps of the attributes (pure)

use crate::Tag;
use crate::attributes::{self, table};
use crate::failure::{Reason, Result, unsupported};
use crate::object::{self, label};
use crate::ttlv::{self, Item, Value};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, ObjectClass};
use keyraft_core::limits;

pub(crate) struct Search {
    /// The attributes that PKCS#11 has too.
    pub template: Attributes,
    /// The attributes that only KMIP knows.
    pub others: Item,
}

impl Search {
    /// Refuses what cannot be evaluated.
    pub fn read(payload: &Item) -> Result<Self> {
        const FRESH_MEMBER: u32 = 1;
        let mut wanted = attributes::read_all(payload)?;
        if wanted.len() > limits::ATTRIBUTES_MAX {
            return Err(unsupported(format!("a search for more than {} attributes", limits::ATTRIBUTES_MAX)));
        }
        match payload.optional(Tag::OBJECT_GROUP_MEMBER, Item::enumeration)? {
            None => {}
            Some(FRESH_MEMBER) => wanted.push(Tag::FRESH.boolean(true)),
            Some(_) => return Err(unsupported("the default member of an Object Group")),
        }
        // MySQL sends this field as an attribute too.
        wanted.retain(|item| *item != Tag::STORAGE_STATUS_MASK.integer(1));
        let (mut template, mut others) = (Attributes::new(), Vec::new());
        for attribute in &wanted {
            table::check(attribute)?;
            let tag = attribute.tag;
            match tag {
                // Not all objects record them.
                Tag::CRYPTOGRAPHIC_DOMAIN_PARAMETERS | Tag::PROTECTION_STORAGE_MASK => {
                    return Err(unsupported(format!("a search by {tag}")));
                }
                _ if attribute.date().is_ok()
                    && wanted.iter().filter(|other| other.tag == tag).count() > 2 =>
                {
                    return Err(
                        Reason::InvalidField.because(format!("a search takes one {tag}, or two for a range"))
                    );
                }
                Tag::NAME
                    if !template.contains_key(&A::LABEL) && attribute.get(Tag::NAME_VALUE).is_some() =>
                {
                    template.insert(A::LABEL, label(attribute)?);
                }
                Tag::OBJECT_TYPE if !template.contains_key(&A::CLASS) => {
                    let class = object::class_of_type(attribute)?;
                    template.insert(A::CLASS, V::Number(class.number()));
                    // Secret Data and Opaque Objects have the same class.
                    others.extend((class == ObjectClass::Data).then(|| attribute.clone()));
                }
                _ => others.push(attribute.clone()),
            }
        }
        Ok(Self { template, others: Tag::ATTRIBUTES.structure(others) })
    }

    /// The template for the slot, which may stop after the newest `needed` matches. `now` decides their State.
    pub fn to_template(&self, needed: usize, now: i64) -> Attributes {
        let mut template = self.template.clone();
        if !self.others.fields().is_empty() {
            let needed = Tag::MAXIMUM_ITEMS.integer(needed.try_into().unwrap_or(i32::MAX));
            let items = [&[needed, Tag::TIME_STAMP.date(now)], self.others.fields()].concat();
            template.insert(A::KMIP_SEARCH, V::Bytes(ttlv::encode(&items).to_vec()));
        }
        template
    }

    /// The reverse of [`Search::to_template`].
    pub fn of_template(template: &Attributes) -> Result<(Self, usize, i64)> {
        let mut template = template.clone();
        let items = match template.remove(&A::KMIP_SEARCH) {
            Some(V::Bytes(bytes)) => {
                ttlv::decode(&bytes).map_err(|error| Reason::InvalidField.because(error))?
            }
            _ => Vec::new(),
        };
        let [needed, now, others @ ..] = &items[..] else {
            return Err(Reason::InvalidField.because("the search is incomplete"));
        };
        Ok((
            Self { template, others: Tag::ATTRIBUTES.structure(others.to_vec()) },
            needed.count()?,
            now.date()?,
        ))
    }

    /// True if an object with these attributes is found. Fails if that depends on something that is not known of it.
    pub fn matches(&self, attributes: &Item) -> Result<bool> {
        let mut unknown = None;
        for wanted in self.others.fields() {
            let mut instances = attributes.all(wanted.tag).peekable();
            let dates = || self.others.all(wanted.tag).filter_map(|item| item.date().ok());
            let is_match = match dates().min().zip(dates().max()) {
                // The largest date stands for none.
                Some((i64::MAX, _)) => true,
                Some((from, to)) => {
                    instances.any(|item| item.date().is_ok_and(|date| (from..=to).contains(&date)))
                }
                None if matches!(wanted.tag, Tag::FRESH | Tag::DIGEST) && instances.peek().is_none()
                    || wanted.tag == Tag::DIGEST
                        && instances.peek().is_some_and(|own| own.fields().is_empty()) =>
                {
                    unknown = Some(wanted.tag);
                    true
                }
                None => instances.any(|item| contains(item, wanted)),
            };
            if !is_match {
                return Ok(false);
            }
        }
        unknown.map_or(Ok(true), |tag| {
            Err(unsupported(format!("a search by {tag} among objects that do not record it")))
        })
    }
}

/// A search may name only some fields of a structure, and some bits of a mask.
fn contains(actual: &Item, wanted: &Item) -> bool {
    match (wanted.tag, &actual.value, &wanted.value) {
        (_, Value::Structure(_), Value::Structure(fields)) => {
            fields.iter().all(|wanted| actual.all(wanted.tag).any(|field| contains(field, wanted)))
        }
        (Tag::CRYPTOGRAPHIC_USAGE_MASK, Value::Integer(actual), Value::Integer(wanted)) => {
            actual & wanted == *wanted
        }
        (
            Tag::USAGE_LIMITS_TOTAL | Tag::USAGE_LIMITS_COUNT,
            Value::LongInteger(actual),
            Value::LongInteger(wanted),
        ) => actual >= wanted,
        (_, actual, wanted) => actual == wanted,
    }
}
