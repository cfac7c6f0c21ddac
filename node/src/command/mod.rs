//! The commands. Each is one file with its arguments, its `Action` and its output, and one line of [`Command`].
//!
//! A command runs in three steps:
//!
//! 1. Its `scope` says whether it concerns the group, one member, or the files on this machine. With `--operator`, a command
//!    that would reach another member than the operator means is refused before anything is sent.
//! 2. Its `start` does the work. By default that asks the command's `question` on a terminal, connects, and calls `run` with
//!    the way to the member. A command for a stopped member, or one that needs no member, overrides `start`. The verbs of
//!    `key` and `value` share one connection in their partition, so only their noun's `start` is called.
//! 3. It returns a text and a JSON value, and `--json` selects what is printed. The JSON's fields are declared with
//!    `fields!`, because scripts depend on their names and types. The text is for people, and may change.
//!
//! What every command at a member needs happens around `run`, so that a new command cannot forget it. A change that waits
//! for approval shows its request. A list that no quorum confirms gets a warning. A revocation that is not final yet ends
//! with its own exit code, although the change was made.
//!
//! `run` gets its requests from the caller, and opens no connection to this member itself. So the fault tester executes the
//! same commands at simulated members.
//!
//! # Adding a command
//!
//! 1. Name it by the verbs in `tests/tests/tidy/command_line.md`, and write it in the file of its noun. The comments
//!    of its arguments become the help. Its `Action` has its task, its examples and the code that runs, and a `question`
//!    if it cannot be undone.
//! 2. Add one line to the list in this file, or for a verb of `key` in `key/mod.rs`. A verb of another noun is a variant in
//!    the file of that noun.
//! 3. Run it in a script in `tests/tests/group/commands/json_fields`, once for each situation in which its JSON has
//!    different fields. Record the fields, as you would for a new field of any command, with
//!    `KEYRAFT_UPDATE_SCRIPTS=1 cargo test --workspace --test group json_fields`. A recorded field is never removed, and
//!    keeps its type.

#[macro_use]
mod action; // what a command consists of
pub(crate) mod credentials; // writes the folder of an application or an operator
mod member_lookup; // finds a member by id or name, and what depends on it
mod own_lists; // lists without a quorum
pub(crate) mod prelude; // what nearly every command uses
pub(crate) mod report; // prints results
pub(crate) mod streams; // reads and writes files

mod address;
pub(crate) mod approval;
pub mod backup;
pub mod ceremony;
pub(crate) mod client;
pub(crate) mod host_config;
pub(crate) mod key;
pub(crate) mod key_ring;
mod kmip_ca;
mod member;
pub(crate) mod operator;
pub(crate) mod option;
pub(crate) mod partition;
mod recovery_key;
mod smk;
mod value;

/// The commands that examine a group.
pub mod diagnose {
    pub mod audit;
    pub(crate) mod check;
    pub(crate) mod coverage;
    pub(crate) mod drill;
    pub(crate) mod explain;
    pub mod status;
    pub(crate) mod synchronize;
}

/// The commands that make a machine a member.
pub(crate) mod install {
    pub mod config;
    pub mod copy_module;
    pub mod init;
    pub mod invite;
    pub mod join;
    pub mod manuals;
    pub mod new_member;
    pub mod seal_pin;
    pub mod serve;
    pub mod token;
}

/// The commands that bring a member or a group back.
mod repair {
    pub mod force_quorum;
    pub mod migrate;
    pub mod recover;
}

use prelude::*;

commands! {
    /// The commands, in the order of the man page.
    pub enum Command {
        Setup(crate::setup::Setup),
        SetupToken(crate::setup::SetupToken),
        SetupMember(crate::setup::SetupMember),
        Init(install::init::Init),
        Invite(install::invite::Invite),
        Join(install::join::Join),
        Serve(install::serve::Serve),
        Status(diagnose::status::Status),
        Check(diagnose::check::Check),
        Key(key::KeyCommand),
        #[command(subcommand)] KeyRing(key_ring::KeyRingCommand),
        Value(value::ValueCommand),
        #[command(subcommand)] Smk(smk::SmkCommand),
        Lock(ceremony::Lock),
        #[command(subcommand)] Ceremony(ceremony::CeremonyCommand),
        #[command(subcommand)] RecoveryKey(recovery_key::RecoveryKeyCommand),
        #[command(subcommand)] KmipCa(kmip_ca::KmipCaCommand),
        #[command(subcommand)] Pin(partition::PinCommand),
        #[command(subcommand)] Partition(partition::PartitionCommand),
        #[command(subcommand)] Client(client::ClientCommand),
        #[command(subcommand)] HostConfig(host_config::HostConfigCommand),
        #[command(subcommand)] Operator(operator::OperatorCommand),
        #[command(subcommand)] Approval(approval::ApprovalCommand),
        Apply(crate::declared::apply::Apply),
        Export(crate::declared::export::Export),
        #[command(subcommand)] Settings(crate::declared::push::SettingsCommand),
        #[command(subcommand)] Member(member::Member),
        #[command(subcommand)] Address(address::AddressCommand),
        #[command(subcommand)] Domain(smk::DomainCommand),
        #[command(subcommand, name = "option")] GroupOption(option::Options),
        Synchronize(diagnose::synchronize::Synchronize),
        Coverage(diagnose::coverage::Coverage),
        Explain(diagnose::explain::Explain),
        Dashboard(crate::status::dashboard::Dashboard),
        #[command(subcommand)] Audit(diagnose::audit::AuditCommand),
        Drill(diagnose::drill::Drill),
        StepDown(member::StepDown),
        Recover(repair::recover::Recover),
        ForceRestore(repair::recover::ForceRestore),
        #[command(subcommand)] Backup(backup::BackupCommand),
        ForceQuorum(repair::force_quorum::ForceQuorum),
        Migrate(repair::migrate::Migrate),
        #[command(subcommand)] Token(install::token::TokenCommand),
        #[command(subcommand)] Config(install::config::ConfigCommand),
        KmsPlugin(crate::kms_plugin::KmsPlugin),
        CopyModule(install::copy_module::CopyModule),
        Demo(crate::demo::Demo),
        Manuals(install::manuals::Manuals),
    }
}

impl Command {
    /// Executes it at this member, and returns its output.
    pub async fn execute(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let view = self.run(client, global).await?;
        client.confirm_final().await?;
        Ok(view)
    }
}
