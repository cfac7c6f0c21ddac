//! The interfaces of PKCS#11 v3, through which an application chooses a function list.

use super::general::{LIST_2_40, LIST_3_0, LIST_3_2, VERSION_2_40, VERSION_3_0, VERSION_3_2};
use crate::rv::{Result, Rv};
use cryptoki_sys::*;
use std::ffi::{CStr, c_void};

const NAME: &CStr = c"PKCS 11";

/// Constant structures that refer to constant function lists.
pub(super) struct Interfaces(pub [CK_INTERFACE; 3]);

// SAFETY: nothing in it is ever written. The pointer types in PKCS#11 are only missing a const.
unsafe impl Sync for Interfaces {}

/// The latest version first, which a caller receives that does not specify any.
pub(super) static INTERFACES: Interfaces = Interfaces([
    interface((&raw const LIST_3_2).cast_mut().cast()),
    interface((&raw const LIST_3_0).cast_mut().cast()),
    interface((&raw const LIST_2_40).cast_mut().cast()),
]);

/// CKF_INTERFACE_FORK_SAFE would promise that a forked child keeps the sessions of its parent.
const fn interface(list: *mut c_void) -> CK_INTERFACE {
    CK_INTERFACE { pInterfaceName: NAME.as_ptr().cast_mut().cast(), pFunctionList: list, flags: 0 }
}

/// C_GetInterface: an interface by name, version and flags. NULL and 0 match any.
pub(super) fn find_interface(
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
