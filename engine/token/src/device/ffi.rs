//! The interface to PKCS#11 libraries. The rest of the crate uses sessions, handles, templates and errors.
//!
//! The calls are sound because a library is never unloaded, and every pointer refers to a buffer that outlives its call
//! and comes with that buffer's length. A length that the library returns is never used to read beyond a buffer. The
//! library is assumed to write within these bounds. Buffers for plaintext and attributes are wiped when they are
//! dropped.

#![allow(unsafe_code, reason = "the calls of PKCS#11 libraries")]

use super::raw::{RawMechanism, RawTemplate, length};
use super::template::Template;
pub(crate) use crate::checks::finding::TokenInfo;
use crate::error::{CallResult, Fault};
use cryptoki_sys::{
    CK_ATTRIBUTE, CK_C_INITIALIZE_ARGS, CK_FUNCTION_LIST, CK_FUNCTION_LIST_3_2, CK_INFO, CK_INTERFACE,
    CK_MECHANISM_INFO, CK_TOKEN_INFO, CK_ULONG, CK_VERSION, CKF_OS_LOCKING_OK, CKF_RW_SESSION,
    CKF_SERIAL_SESSION, CKR_BUFFER_TOO_SMALL, CKR_FUNCTION_NOT_SUPPORTED, CKR_MECHANISM_INVALID, CKU_SO,
    CKU_USER,
};
use keyraft_core::domain::{AttributeType, Mechanism, MechanismInfo};
use std::ffi::CString;
use std::path::Path;
use std::ptr::{NonNull, null_mut};
use zeroize::Zeroizing;

/// Maximum that an operation adds to its input: an RSA-4096 block, a GCM tag, padding, an ML-KEM ciphertext.
const OUTPUT_OVERHEAD_BYTES: usize = 4096;
/// Maximum length of an attribute's value.
const ATTRIBUTE_MAX_BYTES: usize = 8192;
/// Maximum length of CKA_EC_POINT. P-521 needs 136 bytes.
const POINT_MAX_BYTES: usize = 512;
const DIGEST_MAX_BYTES: usize = 64;
/// Handles that are requested by one C_FindObjects.
const FIND_BATCH: usize = 512;

/// Starts the embedded token's OpenSSL without its configuration file. False if that fails. It must not free its state
/// at the exit of the process, because the token's threads may still run then.
#[cfg(feature = "embedded")]
pub(crate) fn init_openssl() -> bool {
    const NO_LOAD_CONFIG: u64 = 0x80;
    const NO_ATEXIT: u64 = 0x8_0000;
    // SAFETY: takes no pointer, and may be called at any time by any thread.
    unsafe { openssl_sys::OPENSSL_init_crypto(NO_LOAD_CONFIG | NO_ATEXIT, std::ptr::null()) == 1 }
}

/// An object handle as assigned by the token.
pub(crate) type Handle = u64;

/// A loaded and initialised PKCS#11 library. It is never unloaded, because calling C_Finalize during other
/// calls crashes some libraries.
pub(crate) struct Module {
    list: NonNull<CK_FUNCTION_LIST>,
    /// Only for the functions that `list` does not have.
    list_3_2: Option<NonNull<CK_FUNCTION_LIST_3_2>>,
    _library: Option<libloading::Library>,
}

// SAFETY: the function list does not change after C_GetFunctionList. The library was initialised with
// CKF_OS_LOCKING_OK, so any thread may call it.
unsafe impl Send for Module {}
// SAFETY: as above.
unsafe impl Sync for Module {}

/// Calls a function of the first list, or of the specified one. The error is a [`Fault`] with the name of the
/// function.
macro_rules! call {
    ($module:expr, $name:ident ( $($argument:expr),* $(,)? )) => {
        call!(in Some($module.list), $name($($argument),*))
    };
    (in $list:expr, $name:ident ( $($argument:expr),* $(,)? )) => {{
        // SAFETY: the list was returned by a library that is never unloaded.
        let function = $list.and_then(|list| unsafe { list.as_ref() }.$name);
        match function {
            None => Err(Fault { call: stringify!($name), code: CKR_FUNCTION_NOT_SUPPORTED }),
            Some(function) => {
                // SAFETY: each pointer argument refers to a live local value or buffer, and each length is
                // that of its buffer. PKCS#11 functions do not keep pointers after they return.
                match unsafe { function($($argument),*) } {
                    0 => Ok(()),
                    code => Err(Fault { call: stringify!($name), code }),
                }
            }
        }
    }};
}

// After the macro, which they use.
mod operations; // single-part and multi-part operations

impl Module {
    /// Loads a vendor's library, not initialised yet. The error describes the problem.
    pub fn load(path: &Path) -> Result<Self, String> {
        // SAFETY: loading runs the library's constructors. The operator has configured this file as the
        // token's library.
        let library = unsafe { libloading::Library::new(path) }.map_err(|error| error.to_string())?;
        type GetFunctionList = unsafe extern "C" fn(*mut *mut CK_FUNCTION_LIST) -> CK_ULONG;
        // SAFETY: C_GetFunctionList has this type in every PKCS#11 version.
        let get = unsafe { library.get::<GetFunctionList>(b"C_GetFunctionList\0") }
            .map_err(|error| format!("it is no PKCS#11 library: {error}"))?;
        let mut list = null_mut();
        // SAFETY: `list` is a local variable.
        let code = unsafe { get(&raw mut list) };
        let list = NonNull::new(list).filter(|_| code == 0);
        let list = list.ok_or_else(|| format!("C_GetFunctionList returned {code:#x}"))?;
        type GetInterface =
            unsafe extern "C" fn(*mut u8, *mut CK_VERSION, *mut *mut CK_INTERFACE, CK_ULONG) -> CK_ULONG;
        // SAFETY: C_GetInterface has this type since PKCS#11 3.0.
        let get = unsafe { library.get::<GetInterface>(b"C_GetInterface\0") }.ok();
        // SAFETY: the arguments are those that `list_3_2` passes.
        let list_3_2 =
            get.and_then(|get| list_3_2(|name, version, found| unsafe { get(name, version, found, 0) }));
        Ok(Self { list, list_3_2, _library: Some(library) })
    }

    /// The embedded kryoptic, not initialised yet.
    #[cfg(feature = "embedded")]
    pub fn embedded() -> Result<Self, String> {
        if !init_openssl() {
            return Err("its OpenSSL does not initialise".to_string());
        }
        let mut list = null_mut();
        let code = kryoptic_lib::fns::general::fn_get_function_list(&raw mut list);
        // The PKCS#11 standard defines the layout of the list, and both crates generate it from the same
        // header.
        let list = NonNull::new(list.cast::<CK_FUNCTION_LIST>()).filter(|_| code == 0);
        let list = list.ok_or_else(|| format!("C_GetFunctionList returned {code:#x}"))?;
        let list_3_2 = list_3_2(|name, version, found| {
            kryoptic_lib::fns::general::fn_get_interface(name, version.cast(), found.cast(), 0)
        });
        Ok(Self { list, list_3_2, _library: None })
    }

    /// C_Initialize with OS locking. `reserved` is a string for libraries that accept one.
    pub fn initialize(&self, reserved: Option<&str>) -> CallResult<()> {
        let reserved = reserved.map(|text| CString::new(text).unwrap_or_default());
        let args = CK_C_INITIALIZE_ARGS {
            CreateMutex: None,
            DestroyMutex: None,
            LockMutex: None,
            UnlockMutex: None,
            flags: CKF_OS_LOCKING_OK,
            pReserved: reserved.as_ref().map_or(null_mut(), |text| text.as_ptr().cast_mut().cast()),
        };
        // NSS has one more pointer at the end of the structure, and requires it to be null.
        let mut args = [args, CK_C_INITIALIZE_ARGS::default()];
        call!(self, C_Initialize((&raw mut args).cast()))
    }

    /// C_Finalize. No other call may be in progress.
    pub fn finalize(&self) -> CallResult<()> {
        call!(self, C_Finalize(null_mut()))
    }

    /// The versions in CK_INFO.
    pub fn version(&self) -> CallResult<String> {
        let mut info = CK_INFO::default();
        call!(self, C_GetInfo(&raw mut info))?;
        let CK_INFO { libraryVersion: own, cryptokiVersion: api, .. } = info;
        Ok(format!("version {}.{}, PKCS#11 {}.{}", own.major, own.minor, api.major, api.minor))
    }

    /// The slots that contain a token.
    pub fn slots(&self) -> CallResult<Vec<u64>> {
        let mut count = 0;
        call!(self, C_GetSlotList(1, null_mut(), &raw mut count))?;
        let mut slots = vec![0; to_usize(count)];
        call!(self, C_GetSlotList(1, slots.as_mut_ptr(), &raw mut count))?;
        slots.truncate(to_usize(count));
        Ok(slots)
    }

    pub fn token_info(&self, slot: u64) -> CallResult<TokenInfo> {
        // SAFETY: a structure of integers and byte arrays, for which all zeros is a valid value.
        let mut info: CK_TOKEN_INFO = unsafe { std::mem::zeroed() };
        call!(self, C_GetTokenInfo(slot, &raw mut info))?;
        Ok(info.into())
    }

    /// The token's mechanisms, by number. An incomplete list is an error, because the group supports only
    /// what its members list.
    pub fn mechanisms(&self, slot: u64) -> CallResult<Vec<MechanismInfo>> {
        let mut count = 0;
        call!(self, C_GetMechanismList(slot, null_mut(), &raw mut count))?;
        let mut numbers = vec![0; to_usize(count).min(keyraft_core::limits::TOKEN_MECHANISMS_MAX)];
        count = numbers.len() as CK_ULONG;
        call!(self, C_GetMechanismList(slot, numbers.as_mut_ptr(), &raw mut count))?;
        numbers.truncate(to_usize(count));
        numbers.sort_unstable();
        numbers.dedup();
        let info = |number| {
            let mut info = CK_MECHANISM_INFO { ulMinKeySize: 0, ulMaxKeySize: 0, flags: 0 };
            match call!(self, C_GetMechanismInfo(slot, number, &raw mut info)) {
                Err(fault) if fault.code == CKR_MECHANISM_INVALID => return Ok(None),
                result => result?,
            }
            let CK_MECHANISM_INFO { ulMinKeySize, ulMaxKeySize, flags } = info;
            Ok(Some(MechanismInfo { number, min_key: ulMinKeySize, max_key: ulMaxKeySize, flags }))
        };
        numbers.into_iter().filter_map(|number| info(number).transpose()).collect()
    }

    pub fn init_token(&self, slot: u64, so_pin: &str, label: &str) -> CallResult<()> {
        let mut padded = [b' '; 32];
        for (target, byte) in padded.iter_mut().zip(label.bytes()) {
            *target = byte;
        }
        let pin = so_pin.as_bytes();
        call!(self, C_InitToken(slot, pin.as_ptr().cast_mut(), length(pin), padded.as_mut_ptr()))
    }

    /// C_OpenSession, read and write.
    pub fn open(&'static self, slot: u64) -> CallResult<Session> {
        let mut handle = 0;
        let flags = CKF_SERIAL_SESSION | CKF_RW_SESSION;
        call!(self, C_OpenSession(slot, flags, null_mut(), None, &raw mut handle))?;
        Ok(Session { module: self, handle })
    }
}

/// The function list of PKCS#11 3.2, if a library's C_GetInterface has one. `get` receives pointers to the name,
/// the version and the result, which are valid during the call.
fn list_3_2(
    get: impl FnOnce(*mut u8, *mut CK_VERSION, *mut *mut CK_INTERFACE) -> CK_ULONG,
) -> Option<NonNull<CK_FUNCTION_LIST_3_2>> {
    let (mut name, mut version, mut found) = (*b"PKCS 11\0", CK_VERSION { major: 3, minor: 2 }, null_mut());
    let code = get(name.as_mut_ptr(), &raw mut version, &raw mut found);
    let found = NonNull::new(found).filter(|_| code == 0)?;
    // SAFETY: the library has returned this interface.
    let list = NonNull::new(unsafe { found.as_ref() }.pFunctionList)?;
    // SAFETY: every function list begins with its version. A library may have ignored the requested one.
    let CK_VERSION { major, minor } = unsafe { list.cast().read() };
    (major == 3 && minor >= 2).then(|| list.cast())
}

/// An open session. It is closed when dropped, which removes its session objects.
pub(crate) struct Session {
    module: &'static Module,
    handle: u64,
}

impl Drop for Session {
    fn drop(&mut self) {
        // If the token has lost the session, it is already closed.
        let _ = call!(self.module, C_CloseSession(self.handle));
    }
}

#[derive(Clone, Copy)]
pub(crate) enum User {
    SecurityOfficer,
    Normal,
}

/// Operations that take data and return data.
#[derive(Clone, Copy)]
pub(crate) enum Operation {
    Sign,
    SignRecover,
    VerifyRecover,
    Encrypt,
    Decrypt,
}

impl Session {
    /// C_Login. Without a PIN, the token uses its protected authentication path.
    pub fn login(&self, user: User, pin: Option<&str>) -> CallResult<()> {
        let user = match user {
            User::SecurityOfficer => CKU_SO,
            User::Normal => CKU_USER,
        };
        let (pointer, length) =
            pin.map_or((null_mut(), 0), |pin| (pin.as_ptr().cast_mut(), length(pin.as_bytes())));
        call!(self.module, C_Login(self.handle, user, pointer, length))
    }

    pub fn logout(&self) -> CallResult<()> {
        call!(self.module, C_Logout(self.handle))
    }

    pub fn set_pin(&self, old: &str, new: &str) -> CallResult<()> {
        let [old, new] = [old, new].map(|pin| (pin.as_ptr().cast_mut(), length(pin.as_bytes())));
        call!(self.module, C_SetPIN(self.handle, old.0, old.1, new.0, new.1))
    }

    pub fn init_pin(&self, pin: &str) -> CallResult<()> {
        let pin = pin.as_bytes();
        call!(self.module, C_InitPIN(self.handle, pin.as_ptr().cast_mut(), length(pin)))
    }

    pub fn generate(&self, mechanism: &Mechanism, template: &Template) -> CallResult<Handle> {
        let (mut mechanism, mut template) = (RawMechanism::new(mechanism), RawTemplate::new(template));
        let mut key = 0;
        let (list, count) = template.parts();
        call!(self.module, C_GenerateKey(self.handle, mechanism.pointer(), list, count, &raw mut key))?;
        Ok(key)
    }

    /// C_GenerateKeyPair. Returns the public and the private handle.
    pub fn generate_pair(
        &self,
        mechanism: &Mechanism,
        public: &Template,
        private: &Template,
    ) -> CallResult<(Handle, Handle)> {
        let mut mechanism = RawMechanism::new(mechanism);
        let (mut public, mut private) = (RawTemplate::new(public), RawTemplate::new(private));
        let ((public, public_count), (private, private_count)) = (public.parts(), private.parts());
        let (mut public_key, mut private_key) = (0, 0);
        call!(
            self.module,
            C_GenerateKeyPair(
                self.handle,
                mechanism.pointer(),
                public,
                public_count,
                private,
                private_count,
                &raw mut public_key,
                &raw mut private_key,
            )
        )?;
        Ok((public_key, private_key))
    }

    pub fn create(&self, template: &Template) -> CallResult<Handle> {
        let mut template = RawTemplate::new(template);
        let (list, count) = template.parts();
        let mut object = 0;
        call!(self.module, C_CreateObject(self.handle, list, count, &raw mut object))?;
        Ok(object)
    }

    pub fn copy(&self, object: Handle, template: &Template) -> CallResult<Handle> {
        let mut template = RawTemplate::new(template);
        let ((list, count), mut copy) = (template.parts(), 0);
        call!(self.module, C_CopyObject(self.handle, object, list, count, &raw mut copy))?;
        Ok(copy)
    }

    /// C_WrapKey in a single call, because some tokens return a wrong length if only the length is requested.
    pub fn wrap(&self, mechanism: &Mechanism, wrapping: Handle, key: Handle) -> CallResult<Vec<u8>> {
        let mut mechanism = RawMechanism::new(mechanism);
        let mut out = vec![0; keyraft_core::limits::WRAPPED_KEY_MAX_BYTES];
        let mut count = length(&out);
        call!(
            self.module,
            C_WrapKey(self.handle, mechanism.pointer(), wrapping, key, out.as_mut_ptr(), &raw mut count)
        )?;
        out.truncate(to_usize(count));
        out.shrink_to_fit();
        Ok(out)
    }

    pub fn unwrap(
        &self,
        mechanism: &Mechanism,
        unwrapping: Handle,
        wrapped: &[u8],
        template: &Template,
    ) -> CallResult<Handle> {
        let (mut mechanism, mut template) = (RawMechanism::new(mechanism), RawTemplate::new(template));
        let (list, count) = template.parts();
        let (input, bytes, mut key) = (wrapped.as_ptr().cast_mut(), length(wrapped), 0);
        call!(
            self.module,
            C_UnwrapKey(
                self.handle,
                mechanism.pointer(),
                unwrapping,
                input,
                bytes,
                list,
                count,
                &raw mut key
            )
        )?;
        Ok(key)
    }

    pub fn derive(&self, mechanism: &Mechanism, base: Handle, template: &Template) -> CallResult<Handle> {
        let (mut mechanism, mut template) = (RawMechanism::new(mechanism), RawTemplate::new(template));
        let (list, count) = template.parts();
        let mut key = 0;
        call!(self.module, C_DeriveKey(self.handle, mechanism.pointer(), base, list, count, &raw mut key))?;
        Ok(key)
    }

    /// C_EncapsulateKey. Returns the secret key and the ciphertext.
    pub fn encapsulate(
        &self,
        mechanism: &Mechanism,
        public: Handle,
        template: &Template,
    ) -> CallResult<(Handle, Vec<u8>)> {
        let (mut mechanism, mut template) = (RawMechanism::new(mechanism), RawTemplate::new(template));
        let ((list, count), mechanism) = (template.parts(), mechanism.pointer());
        let mut out = vec![0; OUTPUT_OVERHEAD_BYTES];
        let (output, mut used, mut key) = (out.as_mut_ptr(), OUTPUT_OVERHEAD_BYTES as CK_ULONG, 0);
        call!(
            in self.module.list_3_2,
            C_EncapsulateKey(self.handle, mechanism, public, list, count, output, &raw mut used, &raw mut key)
        )?;
        out.truncate(to_usize(used));
        Ok((key, out))
    }

    pub fn decapsulate(
        &self,
        mechanism: &Mechanism,
        private: Handle,
        ciphertext: &[u8],
        template: &Template,
    ) -> CallResult<Handle> {
        let (mut mechanism, mut template) = (RawMechanism::new(mechanism), RawTemplate::new(template));
        let ((list, count), mechanism) = (template.parts(), mechanism.pointer());
        let (input, bytes, mut key) = (ciphertext.as_ptr().cast_mut(), length(ciphertext), 0);
        call!(
            in self.module.list_3_2,
            C_DecapsulateKey(self.handle, mechanism, private, list, count, input, bytes, &raw mut key)
        )?;
        Ok(key)
    }

    pub fn random(&self, bytes: usize) -> CallResult<Zeroizing<Vec<u8>>> {
        let mut out = Zeroizing::new(vec![0; bytes]);
        let count = length(&out);
        call!(self.module, C_GenerateRandom(self.handle, out.as_mut_ptr(), count))?;
        Ok(out)
    }

    /// C_DigestInit, C_DigestKey, C_DigestFinal. After an error the session must be closed.
    pub fn digest_key(&self, mechanism: &Mechanism, key: Handle) -> CallResult<Vec<u8>> {
        let mut mechanism = RawMechanism::new(mechanism);
        call!(self.module, C_DigestInit(self.handle, mechanism.pointer()))?;
        call!(self.module, C_DigestKey(self.handle, key))?;
        let mut out = vec![0; DIGEST_MAX_BYTES];
        let mut count = length(&out);
        call!(self.module, C_DigestFinal(self.handle, out.as_mut_ptr(), &raw mut count))?;
        out.truncate(to_usize(count));
        Ok(out)
    }

    pub fn destroy(&self, object: Handle) -> CallResult<()> {
        call!(self.module, C_DestroyObject(self.handle, object))
    }

    /// Reads one attribute. Attributes are read one at a time, because a single one that a token does not
    /// support makes a whole list fail.
    pub fn read(&self, object: Handle, attribute: AttributeType) -> CallResult<Zeroizing<Vec<u8>>> {
        let get = |pointer: *mut u8, bytes: usize| {
            let mut raw =
                CK_ATTRIBUTE { type_: attribute.0, pValue: pointer.cast(), ulValueLen: bytes as CK_ULONG };
            call!(self.module, C_GetAttributeValue(self.handle, object, &raw mut raw, 1))
                .map(|()| to_usize(raw.ulValueLen))
        };
        // The whole buffer is wiped, which takes longer than a software token's answer.
        let capacity = match attribute {
            AttributeType::SENSITIVE | AttributeType::EXTRACTABLE => 1,
            AttributeType::EC_POINT => POINT_MAX_BYTES,
            _ => ATTRIBUTE_MAX_BYTES,
        };
        let mut value = Zeroizing::new(vec![0; capacity]);
        let bytes = match get(value.as_mut_ptr(), value.len()) {
            // NSS says this of a buffer that is larger than a number.
            Err(Fault { code: CKR_BUFFER_TOO_SMALL, .. }) => {
                get(value.as_mut_ptr(), get(null_mut(), 0)?.min(value.len()))
            }
            result => result,
        };
        value.truncate(bytes?);
        Ok(value)
    }

    /// True if one call shows that two boolean attributes have these values.
    pub fn has_flags(&self, object: Handle, flags: [(AttributeType, bool); 2]) -> bool {
        // A value that the token does not write must not pass.
        let mut values = flags.map(|(attribute, value)| (attribute, u8::from(!value)));
        let mut list = values.each_mut().map(|(attribute, value)| CK_ATTRIBUTE {
            type_: attribute.0,
            pValue: std::ptr::from_mut(value).cast(),
            ulValueLen: 1,
        });
        call!(self.module, C_GetAttributeValue(self.handle, object, list.as_mut_ptr(), 2)).is_ok()
            && list.iter().all(|attribute| attribute.ulValueLen == 1)
            && values.map(|(attribute, value)| (attribute, value != 0)) == flags
    }

    /// C_SetAttributeValue for one boolean attribute.
    pub fn set_flag(&self, object: Handle, attribute: AttributeType, value: bool) -> CallResult<()> {
        let template = Template::default().flag(attribute, value);
        let mut template = RawTemplate::new(&template);
        let (list, count) = template.parts();
        call!(self.module, C_SetAttributeValue(self.handle, object, list, count))
    }

    /// All objects that match the template, or all objects if it is empty.
    pub fn find(&self, template: &Template) -> CallResult<Vec<Handle>> {
        let mut template = RawTemplate::new(template);
        let (list, count) = template.parts();
        call!(self.module, C_FindObjectsInit(self.handle, list, count))?;
        let mut all = Vec::new();
        let found = loop {
            let mut batch = [0; FIND_BATCH];
            let mut found = 0;
            let capacity = FIND_BATCH as CK_ULONG;
            let result =
                call!(self.module, C_FindObjects(self.handle, batch.as_mut_ptr(), capacity, &raw mut found));
            match result {
                Ok(()) if found == 0 => break Ok(()),
                Ok(()) => all.extend_from_slice(&batch[..to_usize(found).min(FIND_BATCH)]),
                Err(fault) => break Err(fault),
            }
        };
        let closed = call!(self.module, C_FindObjectsFinal(self.handle));
        found.and(closed).map(|()| all)
    }
}

fn to_usize(count: CK_ULONG) -> usize {
    usize::try_from(count).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    #[cfg(feature = "embedded")]
    #[test]
    fn openssl_still_works_while_the_process_exits() {
        unsafe extern "C" {
            safe fn atexit(handler: extern "C" fn()) -> std::ffi::c_int;
        }
        extern "C" fn check() {
            assert!(super::init_openssl(), "OpenSSL has freed its state");
        }
        // Handlers run in reverse order, so this one would follow OpenSSL's.
        assert_eq!(atexit(check), 0);
        assert!(super::init_openssl());
    }
}
