//! What each object of a SoftHSM token becomes in a group. Pure.

use crate::command::prelude::*;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, KeyAlgorithm, ObjectClass};
use keyraft_custody::check_values::{encrypt_zeros, sha1};
use keyraft_engine::virtual_slot::adoption;
use keyraft_engine::virtual_slot::template::{self, ImportedObject};
use keyraft_key_file::softhsm::Object;
use keyraft_token::key_math;
use std::collections::BTreeSet;

/// The beginning of the CKA_ID of everything that a member keeps in its token.
const MEMBER_TAG: &[u8] = b"kr1:";

/// An object of the token.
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
    /// The SubjectPublicKeyInfo of either key of a pair.
    pub public_key: Option<Vec<u8>>,
    /// The attributes of the original that the template cannot have.
    pub left_out: Vec<A>,
}

impl Source {
    pub fn new(path: &Path, original: Object) -> Result<Self> {
        let file = path.file_name().unwrap_or_default().to_string_lossy().into();
        let source = Self { file, plan: plan(&original), original };
        // SoftHSM can give a derived key the check value of the longer secret that it was cut from.
        if source.contradicts_check_value() && source.original.flag(A::LOCAL) {
            let what = "the file is damaged: the key does not have its CKA_CHECK_VALUE";
            return Err(CommandError::usage(what, "restore the file from a backup of the token"));
        }
        Ok(source)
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

    /// True if only its value, or attributes that programs do not search by, can distinguish it from this object.
    pub fn resembles(&self, row: &ObjectRow) -> bool {
        let is_equal = |name: &A| row.bytes(*name).unwrap_or_default() == self.original.bytes(*name);
        (Some(row.class), row.algorithm) == (self.original.class(), self.algorithm())
            && [A::LABEL, A::ID, A::APPLICATION, A::OBJECT_ID, A::URL].iter().all(is_equal)
    }

    /// The attributes that could not be imported, or that protect only the original.
    pub fn lacking_in(&self, row: &ObjectRow) -> Vec<A> {
        let protections = [(A::PRIVATE, true), (A::SENSITIVE, true), (A::EXTRACTABLE, false)];
        let protections =
            protections.into_iter().filter(|(name, it)| self.original.0.get(name) == Some(&V::Bool(*it)));
        let left_out = self.plan.iter().flat_map(|plan| plan.left_out.iter().copied());
        let compared = left_out.chain(protections.map(|(name, _)| name));
        compared.filter(|name| row.attributes.get(name) != self.original.0.get(name)).collect()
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

fn plan(original: &Object) -> Result<Plan, String> {
    // An application that could use an SMK could unwrap every key of its group.
    if original.bytes(A::ID).starts_with(MEMBER_TAG) {
        return Err("it belongs to a keyraft member: 'keyraft key copy' copies the keys of a group".into());
    }
    let class = original.class().ok_or("groups have only keys, certificates and data objects")?;
    if original.bytes(A::VALUE).len() > limits::ATTRIBUTE_MAX_BYTES {
        return Err(format!("its value has more than {} bytes", limits::ATTRIBUTE_MAX_BYTES));
    }
    let (template, left_out) = adoption::import_template(class, &original.0);
    let template = Object(template);
    let (algorithm, public_key) = match template::create(&template.0).map_err(|refusal| refusal.message)? {
        ImportedObject::Key(key, value) => {
            let public = key.algorithm.is_pair().then(|| key_math::public_of(&value)).flatten();
            (Some(key.algorithm), public.map(|key| key.spki().to_vec()))
        }
        ImportedObject::Plain(record) => {
            (record.algorithm, record.algorithm.map(|_| record.bytes(A::PUBLIC_KEY_INFO).to_vec()))
        }
    };
    Ok(Plan { template, algorithm, public_key, left_out })
}

/// What the owner should know about objects with one [name](Source::name).
pub(super) fn warnings(namesakes: &[Source]) -> Vec<String> {
    let keys = |class| -> BTreeSet<_> {
        namesakes.iter().filter(|it| it.is(class)).filter_map(Source::public_key).collect()
    };
    let public = keys(ObjectClass::PublicKey);
    let has_lone_public_key = !public.is_subset(&keys(ObjectClass::PrivateKey));
    let mut warnings = Vec::new();
    for source in namesakes {
        let mut warn = |what: &str| warnings.push(format!("'{}' ({}) {what}", source.label(), source.file));
        if source.contradicts_check_value() {
            warn("does not have its CKA_CHECK_VALUE: unless the key was derived, its file is damaged");
        }
        if has_lone_public_key && source.public_key().is_some_and(|key| !public.contains(key)) {
            warn("does not match the public key with its CKA_ID: one of their files may be damaged");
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
