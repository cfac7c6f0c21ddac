//! How objects are created, as the checks of a request hand it to the token. Pure.

use crate::virtual_slot::key_lock;
use crate::virtual_slot::template::{ImportPlan, KeyPlan, PairPlan, Provenance};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, EnvelopeContent,
    Generation, KeyAlgorithm, Mechanism, ObjectId,
};
use keyraft_policy::names::Origin;
use keyraft_protocol::{CreateMethod, KeyRef};
use keyraft_token::UsedKey;
use zeroize::Zeroizing;

/// How objects are created, after their templates were checked.
pub(crate) enum ObjectSource {
    /// The token generates a secret key.
    Key {
        plan: KeyPlan,
        mechanism: u64,
    },
    /// The token generates a key pair.
    Pair {
        plan: PairPlan,
        mechanism: u64,
    },
    /// The token imports a value.
    Value {
        plan: KeyPlan,
        value: Zeroizing<Vec<u8>>,
    },
    /// An object without a key, or a copy of a key that is wrapped under `generation`.
    Record {
        generation: Option<Generation>,
        content: Box<EnvelopeContent>,
    },
    /// The token unwraps it with a key of the application.
    Unwrapped {
        plan: ImportPlan,
        mechanism: Mechanism,
        unwrapping: UsedKey,
        wrapped: Vec<u8>,
    },
    /// The token derives it from a key of the application.
    Derived {
        plan: ImportPlan,
        mechanism: Mechanism,
        base: UsedKey,
        provenance: Provenance,
    },
    /// The token derives the value of a data object from a key of the application.
    DerivedData {
        record: AttributeRecord,
        length: Option<u64>,
        mechanism: Mechanism,
        base: UsedKey,
    },
    /// The token decapsulates it from a ciphertext, or encapsulates it if there is none.
    Encapsulated {
        plan: ImportPlan,
        mechanism: Mechanism,
        key: UsedKey,
        ciphertext: Option<Vec<u8>>,
    },
    /// The token of another member or group has created them. They are wrapped under this generation.
    Delegated(Vec<(Generation, EnvelopeContent)>),
    /// Deleted objects that are restored.
    Kept(Vec<(ContentKey, EnvelopeContent)>),
    Batch(Vec<PartSource>),
}

/// A checked part of a batch.
pub(crate) struct PartSource {
    pub source: ObjectSource,
    /// The template of an imported private key's public key, whose value only the token knows.
    pub public: Option<Attributes>,
}

impl ObjectSource {
    /// The key type that tokens must support, if it is known in advance.
    pub(crate) fn key_algorithm(&self) -> Option<KeyAlgorithm> {
        match self {
            Self::Key { plan, .. } | Self::Value { plan, .. } => Some(plan.algorithm),
            Self::Pair { plan, .. } => Some(plan.algorithm),
            Self::Record { .. }
            | Self::Delegated(_)
            | Self::Kept(_)
            | Self::Batch(_)
            | Self::Unwrapped { .. }
            | Self::Derived { .. }
            | Self::Encapsulated { .. }
            | Self::DerivedData { .. } => None,
        }
    }

    pub(crate) fn has_large_rsa(&self) -> bool {
        match self {
            Self::Batch(parts) => parts.iter().any(|part| part.source.has_large_rsa()),
            _ => self.key_algorithm().is_some_and(KeyAlgorithm::is_large_rsa),
        }
    }

    pub(crate) fn count(&self) -> u64 {
        match self {
            Self::Pair { .. } => 2,
            Self::Delegated(contents) => contents.len() as u64,
            Self::Kept(kept) => kept.len() as u64,
            Self::Batch(parts) => {
                parts.iter().map(|part| part.source.count() + u64::from(part.public.is_some())).sum()
            }
            _ => 1,
        }
    }

    /// True for the sources of restores, copies and adoptions.
    pub(crate) fn existed_before(&self) -> bool {
        matches!(self, Self::Record { .. } | Self::Delegated(_) | Self::Kept(_))
    }

    /// False for objects without a wrapped key, such as certificates, and for those of another member's token.
    pub(crate) fn needs_token(&self) -> bool {
        match self {
            Self::Record { content, .. } => content.wrapped.is_some(),
            Self::Kept(_) | Self::Delegated(_) => false,
            Self::Batch(parts) => parts.iter().any(|part| part.source.needs_token()),
            _ => true,
        }
    }

    /// See [`key_lock::remove_default_derive`].
    pub(crate) fn remove_default_derive(&mut self, by: &CreateMethod) {
        let is_requested =
            templates_of(by).iter().any(|template| template.get(&A::DERIVE) == Some(&V::Bool(true)));
        key_lock::remove_default_derive(match self {
            _ if is_requested => return,
            Self::Key { plan, .. } | Self::Value { plan, .. } => &mut plan.attributes,
            Self::Pair { plan, .. } => &mut plan.private,
            Self::Unwrapped { plan, .. } | Self::Derived { plan, .. } | Self::Encapsulated { plan, .. }
                if !plan.names_derive =>
            {
                &mut plan.attributes
            }
            _ => return,
        });
    }

    /// True if one of them is private.
    pub(crate) fn is_private(&self) -> bool {
        let private = |attributes: &Attributes| attributes.get(&A::PRIVATE) == Some(&V::Bool(true));
        match self {
            Self::Key { plan, .. } | Self::Value { plan, .. } => private(&plan.attributes),
            Self::Pair { plan, .. } => private(&plan.public) || private(&plan.private),
            Self::Record { content, .. } => private(&content.record.attributes),
            Self::Delegated(contents) => {
                contents.iter().any(|(_, content)| private(&content.record.attributes))
            }
            Self::Kept(kept) => kept.iter().any(|(_, content)| private(&content.record.attributes)),
            Self::Batch(parts) => parts.iter().any(|part| part.source.is_private()),
            Self::DerivedData { record, .. } => private(&record.attributes),
            Self::Unwrapped { plan, .. } | Self::Derived { plan, .. } | Self::Encapsulated { plan, .. } => {
                private(&plan.attributes)
            }
        }
    }
}

/// Adds the attributes of a token object with this id.
pub(crate) fn set_token_attributes(record: &mut AttributeRecord, id: ObjectId) {
    set_storage_attributes(record, true, format!("{:016x}", id.0));
}

/// Adds the attributes that depend on where the object is stored.
pub(crate) fn set_storage_attributes(record: &mut AttributeRecord, token: bool, unique: String) {
    record.attributes.insert(A::TOKEN, V::Bool(token));
    record.attributes.insert(A::UNIQUE_ID, V::Bytes(unique.into_bytes()));
}

pub(crate) fn templates_of(by: &CreateMethod) -> Vec<&Attributes> {
    match by {
        CreateMethod::GeneratePair { public, private, .. } => vec![public, private],
        CreateMethod::Generate { template, .. }
        | CreateMethod::Create { template }
        | CreateMethod::Copy { template, .. }
        | CreateMethod::Unwrap { template, .. }
        | CreateMethod::Derive { template, .. }
        | CreateMethod::Encapsulate { template, .. }
        | CreateMethod::Decapsulate { template, .. } => vec![template],
        CreateMethod::Batch(_) => Vec::new(),
    }
}

/// How the objects of a request come into being, whichever member's token makes them.
pub(crate) fn origin_of(by: &CreateMethod) -> Origin<'static> {
    match by {
        CreateMethod::Generate { .. } | CreateMethod::GeneratePair { .. } => Origin::Generated,
        CreateMethod::Batch(batch) if batch.parts.iter().all(|part| part.mechanism().is_some()) => {
            Origin::Generated
        }
        CreateMethod::Copy { of: KeyRef::Object(original), .. } => Origin::CopyOf(*original),
        _ => Origin::Elsewhere,
    }
}
