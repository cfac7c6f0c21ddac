//! `migrate`: converts the data directory of a stopped member of commit b75852a.

use crate::command::prelude::*;
use keyraft_migrate::{Migration, OtherMember, Summary};

/// Convert the data directory of a build from before 0.1.0 (commit b75852a). The member must be stopped
#[derive(Debug, Args)]
pub struct Migrate {
    /// Only show what the data directory contains, and where its log ends
    #[arg(long)]
    pub dry_run: bool,
    /// Confirm that no other member's log ends later. The other members are removed, and join again
    #[arg(long)]
    pub discard_other_members: bool,
}

impl Action for Migrate {
    const TASK: Task = Task::Dangerous(5);
    const EXAMPLES: &[&str] = &["migrate --dry-run"];

    fn scope(&self) -> Scope {
        Scope::DataDirectory
    }

    fn question(&self) -> Option<String> {
        let question = "converts the data directory to a format that the old build cannot read";
        (!self.dry_run && !self.discard_other_members).then(|| question.into())
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        let config = &self.prepare_offline(global)?;
        let Some(migration) = examine_migration(config)? else {
            let text = format!(
                "{} has the current format: there is nothing to migrate",
                config.member.dir.display()
            );
            return Ok(CommandOutput::new(text, Current { migrated: false, needs_migration: false }));
        };
        let summary = migration.summary();
        let contents = describe(&summary);
        if self.dry_run {
            return Ok(CommandOutput::new(
                format!("{contents}\nNothing was changed"),
                Migrated::new(&summary, false),
            ));
        }
        if !summary.others.is_empty() && !self.discard_other_members {
            return Err(CommandError::refused(
                format!(
                    "the group has other members, which may have later changes. Nothing was changed\n{contents}"
                ),
                "stop all members, and run 'keyraft migrate --dry-run' on each. On the one with the highest epoch, then \
             term, then index, run 'keyraft migrate --discard-other-members'. See docs/reference/compatibility.md",
            ));
        }
        runtime(true)?.block_on(migration.run(&config.member_config()?))?;
        let text = format!("{contents}\n{} was migrated: start it with 'keyraft serve'", summary.member);
        Ok(CommandOutput::new(text, Migrated::new(&summary, true)))
    }
}

/// Reads and locks the data directory, if it needs a migration.
pub(crate) fn examine_migration(config: &Config) -> Result<Option<Migration>> {
    Ok(Migration::examine(&config.member.dir)?)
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

fields! {
    struct OtherFields(other: &OtherMember) {
        member: String = other.member.to_string(),
        name: String = other.name.clone(),
        address: String = other.address.clone(),
        mode: String = other.serving_role.to_string(),
        priority: u8 = other.priority,
    }
    struct Migrated(summary: &Summary, is_migrated: bool) {
        migrated: bool = is_migrated,
        needs_migration: bool = !is_migrated,
        group: String = summary.group.to_string(),
        member: String = summary.member.to_string(),
        log: LogEnd = LogEnd { epoch: summary.epoch.0, term: summary.term, index: summary.index },
        objects: usize = summary.objects,
        own_slot_changes: usize = summary.own_slot_changes,
        other_members: Vec<OtherFields> = summary.others.iter().map(OtherFields::new).collect(),
    }
    struct Current { migrated: bool, needs_migration: bool }
    struct LogEnd { epoch: u32, term: u64, index: u64 }
}
