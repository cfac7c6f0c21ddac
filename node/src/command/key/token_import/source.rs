//! What each object of a SoftHSM token becomes in a group. Pure.

use crate::command::key::existence::Wanted;
use crate::command::key::lookup::certified_key;
use crate::command::prelude::*;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, ObjectClass};
use keyraft_custody::check_values::{encrypt_zeros, sha1};
use keyraft_engine::virtual_slot::adoption;
use keyraft_engine::virtual_slot::certificate::Fields;
use keyraft_engine::virtual_slot::template::{self, ImportedObject};
use keyraft_key_file::softhsm::Object;
use keyraft_token::{PublicKey, key_math};
use std::collections::BTreeSet;

/// The beginning of the CKA_ID of everything that a member keeps in its token.
const MEMBER_TAG: &[u8] = b"kr1:";

pub(super) struct Source {
    /// The name of its file.
    pub file: String,
    pub original: Object,
    /// The error says why no group can have it.
    pub plan: Result<Plan, String>,
}

/// An object that a group may accept.
pub(super) struct Plan {
    pub template: Object,
    pub algorithm: Option<KeyAlgorithm>,
    /// The SubjectPublicKeyInfo of either key of a pair, or of a certificate.
    pub public_key: Option<Vec<u8>>,
    /// The attributes of the original that the template cannot have.
    pub left_out: Vec<A>,
    /// The usages and restrictions that a copy must have.
    permissions: Attributes,
}

impl Source {
    pub fn new(path: &Path, original: Object) -> Self {
        let mut source = Self { file: file_name(path), plan: plan(&original), original };
        // SoftHSM can give a derived key the check value of the longer secret that it was cut from.
        if source.contradicts_check_value() && source.original.flag(A::LOCAL) {
            source.plan = Err(
                "the file is damaged: the key does not have its CKA_CHECK_VALUE: restore it from a backup"
                    .into(),
            );
        }
        source
    }

    /// An object whose file cannot be read. `names` is what is known of it.
    pub fn unreadable(path: &Path, names: Object, why: String) -> Self {
        Self { file: file_name(path), original: names, plan: Err(why) }
    }

    pub fn class(&self) -> String {
        let other = if self.original.0.contains_key(&A::CLASS) { "other" } else { "unknown" };
        self.original.class().map_or(other.into(), |class| class.to_string())
    }

    /// `'ca' (private, FILE)`
    pub fn describe(&self) -> String {
        format!("'{}' ({}, {})", self.label(), self.class(), self.file)
    }

    pub fn label(&self) -> String {
        String::from_utf8_lossy(self.original.bytes(A::LABEL)).into()
    }

    pub fn algorithm(&self) -> Option<KeyAlgorithm> {
        self.plan.as_ref().ok()?.algorithm
    }

    pub fn public_key(&self) -> Option<&[u8]> {
        self.plan.as_ref().ok()?.public_key.as_deref()
    }

    /// What ties a key to its other half and its certificate: the CKA_ID, or else the label.
    pub fn name(&self) -> (A, Vec<u8>) {
        let attribute = if self.original.bytes(A::ID).is_empty() { A::LABEL } else { A::ID };
        (attribute, self.original.bytes(attribute).to_vec())
    }

    /// None if no group can have it.
    pub fn wanted(&self) -> Option<Wanted<'_>> {
        let [label, id] = [A::LABEL, A::ID].map(|name| Some(self.original.bytes(name)));
        let (class, algorithm) = (self.original.class()?, self.plan.as_ref().ok()?.algorithm);
        Some(Wanted { class, algorithm, label, id, public_key: self.public_key() })
    }

    /// True if this object has the further attributes by which programs search for data objects and certificates.
    pub fn has_description_of(&self, row: &ObjectRow) -> bool {
        let is_equal = |name: &A| row.bytes(*name).unwrap_or_default() == self.original.bytes(*name);
        [A::APPLICATION, A::OBJECT_ID, A::URL].iter().all(is_equal)
    }

    /// The attributes that could not be imported, or in which this copy has other permissions.
    pub fn lacking_in(&self, row: &ObjectRow) -> Vec<A> {
        let Ok(plan) = &self.plan else { return Vec::new() };
        let left_out = plan.left_out.iter().filter_map(|name| self.original.0.get_key_value(name));
        let lacking = left_out
            .chain(&plan.permissions)
            .filter(|&(name, value)| row.attributes.get(name) != Some(value));
        lacking
            .map(|(name, _)| *name)
            .chain(self.contradicts_check_value().then_some(A::CHECK_VALUE))
            .collect()
    }

    fn is(&self, class: ObjectClass) -> bool {
        self.plan.is_ok() && self.original.class() == Some(class)
    }

    fn contradicts_check_value(&self) -> bool {
        let [value, check] = [A::VALUE, A::CHECK_VALUE].map(|name| self.original.bytes(name));
        self.is(ObjectClass::SecretKey)
            && !sha1(value).starts_with(check)
            && !encrypt_zeros(value).is_some_and(|block| block.starts_with(check))
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into()
}

pub(super) fn is_of_member(object: &Object) -> bool {
    object.bytes(A::ID).starts_with(MEMBER_TAG)
}

fn plan(original: &Object) -> Result<Plan, String> {
    // An application that could use an SMK could unwrap every key of its group.
    if is_of_member(original) {
        return Err("it belongs to a keyraft member: 'keyraft key copy' copies the keys of a group".into());
    }
    let class = original.class().ok_or("groups have only keys, certificates and data objects")?;
    if original.bytes(A::VALUE).len() > limits::ATTRIBUTE_MAX_BYTES {
        return Err(format!("its value has more than {} bytes", limits::ATTRIBUTE_MAX_BYTES));
    }
    let (template, left_out) = adoption::import_template(class, &original.0);
    let template = Object(template);
    let created = template::create(&template.0).map_err(|refusal| refusal.message)?;
    let (algorithm, attributes, public_key) = match &created {
        ImportedObject::Key(key, value) => {
            let public = key.algorithm.is_pair().then(|| key_math::public_of(value)).flatten();
            (Some(key.algorithm), &key.attributes, public.map(|key| key.spki().to_vec()))
        }
        ImportedObject::Plain(record) if class == ObjectClass::Certificate => {
            (None, &record.attributes, Fields::of(record.bytes(A::VALUE)).as_ref().map(certified_key))
        }
        ImportedObject::Plain(record) => (
            record.algorithm,
            &record.attributes,
            record.algorithm.map(|_| record.bytes(A::PUBLIC_KEY_INFO).to_vec()),
        ),
    };
    let permissions = attributes.iter().filter(|(name, value)| is_permission(**name, value));
    let permissions = permissions.map(|(name, value)| (*name, value.clone())).collect();
    Ok(Plan { template, algorithm, public_key, left_out, permissions })
}

/// A copy may be better protected than its original, but has to permit the same uses.
fn is_permission(name: A, value: &V) -> bool {
    match name {
        A::PRIVATE | A::SENSITIVE | A::WRAP_WITH_TRUSTED | A::ALWAYS_AUTHENTICATE => *value == V::Bool(true),
        A::EXTRACTABLE | A::MODIFIABLE | A::COPYABLE | A::DESTROYABLE => *value == V::Bool(false),
        _ => name.is_usage() || name == A::ALLOWED_MECHANISMS || A::TEMPLATES.contains(&name),
    }
}

/// Skips the certificates and public keys that contradict a private key with their [name](Source::name), because programs
/// would take them for a pair. Either they have outlived an earlier key, or the private key is damaged: on a curve, that
/// makes it another valid key. Returns a warning for each such private key.
pub(super) fn skip_contradictions(namesakes: &mut [Source]) -> Vec<String> {
    let unmatched = |is_private: bool| -> Vec<(usize, KeyAlgorithm)> {
        let is_own = |it: &Source| it.is(ObjectClass::PrivateKey) == is_private;
        let known = BTreeSet::from_iter(namesakes.iter().filter(|it| !is_own(it)).map(Source::public_key));
        let lone =
            namesakes.iter().enumerate().filter(|(_, it)| is_own(it) && !known.contains(&it.public_key()));
        lone.filter_map(|(index, it)| Some((index, PublicKey::parse(it.public_key()?)?.algorithm())))
            .collect()
    };
    let (private, public, mut warnings) = (unmatched(true), unmatched(false), Vec::new());
    for (key, algorithm) in private {
        let key = namesakes[key].describe();
        let others = Vec::from_iter(public.iter().filter(|(_, other)| *other == algorithm));
        if !others.is_empty() {
            warnings.push(format!(
                "{key} is not the key of the certificate or public key with its id or label. Unless that is outdated, this \
                 file is damaged: then delete the imported key, restore the file from a backup, and import again"
            ));
        }
        for (index, _) in others {
            namesakes[*index].plan = Err(format!(
                "it has the id or label of {key}, but another key. If it is outdated, delete it from the token"
            ));
        }
    }
    warnings
}

/// SoftHSM before 2.4 wrote no CKA_ALLOWED_MECHANISMS. It is the last attribute of a file, so beside keys that have it, it
/// may also have been cut off.
pub(super) fn remark_on_old_keys<'a>(sources: impl Iterator<Item = &'a Source>) -> Option<String> {
    let keys = sources.filter(|source| source.algorithm().is_some());
    let (new, old): (Vec<_>, Vec<_>) =
        keys.partition(|key| key.original.0.contains_key(&A::ALLOWED_MECHANISMS));
    (!new.is_empty() && !old.is_empty()).then(|| {
        format!(
            "each of these keys lacks CKA_ALLOWED_MECHANISMS, like those of SoftHSM before 2.4, and so permits every \
             mechanism: {}",
            Vec::from_iter(old.iter().map(|key| key.describe())).join(", ")
        )
    })
}

/// What the owner should know about these objects.
pub(super) fn warnings(namesakes: &[Source]) -> Vec<String> {
    let keys = namesakes.iter().filter(|it| it.is(ObjectClass::PrivateKey) && !it.name().1.is_empty());
    let keys = BTreeSet::from_iter(keys.filter_map(Source::public_key));
    // The certificates of a key's chain may have its name too.
    let names = namesakes.iter().map(|it| [A::ISSUER, A::SUBJECT].map(|name| it.original.bytes(name)));
    let issuers = BTreeSet::from_iter(names.filter(|[by, of]| by != of && !by.is_empty()).map(|[by, _]| by));
    let mut warnings = Vec::new();
    for source in namesakes {
        let mut warn = |what: &str| warnings.push(format!("{} {what}", source.describe()));
        if source.contradicts_check_value() {
            warn("does not have its CKA_CHECK_VALUE: unless the key was derived, its file is damaged");
        }
        if source.public_key().is_some_and(|own| !keys.is_empty() && !keys.contains(own))
            && !issuers.contains(source.original.bytes(A::SUBJECT))
        {
            warn("has the id or label of a private key, but another key: if it is outdated, delete it");
        }
        if source.original.flag(A::PRIVATE) {
            continue;
        }
        if source.is(ObjectClass::SecretKey) || source.is(ObjectClass::PrivateKey) {
            warn("has CKA_PRIVATE = false, so every client of the partition can use it without a login");
        }
        if source.is(ObjectClass::Data) && keyraft_key_file::may_hold_key(source.original.bytes(A::VALUE)) {
            warn("seems to contain a private key, and this data object can be read without a login");
        }
    }
    warnings
}
