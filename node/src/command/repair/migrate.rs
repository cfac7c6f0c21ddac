//! `migrate`: converts the data directory of a stopped member of commit b75852a.

use super::{member_config, start_error, storage_error};
use crate::cli::Migrate;
use crate::config::Config;
use crate::exit::{CommandError, Exit};
use crate::output::CommandOutput;
use keyraft_migrate::{MigrateError, Migration, OtherMember, Summary};
use serde_json::{Value, json};

/// Executes the command.
pub async fn run(config: &Config, options: &Migrate) -> Result<CommandOutput, CommandError> {
    let Some(migration) = examine(config)? else {
        let text = format!("{} has the current format: there is nothing to migrate", config.data.display());
        return Ok(CommandOutput::line(text, json!({"migrated": false, "needs_migration": false})));
    };
    let summary = migration.summary();
    let contents = describe(&summary);
    if options.dry_run {
        return Ok(CommandOutput::line(format!("{contents}\nNothing was changed"), to_json(&summary, false)));
    }
    if !summary.others.is_empty() && !options.discard_other_members {
        return Err(CommandError::new(
            Exit::Refused,
            format!(
                "the group has other members, which may have later changes. Nothing was changed\n{contents}"
            ),
            "stop all members, and run 'keyraft migrate --dry-run' on each. On the one with the highest epoch, then \
             term, then index, run 'keyraft migrate --discard-other-members'. See docs/UPGRADING.md",
        ));
    }
    migration.run(&member_config(config)?).await.map_err(migrate_error)?;
    let text = format!("{contents}\n{} was migrated: start it with 'keyraft serve'", summary.member);
    Ok(CommandOutput::line(text, to_json(&summary, true)))
}

/// Reads and locks the data directory, if it needs a migration.
pub fn examine(config: &Config) -> Result<Option<Migration>, CommandError> {
    Migration::examine(&config.data).map_err(migrate_error)
}

/// Finishes a migration that was interrupted after it was committed.
pub fn finish_interrupted(config: &Config) -> Result<(), CommandError> {
    keyraft_migrate::finish_interrupted(&config.data).map_err(migrate_error)
}

fn describe(summary: &Summary) -> String {
    let Summary { group, member, epoch, term, index, objects, own_slot_changes, others } = summary;
    let mut lines = vec![
        format!(
            "{member} of group {group} has {objects} objects, and {own_slot_changes} changes in its own slot"
        ),
        format!("its log ends at epoch {}, term {term}, index {index}", epoch.0),
    ];
    lines.extend(others.iter().map(|OtherMember { member, name, address, serving_role, priority }| {
        format!("{member} ({name:?} at {address}, {serving_role}, priority {priority}) has to join again")
    }));
    lines.join("\n")
}

fn to_json(summary: &Summary, is_migrated: bool) -> Value {
    let other = |other: &OtherMember| {
        json!({
            "member": other.member.to_string(),
            "name": other.name,
            "address": other.address,
            "mode": other.serving_role.to_string(),
            "priority": other.priority,
        })
    };
    json!({
        "migrated": is_migrated,
        "needs_migration": !is_migrated,
        "group": summary.group.to_string(),
        "member": summary.member.to_string(),
        "log": {"epoch": summary.epoch.0, "term": summary.term, "index": summary.index},
        "objects": summary.objects,
        "own_slot_changes": summary.own_slot_changes,
        "other_members": summary.others.iter().map(other).collect::<Vec<_>>(),
    })
}

fn migrate_error(error: MigrateError) -> CommandError {
    let problem = match error {
        MigrateError::Unfinished { .. } => return CommandError::unexpected(error),
        MigrateError::Member(error) => start_error(error),
        MigrateError::Storage(error) => storage_error(error),
        MigrateError::Io { .. } => CommandError::unexpected(error),
        MigrateError::InUse(_)
        | MigrateError::OtherMemberRuns { .. }
        | MigrateError::Damaged(_)
        | MigrateError::NotInGroup(_) => CommandError::new(Exit::Refused, error, ""),
    };
    CommandError { help: "nothing was migrated, and the data directory is as it was".into(), ..problem }
}
