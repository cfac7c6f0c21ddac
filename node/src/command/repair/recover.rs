//! `recover`, and `force-restore`, which restores the keys of a group that has lost all of its tokens from a
//! member's data directory.

use super::force_quorum::NewEpoch;
use super::migrate::examine_migration;
use crate::command::diagnose::check::show_findings;
use crate::command::install::new_member::{CreateToken, create_token, created_member_output};
use crate::command::prelude::*;
use crate::engine;
use crate::recovery_key::read_private;
use crate::secret::SecretPurpose;
use clap::builder::Resettable;
use keyraft::operations::ensure::{Ensured, existing_member};
use keyraft_engine::member::{self, MemberConfig, RecoveryPlan, StartError, old_data_dir};
use keyraft_token::{Pin, TokenError};
use tokio::runtime::Runtime;

/// Use this member's token again after it was repaired or replaced
#[derive(Debug, Args)]
#[command(
    mut_arg("so_pin_file", |arg| arg.requires(Resettable::<clap::Id>::Reset).help(
        "File (mode 600) with the PIN of the token's security officer. Without --create-token, the command \
         unlocks the token with this PIN"
    )),
    mut_arg("so_pin_env", |arg| arg.requires(Resettable::<clap::Id>::Reset).help("Environment variable with that PIN")),
)]
pub struct Recover {
    #[command(flatten)]
    pub token: CreateToken,
}

/// Restore the group from this member's data directory and the recovery key, after all tokens are lost. All members
/// must be stopped, and only this member stays in the group
#[derive(Debug, Args)]
pub struct ForceRestore {
    /// The private recovery key: a file (mode 600) or a pkcs11: URI. For a split key, repeat the option with the file
    /// of each share. A new token receives all keys from this member's data directory. The other members must be
    /// stopped, and have to join again
    #[arg(long, value_name = "KEY", required = true)]
    pub recovery_key: Vec<PathBuf>,
    /// Restore even if other members are running. The restored group continues without them
    #[arg(long)]
    pub discard_other_members: bool,
    /// In a locked group: accept this member's token even if keys can be taken from it. NAME is the member's name
    #[arg(long, value_name = "NAME")]
    pub accept_token: Option<String>,
    #[command(flatten)]
    pub repair: Recover,
}

impl Action for Recover {
    const TASK: Task = Task::Diagnose(6);
    const EXAMPLES: &[&str] = &["recover", "recover --create-token --token-so-pin-file token-so-pin"];

    fn scope(&self) -> Scope {
        Scope::OneMember
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        if global.is_member_running()? {
            check_running_recovery(self)?;
            return self.at_member(global);
        }
        let config = self.prepare_offline(global)?;
        let runtime = runtime(true)?;
        // A migration needs the PIN, so the token is unlocked first.
        if !self.token.create_token
            && self.token.so_pin_source().is_some()
            && old_data_dir::identity(&config.member.dir).is_some()
            && let Some(_locked) = examine_migration(&config)?
        {
            prepare_token(&config, &self.token, &runtime)?;
            let text = "the token accepts its PIN: continue with 'keyraft migrate'";
            return Ok(CommandOutput::new(text.to_string(), Unlocked { needs_migration: true }));
        }
        // If the member is starting, or its supervisor is waiting, no other process may use its token.
        let storage = runtime.block_on(engine::open_member_storage(&config))?;
        let is_unlocked = prepare_token(&config, &self.token, &runtime)?;
        let settings = config.member_config()?;
        // A token that has kept its keys needs no other member.
        let joined = if is_unlocked && runtime.block_on(member::check(&settings)).errors.is_empty() {
            None
        } else {
            Some(runtime.block_on(member::rejoin_with_new_token(&settings, storage.log, storage.store))?)
        };
        let created = Ensured { joined, ..existing_member(&settings.dir)? };
        let text = format!(
            "{} of group {} can use its token again: start it with 'keyraft serve'",
            created.member, created.group
        );
        Ok(created_member_output(text, &created, true))
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        match client.request(typed::recover()).await? {
            None => Ok(CommandOutput::done("this member rejoins as soon as it has caught up")),
            Some(lines) if lines.is_empty() => {
                Ok(CommandOutput::done("the token works: there is nothing to recover"))
            }
            Some(lines) => with_findings(&lines, show_findings(&lines), global.json),
        }
    }
}

impl Action for ForceRestore {
    const TASK: Task = Task::Dangerous(4);
    const EXAMPLES: &[&str] =
        &["force-restore --recovery-key recovery.key --create-token --token-so-pin-file token-so-pin"];

    fn scope(&self) -> Scope {
        Scope::DataDirectory
    }

    fn question(&self) -> Option<String> {
        let question = "removes all other members from the group, and loses the changes that only they have";
        (!self.discard_other_members).then(|| question.into())
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        if global.is_member_running()? {
            return Err(CommandError::usage(
                "--recovery-key is for a group that has lost all of its tokens, but this member is still running",
                "see 'keyraft status'. If all tokens of the group are lost, stop every member and run this command again",
            ));
        }
        let config = self.prepare_offline(global)?;
        let runtime = runtime(true)?;
        let key = read_private(&self.recovery_key)?;
        let storage = runtime.block_on(engine::open_member_storage(&config))?;
        let (settings, discards) = (config.member_config()?, self.discard_other_members);
        let restore = RecoveryPlan::examine_restore(&settings, key, discards, storage.log, storage.store);
        let restore = runtime.block_on(restore)?.accepting(self.accept_token.as_slice());
        prepare_token(&config, &self.repair.token, &runtime)?;
        runtime.block_on(finish(&settings, restore))
    }
}

/// Refuses the options that are for a stopped member.
fn check_running_recovery(options: &Recover) -> Result<()> {
    let (what, help) = if options.token.create_token {
        (
            "--create-token creates a new token, but the member is still running with its old one",
            "stop the member, then run this command again. To continue with the old token, omit --create-token",
        )
    } else if options.token.so_pin_source().is_some() {
        (
            "the security officer's PIN unlocks a token, but the member is still running with it",
            "stop the member, then run this command again",
        )
    } else {
        return Ok(());
    };
    Err(CommandError::usage(what, help))
}

/// Creates or unlocks the token, if the options ask for that. True if an existing token accepts the PIN now.
fn prepare_token(config: &Config, options: &CreateToken, runtime: &Runtime) -> Result<bool> {
    if let Some(so_pin) = options.read_so_pin()? {
        return create_token(config, &so_pin, true).map(|()| false);
    }
    let Some(source) = options.so_pin_source() else { return Ok(false) };
    let so_pin = Pin::new(source.read(SecretPurpose::NewTokenSoPin)?.to_string());
    runtime.block_on(member::unlock_token(&config.member_config()?, so_pin)).map(|()| true).map_err(|error| {
        let is_so_pin = matches!(
            error,
            StartError::Token(TokenError::WrongPin | TokenError::PinLocked) | StartError::PinRefusedBefore(_)
        );
        let help = if is_so_pin { "this concerns the PIN of the token's security officer" } else { "" };
        CommandError { help: help.into(), ..error.into() }
    })
}

/// Imports the keys into the configured token, and prints the next steps.
async fn finish(settings: &MemberConfig, restore: RecoveryPlan) -> Result<CommandOutput> {
    let result = restore.force_new_cluster(settings).await?;
    for warning in &result.warnings {
        eprintln!("warning: {warning}");
    }
    let text = format!(
        "{} is now the only member of group {} (epoch {}). Start it with 'keyraft serve', which restores {} \
         objects to its token. To use the other machines again, empty their data directories and let them \
         join with new invitations ('keyraft invite'). The clients are suspended until you run \
         'keyraft client resume'",
        result.member, result.group, result.next, result.objects
    );
    let lost = output::names(result.lost.iter().map(|(id, ..)| id));
    Ok(CommandOutput::new(text, NewEpoch::new(&result)).with(Lost { lost }))
}

fields! {
    struct Unlocked { needs_migration: bool }
    struct Lost { lost: Vec<String> }
}
