//! Approvals: a rule demands the signatures of several operators for a dangerous action. The order of all variants is
//! the log format.

mod action; // what can need approval
mod sentences; // what approvers read

pub use action::GuardedAction;

use crate::clock::UnixMillis;
use crate::codec::{self, CodecError};
use crate::domain::{ClientId, ClusterEpoch, Fingerprint, GroupId, Name, Principal, listed};
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The number of a request. What it names never changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
pub struct ApprovalId(pub u64);

/// What a rule is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
pub enum RuleScope {
    /// The group, and each partition without a rule of its own.
    #[display("the group")]
    Group,
    /// One partition.
    #[display("the partition '{_0}'")]
    Partition(Name),
}

/// M of N operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{required} of {}", listed(operators))]
pub struct ApprovalRule {
    /// How many must approve.
    pub required: u8,
    /// Who can.
    pub operators: BTreeSet<Name>,
    /// How long a request stays open.
    pub life_seconds: u64,
}

/// The rules of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalRules {
    /// Those that are enforced.
    pub active: BTreeMap<RuleScope, ApprovalRule>,
    /// Those that a restore has set aside, because its recovery key could not approve. Each stays until it is set again
    /// or reset.
    pub suspended: BTreeMap<RuleScope, ApprovalRule>,
}

/// One action of a command. It runs only if all fields are equal to the approved ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalStep {
    /// What the state machine can recognize in an entry.
    pub action: GuardedAction,
    /// What approvers need to know beyond that.
    pub detail: Option<String>,
    /// A digest of the parameters that no entry shows. It is keyed if they may be secret.
    pub parameters: Option<Fingerprint>,
}

/// What approvers sign.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalRequest {
    pub group: GroupId,
    /// Its epoch, because a restored group uses numbers again.
    pub epoch: ClusterEpoch,
    pub id: ApprovalId,
    /// The only caller that can run it.
    pub requester: Principal,
    /// When it ends, by the primary's clock.
    pub expires: UnixMillis,
    /// What will happen.
    pub steps: Vec<ApprovalStep>,
}

impl ApprovalRequest {
    /// The signed bytes. Their beginning keeps them apart from a TLS handshake, which the same key signs.
    ///
    /// # Errors
    /// It cannot be encoded.
    pub fn signed_bytes(&self) -> Result<Vec<u8>, CodecError> {
        Ok([b"keyraft approval 1\0".as_slice(), &codec::encode(self)?].concat())
    }
}

/// A signature of a request with SHA-256: ECDSA on P-256 by an operator, or PKCS#1 v1.5 by a recovery key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// The signer's SubjectPublicKeyInfo (DER).
    pub public_key: Vec<u8>,
    pub signature: Vec<u8>,
}

/// A rule that a request has to satisfy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleProgress {
    /// What the rule is for.
    pub scope: RuleScope,
    pub rule: ApprovalRule,
    /// Those of its operators that have approved.
    pub approved_by: BTreeSet<Name>,
}

/// An open request, and how far it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalStatus {
    pub request: ApprovalRequest,
    /// The rules that apply now.
    pub rules: Vec<RuleProgress>,
    /// True if a recovery key has approved it, which satisfies all rules.
    pub by_recovery_key: bool,
}

impl ApprovalStatus {
    /// True if its requester can run it.
    pub fn is_approved(&self) -> bool {
        self.by_recovery_key || self.rules.iter().all(|it| it.approved_by.len() >= it.rule.required.into())
    }

    /// The operators that have approved it.
    pub fn approvers(&self) -> BTreeSet<&Name> {
        self.rules.iter().flat_map(|it| &it.approved_by).collect()
    }
}

/// A change to the open requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum ApprovalChange {
    /// Lets a step run if it is approved, and otherwise opens a request for it.
    #[display("Begin for {requester}")]
    Begin {
        /// Who wants to run it.
        requester: Principal,
        step: ApprovalStep,
        /// Steps with the same value become one request, such as the deletions of both keys of a pair.
        command: Option<ClientId>,
    },
    /// Uses up a step that has no entry of its own.
    #[display("Finish {_0}")]
    Finish(ApprovalId, ApprovalStep),
    /// Adds an approval.
    #[display("Approve {_0}")]
    Approve(ApprovalId, Approval),
    /// Drops a request for its requester, or takes back the approval of another operator.
    #[display("Cancel {_0}")]
    Cancel(ApprovalId, Principal),
    /// Only drops the expired requests, as every change does.
    Expire,
}
