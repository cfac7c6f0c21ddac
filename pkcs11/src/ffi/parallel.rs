//! Parallel and asynchronous function management, which the module does not support.

use super::input::{BytePtr, NOT_SUPPORTED};
use crate::rv::Rv;
use cryptoki_sys::*;

functions! {
    C_GetFunctionStatus(_module: Module, _session: CK_SESSION_HANDLE) =>
        Err(Rv(CKR_FUNCTION_NOT_PARALLEL));
    C_CancelFunction(_module: Module, _session: CK_SESSION_HANDLE) => Err(Rv(CKR_FUNCTION_NOT_PARALLEL));
    C_AsyncComplete(_session: Session, _function: BytePtr, _result: *mut CK_ASYNC_DATA) =>
        Err(NOT_SUPPORTED);
    C_AsyncGetID(_session: Session, _function: BytePtr, _id: *mut CK_ULONG) => Err(NOT_SUPPORTED);
    C_AsyncJoin(_session: Session, _function: BytePtr, _id: CK_ULONG, _data: BytePtr,
        _length: CK_ULONG) =>
        Err(NOT_SUPPORTED);
}
