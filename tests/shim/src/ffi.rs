//! The shim's function list. A call passes the restrictions, the faults and the profile, in this order.

#![allow(unsafe_code, reason = "the C interface of the shim and of the real module")]
#![allow(non_snake_case, reason = "the functions have their PKCS#11 names")]

use crate::emulation;
use crate::faults::Control;
use crate::real::RUNNING;
use crate::restrictions::{Restrictions, refuse};
use cryptoki_sys::{
    self as sys, CK_ATTRIBUTE, CK_BBOOL, CK_BYTE, CK_FLAGS, CK_FUNCTION_LIST, CK_INFO, CK_MECHANISM,
    CK_MECHANISM_INFO, CK_MECHANISM_TYPE, CK_NOTIFY, CK_OBJECT_HANDLE, CK_RV, CK_SESSION_HANDLE,
    CK_SESSION_INFO, CK_SLOT_ID, CK_SLOT_INFO, CK_TOKEN_INFO, CK_ULONG, CK_USER_TYPE, CK_UTF8CHAR,
    CKF_PROTECTED_AUTHENTICATION_PATH, CKU_USER,
};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ffi::c_void;
use std::ptr::null_mut;
use std::sync::OnceLock;

const GENERAL_ERROR: CK_RV = 0x05;
const ARGUMENTS_BAD: CK_RV = 0x07;
const FUNCTION_NOT_SUPPORTED: CK_RV = 0x54;

/// The PIN of the simulated token with a protected authentication path.
fn own_pin() -> Option<&'static str> {
    static PIN: OnceLock<Option<String>> = OnceLock::new();
    PIN.get_or_init(|| std::env::var("KEYRAFT_SHIM_PIN").ok()).as_deref()
}

/// For each function, one that passes its arguments to the real module, with the faults of the rules. Also
/// the list of all functions.
macro_rules! forward {
    ($($name:ident($($argument:ident: $kind:ty),*);)*) => {
        $(
            unsafe extern "C" fn $name($($argument: $kind),*) -> CK_RV {
                let Some(real) = emulation::functions() else { return GENERAL_ERROR };
                let Some(function) = real.$name else { return FUNCTION_NOT_SUPPORTED };
                Control::own().around(stringify!($name), || {
                    if let Err(code) = emulation::enter(stringify!($name)) {
                        return code;
                    }
                    let _running = RUNNING.read();
                    // SAFETY: the arguments come from the caller, who has to satisfy the requirements of the
                    // real function.
                    unsafe { function($($argument),*) }
                })
            }
        )*

        fn list(real: &CK_FUNCTION_LIST) -> CK_FUNCTION_LIST {
            CK_FUNCTION_LIST { version: real.version, C_GetFunctionList: Some(C_GetFunctionList), $($name: Some($name),)* }
        }
    };
}

forward! {
    C_Initialize(a1: *mut c_void);
    C_Finalize(a1: *mut c_void);
    C_GetInfo(a1: *mut CK_INFO);
    C_GetSlotList(a1: CK_BBOOL, a2: *mut CK_SLOT_ID, a3: *mut CK_ULONG);
    C_GetSlotInfo(a1: CK_SLOT_ID, a2: *mut CK_SLOT_INFO);
    C_GetTokenInfo(a1: CK_SLOT_ID, a2: *mut CK_TOKEN_INFO);
    C_GetMechanismList(a1: CK_SLOT_ID, a2: *mut CK_MECHANISM_TYPE, a3: *mut CK_ULONG);
    C_GetMechanismInfo(a1: CK_SLOT_ID, a2: CK_MECHANISM_TYPE, a3: *mut CK_MECHANISM_INFO);
    C_InitToken(a1: CK_SLOT_ID, a2: *mut CK_UTF8CHAR, a3: CK_ULONG, a4: *mut CK_UTF8CHAR);
    C_InitPIN(a1: CK_SESSION_HANDLE, a2: *mut CK_UTF8CHAR, a3: CK_ULONG);
    C_SetPIN(a1: CK_SESSION_HANDLE, a2: *mut CK_UTF8CHAR, a3: CK_ULONG, a4: *mut CK_UTF8CHAR, a5: CK_ULONG);
    C_OpenSession(a1: CK_SLOT_ID, a2: CK_FLAGS, a3: *mut c_void, a4: CK_NOTIFY, a5: *mut CK_SESSION_HANDLE);
    C_CloseSession(a1: CK_SESSION_HANDLE);
    C_CloseAllSessions(a1: CK_SLOT_ID);
    C_GetSessionInfo(a1: CK_SESSION_HANDLE, a2: *mut CK_SESSION_INFO);
    C_GetOperationState(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: *mut CK_ULONG);
    C_SetOperationState(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: CK_OBJECT_HANDLE, a5: CK_OBJECT_HANDLE);
    C_Login(a1: CK_SESSION_HANDLE, a2: CK_USER_TYPE, a3: *mut CK_UTF8CHAR, a4: CK_ULONG);
    C_Logout(a1: CK_SESSION_HANDLE);
    C_CreateObject(a1: CK_SESSION_HANDLE, a2: *mut CK_ATTRIBUTE, a3: CK_ULONG, a4: *mut CK_OBJECT_HANDLE);
    C_CopyObject(a1: CK_SESSION_HANDLE, a2: CK_OBJECT_HANDLE, a3: *mut CK_ATTRIBUTE, a4: CK_ULONG, a5: *mut CK_OBJECT_HANDLE);
    C_DestroyObject(a1: CK_SESSION_HANDLE, a2: CK_OBJECT_HANDLE);
    C_GetObjectSize(a1: CK_SESSION_HANDLE, a2: CK_OBJECT_HANDLE, a3: *mut CK_ULONG);
    C_GetAttributeValue(a1: CK_SESSION_HANDLE, a2: CK_OBJECT_HANDLE, a3: *mut CK_ATTRIBUTE, a4: CK_ULONG);
    C_SetAttributeValue(a1: CK_SESSION_HANDLE, a2: CK_OBJECT_HANDLE, a3: *mut CK_ATTRIBUTE, a4: CK_ULONG);
    C_FindObjectsInit(a1: CK_SESSION_HANDLE, a2: *mut CK_ATTRIBUTE, a3: CK_ULONG);
    C_FindObjects(a1: CK_SESSION_HANDLE, a2: *mut CK_OBJECT_HANDLE, a3: CK_ULONG, a4: *mut CK_ULONG);
    C_FindObjectsFinal(a1: CK_SESSION_HANDLE);
    C_EncryptInit(a1: CK_SESSION_HANDLE, a2: *mut CK_MECHANISM, a3: CK_OBJECT_HANDLE);
    C_Encrypt(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: *mut CK_ULONG);
    C_EncryptUpdate(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: *mut CK_ULONG);
    C_EncryptFinal(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: *mut CK_ULONG);
    C_DecryptInit(a1: CK_SESSION_HANDLE, a2: *mut CK_MECHANISM, a3: CK_OBJECT_HANDLE);
    C_Decrypt(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: *mut CK_ULONG);
    C_DecryptUpdate(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: *mut CK_ULONG);
    C_DecryptFinal(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: *mut CK_ULONG);
    C_DigestInit(a1: CK_SESSION_HANDLE, a2: *mut CK_MECHANISM);
    C_Digest(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: *mut CK_ULONG);
    C_DigestUpdate(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG);
    C_DigestKey(a1: CK_SESSION_HANDLE, a2: CK_OBJECT_HANDLE);
    C_DigestFinal(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: *mut CK_ULONG);
    C_SignInit(a1: CK_SESSION_HANDLE, a2: *mut CK_MECHANISM, a3: CK_OBJECT_HANDLE);
    C_Sign(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: *mut CK_ULONG);
    C_SignUpdate(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG);
    C_SignFinal(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: *mut CK_ULONG);
    C_SignRecoverInit(a1: CK_SESSION_HANDLE, a2: *mut CK_MECHANISM, a3: CK_OBJECT_HANDLE);
    C_SignRecover(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: *mut CK_ULONG);
    C_VerifyInit(a1: CK_SESSION_HANDLE, a2: *mut CK_MECHANISM, a3: CK_OBJECT_HANDLE);
    C_Verify(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: CK_ULONG);
    C_VerifyUpdate(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG);
    C_VerifyFinal(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG);
    C_VerifyRecoverInit(a1: CK_SESSION_HANDLE, a2: *mut CK_MECHANISM, a3: CK_OBJECT_HANDLE);
    C_VerifyRecover(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: *mut CK_ULONG);
    C_DigestEncryptUpdate(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: *mut CK_ULONG);
    C_DecryptDigestUpdate(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: *mut CK_ULONG);
    C_SignEncryptUpdate(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: *mut CK_ULONG);
    C_DecryptVerifyUpdate(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG, a4: *mut CK_BYTE, a5: *mut CK_ULONG);
    C_GenerateKey(a1: CK_SESSION_HANDLE, a2: *mut CK_MECHANISM, a3: *mut CK_ATTRIBUTE, a4: CK_ULONG, a5: *mut CK_OBJECT_HANDLE);
    C_GenerateKeyPair(a1: CK_SESSION_HANDLE, a2: *mut CK_MECHANISM, a3: *mut CK_ATTRIBUTE, a4: CK_ULONG, a5: *mut CK_ATTRIBUTE, a6: CK_ULONG, a7: *mut CK_OBJECT_HANDLE, a8: *mut CK_OBJECT_HANDLE);
    C_WrapKey(a1: CK_SESSION_HANDLE, a2: *mut CK_MECHANISM, a3: CK_OBJECT_HANDLE, a4: CK_OBJECT_HANDLE, a5: *mut CK_BYTE, a6: *mut CK_ULONG);
    C_UnwrapKey(a1: CK_SESSION_HANDLE, a2: *mut CK_MECHANISM, a3: CK_OBJECT_HANDLE, a4: *mut CK_BYTE, a5: CK_ULONG, a6: *mut CK_ATTRIBUTE, a7: CK_ULONG, a8: *mut CK_OBJECT_HANDLE);
    C_DeriveKey(a1: CK_SESSION_HANDLE, a2: *mut CK_MECHANISM, a3: CK_OBJECT_HANDLE, a4: *mut CK_ATTRIBUTE, a5: CK_ULONG, a6: *mut CK_OBJECT_HANDLE);
    C_SeedRandom(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG);
    C_GenerateRandom(a1: CK_SESSION_HANDLE, a2: *mut CK_BYTE, a3: CK_ULONG);
    C_GetFunctionStatus(a1: CK_SESSION_HANDLE);
    C_CancelFunction(a1: CK_SESSION_HANDLE);
    C_WaitForSlotEvent(a1: CK_FLAGS, a2: *mut CK_SLOT_ID, a3: *mut c_void);
}

/// The function list of the shim.
///
/// # Safety
/// `out` is null or points to a writable pointer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn C_GetFunctionList(out: *mut *mut CK_FUNCTION_LIST) -> CK_RV {
    static LIST: OnceLock<CK_FUNCTION_LIST> = OnceLock::new();
    if out.is_null() {
        return ARGUMENTS_BAD;
    }
    let Some(real) = emulation::functions() else { return GENERAL_ERROR };
    let list = LIST.get_or_init(|| {
        let mut list = list(real);
        let restrictions = Restrictions::own();
        if restrictions.is_fips || restrictions.objects_max.is_some() {
            restrict(&mut list);
        }
        if restrictions.is_fips {
            list.C_FindObjectsInit = Some(fips_find_init);
            list.C_FindObjects = Some(fips_find);
            list.C_GetAttributeValue = Some(fips_attribute);
        }
        if own_pin().is_some() {
            list.C_GetTokenInfo = Some(protected_token_info);
            list.C_Login = Some(protected_login);
        }
        list
    });
    // SAFETY: not null, and writable according to this function's contract. The function list is never
    // modified.
    unsafe { *out = std::ptr::from_ref(list).cast_mut() };
    0
}

unsafe extern "C" fn protected_token_info(slot: CK_SLOT_ID, info: *mut CK_TOKEN_INFO) -> CK_RV {
    // SAFETY: the caller's arguments.
    let code = unsafe { C_GetTokenInfo(slot, info) };
    // SAFETY: the caller's pointer is null or points to a CK_TOKEN_INFO.
    if let (0, Some(info)) = (code, unsafe { info.as_mut() }) {
        info.flags |= CKF_PROTECTED_AUTHENTICATION_PATH;
    }
    code
}

/// Logs the user in with the token's own PIN. The security officer cannot log in this way.
unsafe extern "C" fn protected_login(
    session: CK_SESSION_HANDLE,
    user: CK_USER_TYPE,
    pin: *mut CK_UTF8CHAR,
    length: CK_ULONG,
) -> CK_RV {
    let (Some(own), CKU_USER, true) = (own_pin(), user, pin.is_null()) else {
        // SAFETY: the caller's arguments.
        return unsafe { C_Login(session, user, pin, length) };
    };
    // SAFETY: the PIN is never deallocated, and C_Login only reads it.
    unsafe { C_Login(session, user, own.as_ptr().cast_mut(), own.len() as CK_ULONG) }
}

/// For each function, one that enforces the [`Restrictions`]: on its mechanism for a function (CKF_), and on the
/// objects that it creates. Also the function that puts them into a list.
macro_rules! restrict {
    ($($name:ident($($argument:ident: $kind:ty),*) $(uses($mechanism:ident, $function:ident))? $(creates($($new:ident),*))?;)*) => {
        fn restrict(list: &mut CK_FUNCTION_LIST) {$({
            unsafe extern "C" fn restricted(session: CK_SESSION_HANDLE, $($argument: $kind),*) -> CK_RV {
                $(
                    // SAFETY: the caller's pointer is null or points to a mechanism.
                    let number = unsafe { $mechanism.as_ref() }.map(|mechanism| mechanism.mechanism);
                    if number.is_some_and(|number| Restrictions::own().refuses_mechanism(number, sys::$function)) {
                        return refuse("a mechanism that is not approved", sys::CKR_MECHANISM_INVALID);
                    }
                )?
                // SAFETY: the caller's arguments.
                let code = unsafe { $name(session, $($argument),*) };
                if code != 0 {
                    return code;
                }
                $(
                    // SAFETY: the real function has written the handles.
                    let created = unsafe { [$(*$new),*] };
                    if let Some(code) = refuse_created(session, &created) {
                        return code;
                    }
                )?
                0
            }
            list.$name = Some(restricted);
        })*}
    };
}

restrict! {
    C_SignInit(m: *mut CK_MECHANISM, key: CK_OBJECT_HANDLE) uses(m, CKF_SIGN);
    C_VerifyInit(m: *mut CK_MECHANISM, key: CK_OBJECT_HANDLE) uses(m, CKF_VERIFY);
    C_EncryptInit(m: *mut CK_MECHANISM, key: CK_OBJECT_HANDLE) uses(m, CKF_ENCRYPT);
    C_DecryptInit(m: *mut CK_MECHANISM, key: CK_OBJECT_HANDLE) uses(m, CKF_DECRYPT);
    C_WrapKey(m: *mut CK_MECHANISM, a3: CK_OBJECT_HANDLE, a4: CK_OBJECT_HANDLE, a5: *mut CK_BYTE, a6: *mut CK_ULONG) uses(m, CKF_WRAP);
    C_UnwrapKey(m: *mut CK_MECHANISM, a3: CK_OBJECT_HANDLE, a4: *mut CK_BYTE, a5: CK_ULONG, a6: *mut CK_ATTRIBUTE, a7: CK_ULONG, new: *mut CK_OBJECT_HANDLE) uses(m, CKF_UNWRAP) creates(new);
    C_DeriveKey(m: *mut CK_MECHANISM, a3: CK_OBJECT_HANDLE, a4: *mut CK_ATTRIBUTE, a5: CK_ULONG, new: *mut CK_OBJECT_HANDLE) uses(m, CKF_DERIVE) creates(new);
    C_CreateObject(a2: *mut CK_ATTRIBUTE, a3: CK_ULONG, new: *mut CK_OBJECT_HANDLE) creates(new);
    C_CopyObject(a2: CK_OBJECT_HANDLE, a3: *mut CK_ATTRIBUTE, a4: CK_ULONG, new: *mut CK_OBJECT_HANDLE) creates(new);
    C_GenerateKey(m: *mut CK_MECHANISM, a3: *mut CK_ATTRIBUTE, a4: CK_ULONG, new: *mut CK_OBJECT_HANDLE) creates(new);
    C_GenerateKeyPair(m: *mut CK_MECHANISM, a3: *mut CK_ATTRIBUTE, a4: CK_ULONG, a5: *mut CK_ATTRIBUTE, a6: CK_ULONG, public: *mut CK_OBJECT_HANDLE, private: *mut CK_OBJECT_HANDLE) creates(public, private);
}

/// Destroys new objects that the token must not have, and returns the error. Only a finished object shows the
/// size of an unwrapped key.
fn refuse_created(session: CK_SESSION_HANDLE, created: &[CK_OBJECT_HANDLE]) -> Option<CK_RV> {
    let restrictions = Restrictions::own();
    let is_refused = |object: &CK_OBJECT_HANDLE| {
        let mut value_bytes: CK_ULONG = 0;
        let mut attributes = [
            CK_ATTRIBUTE { type_: sys::CKA_MODULUS, pValue: null_mut(), ulValueLen: 0 },
            CK_ATTRIBUTE {
                type_: sys::CKA_VALUE_LEN,
                pValue: (&raw mut value_bytes).cast(),
                ulValueLen: ULONG_BYTES,
            },
        ];
        // SAFETY: the pointers are those of local variables. The call fails for the attribute that a key lacks,
        // and still returns the other.
        unsafe { C_GetAttributeValue(session, *object, attributes.as_mut_ptr(), 2) };
        restrictions.refuses_key(attributes[0].ulValueLen, value_bytes)
    };
    let code = if created.iter().any(is_refused) {
        refuse("a key that is not approved", sys::CKR_KEY_SIZE_RANGE)
    } else if restrictions.objects_max.is_some_and(|max| !has_at_most(session, max)) {
        refuse("an object, because the token is full", sys::CKR_DEVICE_MEMORY)
    } else {
        return None;
    };
    for object in created {
        // SAFETY: the function takes no pointer.
        unsafe { C_DestroyObject(session, *object) };
    }
    Some(code)
}

/// True if a search shows that the token has no more than `max` objects.
fn has_at_most(session: CK_SESSION_HANDLE, max: usize) -> bool {
    let (mut found, mut count) = (vec![0; max + 1], 0);
    // SAFETY: the template is empty, and the other pointers are those of local variables of the stated length.
    let codes = unsafe {
        [
            C_FindObjectsInit(session, null_mut(), 0),
            C_FindObjects(session, found.as_mut_ptr(), found.len() as CK_ULONG, &raw mut count),
            C_FindObjectsFinal(session),
        ]
    };
    codes == [0; 3] && count <= max as CK_ULONG
}

const ULONG_BYTES: CK_ULONG = size_of::<CK_ULONG>() as CK_ULONG;
/// The handle of the simulated CKO_VALIDATION object.
const VALIDATION: CK_OBJECT_HANDLE = 1 << 62;
/// The sessions whose search has yet to return it.
static VALIDATION_SEARCHES: Mutex<BTreeSet<CK_SESSION_HANDLE>> = Mutex::new(BTreeSet::new());

unsafe extern "C" fn fips_find_init(
    session: CK_SESSION_HANDLE,
    template: *mut CK_ATTRIBUTE,
    count: CK_ULONG,
) -> CK_RV {
    // SAFETY: the template has `count` attributes, and the value of CKA_CLASS is a CK_ULONG.
    let is_for_validations = count == 1
        && unsafe {
            (*template).type_ == sys::CKA_CLASS
                && (*template).pValue.cast::<CK_ULONG>().read_unaligned() == sys::CKO_VALIDATION
        };
    if is_for_validations {
        VALIDATION_SEARCHES.lock().insert(session);
    }
    // SAFETY: the caller's arguments.
    unsafe { C_FindObjectsInit(session, template, count) }
}

unsafe extern "C" fn fips_find(
    session: CK_SESSION_HANDLE,
    found: *mut CK_OBJECT_HANDLE,
    max: CK_ULONG,
    count: *mut CK_ULONG,
) -> CK_RV {
    if max == 0 || !VALIDATION_SEARCHES.lock().remove(&session) {
        // SAFETY: the caller's arguments.
        return unsafe { C_FindObjects(session, found, max, count) };
    }
    // SAFETY: the caller has space for a handle and the count.
    unsafe { (*found, *count) = (VALIDATION, 1) };
    0
}

unsafe extern "C" fn fips_attribute(
    session: CK_SESSION_HANDLE,
    object: CK_OBJECT_HANDLE,
    template: *mut CK_ATTRIBUTE,
    count: CK_ULONG,
) -> CK_RV {
    if object != VALIDATION || count != 1 {
        // SAFETY: the caller's arguments.
        return unsafe { C_GetAttributeValue(session, object, template, count) };
    }
    // SAFETY: the template has one attribute.
    let attribute = unsafe { &mut *template };
    if attribute.type_ != sys::CKA_VALIDATION_AUTHORITY_TYPE {
        return sys::CKR_ATTRIBUTE_TYPE_INVALID;
    }
    if !attribute.pValue.is_null() {
        if attribute.ulValueLen < ULONG_BYTES {
            return sys::CKR_BUFFER_TOO_SMALL;
        }
        // SAFETY: the caller's buffer is long enough.
        unsafe { attribute.pValue.cast::<CK_ULONG>().write_unaligned(sys::CKV_AUTHORITY_TYPE_NIST_CMVP) };
    }
    attribute.ulValueLen = ULONG_BYTES;
    0
}
