//! With `generate_ivs` in client.toml, a zeroed IV of AES-GCM asks for a fresh one, whoever the members are. Without
//! it, an application that expects this would encrypt all its messages with one key stream, so zeros are refused. Only
//! a session key may use them once, as protocols do that have a new key for each message.

use crate::module;
use crate::object::Object;
use crate::operation::{OperationKind, ReturnIv};
use crate::rv::{Result, Rv, debug_log, print_unasked};
use crate::session::Session;
use cryptoki_sys::{CKM_AES_GCM, CKR_MECHANISM_PARAM_INVALID, CKR_RANDOM_NO_RNG};
use keyraft_client::domain::{GENERATED_IV_BYTES, Mechanism, Parameters};
use std::sync::atomic::{AtomicBool, Ordering};

/// C_EncryptInit. A zeroed IV comes with the way to replace it.
pub(crate) fn begin_encryption(
    session: &Session,
    (mut mechanism, return_iv): (Option<Mechanism>, Option<ReturnIv>),
    key: u64,
) -> Result<()> {
    let kind = OperationKind::Encrypt;
    let (Some(return_iv), Some(Mechanism { parameters: Parameters::Gcm { iv, .. }, .. })) =
        (return_iv.filter(|_| session.slot.generate_ivs), &mut mechanism)
    else {
        return module::begin(session, kind, mechanism, key);
    };
    // A token that generates IVs replaces this one when it encrypts.
    let mut random = [0; GENERATED_IV_BYTES];
    getrandom::fill(&mut random).map_err(|_| Rv(CKR_RANDOM_NO_RNG))?;
    *iv = random.to_vec();
    module::begin(session, kind, mechanism, key)?;
    module::run_step(session, kind, Result::is_ok, |operation| operation.return_iv.insert(return_iv)(&random))
}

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
