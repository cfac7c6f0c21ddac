//! Creates objects. Members create all of them, including session objects.

use crate::attribute;
use crate::module::{key, object};
use crate::operation::precheck;
use crate::output::{Output, OutputBuffer};
use crate::rv::{Result, Rv, debug_log, print_unasked};
use crate::session::Session;
use crate::slot::object::{Object, ObjectContent};
use cryptoki_sys::{
    CK_INVALID_HANDLE, CKF_DECAPSULATE, CKF_ENCAPSULATE, CKR_DEVICE_ERROR, CKR_KEY_TYPE_INCONSISTENT,
    CKR_SESSION_READ_ONLY, CKR_TEMPLATE_INCONSISTENT, CKR_UNWRAPPING_KEY_HANDLE_INVALID,
    CKR_USER_NOT_LOGGED_IN, CKR_WRAPPED_KEY_LEN_RANGE,
};
use keyraft_client::domain::{AttributeType as A, Attributes, KeyAlgorithm, Mechanism, ObjectClass};
use keyraft_client::limits;
use keyraft_client::protocol::{CreateMethod, CreatedObject, KeyRef, Persistence, SlotRequest};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether a new object is a token object, according to its template or the default.
fn persistence(session: &Session, template: &Attributes, default: bool) -> Result<Persistence> {
    if !attribute::flag(template, A::TOKEN).unwrap_or(default) {
        return Ok(Persistence::Session);
    }
    if session.read_write { Ok(Persistence::Replicated) } else { Err(Rv(CKR_SESSION_READ_ONLY)) }
}

/// Creates objects at a member, and returns their handles.
fn create_at_member(
    session: &Session,
    persistence: Persistence,
    keys: &[&Object],
    method: impl Fn(Vec<KeyRef>) -> CreateMethod,
) -> Result<Vec<u64>> {
    let created = request_objects(session, persistence, keys, method)?;
    created.into_iter().map(|created| store_created(session, created)).collect()
}

/// The same, but returns the member's answer. Session objects are not stored yet.
fn request_objects(
    session: &Session,
    persistence: Persistence,
    keys: &[&Object],
    method: impl Fn(Vec<KeyRef>) -> CreateMethod,
) -> Result<Vec<CreatedObject>> {
    let request =
        |change, keys| SlotRequest::Create { change, keep: persistence, by: Box::new(method(keys)) };
    Ok(session.slot.change_with_keys(keys, request)?.created()?)
}

/// PKCS#11 has no warnings, so those of a process's first object that has any go to standard error. Later ones
/// need KEYRAFT_DEBUG, because an application may create many such keys.
fn print_warnings(warnings: &[String]) {
    static WAS_PRINTED: AtomicBool = AtomicBool::new(false);
    if warnings.is_empty() || WAS_PRINTED.swap(true, Ordering::Relaxed) {
        return warnings.iter().for_each(|warning| debug_log(warning));
    }
    print_unasked(&format_args!(
        "warning: {}. This is printed only once: 'keyraft coverage' shows all such objects",
        keyraft_client::escape::line(&warnings.join("; "))
    ));
}

fn store_created(session: &Session, created: CreatedObject) -> Result<u64> {
    print_warnings(&created.warnings);
    match created.key {
        KeyRef::Object(id) => Ok(id.0),
        KeyRef::Session { name, sealed: Some(sealed) } => {
            let record = created.record.ok_or(Rv(CKR_DEVICE_ERROR))?;
            Ok(session.add_object(ObjectContent { record: Arc::new(record), name, sealed: *sealed }))
        }
        KeyRef::Session { sealed: None, .. } => Err(Rv(CKR_DEVICE_ERROR)),
    }
}

fn single_handle(handles: &[u64]) -> Result<u64> {
    handles.first().copied().ok_or(Rv(CKR_DEVICE_ERROR))
}

pub(crate) fn generate_key(session: &Session, mechanism: &Mechanism, template: &Attributes) -> Result<u64> {
    let persistence = persistence(session, template, false)?;
    let method = |_| CreateMethod::Generate { mechanism: mechanism.clone(), template: template.clone() };
    single_handle(&create_at_member(session, persistence, &[], method)?)
}

/// C_GenerateKeyPair. Returns the handles of the public and the private key.
pub(crate) fn generate_pair(
    session: &Session,
    mechanism: &Mechanism,
    public: &Attributes,
    private: &Attributes,
) -> Result<(u64, u64)> {
    // Both keys are stored in the same way, which the private key's template determines.
    let persistence = persistence(session, private, false)?;
    let method = |_| CreateMethod::GeneratePair {
        mechanism: mechanism.clone(),
        public: public.clone(),
        private: private.clone(),
    };
    let is_mixed = attribute::flag(public, A::TOKEN) == Some(false) && persistence != Persistence::Session;
    let created = create_at_member(session, persistence, &[], method).map_err(|rv| match rv {
        // Tokens refuse such a pair for its templates, whether or not the caller is logged in.
        Rv(CKR_USER_NOT_LOGGED_IN) if is_mixed => Rv(CKR_TEMPLATE_INCONSISTENT),
        rv => rv,
    });
    match created?.as_slice() {
        [public, private] => Ok((*public, *private)),
        _ => Err(Rv(CKR_DEVICE_ERROR)),
    }
}

pub(crate) fn create_object(session: &Session, template: &Attributes) -> Result<u64> {
    let persistence = persistence(session, template, false)?;
    single_handle(&create_at_member(session, persistence, &[], |_| CreateMethod::Create {
        template: template.clone(),
    })?)
}

pub(crate) fn copy_object(session: &Session, handle: u64, template: &Attributes) -> Result<u64> {
    let original = object(session, handle)?;
    let record = session.slot.record(&original)?;
    let persistence = persistence(session, template, record.flag(A::TOKEN))?;
    let method =
        |mut keys: Vec<KeyRef>| CreateMethod::Copy { of: keys.remove(0), template: template.clone() };
    let copy = single_handle(&create_at_member(session, persistence, &[&original], method)?)?;
    object(session, copy)?.record_copy_of(&original);
    Ok(copy)
}

pub(crate) fn unwrap_key(
    session: &Session,
    mechanism: &Mechanism,
    unwrapping: u64,
    wrapped: &[u8],
    template: &Attributes,
) -> Result<u64> {
    if wrapped.is_empty() || wrapped.len() > limits::WRAPPED_KEY_MAX_BYTES {
        return Err(Rv(CKR_WRAPPED_KEY_LEN_RANGE));
    }
    let unwrapping = key(session, unwrapping).map_err(|_| Rv(CKR_UNWRAPPING_KEY_HANDLE_INVALID))?;
    let persistence = persistence(session, template, false)?;
    let method = |mut keys: Vec<KeyRef>| CreateMethod::Unwrap {
        mechanism: mechanism.clone(),
        unwrapping: keys.remove(0),
        wrapped: wrapped.to_vec(),
        template: template.clone(),
    };
    single_handle(&create_at_member(session, persistence, &[&unwrapping], method)?)
}

pub(crate) fn derive_key(
    session: &Session,
    mechanism: &Mechanism,
    base: u64,
    template: &Attributes,
) -> Result<u64> {
    let base = key(session, base)?;
    let persistence = persistence(session, template, false)?;
    let method = |mut keys: Vec<KeyRef>| CreateMethod::Derive {
        mechanism: mechanism.clone(),
        base: keys.remove(0),
        template: template.clone(),
    };
    single_handle(&create_at_member(session, persistence, &[&base], method)?)
}

/// C_EncapsulateKey. Returns the ciphertext and the handle of the new key. If the buffer is missing or too short,
/// no key is created, and the handle is CK_INVALID_HANDLE.
pub(crate) fn encapsulate_key(
    session: &Session,
    mechanism: &Mechanism,
    public: u64,
    template: &Attributes,
    buffer: OutputBuffer,
) -> Result<(Output, u64)> {
    let slot = &session.slot;
    let public = key(session, public)?;
    precheck::offered_mechanism(slot, mechanism, CKF_ENCAPSULATE)?;
    let record = precheck::usable_key(slot, &public, ObjectClass::PublicKey, A::ENCAPSULATE, mechanism)?;
    let set = record.algorithm.and_then(KeyAlgorithm::parameter_set).ok_or(Rv(CKR_KEY_TYPE_INCONSISTENT))?;
    if let Some(length) = buffer.length_answer(set.output_bytes) {
        return Ok((length, CK_INVALID_HANDLE));
    }
    let persistence = persistence(session, template, false)?;
    let method = |mut keys: Vec<KeyRef>| CreateMethod::Encapsulate {
        mechanism: mechanism.clone(),
        public: keys.remove(0),
        template: template.clone(),
    };
    let created =
        request_objects(session, persistence, &[&public], method)?.pop().ok_or(Rv(CKR_DEVICE_ERROR))?;
    // There is no record if another application has already deleted the new key.
    let ciphertext = match created.record.as_ref().map(|record| record.bytes(A::CIPHERTEXT)) {
        Some(ciphertext) if ciphertext.len() == set.output_bytes => ciphertext.to_vec(),
        _ => return Err(Rv(CKR_DEVICE_ERROR)),
    };
    Ok((Output::Bytes(ciphertext.into()), store_created(session, created)?))
}

pub(crate) fn decapsulate_key(
    session: &Session,
    mechanism: &Mechanism,
    private: u64,
    template: &Attributes,
    ciphertext: &[u8],
) -> Result<u64> {
    if ciphertext.len() > limits::WRAPPED_KEY_MAX_BYTES {
        return Err(Rv(CKR_WRAPPED_KEY_LEN_RANGE));
    }
    let private = key(session, private)?;
    precheck::offered_mechanism(&session.slot, mechanism, CKF_DECAPSULATE)?;
    let persistence = persistence(session, template, false)?;
    let method = |mut keys: Vec<KeyRef>| CreateMethod::Decapsulate {
        mechanism: mechanism.clone(),
        private: keys.remove(0),
        ciphertext: ciphertext.to_vec(),
        template: template.clone(),
    };
    single_handle(&create_at_member(session, persistence, &[&private], method)?)
}
