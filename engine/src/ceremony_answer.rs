//! Runs the answer to a ceremony in the recovery key's own token, or else in the temporary token `scratch`.

use keyraft_core::domain::KeyFingerprint;
use keyraft_custody::ceremony::{AnswerError, CheckedCopy, CheckedRequest};
use keyraft_protocol::{CeremonyAnswer, CeremonyRequest, CopyAnswer, CopyRequest};
use keyraft_token::{RecoveryKey, Token, TokenError};
use std::sync::Arc;

/// See [`CheckedRequest::answer`].
pub async fn answer(
    request: &CeremonyRequest,
    recovery: Arc<RecoveryKey>,
    scratch: &Token,
) -> Result<CeremonyAnswer, AnswerError> {
    let checked = CheckedRequest::new(request, &recovery)?;
    scratch.with_recovery_key(recovery, move |session| token_error_first(checked.answer(session))).await?
}

/// See [`CheckedCopy::answer`].
pub async fn answer_copy(
    request: &CopyRequest,
    recovery: Arc<RecoveryKey>,
    scratch: &Token,
) -> Result<(CopyAnswer, KeyFingerprint), AnswerError> {
    let checked = CheckedCopy::new(request, &recovery)?;
    scratch.with_recovery_key(recovery, move |session| token_error_first(checked.answer(session))).await?
}

/// The token has to see its own errors, to find their cause.
fn token_error_first<T>(result: Result<T, AnswerError>) -> Result<Result<T, AnswerError>, TokenError> {
    match result {
        Err(AnswerError::Token(error)) => Err(error),
        other => Ok(other),
    }
}
