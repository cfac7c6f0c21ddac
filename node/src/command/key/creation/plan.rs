//! Decides which objects are created under which names, given those that exist. Pure.

use super::entries::Entry;
use super::traits::{KeyTraits, Usage};
use crate::command::key::existence::{Wanted, are_searched_together, presence};
use crate::command::key::lookup::{label_of, was_imported_with};
use crate::encoding::hex;
use crate::output::describe_object;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, ObjectClass};
use keyraft_custody::check_values::sha1;
use keyraft_protocol::ObjectRow;
use spki::SubjectPublicKeyInfoRef;
use spki::der::Decode;
use std::collections::BTreeSet;

/// The length of the ids that `key create` chooses, bytes.
const SHORT_ID_BYTES: usize = 8;

#[derive(Default)]
pub(crate) struct Plan<'a> {
    pub new: Vec<(NewObject, Attributes)>,
    /// Existing objects that take the place of new ones.
    pub present: Vec<&'a ObjectRow>,
    /// Those of them that were only recognized by their names, each with what it should contain.
    pub unconfirmed: Vec<(&'a ObjectRow, &'a [u8])>,
    /// A sentence for each label or id that is in use.
    pub conflicts: Vec<String>,
    /// A sentence for each label under which applications would find a second key.
    pub duplicates: Vec<String>,
    pub notes: Vec<String>,
    /// The plan is right if all objects with one of these values were known.
    pub depends_on: BTreeSet<(A, Vec<u8>)>,
}

/// The label and the CKA_ID of an entry. Either may be empty.
struct Names {
    label: Vec<u8>,
    id: Vec<u8>,
}

impl Names {
    fn values(&self) -> impl Iterator<Item = (A, Vec<u8>)> {
        [(A::LABEL, self.label.clone()), (A::ID, self.id.clone())]
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
    }

    fn attributes(&self) -> Attributes {
        self.values().map(|(attribute, value)| (attribute, V::Bytes(value))).collect()
    }
}

impl<'a> Plan<'a> {
    /// Certificates in `existing` need their CKA_PUBLIC_KEY_INFO.
    pub fn new(entries: &'a [Entry], traits: &KeyTraits, existing: &'a [ObjectRow]) -> Self {
        let mut plan = Self::default();
        entries.iter().for_each(|entry| plan.add(entry, traits, existing));
        plan
    }

    fn add(&mut self, entry: &'a Entry, traits: &KeyTraits, existing: &'a [ObjectRow]) {
        // A private key brings its public key along, and people import the `.pub` file nevertheless.
        let is_plain_public_key = entry.class() == Some(ObjectClass::PublicKey)
            && !(entry.has_first_form || traits.unique || traits.no_modifiable)
            && traits.only.is_empty();
        let reuses = traits.if_absent || is_plain_public_key;
        let wanted = wanted_key(entry);
        let found =
            wanted.filter(|_| reuses).and_then(|key| presence(key, existing).candidates.first().copied());
        let public_key = entry.public_key.as_deref().or_else(|| found?.bytes(A::PUBLIC_KEY_INFO));
        let (related, others): (Vec<_>, Vec<_>) = existing
            .iter()
            .partition(|row| public_key.is_some() && row.bytes(A::PUBLIC_KEY_INFO) == public_key);
        let names = match found {
            Some(row) => Names { label: label_of(row).to_vec(), id: id_of(row).to_vec() },
            None => self.choose_names(entry, &related, &others),
        };
        self.depends_on
            .extend(names.values().chain(public_key.map(|key| (A::PUBLIC_KEY_INFO, key.to_vec()))));

        let copies = related.iter().filter(|row| found.is_none() && Some(row.class) == entry.class());
        self.notes.extend(copies.clone().map(|row| format!("{} is the same key", describe_object(row))));
        // What was added beside an existing key does not make it another one.
        let rivals = others
            .iter()
            .filter(|row| found.is_none_or(|key| row.object != key.object && row.algorithm.is_some()));
        if !entry.is_chain {
            if let Some(key) = wanted.filter(|_| found.is_none()) {
                self.add_duplicate(key, &names.label, existing);
            }
            self.add_conflicts(&names, rivals.chain(copies).copied().collect());
        }
        match (&entry.key, found) {
            (Some(key), Some(row)) => {
                let is_its_public_key = |other: &&&ObjectRow| {
                    other.class == ObjectClass::PublicKey
                        && other.class != row.class
                        && id_of(other) == names.id
                };
                self.keep(row);
                self.present.extend(related.iter().filter(is_its_public_key));
                if let (None, NewObject::Key(_, value) | NewObject::Data(value)) = (&entry.public_key, key) {
                    self.unconfirmed.push((row, &value.0[..]));
                }
            }
            (Some(key), None) => self.add_key(entry, key, &names, traits, &related),
            (None, _) => {}
        }
        self.add_certificates(entry, &names, traits, &related);
    }

    /// An entry takes the names of the objects with its public key, preferably those of the private key.
    fn choose_names(&mut self, entry: &Entry, related: &[&ObjectRow], others: &[&ObjectRow]) -> Names {
        // A second copy of a key needs an id of its own.
        let is_of_copy =
            |id: &[u8]| related.iter().any(|row| Some(row.class) == entry.class() && id_of(row) == id);
        let label = entry.label.as_deref().map(str::as_bytes);
        let relative = related.iter().rev().filter(|row| !is_of_copy(id_of(row))).max_by_key(|row| {
            let has_id = row.bytes(A::ID).is_some();
            (
                Some(id_of(row)) == entry.id.as_deref(),
                has_id,
                row.class.is_resident(),
                Some(label_of(row)) == label,
            )
        });
        let id = entry.id.clone().or_else(|| Some(relative?.bytes(A::ID)?.to_vec())).or_else(|| {
            let first = key_identifier(entry.public_key.as_deref()?);
            std::iter::successors(Some(first), |id| Some(sha1(id)))
                .map(|id| if entry.has_first_form { id[..SHORT_ID_BYTES].to_vec() } else { id })
                .find(|id| !is_of_copy(id))
        });
        let id = id.unwrap_or_default();
        if let Some(row) = relative.filter(|row| !entry.is_chain && id_of(row) != id) {
            self.notes.push(format!(
                "{} has the same public key but another CKA_ID, so programs will not match them",
                describe_object(row)
            ));
        }
        if let Some(label) = label.or_else(|| relative.filter(|_| !entry.has_first_form)?.bytes(A::LABEL)) {
            return Names { label: label.to_vec(), id };
        }
        let mut label = entry.default_label.clone().unwrap_or_default().into_bytes();
        // Java renames all certificates that share a label.
        let is_taken = || {
            self.depends_on.contains(&(A::LABEL, label.clone()))
                || others.iter().any(|row| label_of(row) == label)
        };
        if entry.is_chain && is_taken() {
            label.extend(format!("-{}", hex(&id[..id.len().min(4)])).bytes());
        }
        Names { label, id }
    }

    fn add_duplicate(&mut self, new: Wanted<'_>, label: &[u8], existing: &[ObjectRow]) {
        let rivals = presence(Wanted { label: Some(label), ..new }, existing).rivals;
        let existing = rivals.first().map(|row| describe_object(row));
        let is_planned = self.new.iter().any(|(other, template)| {
            are_searched_together(other.class(), new.class)
                && template.get(&A::LABEL) == Some(&V::Bytes(label.to_vec()))
        });
        let user = existing.or_else(|| is_planned.then(|| "another key of the file".into()));
        if let Some(user) = user.filter(|_| !label.is_empty()) {
            self.duplicates
                .push(format!("the label '{}' is already in use by {user}", String::from_utf8_lossy(label)));
        }
    }

    fn add_conflicts(&mut self, names: &Names, rivals: Vec<&ObjectRow>) {
        for (attribute, value) in names.values() {
            let users = rivals.iter().filter(|row| row.bytes(attribute) == Some(&value));
            let Some(user) = users.min_by_key(|row| !row.class.is_resident()) else { continue };
            let name = match attribute {
                A::LABEL => format!("label '{}'", String::from_utf8_lossy(&value)),
                _ => format!("id {}", hex(&value)),
            };
            self.conflicts.push(format!("the {name} is already in use by {}", describe_object(user)));
        }
    }

    fn add_key(
        &mut self,
        entry: &Entry,
        key: &NewObject,
        names: &Names,
        traits: &KeyTraits,
        related: &[&'a ObjectRow],
    ) {
        let mut template = attributes(traits, key.class());
        template.extend(names.attributes());
        let subject = entry.certificates.first().map(|(_, fields)| &fields.subject[..]);
        let subject = subject.or_else(|| related.iter().find_map(|row| row.bytes(A::SUBJECT)));
        template.extend(subject.map(|subject| (A::SUBJECT, V::Bytes(subject.to_vec()))));
        let public = related.iter().find(|row| {
            row.class == ObjectClass::PublicKey && label_of(row) == names.label && id_of(row) == names.id
        });
        if let (NewObject::Key(algorithm, value), Some(public)) = (key, public) {
            self.keep(public);
            self.new.push((NewObject::PrivateKey(*algorithm, value.clone()), template));
        } else {
            self.new.push((key.clone(), template));
        }
    }

    fn add_certificates(
        &mut self,
        entry: &Entry,
        names: &Names,
        traits: &KeyTraits,
        related: &[&'a ObjectRow],
    ) {
        let stored = || related.iter().filter(|row| row.class == ObjectClass::Certificate);
        let has_names = |row: &ObjectRow| {
            id_of(row) == names.id
                && (entry.key.is_some() || names.label.is_empty() || label_of(row) == names.label)
        };
        for (value, fields) in &entry.certificates {
            self.depends_on.insert((A::VALUE, value.clone()));
            // Earlier releases stored certificates without their subject, and programs do not find those.
            let mut same =
                stored().filter(|row| row.bytes(A::VALUE) == Some(value) && row.bytes(A::SUBJECT).is_some());
            if let Some(row) = same.find(|row| entry.is_chain || has_names(row)) {
                let is_alone = entry.key.is_none() && !entry.is_chain;
                // A script may delete the certificate of its last run next, even if the file has not changed.
                let needs_copy = is_alone
                    && entry.has_first_form
                    && !traits.if_absent
                    && !related.iter().any(|key| was_imported_with(row, key));
                if needs_copy || is_alone && traits.unique {
                    self.add_conflicts(names, vec![row]);
                }
                if !needs_copy {
                    self.keep(row);
                    continue;
                }
            }
            self.notes.extend(stored().filter(|row| id_of(row) == names.id).map(|row| {
                format!(
                    "{} is an earlier certificate of this key. Java needs a single one: 'keyraft key delete id:{}', \
                     with the same --partition",
                    describe_object(row),
                    row.object
                )
            }));
            let mut template = attributes(traits, ObjectClass::Certificate);
            template.extend(names.attributes().into_iter().chain(fields.names()));
            template.extend(entry.public_key.clone().map(|key| (A::PUBLIC_KEY_INFO, V::Bytes(key))));
            self.new.push((NewObject::Certificate(value.clone()), template));
        }
    }

    fn keep(&mut self, row: &'a ObjectRow) {
        self.notes.push(format!("{} already exists, and was not created again", describe_object(row)));
        self.present.push(row);
    }
}

/// A label that the user has not chosen identifies a key only if nothing else does.
fn wanted_key(entry: &Entry) -> Option<Wanted<'_>> {
    let (key, id, public_key) = (entry.key.as_ref()?, entry.id.as_deref(), entry.public_key.as_deref());
    let default = entry.default_label.as_ref().filter(|_| id.is_none() && public_key.is_none());
    let label = entry.label.as_ref().or(default).map(String::as_bytes);
    Some(Wanted { class: key.class(), algorithm: key.algorithm(), label, id, public_key })
}

fn id_of(row: &ObjectRow) -> &[u8] {
    row.bytes(A::ID).unwrap_or_default()
}

/// The usual subject key identifier (RFC 5280, 4.2.1.2), by which GnuTLS searches for an issuer.
fn key_identifier(spki: &[u8]) -> Vec<u8> {
    sha1(SubjectPublicKeyInfoRef::from_der(spki).map_or(spki, |info| info.subject_public_key.raw_bytes()))
}

/// The usages of a private key, each with that of its public key.
pub(crate) const USAGES: [[(Usage, A); 2]; 4] = [
    [(Usage::Sign, A::SIGN), (Usage::Verify, A::VERIFY)],
    [(Usage::Decrypt, A::DECRYPT), (Usage::Encrypt, A::ENCRYPT)],
    [(Usage::Unwrap, A::UNWRAP), (Usage::Wrap, A::WRAP)],
    [(Usage::Decapsulate, A::DECAPSULATE), (Usage::Encapsulate, A::ENCAPSULATE)],
];

/// Only the specified flags. The group adds the defaults.
pub(crate) fn attributes(traits: &KeyTraits, class: ObjectClass) -> Attributes {
    let mut flags = Vec::from_iter(traits.no_modifiable.then_some((A::MODIFIABLE, false)));
    if class.is_resident() {
        flags.extend(traits.extractable.then_some((A::EXTRACTABLE, true)));
        flags.extend(traits.no_sensitive.then_some((A::SENSITIVE, false)));
    }
    if !traits.only.is_empty() && !matches!(class, ObjectClass::Certificate | ObjectClass::Data) {
        flags.push((A::DERIVE, traits.only.contains(&Usage::Derive)));
        for pair in USAGES {
            let [private, public] = pair.map(|(usage, attribute)| (attribute, traits.only.contains(&usage)));
            // If both are named, each key of a pair gets its own.
            match class {
                ObjectClass::PrivateKey if private.1 => flags.push(private),
                ObjectClass::PublicKey if public.1 => flags.push(public),
                _ => flags.extend([private, public]),
            }
        }
    }
    flags.into_iter().map(|(attribute, value)| (attribute, V::Bool(value))).collect()
}
