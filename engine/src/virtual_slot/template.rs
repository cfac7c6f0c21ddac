//! Converts an application's template into the request for a token and the object's record (PKCS#11 v3.1, 4
//! and 5.7). The defaults are those of SoftHSM: a usage that is not in the template is granted if the key
//! type supports it.

use super::attribute_rules::{
    READ_ONLY, extends_kmip_attributes, has_attribute, has_valid_type, is_value_part,
};
use super::certificate;
use cryptoki_sys::{
    CK_UNAVAILABLE_INFORMATION, CKF_GENERATE, CKK_GENERIC_SECRET, CKR_ACTION_PROHIBITED,
    CKR_ATTRIBUTE_READ_ONLY, CKR_ATTRIBUTE_TYPE_INVALID, CKR_ATTRIBUTE_VALUE_INVALID,
    CKR_CURVE_NOT_SUPPORTED, CKR_KEY_SIZE_RANGE, CKR_MECHANISM_INVALID, CKR_TEMPLATE_INCONSISTENT,
};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, HmacHash, KeyAlgorithm, KeyState,
    ObjectClass, SupportedMechanism, can_have_usage, has_usage, usages_of,
};
use keyraft_core::key_encoding::bit_length;
use keyraft_core::limits;
use keyraft_custody::key_value::{self, number, required_bytes};
use keyraft_policy::object_flags::FLAGS;
use keyraft_protocol::{ApiError, ApiResult, Role};
use zeroize::Zeroizing;

/// A key that a token will generate or import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPlan {
    pub algorithm: KeyAlgorithm,
    /// Its attributes: the template, completed by the defaults.
    pub attributes: Attributes,
}

/// A key pair that a token will generate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairPlan {
    pub algorithm: KeyAlgorithm,
    pub public: Attributes,
    pub private: Attributes,
}

/// A key whose size is only known after a token has created it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportPlan {
    pub class: ObjectClass,
    /// CKK_
    pub key_type: u64,
    /// CKA_VALUE_LEN, if it is in the template.
    pub value_len: Option<u64>,
    /// True if CKA_DERIVE is not only a default.
    pub names_derive: bool,
    /// Its attributes: the template, completed by the defaults.
    pub attributes: Attributes,
}

/// The object of a C_CreateObject.
#[derive(Debug)]
pub enum ImportedObject {
    /// A secret or private key with its value: a secret's bytes, or PKCS#8.
    Key(KeyPlan, Zeroizing<Vec<u8>>),
    /// An object that only exists as a record.
    Plain(AttributeRecord),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provenance {
    /// Generated with this mechanism.
    Generated(u64),
    /// Imported: its value was known outside of a token.
    Imported,
    /// Derived from a key with these properties.
    Derived {
        /// The base key's CKA_ALWAYS_SENSITIVE.
        always_sensitive: bool,
        /// The base key's CKA_NEVER_EXTRACTABLE.
        never_extractable: bool,
    },
}

fn refuse(code: u64, why: impl std::fmt::Display) -> ApiError {
    ApiError::pkcs11(code, why)
}

/// Refuses attributes that this class does not have, that have the wrong type, or that applications cannot
/// set.
fn check(class: ObjectClass, template: &Attributes) -> ApiResult<()> {
    if template.len() > limits::ATTRIBUTES_MAX {
        return Err(refuse(
            CKR_TEMPLATE_INCONSISTENT,
            format!("more than {} attributes", limits::ATTRIBUTES_MAX),
        ));
    }
    for (attribute, value) in template {
        if !has_attribute(class, *attribute) {
            return Err(refuse(
                CKR_ATTRIBUTE_TYPE_INVALID,
                format!("{attribute} is not for a {class} object"),
            ));
        }
        if READ_ONLY.contains(attribute) {
            return Err(refuse(CKR_ATTRIBUTE_READ_ONLY, format!("{attribute} cannot be chosen")));
        }
        if !has_valid_type(*attribute, value) {
            return Err(refuse(CKR_ATTRIBUTE_VALUE_INVALID, format!("{attribute} cannot have this value")));
        }
    }
    match template.get(&A::CLASS) {
        Some(V::Number(other)) if *other != class.number() => {
            Err(refuse(CKR_TEMPLATE_INCONSISTENT, format!("CKA_CLASS is another than {class}")))
        }
        _ => Ok(()),
    }
}

/// The key type in the template must be that of the new key.
fn check_kind(template: &Attributes, algorithm: KeyAlgorithm) -> ApiResult<()> {
    match template.get(&A::KEY_TYPE) {
        Some(V::Number(other)) if !key_value::has_type(algorithm, *other) => {
            Err(refuse(CKR_TEMPLATE_INCONSISTENT, "CKA_KEY_TYPE is not the key type of the mechanism"))
        }
        _ => Ok(()),
    }
}

pub fn defaults(class: ObjectClass, key_type: Option<u64>) -> Attributes {
    let empty = || V::Bytes(Vec::new());
    let mut attributes: Attributes = [
        (A::TOKEN, V::Bool(false)),
        (A::PRIVATE, V::Bool(class.is_resident())),
        (A::MODIFIABLE, V::Bool(true)),
        (A::COPYABLE, V::Bool(true)),
        (A::DESTROYABLE, V::Bool(true)),
        (A::LABEL, empty()),
    ]
    .into();
    if let Some(key_type) = key_type {
        attributes.insert(A::KEY_TYPE, V::Number(key_type));
        attributes.extend([A::ID, A::START_DATE, A::END_DATE, A::ALLOWED_MECHANISMS].map(|a| (a, empty())));
        let usage = |usage| (usage, V::Bool(has_usage(class, key_type, usage)));
        attributes.extend(usages_of(class, key_type).map(usage));
    }
    if class.is_resident() {
        attributes.insert(A::SENSITIVE, V::Bool(true));
        attributes.insert(A::EXTRACTABLE, V::Bool(false));
        attributes.insert(A::WRAP_WITH_TRUSTED, V::Bool(false));
    }
    match class {
        ObjectClass::PrivateKey => {
            attributes.insert(A::ALWAYS_AUTHENTICATE, V::Bool(false));
            attributes.insert(A::SUBJECT, empty());
        }
        ObjectClass::PublicKey => {
            attributes.insert(A::TRUSTED, V::Bool(false));
            attributes.insert(A::SUBJECT, empty());
        }
        ObjectClass::SecretKey => {
            attributes.insert(A::TRUSTED, V::Bool(false));
        }
        ObjectClass::Certificate => {
            attributes.insert(A::TRUSTED, V::Bool(false));
            attributes.insert(A::CERTIFICATE_CATEGORY, V::Number(0));
            let texts = [A::ID, A::SUBJECT, A::ISSUER, A::SERIAL_NUMBER, A::START_DATE, A::END_DATE];
            attributes.extend(texts.map(|a| (a, empty())));
        }
        ObjectClass::Data => {
            attributes.extend([A::APPLICATION, A::OBJECT_ID, A::VALUE].map(|a| (a, empty())));
        }
    }
    attributes
}

/// The attributes of a key: the template, completed by the defaults, without the key's value and type.
fn key_attributes(class: ObjectClass, key_type: u64, template: &Attributes) -> Attributes {
    let mut attributes = defaults(class, Some(key_type));
    attributes.extend(template.iter().filter(|(a, _)| !is_value_part(**a)).map(|(a, v)| (*a, v.clone())));
    // The token compares it with the key's.
    attributes.extend(template.get(&A::CHECK_VALUE).map(|given| (A::CHECK_VALUE, given.clone())));
    // Many programs request the same usages for every key. Those that the key type does not support are not
    // granted.
    for usage in class.usages().iter().filter(|usage| !can_have_usage(class, key_type, **usage)) {
        attributes.entry(*usage).and_modify(|granted| *granted = V::Bool(false));
    }
    // A caller that requests a non-sensitive key wants to read it. PKCS#11 allows that only for extractable
    // keys.
    if class.is_resident() && !template.contains_key(&A::EXTRACTABLE) {
        let readable = attributes.get(&A::SENSITIVE) == Some(&V::Bool(false));
        attributes.insert(A::EXTRACTABLE, V::Bool(readable));
    }
    attributes
}

/// The same with the CKA_KEY_TYPE that the application has used, and will search by: see [`key_value::has_type`].
fn attributes_as(class: ObjectClass, key: KeyAlgorithm, key_type: u64, template: &Attributes) -> Attributes {
    let mut attributes = key_attributes(class, key.key_type(), template);
    attributes.insert(A::KEY_TYPE, template.get(&A::KEY_TYPE).cloned().unwrap_or(V::Number(key_type)));
    attributes
}

/// Refuses parts of a key's value in the template of a key that is generated by the token.
fn check_no_value(template: &Attributes, allowed: &[A]) -> ApiResult<()> {
    let found = template.keys().find(|a| {
        is_value_part(**a)
            && !allowed.contains(a)
            && !matches!(**a, A::CLASS | A::KEY_TYPE | A::CHECK_VALUE | A::PUBLIC_KEY_INFO)
    });
    found.map_or(Ok(()), |a| Err(refuse(CKR_TEMPLATE_INCONSISTENT, format!("{a} comes from the token"))))
}

/// C_GenerateKey.
///
/// # Errors
/// MECHANISM_INVALID, or an error in the template.
pub fn generate(mechanism: u64, template: &Attributes) -> ApiResult<KeyPlan> {
    let row = SupportedMechanism::find(mechanism).filter(|row| row.functions == CKF_GENERATE);
    let none = || refuse(CKR_MECHANISM_INVALID, "the group generates AES, HMAC and generic keys, not DES");
    let key_type = match (row.ok_or_else(none)?.key_type, number(template, A::KEY_TYPE)) {
        (CKK_GENERIC_SECRET, Ok(hmac)) if HmacHash::of_type(hmac).is_some() => hmac,
        (own, _) => own,
    };
    check(ObjectClass::SecretKey, template)?;
    check_no_value(template, &[A::VALUE_LEN])?;
    let algorithm = key_value::secret_kind(key_type, number(template, A::VALUE_LEN)?)?;
    check_kind(template, algorithm)?;
    Ok(KeyPlan { algorithm, attributes: key_attributes(ObjectClass::SecretKey, key_type, template) })
}

/// C_GenerateKeyPair.
///
/// # Errors
/// MECHANISM_INVALID, or an error in the templates.
pub fn generate_pair(mechanism: u64, public: &Attributes, private: &Attributes) -> ApiResult<PairPlan> {
    check(ObjectClass::PublicKey, public)?;
    check(ObjectClass::PrivateKey, private)?;
    let kind = KeyAlgorithm::supported().find(|kind| kind.generator() == mechanism);
    let algorithm = match kind {
        Some(KeyAlgorithm::Rsa { .. }) => {
            check_no_value(public, &[A::MODULUS_BITS, A::PUBLIC_EXPONENT])?;
            key_value::rsa_kind(number(public, A::MODULUS_BITS)?)?
        }
        Some(kind) if kind.point_bytes().is_some() => {
            check_no_value(public, &[A::EC_PARAMS])?;
            let algorithm = key_value::curve_kind(required_bytes(public, A::EC_PARAMS)?)?;
            if !key_value::has_type(algorithm, kind.key_type()) {
                let text = "the mechanism creates no keys on this curve";
                return Err(refuse(CKR_CURVE_NOT_SUPPORTED, text));
            }
            algorithm
        }
        Some(kind) if kind.is_post_quantum() => {
            check_no_value(public, &[A::PARAMETER_SET])?;
            key_value::parameter_set_kind(kind.key_type(), public)?
        }
        _ => {
            return Err(refuse(CKR_MECHANISM_INVALID, key_value::UNKNOWN_TYPE));
        }
    };
    if private.get(&A::PARAMETER_SET).is_some_and(|set| public.get(&A::PARAMETER_SET) != Some(set)) {
        return Err(refuse(CKR_TEMPLATE_INCONSISTENT, "the two keys differ in CKA_PARAMETER_SET"));
    }
    check_no_value(private, &[A::EC_PARAMS, A::MODULUS_BITS, A::PUBLIC_EXPONENT, A::PARAMETER_SET])?;
    check_kind(public, algorithm)?;
    check_kind(private, algorithm)?;
    let key_type = kind.unwrap_or(algorithm).key_type();
    let mut private = attributes_as(ObjectClass::PrivateKey, algorithm, key_type, private);
    if let Some(V::Bytes(exponent)) = public.get(&A::PUBLIC_EXPONENT) {
        private.insert(A::PUBLIC_EXPONENT, key_value::new_exponent(exponent)?);
    }
    Ok(PairPlan {
        algorithm,
        public: attributes_as(ObjectClass::PublicKey, algorithm, key_type, public),
        private,
    })
}

/// The class, which the template must contain.
fn class(template: &Attributes) -> ApiResult<ObjectClass> {
    ObjectClass::of_number(number(template, A::CLASS)?).ok_or_else(|| {
        refuse(CKR_ATTRIBUTE_VALUE_INVALID, "the group does not support objects of this CKA_CLASS")
    })
}

/// C_CreateObject.
///
/// # Errors
/// An error in the template.
pub fn create(template: &Attributes) -> ApiResult<ImportedObject> {
    let class = class(template)?;
    check(class, template)?;
    if !matches!(class, ObjectClass::Data | ObjectClass::Certificate) {
        return create_key(class, template);
    }
    let mut attributes = defaults(class, None);
    attributes.extend(template.iter().filter(|(a, _)| **a != A::CLASS).map(|(a, v)| (*a, v.clone())));
    if class == ObjectClass::Certificate {
        certificate::check_new(template)?;
    }
    Ok(ImportedObject::Plain(AttributeRecord { class, algorithm: None, attributes }))
}

fn create_key(class: ObjectClass, template: &Attributes) -> ApiResult<ImportedObject> {
    let key_type = number(template, A::KEY_TYPE)?;
    let attributes = |algorithm| attributes_as(class, algorithm, key_type, template);
    if class == ObjectClass::PublicKey {
        let (algorithm, public_attributes) = key_value::public(key_type, template)?;
        let record =
            public_record(algorithm, attributes(algorithm), &public_attributes, Provenance::Imported);
        if let (Some(V::Number(declared)), Some(V::Number(actual))) =
            (template.get(&A::MODULUS_BITS), record.attributes.get(&A::MODULUS_BITS))
            && declared != actual
        {
            return Err(refuse(CKR_TEMPLATE_INCONSISTENT, "CKA_MODULUS_BITS is not the modulus's length"));
        }
        return Ok(ImportedObject::Plain(record));
    }
    let (algorithm, value) = match class {
        ObjectClass::SecretKey => key_value::secret(key_type, template)?,
        _ => key_value::private(key_type, template)?,
    };
    if let Some(V::Number(length)) = template.get(&A::VALUE_LEN)
        && *length != value.len() as u64
    {
        return Err(refuse(CKR_TEMPLATE_INCONSISTENT, "CKA_VALUE_LEN is not the value's length"));
    }
    Ok(ImportedObject::Key(KeyPlan { algorithm, attributes: attributes(algorithm) }, value))
}

/// C_UnwrapKey and C_DeriveKey. The requirements of the template in the unwrapping or base key are added, and
/// the application's template must not contradict them.
///
/// # Errors
/// An error in the template.
pub fn unwrap_or_derive_template(
    template: &Attributes,
    required: Option<&V>,
    default: Option<(ObjectClass, u64)>,
) -> ApiResult<ImportPlan> {
    let mut template = with_required(template, required)?;
    if let Some((class, key_type)) = default {
        template.entry(A::CLASS).or_insert(V::Number(class.number()));
        template.entry(A::KEY_TYPE).or_insert(V::Number(key_type));
        // A secret from a key agreement is extractable by default, like on other tokens, because applications
        // need its value.
        let is_not_extractable = template.get(&A::EXTRACTABLE) == Some(&V::Bool(false));
        if !template.contains_key(&A::SENSITIVE) && !is_not_extractable {
            template.insert(A::SENSITIVE, V::Bool(false));
            template.insert(A::EXTRACTABLE, V::Bool(true));
        }
    }
    let class = class(&template)?;
    if !class.is_resident() {
        return Err(refuse(
            CKR_TEMPLATE_INCONSISTENT,
            format!("a {class} object cannot be created this way"),
        ));
    }
    check(class, &template)?;
    check_no_value(&template, &[A::VALUE_LEN])?;
    let key_type = number(&template, A::KEY_TYPE)?;
    if KeyAlgorithm::of_type(key_type).map(KeyAlgorithm::resident_class) != Some(class) {
        return Err(refuse(CKR_ATTRIBUTE_VALUE_INVALID, key_value::UNKNOWN_TYPE));
    }
    let value_len = number(&template, A::VALUE_LEN).ok();
    if let Some(length) = value_len {
        key_value::secret_kind(key_type, length)?;
    }
    let attributes = key_attributes(class, key_type, &template);
    Ok(ImportPlan { class, key_type, value_len, names_derive: template.contains_key(&A::DERIVE), attributes })
}

/// Adds the requirements of the template in the key that is used.
///
/// # Errors
/// TEMPLATE_INCONSISTENT.
pub fn with_required(template: &Attributes, required: Option<&V>) -> ApiResult<Attributes> {
    let mut template = template.clone();
    if let Some(V::Template(required)) = required {
        for (attribute, value) in required {
            if template.get(attribute).is_some_and(|requested| requested != value) {
                let text =
                    format!("{attribute} must have the value that the template of the key in use requires");
                return Err(refuse(CKR_TEMPLATE_INCONSISTENT, text));
            }
            template.insert(*attribute, value.clone());
        }
    }
    Ok(template)
}

/// C_DeriveKey for a data object (CKM_HKDF_DATA): its record without the value, and the requested length.
/// Everyone who can see a data object can read it. So a base key with requirements in its
/// CKA_DERIVE_TEMPLATE, for example that derived keys are sensitive, cannot derive one. The object is private
/// if the base key is, unless the template says otherwise.
///
/// # Errors
/// An error in the template.
pub fn derived_data(
    template: &Attributes,
    base: &AttributeRecord,
) -> ApiResult<(AttributeRecord, Option<u64>)> {
    let required = base.attributes.get(&A::DERIVE_TEMPLATE);
    if let Some(V::Template(required)) = required
        && let Some(other) = required.keys().find(|attribute| !has_attribute(ObjectClass::Data, **attribute))
    {
        let text =
            format!("the base key's CKA_DERIVE_TEMPLATE requires {other}, which data objects do not have");
        return Err(refuse(CKR_TEMPLATE_INCONSISTENT, text));
    }
    let mut template = with_required(template, required)?;
    if template.contains_key(&A::VALUE) {
        return Err(refuse(CKR_TEMPLATE_INCONSISTENT, "CKA_VALUE comes from the token"));
    }
    let length = match template.remove(&A::VALUE_LEN) {
        None => None,
        Some(V::Number(length)) if (1..=limits::SECRET_MAX_BYTES as u64).contains(&length) => Some(length),
        Some(_) => {
            let text = format!("CKA_VALUE_LEN is not within 1 to {}", limits::SECRET_MAX_BYTES);
            return Err(refuse(CKR_KEY_SIZE_RANGE, text));
        }
    };
    let data = V::Number(ObjectClass::Data.number());
    let other = template.insert(A::CLASS, data.clone()).is_some_and(|class| class != data);
    template.entry(A::PRIVATE).or_insert(V::Bool(base.flag(A::PRIVATE)));
    match create(&template)? {
        ImportedObject::Plain(record) if !other => Ok((record, length)),
        _ => Err(refuse(CKR_TEMPLATE_INCONSISTENT, "the mechanism creates data objects")),
    }
}

/// C_CopyObject: the record of the copy.
///
/// # Errors
/// An error in the template.
pub fn copy(
    original: &AttributeRecord,
    template: &Attributes,
    role: Option<Role>,
) -> ApiResult<AttributeRecord> {
    if template.get(&A::CLASS).is_some_and(|class| *class != V::Number(original.class.number())) {
        return Err(refuse(CKR_ATTRIBUTE_READ_ONLY, "a copy has the CKA_CLASS of its original"));
    }
    check(original.class, template)?;
    if original.class == ObjectClass::Certificate {
        certificate::check_new(&original.attributes)?;
    }
    let mut record = original.clone();
    for (attribute, value) in template.iter().filter(|(attribute, _)| **attribute != A::CLASS) {
        check_copied(original, *attribute, value, role)?;
        record.attributes.insert(*attribute, value.clone());
    }
    keyraft_policy::usages::mark_narrowed(original, &mut record);
    Ok(record)
}

/// Refuses a value that would permit more for the copy than for the original. A copy contains the same key,
/// so it keeps all attributes that restrict the original, and those that would allow the restrictions to be
/// removed later: CKA_MODIFIABLE=false and CKA_TRUSTED.
fn check_copied(original: &AttributeRecord, attribute: A, value: &V, role: Option<Role>) -> ApiResult<()> {
    match attribute {
        A::TOKEN | A::DESTROYABLE | A::LABEL | A::ID => Ok(()),
        A::PRIVATE if *value == V::Bool(true) || !original.flag(A::PRIVATE) => Ok(()),
        A::PRIVATE => Err(refuse(CKR_TEMPLATE_INCONSISTENT, "the copy of a private object is private")),
        A::MODIFIABLE if *value == V::Bool(false) || original.flag(A::MODIFIABLE) => Ok(()),
        A::SENSITIVE | A::EXTRACTABLE | A::COPYABLE | A::WRAP_WITH_TRUSTED => {
            check_change(original, attribute, value, role)
        }
        _ if !original.flag(A::MODIFIABLE) && !is_same_flag(original, attribute, value) => {
            let text = format!("the object has CKA_MODIFIABLE = false: its copy has the same {attribute}");
            Err(refuse(CKR_ACTION_PROHIBITED, text))
        }
        _ => check_change(original, attribute, value, role),
    }
}

/// C_SetAttributeValue: the changed record.
///
/// # Errors
/// An error in the template.
pub fn change(
    original: &AttributeRecord,
    template: &Attributes,
    role: Option<Role>,
) -> ApiResult<AttributeRecord> {
    check(original.class, template)?;
    let mut record = original.clone();
    for (attribute, value) in template {
        check_change(original, *attribute, value, role)?;
        record.attributes.insert(*attribute, value.clone());
    }
    keyraft_policy::usages::mark_narrowed(original, &mut record);
    Ok(record)
}

fn is_same_flag(original: &AttributeRecord, attribute: A, value: &V) -> bool {
    FLAGS.contains(&attribute) && original.attributes.get(&attribute) == Some(value)
}

fn check_change(original: &AttributeRecord, attribute: A, value: &V, role: Option<Role>) -> ApiResult<()> {
    if is_same_flag(original, attribute, value) {
        return Ok(());
    }
    keyraft_policy::usages::check_change(original, attribute, value)?;
    let class = original.class;
    let allowed = match attribute {
        A::SENSITIVE | A::WRAP_WITH_TRUSTED => *value == V::Bool(true),
        A::EXTRACTABLE | A::COPYABLE => *value == V::Bool(false),
        A::TRUSTED => role == Some(Role::SecurityOfficer),
        A::STATE => KeyState::of_value(value).is_some_and(|next| next.can_follow(&original.attributes)),
        A::KMIP_ATTRIBUTES => extends_kmip_attributes(original.bytes(attribute), value),
        A::LABEL | A::ID | A::SUBJECT | A::START_DATE | A::END_DATE => true,
        A::ISSUER | A::SERIAL_NUMBER | A::CERTIFICATE_CATEGORY => class == ObjectClass::Certificate,
        A::APPLICATION | A::OBJECT_ID | A::VALUE => class == ObjectClass::Data,
        usage if usage.is_usage() => *value == V::Bool(false) || can_add_usage(original, usage),
        _ => false,
    };
    if allowed {
        return Ok(());
    }
    Err(refuse(CKR_ATTRIBUTE_READ_ONLY, format!("{attribute} cannot be changed to this value")))
}

/// True if a usage may be added to an existing key. It cannot be added to keys with CKA_TRUSTED,
/// or a template for the keys that they create: with CKA_DECRYPT, for example, such a key could decrypt the
/// keys that it has wrapped.
fn can_add_usage(original: &AttributeRecord, usage: A) -> bool {
    let kind = original.algorithm.map(KeyAlgorithm::key_type);
    let is_restricted = original.flag(A::TRUSTED)
        || [A::UNWRAP_TEMPLATE, A::DERIVE_TEMPLATE, A::DECAPSULATE_TEMPLATE]
            .into_iter()
            .any(|template| original.has_requirements(template));
    !is_restricted && kind.is_some_and(|kind| can_have_usage(original.class, kind, usage))
}

/// The record of a secret or private key. `public_attributes` are reported by the token.
pub fn key_record(plan: KeyPlan, public_attributes: &Attributes, provenance: Provenance) -> AttributeRecord {
    let KeyPlan { algorithm, mut attributes } = plan;
    let is_true = |attributes: &Attributes, a| attributes.get(&a) == Some(&V::Bool(true));
    let (sensitive, extractable) = (is_true(&attributes, A::SENSITIVE), is_true(&attributes, A::EXTRACTABLE));
    attributes.remove(&A::CHECK_VALUE);
    attributes.extend(public_attributes.iter().map(|(a, v)| (*a, v.clone())));
    attributes.remove(&A::EC_POINT);
    let (was_sensitive, was_inside) = match provenance {
        Provenance::Generated(_) => (true, true),
        Provenance::Imported => (false, false),
        Provenance::Derived { always_sensitive, never_extractable } => (always_sensitive, never_extractable),
    };
    attributes.insert(A::ALWAYS_SENSITIVE, V::Bool(was_sensitive && sensitive));
    attributes.insert(A::NEVER_EXTRACTABLE, V::Bool(was_inside && !extractable));
    insert_origin(&mut attributes, provenance);
    AttributeRecord { class: algorithm.resident_class(), algorithm: Some(algorithm), attributes }
}

pub fn public_record(
    algorithm: KeyAlgorithm,
    mut attributes: Attributes,
    public_attributes: &Attributes,
    provenance: Provenance,
) -> AttributeRecord {
    attributes
        .extend(public_attributes.iter().filter(|(a, _)| **a != A::VALUE).map(|(a, v)| (*a, v.clone())));
    if let Some(V::Bytes(modulus)) = public_attributes.get(&A::MODULUS) {
        attributes.insert(A::MODULUS_BITS, V::Number(bit_length(modulus)));
    }
    insert_origin(&mut attributes, provenance);
    AttributeRecord { class: ObjectClass::PublicKey, algorithm: Some(algorithm), attributes }
}

fn insert_origin(attributes: &mut Attributes, provenance: Provenance) {
    let mechanism = match provenance {
        Provenance::Generated(mechanism) => Some(mechanism),
        Provenance::Imported | Provenance::Derived { .. } => None,
    };
    attributes.insert(A::LOCAL, V::Bool(mechanism.is_some()));
    attributes.insert(A::KEY_GEN_MECHANISM, V::Number(mechanism.unwrap_or(CK_UNAVAILABLE_INFORMATION)));
}

#[cfg(test)]
#[path = "tests/template.rs"]
mod tests;
