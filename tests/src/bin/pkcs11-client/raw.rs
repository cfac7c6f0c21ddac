//! The functions of the module with their return values. Together with the files in `raw/` the only ones of
//! this program with `unsafe`.

#![allow(unsafe_code, reason = "the C interface of the module, and fork")]

use cryptoki_sys::*;
use std::ffi::{CStr, c_void};
use std::ptr::{NonNull, null_mut};

/// A return value other than CKR_OK, and the function that returned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallError {
    /// The number.
    pub code: CK_RV,
    /// The function.
    pub by: &'static str,
}

/// The result of a call.
pub type CallResult<T> = Result<T, CallError>;

/// The variants in which programs call C_Initialize.
#[derive(Clone, Copy, Debug)]
pub enum InitializeVariant {
    /// Without arguments: pkcs11-tool, OpenSSH, python-pkcs11.
    Null,
    /// CKF_OS_LOCKING_OK: Java, the OpenSSL engine, the cryptoki crate.
    Locking,
    /// With the additional flag that the module must not create threads: GnuTLS, NSS.
    LockingWithoutThreads,
    /// Three of the four mutex functions.
    ThreeMutexFunctions,
    /// An invalid pReserved.
    Reserved,
}

/// An invalid pointer.
fn invalid_pointer() -> *mut c_void {
    std::ptr::without_provenance_mut(1)
}

unsafe extern "C" fn no_mutex(_: *mut c_void) -> CK_RV {
    CKR_OK
}

unsafe extern "C" fn no_new_mutex(_: *mut *mut c_void) -> CK_RV {
    CKR_OK
}

/// A loaded module.
pub struct Module {
    functions: NonNull<CK_FUNCTION_LIST>,
    // Never unloaded, because its functions are used until the end of the process.
    library: std::mem::ManuallyDrop<libloading::Library>,
}

// SAFETY: any thread may call the functions of a module that was initialised with CKF_OS_LOCKING_OK, as in
// `initialize`. The list never changes.
unsafe impl Send for Module {}
// SAFETY: as above.
unsafe impl Sync for Module {}

unsafe extern "C" {
    fn fork() -> i32;
    fn waitpid(pid: i32, status: *mut i32, options: i32) -> i32;
    fn _exit(code: i32) -> !;
    fn clearenv() -> i32;
    fn close(descriptor: i32) -> i32;
    fn setuid(user: u32) -> i32;
}

macro_rules! call {
    ($module:expr, $name:ident ( $($argument:expr),* )) => {{
        // SAFETY: the list belongs to a library that is never unloaded. Every pointer argument refers to a
        // local variable with the given length.
        let code = unsafe {
            match $module.functions.as_ref().$name {
                Some(function) => function($($argument),*),
                None => CKR_FUNCTION_NOT_SUPPORTED,
            }
        };
        if code == CKR_OK { Ok(()) } else { Err(CallError { code, by: stringify!($name) }) }
    }};
}

/// Calls a function by its exported name instead of the function list.
macro_rules! named {
    ($module:expr, $name:ident ( $($argument:expr => $kind:ty),* )) => {{
        let missing = CallError { code: CKR_FUNCTION_NOT_SUPPORTED, by: stringify!($name) };
        // SAFETY: PKCS#11 defines this type for the function. Every pointer argument refers to a local
        // variable.
        let code = unsafe {
            let function: libloading::Symbol<'_, unsafe extern "C" fn($($kind),*) -> CK_RV> = $module
                .library
                .get(concat!(stringify!($name), "\0").as_bytes())
                .map_err(|_| missing)?;
            function($($argument),*)
        };
        if code == CKR_OK { Ok(()) } else { Err(CallError { code, by: stringify!($name) }) }
    }};
}

fn len(bytes: &[u8]) -> CK_ULONG {
    bytes.len() as CK_ULONG
}

fn text(kind: CK_ATTRIBUTE_TYPE, bytes: &[u8]) -> CK_ATTRIBUTE {
    CK_ATTRIBUTE { type_: kind, pValue: bytes.as_ptr().cast_mut().cast::<c_void>(), ulValueLen: len(bytes) }
}

/// Calls a function that writes to a buffer or to NULL. Returns its code, and the length that it reports.
fn call_with_buffer(
    buffer: Option<&mut [u8]>,
    call: impl FnOnce(*mut u8, *mut CK_ULONG) -> CallResult<()>,
) -> (CK_RV, CK_ULONG) {
    let (pointer, mut length) = buffer.map_or((null_mut(), 0), |buffer| (buffer.as_mut_ptr(), len(buffer)));
    (call(pointer, &raw mut length).err().map_or(CKR_OK, |error| error.code), length)
}

const fn plain(mechanism: CK_MECHANISM_TYPE) -> CK_MECHANISM {
    CK_MECHANISM { mechanism, pParameter: null_mut(), ulParameterLen: 0 }
}

mod bad_arguments; // calls with NULL pointers
mod parameters; // mechanisms with any parameter
mod templates; // arbitrary templates
mod version_3_2; // the functions and parameters of PKCS#11 3.2

pub use bad_arguments::BAD_CALLS;
pub use parameters::{Hkdf, OperationKind, Parameter};
pub use templates::{AttributeTemplate, Value};

impl Module {
    /// Loads the module without initialising it.
    pub fn load(path: &str) -> Result<Self, String> {
        // SAFETY: the tested library, whose constructors may run.
        let library = unsafe { libloading::Library::new(path) }.map_err(|error| error.to_string())?;
        type GetList = unsafe extern "C" fn(*mut *mut CK_FUNCTION_LIST) -> CK_RV;
        let mut list = null_mut();
        // SAFETY: PKCS#11 defines this type for the function.
        let code = unsafe {
            let get: libloading::Symbol<'_, GetList> =
                library.get(b"C_GetFunctionList\0").map_err(|error| error.to_string())?;
            get(&raw mut list)
        };
        let functions = NonNull::new(list).filter(|_| code == CKR_OK).ok_or("no list of functions")?;
        Ok(Self { functions, library: std::mem::ManuallyDrop::new(library) })
    }

    /// C_Initialize with CKF_OS_LOCKING_OK.
    pub fn initialize(&self) -> CallResult<()> {
        self.initialize_as(InitializeVariant::Locking)
    }

    /// C_Initialize.
    pub fn initialize_as(&self, variant: InitializeVariant) -> CallResult<()> {
        let mut arguments = CK_C_INITIALIZE_ARGS::default();
        match variant {
            InitializeVariant::Null => return call!(self, C_Initialize(null_mut())),
            InitializeVariant::Locking => arguments.flags = CKF_OS_LOCKING_OK,
            InitializeVariant::LockingWithoutThreads => {
                arguments.flags = CKF_OS_LOCKING_OK | CKF_LIBRARY_CANT_CREATE_OS_THREADS;
            }
            InitializeVariant::ThreeMutexFunctions => {
                arguments.flags = CKF_OS_LOCKING_OK;
                arguments.CreateMutex = Some(no_new_mutex);
                arguments.DestroyMutex = Some(no_mutex);
                arguments.LockMutex = Some(no_mutex);
            }
            InitializeVariant::Reserved => {
                arguments.flags = CKF_OS_LOCKING_OK;
                arguments.pReserved = invalid_pointer();
            }
        }
        call!(self, C_Initialize((&raw mut arguments).cast()))
    }

    /// C_Finalize.
    pub fn finalize(&self) -> CallResult<()> {
        call!(self, C_Finalize(null_mut()))
    }

    /// C_Finalize with an invalid argument.
    pub fn finalize_with_argument(&self) -> CallResult<()> {
        call!(self, C_Finalize(invalid_pointer()))
    }

    /// C_GetInfo with NULL.
    pub fn info_into_null(&self) -> CallResult<()> {
        call!(self, C_GetInfo(null_mut()))
    }

    /// C_GetInterface. Returns the version of the function list.
    pub fn interface(
        &self,
        name: Option<&CStr>,
        version: Option<(u8, u8)>,
        flags: CK_FLAGS,
    ) -> CallResult<(u8, u8)> {
        type Get = unsafe extern "C" fn(
            *mut CK_UTF8CHAR,
            *mut CK_VERSION,
            *mut *mut CK_INTERFACE,
            CK_FLAGS,
        ) -> CK_RV;
        const BY: &str = "C_GetInterface";
        let missing = CallError { code: CKR_FUNCTION_NOT_SUPPORTED, by: BY };
        let mut version = version.map(|(major, minor)| CK_VERSION { major, minor });
        let version = version.as_mut().map_or(null_mut(), std::ptr::from_mut);
        let name = name.map_or(null_mut(), |name| name.as_ptr().cast_mut().cast());
        let mut interface: *mut CK_INTERFACE = null_mut();
        // SAFETY: PKCS#11 3.0 defines this type for the function. Name and version exist until the end of
        // this call.
        let code = unsafe {
            let get: libloading::Symbol<'_, Get> =
                self.library.get(b"C_GetInterface\0").map_err(|_| missing)?;
            get(name, version, &raw mut interface, flags)
        };
        if code != CKR_OK {
            return Err(CallError { code, by: BY });
        }
        let interface = NonNull::new(interface).ok_or(missing)?;
        // SAFETY: the module's interface and its list always exist. Every list begins with its version.
        let version = unsafe { interface.as_ref().pFunctionList.cast::<CK_VERSION>().read() };
        Ok((version.major, version.minor))
    }

    /// C_GetSlotList with a list of this length. Returns the number of slots.
    pub fn slots_into(&self, capacity: usize) -> (CK_RV, CK_ULONG) {
        let (mut slots, mut count) = (vec![0; capacity.max(1)], capacity as CK_ULONG);
        let code = call!(self, C_GetSlotList(CK_TRUE, slots.as_mut_ptr(), &raw mut count));
        (code.err().map_or(CKR_OK, |error| error.code), count)
    }

    /// C_OpenSession with these flags.
    pub fn open_with(&self, slot: CK_SLOT_ID, flags: CK_FLAGS) -> CallResult<CK_SESSION_HANDLE> {
        let mut session = 0;
        call!(self, C_OpenSession(slot, flags, null_mut(), None, &raw mut session))?;
        Ok(session)
    }

    /// C_GenerateKey: AES-256 with CKA_VALUE_LEN only.
    pub fn aes_without_attributes(&self, session: CK_SESSION_HANDLE) -> CallResult<CK_OBJECT_HANDLE> {
        self.generate(session, CKM_AES_KEY_GEN, &[(CKA_VALUE_LEN, Value::Number(32))])
    }

    /// C_SignInit: CKM_ECDSA.
    pub fn sign_init(&self, session: CK_SESSION_HANDLE, key: CK_OBJECT_HANDLE) -> CallResult<()> {
        let mut mechanism = plain(CKM_ECDSA);
        call!(self, C_SignInit(session, &raw mut mechanism, key))
    }

    /// C_Sign of 32 bytes with a buffer or NULL. Also returns the length.
    pub fn sign_into(&self, session: CK_SESSION_HANDLE, buffer: Option<&mut [u8]>) -> (CK_RV, CK_ULONG) {
        let mut data = [7_u8; 32];
        call_with_buffer(buffer, |pointer, length| {
            call!(self, C_Sign(session, data.as_mut_ptr(), 32, pointer, length))
        })
    }

    /// C_EncryptInit: AES-CBC-PAD.
    pub fn encrypt_init(&self, session: CK_SESSION_HANDLE, key: CK_OBJECT_HANDLE) -> CallResult<()> {
        let mut iv = [3_u8; 16];
        let mut mechanism = CK_MECHANISM {
            mechanism: CKM_AES_CBC_PAD,
            pParameter: iv.as_mut_ptr().cast(),
            ulParameterLen: 16,
        };
        call!(self, C_EncryptInit(session, &raw mut mechanism, key))
    }

    /// C_Encrypt or C_EncryptUpdate of 20 bytes with a buffer or NULL. Also returns the length.
    pub fn encrypt_into(
        &self,
        session: CK_SESSION_HANDLE,
        part: bool,
        buffer: Option<&mut [u8]>,
    ) -> (CK_RV, CK_ULONG) {
        let mut data = [9_u8; 20];
        call_with_buffer(buffer, |pointer, length| {
            if part {
                call!(self, C_EncryptUpdate(session, data.as_mut_ptr(), 20, pointer, length))
            } else {
                call!(self, C_Encrypt(session, data.as_mut_ptr(), 20, pointer, length))
            }
        })
    }

    /// C_EncryptUpdate of 20 bytes. Returns the output.
    pub fn encrypt_part(&self, session: CK_SESSION_HANDLE) -> CallResult<Vec<u8>> {
        let (mut data, mut sealed, mut length) = ([9_u8; 20], vec![0; 64], 64);
        call!(self, C_EncryptUpdate(session, data.as_mut_ptr(), 20, sealed.as_mut_ptr(), &raw mut length))?;
        sealed.truncate(length as usize);
        Ok(sealed)
    }

    /// C_EncryptFinal. Returns the output.
    pub fn encrypt_final(&self, session: CK_SESSION_HANDLE) -> CallResult<Vec<u8>> {
        let (mut sealed, mut length) = (vec![0; 64], 64);
        call!(self, C_EncryptFinal(session, sealed.as_mut_ptr(), &raw mut length))?;
        sealed.truncate(length as usize);
        Ok(sealed)
    }

    /// C_DigestInit: SHA-256.
    pub fn digest_init(&self, session: CK_SESSION_HANDLE) -> CallResult<()> {
        let mut mechanism = plain(CKM_SHA256);
        call!(self, C_DigestInit(session, &raw mut mechanism))
    }

    /// C_Digest of 20 bytes with a buffer or NULL. Also returns the length.
    pub fn digest_into(&self, session: CK_SESSION_HANDLE, buffer: Option<&mut [u8]>) -> (CK_RV, CK_ULONG) {
        let mut data = [9_u8; 20];
        call_with_buffer(buffer, |pointer, length| {
            call!(self, C_Digest(session, data.as_mut_ptr(), 20, pointer, length))
        })
    }

    /// C_GetAttributeValue with a buffer of this length for each attribute. Returns the lengths and the
    /// output.
    pub fn attributes(
        &self,
        session: CK_SESSION_HANDLE,
        object: CK_OBJECT_HANDLE,
        attributes: &[(CK_ATTRIBUTE_TYPE, usize)],
    ) -> (CK_RV, Vec<(CK_ULONG, Vec<u8>)>) {
        let mut buffers: Vec<Vec<u8>> = attributes.iter().map(|(_, length)| vec![0xee; *length]).collect();
        let mut template: Vec<CK_ATTRIBUTE> = attributes
            .iter()
            .zip(&mut buffers)
            .map(|((kind, _), buffer)| CK_ATTRIBUTE {
                type_: *kind,
                pValue: buffer.as_mut_ptr().cast(),
                ulValueLen: len(buffer),
            })
            .collect();
        let count = template.len() as CK_ULONG;
        let code = call!(self, C_GetAttributeValue(session, object, template.as_mut_ptr(), count));
        let lengths = template.iter().map(|attribute| attribute.ulValueLen);
        (code.err().map_or(CKR_OK, |error| error.code), lengths.zip(buffers).collect())
    }

    /// C_GetFunctionStatus.
    pub fn function_status(&self, session: CK_SESSION_HANDLE) -> CallResult<()> {
        call!(self, C_GetFunctionStatus(session))
    }

    /// C_CancelFunction.
    pub fn cancel_function(&self, session: CK_SESSION_HANDLE) -> CallResult<()> {
        call!(self, C_CancelFunction(session))
    }

    /// C_SeedRandom.
    pub fn seed(&self, session: CK_SESSION_HANDLE) -> CallResult<()> {
        let mut seed = [1_u8; 8];
        call!(self, C_SeedRandom(session, seed.as_mut_ptr(), 8))
    }

    /// The slots with a token, by C_GetSlotList.
    pub fn slots(&self) -> CallResult<Vec<CK_SLOT_ID>> {
        let mut count = 0;
        call!(self, C_GetSlotList(CK_TRUE, null_mut(), &raw mut count))?;
        let mut slots = vec![0; count as usize];
        call!(self, C_GetSlotList(CK_TRUE, slots.as_mut_ptr(), &raw mut count))?;
        slots.truncate(count as usize);
        Ok(slots)
    }

    /// C_GetTokenInfo.
    pub fn token(&self, slot: CK_SLOT_ID) -> CallResult<CK_TOKEN_INFO> {
        let mut info = CK_TOKEN_INFO::default();
        call!(self, C_GetTokenInfo(slot, &raw mut info))?;
        Ok(info)
    }

    /// C_OpenSession.
    pub fn open(&self, slot: CK_SLOT_ID, read_write: bool) -> CallResult<CK_SESSION_HANDLE> {
        self.open_with(slot, CKF_SERIAL_SESSION | if read_write { CKF_RW_SESSION } else { 0 })
    }

    /// C_CloseSession.
    pub fn close(&self, session: CK_SESSION_HANDLE) -> CallResult<()> {
        call!(self, C_CloseSession(session))
    }

    /// C_GetSessionInfo: the state.
    pub fn state(&self, session: CK_SESSION_HANDLE) -> CallResult<CK_STATE> {
        let mut info = CK_SESSION_INFO::default();
        call!(self, C_GetSessionInfo(session, &raw mut info))?;
        Ok(info.state)
    }

    /// C_Login.
    pub fn login(&self, session: CK_SESSION_HANDLE, role: CK_USER_TYPE, pin: &str) -> CallResult<()> {
        call!(self, C_Login(session, role, pin.as_ptr().cast_mut(), len(pin.as_bytes())))
    }

    /// C_InitPIN.
    pub fn init_pin(&self, session: CK_SESSION_HANDLE, pin: &str) -> CallResult<()> {
        call!(self, C_InitPIN(session, pin.as_ptr().cast_mut(), len(pin.as_bytes())))
    }

    /// C_Logout.
    pub fn logout(&self, session: CK_SESSION_HANDLE) -> CallResult<()> {
        call!(self, C_Logout(session))
    }

    /// C_GenerateKey: AES-256.
    pub fn aes(&self, session: CK_SESSION_HANDLE, stored: bool, label: &str) -> CallResult<CK_OBJECT_HANDLE> {
        let template = [
            (CKA_TOKEN, Value::Flag(stored)),
            (CKA_ENCRYPT, Value::Flag(true)),
            (CKA_DECRYPT, Value::Flag(true)),
            (CKA_VALUE_LEN, Value::Number(32)),
            (CKA_LABEL, Value::Bytes(label.as_bytes())),
        ];
        self.generate(session, CKM_AES_KEY_GEN, &template)
    }

    /// C_GenerateKeyPair: P-256. Returns the private key.
    pub fn ec(&self, session: CK_SESSION_HANDLE, stored: bool, label: &str) -> CallResult<CK_OBJECT_HANDLE> {
        let (token, label) = ((CKA_TOKEN, Value::Flag(stored)), (CKA_LABEL, Value::Bytes(label.as_bytes())));
        let [public, private] =
            [CKA_VERIFY, CKA_SIGN].map(|usage| [token, (usage, Value::Flag(true)), label]);
        Ok(self.ec_pair(session, &public, &private)?.1)
    }

    /// C_SignInit and C_Sign: CKM_ECDSA of 32 bytes. Returns the length of the signature.
    pub fn sign(&self, session: CK_SESSION_HANDLE, key: CK_OBJECT_HANDLE) -> CallResult<CK_ULONG> {
        let (mut mechanism, mut data) = (plain(CKM_ECDSA), [7_u8; 32]);
        call!(self, C_SignInit(session, &raw mut mechanism, key))?;
        let mut signature = [0_u8; 128];
        let mut length = len(&signature);
        call!(self, C_Sign(session, data.as_mut_ptr(), 32, signature.as_mut_ptr(), &raw mut length))?;
        Ok(length)
    }

    /// C_EncryptInit and C_Encrypt: AES-ECB of 16 zeros, which distinguishes keys.
    pub fn encrypt_zeros(&self, session: CK_SESSION_HANDLE, key: CK_OBJECT_HANDLE) -> CallResult<[u8; 16]> {
        let (mut mechanism, mut data) = (plain(CKM_AES_ECB), [0_u8; 16]);
        call!(self, C_EncryptInit(session, &raw mut mechanism, key))?;
        let (mut sealed, mut length) = ([0_u8; 16], 16);
        call!(self, C_Encrypt(session, data.as_mut_ptr(), 16, sealed.as_mut_ptr(), &raw mut length))?;
        Ok(sealed)
    }

    /// C_FindObjects by label, up to 64.
    pub fn find(&self, session: CK_SESSION_HANDLE, label: &str) -> CallResult<Vec<CK_OBJECT_HANDLE>> {
        let mut template = [text(CKA_LABEL, label.as_bytes())];
        call!(self, C_FindObjectsInit(session, template.as_mut_ptr(), 1))?;
        let (mut found, mut count) = (vec![0; 64], 0);
        let outcome = call!(self, C_FindObjects(session, found.as_mut_ptr(), 64, &raw mut count));
        call!(self, C_FindObjectsFinal(session))?;
        outcome?;
        found.truncate(count as usize);
        Ok(found)
    }

    /// C_DestroyObject.
    pub fn destroy(&self, session: CK_SESSION_HANDLE, object: CK_OBJECT_HANDLE) -> CallResult<()> {
        call!(self, C_DestroyObject(session, object))
    }
}

/// Clears the environment, and drops root privileges if this process has them. For a forked child.
pub fn become_other_user() {
    const NOBODY: u32 = 65_534;
    // SAFETY: the child has a single thread. If the process is not root, the user does not change.
    unsafe {
        clearenv();
        setuid(NOBODY);
    }
}

/// Closes all file descriptors except the standard ones, like a daemon. For a forked child.
pub fn close_descriptors() {
    for descriptor in 3..1024 {
        // SAFETY: this child does not use any file of its parent.
        unsafe { close(descriptor) };
    }
}

/// Forks. The child executes `work`, and exits with its result. The parent waits, and returns it, or None if
/// the child was killed or could not be started.
pub fn in_child(work: impl FnOnce() -> u8) -> Option<u8> {
    // SAFETY: this program has a single thread when it forks.
    let pid = unsafe { fork() };
    if pid == 0 {
        let code = work();
        // SAFETY: exits without running the exit handlers of the parent.
        unsafe { _exit(code.into()) }
    }
    let mut status = 0;
    // SAFETY: `status` is a local variable.
    let waited = unsafe { waitpid(pid, &raw mut status, 0) };
    let exited = status & 0x7f == 0;
    (pid > 0 && waited == pid && exited).then_some(((status >> 8) & 0xff) as u8)
}
