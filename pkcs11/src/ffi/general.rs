//! General-purpose functions, the lists of all functions, and the interfaces of PKCS#11 v3, through which an
//! application chooses a list.

use super::functions::*;
use super::input::BAD;
use crate::module::{info, initialization};
use crate::rv::{Result, Rv};
use cryptoki_sys::*;
use std::ffi::{CStr, c_void};

const VERSION_2_40: CK_VERSION = CK_VERSION { major: 2, minor: 40 };
const VERSION_3_0: CK_VERSION = CK_VERSION { major: 3, minor: 0 };
const VERSION_3_2: CK_VERSION = CK_VERSION { major: 3, minor: 2 };

functions! {
    C_Initialize(arguments: Option<InitializeArguments>) => initialization::initialize(arguments);
    C_Finalize(_module: Module, reserved: *mut c_void) =>
        if reserved.is_null() { initialization::finalize() } else { Err(BAD) };
    // This is the version of the module in every list. A list's own version says which functions it has.
    C_GetInfo(_module: Module, info: Out<CK_INFO>) => Ok(info::module(VERSION_3_2));
    C_GetFunctionList(list: Out<*mut CK_FUNCTION_LIST>) => Ok((&raw const LIST_2_40).cast_mut());
    C_GetInterfaceList(interfaces: List<CK_INTERFACE>) => Ok(INTERFACES.0.to_vec());
    C_GetInterface(name: Option<Text>, version: Option<CK_VERSION>, interface: Out<*mut CK_INTERFACE>,
        flags: CK_FLAGS) =>
        find_interface(name, version, flags);
}

/// Defines the function list of each version from the functions that it adds.
macro_rules! function_lists {
    (2.40: { $($old:ident)* } 3.0: { $($new:ident)* } 3.2: { $($newest:ident)* }) => {
        static LIST_2_40: CK_FUNCTION_LIST =
            CK_FUNCTION_LIST { version: VERSION_2_40, $($old: Some($old),)* };
        static LIST_3_0: CK_FUNCTION_LIST_3_0 =
            CK_FUNCTION_LIST_3_0 { version: VERSION_3_0, $($old: Some($old),)* $($new: Some($new),)* };
        static LIST_3_2: CK_FUNCTION_LIST_3_2 = CK_FUNCTION_LIST_3_2 {
            version: VERSION_3_2,
            $($old: Some($old),)*
            $($new: Some($new),)*
            $($newest: Some($newest),)*
        };
    };
}

function_lists! {
    2.40: {
        C_Initialize C_Finalize C_GetInfo C_GetFunctionList C_GetSlotList C_GetSlotInfo C_GetTokenInfo
        C_WaitForSlotEvent C_GetMechanismList C_GetMechanismInfo C_InitToken C_InitPIN C_SetPIN C_OpenSession
        C_CloseSession C_CloseAllSessions C_GetSessionInfo C_GetOperationState C_SetOperationState C_Login
        C_Logout C_CreateObject C_CopyObject C_DestroyObject C_GetObjectSize C_GetAttributeValue
        C_SetAttributeValue C_FindObjectsInit C_FindObjects C_FindObjectsFinal C_EncryptInit C_Encrypt
        C_EncryptUpdate C_EncryptFinal C_DecryptInit C_Decrypt C_DecryptUpdate C_DecryptFinal C_DigestInit
        C_Digest C_DigestUpdate C_DigestKey C_DigestFinal C_SignInit C_Sign C_SignUpdate C_SignFinal
        C_SignRecoverInit C_SignRecover C_VerifyInit C_Verify C_VerifyUpdate C_VerifyFinal C_VerifyRecoverInit
        C_VerifyRecover C_DigestEncryptUpdate C_DecryptDigestUpdate C_SignEncryptUpdate C_DecryptVerifyUpdate
        C_GenerateKey C_GenerateKeyPair C_WrapKey C_UnwrapKey C_DeriveKey C_SeedRandom C_GenerateRandom
        C_GetFunctionStatus C_CancelFunction
    }
    3.0: {
        C_GetInterfaceList C_GetInterface C_LoginUser C_SessionCancel C_MessageEncryptInit C_EncryptMessage
        C_EncryptMessageBegin C_EncryptMessageNext C_MessageEncryptFinal C_MessageDecryptInit C_DecryptMessage
        C_DecryptMessageBegin C_DecryptMessageNext C_MessageDecryptFinal C_MessageSignInit C_SignMessage
        C_SignMessageBegin C_SignMessageNext C_MessageSignFinal C_MessageVerifyInit C_VerifyMessage
        C_VerifyMessageBegin C_VerifyMessageNext C_MessageVerifyFinal
    }
    3.2: {
        C_EncapsulateKey C_DecapsulateKey C_VerifySignatureInit C_VerifySignature C_VerifySignatureUpdate
        C_VerifySignatureFinal C_GetSessionValidationFlags C_AsyncComplete C_AsyncGetID C_AsyncJoin
        C_WrapKeyAuthenticated C_UnwrapKeyAuthenticated
    }
}

const NAME: &CStr = c"PKCS 11";

/// Constant structures that refer to constant function lists.
struct Interfaces(pub [CK_INTERFACE; 3]);

// SAFETY: nothing in it is ever written. The pointer types in PKCS#11 are only missing a const.
unsafe impl Sync for Interfaces {}

/// The latest version first, which a caller receives that does not specify any.
static INTERFACES: Interfaces = Interfaces([
    interface((&raw const LIST_3_2).cast_mut().cast()),
    interface((&raw const LIST_3_0).cast_mut().cast()),
    interface((&raw const LIST_2_40).cast_mut().cast()),
]);

/// CKF_INTERFACE_FORK_SAFE would promise that a forked child keeps the sessions of its parent.
const fn interface(list: *mut c_void) -> CK_INTERFACE {
    CK_INTERFACE { pInterfaceName: NAME.as_ptr().cast_mut().cast(), pFunctionList: list, flags: 0 }
}

/// C_GetInterface: an interface by name, version and flags. NULL and 0 match any.
fn find_interface(
    name: Option<&CStr>,
    version: Option<CK_VERSION>,
    flags: CK_FLAGS,
) -> Result<*mut CK_INTERFACE> {
    let matches = |supported: &CK_VERSION| {
        version
            .is_none_or(|requested| (requested.major, requested.minor) == (supported.major, supported.minor))
    };
    let found = [VERSION_3_2, VERSION_3_0, VERSION_2_40]
        .iter()
        .position(matches)
        .filter(|_| name.is_none_or(|name| name == NAME) && flags == 0)
        .ok_or(Rv(CKR_FUNCTION_FAILED))?;
    Ok((&raw const INTERFACES.0[found]).cast_mut())
}
