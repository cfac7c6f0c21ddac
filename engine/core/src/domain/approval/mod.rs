//! Approvals: a rule demands the signatures of several operators for a dangerous action. The order of all variants is
//! the log format.

mod action; // what can need approval

pub use action::GuardedAction;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::clock::UnixMillis;
use crate::codec::{self, CodecError};
use crate::domain::{
    ClientId, ClusterEpoch, Fingerprint, GrantScope, GroupId, GroupOption, Name, NewClient, OPTIONS, Options,
    PartitionChange, Principal, listed,
};
use crate::duration::format_seconds;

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

// What approvers read. An approver's own program makes these sentences from what it signs.

impl fmt::Display for ApprovalStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let detail = self.detail.as_ref().map(|detail| format!(": {detail}")).unwrap_or_default();
        f.write_str(&crate::escape::line(&format!("{}{detail}", self.action)))
    }
}

impl fmt::Display for GuardedAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let objects = match self.objects() {
            [one] => format!("object {one}"),
            all => format!("the objects {}", listed(all)),
        };
        match self {
            Self::Delete(name, _) => write!(f, "delete {objects} of the partition '{name}'"),
            Self::ForceDelete(name, _) => {
                write!(f, "delete {objects} of the partition '{name}', even if protected")
            }
            Self::Modify(name, _) => write!(f, "change {objects} of the partition '{name}'"),
            Self::ChangeValues(name, _) => {
                write!(f, "change or delete {objects} of the partition '{name}' together")
            }
            Self::Use(name, _) => write!(f, "use {objects} of the partition '{name}'"),
            Self::Copy(_, group) => write!(f, "copy {objects} to the group {group}"),
            Self::SetPin(name, role) => {
                write!(f, "set a {role} PIN of the requester's choice in the partition '{name}'")
            }
            Self::Partition(name, change) => match change {
                PartitionChange::Delete => write!(f, "delete the partition '{name}'"),
                PartitionChange::Grant(client, role) => {
                    write!(f, "give {client} the role {role} in the partition '{name}'")
                }
                PartitionChange::GrantScope(client, role, scope) => {
                    write!(f, "give {client} the role {role} in the partition '{name}'")?;
                    let clause = GrantScope::clause(scope.as_ref());
                    f.write_str(if scope.is_some() { &clause } else { ", for all of it" })
                }
                PartitionChange::Move(_, to) => {
                    write!(f, "move {objects} from the partition '{name}' to '{to}'")
                }
                PartitionChange::Unprotect(_) => write!(f, "unprotect {objects} of the partition '{name}'"),
                PartitionChange::Purge(_) => write!(f, "purge {objects} of the partition '{name}' for good"),
                _ if change.objects().is_empty() => {
                    write!(f, "set {} in the partition '{name}'", change.detail())
                }
                _ => write!(f, "set {} for {objects} of the partition '{name}'", change.detail()),
            },
            Self::AddClient(name, key, NewClient { partition, role, scope, .. }) if key.is_placeholder() => {
                write!(
                    f,
                    "add the client '{name}' as {role} of the partition '{}'{}, without a TLS key",
                    partition.as_ref().unwrap_or(name),
                    GrantScope::clause(scope.as_ref())
                )
            }
            Self::IssueToken(name, life) => {
                write!(f, "give the requester an access token of the client '{name}' for {life}")
            }
            Self::BindJwt(name, role, binding) => {
                write!(f, "let JWTs log in as the client '{name}' under the role '{role}', with {binding}")
            }
            Self::AddClient(name, key, NewClient { partition, role, login, keys, scope, .. }) => write!(
                f,
                "add the client '{name}' as {role} of the partition '{}'{}, with login by {login}, {keys} keys and the \
                 TLS key {key}",
                partition.as_ref().unwrap_or(name),
                GrantScope::clause(scope.as_ref())
            ),
            Self::ReplaceClient(name, key) => write!(f, "give the client '{name}' the TLS key {key}"),
            Self::LoginByCertificate(name) => write!(f, "let the client '{name}' log in without a PIN"),
            Self::ReadableKeys(name) => write!(f, "let the client '{name}' fetch the keys that it creates"),
            Self::ResumeClients(Some(client)) => write!(f, "resume {client} as it was before the restore"),
            Self::ResumeClients(None) => write!(f, "resume all clients as they were before the restore"),
            Self::AddOperator(name, key, role) => {
                write!(f, "add the operator '{name}' with {role}, and the TLS key {key}")
            }
            Self::ReplaceOperator(name, key) => write!(f, "give the operator '{name}' the TLS key {key}"),
            Self::SetOperatorScope(name, scope) => write!(f, "give the operator '{name}' access to {scope}"),
            Self::ResumeOperator(name) => write!(f, "resume the suspended operator '{name}'"),
            Self::RemoveOperator(name) => write!(f, "remove the operator '{name}'"),
            Self::Invite(seconds, role) => write!(
                f,
                "create an invitation for one {role} member, which gets all keys, valid for {}",
                format_seconds(*seconds)
            ),
            Self::RemoveMember(member) => write!(f, "remove the member {member}"),
            Self::AcceptTokens(names) => {
                write!(f, "accept tokens that let locked keys out, at {}", listed(names))
            }
            Self::SetOption(option) => write!(f, "set the option {}", option_text(*option)),
            Self::SetRule(scope, Some(rule)) => {
                write!(
                    f,
                    "demand the approval of {rule} for {scope}, within {}",
                    format_seconds(rule.life_seconds)
                )
            }
            Self::SetRule(scope, None) => write!(f, "remove the approval rule of {scope}"),
            Self::SetRecoveryKeys(keys) => write!(f, "make these the only recovery keys: {}", listed(keys)),
        }
    }
}

fn option_text(option: GroupOption) -> String {
    let mut options = Options::default();
    options.set(option);
    let rows = OPTIONS.iter().map(|row| (row, (row.value)(&options).to_string()));
    let own = rows.filter(|(row, value)| (row.parse)(value) == Some(option));
    listed(own.map(|(row, value)| format!("{} to {value}", row.name)))
}
