//! The two encodings of attributes. KMIP 2 uses each attribute's own tag, and so does the rest of this crate. KMIP 1
//! has pairs of a name and a value. Its custom attribute `x-owner` is the attribute `owner` of vendor `x` in KMIP 2.

pub(crate) mod edit; // changes of attributes (pure)
pub(crate) mod of_object; // an object's KMIP attributes (pure)
pub(crate) mod table;
pub(crate) mod template; // the attributes of new objects (pure)
pub(crate) mod usage; // the permitted uses (pure) // the known attributes (pure)

use crate::Tag;
use crate::failure::{Reason, Result, unsupported};
use crate::message::Version;
use crate::ttlv::Item;

/// The tags of a list of attributes in KMIP 1 and in KMIP 2.
pub(crate) type ListTags = [Tag; 2];

pub(crate) const OF_OBJECT: ListTags = [Tag::TEMPLATE_ATTRIBUTE, Tag::ATTRIBUTES];
pub(crate) const COMMON: ListTags = [Tag::COMMON_TEMPLATE_ATTRIBUTE, Tag::COMMON_ATTRIBUTES];
pub(crate) const OF_PRIVATE_KEY: ListTags =
    [Tag::PRIVATE_KEY_TEMPLATE_ATTRIBUTE, Tag::PRIVATE_KEY_ATTRIBUTES];
pub(crate) const OF_PUBLIC_KEY: ListTags = [Tag::PUBLIC_KEY_TEMPLATE_ATTRIBUTE, Tag::PUBLIC_KEY_ATTRIBUTES];

/// Stands for a deleted instance of the attribute that it names, because in KMIP 1 the later ones keep their index.
pub(crate) const GAP: Tag = Tag::ATTRIBUTE_NAME;

/// The instances of an attribute that a request means.
pub(crate) enum Instance {
    All,
    Index(usize),
    Value(Item),
}

impl Instance {
    /// Reads the Attribute Index of KMIP 1, or the Current Attribute of KMIP 2.
    pub fn read(version: Version, parent: &Item) -> Result<Self> {
        if version < Version::V2_0 {
            return Ok(Self::Index(parent.optional(Tag::ATTRIBUTE_INDEX, Item::count)?.unwrap_or(0)));
        }
        Ok(parent.optional(Tag::CURRENT_ATTRIBUTE, read_wrapped)?.map_or(Self::All, Self::Value))
    }
}

/// The content of a New Attribute or a Current Attribute.
pub(crate) fn read_wrapped(field: &Item) -> Result<Item> {
    match field.fields() {
        [attribute] => Ok(attribute.clone()),
        _ => Err(Reason::InvalidField.because(format!("{} must contain one attribute", field.tag))),
    }
}

/// The attributes in a list of a payload. It may be missing.
pub(crate) fn read_list(payload: &Item, [old, new]: ListTags) -> Result<Vec<Item>> {
    let Some(template) = payload.get(old) else {
        return Ok(payload.optional(new, Item::structure)?.unwrap_or_default().to_vec());
    };
    if payload.get(new).is_some() {
        return Err(Reason::InvalidMessage.because(format!("the request has both {old} and {new}")));
    }
    template.allow_only(&[Tag::ATTRIBUTE])?;
    template.fields().iter().map(read_named).collect()
}

/// The same with those that are fields of the structure itself.
pub(crate) fn read_all(parent: &Item) -> Result<Vec<Item>> {
    parent
        .all(Tag::ATTRIBUTE)
        .map(read_named)
        .chain(read_list(parent, OF_OBJECT)?.into_iter().map(Ok))
        .collect()
}

/// An attribute of KMIP 1.
pub(crate) fn read_named(attribute: &Item) -> Result<Item> {
    let name = attribute.require(Tag::ATTRIBUTE_NAME)?.text()?;
    let value = attribute.require(Tag::ATTRIBUTE_VALUE)?;
    if let Some(custom) = name.strip_prefix("x-") {
        let fields = [Tag::VENDOR_IDENTIFICATION.text("x"), Tag::ATTRIBUTE_NAME.text(custom), value.clone()];
        return Ok(Tag::ATTRIBUTE.structure(fields));
    }
    let tag = Tag::of_name(name).ok_or_else(|| unsupported(format!("the attribute '{name:.64}'")))?;
    Ok(tag.with(value.value.clone()))
}

pub(crate) fn name(attribute: &Item) -> String {
    match attribute.tag {
        Tag::ATTRIBUTE => vendor_name(attribute),
        GAP => attribute.text().unwrap_or_default().into(),
        tag => tag.to_string(),
    }
}

/// An attribute's entry in the response to GetAttributeList.
pub(crate) fn reference(version: Version, attribute: &Item) -> Item {
    match attribute.tag {
        _ if version < Version::V2_0 => Tag::ATTRIBUTE_NAME.text(&name(attribute)),
        Tag::ATTRIBUTE => Tag::ATTRIBUTE_REFERENCE
            .structure(attribute.fields().iter().filter(|field| field.tag != Tag::ATTRIBUTE_VALUE).cloned()),
        tag => Tag::ATTRIBUTE_REFERENCE.enumeration(tag.0),
    }
}

fn vendor_name(item: &Item) -> String {
    let text = |tag| item.get(tag).and_then(|field| field.text().ok()).unwrap_or_default();
    format!("{}-{}", text(Tag::VENDOR_IDENTIFICATION), text(Tag::ATTRIBUTE_NAME))
}

/// The names of the attributes that GetAttributes asks for.
pub(crate) fn requested_names(payload: &Item) -> Result<Vec<String>> {
    let old = payload.all(Tag::ATTRIBUTE_NAME).map(|name| name.text().map(String::from));
    let new = payload.all(Tag::ATTRIBUTE_REFERENCE).map(|reference| match reference.enumeration() {
        Ok(tag) => Ok(Tag(tag).to_string()),
        Err(_) => {
            // Some clients refer to standard attributes by name too.
            let name = reference.require(Tag::ATTRIBUTE_NAME)?.text()?;
            let is_custom = reference.optional(Tag::VENDOR_IDENTIFICATION, Item::text)? == Some("x");
            Ok(if Tag::of_name(name).is_some() && !is_custom { name.into() } else { vendor_name(reference) })
        }
    });
    old.chain(new).collect()
}

/// The fields of a payload that contain these attributes.
pub(crate) fn write_list(version: Version, attributes: Vec<Item>) -> Vec<Item> {
    if version >= Version::V2_0 {
        return vec![Tag::ATTRIBUTES.structure(attributes.into_iter().filter(|item| item.tag != GAP))];
    }
    let mut counts = std::collections::BTreeMap::new();
    let write = |attribute: Item| {
        let index: usize = *counts.entry(name(&attribute)).and_modify(|count| *count += 1).or_default();
        (attribute.tag != GAP).then(|| write_named(&attribute, index))
    };
    attributes.into_iter().filter_map(write).collect()
}

/// An attribute of KMIP 1.
pub(crate) fn write_named(attribute: &Item, index: usize) -> Item {
    let value = attribute.get(Tag::ATTRIBUTE_VALUE).filter(|_| attribute.tag == Tag::ATTRIBUTE);
    let fields = [
        Some(Tag::ATTRIBUTE_NAME.text(&name(attribute))),
        index.try_into().ok().filter(|index| *index > 0).map(|index| Tag::ATTRIBUTE_INDEX.integer(index)),
        Some(Tag::ATTRIBUTE_VALUE.with(value.unwrap_or(attribute).value.clone())),
    ];
    Tag::ATTRIBUTE.structure(fields.into_iter().flatten())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_the_same_in_both_encodings() {
        let custom = [
            Tag::VENDOR_IDENTIFICATION.text("x"),
            Tag::ATTRIBUTE_NAME.text("owner"),
            Tag::ATTRIBUTE_VALUE.integer(7),
        ];
        let all =
            vec![Tag::OBJECT_GROUP.text("a"), Tag::ATTRIBUTE.structure(custom), Tag::OBJECT_GROUP.text("b")];
        let old = write_list(Version::V1_4, all.clone());
        assert_eq!(old[1].fields(), [Tag::ATTRIBUTE_NAME.text("x-owner"), Tag::ATTRIBUTE_VALUE.integer(7)]);
        assert_eq!(
            old[2].fields()[..2],
            [Tag::ATTRIBUTE_NAME.text("Object Group"), Tag::ATTRIBUTE_INDEX.integer(1)]
        );
        for fields in [vec![Tag::TEMPLATE_ATTRIBUTE.structure(old)], write_list(Version::V2_0, all.clone())] {
            assert_eq!(read_list(&Tag::REQUEST_PAYLOAD.structure(fields), OF_OBJECT), Ok(all.clone()));
        }
    }
}
