//! `operator`: certificates for operators on other machines.

mod enroll; // with the join secret

use super::credentials::NewCredentials;
use super::prelude::*;
use crate::text_file::{Access, replace_file};
use keyraft_client::operator_folder::{KEY, MEMBERS, format_members};
use keyraft_core::domain::{Certification, Fingerprint, ManagementChange};

/// Manage the certificates of operators on other machines
#[derive(Debug, Subcommand)]
pub enum OperatorCommand {
    /// Create a key and a certificate for --operator. They permit every command, including the use of keys
    Add {
        /// Name of the operator: 1 to 64 characters of a-z, 0-9 and '-'
        name: Name,
        /// Directory for the new files members.txt, key.pem, certificate.pem and authority.pem
        #[arg(long, value_name = "FOLDER")]
        out: PathBuf,
        /// Permit only the status, the dashboard and lists: no change, no use of a key, no secret value
        #[arg(long)]
        read_only: bool,
        /// Give an existing operator a new key with the same permissions. The old folder stops working, and all open
        /// invitations are revoked
        #[arg(long, conflicts_with = "read_only")]
        replace: bool,
    },
    /// Create an operator's folder with the join secret of a group that forms itself. An earlier folder of this
    /// operator stops working
    Enroll(enroll::Enroll),
    /// Update the members' addresses in the folder of --operator. Run this after the address of a member has changed
    Refresh,
    /// List operators with a certificate
    List,
    /// Revoke the access of an operator, and all open invitations
    Remove {
        /// Name of the operator
        name: Name,
    },
}

impl Action for OperatorCommand {
    const TASK: Task = Task::ManageGroup(3);
    const EXAMPLES: &[&str] = &[
        "operator add ann --out ann/",
        "operator enroll backup --out backup/ --peers a.internal --join-secret-file join-secret",
        "operator list",
        "operator refresh --operator ann/",
        "operator remove ann",
    ];

    fn question(&self) -> Option<String> {
        let (Self::Remove { name } | Self::Add { name, replace: true, .. }) = self else { return None };
        Some(format!("revokes the present folder of the operator {name}, and open invitations"))
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        let Self::Enroll(enroll) = self else { return self.at_member(global) };
        crate::process::harden_process()?;
        runtime(false)?.block_on(enroll.write_folder(global.deadline()))?;
        let (operator, folder) = (enroll.name.clone(), enroll.out.display().to_string());
        let text =
            format!("the operator {operator} is enrolled. Use {folder} with --operator or KEYRAFT_OPERATOR");
        Ok(CommandOutput::new(text, Folder { operator, folder, read_only: None }))
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Add { name, out, replace: true, .. } => replace_operator(client, name, out).await,
            Self::Add { name, out, read_only, .. } => {
                let members = format_members(&client.objects()?.settings().await?);
                let new = NewCredentials::begin(out, &format!("operator-{name}"), MEMBERS)?;
                let add = typed::add_operator(name.clone(), new.signing_request()?, *read_only);
                new.finish(client.request(add).await, &members, &[])?;
                let folder = out.display().to_string();
                let text = format!(
                    "the operator {name} was added. Copy {folder} to its machine in a way that keeps {KEY} secret, \
                 and use it there with --operator or KEYRAFT_OPERATOR"
                );
                Ok(CommandOutput::new(
                    text,
                    Folder { operator: name.clone(), folder, read_only: Some(*read_only) },
                ))
            }
            Self::Enroll(_) => Err(needs_no_member()),
            Self::Refresh => {
                let folder = global
                    .operator
                    .as_deref()
                    .ok_or_else(|| CommandError::usage("no folder was specified", "add --operator FOLDER"))?;
                let members = format_members(&client.objects()?.settings().await?);
                let path = folder.join(MEMBERS);
                replace_file(&path, &members, Access::PUBLIC)?;
                Ok(CommandOutput::done(format!("{} lists the current members", path.display())))
            }
            Self::List => {
                let all = client.request(typed::operators()).await?;
                let group = client.request(typed::status_at_read_index()).await?;
                let read_only = client.request_if_allowed(&group, typed::read_only_operators()).await?;
                Ok(list_operators(&all, &read_only.unwrap_or_default()))
            }
            Self::Remove { name } => {
                client.manage(ManagementChange::RemoveOperator(name.clone())).await?;
                Ok(CommandOutput::done(format!(
                    "the operator {name} was removed, and open invitations were revoked"
                )))
            }
        }
    }
}

/// `operator add --replace`.
pub(crate) async fn replace_operator(client: Requests<'_>, name: &Name, out: &Path) -> Result<CommandOutput> {
    let objects = client.objects()?;
    let members = format_members(&objects.settings().await?);
    let new = NewCredentials::begin(out, &format!("operator-{name}"), MEMBERS)?;
    let answer = objects.certify(name, &new.signing_request()?, &Certification::ReplaceOperator).await;
    new.finish(answer, &members, &[])?;
    let folder = out.display().to_string();
    let text = format!(
        "the operator {name} has a new key in place of its old one, and open invitations were revoked. Copy {folder} \
         to its machine in a way that keeps {KEY} secret"
    );
    Ok(CommandOutput::new(text, Folder { operator: name.clone(), folder, read_only: None }))
}

/// `operator list`.
fn list_operators(operators: &[(Name, Fingerprint)], read_only: &[(Name, Fingerprint)]) -> CommandOutput {
    let all = || operators.iter().map(|row| (&row.0, hex(&row.1.0), read_only.contains(row)));
    let rows = all().map(|(name, key, read_only)| {
        vec![name.to_string(), key, if read_only { "read-only" } else { "full" }.into()]
    });
    let json = all().map(|(name, key, read_only)| Operator { operator: name.clone(), key, read_only });
    let text = if operators.is_empty() {
        "no operator has a certificate: 'keyraft operator add' creates one".into()
    } else {
        table(&["OPERATOR", "KEY SHA-256", "ACCESS"], rows)
    };
    CommandOutput::new(text, Operators { operators: json.collect() })
}

fields! {
    struct Folder {
        operator: Name,
        folder: String,
        #[serde(skip_serializing_if = "Option::is_none")] read_only: Option<bool>,
    }
    struct Operators { operators: Vec<Operator> }
    struct Operator { operator: Name, key: String, read_only: bool }
}
