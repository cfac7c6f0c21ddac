//! `backup restore` of a whole group.

use super::file::{SummaryFields, describe_backup};
use crate::command::prelude::*;
use crate::engine::{self, NewMember};
use crate::inputs::Inputs;
use keyraft_core::domain::{ClusterEpoch, list_recovery_keys};
use keyraft_engine::member::VerifiedBackup;

/// Verifies the whole backup, and then creates the configured member from it. `so_pin` creates its token.
pub(crate) async fn restore_group(
    config: &Config,
    verify: impl FnOnce() -> Result<VerifiedBackup>,
    so_pin: Option<&str>,
) -> Result<CommandOutput> {
    let mut inputs = Inputs::default();
    let member = NewMember::read(config, so_pin, &mut inputs);
    inputs.check()?;
    let member = member.ok_or_else(|| CommandError::unexpected("the configuration cannot be read"))?;
    let backup = verify()?;
    let recovery_keys = list_recovery_keys(&backup.state().recovery_keys(), "and");
    let report = member.restore(backup).await?;
    engine::clear_attempt(config)?;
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

fields! {
    struct Restored { epoch: ClusterEpoch, unsupported: Vec<ObjectId> }
}
