//! An application or operator that this member does not know may have been added a moment ago. So its refusal is
//! final only at the read index.

use crate::transport::pki::CertSubject;
use crate::transport::{Caller, Handler, handshake};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, Hello};

/// Like [`handshake::check_caller`], but catches up before it refuses an unknown application or operator.
pub(super) async fn check_caller(
    handler: &dyn Handler,
    ours: &Hello,
    theirs: &Hello,
    subject: Option<&CertSubject>,
) -> ApiResult<Caller> {
    let claimed = handshake::check_caller(ours, theirs, subject, |_| true)?;
    let is_unknown_client = matches!(claimed, Caller::Application(_) | Caller::Operator(..))
        && subject.is_some_and(|subject| !handler.admits(subject));
    let is_certain = !is_unknown_client || handler.confirm_lists().await;
    handshake::check_caller(ours, theirs, subject, |subject| handler.admits(subject)).map_err(|refusal| {
        let refusal = subject.and_then(|subject| handler.suspension(subject)).unwrap_or(refusal);
        if is_certain { refusal } else { ApiError { kind: FailureKind::NotInSync, ..refusal } }
    })
}
