//! `domain`: cloning domains.

use super::prelude::*;
use crate::encoding::hex;
use crate::output::domain_warnings;
use crate::secret::{SecretPurpose, SecretSource};
use keyraft_core::domain::DomainId;
use keyraft_protocol::{DomainChange, GroupStatus, MemberStatus, SecretBytes};
use serde_json::Value;
use std::path::PathBuf;

/// Manage cloning domains, the secrets that a member must know to receive the keys
#[derive(Debug, Subcommand)]
pub enum DomainCommand {
    /// Add a domain to the running member on this machine, which can then admit members of that domain
    Add {
        /// Name of the domain
        name: String,
        /// File or pipe with the domain's secret. The member stores the secret encrypted to its token
        #[arg(long, value_name = "FILE")]
        secret_file: PathBuf,
    },
    /// Remove an added domain from the running member on this machine
    Remove {
        /// Name of the domain
        name: String,
    },
    /// List the domains of all members
    List,
}

impl Action for DomainCommand {
    const TASK: Task = Task::ManageGroup(6);
    const EXAMPLES: &[&str] =
        &["domain add partner --secret-file partner-secret", "domain list", "domain remove partner"];

    fn question(&self) -> Option<String> {
        let Self::Remove { name } = self else { return None };
        Some(format!("erases this member's secret of the cloning domain '{name}'"))
    }

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let (change, text) = match self {
            Self::List => return Ok(list_domains(&client.status().await?)),
            Self::Add { name, secret_file } => {
                let secret =
                    SecretSource::File(secret_file.clone()).read(SecretPurpose::AddedDomainSecret)?;
                let secret = SecretBytes(secret.as_bytes().to_vec().into());
                (
                    DomainChange::Add { name: name.clone(), secret },
                    format!("this member has the cloning domain {name}"),
                )
            }
            Self::Remove { name } => (
                DomainChange::Remove(name.clone()),
                format!("the cloning domain {name} was removed from this member"),
            ),
        };
        Ok(CommandOutput::done(text).with_warnings(&client.request(typed::change_domain(change)).await?))
    }
}

/// `domain list`.
fn list_domains(status: &GroupStatus) -> CommandOutput {
    let cells = |row: &MemberStatus| {
        let mut domains = row.domains.iter().map(|domain| printable(&domain.to_string()));
        let configured = domains.next().unwrap_or_default();
        vec![row.member.to_string(), printable(&row.name), configured, domains.collect::<Vec<_>>().join(", ")]
    };
    let domain = |domain: &DomainId| json!({"name": domain.name, "check": hex(&domain.check)});
    let members = status.members.iter().map(|row| {
        json!({"member": row.member.to_string(), "domains": row.domains.iter().map(domain).collect::<Value>()})
    });
    let text = table(&["MEMBER", "NAME", "CONFIGURED", "ADDED"], status.members.iter().map(cells));
    CommandOutput { text, json: json!({"members": members.collect::<Value>()}) }
        .with_warnings(&domain_warnings(status))
}
