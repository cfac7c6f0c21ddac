//! Errors of requests, and whether a retry can help. Failover depends only on this advice.

use cryptoki_sys::{
    CKR_ARGUMENTS_BAD, CKR_DEVICE_ERROR, CKR_FUNCTION_FAILED, CKR_FUNCTION_REJECTED, CKR_GENERAL_ERROR,
    CKR_KEY_HANDLE_INVALID, CKR_OBJECT_HANDLE_INVALID, CKR_UNWRAPPING_KEY_HANDLE_INVALID,
    CKR_WRAPPING_KEY_HANDLE_INVALID,
};
use keyraft_core::domain::{ApprovalId, MemberId, Tombstone, is_indeterminate};
use keyraft_core::mutant::{self, Mutant};
use serde::{Deserialize, Serialize};
use std::fmt;

/// What a caller should do after an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetryAdvice {
    /// Do not retry: the error would be the same at every member.
    Fail,
    /// Retry the same request with the same request id after a pause.
    RetrySame,
    /// Retry the same request at another member.
    RetryElsewhere,
}

/// The kinds of errors. The order of the variants is the wire format: add new ones at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// The request is invalid or over a limit.
    BadRequest,
    /// The caller does not have the permission.
    Forbidden,
    /// The object does not exist. Only returned at the read index.
    NotFound,
    /// The group or a member's token refuses the request. Nothing was changed.
    Refused,
    /// The application gets this CKR_ constant, for example because of a wrong mechanism, PIN or data length.
    Pkcs11 {
        /// The CKR_ constant.
        code: u64,
    },
    /// The request id is too old, or was used for another request.
    Expired,
    /// This member is not the primary.
    NotPrimary {
        /// The primary, if known.
        primary: Option<MemberId>,
    },
    /// There is no quorum: changes have to wait.
    NoQuorum,
    /// The request timed out. A change may still be executed: repeat it with the same request id.
    Deadline,
    /// This member's token has failed or is not ready.
    TokenFailed,
    /// This member is not in sync.
    NotInSync,
    /// A queue is full.
    Busy,
    /// The member is shutting down.
    Stopping,
    /// An internal error. The member's log has more information.
    Internal,
    /// This is a standby member, and active members serve.
    Standby,
    /// The request was forwarded to another member, whose connection was lost afterwards. A change may still
    /// be executed, and the request may have crashed the member.
    MemberLost,
    /// The maximum number of members was lost while they processed the request. It may have crashed them, so
    /// it is not sent to another one. A change may still be executed.
    Suspect,
    /// This member's token may not or cannot do this. Members delegate the call to another one, unless the
    /// caller has named the member.
    Unsupported,
}

/// What is unknown if an attempt has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InDoubt {
    /// Nothing that could contradict a later error: the request changes nothing that others can see.
    Nothing,
    /// Whether something was created or set.
    Creation,
    /// Whether an object was changed or deleted. Repeating the request with the same id returns its result,
    /// so "not found" is reliable.
    Modification,
}

/// Why a refusal may not be the last word. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Caveat {
    /// The member may not be up to date.
    Unconfirmed,
    /// Its token refuses what is valid as far as keyraft can tell.
    TokenLimit,
    /// It has concluded the code from an ambiguous one of its token.
    Doubtful,
}

/// An error as sent to the caller. The message contains what happened, why, and what to do, and never a
/// secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    pub kind: FailureKind,
    /// The message. It is only shown: decisions use the other fields.
    pub message: String,
    /// Why another member may decide otherwise.
    pub caveat: Option<Caveat>,
    /// True if the key lacks the usage. PKCS#11 has one code for that and for a key's state, but KMIP has two.
    pub lacks_usage: bool,
    /// True if the scope of the caller's grant does not allow the call.
    pub is_outside_scope: bool,
    /// What is known of a destroyed object that a KMIP client has tried to read.
    pub tombstone: Option<Tombstone>,
    /// The request that has to be approved before this can be repeated.
    pub approval: Option<ApprovalId>,
    /// The members because of which a revocation is not final: each with its id and its name, or only with its address if it
    /// is from before a restore.
    pub lacking: Vec<(Option<MemberId>, String)>,
}

/// The result of a request, or of one of its steps.
pub type ApiResult<T> = Result<T, ApiError>;

impl ApiError {
    /// Creates an error with a message.
    pub fn new(kind: FailureKind, message: impl fmt::Display) -> Self {
        Self {
            kind,
            message: message.to_string(),
            caveat: None,
            lacks_usage: false,
            is_outside_scope: false,
            tombstone: None,
            approval: None,
            lacking: Vec::new(),
        }
    }

    /// Creates an error with the CKR_ constant for the application.
    pub fn pkcs11(code: u64, message: impl fmt::Display) -> Self {
        Self::new(FailureKind::Pkcs11 { code }, message)
    }

    /// The error for an answer that does not belong to its request.
    pub fn unexpected_answer() -> Self {
        Self::new(
            FailureKind::Internal,
            "a member sent an unexpected answer: use the keyraft version that it runs",
        )
    }

    /// The request can be repeated once it is approved.
    pub fn needs_approval(id: ApprovalId) -> Self {
        let text = format!("this needs the approval of request {id}: see 'keyraft approval show {id}'");
        Self { approval: Some(id), ..Self::new(FailureKind::Refused, text) }
    }

    /// A revocation is not final, because these members may lack it. `what` says which.
    pub fn not_final(what: &str, lacking: Vec<(MemberId, String)>) -> Self {
        let named = Vec::from_iter(lacking.iter().map(|(member, name)| format!("{member} ('{name}')")));
        let first = lacking.first().map(|(member, _)| member.to_string()).unwrap_or_default();
        let text = format!(
            "{what} is not final: {} may still serve without it. It becomes final when the member has caught up. If \
             the member is removed or will not return, switch its machine off, and run 'keyraft member remove {first} --machine off'",
            named.join(" and ")
        );
        let lacking = lacking.into_iter().map(|(member, name)| (Some(member), name)).collect();
        Self { lacking, ..Self::new(FailureKind::Refused, text) }
    }

    /// True after [`ApiError::not_final`].
    pub fn is_not_final(&self) -> bool {
        !self.lacking.is_empty()
    }

    /// True if the token's return value does not show who caused the error ([`is_indeterminate`]). Another
    /// member's token can decide that.
    pub fn is_doubtful(&self) -> bool {
        matches!(self.kind, FailureKind::Pkcs11 { code } if is_indeterminate(code) || self.caveat == Some(Caveat::Doubtful))
    }

    /// The same refusal of data, which stands unless another token accepts the data.
    #[must_use]
    pub fn doubtful(self) -> Self {
        self.with_caveat(Caveat::Doubtful, "the token gives no reason")
    }

    /// The same refusal by a member that may not be up to date.
    #[must_use]
    pub fn unconfirmed(self) -> Self {
        self.with_caveat(
            Caveat::Unconfirmed,
            "according to a member without a quorum, which may have missed a change",
        )
    }

    /// True if a member that is up to date may accept what was refused.
    pub fn is_unconfirmed(&self) -> bool {
        self.caveat == Some(Caveat::Unconfirmed)
    }

    /// The same refusal, of a parameter or a size that is valid as far as keyraft can tell.
    #[must_use]
    pub fn token_limit(self) -> Self {
        self.with_caveat(Caveat::TokenLimit, "another kind of token may accept this")
    }

    fn with_caveat(self, caveat: Caveat, note: &str) -> Self {
        Self { message: format!("{} ({note})", self.message), caveat: Some(caveat), ..self }
    }

    /// True after [`ApiError::token_limit`].
    pub fn is_token_limit(&self) -> bool {
        self.retry_advice() == RetryAdvice::Fail && self.caveat == Some(Caveat::TokenLimit)
    }

    /// True if a member with another token may execute what was refused.
    pub fn needs_another_token(&self) -> bool {
        self.kind == FailureKind::Unsupported || self.is_token_limit()
    }

    /// True if it means that an object does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(
            self.ckr(),
            CKR_KEY_HANDLE_INVALID
                | CKR_OBJECT_HANDLE_INVALID
                | CKR_UNWRAPPING_KEY_HANDLE_INVALID
                | CKR_WRAPPING_KEY_HANDLE_INVALID
        )
    }

    /// The error of a request after an earlier attempt had no answer: that attempt may still be executed.
    #[must_use]
    pub fn or_indeterminate(self, in_doubt: InDoubt) -> Self {
        let is_reliable = match in_doubt {
            InDoubt::Nothing => true,
            InDoubt::Modification if self.is_not_found() => true,
            // Every further attempt fails in the same way.
            InDoubt::Creation | InDoubt::Modification => {
                matches!(self.kind, FailureKind::BadRequest) || self.may_have_happened()
            }
        };
        if is_reliable || mutant::is_on(Mutant::TrustLastRefusal) {
            return self;
        }
        let text =
            format!("an earlier attempt got no answer and may still be executed. The last attempt: {self}");
        Self::new(FailureKind::Deadline, text)
    }

    /// True if the request may have been executed, or may still be.
    pub fn may_have_happened(&self) -> bool {
        matches!(self.kind, FailureKind::Deadline | FailureKind::MemberLost | FailureKind::Suspect)
    }

    /// The CKR_ constant for the application.
    pub fn ckr(&self) -> u64 {
        match &self.kind {
            FailureKind::Pkcs11 { code } => *code,
            FailureKind::NotFound => CKR_OBJECT_HANDLE_INVALID,
            FailureKind::BadRequest => CKR_ARGUMENTS_BAD,
            FailureKind::Forbidden | FailureKind::Refused | FailureKind::Unsupported => CKR_FUNCTION_REJECTED,
            FailureKind::Expired => CKR_FUNCTION_FAILED,
            FailureKind::NotPrimary { .. }
            | FailureKind::NoQuorum
            | FailureKind::Deadline
            | FailureKind::TokenFailed
            | FailureKind::NotInSync
            | FailureKind::Busy
            | FailureKind::Stopping
            | FailureKind::Standby
            | FailureKind::MemberLost
            | FailureKind::Suspect => CKR_DEVICE_ERROR,
            FailureKind::Internal => CKR_GENERAL_ERROR,
        }
    }

    /// What the caller should do. A new kind has to be classified here.
    pub fn retry_advice(&self) -> RetryAdvice {
        match self.kind {
            FailureKind::BadRequest
            | FailureKind::Forbidden
            | FailureKind::NotFound
            | FailureKind::Refused
            | FailureKind::Unsupported
            | FailureKind::Pkcs11 { .. }
            | FailureKind::Expired
            | FailureKind::Suspect => RetryAdvice::Fail,
            FailureKind::NoQuorum | FailureKind::Deadline | FailureKind::Busy | FailureKind::MemberLost => {
                RetryAdvice::RetrySame
            }
            FailureKind::NotPrimary { .. }
            | FailureKind::TokenFailed
            | FailureKind::NotInSync
            | FailureKind::Stopping
            | FailureKind::Internal
            | FailureKind::Standby => RetryAdvice::RetryElsewhere,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_retry_leaves_the_result_of_the_first_attempt_unknown() {
        let after = |in_doubt, kind| ApiError::new(kind, "why").or_indeterminate(in_doubt);
        let refusals = [
            FailureKind::Refused,
            FailureKind::Forbidden,
            FailureKind::Pkcs11 { code: 6 },
            FailureKind::Expired,
        ];
        for (in_doubt, kind) in [InDoubt::Creation, InDoubt::Modification]
            .into_iter()
            .flat_map(|in_doubt| refusals.clone().map(|kind| (in_doubt, kind)))
            .chain([(InDoubt::Creation, FailureKind::NotFound)])
        {
            let error = after(in_doubt, kind);
            assert_eq!((&error.kind, error.retry_advice()), (&FailureKind::Deadline, RetryAdvice::RetrySame));
            assert!(error.message.ends_with("The last attempt: why"), "{error}");
        }
        let absent = FailureKind::Pkcs11 { code: CKR_KEY_HANDLE_INVALID };
        for kind in [FailureKind::BadRequest, FailureKind::NotFound, absent] {
            assert_eq!(after(InDoubt::Modification, kind.clone()), ApiError::new(kind, "why"));
        }
        let wrong_pin = FailureKind::Pkcs11 { code: 0xA0 };
        assert_eq!(after(InDoubt::Nothing, wrong_pin.clone()), ApiError::new(wrong_pin, "why"));
    }
}
