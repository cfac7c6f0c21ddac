//! Why an approval, a rule or an entry that needs approval is rejected.

use keyraft_core::domain::{ApprovalId, GuardedAction, Name, Principal, RuleScope};
use serde::{Deserialize, Serialize};

/// The reason. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ApprovalRejection {
    /// An entry was not approved.
    #[error("the operators have not approved this: {0}. See 'keyraft approval list'")]
    Missing(Box<GuardedAction>),
    /// The rule was removed while the request was on its way.
    #[error("the approval rules have just changed: try again")]
    NotNeeded,
    #[error(
        "request {0} is not open. It may have run, expired or been cancelled: see 'keyraft approval list'"
    )]
    NotOpen(ApprovalId),
    /// The signer has no say.
    #[error(
        "this key is neither an approver's of request {0} nor a recovery key of the group: 'keyraft approval show {0}' \
         names the approvers"
    )]
    NotAnApprover(ApprovalId),
    /// The signature is for something else.
    #[error(
        "the signature does not fit request {0}: run 'keyraft approval approve {0}' again, with the folder of \
         an approver or of an operator of the whole group"
    )]
    WrongSignature(ApprovalId),
    /// The caller has neither made nor approved it.
    #[error(
        "only {1} can cancel request {0}, and you have no approval to take back. The request expires by itself"
    )]
    NotOwn(ApprovalId, Principal),
    #[error("too many requests wait for approval: end some of yours with 'keyraft approval cancel'")]
    TooManyRequests,
    /// The key of such an operator lies on a server.
    #[error("the operator '{0}' only creates backups, so it cannot approve: name another one")]
    BackupOnly(Name),
    /// There would be no way out.
    #[error(
        "the group has no recovery key, which is the only way out if approvers lose their keys: add one with \
         'keyraft recovery-key add'"
    )]
    NoRecoveryKey,
    /// A rule needs this operator.
    #[error(
        "without the operator '{0}', {1} would have too few approvers: first change its rule with 'keyraft approval set'"
    )]
    LastApprovers(Name, RuleScope),
}
