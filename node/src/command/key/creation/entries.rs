//! Sorts the content of a file into keys with their certificates, and names them. Pure.

use super::traits::KeyTraits;
use crate::command::key::lookup::certified_key;
use crate::exit::{CommandError, Result};
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{KeyAlgorithm, ObjectClass};
use keyraft_core::limits;
use keyraft_core::names::made_visible;
use keyraft_engine::virtual_slot::certificate::Fields;
use keyraft_key_file::{Content, Item};

/// Room at the end of a label for a suffix that makes it unique, bytes.
const SUFFIX_MAX_BYTES: usize = 16;

/// Objects that share a label and a CKA_ID.
#[derive(Debug, Default)]
pub(crate) struct Entry {
    /// A key or a data object. None if there are only certificates.
    pub key: Option<NewObject>,
    /// The SubjectPublicKeyInfo of the key and the certificates.
    pub public_key: Option<Vec<u8>>,
    pub certificates: Vec<(Vec<u8>, Fields)>,
    /// From `--label`.
    pub label: Option<String>,
    /// From `--id`.
    pub id: Option<Vec<u8>>,
    /// The label unless `--label` or an existing object provides one.
    pub default_label: Option<String>,
    /// True for the further certificates of a chain or a bundle.
    pub is_chain: bool,
    /// True for the object that `key import TYPE --in FILE` names. Scripts of earlier releases expect a new object,
    /// which has no label but theirs, in one line of the table.
    pub has_first_form: bool,
}

impl Entry {
    /// An object that has nothing to do with others.
    pub fn single(object: NewObject, traits: &KeyTraits) -> Self {
        let id = traits.id.clone().map(|id| id.0);
        Self { key: Some(object), label: traits.label.clone(), id, ..Self::default() }
    }

    /// The class of its key.
    pub fn class(&self) -> Option<ObjectClass> {
        self.key.as_ref().map(NewObject::class)
    }

    fn of_item(Item { name, content }: Item) -> Result<Self> {
        let mut entry = Self { default_label: name.as_deref().and_then(as_label), ..Self::default() };
        match content {
            Content::PrivateKey { pkcs8, algorithm, public } => {
                entry.key = Some(NewObject::Key(algorithm, pkcs8));
                entry.public_key = public.map(|key| key.spki().to_vec());
            }
            Content::PublicKey(key) => {
                entry.key = Some(NewObject::PublicKey(key.algorithm(), key.spki().to_vec()));
                entry.public_key = Some(key.spki().to_vec());
            }
            Content::Secret { value, algorithm } => {
                let bytes = u16::try_from(value.0.len()).unwrap_or(u16::MAX);
                entry.key =
                    Some(NewObject::Key(algorithm.unwrap_or(KeyAlgorithm::GenericSecret { bytes }), value));
            }
            Content::Certificate(value) => {
                let damaged =
                    || CommandError::usage("a certificate in the file is damaged", "export it again");
                let fields = Fields::of(&value).ok_or_else(damaged)?;
                entry.public_key = Some(certified_key(&fields));
                entry.certificates.push((value, fields));
            }
        }
        Ok(entry)
    }

    /// Adds an item with the same public key. False if it is there already.
    fn merge(&mut self, other: Self) -> bool {
        let is_new = match other.certificates.first() {
            Some(certificate) => !self.certificates.contains(certificate),
            None => self.class() != other.class(),
        };
        if is_new {
            if self.key.is_none() || other.class() == Some(ObjectClass::PrivateKey) {
                self.key = other.key;
            }
            self.certificates.extend(other.certificates);
            self.default_label = self.default_label.take().or(other.default_label);
        }
        is_new
    }

    fn has_issued(&self, other: &Self) -> bool {
        let is_issuer =
            |own: &Fields| other.certificates.iter().any(|(_, issued)| issued.issuer == own.subject);
        self.public_key != other.public_key && self.certificates.iter().any(|(_, own)| is_issuer(own))
    }

    fn common_name(&self) -> Option<String> {
        as_label(self.certificates.first()?.1.common_name.as_deref()?)
    }
}

/// The keys of a file, or else its leaf certificate, and then the other certificates.
pub(crate) fn sort(items: Vec<Item>, warnings: &mut Vec<String>) -> Result<Vec<Entry>> {
    let (count, max) = (items.len(), limits::OBJECTS_PER_BATCH_MAX);
    if count > max {
        let what = format!("the file has {count} keys and certificates, and the maximum is {max}");
        return Err(CommandError::usage(what, "split it"));
    }
    let mut entries: Vec<Entry> = Vec::new();
    for (item, number) in items.into_iter().zip(1..) {
        let new = Entry::of_item(item)?;
        let same =
            entries.iter_mut().find(|entry| new.public_key.is_some() && entry.public_key == new.public_key);
        let Some(same) = same else {
            entries.push(new);
            continue;
        };
        if !same.merge(new) {
            warnings.push(format!("item {number} of the file repeats an earlier one, and was imported once"));
        }
    }
    let is_leaf = |entry: &Entry| entry.key.is_none() && !entries.iter().any(|other| entry.has_issued(other));
    let leaf = entries.iter().position(is_leaf);
    let lacks_certificate =
        |entry: &Entry| entry.class() == Some(ObjectClass::PrivateKey) && entry.certificates.is_empty();
    if let Some(leaf) = leaf.filter(|_| entries.iter().any(lacks_certificate)) {
        let name = entries[leaf].common_name().unwrap_or_default();
        warnings.push(format!(
            "the certificate '{name}' does not match the file's key, and is stored apart from it"
        ));
    }
    let main = entries.iter().all(|entry| entry.key.is_none()).then(|| leaf.unwrap_or(0));
    for (index, entry) in entries.iter_mut().enumerate() {
        entry.is_chain = entry.key.is_none() && Some(index) != main;
    }
    entries.sort_by_key(|entry| entry.is_chain);
    Ok(entries)
}

/// Applies `--label` and `--id`, and chooses the default labels. `stem` is the file's name without its extension.
pub(crate) fn name(entries: &mut [Entry], traits: &KeyTraits, stem: Option<&str>) {
    let stem = stem.and_then(as_label);
    // The name of a file such as fullchain.pem says nothing about one of its parts.
    let has_one_key = entries.len() == 1 || entries.iter().filter(|entry| entry.key.is_some()).count() == 1;
    let mut taken = Vec::new();
    for (entry, number) in entries.iter_mut().zip(1..) {
        let (own, subject) = (entry.default_label.take(), entry.common_name());
        if entry.is_chain {
            entry.default_label = own.or(subject).or_else(|| Some("ca".into()));
            continue;
        }
        let mut unique = |label: String| {
            let label = if taken.contains(&label) { format!("{label}-{number}") } else { label };
            taken.push(label.clone());
            label
        };
        entry.label = traits.label.clone().map(&mut unique);
        entry.id = traits.id.clone().map(|id| id.0).filter(|_| number == 1);
        if entry.label.is_none() {
            let stem = stem.clone();
            entry.default_label =
                own.or(if has_one_key { stem.or(subject) } else { subject.or(stem) }).map(unique);
        }
    }
}

/// A name from a file, without what `--label` would refuse.
fn as_label(name: &str) -> Option<String> {
    let label = made_visible(name);
    // The cut may leave a space at the end.
    let label = made_visible(&label[..label.floor_char_boundary(limits::TEXT_MAX_BYTES - SUFFIX_MAX_BYTES)]);
    (!label.is_empty()).then_some(label)
}
