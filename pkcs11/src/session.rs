//! Sessions with their operations. An operation is removed from its session while a member executes it, so
//! that no lock is held during a call.

use crate::mechanism::hash::Hasher;
use crate::operation::multipart::MultipartMessage;
use crate::operation::{KeyedOperation, OperationKind};
use crate::rv::{Result, Rv};
use crate::slot::Slot;
use crate::slot::object::{Object, ObjectContent};
use cryptoki_sys::{
    CK_STATE, CKR_OPERATION_ACTIVE, CKR_OPERATION_NOT_INITIALIZED, CKR_STATE_UNSAVEABLE,
    CKS_RO_PUBLIC_SESSION, CKS_RO_USER_FUNCTIONS, CKS_RW_PUBLIC_SESSION, CKS_RW_SO_FUNCTIONS,
    CKS_RW_USER_FUNCTIONS,
};
use keyraft_client::clock::Clock;
use keyraft_client::domain::{AttributeRecord, Attributes, ObjectId};
use keyraft_client::limits;
use keyraft_client::protocol::Role;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

pub(crate) struct Session {
    /// CK_SESSION_HANDLE
    pub handle: u64,
    pub slot: Arc<Slot>,
    /// Opened with CKF_RW_SESSION.
    pub read_write: bool,
    closed: AtomicBool,
    operations: Mutex<ActiveOperations>,
}

/// The active operations. A digest, signature or verification can be combined with an encryption or
/// decryption, which the dual functions require. Two operations of the same category exclude each other.
#[derive(Default)]
struct ActiveOperations {
    search: Option<Search>,
    hash: Option<HashOperation>,
    cipher: Option<KeyedOperation>,
    /// Message-based operations (PKCS#11 v3.0), one of each kind.
    message_operations: Vec<Arc<KeyedOperation>>,
    /// Messages that consist of several parts.
    multipart_messages: Vec<MultipartMessage>,
}

pub(crate) struct Search {
    /// Handles that were found and not returned yet.
    pub found: VecDeque<u64>,
    /// The template for requesting more results.
    pub template: Attributes,
    /// The last found object, if there are further results.
    pub continue_after: Option<ObjectId>,
    /// Its start.
    pub started: Instant,
    /// The last found objects of the group, ascending.
    pub page: Vec<ObjectId>,
}

impl Search {
    /// The objects after this one, which will probably be read next.
    fn next(&self, object: ObjectId) -> Vec<ObjectId> {
        let next = self.page.partition_point(|id| *id <= object);
        self.page[next..].iter().take(limits::READ_AHEAD_MAX - 1).copied().collect()
    }
}

/// An operation of the first category.
pub(crate) enum HashOperation {
    /// C_DigestInit
    Digest(Hasher),
    /// C_SignInit, C_VerifyInit, C_VerifySignatureInit, and the functions with recovery.
    Keyed(KeyedOperation),
}

/// The category of an operation. A session can have one active operation of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperationCategory {
    /// Digest, sign, verify.
    Hash,
    /// Encrypt, decrypt.
    Cipher,
}

impl Session {
    pub fn new(handle: u64, slot: Arc<Slot>, read_write: bool) -> Self {
        Self { handle, slot, read_write, closed: AtomicBool::new(false), operations: Mutex::default() }
    }

    /// Marks the session as closed. Results of a call in progress are discarded.
    pub fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Adds a session object, and returns its handle. If the session was closed in the meantime, the object
    /// is deleted immediately.
    pub fn add_object(&self, content: ObjectContent) -> u64 {
        let handle = self.slot.session_objects.insert(self.handle, content);
        if self.is_closed() {
            self.slot.session_objects.remove_of_session(self.handle);
        }
        handle
    }

    /// CK_STATE, which depends on the application's login.
    pub fn state(&self) -> CK_STATE {
        match (self.slot.role(), self.read_write) {
            (None, false) => CKS_RO_PUBLIC_SESSION,
            (None, true) => CKS_RW_PUBLIC_SESSION,
            (Some(Role::User), false) => CKS_RO_USER_FUNCTIONS,
            (Some(Role::User), true) => CKS_RW_USER_FUNCTIONS,
            (Some(Role::SecurityOfficer), _) => CKS_RW_SO_FUNCTIONS,
        }
    }

    /// An error if an operation of this category is active.
    pub fn check_inactive(&self, category: OperationCategory) -> Result<()> {
        let operations = self.operations.lock();
        let is_free = match category {
            OperationCategory::Hash => operations.hash.is_none(),
            OperationCategory::Cipher => operations.cipher.is_none(),
        };
        if is_free { Ok(()) } else { Err(Rv(CKR_OPERATION_ACTIVE)) }
    }

    pub fn cancel(&self, category: OperationCategory) {
        let mut operations = self.operations.lock();
        match category {
            OperationCategory::Hash => operations.hash = None,
            OperationCategory::Cipher => operations.cipher = None,
        }
    }

    /// Stores a new operation, or returns one after a call.
    pub fn put(&self, category: OperationCategory, operation: KeyedOperation) {
        let mut operations = self.operations.lock();
        match category {
            OperationCategory::Hash => operations.hash = Some(HashOperation::Keyed(operation)),
            OperationCategory::Cipher => operations.cipher = Some(operation),
        }
    }

    /// Removes the active operation, if it is of the expected kind.
    pub fn take(
        &self,
        category: OperationCategory,
        is_expected: impl Fn(&KeyedOperation) -> bool,
    ) -> Result<KeyedOperation> {
        let mut operations = self.operations.lock();
        let taken = match category {
            OperationCategory::Hash => match operations.hash.take() {
                Some(HashOperation::Keyed(operation)) if is_expected(&operation) => Some(operation),
                other => {
                    operations.hash = other;
                    None
                }
            },
            OperationCategory::Cipher => match operations.cipher.take() {
                Some(operation) if is_expected(&operation) => Some(operation),
                other => {
                    operations.cipher = other;
                    None
                }
            },
        };
        taken.ok_or(Rv(CKR_OPERATION_NOT_INITIALIZED))
    }

    /// Stores a new digest, or returns one.
    pub fn put_digest(&self, hasher: Hasher) {
        self.operations.lock().hash = Some(HashOperation::Digest(hasher));
    }

    pub fn take_digest(&self) -> Result<Hasher> {
        let mut operations = self.operations.lock();
        match operations.hash.take() {
            Some(HashOperation::Digest(hasher)) => Ok(hasher),
            other => {
                operations.hash = other;
                Err(Rv(CKR_OPERATION_NOT_INITIALIZED))
            }
        }
    }

    pub fn cancel_digest(&self) {
        drop(self.take_digest());
    }

    /// The active digest, if there is no other operation. The state of other operations cannot be saved.
    pub fn saveable_digest(&self) -> Result<Hasher> {
        let operations = self.operations.lock();
        match (&operations.hash, &operations.cipher) {
            (Some(HashOperation::Digest(hasher)), None) => Ok(hasher.clone()),
            (None, None) => Err(Rv(CKR_OPERATION_NOT_INITIALIZED)),
            _ => Err(Rv(CKR_STATE_UNSAVEABLE)),
        }
    }

    /// Starts a message-based operation. An error if there is another one of its kind.
    pub fn begin_message_operation(&self, operation: KeyedOperation) -> Result<()> {
        let mut operations = self.operations.lock();
        if operations.message_operations.iter().any(|other| other.kind == operation.kind) {
            return Err(Rv(CKR_OPERATION_ACTIVE));
        }
        operations.message_operations.push(Arc::new(operation));
        Ok(())
    }

    pub fn message_operation(&self, kind: OperationKind) -> Result<Arc<KeyedOperation>> {
        let operations = self.operations.lock();
        let found = operations.message_operations.iter().find(|operation| operation.kind == kind).cloned();
        found.ok_or(Rv(CKR_OPERATION_NOT_INITIALIZED))
    }

    pub fn end_message_operation(&self, kind: OperationKind) -> Result<()> {
        self.message_operation(kind)?;
        let mut operations = self.operations.lock();
        operations.message_operations.retain(|operation| operation.kind != kind);
        operations.multipart_messages.retain(|message| message.kind != kind);
        Ok(())
    }

    /// Starts a message that consists of several parts.
    pub fn put_multipart(&self, message: MultipartMessage) -> Result<()> {
        let mut operations = self.operations.lock();
        if operations.multipart_messages.iter().any(|other| other.kind == message.kind) {
            return Err(Rv(CKR_OPERATION_ACTIVE));
        }
        operations.multipart_messages.push(message);
        Ok(())
    }

    /// Removes the collected parts of a message.
    pub fn take_multipart(&self, kind: OperationKind) -> Result<MultipartMessage> {
        let mut operations = self.operations.lock();
        let at = operations.multipart_messages.iter().position(|message| message.kind == kind);
        at.map(|at| operations.multipart_messages.swap_remove(at)).ok_or(Rv(CKR_OPERATION_NOT_INITIALIZED))
    }

    /// Records the context-specific login for the active operations (CKA_ALWAYS_AUTHENTICATE).
    pub fn authenticate(&self) -> Result<()> {
        let mut guard = self.operations.lock();
        let operations = &mut *guard;
        let hash = match &mut operations.hash {
            Some(HashOperation::Keyed(operation)) => Some(operation),
            _ => None,
        };
        let mut found = false;
        for operation in hash.into_iter().chain(operations.cipher.as_mut()) {
            operation.authenticated = true;
            found = true;
        }
        for operation in &mut operations.message_operations {
            let mut authenticated = KeyedOperation::clone(operation);
            authenticated.authenticated = true;
            *operation = Arc::new(authenticated);
            found = true;
        }
        if found { Ok(()) } else { Err(Rv(CKR_OPERATION_NOT_INITIALIZED)) }
    }

    pub fn begin_search(&self, search: Search) {
        self.operations.lock().search = Some(search);
    }

    pub fn is_searching(&self) -> bool {
        self.operations.lock().search.is_some()
    }

    /// The attributes of an object. During a search, a single call to a member also returns those of the next
    /// objects, because applications read them one after another.
    pub fn record(&self, object: &Object) -> Result<Arc<AttributeRecord>> {
        let Object::Replicated(id) = *object else { return self.slot.record(object) };
        let search = self.operations.lock().search.as_ref().map(|search| (search.started, search.next(id)));
        let Some((started, next)) = search else { return self.slot.read(id) };
        if let Some(record) = self.slot.attribute_cache.get_recent(id, started, Clock.now()) {
            return Ok(record);
        }
        self.slot.read_ahead(id, next)
    }

    pub fn take_search(&self) -> Result<Search> {
        self.operations.lock().search.take().ok_or(Rv(CKR_OPERATION_NOT_INITIALIZED))
    }
}
