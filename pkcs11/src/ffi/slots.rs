//! Slot and token management functions.

use super::input::{BAD, BytePtr};
use crate::{info, module};
use cryptoki_sys::*;
use std::ffi::c_void;

functions! {
    C_GetSlotList(module: Module, present: CK_BBOOL, slots: List<CK_SLOT_ID>) =>
        Ok(module.slots(present != CK_FALSE, slots.is_null()));
    C_GetSlotInfo(module: Module, slot: CK_SLOT_ID, info: Out<CK_SLOT_INFO>) =>
        module.slot(slot).map(|slot| info::slot(&slot));
    C_GetTokenInfo(module: Module, slot: CK_SLOT_ID, info: Out<CK_TOKEN_INFO>) =>
        info::token(module, slot);
    C_WaitForSlotEvent(module: Module, flags: CK_FLAGS, slot: Out<CK_SLOT_ID>, reserved: *mut c_void) =>
        if reserved.is_null() { module.slot_event(flags) } else { Err(BAD) };
    C_GetMechanismList(module: Module, slot: CK_SLOT_ID, numbers: List<CK_MECHANISM_TYPE>) =>
        Ok(module.slot(slot)?.group_info()?.mechanisms.iter().map(|info| info.number).collect());
    C_GetMechanismInfo(module: Module, slot: CK_SLOT_ID, number: CK_MECHANISM_TYPE,
        info: Out<CK_MECHANISM_INFO>) =>
        info::mechanism(module, slot, number);
    // The label is ignored, because it is that of the group.
    C_InitToken(module: Module, slot: CK_SLOT_ID, pin: Pin, _label: BytePtr) =>
        module.init_token(slot, pin);
    C_InitPIN(session: Session, pin: Pin) => module::init_pin(session, pin);
    C_SetPIN(session: Session, old: Pin, new: Pin) => module::set_pin(session, old, new);
}
