//! Session management functions.

use super::input::{BAD, BytePtr, ObjectHandle};
use crate::rv::Rv;
use crate::{digest, info, module};
use cryptoki_sys::*;
use std::ffi::c_void;

functions! {
    C_OpenSession(module: Module, slot: CK_SLOT_ID, flags: CK_FLAGS, _application: *mut c_void,
        _notify: CK_NOTIFY, session: Out<CK_SESSION_HANDLE>) =>
        module.open_session(slot, flags);
    C_CloseSession(module: Module, session: CK_SESSION_HANDLE) => module.close_session(session);
    C_CloseAllSessions(module: Module, slot: CK_SLOT_ID) => module.close_all(slot);
    C_GetSessionInfo(session: Session, info: Out<CK_SESSION_INFO>) => Ok(info::session(session));
    C_GetOperationState(session: Session, state: Buffer) => digest::save_state(session, state);
    C_SetOperationState(session: Session, state: Option<Bytes>, encryption: ObjectHandle,
        authentication: ObjectHandle) =>
        digest::restore_state(session, state.ok_or(super::input::BAD)?, [encryption, authentication]);
    C_Login(module: Module, session: CK_SESSION_HANDLE, user: CK_USER_TYPE, pin: Option<Bytes>) =>
        module.login(session, user, pin);
    C_Logout(session: Session) => session.slot.logout();
    // A group has one user and one security officer, without names.
    C_LoginUser(module: Module, session: CK_SESSION_HANDLE, user: CK_USER_TYPE, pin: Option<Bytes>,
        _name: BytePtr, name_length: CK_ULONG) =>
        if name_length == 0 { module.login(session, user, pin) } else { Err(Rv(CKR_USER_TYPE_INVALID)) };
    C_SessionCancel(session: Session, flags: CK_FLAGS) => module::cancel_all(session, flags);
    // Each flag stands for a validation object, and a group has none.
    C_GetSessionValidationFlags(_session: Session, kind: CK_SESSION_VALIDATION_FLAGS_TYPE,
        flags: Out<CK_FLAGS>) =>
        if kind == CKS_LAST_VALIDATION_OK { Ok(0) } else { Err(BAD) };
}
