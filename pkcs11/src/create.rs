//! Creates objects. Members create all of them, including session objects.

use crate::attribute;
use crate::module::{key, object};
use crate::object::{Object, ObjectContent};
use crate::rv::{Result, Rv, debug_log};
use crate::session::Session;
use cryptoki_sys::{
    CKR_DEVICE_ERROR, CKR_SESSION_READ_ONLY, CKR_UNWRAPPING_KEY_HANDLE_INVALID, CKR_WRAPPED_KEY_LEN_RANGE,
};
use keyraft_client::domain::{AttributeType as A, Attributes, Mechanism};
use keyraft_client::limits;
use keyraft_client::protocol::{CreateMethod, CreatedObject, KeyRef, Persistence, SlotAnswer, SlotRequest};
use std::io::Write;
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
    let request =
        |change, keys| SlotRequest::Create { change, keep: persistence, by: Box::new(method(keys)) };
    match session.slot.change_with_keys(keys, request)? {
        SlotAnswer::Created(created) => {
            created.into_iter().map(|created| store_created(session, created)).collect()
        }
        _ => Err(Rv(CKR_DEVICE_ERROR)),
    }
}

/// PKCS#11 has no warnings, so those of a process's first object that has any go to standard error. Later ones
/// need KEYRAFT_DEBUG, because an application may create many such keys.
fn print_warnings(warnings: &[String]) {
    static WAS_PRINTED: AtomicBool = AtomicBool::new(false);
    if warnings.is_empty() || WAS_PRINTED.swap(true, Ordering::Relaxed) {
        return warnings.iter().for_each(|warning| debug_log(warning));
    }
    // The object exists, so the call must succeed even if standard error cannot be written.
    let _ = writeln!(
        std::io::stderr(),
        "keyraft-pkcs11: warning: {}. This is printed only once: 'keyraft coverage' shows all such objects",
        warnings.join("; ")
    );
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

/// C_GenerateKey.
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
    match create_at_member(session, persistence, &[], method)?.as_slice() {
        [public, private] => Ok((*public, *private)),
        _ => Err(Rv(CKR_DEVICE_ERROR)),
    }
}

/// C_CreateObject.
pub(crate) fn create_object(session: &Session, template: &Attributes) -> Result<u64> {
    let persistence = persistence(session, template, false)?;
    single_handle(&create_at_member(session, persistence, &[], |_| CreateMethod::Create {
        template: template.clone(),
    })?)
}

/// C_CopyObject.
pub(crate) fn copy_object(session: &Session, handle: u64, template: &Attributes) -> Result<u64> {
    let original = object(session, handle)?;
    let record = session.slot.record(&original)?;
    let persistence = persistence(session, template, record.flag(A::TOKEN))?;
    let method =
        |mut keys: Vec<KeyRef>| CreateMethod::Copy { of: keys.remove(0), template: template.clone() };
    single_handle(&create_at_member(session, persistence, &[&original], method)?)
}

/// C_UnwrapKey.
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

/// C_DeriveKey.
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
