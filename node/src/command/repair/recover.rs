//! `force-restore`: restores the keys of a group that has lost all of its tokens from a member's
//! data directory.

use super::force_quorum::new_epoch_output;
use crate::config::Config;
use crate::engine::{self, GroupRestore};
use crate::exit::CommandError;
use crate::output::CommandOutput;
use crate::recovery_key::read_private;
use serde_json::json;
use std::path::PathBuf;

/// Reads the recovery key, and checks that it can decrypt the data directory. Changes nothing.
pub async fn examine(
    config: &Config,
    key: &[PathBuf],
    discard_others: bool,
) -> Result<GroupRestore, CommandError> {
    let key = read_private(key)?;
    let storage = engine::open_member_storage(config).await?;
    engine::examine_restore(config, key, discard_others, storage).await
}

/// Imports the keys into the configured token, and prints the next steps.
pub async fn finish(config: &Config, restore: GroupRestore) -> Result<CommandOutput, CommandError> {
    let result = engine::restore(restore, config).await?;
    for warning in &result.warnings {
        eprintln!("warning: {warning}");
    }
    let text = format!(
        "{} is now the only member of group {} (epoch {}). Start it with 'keyraft serve', which restores {} \
         objects to its token. To use the other machines again, empty their data directories and let them \
         join with new invitations ('keyraft invite')",
        result.member, result.group, result.next, result.objects
    );
    let lost: Vec<String> = result.lost.iter().map(|(id, ..)| id.to_string()).collect();
    Ok(new_epoch_output(&result, text, &json!(lost)))
}
