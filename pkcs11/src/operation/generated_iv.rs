//! With `generate_ivs` in client.toml, a zeroed IV of AES-GCM asks for a fresh one, whoever the members are. Without
//! it, an application that expects this would encrypt all its messages with one key stream, so zeros are refused. Only
//! a session key may use them once, as protocols do that have a new key for each message.

use crate::operation::OperationKind;
use crate::rv::{Result, Rv, debug_log, print_unasked};
use crate::slot::object::Object;
use cryptoki_sys::{CKM_AES_GCM, CKR_MECHANISM_PARAM_INVALID};
use keyraft_client::domain::{Mechanism, Parameters};
use std::sync::atomic::{AtomicBool, Ordering};

/// True if an operation would encrypt under an IV of zeros, of any length.
pub(crate) fn uses_zero_iv(kind: OperationKind, mechanism: &Mechanism) -> bool {
    kind == OperationKind::Encrypt
        && mechanism.number == CKM_AES_GCM
        && matches!(&mechanism.parameters, Parameters::Gcm { iv, .. } if iv.iter().all(|byte| *byte == 0))
}

/// Refuses an IV of zeros unless this key may still use it.
pub(crate) fn check_zero_iv(key: &Object) -> Result<()> {
    if key.zero_iv_used().load(Ordering::Relaxed) { Err(refusal()) } else { Ok(()) }
}

/// The same for a message that is encrypted now. Of simultaneous messages, one succeeds.
pub(crate) fn use_zero_iv(key: &Object) -> Result<()> {
    if key.zero_iv_used().swap(true, Ordering::Relaxed) { Err(refusal()) } else { Ok(()) }
}

fn refusal() -> Rv {
    static WAS_PRINTED: AtomicBool = AtomicBool::new(false);
    let text = "warning: AES-GCM with an IV of zeros was refused, because messages with the same key and IV reveal \
                each other. Pass a new IV for each message. If the application expects the token to choose the IV, \
                set generate_ivs = true in client.toml";
    if WAS_PRINTED.swap(true, Ordering::Relaxed) {
        debug_log(&text)
    } else {
        print_unasked(&text)
    }
    Rv(CKR_MECHANISM_PARAM_INVALID)
}
