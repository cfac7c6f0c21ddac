//! The functions of the module in safe Rust, after the C pointers were converted.

pub(crate) mod create;
pub(crate) mod digest; // hashes in the application's process
pub(crate) mod info; // the structures of C_GetInfo and similar functions
pub(crate) mod initialization; // C_Initialize and forks
pub(crate) mod message; // message-based operations
pub(crate) mod search; // searches for objects // creates objects

use crate::attribute::{self, Unreadable};
use crate::config::Config;
use crate::operation::{KeyedOperation, OperationKind, ReturnIv};
use crate::output::{Output, OutputBuffer};
use crate::rv::{Result, Rv};
use crate::session::{OperationCategory, Session};
use crate::slot::Slot;
use crate::slot::group_slots::{GroupSlots, SlotMemories};
use crate::slot::object::{Object, ObjectContent};
use cryptoki_sys::{
    CKF_ASYNC_SESSION, CKF_DIGEST, CKF_DONT_BLOCK, CKF_FIND_OBJECTS, CKF_RW_SESSION, CKF_SERIAL_SESSION,
    CKR_ATTRIBUTE_TYPE_INVALID, CKR_DEVICE_ERROR, CKR_FUNCTION_NOT_SUPPORTED, CKR_NO_EVENT,
    CKR_OBJECT_HANDLE_INVALID, CKR_OPERATION_NOT_INITIALIZED, CKR_RANDOM_NO_RNG,
    CKR_SESSION_ASYNC_NOT_SUPPORTED, CKR_SESSION_CLOSED, CKR_SESSION_COUNT, CKR_SESSION_EXISTS,
    CKR_SESSION_HANDLE_INVALID, CKR_SESSION_PARALLEL_NOT_SUPPORTED, CKR_SESSION_READ_ONLY,
    CKR_SESSION_READ_ONLY_EXISTS, CKR_SESSION_READ_WRITE_SO_EXISTS, CKR_SLOT_ID_INVALID,
    CKR_USER_NOT_LOGGED_IN, CKR_USER_TYPE_INVALID, CKU_CONTEXT_SPECIFIC, CKU_SO, CKU_USER,
};
use keyraft_client::domain::{
    AttributeType as A, AttributeValue as V, Attributes, GENERATED_IV_BYTES, Mechanism, Parameters,
};
use keyraft_client::health::CallClass;
use keyraft_client::limits;
use keyraft_client::protocol::{CreatedObject, KeyRef, Role, SecretBytes, SlotRequest};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use zeroize::Zeroizing;

/// Open sessions of one application.
const SESSIONS_MAX: usize = 65_536;

/// The last session handle. It is not reset by C_Finalize: a library that still uses an old handle must not
/// access a new session.
static LAST_SESSION: AtomicU64 = AtomicU64::new(0);

pub(crate) struct Module {
    groups: Vec<GroupSlots>,
    sessions: RwLock<BTreeMap<u64, Arc<Session>>>,
}

impl Module {
    pub fn new(config: &Config) -> Self {
        Self { groups: GroupSlots::of_config(config), sessions: RwLock::default() }
    }

    /// Takes over the state of the groups and objects from the module of a forked process's parent.
    pub fn inherit(&self, parent: &Self) {
        self.groups.iter().zip(&parent.groups).for_each(|(group, parent)| group.inherit(parent));
    }

    /// What this process, or the parent of a forked one, has learned about each slot.
    pub fn memories(&self, is_forked: bool) -> SlotMemories {
        self.groups.iter().flat_map(|group| group.memories(is_forked)).collect()
    }

    /// Continues with the memories of an earlier module.
    pub fn inherit_memories(&self, memories: &SlotMemories) {
        self.groups.iter().for_each(|group| group.inherit_memories(memories));
    }

    /// Removes the logins and idle connections that a forked child has inherited.
    pub fn release_inherited(&self) {
        self.groups.iter().for_each(GroupSlots::release_inherited);
    }

    /// The ids of all slots, or only of those with a present token. A call for their count looks for changed grants.
    pub fn slots(&self, with_token: bool, is_count: bool) -> Vec<u64> {
        // Without threads the groups are asked in turn, so they share one timeout.
        let deadline = keyraft_client::clock::Clock.now() + crate::slot::FIRST_INFO_TIMEOUT;
        let mut slots: Vec<_> = self.groups.iter().flat_map(|group| group.list(is_count, deadline)).collect();
        // Some programs select by position, which a new partition must not change for the configured slots.
        slots.sort_by_key(|slot| (!slot.name.partition().is_default(), slot.member_slot.is_some()));
        slots.iter().filter(|slot| !with_token || slot.is_present()).map(|slot| slot.id).collect()
    }

    /// C_WaitForSlotEvent: a slot whose token was inserted or removed since the last call. Only the tokens of
    /// single members are reported. A call that blocks is not supported.
    pub fn slot_event(&self, flags: u64) -> Result<u64> {
        if flags & CKF_DONT_BLOCK == 0 {
            return Err(Rv(CKR_FUNCTION_NOT_SUPPORTED));
        }
        let changed =
            self.groups.iter().flat_map(|group| &group.members).find(|slot| slot.presence_changed());
        changed.map(|slot| slot.id).ok_or(Rv(CKR_NO_EVENT))
    }

    pub fn slot(&self, id: u64) -> Result<Arc<Slot>> {
        self.groups.iter().find_map(|group| group.get(id)).ok_or(Rv(CKR_SLOT_ID_INVALID))
    }

    pub fn session(&self, handle: u64) -> Result<Arc<Session>> {
        self.sessions.read().get(&handle).cloned().ok_or(Rv(CKR_SESSION_HANDLE_INVALID))
    }

    /// The numbers of sessions of a slot: all, and read-write.
    pub fn session_counts(&self, slot: u64) -> (u64, u64) {
        let sessions = self.sessions.read();
        let of_slot = sessions.values().filter(|session| session.slot.id == slot);
        of_slot.fold((0, 0), |(all, rw), session| (all + 1, rw + u64::from(session.read_write)))
    }

    pub fn open_session(&self, slot: u64, flags: u64) -> Result<u64> {
        let slot = self.slot(slot)?;
        if flags & CKF_SERIAL_SESSION == 0 {
            return Err(Rv(CKR_SESSION_PARALLEL_NOT_SUPPORTED));
        }
        if flags & CKF_ASYNC_SESSION != 0 {
            return Err(Rv(CKR_SESSION_ASYNC_NOT_SUPPORTED));
        }
        let read_write = flags & CKF_RW_SESSION != 0;
        slot.check_present()?;
        if !read_write && slot.role() == Some(Role::SecurityOfficer) {
            return Err(Rv(CKR_SESSION_READ_WRITE_SO_EXISTS));
        }
        let mut sessions = self.sessions.write();
        if sessions.len() >= SESSIONS_MAX {
            return Err(Rv(CKR_SESSION_COUNT));
        }
        let handle = LAST_SESSION.fetch_add(1, Ordering::Relaxed) + 1;
        sessions.insert(handle, Arc::new(Session::new(handle, slot, read_write)));
        Ok(handle)
    }

    /// C_CloseSession. Closing the last session logs the application out.
    pub fn close_session(&self, handle: u64) -> Result<()> {
        let closed = self.sessions.write().remove(&handle).ok_or(Rv(CKR_SESSION_HANDLE_INVALID))?;
        closed.close();
        closed.slot.session_objects.remove_of_session(handle);
        self.logout_without_sessions(&closed.slot);
        Ok(())
    }

    pub fn close_all(&self, slot: u64) -> Result<()> {
        let slot = self.slot(slot)?;
        // They are dropped without the lock, because that may call a member.
        let closed: Vec<_> =
            self.sessions.write().extract_if(.., |_, session| session.slot.id == slot.id).collect();
        for (handle, session) in closed {
            session.close();
            slot.session_objects.remove_of_session(handle);
        }
        slot.clear_login();
        Ok(())
    }

    fn logout_without_sessions(&self, slot: &Slot) {
        if self.session_counts(slot.id).0 == 0 {
            slot.clear_login();
        }
    }

    pub fn login(&self, session: u64, user: u64, pin: Option<&[u8]>) -> Result<()> {
        let session = self.session(session)?;
        let pin: &[u8] = match pin {
            Some(pin) => pin,
            None if user != CKU_SO && session.slot.may_log_in_without_pin() => &[],
            None => return Err(Rv(cryptoki_sys::CKR_ARGUMENTS_BAD)),
        };
        let role = match user {
            CKU_USER => Role::User,
            CKU_SO => Role::SecurityOfficer,
            CKU_CONTEXT_SPECIFIC => {
                session.slot.verify_pin(pin).map_err(Rv::in_session)?;
                return session.authenticate();
            }
            _ => return Err(Rv(CKR_USER_TYPE_INVALID)),
        };
        let (all, read_write) = self.session_counts(session.slot.id);
        if role == Role::SecurityOfficer && read_write < all {
            return Err(Rv(CKR_SESSION_READ_ONLY_EXISTS));
        }
        session.slot.login(role, pin).map_err(Rv::in_session)?;
        // The last session may have been closed during the login.
        if session.is_closed() {
            self.logout_without_sessions(&session.slot);
            return Err(Rv(CKR_SESSION_CLOSED));
        }
        Ok(())
    }

    pub fn init_token(&self, slot: u64, pin: &[u8]) -> Result<()> {
        let slot = self.slot(slot)?;
        if self.session_counts(slot.id).0 > 0 {
            return Err(Rv(CKR_SESSION_EXISTS));
        }
        let pin = secret(pin);
        slot.change(|change| SlotRequest::InitToken { change, pin: pin.clone() }).map(|_| ())
    }
}

fn secret(bytes: &[u8]) -> SecretBytes {
    SecretBytes(Zeroizing::new(bytes.to_vec()))
}

pub(crate) fn object(session: &Session, handle: u64) -> Result<Object> {
    session.slot.session_objects.get(handle).ok_or(Rv(CKR_OBJECT_HANDLE_INVALID))
}

pub(crate) fn key(session: &Session, handle: u64) -> Result<Object> {
    object(session, handle).map_err(Rv::as_key_handle_error)
}

pub(crate) fn init_pin(session: &Session, pin: &[u8]) -> Result<()> {
    if session.slot.role() != Some(Role::SecurityOfficer) {
        return Err(Rv(CKR_USER_NOT_LOGGED_IN));
    }
    let pin = secret(pin);
    session.slot.change(|change| SlotRequest::InitPin { change, pin: pin.clone() })?;
    session.slot.client.record_new_pin(Role::User, &pin.0, None);
    Ok(())
}

pub(crate) fn set_pin(session: &Session, old: &[u8], new: &[u8]) -> Result<()> {
    if !session.read_write {
        return Err(Rv(CKR_SESSION_READ_ONLY));
    }
    session.slot.set_pin(&secret(old), &secret(new))
}

pub(crate) fn wrap_key(
    session: &Session,
    mechanism: &Mechanism,
    wrapping: u64,
    key_handle: u64,
    buffer: OutputBuffer,
) -> Result<Output> {
    let wrapping = key(session, wrapping).map_err(|_| Rv(cryptoki_sys::CKR_WRAPPING_KEY_HANDLE_INVALID))?;
    let wrapped = key(session, key_handle)?;
    let request = |mut keys: Vec<KeyRef>| SlotRequest::Wrap {
        mechanism: mechanism.clone(),
        wrapping: keys.remove(0),
        key: keys.remove(0),
    };
    let output =
        session.slot.request_with_keys(CallClass::Heavy, &[&wrapping, &wrapped], request)?.output()?;
    Ok(Output::fit(output.into_inner(), buffer).unwrap_or_else(|(output, _)| output))
}

pub(crate) fn destroy_object(session: &Session, handle: u64) -> Result<()> {
    match object(session, handle)? {
        Object::Session(object) => {
            if !object.content().record.flag(A::DESTROYABLE) {
                return Err(Rv(cryptoki_sys::CKR_ACTION_PROHIBITED));
            }
            session.slot.session_objects.remove(handle);
            Ok(())
        }
        Object::Replicated(object) => {
            if !session.read_write {
                return Err(Rv(CKR_SESSION_READ_ONLY));
            }
            session.slot.attribute_cache.remove(object);
            let destroyed = session.slot.change(|change| SlotRequest::Destroy { change, object });
            destroyed.map(|_| ()).map_err(|rv| invalid_handle_first(session, &Object::Replicated(object), rv))
        }
    }
}

/// Members refuse a change without a login before they look for its object. Other tokens name an invalid handle first.
fn invalid_handle_first(session: &Session, object: &Object, refusal: Rv) -> Rv {
    let invalid = Rv(CKR_OBJECT_HANDLE_INVALID);
    let is_unknown =
        refusal == Rv(CKR_USER_NOT_LOGGED_IN) && session.slot.record(object).is_err_and(|rv| rv == invalid);
    if is_unknown { invalid } else { refusal }
}

/// The results of C_GetAttributeValue, one per attribute.
pub(crate) fn read_attributes(
    session: &Session,
    handle: u64,
    attributes: &[A],
) -> Result<Vec<std::result::Result<V, Unreadable>>> {
    let record = session.record(&object(session, handle)?)?;
    Ok(attributes.iter().map(|attribute| attribute::read(&record, *attribute)).collect())
}

/// C_GetObjectSize: the total length of all readable attributes.
pub(crate) fn object_size(session: &Session, handle: u64) -> Result<u64> {
    let record = session.record(&object(session, handle)?)?;
    Ok(record.attributes.values().map(|value| attribute::bytes(value).len() as u64).sum())
}

pub(crate) fn set_attributes(session: &Session, handle: u64, attributes: &Attributes) -> Result<()> {
    let object = object(session, handle)?;
    match &object {
        Object::Replicated(id) => {
            if !session.read_write {
                return Err(Rv(CKR_SESSION_READ_ONLY));
            }
            session.slot.attribute_cache.remove(*id);
        }
        Object::Session(_) => {}
    }
    let request = |change, mut keys: Vec<KeyRef>| SlotRequest::SetAttributes {
        change,
        key: keys.remove(0),
        attributes: attributes.clone(),
    };
    let answer = session
        .slot
        .change_with_keys(&[&object], request)
        .map_err(|rv| invalid_handle_first(session, &object, rv))?;
    if let (Ok(created), Object::Session(session_object)) = (answer.created(), &object)
        && let Some(CreatedObject {
            key: KeyRef::Session { name, sealed: Some(sealed) },
            record: Some(record),
            ..
        }) = created.into_iter().next()
    {
        session_object.replace(ObjectContent { record: Arc::new(record), name, sealed: *sealed });
    }
    Ok(())
}

pub(crate) fn operation_category(kind: OperationKind) -> OperationCategory {
    match kind {
        OperationKind::Encrypt | OperationKind::Decrypt => OperationCategory::Cipher,
        OperationKind::Sign
        | OperationKind::SignRecover
        | OperationKind::Verify
        | OperationKind::VerifySignature
        | OperationKind::VerifyRecover => OperationCategory::Hash,
    }
}

/// C_SignInit and the similar functions. In PKCS#11 v3.0, a NULL mechanism cancels the operation. A
/// simultaneous operation of another kind continues.
pub(crate) fn begin(
    session: &Session,
    kind: OperationKind,
    mechanism: Option<Mechanism>,
    key_handle: u64,
) -> Result<()> {
    let Some(mechanism) = mechanism else { return cancel(session, kind) };
    session.check_inactive(operation_category(kind))?;
    let key = key(session, key_handle)?;
    session.put(operation_category(kind), KeyedOperation::begin(&session.slot, kind, key, mechanism)?);
    Ok(())
}

/// C_EncryptInit. A zeroed IV comes with the way to replace it.
pub(crate) fn begin_encryption(
    session: &Session,
    (mut mechanism, return_iv): (Option<Mechanism>, Option<ReturnIv>),
    key: u64,
) -> Result<()> {
    let kind = OperationKind::Encrypt;
    let (Some(return_iv), Some(Mechanism { parameters: Parameters::Gcm { iv, .. }, .. })) =
        (return_iv.filter(|_| session.slot.generate_ivs), &mut mechanism)
    else {
        return begin(session, kind, mechanism, key);
    };
    // A token that generates IVs replaces this one when it encrypts.
    let mut random = [0; GENERATED_IV_BYTES];
    getrandom::fill(&mut random).map_err(|_| Rv(CKR_RANDOM_NO_RNG))?;
    *iv = random.to_vec();
    begin(session, kind, mechanism, key)?;
    run_step(session, kind, Result::is_ok, |operation| operation.return_iv.insert(return_iv)(&random))
}

/// C_VerifySignatureInit. No operation is started if the signature is refused.
pub(crate) fn begin_verify_signature(
    session: &Session,
    mechanism: Option<Mechanism>,
    key_handle: u64,
    signature: &[u8],
) -> Result<()> {
    let kind = OperationKind::VerifySignature;
    let Some(mechanism) = mechanism else { return cancel(session, kind) };
    begin(session, kind, Some(mechanism), key_handle)?;
    run_step(session, kind, Result::is_ok, |operation| operation.keep_signature(signature))
}

/// Executes a step of the current operation. The operation stays active if `continues` returns true for the
/// result of the step, and ends otherwise.
pub(crate) fn run_step<T>(
    session: &Session,
    kind: OperationKind,
    continues: impl Fn(&Result<T>) -> bool,
    step: impl FnOnce(&mut KeyedOperation) -> Result<T>,
) -> Result<T> {
    let mut operation = session.take(operation_category(kind), |operation| operation.kind == kind)?;
    let result = step(&mut operation);
    if continues(&result) {
        session.put(operation_category(kind), operation);
    }
    result
}

/// Cancels the operation of a kind, if there is one.
pub(crate) fn cancel(session: &Session, kind: OperationKind) -> Result<()> {
    match session.take(operation_category(kind), |operation| operation.kind == kind) {
        Ok(_) | Err(Rv(CKR_OPERATION_NOT_INITIALIZED)) => Ok(()),
        Err(rv) => Err(rv),
    }
}

/// C_SessionCancel: cancels the operations in `flags`. Flags of operations that are not active are ignored.
pub(crate) fn cancel_all(session: &Session, flags: u64) -> Result<()> {
    let is_selected = |flag| flags & flag != 0;
    OperationKind::ALL
        .into_iter()
        .filter(|kind| is_selected(kind.flag()))
        .try_for_each(|kind| cancel(session, kind))?;
    if is_selected(CKF_DIGEST) {
        session.cancel_digest();
    }
    for kind in OperationKind::ALL {
        if kind.message_flag().is_some_and(is_selected) && session.message_operation(kind).is_ok() {
            session.end_message_operation(kind)?;
        }
    }
    if is_selected(CKF_FIND_OBJECTS) && session.is_searching() {
        crate::module::search::find_final(session)?;
    }
    Ok(())
}

fn is_length_answer(result: &Result<Output>) -> bool {
    matches!(result, Ok(Output::Length(_) | Output::TooSmall(_)))
}

/// C_Sign and the similar functions: the complete operation with one piece of data.
pub(crate) fn single(
    session: &Session,
    kind: OperationKind,
    data: &[u8],
    buffer: OutputBuffer,
) -> Result<Output> {
    run_step(session, kind, is_length_answer, |operation| operation.single(&session.slot, data, buffer))
}

/// C_Verify (with a signature) and C_VerifySignature (without one).
pub(crate) fn verify(
    session: &Session,
    kind: OperationKind,
    data: &[u8],
    signature: Option<&[u8]>,
) -> Result<()> {
    run_step(session, kind, |_| false, |operation| operation.verify(&session.slot, data, signature))
}

/// C_SignUpdate, C_VerifyUpdate and C_VerifySignatureUpdate.
pub(crate) fn update(session: &Session, kind: OperationKind, part: &[u8]) -> Result<()> {
    run_step(session, kind, Result::is_ok, |operation| operation.update(&session.slot, part, 0).map(|_| ()))
}

/// C_EncryptUpdate and C_DecryptUpdate.
pub(crate) fn update_cipher(
    session: &Session,
    kind: OperationKind,
    part: &[u8],
    buffer: OutputBuffer,
) -> Result<Output> {
    run_step(session, kind, Result::is_ok, |operation| operation.update_cipher(&session.slot, part, buffer))
}

/// C_DigestEncryptUpdate and the similar functions. `work` adds the plaintext to the second operation, unless
/// only the length was returned.
pub(crate) fn update_dual(
    session: &Session,
    kind: OperationKind,
    part: &[u8],
    buffer: OutputBuffer,
    work: impl FnOnce(&[u8]) -> Result<()>,
) -> Result<Output> {
    let output = update_cipher(session, kind, part, buffer)?;
    if let Output::Bytes(bytes) = &output {
        work(if kind == OperationKind::Encrypt { part } else { bytes })?;
    }
    Ok(output)
}

/// C_SignFinal and the similar functions.
pub(crate) fn finish(session: &Session, kind: OperationKind, buffer: OutputBuffer) -> Result<Output> {
    run_step(session, kind, is_length_answer, |operation| operation.finish(&session.slot, buffer))
}

/// C_VerifyFinal (with a signature) and C_VerifySignatureFinal (without one).
pub(crate) fn finish_verify(session: &Session, kind: OperationKind, signature: Option<&[u8]>) -> Result<()> {
    run_step(session, kind, |_| false, |operation| operation.finish_verify(&session.slot, signature))
}

pub(crate) fn random(session: &Session, bytes: usize) -> Result<Zeroizing<Vec<u8>>> {
    // The requested length must not cause a huge allocation, so the buffer grows with the received bytes. The
    // reallocated data is not secret yet.
    let mut all = Zeroizing::new(Vec::with_capacity(bytes.min(limits::RANDOM_MAX_BYTES)));
    while all.len() < bytes {
        let next = (bytes - all.len()).min(limits::RANDOM_MAX_BYTES);
        let request = SlotRequest::Random { bytes: u32::try_from(next).unwrap_or(u32::MAX) };
        match session.slot.request(request, CallClass::Quick)?.output()? {
            output if output.0.len() == next => all.extend_from_slice(&output.0),
            _ => return Err(Rv(CKR_DEVICE_ERROR)),
        }
    }
    Ok(all)
}

/// Limits the number of attributes in one C_GetAttributeValue.
pub(crate) fn check_count(count: usize) -> Result<()> {
    if count <= limits::ATTRIBUTES_MAX { Ok(()) } else { Err(Rv(CKR_ATTRIBUTE_TYPE_INVALID)) }
}
