//! Where a member's token generates the IVs of AES-GCM, a zeroed IV asks for a generated one, as it does on that token.

use crate::module;
use crate::operation::{OperationKind, ReturnIv};
use crate::rv::Result;
use crate::session::Session;
use keyraft_client::domain::{CKM_KEYRAFT_AES_GCM, GENERATED_IV_BYTES, Mechanism, Parameters};

/// C_EncryptInit. A zeroed IV comes with the way to replace it.
pub(crate) fn begin_encryption(
    session: &Session,
    (mut mechanism, return_iv): (Option<Mechanism>, Option<ReturnIv>),
    key: u64,
) -> Result<()> {
    let kind = OperationKind::Encrypt;
    let (Some(return_iv), Some(Mechanism { parameters: Parameters::Gcm { iv, .. }, .. })) =
        (return_iv, &mut mechanism)
    else {
        return module::begin(session, kind, mechanism, key);
    };
    if session.slot.group_info()?.mechanism(CKM_KEYRAFT_AES_GCM).is_none() {
        return module::begin(session, kind, mechanism, key);
    }
    // Only now is the buffer certainly valid. It is written again only if no token accepts this IV.
    let random = module::random(session, GENERATED_IV_BYTES)?;
    *iv = random.to_vec();
    module::begin(session, kind, mechanism, key)?;
    module::run_step(session, kind, Result::is_ok, |operation| operation.return_iv.insert(return_iv)(&random))
}
