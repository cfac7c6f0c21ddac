//! A run of setup that finds a member: what it refuses, and what it changes.

use super::arguments::{DEFAULT_DATA, Setup};
use super::files::{self, Installation};
use super::invitation::{SetupInvitation, read_invitation};
use super::plan::{Mode, invitation_variable};
use super::settings;
use crate::command::prelude::*;
use crate::config::address;
use keyraft::operations::ensure::existing_member;
use keyraft_engine::member::FIRST_MEMBER;
use keyraft_protocol::LockStatus;
use keyraft_token::SlotChoice;

fn refusal(installation: &Installation, why: impl std::fmt::Display) -> CommandError {
    let what = format!("{} already configures a member, and {why}", installation.config.display());
    CommandError::refused(
        what,
        "'keyraft status' shows it. To start again, see 'Remove a member' in docs/how-to/install.md",
    )
}

/// Refuses options that describe another member than the one in the files.
pub(super) fn check_files(installation: &Installation, options: &Setup) -> Result<()> {
    let config = Config::load(&installation.config)?;
    let existing = existing_member(&config.member.dir)?;
    let invitation = match &options.join {
        // The invitation is used up, so its file may have been deleted.
        Some(path) => (path.as_os_str() == "-" || path.exists()).then(|| read_invitation(path)),
        None => invitation_variable().map(|text| SetupInvitation::parse(&text)),
    };
    let why = if invitation.transpose()?.is_some_and(|it| it.invitation.group != existing.group) {
        "the invitation is from another group"
    } else if options.new_group && existing.member != FIRST_MEMBER {
        "it has joined its group, and not created it"
    } else if options.data != Path::new(DEFAULT_DATA) && installation.data != config.member.dir {
        "it has another data directory"
    } else if options.module.is_some() && config.member.module().is_none() {
        "it has the embedded token"
    } else {
        return Ok(());
    };
    Err(refusal(installation, format!("{why}. Nothing was changed")))
}

/// Refuses the options of another machine, with which a member that works would not start again.
pub(super) fn check_same_member(installation: &Installation, options: &Setup) -> Result<()> {
    let config = Config::load(&installation.config)?;
    let why = if Mode::requested(options)? == Some(Mode::Restore) {
        "a restore does not replace it".into()
    } else if options.name.as_ref().is_some_and(|name| *name != config.member.name) {
        format!("its name is '{}'", config.member.name)
    } else if options.module.is_some()
        && (options.token_label != config.token_label
            || options.token_slot.is_some_and(|slot| config.member.token.slot != SlotChoice::Number(slot)))
    {
        "it has another token".into()
    } else {
        return check_files(installation, options);
    };
    Err(refusal(installation, format!("{why}. Nothing was changed")))
}

/// Refuses options that describe another group than that of the running member.
pub(super) fn check_group(
    installation: &Installation,
    options: &Setup,
    group: &GroupStatus,
    lock: Option<&LockStatus>,
) -> Result<()> {
    if options.label.as_ref().is_some_and(|label| *label != group.label) {
        return Err(refusal(installation, format!("its group has the label '{}'", group.label)));
    }
    // Peers have compared it before the join, and also accept a key that the group has replaced since.
    if options.peers.is_empty()
        && options
            .public_recovery_key()?
            .is_some_and(|key| group.recovery.iter().all(|(_, copy)| copy.recipient != *key))
    {
        return Err(CommandError {
            help: "give one that 'keyraft recovery-key list' shows, or run 'keyraft recovery-key add'".into(),
            ..refusal(installation, "its group does not have this recovery key")
        });
    }
    if options.locked && lock.is_none_or(|lock| lock.smk.is_none()) {
        return Err(refusal(installation, "its group is not locked"));
    }
    Ok(())
}

/// Brings the configuration and the copies of secrets up to date. Everything is checked before the first file is
/// written. Returns true if the member has to restart for one.
pub(super) fn update_files(
    installation: &Installation,
    options: &Setup,
    respects_edits: bool,
) -> Result<bool> {
    // Release 0.2.0 ignored the variables of a member that is set up, so the files that they name may be gone.
    let mut options = options.clone();
    options.token_initialize_args_file.take_if(|path| respects_edits && !path.is_file());
    let (old, earlier) = (Config::load(&installation.config)?, installation.earlier_options());
    // Its client and its places go by its name, and with that of another member it would not start.
    if let Some(name) = options.name.take_if(|name| *name != old.member.name) {
        eprintln!("warning: the member keeps its name '{}', and does not become '{name}'", old.member.name);
    }
    options.listen = options
        .listen
        .or_else(|| earlier.as_ref()?.contains_key("member.listen").then_some(old.member.listen));
    let (given, (_, config)) = (settings::given(&options)?, Config::read(&installation.config)?);
    let mut earlier = match earlier {
        Some(earlier) => earlier,
        None if respects_edits && options.peers.is_empty() => assume_unchanged(&config, &given)?,
        None => toml::Table::new(),
    };
    let is_complete = matches!(Mode::requested(&options), Ok(Some(_)));
    let mut changes = settings::changes(given, &mut earlier, is_complete, respects_edits);
    // A default follows the address that it was derived from.
    if options.listen.is_none()
        && old.member.listen == address::listening(&old.member.advertise)
        && let Some((_, Some(toml::Value::String(advertise)))) =
            changes.iter().find(|(key, _)| *key == "member.advertise")
    {
        changes.push(("member.listen", Some(address::listening(advertise).to_string().into())));
    }
    let (config, mut changed) = settings::edit(&config, changes)?;
    let (new, has_new_config) = (super::options::check_config(installation, &config)?, !changed.is_empty());
    let secrets =
        settings::outdated_secrets(installation, &options, (&old, &new), &mut earlier, respects_edits)?;
    changed.extend(secrets.iter().map(|(name, _)| name));
    if !changed.is_empty() {
        installation.set_restart_due(true)?;
    }
    secrets.iter().try_for_each(|(name, secret)| installation.write_secret(name, secret))?;
    if has_new_config {
        installation.write_config(&config)?;
    }
    // A member whose files need no change also starts if they are read-only.
    let recorded = installation.record_options(&earlier);
    if !changed.is_empty() {
        recorded?;
        eprintln!("changed: {}", changed.join(", "));
    }
    if changed.contains(&files::USER_PIN) {
        eprintln!(
            "note: that is only this machine's copy of the user PIN. 'keyraft pin set' changes the group's"
        );
    }
    Ok(!changed.is_empty() || installation.is_restart_due())
}

/// Release 0.2.0 has not recorded its options, and its users had to edit the file. So a difference counts as an edit.
fn assume_unchanged(config: &str, given: &settings::Settings) -> Result<toml::Table> {
    let mut earlier = toml::Table::new();
    for key in settings::edit(config, settings::changes(given.clone(), &mut earlier, false, false))?.1 {
        eprintln!("note: {key} differs from its variable. The file counts until the variable changes again");
    }
    Ok(earlier)
}
