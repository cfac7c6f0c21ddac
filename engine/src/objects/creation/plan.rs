//! Checks a request that creates objects, by whichever function of PKCS#11. The result is an [`ObjectSource`]. No token
//! is called here.

use std::sync::Arc;

use cryptoki_sys::{
    CKK_GENERIC_SECRET, CKM_HKDF_DATA, CKR_ACTION_PROHIBITED, CKR_ATTRIBUTE_READ_ONLY,
    CKR_KEY_HANDLE_INVALID, CKR_KEY_SIZE_RANGE, CKR_OBJECT_HANDLE_INVALID, CKR_TEMPLATE_INCONSISTENT,
    CKR_UNWRAPPING_KEY_HANDLE_INVALID, CKR_WRAPPED_KEY_LEN_RANGE,
};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, EnvelopeContent,
    Generation, KeyAlgorithm, Mechanism, MlKem, ObjectClass, ObjectId, RingVersion,
};
use keyraft_core::limits;
use keyraft_policy::key_uses::{KeyUsage, check_trusted, may_see_private, may_touch, may_unwrap, may_use};
use keyraft_policy::names::{Origin, version_of};
use keyraft_policy::{Caller, ObjectFlags, Permit, key_owner, usages};
use keyraft_protocol::{ApiError, ApiResult, Batch, BatchPart, CreateMethod, FailureKind, KeyRef, Role};
use keyraft_state::State;
use keyraft_token::UsedKey;
use zeroize::Zeroizing;

use crate::context::Context;
use crate::objects::call::{SlotError, is_kmip};
use crate::objects::lookup::{Lookup, OpenedObject};
use crate::reconciler::ObjectIndex;
use crate::virtual_slot::template::{self, ImportPlan, ImportedObject, KeyPlan, PairPlan, Provenance};
use crate::virtual_slot::{certificate, check_usable, key_lock, mechanisms};

/// Labels, ids and contents in the condition of a batch.
const CONDITION_VALUES_MAX: usize = 8 * limits::OBJECTS_PER_BATCH_MAX;

/// Checks the requests that create objects, and says what the token has to do for them.
#[derive(derive_new::new)]
pub(crate) struct Planner {
    cx: Arc<Context>,
    index: Arc<ObjectIndex>,
    lookup: Arc<Lookup>,
}

impl Planner {
    /// Checks a request and its templates, and refuses what is not allowed.
    pub async fn plan(&self, by: &CreateMethod, permit: &Permit<'_>) -> Result<ObjectSource, SlotError> {
        templates_of(by).into_iter().try_for_each(|template| check_trusted(template, permit))?;
        let source = match by {
            CreateMethod::Create { template }
            | CreateMethod::Generate { template, .. }
            | CreateMethod::GeneratePair { private: template, .. }
                if key_owner::is_requested(template) =>
            {
                plan_owned_key(by, template, permit)?
            }
            CreateMethod::Generate { mechanism, template } => {
                let plan = template::generate(mechanism.number, template)?;
                ObjectSource::Key { plan, mechanism: mechanism.number }
            }
            CreateMethod::GeneratePair { mechanism, public, private } => {
                let plan = template::generate_pair(mechanism.number, public, private)?;
                ObjectSource::Pair { plan, mechanism: mechanism.number }
            }

            CreateMethod::Create { template } => match template::create(template)? {
                ImportedObject::Key(plan, value) => ObjectSource::Value { plan, value },
                ImportedObject::Plain(mut record) => {
                    certificate::fill_in_names(&mut record);
                    self.cx.state.read(|state| {
                        check_usable(&record, state.members().map(|(_, row)| &row.info.profile))
                    })?;
                    let content = Box::new(EnvelopeContent { record, wrapped: None });
                    ObjectSource::Record { generation: None, content }
                }
            },
            CreateMethod::Copy { of, template } => {
                let original = self.lookup.open_object(permit, of, CKR_OBJECT_HANDLE_INVALID).await?;
                may_touch(&ObjectFlags::of(&original.content.record), A::COPYABLE, permit)?;
                copy(&original, &self.lookup.record_for(&original, permit), template, permit.role())?
            }
            CreateMethod::Unwrap { mechanism, unwrapping, wrapped, template } => {
                let by =
                    self.lookup.open_object(permit, unwrapping, CKR_UNWRAPPING_KEY_HANDLE_INVALID).await?;
                let record = &by.content.record;
                may_unwrap(record, mechanism.number, permit)?;
                let template =
                    template::with_required(template, permit.demands_of_unwrapping(record).as_ref())?;
                let plan = self.plan_unwrapped_key(record, &template, permit)?;
                check_trusted(&plan.attributes, permit)?;
                mechanisms::check_unwrap(record.algorithm, mechanism, wrapped)?;
                ObjectSource::Unwrapped {
                    plan,
                    mechanism: mechanism.clone(),
                    unwrapping: by.used_key(),
                    wrapped: wrapped.clone(),
                }
            }
            CreateMethod::Derive { mechanism, base, template } => {
                self.plan_derive(mechanism, base, template, permit).await?
            }
            CreateMethod::Encapsulate { mechanism, public, template } => {
                self.plan_encapsulation(mechanism, public, None, template, permit).await?
            }
            CreateMethod::Decapsulate { mechanism, private, ciphertext, template } => {
                self.plan_encapsulation(mechanism, private, Some(ciphertext), template, permit).await?
            }
            CreateMethod::Batch(_) => {
                let text = "only token objects of the group can be created together";
                return Err(ApiError::new(FailureKind::BadRequest, text).into());
            }
        };
        Ok(self.complete_plan(source, by, permit)?)
    }

    /// Checks each part like a request of its own.
    pub async fn plan_batch(&self, batch: &Batch, permit: &Permit<'_>) -> Result<ObjectSource, SlotError> {
        check_form(batch).map_err(|why| ApiError::new(FailureKind::BadRequest, why))?;
        let mut parts = Vec::new();
        for part in &batch.parts {
            let source = self.plan(&part.method(), permit).await?;
            let public =
                if let BatchPart::CreatePair { public, .. } = part { Some(public.clone()) } else { None };
            if let Some(public) = &public {
                check_trusted(public, permit)?;
                may_see_private(public.get(&A::PRIVATE) == Some(&V::Bool(true)), permit)?;
            }
            parts.push(PartSource { source, public });
        }
        Ok(ObjectSource::Batch(parts))
    }

    /// What all ways of creating an object have in common.
    fn complete_plan(
        &self,
        mut source: ObjectSource,
        by: &CreateMethod,
        permit: &Permit<'_>,
    ) -> ApiResult<ObjectSource> {
        if self.cx.state.read(State::is_locked) {
            source.remove_default_derive(by);
        }
        if let ObjectSource::Unwrapped { plan, .. }
        | ObjectSource::Derived { plan, .. }
        | ObjectSource::Encapsulated { plan, .. } = &source
        {
            key_owner::check_not_registered(&plan.attributes)?;
        }
        may_see_private(source.is_private(), permit)?;
        Ok(source)
    }

    /// Checks a C_DeriveKey request.
    async fn plan_derive(
        &self,
        mechanism: &Mechanism,
        base: &KeyRef,
        template: &Attributes,
        permit: &Permit<'_>,
    ) -> Result<ObjectSource, SlotError> {
        let opened = self.lookup.open_object(permit, base, CKR_KEY_HANDLE_INVALID).await?;
        let (record, base) = (&opened.content.record, opened.used_key());
        may_use(&ObjectFlags::of(record), KeyUsage::Derive, mechanism.number, permit)?;
        key_owner::check_derive(record, permit.certificate())?;
        let demanded = usages::check_derive(&self.lookup.record_for(&opened, permit), mechanism.number)?;
        let mechanism = mechanism.clone();
        if mechanism.number == CKM_HKDF_DATA {
            let (data, length) = template::derived_data(template, record)?;
            mechanisms::check_derive(record.algorithm, &mechanism, length)?;
            return Ok(ObjectSource::DerivedData { record: data, length, mechanism, base });
        }
        let required = record.attributes.get(&A::DERIVE_TEMPLATE);
        let default = Some((ObjectClass::SecretKey, CKK_GENERIC_SECRET));
        let provenance = Provenance::Derived {
            always_sensitive: record.flag(A::ALWAYS_SENSITIVE),
            never_extractable: record.flag(A::NEVER_EXTRACTABLE),
        };
        let template = template::with_required(template, Some(&V::Template(demanded)))?;
        let plan = template::unwrap_or_derive_template(&template, required, default)?;
        check_trusted(&plan.attributes, permit)?;
        mechanisms::check_derive(record.algorithm, &mechanism, plan.value_len)?;
        Ok(ObjectSource::Derived { plan, mechanism, base, provenance })
    }

    /// Plans a decapsulation of `ciphertext`, or an encapsulation if there is none.
    async fn plan_encapsulation(
        &self,
        mechanism: &Mechanism,
        key: &KeyRef,
        ciphertext: Option<&[u8]>,
        template: &Attributes,
        permit: &Permit<'_>,
    ) -> Result<ObjectSource, SlotError> {
        let (usage, required) = match ciphertext {
            Some(_) => (KeyUsage::Decapsulate, A::DECAPSULATE_TEMPLATE),
            None => (KeyUsage::Encapsulate, A::ENCAPSULATE_TEMPLATE),
        };
        let opened = self.lookup.open_object(permit, key, usage.bad_handle()).await?;
        let record = &opened.content.record;
        may_use(&ObjectFlags::of(record), usage, mechanism.number, permit)?;
        let expected =
            record.algorithm.and_then(KeyAlgorithm::parameter_set).map_or(0, |set| set.output_bytes);
        if let Some(ciphertext) = ciphertext.filter(|ciphertext| ciphertext.len() != expected) {
            let text =
                format!("the ciphertext has {} bytes, and this key needs {expected}", ciphertext.len());
            return Err(ApiError::pkcs11(CKR_WRAPPED_KEY_LEN_RANGE, text).into());
        }
        let default = Some((ObjectClass::SecretKey, CKK_GENERIC_SECRET));
        let plan = template::unwrap_or_derive_template(template, record.attributes.get(&required), default)?;
        check_trusted(&plan.attributes, permit)?;
        if plan.class != ObjectClass::SecretKey {
            return Err(
                ApiError::pkcs11(CKR_TEMPLATE_INCONSISTENT, "the mechanism creates secret keys").into()
            );
        }
        // With several truncated keys, a caller could guess a sensitive secret piece by piece.
        if plan.value_len.is_some_and(|length| length != u64::from(MlKem::SECRET_BYTES)) {
            let text = format!("an encapsulated secret has {} bytes", MlKem::SECRET_BYTES);
            return Err(ApiError::pkcs11(CKR_KEY_SIZE_RANGE, text).into());
        }
        Ok(ObjectSource::Encapsulated {
            plan,
            mechanism: mechanism.clone(),
            key: opened.used_key(),
            ciphertext: ciphertext.map(<[u8]>::to_vec),
        })
    }

    /// Checks the template of an unwrapped key. Only a KMIP client can ask to own that key.
    fn plan_unwrapped_key(
        &self,
        unwrapping: &AttributeRecord,
        template: &Attributes,
        permit: &Permit<'_>,
    ) -> ApiResult<ImportPlan> {
        let required = unwrapping.attributes.get(&A::UNWRAP_TEMPLATE);
        if is_kmip(permit) {
            self.check_stays_inside(unwrapping, template, permit)?;
        }
        let (Caller::Kmip(client), Some(certificate), true) =
            (permit.caller(), permit.certificate(), key_owner::is_requested(template))
        else {
            return template::unwrap_or_derive_template(template, required, None);
        };
        let mut template = template.clone();
        template.remove(&A::OWNER);
        let mut plan = template::unwrap_or_derive_template(&template, required, None)?;
        plan.attributes.insert(A::OWNER, key_owner::value(client, certificate));
        Ok(plan)
    }

    /// An owner may wrap its key with any other, whatever restricts the key. That must not free a key that only a trusted key
    /// could wrap, or lift the demands of a template.
    fn check_stays_inside(
        &self,
        unwrapping: &AttributeRecord,
        template: &Attributes,
        permit: &Permit<'_>,
    ) -> ApiResult<()> {
        let is_restricted = unwrapping.flag(A::TRUSTED)
            || unwrapping.has_requirements(A::UNWRAP_TEMPLATE)
            || self.has_trusted_public_key(unwrapping, permit);
        if is_restricted && template.get(&A::EXTRACTABLE) == Some(&V::Bool(true)) {
            let text = "the wrapping key is trusted, or has a template for the keys that it unwraps: register the key with \
                    No Encoding and Extractable = false";
            return Err(ApiError::pkcs11(CKR_ACTION_PROHIBITED, text));
        }
        Ok(())
    }

    /// A private key cannot be trusted itself, but unwraps what its trusted public key has wrapped.
    fn has_trusted_public_key(&self, key: &AttributeRecord, permit: &Permit<'_>) -> bool {
        let Some(public) = key.attributes.get(&A::PUBLIC_KEY_INFO) else { return false };
        let template = [(A::PUBLIC_KEY_INFO, public.clone()), (A::TRUSTED, V::Bool(true))].into();
        self.cx.state.read(|state| {
            let is_own = |id| state.content_in(permit.partition(), id).is_some();
            !self.index.search(&template, true, None, 1, is_own).objects.is_empty()
        })
    }
}

/// Checks an import or a generation whose caller becomes the owner of the key.
fn plan_owned_key(by: &CreateMethod, template: &Attributes, permit: &Permit<'_>) -> ApiResult<ObjectSource> {
    let owner = permit
        .caller()
        .application()
        .zip(permit.certificate())
        .map(|(name, tls)| key_owner::value(name, tls));
    let mut template = template.clone();
    template.remove(&A::OWNER);
    let refusal = || {
        let text = format!("{} is only for secret and private keys of clients with a certificate", A::OWNER);
        ApiError::pkcs11(CKR_ATTRIBUTE_READ_ONLY, text)
    };
    let owner = owner.ok_or_else(refusal)?;
    Ok(match by {
        CreateMethod::Generate { mechanism, .. } => {
            let mut plan = template::generate(mechanism.number, &template)?;
            plan.attributes.insert(A::OWNER, owner);
            ObjectSource::Key { plan, mechanism: mechanism.number }
        }
        CreateMethod::GeneratePair { mechanism, public, .. } => {
            let mut plan = template::generate_pair(mechanism.number, public, &template)?;
            plan.private.insert(A::OWNER, owner);
            ObjectSource::Pair { plan, mechanism: mechanism.number }
        }
        _ => {
            let ImportedObject::Key(mut plan, value) = template::create(&template)? else {
                return Err(refusal());
            };
            plan.attributes.insert(A::OWNER, owner);
            ObjectSource::Value { plan, value }
        }
    })
}

fn copy(
    original: &OpenedObject,
    record: &AttributeRecord,
    template: &Attributes,
    role: Option<Role>,
) -> ApiResult<ObjectSource> {
    let mut record = template::copy(record, template, role)?;
    // It is only for the caller that has encapsulated the original.
    record.attributes.remove(&A::CIPHERTEXT);
    let content = Box::new(key_lock::with_record(&original.content, record)?);
    let generation = content.wrapped.is_some().then_some(original.generation);
    Ok(ObjectSource::Record { generation, content })
}

fn check_form(Batch { parts, condition }: &Batch) -> Result<(), String> {
    let (count, max) = (parts.iter().map(BatchPart::count).sum::<usize>(), limits::OBJECTS_PER_BATCH_MAX);
    if !(1..=max).contains(&count) {
        return Err(format!("these are {count} objects, and 1 to {max} can be created together: split them"));
    }
    // The time limits are those for one key. The HMAC key of a ring's version takes no time beside it.
    let is_with_hmac_key = matches!(&parts[..], [version, BatchPart::Generate(_, template)]
        if version.mechanism().is_some() && RingVersion::named_by(template).is_some_and(|(_, is_hmac_key)| is_hmac_key));
    if parts.len() > 1 && !is_with_hmac_key && parts.iter().any(|part| part.mechanism().is_some()) {
        return Err("a generated key cannot be created together with other objects".into());
    }
    // A search for an empty value reads the whole index, so there must be few of them.
    let is_name =
        |(attribute, _): &(A, _)| matches!(*attribute, A::LABEL | A::ID | A::PUBLIC_KEY_INFO | A::VALUE);
    if condition.unused.len() > CONDITION_VALUES_MAX || !condition.unused.iter().all(is_name) {
        return Err("the condition has too many values, or others than labels, ids and contents".into());
    }
    Ok(())
}

// How objects are created, as the checks of a request hand it to the token. Pure.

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

    /// The version of a key ring that is restored, or copied from another group.
    pub(crate) fn transferred_version(&self, origin: Origin<'_>) -> Option<RingVersion> {
        match (self, origin) {
            (Self::Kept(kept), _) => kept.iter().find_map(|(_, content)| version_of(&content.record)),
            (Self::Delegated(contents), Origin::Transferred) => {
                contents.iter().find_map(|(_, content)| version_of(&content.record))
            }
            _ => None,
        }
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
