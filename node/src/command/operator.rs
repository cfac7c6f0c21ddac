//! `operator`: certificates for operators on other machines.

use keyraft::operations::client_folder::certificate_files;
use keyraft::operations::files::{NewFile, prepare_folder};
use keyraft_client::operator_folder::{AUTHORITY, CERTIFICATE, KEY, MEMBERS, format_member, format_members};
use keyraft_core::domain::{
    Certification, Fingerprint, ManagementChange, OperatorRole, OperatorScope, listed,
};
use keyraft_engine::formation::ask;
use keyraft_engine::transport::{Pinned, pki};
use keyraft_protocol::{PeerAnswer, PeerRequest};

use super::credentials::NewCredentials;
use super::prelude::*;
use crate::command::client::files::{read_certificate, read_signed_request};
use crate::config::address::of_peers;
use crate::files::text_file::{Access, replace_file};
use crate::secret::SecretSource;

/// Manage the certificates of operators on other machines
#[derive(Debug, Subcommand)]
pub enum OperatorCommand {
    /// Create a folder for --operator, with a new key or for a certificate request. By default it permits every command, including the use of keys
    Add(OperatorAdd),
    /// Create an operator's folder with the join secret of a group that forms itself. An earlier folder of this
    /// operator stops working
    Enroll(Enroll),
    /// Update the members' addresses in the folder of --operator. Run this after the address of a member has changed
    Refresh,
    /// Change the partitions that an operator is limited to
    Set {
        /// Name of the operator
        name: Name,
        /// One of its partitions from now on. Repeat the option for several
        #[arg(long, value_name = "NAME", required_unless_present = "whole_group")]
        partition: Vec<Name>,
        /// Permit all partitions, and the management of the group
        #[arg(long, conflicts_with = "partition")]
        whole_group: bool,
    },
    /// List operators with a certificate
    List,
    /// Revoke the access of an operator, and all open invitations
    Remove {
        /// Name of the operator
        name: Name,
    },
    /// Refuse an operator at once, until 'keyraft operator resume'. Its requests and approvals end, and all open
    /// invitations if it may invite members. Under an approval rule, one approver or root on a member can do this alone
    Suspend {
        /// Name of the operator
        name: Name,
    },
    /// End the suspension of an operator. This needs the same approval as its removal
    Resume {
        /// Name of the operator
        name: Name,
    },
}

/// Options of `operator add`.
#[derive(Debug, Args)]
pub struct OperatorAdd {
    /// Name of the operator: 1 to 64 characters of a-z, 0-9 and '-'
    name: Name,
    /// Directory for the new files members.txt, certificate.pem, authority.pem and, without --csr, key.pem
    #[arg(long, value_name = "FOLDER")]
    out: PathBuf,
    /// Certify the P-256 key in this certificate request instead of creating a key, so that only the operator holds it
    #[arg(long, value_name = "FILE")]
    csr: Option<PathBuf>,
    /// Permit only the status, the dashboard and lists: no change, no use of a key, no secret value
    #[arg(long)]
    read_only: bool,
    /// Permit only 'backup create' and the status
    #[arg(long, conflicts_with_all = ["read_only", "partition"])]
    backup_only: bool,
    /// Permit only this partition with its keys, PINs and clients. Repeat the option for several
    #[arg(long, value_name = "NAME")]
    partition: Vec<Name>,
    /// Give an existing operator a new key with the same permissions. The old folder stops working. If the
    /// operator may invite members, all open invitations are revoked
    #[arg(long, conflicts_with_all = ["read_only", "backup_only", "partition"])]
    replace: bool,
}

impl OperatorAdd {
    /// None for an operator that keeps its role.
    fn role(&self) -> Option<OperatorRole> {
        (!self.replace).then(|| match (self.backup_only, self.read_only) {
            (true, _) => OperatorRole::BackupOnly,
            (_, true) => OperatorRole::ReadOnly(scope_of(&self.partition)),
            _ => OperatorRole::Full(scope_of(&self.partition)),
        })
    }
}

impl Action for OperatorCommand {
    const TASK: Task = Task::ManageGroup(3);
    const EXAMPLES: &[&str] = &[
        "operator add ann --out ann/",
        "operator add bob --csr bob.csr --out bob/",
        "operator enroll backup --backup-only --out backup/ --peers a.internal --join-secret-file join-secret",
        "operator list",
        "operator refresh --operator ann/",
        "operator remove ann",
        "operator set ann --partition web",
        "operator suspend ann --operator bob/",
        "operator resume ann",
    ];

    fn question(&self) -> Option<String> {
        let (Self::Remove { name } | Self::Add(OperatorAdd { name, replace: true, .. })) = self else {
            return None;
        };
        Some(format!("revokes the present folder of the operator {name}, and open invitations"))
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        let Self::Enroll(enroll) = self else { return self.at_member(global) };
        crate::process::harden_process()?;
        runtime(false)?.block_on(enroll.write_folder(global.deadline()))?;
        let (operator, folder) = (enroll.name.clone(), enroll.out.display().to_string());
        let text =
            format!("the operator {operator} is enrolled. Use {folder} with --operator or KEYRAFT_OPERATOR");
        Ok(CommandOutput::new(text, Folder { operator, folder, read_only: None, key: None }))
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Add(add) => certify(client, &add.name, &add.out, add.role(), add.csr.as_deref()).await,
            Self::Set { name, partition, .. } => {
                let scope = scope_of(partition);
                client.manage(ManagementChange::SetOperatorScope(name.clone(), scope.clone())).await?;
                Ok(CommandOutput::done(format!("the operator {name} has access to {scope}")))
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
                let read_only =
                    read_only.into_iter().flatten().map(|(name, _)| (name, OperatorRole::of_group(true)));
                let roles = client.request_if_allowed(&group, typed::operator_roles()).await?;
                Ok(list_operators(
                    &all,
                    &roles.unwrap_or_else(|| read_only.collect()),
                    &group.suspended_operators,
                ))
            }
            Self::Remove { name } => {
                client.manage(ManagementChange::RemoveOperator(name.clone())).await?;
                Ok(CommandOutput::done(format!(
                    "the operator {name} was removed, and open invitations were revoked"
                )))
            }
            Self::Suspend { name } => {
                client.manage(ManagementChange::SuspendOperator(name.clone())).await?;
                Ok(CommandOutput::done(format!(
                    "the operator {name} is suspended until 'keyraft operator resume {name}'. What it has changed remains"
                )))
            }
            Self::Resume { name } => {
                client.manage(ManagementChange::ResumeOperator(name.clone())).await?;
                Ok(CommandOutput::done(format!("the operator {name} is resumed")))
            }
        }
    }
}

/// `operator add --replace`.
pub(crate) async fn replace_operator(client: Requests<'_>, name: &Name, out: &Path) -> Result<CommandOutput> {
    certify(client, name, out, None, None).await
}

/// Adds an operator with a role, or without one replaces its key. The key is a new one, or that of the request in `csr`.
async fn certify(
    client: Requests<'_>,
    name: &Name,
    out: &Path,
    role: Option<OperatorRole>,
    csr: Option<&Path>,
) -> Result<CommandOutput> {
    let objects = client.objects()?;
    let members = format_members(&objects.settings().await?);
    let read_only = role.as_ref().map(|role| matches!(role, OperatorRole::ReadOnly(_)));
    let send = async |request: Vec<u8>| match role {
        None => objects.certify(name, &request, &Certification::ReplaceOperator).await,
        // Groups of older releases know only this request.
        Some(OperatorRole::Full(OperatorScope::Group) | OperatorRole::ReadOnly(OperatorScope::Group)) => {
            client.request(typed::add_operator(name.clone(), request, read_only == Some(true))).await
        }
        Some(role) => objects.certify(name, &request, &Certification::AddOperator(role)).await,
    };
    let folder = out.display().to_string();
    let (key, next) = if let Some(csr) = csr {
        let key = write_folder(csr, out, members, send).await?;
        let next = format!(
            "The SHA-256 of its key is {key}. The files in {folder} are not secret: copy them into the folder with the \
             operator's {KEY}"
        );
        (Some(key.to_string()), next)
    } else {
        let new = NewCredentials::begin(out, &format!("operator-{name}"), MEMBERS)?;
        let answer = send(new.signing_request()?).await;
        new.finish(answer, &members, &[])?;
        (None, format!("Copy {folder} to its machine in a way that keeps {KEY} secret"))
    };
    let done = match read_only {
        Some(_) => "was added",
        None => "has a new key in place of its old one, and its open invitations were revoked",
    };
    let text = format!(
        "the operator {name} {done}. {next}, and name that folder with --operator or KEYRAFT_OPERATOR"
    );
    Ok(CommandOutput::new(text, Folder { operator: name.clone(), folder, read_only, key }))
}

fn scope_of(partitions: &[Name]) -> OperatorScope {
    if partitions.is_empty() {
        OperatorScope::Group
    } else {
        OperatorScope::Partitions(partitions.iter().cloned().collect())
    }
}

fn list_operators(
    operators: &[(Name, Fingerprint)],
    roles: &BTreeMap<Name, OperatorRole>,
    suspended: &[Name],
) -> CommandOutput {
    let full = OperatorRole::of_group(false);
    let json = operators.iter().map(|(name, key)| {
        Operator::new(name, key, roles.get(name).unwrap_or(&full), suspended.contains(name))
    });
    let rows = json.clone().map(|it| {
        let role = match (it.backup_only, it.read_only) {
            (true, _) => "backup-only",
            (_, true) => "read-only",
            _ => "full",
        };
        let access = match it.partitions {
            None => role.into(),
            Some(names) if names.is_empty() => format!("{role} in no partition"),
            Some(names) => format!("{role} in {}", listed(names)),
        };
        let access = if it.suspended { format!("SUSPENDED, otherwise {access}") } else { access };
        vec![it.operator.to_string(), it.key, access]
    });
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
        #[serde(skip_serializing_if = "Option::is_none")] key: Option<String>,
    }
    struct Operators { operators: Vec<Operator> }
    struct Operator(name: &Name, key: &Fingerprint, role: &OperatorRole, is_suspended: bool) {
        operator: Name = name.clone(),
        key: String = key.to_string(),
        read_only: bool = matches!(role, OperatorRole::ReadOnly(_)),
        backup_only: bool = *role == OperatorRole::BackupOnly,
        partitions: Option<std::collections::BTreeSet<Name>> = role.partitions().cloned(),
        suspended: bool = is_suspended,
    }
}

// `operator add --csr`: the public files for an operator that has created its own key.

/// Gets the request in `csr` certified, writes all files of a folder but the key, and returns that key's fingerprint.
async fn write_folder(
    csr: &Path,
    out: &Path,
    members: String,
    certify: impl AsyncFnOnce(Vec<u8>) -> Result<typed::Certified, ApiError>,
) -> Result<Fingerprint> {
    let request = read_signed_request(csr)?;
    let key = pki::request_fingerprint(&request).map_err(|why| {
        let help = "create the request with 'openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256'";
        CommandError::usage(format!("--csr {}: {why}", csr.display()), help)
    })?;
    // The command can be repeated, but does not replace the files that belong to another key.
    let present = read_certificate(&out.join(CERTIFICATE), None).ok();
    let is_own = present.is_some_and(|certificate| pki::fingerprint(&certificate) == Ok(key));
    prepare_folder(out, if is_own { &[] } else { &[CERTIFICATE, AUTHORITY, MEMBERS] })?;
    let [certificate, authority] = certificate_files(&certify(request).await?, &[]);
    [certificate, authority, NewFile::public(MEMBERS, members)]
        .iter()
        .try_for_each(|file| file.write(out))?;
    Ok(key)
}

// `operator enroll`: an operator's folder for a job that has only the join secret.

/// An operator, and the way to its group.
#[derive(Debug, Args)]
pub struct Enroll {
    /// Name of the operator. The members must list it in formation.operators
    pub name: Name,
    /// Directory for the new files
    #[arg(long, value_name = "FOLDER")]
    pub out: PathBuf,
    /// Let the operator only create backups
    #[arg(long)]
    pub backup_only: bool,
    /// Addresses of one or more members, separated by commas
    #[arg(long, env = "KEYRAFT_PEERS", value_name = "HOST[:PORT]", value_delimiter = ',', required = true)]
    pub peers: Vec<String>,
    /// File with the group's join secret
    #[arg(long, env = "KEYRAFT_JOIN_SECRET_FILE", value_name = "FILE")]
    pub join_secret_file: PathBuf,
}

impl Enroll {
    /// Asks the members in turn, until one has a quorum or the time is over.
    async fn write_folder(&self, limit: Duration) -> Result<()> {
        let (_, secret) = SecretSource::File(self.join_secret_file.clone()).read_join_secret()?;
        let new = NewCredentials::begin(&self.out, &format!("operator-{}", self.name), MEMBERS)?;
        let request = PeerRequest::Enroll(
            self.name.clone(),
            new.signing_request()?,
            self.backup_only.then_some(OperatorRole::BackupOnly),
        );
        let (peers, end) = (of_peers(&self.peers, None), tokio::time::Instant::now() + limit);
        let mut failures = BTreeMap::new();
        // During a rolling restart, only some members may have the new secret or the new list of operators.
        let mut is_refused = peers.is_empty();
        for peer in peers.iter().cycle() {
            let Ok(answer) = tokio::time::timeout_at(end, ask(&Pinned, &secret, peer, &request)).await else {
                break;
            };
            let failure = match answer {
                Ok(PeerAnswer::Enrolled(certificate, topology)) => {
                    let lines =
                        topology.members.iter().map(|member| format_member(&member.address, member.tls));
                    let members: String = lines.collect();
                    return new.finish(Ok((certificate, topology)), &members, &[]);
                }
                Ok(PeerAnswer::Refused(why)) => ApiError::new(FailureKind::Forbidden, why),
                Ok(PeerAnswer::Later(why)) => ApiError::new(FailureKind::Busy, why),
                Ok(PeerAnswer::NeedsApproval(id)) => return Err(new.fail(ApiError::needs_approval(id))),
                Ok(_) => ApiError::new(FailureKind::Busy, "it has no group yet"),
                Err(failure) => failure,
            };
            failures.insert(peer, failure);
            is_refused = failures.values().all(|failure| failure.kind == FailureKind::Forbidden);
            tokio::time::sleep(limits::RECONNECT_MAX).await;
        }
        let reasons = peers.iter().map(|peer| {
            format!("{peer}: {}", failures.get(peer).map_or("no answer in time", |failure| &failure.message))
        });
        let what = format!("no member has enrolled the operator: {}", reasons.collect::<Vec<_>>().join("; "));
        Err(new
            .fail(ApiError::new(if is_refused { FailureKind::Refused } else { FailureKind::Deadline }, what)))
    }
}
