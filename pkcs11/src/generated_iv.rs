//! With `generate_ivs` in client.toml, a zeroed IV of AES-GCM asks for a fresh one, whoever the members are.

use crate::module;
use crate::operation::{OperationKind, ReturnIv};
use crate::rv::{Result, Rv};
use crate::session::Session;
use cryptoki_sys::CKR_RANDOM_NO_RNG;
use keyraft_client::domain::{GENERATED_IV_BYTES, Mechanism, Parameters};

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
