//! `domain`: cloning domains.

use super::prelude::*;
use crate::output::domain_warnings;
use crate::secret::{SecretPurpose, SecretSource};
use keyraft_core::domain::DomainId;
use keyraft_core::names::quoted;
use keyraft_protocol::{DomainChange, MemberStatus, SecretBytes};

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

fn list_domains(status: &GroupStatus) -> CommandOutput {
    let cells = |row: &MemberStatus| {
        let mut domains = row.domains.iter().map(|domain| printable(&domain.to_string()));
        let configured = domains.next().unwrap_or_default();
        vec![
            row.member.to_string(),
            quoted(&row.name).into(),
            configured,
            domains.collect::<Vec<_>>().join(", "),
        ]
    };
    let members = status.members.iter().map(MemberDomains::new).collect();
    let text = table(&["MEMBER", "NAME", "CONFIGURED", "ADDED"], status.members.iter().map(cells));
    CommandOutput::new(text, Domains { members }).with_warnings(&domain_warnings(status))
}

fields! {
    struct Domains { members: Vec<MemberDomains> }
    struct MemberDomains(row: &MemberStatus) {
        member: String = row.member.to_string(),
        domains: Vec<Domain> = row.domains.iter().map(Domain::new).collect(),
    }
    struct Domain(domain: &DomainId) {
        name: String = domain.name.clone(),
        check: String = hex(&domain.check),
    }
}
