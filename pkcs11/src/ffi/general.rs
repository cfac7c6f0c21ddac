//! General-purpose functions, and the lists of all functions.

use super::input::BAD;
use super::interfaces::{INTERFACES, find_interface};
use super::{functions::*, message_encryption::*};
use crate::module::{info, initialization};
use cryptoki_sys::*;
use std::ffi::c_void;

pub(super) const VERSION_2_40: CK_VERSION = CK_VERSION { major: 2, minor: 40 };
pub(super) const VERSION_3_0: CK_VERSION = CK_VERSION { major: 3, minor: 0 };
pub(super) const VERSION_3_2: CK_VERSION = CK_VERSION { major: 3, minor: 2 };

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
        pub(super) static LIST_2_40: CK_FUNCTION_LIST =
            CK_FUNCTION_LIST { version: VERSION_2_40, $($old: Some($old),)* };
        pub(super) static LIST_3_0: CK_FUNCTION_LIST_3_0 =
            CK_FUNCTION_LIST_3_0 { version: VERSION_3_0, $($old: Some($old),)* $($new: Some($new),)* };
        pub(super) static LIST_3_2: CK_FUNCTION_LIST_3_2 = CK_FUNCTION_LIST_3_2 {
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
