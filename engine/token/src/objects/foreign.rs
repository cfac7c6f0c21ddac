//! Foreign objects: the objects in the token that keyraft did not create. They are read, copied and
//! used here, but never changed or destroyed.
//!
//! Here a request names a handle, which could be that of an SMK. So every use first checks that the object has no tag
//! of keyraft, and still has the attributes with which it was listed.

use super::key_import::IncomingKey;
use super::keys::{KeyMaterial, is_sensitive};
use super::public_key::read_public;
use super::{key_check, key_wrap};
use crate::backend::Handle;
use crate::device::session::Session;
use crate::device::tag::Tag;
use crate::device::temp_objects::TempObjects;
use crate::device::template::{self, Template};
use crate::error::Fault;
use crate::token_state::TokenInner;
use crate::workers::watchdog::Work;
use crate::{Result, Token, TokenError, TokenErrorCause, TransferMode, WrappedNewKey};
use aws_lc_rs::digest;
use cryptoki_sys::{
    CKO_HW_FEATURE, CKO_MECHANISM, CKO_PROFILE, CKO_VALIDATION, CKR_ATTRIBUTE_SENSITIVE,
    CKR_ATTRIBUTE_TYPE_INVALID, CKR_DEVICE_ERROR,
};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, EnvelopeContent, Fingerprint,
    ForeignObject, Generation, KeyAlgorithm, Mechanism, ObjectClass, usages_of,
};
use keyraft_core::key_encoding::PublicKey;

/// The attributes in [`ForeignObject::name`].
const NAME: [A; 7] = [A::CLASS, A::KEY_TYPE, A::LABEL, A::ID, A::MODULUS, A::EC_PARAMS, A::CHECK_VALUE];
/// The boolean attributes that are read in addition to the usages.
const FLAGS: [A; 8] = [
    A::PRIVATE,
    A::MODIFIABLE,
    A::COPYABLE,
    A::DESTROYABLE,
    A::SENSITIVE,
    A::EXTRACTABLE,
    A::WRAP_WITH_TRUSTED,
    A::ALWAYS_AUTHENTICATE,
];
const NUMBERS: [A; 4] = [A::CLASS, A::KEY_TYPE, A::CERTIFICATE_TYPE, A::CERTIFICATE_CATEGORY];
const BYTES: [A; 12] = [
    A::LABEL,
    A::ID,
    A::SUBJECT,
    A::ISSUER,
    A::SERIAL_NUMBER,
    A::START_DATE,
    A::END_DATE,
    A::ALLOWED_MECHANISMS,
    A::MODULUS,
    A::PUBLIC_EXPONENT,
    A::EC_PARAMS,
    A::EC_POINT,
];
const TEMPLATES: [A; 3] = [A::WRAP_TEMPLATE, A::UNWRAP_TEMPLATE, A::DERIVE_TEMPLATE];

/// What the token says about a foreign object.
#[derive(Clone, Debug)]
pub struct ForeignRecord {
    /// Its attributes, never the value of a key. Only private and secret keys of a supported type have an
    /// algorithm.
    pub record: AttributeRecord,
    /// An attribute that cannot be copied: a template, or one that the token does not return. A copy without
    /// it might permit more than the original.
    pub unreadable: Option<A>,
}

impl Token {
    /// The objects that keyraft did not create, with their labels. Searches the whole token.
    ///
    /// # Errors
    /// The token fails.
    pub async fn list_foreign(&self) -> Result<Vec<(ForeignObject, Vec<u8>)>> {
        self.with_session(Work::Search, |inner, session| {
            let handles = {
                let _exclusive = inner.object_lock.write();
                session.find(&Template::default().flag(A::TOKEN, true))?
            };
            let mut objects = Vec::new();
            for handle in handles {
                let _shared = inner.object_lock.read();
                if let Some((_, name)) = identify(session, handle)? {
                    let label = read_optional(session, handle, A::LABEL)?.unwrap_or_default();
                    objects.push((ForeignObject { handle, name }, label));
                }
            }
            // References to objects that are not listed are removed, and a broken token may find nothing.
            let _shared = inner.object_lock.read();
            inner.run_health_check(session)?;
            Ok(objects)
        })
        .await
    }

    /// The attributes of one of them. Some tokens reveal the length of a secret only when it is wrapped, for
    /// which the SMK of `generation` is used.
    ///
    /// # Errors
    /// It was changed since it was listed, or the token fails.
    pub async fn read_foreign(&self, object: ForeignObject, generation: Generation) -> Result<ForeignRecord> {
        self.with_session(Work::Write, move |inner, session| {
            let _exclusive = inner.object_lock.write();
            let class = check_unchanged(session, object)?;
            let mut foreign = read_record(session, object.handle, class)?;
            if let (true, Some(V::Number(key_type))) =
                (class.is_resident(), foreign.record.attributes.get(&A::KEY_TYPE))
            {
                let incoming = IncomingKey::new(generation.into(), class, *key_type, &Attributes::new());
                foreign.record.algorithm = match inner.algorithm_of(session, &incoming, object.handle) {
                    Err(error) if error.cause() == TokenErrorCause::Failed => return Err(error),
                    result => result.ok(),
                };
            }
            Ok(foreign)
        })
        .await
    }

    /// Exports a copy of one of the keys as specified by `transfer`.
    ///
    /// # Errors
    /// Like [`Token::read_foreign`], or the token refuses to export the key.
    pub async fn wrap_foreign(
        &self,
        object: ForeignObject,
        transfer: TransferMode,
        algorithm: KeyAlgorithm,
        attributes: Attributes,
    ) -> Result<WrappedNewKey> {
        self.with_session(Work::Generate, move |inner, session| {
            // The original may not permit the operations that verify a new key, so a temporary copy takes its place.
            let sensitive = is_sensitive(&attributes);
            inner.check_exported(algorithm, !sensitive)?;
            let mut exclusive = inner.object_lock.write();
            let class = check_unchanged(session, object)?;
            let mut incoming = IncomingKey::new(transfer, class, algorithm.key_type(), &attributes);
            incoming.length = algorithm.secret_bytes().map(u64::from);
            let mut temporary = TempObjects::new(session);
            let copy = if sensitive {
                let (mechanism, key) = (&session.rfc5649(), temporary.add(generate_wrapping_key(session)?));
                let wrapped = session.wrap(mechanism, key, object.handle)?;
                session.unwrap(mechanism, key, &wrapped, &incoming.template())?
            } else {
                let value = key_wrap::read_value(session, object.handle, algorithm)?;
                key_wrap::create(session, incoming.template(), algorithm, &value)?
            };
            temporary.add(copy);
            if (algorithm.is_rfc8410() || algorithm.is_post_quantum())
                && let Some(public) = find_public_key(session, copy, algorithm)?
            {
                incoming.requested.insert(A::PUBLIC_KEY_INFO, V::Bytes(public.spki().to_vec()));
            }
            match inner.identify_and_wrap(session, &mut exclusive, incoming, copy)? {
                (copied, key) if copied == algorithm => Ok(key),
                _ => Err(TokenError::Differs("its size is different after wrapping and unwrapping")),
            }
        })
        .await
    }

    /// Checks that operations will find one of the keys by its name, also after a restart.
    ///
    /// # Errors
    /// No key or several keys have this name, or the token fails.
    pub async fn check_foreign_name(&self, object: ForeignObject, record: AttributeRecord) -> Result<()> {
        self.with_session(Work::Search, move |inner, _| {
            let _exclusive = inner.object_lock.write();
            inner.find_foreign(&record, &object.name.0).map(drop)
        })
        .await
    }

    /// True if two secret keys of the same length, each with the generation that wrapped it, have the same
    /// value. The values stay in the token.
    ///
    /// # Errors
    /// The token cannot import one of them.
    pub async fn is_same_secret(&self, keys: [(Generation, EnvelopeContent); 2]) -> Result<bool> {
        self.with_session(Work::Write, move |inner, worker| {
            // RFC 5649 is deterministic: equal keys give equal bytes.
            let locked = keys.each_ref().map(|(_, content)| content.locked_smk());
            if locked[0].is_some() && locked[0] == locked[1] {
                let [one, other] =
                    keys.each_ref().map(|(_, content)| content.wrapped.as_ref().map(|key| &key.bytes));
                return Ok(one == other);
            }
            let _exclusive = inner.object_lock.write();
            let session = &inner.owner_session;
            let mut temporary = TempObjects::new(session);
            let wrapping = temporary.add(generate_wrapping_key(session)?);
            let [one, other] = keys.map(|(generation, mut content)| -> Result<Vec<u8>> {
                content.record.attributes.insert(A::EXTRACTABLE, V::Bool(true));
                // A locked key cannot be wrapped, so the results of an operation are compared.
                let by_use = content.record.algorithm.filter(|_| locked != [None; 2]);
                content.record.attributes.extend(by_use.map(|key| (key_check::usage(key), V::Bool(true))));
                let material =
                    KeyMaterial::new(inner, generation, &content.record, content.wrapped.as_ref())?;
                let copy = temporary.add(material.make_copy(inner)?);
                match by_use {
                    Some(algorithm) => key_check::fingerprint(worker, copy, algorithm),
                    None => Ok(session.wrap(&session.rfc5649(), wrapping, copy)?),
                }
            });
            Ok(one? == other?)
        })
        .await
    }
}

impl TokenInner {
    /// The handle of the only foreign key with this name. The caller holds the exclusive lock.
    pub fn find_foreign(&self, record: &AttributeRecord, name: &[u8]) -> Result<Handle> {
        let mut template = Template::default().flag(A::TOKEN, true).number(A::CLASS, record.class.number());
        for attribute in [A::LABEL, A::ID].into_iter().filter(|a| !record.bytes(*a).is_empty()) {
            template = template.bytes(attribute, record.bytes(attribute));
        }
        let mut matching = Vec::new();
        for handle in self.owner_session.find(&template)? {
            if identify(&self.owner_session, handle)?.is_some_and(|(_, found)| found.0 == name) {
                matching.push(handle);
            }
        }
        match matching[..] {
            [handle] => Ok(handle),
            [] => Err(CHANGED),
            _ => Err(TokenError::Foreign("the token has several keys with this label and id: rename them")),
        }
    }
}

const CHANGED: TokenError =
    TokenError::Foreign("the object in the token was changed or removed: run 'keyraft key adopt' again");

/// The class and the name of a foreign object. None for any other, so that no request can
/// reach the SMK or a key of a group through its handle.
fn identify(session: &Session, handle: Handle) -> Result<Option<(ObjectClass, Fingerprint)>> {
    let class = match session.read_number_if_present(handle, A::CLASS)? {
        // These describe the token, and nobody has stored them.
        None | Some(CKO_HW_FEATURE | CKO_MECHANISM | CKO_PROFILE | CKO_VALIDATION) => return Ok(None),
        // Like a data object, one of an unknown class is only listed, and its value is never read.
        Some(number) => ObjectClass::of_number(number).unwrap_or(ObjectClass::Data),
    };
    let is_tagged = read_optional(session, handle, A::ID)?.is_some_and(|id| Tag::parse(&id).is_some());
    if is_tagged || session.read_flag_if_present(handle, A::TOKEN)? != Some(true) {
        return Ok(None);
    }
    let mut hash = digest::Context::new(&digest::SHA256);
    for attribute in NAME {
        let value = read_optional(session, handle, attribute)?.unwrap_or_default();
        hash.update(&(value.len() as u64).to_be_bytes());
        hash.update(&value);
    }
    let mut name = [0; 32];
    name.copy_from_slice(hash.finish().as_ref());
    Ok(Some((class, Fingerprint(name))))
}

/// Refuses a handle that refers to another object than when it was listed.
fn check_unchanged(session: &Session, object: ForeignObject) -> Result<ObjectClass> {
    let found = identify(session, object.handle)?.filter(|(_, name)| *name == object.name);
    found.map(|(class, _)| class).ok_or(CHANGED)
}

/// Reads an attribute. None if the object does not have it, or if it is empty.
fn read_optional(session: &Session, handle: Handle, attribute: A) -> Result<Option<Vec<u8>>> {
    match session.read(handle, attribute) {
        Ok(value) => Ok((!value.is_empty()).then(|| value.to_vec())),
        Err(Fault { code: CKR_ATTRIBUTE_TYPE_INVALID | CKR_ATTRIBUTE_SENSITIVE, .. }) => Ok(None),
        Err(fault) => Err(fault.into()),
    }
}

fn read_record(session: &Session, handle: Handle, class: ObjectClass) -> Result<ForeignRecord> {
    let key_type = session.read_number_if_present(handle, A::KEY_TYPE)?.unwrap_or_default();
    let is_post_quantum = KeyAlgorithm::of_type(key_type).is_some_and(KeyAlgorithm::is_post_quantum);
    // Older tokens are not asked for the attributes of PKCS#11 v3.2.
    let further: &[A] = match class {
        ObjectClass::Certificate => &[A::VALUE],
        ObjectClass::PublicKey if is_post_quantum => &[A::PARAMETER_SET, A::VALUE, A::ENCAPSULATE_TEMPLATE],
        ObjectClass::PrivateKey if is_post_quantum => &[A::PARAMETER_SET, A::DECAPSULATE_TEMPLATE],
        _ => &[],
    };
    let (mut attributes, mut unreadable) = (Attributes::new(), None);
    for attribute in
        usages_of(class, key_type).chain([&FLAGS[..], &NUMBERS, &BYTES, &TEMPLATES, further].concat())
    {
        let value = match read_optional(session, handle, attribute) {
            Ok(None) => continue,
            Ok(Some(bytes)) => typed_value(attribute, bytes),
            Err(error @ TokenError::Call { code: CKR_DEVICE_ERROR, .. }) => return Err(error),
            Err(error) if error.cause() == TokenErrorCause::Failed => return Err(error),
            Err(_) => None,
        };
        match value {
            Some(value) => attributes.extend([(attribute, value)]),
            None => unreadable = Some(attribute),
        }
    }
    // SoftHSM gives X25519 and X448 keys the type of Edwards keys.
    if let Some(V::Bytes(params)) = attributes.get(&A::EC_PARAMS)
        && let Some(curve) = KeyAlgorithm::of_ec_params(params).filter(|key| key.is_montgomery())
    {
        attributes.insert(A::KEY_TYPE, V::Number(curve.key_type()));
    }
    Ok(ForeignRecord { record: AttributeRecord { class, algorithm: None, attributes }, unreadable })
}

fn typed_value(attribute: A, bytes: Vec<u8>) -> Option<V> {
    match attribute {
        template if A::TEMPLATES.contains(&template) => None,
        flag if flag.is_usage() || FLAGS.contains(&flag) => {
            Some(V::Bool(bytes.iter().any(|byte| *byte != 0)))
        }
        number if NUMBERS.contains(&number) || number == A::PARAMETER_SET => {
            Some(V::Number(u64::from_ne_bytes(bytes.try_into().ok()?)))
        }
        _ => Some(V::Bytes(bytes)),
    }
}

/// A session key that never leaves the token.
fn generate_wrapping_key(session: &Session) -> Result<Handle> {
    let algorithm = KeyAlgorithm::Aes { bits: 256 };
    let template = template::key(algorithm, false, true, false)
        .usages(ObjectClass::SecretKey, |usage| usage == A::WRAP || usage == A::UNWRAP)
        .extend(algorithm.size_attributes());
    session.generate(&Mechanism::plain(algorithm.generator()), &template)
}

/// The public key in the token that verifies a signature of this private key.
fn find_public_key(session: &Session, private: Handle, algorithm: KeyAlgorithm) -> Result<Option<PublicKey>> {
    let template = Template::default()
        .number(A::CLASS, ObjectClass::PublicKey.number())
        .number(A::KEY_TYPE, algorithm.key_type());
    let handles = session.find(&template)?.into_iter();
    let mut keys = handles.filter_map(|handle| read_public(session, handle, algorithm).ok());
    Ok(keys.find(|public| key_check::check_private(session, private, public).is_ok()))
}
