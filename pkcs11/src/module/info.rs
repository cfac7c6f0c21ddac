//! The structures in which C_GetInfo and similar functions return information.

use crate::module::Module;
use crate::rv::{Result, Rv};
use crate::session::Session;
use crate::slot::Slot;
use cryptoki_sys::{
    CK_EFFECTIVELY_INFINITE, CK_INFO, CK_MECHANISM_INFO, CK_MECHANISM_TYPE, CK_SESSION_INFO, CK_SLOT_ID,
    CK_SLOT_INFO, CK_TOKEN_INFO, CK_ULONG, CK_UNAVAILABLE_INFORMATION, CK_UTF8CHAR, CK_VERSION,
    CKF_DUAL_CRYPTO_OPERATIONS, CKF_LOGIN_REQUIRED, CKF_PROTECTED_AUTHENTICATION_PATH, CKF_REMOVABLE_DEVICE,
    CKF_RNG, CKF_RW_SESSION, CKF_SERIAL_SESSION, CKF_SO_PIN_COUNT_LOW, CKF_SO_PIN_FINAL_TRY,
    CKF_SO_PIN_LOCKED, CKF_TOKEN_INITIALIZED, CKF_TOKEN_PRESENT, CKF_USER_PIN_COUNT_LOW,
    CKF_USER_PIN_FINAL_TRY, CKF_USER_PIN_INITIALIZED, CKF_USER_PIN_LOCKED, CKR_MECHANISM_INVALID,
};
use keyraft_client::domain::LoginMethod;
use keyraft_client::limits;
use keyraft_client::protocol::{PinState, SlotName};

/// Text padded with spaces, truncated between two characters if necessary.
fn padded<const N: usize>(text: &str) -> [CK_UTF8CHAR; N] {
    let mut field = [b' '; N];
    let end = text.floor_char_boundary(N);
    field[..end].copy_from_slice(&text.as_bytes()[..end]);
    field
}

fn version() -> CK_VERSION {
    CK_VERSION {
        major: env!("CARGO_PKG_VERSION_MAJOR").parse().unwrap_or(0),
        minor: env!("CARGO_PKG_VERSION_MINOR").parse().unwrap_or(0),
    }
}

pub(crate) fn module(cryptoki_version: CK_VERSION) -> CK_INFO {
    CK_INFO {
        cryptokiVersion: cryptoki_version,
        manufacturerID: padded("keyraft"),
        flags: 0,
        libraryDescription: padded("keyraft virtual slot"),
        libraryVersion: version(),
    }
}

pub(crate) fn slot(slot: &Slot) -> CK_SLOT_INFO {
    let present = if slot.is_present() { CKF_TOKEN_PRESENT } else { 0 };
    CK_SLOT_INFO {
        slotDescription: padded(&slot.description()),
        manufacturerID: padded("keyraft"),
        flags: present
            | if slot.name != SlotName::Default || present == 0 { CKF_REMOVABLE_DEVICE } else { 0 },
        hardwareVersion: version(),
        firmwareVersion: version(),
    }
}

pub(crate) fn token(module: &Module, id: CK_SLOT_ID) -> Result<CK_TOKEN_INFO> {
    let slot = module.slot(id)?;
    slot.check_present()?;
    let group_info = slot.refresh_group_info()?;
    let (user, so) = (group_info.info.user_pin, group_info.info.so_pin);
    let by_certificate = group_info.info.login == LoginMethod::Certificate;
    // Programs do not try to log in while the PIN is missing or locked.
    let user = if by_certificate { PinState { set: true, tries: 0, ..user } } else { user };
    let flags = [
        (by_certificate, CKF_PROTECTED_AUTHENTICATION_PATH),
        (user.set, CKF_USER_PIN_INITIALIZED),
        (user.tries > 0, CKF_USER_PIN_COUNT_LOW),
        (user.tries + 1 == user.tries_max, CKF_USER_PIN_FINAL_TRY),
        (user.tries >= user.tries_max, CKF_USER_PIN_LOCKED),
        (so.tries > 0, CKF_SO_PIN_COUNT_LOW),
        (so.tries + 1 == so.tries_max, CKF_SO_PIN_FINAL_TRY),
        (so.tries >= so.tries_max, CKF_SO_PIN_LOCKED),
        (true, CKF_RNG | CKF_LOGIN_REQUIRED | CKF_TOKEN_INITIALIZED | CKF_DUAL_CRYPTO_OPERATIONS),
    ];
    let (sessions, read_write) = module.session_counts(id);
    let label = group_info.label();
    Ok(CK_TOKEN_INFO {
        label: padded(slot.token_labels.get(&label).unwrap_or(&label)),
        manufacturerID: padded("keyraft"),
        model: padded(if slot.member_slot.is_some() { "member" } else { "virtual slot" }),
        serialNumber: padded(&group_info.serial(slot.name.partition())),
        flags: flags.iter().filter(|(is_set, _)| *is_set).fold(0, |flags, (_, flag)| flags | flag),
        ulMaxSessionCount: CK_EFFECTIVELY_INFINITE,
        ulSessionCount: sessions,
        ulMaxRwSessionCount: CK_EFFECTIVELY_INFINITE,
        ulRwSessionCount: read_write,
        ulMaxPinLen: limits::PIN_MAX_BYTES as CK_ULONG,
        ulMinPinLen: limits::PIN_MIN_BYTES as CK_ULONG,
        ulTotalPublicMemory: CK_UNAVAILABLE_INFORMATION,
        ulFreePublicMemory: CK_UNAVAILABLE_INFORMATION,
        ulTotalPrivateMemory: CK_UNAVAILABLE_INFORMATION,
        ulFreePrivateMemory: CK_UNAVAILABLE_INFORMATION,
        hardwareVersion: version(),
        firmwareVersion: version(),
        utcTime: padded(""),
    })
}

pub(crate) fn mechanism(
    module: &Module,
    slot: CK_SLOT_ID,
    number: CK_MECHANISM_TYPE,
) -> Result<CK_MECHANISM_INFO> {
    let group_info = module.slot(slot)?.group_info()?;
    let found = group_info.mechanism(number).ok_or(Rv(CKR_MECHANISM_INVALID))?;
    Ok(CK_MECHANISM_INFO { ulMinKeySize: found.min_key, ulMaxKeySize: found.max_key, flags: found.flags })
}

pub(crate) fn session(session: &Session) -> CK_SESSION_INFO {
    CK_SESSION_INFO {
        slotID: session.slot.id,
        state: session.state(),
        flags: CKF_SERIAL_SESSION | if session.read_write { CKF_RW_SESSION } else { 0 },
        ulDeviceError: 0,
    }
}
