//! What approvers read. An approver's own program makes these sentences from what it signs.

use super::{ApprovalStep, GuardedAction};
use crate::domain::{GroupOption, NewClient, OPTIONS, Options, PartitionChange, listed};
use crate::duration::format_seconds;
use std::fmt;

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
            Self::AddClient(name, key, NewClient { partition, role, login, keys, .. }) => write!(
                f,
                "add the client '{name}' as {role} of the partition '{}', with login by {login}, {keys} keys and the \
                 TLS key {key}",
                partition.as_ref().unwrap_or(name)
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
