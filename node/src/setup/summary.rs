//! What was set up, and the next steps.

use super::arguments::Setup;
use super::files::{self, Installation};
use super::group::is_founder;
use super::plan::Mode;
use super::restore;
use crate::command::prelude::*;
use keyraft_protocol::LockStatus;

const MOVE_THE_KEY: &str = "Move the recovery key to a safe place off this machine. It decrypts all keys";
const BACKUPS_ARE_ON: &str =
    "\nkeyraft-backup.timer now writes a backup every day, to /var/lib/keyraft-backup by default.";
const KEEP_DELETED_DAYS: u64 = limits::KEEP_DELETED_DEFAULT_SECONDS / 86_400;

/// The output of the run that has finished the setup.
pub(super) fn summary(
    installation: &Installation,
    config: &Config,
    (status, lock): (&GroupStatus, Option<&LockStatus>),
    mode: Mode,
    options: &Setup,
    enabled_backups: bool,
) -> CommandOutput {
    let (member, count) = (status.answered_by, status.members.len());
    let mut text = format!(
        "'{}' is set up as {member} of group '{}' at {}. The group has {count} member{}.",
        config.member.name,
        status.label,
        config.member.advertise,
        if count == 1 { "" } else { "s" }
    );
    if is_founder(mode, member) {
        text.push_str(&format!(
            "\nDeleted keys can be restored for {KEEP_DELETED_DAYS} days. To change that, run 'keyraft partition set \
             default --keep-deleted TIME'."
        ));
    }
    text.extend(enabled_backups.then_some(BACKUPS_ARE_ON));
    text.push_str("\n\nNext steps:");
    let mut step = |what: &str, command: &str| text.push_str(&format!("\n- {what}:\n    {command}"));
    if !installation.uses_systemd && !options.serve {
        let command = format!("keyraft --config {} setup --serve", installation.config.display());
        step("Start the member", &command);
    }
    let needs_ceremony = lock.is_some_and(|lock| lock.waiting.contains(&member));
    if needs_ceremony {
        step(output::CEREMONY_IS_NEXT, output::REQUEST_COMMAND);
    } else if lock.is_some_and(|lock| lock.rotation_due) {
        step("Replace the locked SMK by a ceremony", output::ROTATE_COMMAND);
    }
    let written = options
        .recovery_key_out
        .as_deref()
        .map(ToOwned::to_owned)
        .filter(|path| mode == Mode::NewGroup && path.is_file());
    let recovery_key = installation.private_recovery_key().or(written);
    if let Some(path) = &recovery_key {
        step(MOVE_THE_KEY, &path.display().to_string());
    }
    if !installation.uses_systemd && !status.recovery.is_empty() {
        step("Without systemd, run this once a day", "keyraft backup create DIRECTORY --keep 30");
    }
    if mode == Mode::Restore {
        restore::next_steps(installation, &mut step);
    }
    if count < 3 && config.formation.is_none() {
        let command = "keyraft invite --with-secrets | ssh root@HOST keyraft setup --join -";
        step("Add members. A group of three survives the loss of one", command);
    }
    if mode == Mode::Restore {
        step("Create a new backup", "keyraft backup create FILE");
    } else {
        step("Create a key", "keyraft key create ec:p256 --label web");
    }
    if installation.has_own_user() {
        let command = format!("usermod -aG {} USER", files::APPLICATIONS_GROUP);
        step("Let the user of an application use the group", &command);
    }
    let json = SetupFields::new(installation, config, status, is_founder(mode, member), true);
    CommandOutput::new(text, json).with(NextSteps { recovery_key, needs_ceremony })
}

/// The output of a later run.
pub(super) fn of_repetition(
    installation: &Installation,
    config: &Config,
    (status, lock): (&GroupStatus, Option<&LockStatus>),
    has_changed: bool,
    was_running: bool,
    enabled_backups: bool,
) -> CommandOutput {
    let result = match (has_changed, installation.uses_systemd, was_running) {
        (true, true, _) => "It runs with its new settings",
        (true, false, _) => "Its new settings take effect at its next start",
        (false, true, false) => "It was started",
        (false, ..) if enabled_backups => "Its settings are unchanged",
        (false, ..) => "Nothing was changed",
    };
    let (member, name) = (status.answered_by, &config.member.name);
    let mut text = format!("'{name}' is already set up as {member} of group '{}'. {result}.", status.label);
    let needs_ceremony = lock.is_some_and(|lock| lock.waiting.contains(&member));
    if needs_ceremony {
        text += &format!("\n{}:\n    {}", output::CEREMONY_IS_NEXT, output::REQUEST_COMMAND);
    }
    text.extend(enabled_backups.then_some(BACKUPS_ARE_ON));
    let recovery_key = installation.private_recovery_key();
    text.extend(recovery_key.iter().map(|path| format!("\n{MOVE_THE_KEY}:\n    {}", path.display())));
    let has_changed = has_changed || enabled_backups || installation.uses_systemd && !was_running;
    CommandOutput::new(text, SetupFields::new(installation, config, status, false, has_changed))
        .with(NextSteps { recovery_key, needs_ceremony })
}

fields! {
    struct SetupFields(installation: &Installation, config: &Config, status: &GroupStatus, is_founder: bool, has_changed: bool) {
        changed: bool = has_changed,
        group: String = status.group.to_string(),
        member: String = status.answered_by.to_string(),
        name: String = config.member.name.clone(),
        address: String = config.member.advertise.clone(),
        config: PathBuf = installation.config.clone(),
        keep_deleted_seconds: Option<u64> = is_founder.then_some(limits::KEEP_DELETED_DEFAULT_SECONDS),
        restored_folders: Option<PathBuf> =
            Some(installation.path(files::RESTORED_FOLDERS)).filter(|path| path.exists()),
    }
    struct NextSteps { recovery_key: Option<PathBuf>, needs_ceremony: bool }
}
