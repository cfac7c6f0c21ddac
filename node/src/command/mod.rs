//! Commands that send requests to a running member.

#[path = "address.rs"]
mod addresses; // virtual addresses
#[path = "diagnose/audit.rs"]
pub(crate) mod audit; // `audit`
#[path = "backup/create.rs"]
pub(crate) mod backup; // `backup`
#[path = "backup/contents.rs"]
pub(crate) mod backup_contents; // `backup verify` and `backup list`
#[path = "backup/keys.rs"]
mod backup_objects; // `backup restore --key`
#[path = "backup/stream.rs"]
mod backup_stream; // backups on standard input and output
#[path = "ceremony/mod.rs"]
pub(crate) mod ceremony; // `ceremony`, `lock` and `token accept`
#[path = "ceremony/answer.rs"]
pub(crate) mod ceremony_answer; // the steps of a ceremony that need no member
#[path = "diagnose/check.rs"]
mod check; // `check` of a running member
#[path = "client/add.rs"]
mod client; // applications with a certificate
#[path = "client/enrollment.rs"]
mod client_enrollment; // `client renew`, and `client add` for KMIP
#[path = "client/files.rs"]
mod client_files; // the requests, certificates and keys of clients
mod credentials; // writes the folder of an application or an operator
mod dependencies; // what only some members can do
mod domain; // cloning domains
#[path = "diagnose/drill/mod.rs"]
mod drill; // `drill`
#[path = "ceremony/fingerprints.rs"]
mod fingerprints; // confirms transport keys
#[path = "repair/force_quorum.rs"]
pub(crate) mod force_quorum; // `force-quorum`
#[path = "option.rs"]
mod group; // the group and its members
pub(crate) use group::{coverage, risks};
mod host_config; // `host-config`
#[path = "key/mod.rs"]
mod key; // lists, shows, protects and moves keys
#[path = "key/adopt.rs"]
mod key_adoption; // `key adopt`
#[path = "key/copy.rs"]
mod key_copy; // `key copy`
#[path = "key/creation/mod.rs"]
mod key_creation; // `key create` and `key import`
#[path = "key/csr.rs"]
mod key_csr; // `key csr`
#[path = "key/deletion.rs"]
mod key_deletion; // `key delete`, `key restore` and `key purge`
#[path = "key/encapsulation.rs"]
mod key_encapsulation; // `key encapsulate` and `key decapsulate`
#[path = "key/fingerprint.rs"]
mod key_fingerprint; // the fingerprints in `key show` and `key list`
#[path = "key/lock.rs"]
mod key_lock; // `key lock`
#[path = "key/lookup.rs"]
mod key_lookup; // finds a key by id or label
#[path = "key/operations.rs"]
pub(crate) mod key_operations; // operations with keys
#[path = "key/selection.rs"]
mod key_selection; // which objects belong to one key (pure)
mod kmip_ca; // `kmip-ca`
mod member_lookup; // finds a member by id or name
#[path = "diagnose/synchronize.rs"]
mod member_roles; // invitations, `recovery-mode` and `synchronize`
mod operator; // operators with a certificate
mod own_lists; // lists without a quorum
mod partition; // `partition`, `client grant` and `client revoke`
#[path = "member.rs"]
mod places; // `member remove` and `member forget`
#[path = "client/quota.rs"]
mod quotas; // quotas of clients
#[path = "repair/recover.rs"]
pub(crate) mod restore; // `force-restore`
mod settings; // `settings push`
mod smk; // `smk`
#[path = "diagnose/status.rs"]
pub(crate) mod status; // `status`
mod streams; // reads and writes files

pub use backup_contents::compare as compare_backups;
pub use ceremony_answer::answer as answer_ceremony;
pub use group::status_view;

pub(crate) use client::{add as add_client, certify as certify_client};
pub(crate) use client_enrollment::is_kmip_client;
pub(crate) use key_lookup::with_label;
pub(crate) use member_roles::invite;
pub(crate) use operator::replace as replace_operator;

use crate::cli::{AuditCommand, BackupCommand, Cli, Command, TokenCommand};
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output::{self, CommandOutput};
use keyraft_core::escape;
use keyraft_protocol::typed;
use std::io::Write;

/// Executes a command at a member, and returns its output. None if the command has printed it.
pub async fn run(client: Requests<'_>, cli: &Cli) -> Result<Option<CommandOutput>, CommandError> {
    match &cli.command {
        Command::Address(command) => addresses::run(client, command).await.map(Some),
        Command::Domain(command) => domain::run(client, command).await.map(Some),
        Command::Key(command) => key::run(client, command, cli.global.json).await,
        Command::Status(options) => status::show(client, &cli.global, options.keys).await.map(|()| None),
        Command::Smk(command) => smk::run(client, command).await.map(Some),
        Command::Ceremony(command) => ceremony::run(client, command, &cli.global).await.map(Some),
        Command::Lock(options) => ceremony::lock(client, options, &cli.global).await.map(Some),
        Command::Token(TokenCommand::Accept { name }) => ceremony::accept_token(client, name).await.map(Some),
        Command::KmipCa(command) => kmip_ca::run(client, command).await.map(Some),
        Command::Member(command) => group::member(client, command, &cli.global).await.map(Some),
        Command::Client(command) => client::run(client, command).await.map(Some),
        Command::Partition(command) => partition::run(client, command).await.map(Some),
        Command::HostConfig(command) => host_config::run(client, command).await.map(Some),
        Command::Operator(command) => {
            operator::run(client, command, cli.global.operator.as_deref()).await.map(Some)
        }
        Command::Settings(command) => settings::run(client, command).await.map(Some),
        Command::Backup(BackupCommand::Create { file }) => {
            backup::create(client, file, cli.global.operator.is_some(), cli.global.json).await
        }
        Command::Backup(BackupCommand::Restore { options, keys: Some(keys), partition, allow_duplicate }) => {
            backup_objects::restore(client, options, keys, partition.as_ref(), *allow_duplicate)
                .await
                .map(Some)
        }
        Command::Explain(options) => {
            let (rows, silent) = client.request(typed::explain(options.client.clone(), options.last)).await?;
            Ok(Some(output::operations(&rows, &silent)))
        }
        Command::Audit(AuditCommand::Verify(options)) => {
            audit::verify(client, &cli.global, options).await.map(|()| None)
        }
        Command::Drill(options) => drill::run(client, options, cli.global.json).await.map(Some),
        Command::Pin(command) => group::pin(client, command).await.map(Some),
        Command::RecoveryMode(options) => member_roles::recovery_mode(client, options).await.map(Some),
        Command::GroupOption(command) => group::option(client, command, &cli.global).await.map(Some),
        other => group::run(client, other, cli.global.json).await.map(Some),
    }
}

/// Prints a result. No text in it can manipulate the terminal.
pub fn print(view: &CommandOutput, json: bool) -> Result<(), CommandError> {
    let text = if json { format!("{:#}\n", view.json) } else { format!("{}\n", view.text) };
    write_out(escape::lines(&text).as_bytes())
}

/// Writes to standard output. If the reader has closed it, this is not an error.
pub fn write_out(bytes: &[u8]) -> Result<(), CommandError> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(e) if e.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(CommandError::io("writing the result", &e))
        }
        _ => Ok(()),
    }
}

/// The error of a check that found problems.
pub fn found(lines: &[String]) -> CommandError {
    CommandError::new(Exit::CheckFailed, format!("{} found", problem_count(lines)), "")
}

/// The number of problems in words.
pub fn problem_count(lines: &[String]) -> String {
    if lines.len() == 1 { "1 problem".into() } else { format!("{} problems", lines.len()) }
}
