//! The real module: loading it, calling it without faults, and resetting its tokens.

#![allow(unsafe_code, reason = "the C interface of the real module")]

use cryptoki_sys::{
    CK_ATTRIBUTE, CK_FALSE, CK_FUNCTION_LIST, CK_RV, CK_TRUE, CK_ULONG, CKA_DECRYPT, CKA_TOKEN, CKA_UNWRAP,
    CKA_WRAP, CKF_SERIAL_SESSION,
};
use parking_lot::RwLock;
use std::ptr::{NonNull, null_mut};
use std::sync::OnceLock;

/// The most slots that are reset.
const SLOTS_MAX: usize = 64;
/// The path of SoftHSM in Debian.
const DEFAULT_MODULE: &str = "/usr/lib/softhsm/libsofthsm2.so";

/// The real module, which is never unloaded.
pub(crate) struct Real {
    list: NonNull<CK_FUNCTION_LIST>,
    _library: libloading::Library,
}

// SAFETY: the list never changes, and its functions may be called by any thread if the module was initialised
// for that.
unsafe impl Send for Real {}
// SAFETY: as above.
unsafe impl Sync for Real {}

impl Real {
    fn load() -> Result<Self, String> {
        let path = std::env::var("KEYRAFT_SHIM_MODULE").unwrap_or_else(|_| DEFAULT_MODULE.into());
        // SAFETY: loading runs the library's constructors. The variable contains the path of a PKCS#11
        // module.
        let library =
            unsafe { libloading::Library::new(&path) }.map_err(|error| format!("{path}: {error}"))?;
        type GetFunctionList = unsafe extern "C" fn(*mut *mut CK_FUNCTION_LIST) -> CK_RV;
        // SAFETY: C_GetFunctionList has this type in every PKCS#11 version.
        let get = unsafe { library.get::<GetFunctionList>(b"C_GetFunctionList\0") }
            .map_err(|error| format!("{path}: {error}"))?;
        let mut list = null_mut();
        // SAFETY: `list` is a local variable.
        let code = unsafe { get(&raw mut list) };
        let list = NonNull::new(list).filter(|_| code == 0);
        let list = list.ok_or_else(|| format!("{path}: C_GetFunctionList returned {code:#x}"))?;
        Ok(Self { list, _library: library })
    }

    /// The real module of this process. None if it cannot be loaded, which is reported once.
    pub(crate) fn own() -> Option<&'static CK_FUNCTION_LIST> {
        static OWN: OnceLock<Option<Real>> = OnceLock::new();
        let own =
            OWN.get_or_init(|| Self::load().inspect_err(|error| eprintln!("keyraft-shim: {error}")).ok());
        // SAFETY: the list was returned by C_GetFunctionList of a library that is never unloaded.
        own.as_ref().map(|real| unsafe { real.list.as_ref() })
    }
}

/// Calls a function of the real module.
macro_rules! real {
    ($name:ident($($argument:expr),*)) => {
        match $crate::real::Real::own().and_then(|list| list.$name) {
            Some(function) => function($($argument),*),
            None => cryptoki_sys::CKR_FUNCTION_NOT_SUPPORTED,
        }
    };
}
pub(crate) use real;

/// Shared by running calls. SoftHSM crashes if a session is closed during a call.
pub(crate) static RUNNING: RwLock<()> = RwLock::new(());

/// Closes all sessions, which ends the login, destroys the session objects and invalidates all handles.
pub(crate) fn reset() {
    let _alone = RUNNING.write();
    let (mut slots, mut count) = ([0; SLOTS_MAX], SLOTS_MAX as CK_ULONG);
    // SAFETY: the pointers are those of local variables of the stated length.
    unsafe {
        if real!(C_GetSlotList(CK_TRUE, slots.as_mut_ptr(), &raw mut count)) == 0 {
            for slot in &slots[..count as usize] {
                real!(C_CloseAllSessions(*slot));
            }
        }
    }
}

/// The session keys that may unwrap, but neither decrypt nor wrap: one-time transport keys and opened SMKs.
pub(crate) fn count_unwrapping_session_keys() -> Option<CK_ULONG> {
    let _alone = RUNNING.write();
    let [session, unwraps, no_decrypt] =
        [(CKA_TOKEN, CK_FALSE), (CKA_UNWRAP, CK_TRUE), (CKA_DECRYPT, CK_FALSE)];
    // A private key has no CKA_WRAP to search for.
    Some(count([session, unwraps, no_decrypt])? - count([session, unwraps, no_decrypt, (CKA_WRAP, CK_TRUE)])?)
}

/// The objects of the first token with these flags.
fn count<const N: usize>(mut flags: [(CK_ULONG, u8); N]) -> Option<CK_ULONG> {
    let mut template = flags.each_mut().map(|(name, value)| CK_ATTRIBUTE {
        type_: *name,
        pValue: std::ptr::from_mut(value).cast(),
        ulValueLen: 1,
    });
    let (mut handles, mut count, mut session) = ([0; SLOTS_MAX], SLOTS_MAX as CK_ULONG, 0);
    // SAFETY: the pointers are those of local variables of the stated length.
    unsafe {
        let is_counted = real!(C_GetSlotList(CK_TRUE, handles.as_mut_ptr(), &raw mut count)) == 0
            && real!(C_OpenSession(handles[0], CKF_SERIAL_SESSION, null_mut(), None, &raw mut session)) == 0
            && real!(C_FindObjectsInit(session, template.as_mut_ptr(), template.len() as CK_ULONG)) == 0
            && real!(C_FindObjects(session, handles.as_mut_ptr(), SLOTS_MAX as CK_ULONG, &raw mut count))
                == 0;
        real!(C_CloseSession(session));
        is_counted.then_some(count)
    }
}
