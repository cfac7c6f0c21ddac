//! `backup restore` of a whole group.

use super::file::{BackupRestore, SummaryFields, describe_backup, verify_backup};
use crate::command::install::new_member::{NewMember, clear_attempt};
use crate::command::prelude::*;
use crate::config::secrets::Inputs;
use keyraft::operations::ensure::Origin;
use keyraft_core::domain::{ClusterEpoch, list_recovery_keys};
use keyraft_engine::member::RestoreReport;

/// Verifies the whole backup, and then creates the configured member from it.
pub(super) fn restore_group(
    global: &Global,
    config: &Config,
    options: &BackupRestore,
) -> Result<CommandOutput> {
    let mut inputs = Inputs::default();
    let member = NewMember::read(config, options.token.read_so_pin(), &mut inputs);
    let member = inputs.finish(member)?;
    let backup = verify_backup(&options.file, &options.recovery_key)?
        .accepting(options.accept_token.as_slice())
        .accepting_unconfirmed(options.accept_unconfirmed)
        .map_err(|error| CommandError::refused(error, ""))?;
    let recovery_keys = list_recovery_keys(&backup.state().recovery_keys(), "and");
    let ensured = member.bring_up(global, Origin::Backup(Box::new(backup), None))?;
    let report = ensured.restored.expect("the origin is a backup");
    clear_attempt(config)?;
    warn_of_unsupported(&report);
    let text = format!(
        "restored {}. This member is {}, the only one of epoch {}: start it with 'keyraft serve', then add \
         others with 'keyraft invite'\nIts clients are suspended until you run 'keyraft client resume'\nThe group has the recovery keys of the backup's time: {recovery_keys}",
        describe_backup(&report.backup),
        report.backup.member,
        report.epoch
    );
    let (epoch, unsupported) = (report.epoch, report.unsupported.into_keys().collect());
    Ok(CommandOutput::new(text, SummaryFields::new(&report.backup)).with(Restored { epoch, unsupported }))
}

pub(crate) fn warn_of_unsupported(report: &RestoreReport) {
    if let Some((object, reason)) = report.unsupported.first_key_value() {
        eprintln!(
            "warning: this token does not support {} of the keys (object {object}: {reason}). They can be used \
             when a member joins whose token does. 'keyraft coverage' lists them",
            report.unsupported.len()
        );
    }
    if let Some(object) = report.unsupported_kept.first() {
        eprintln!(
            "warning: this token does not support {} of the deleted keys that are kept, such as object {object}. \
             They can hold up rotations and new members: 'keyraft key purge' drops them",
            report.unsupported_kept.len()
        );
    }
}

fields! {
    struct Restored { epoch: ClusterEpoch, unsupported: Vec<ObjectId> }
}
