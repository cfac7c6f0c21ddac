//! `settings push`: reads the settings of two groups, and executes the plan at the second one.

use super::host_config::describe_config;
use super::prelude::*;
use crate::operator_client::connect_as_operator;
use crate::output::option_text;
use crate::settings_plan::{Plan, Step, plan};
use keyraft_core::domain::ManagementChange;
use keyraft_protocol::GroupSettings;

/// Copy options and host configurations to another group
#[derive(Debug, Subcommand)]
pub enum SettingsCommand {
    /// Copy this group's options and host configurations to another group. Members are matched by name
    Push {
        /// Folder written by 'keyraft operator add' of the other group
        #[arg(long, value_name = "FOLDER")]
        to: PathBuf,
        /// Also delete the host configurations that only the other group has
        #[arg(long)]
        mirror: bool,
        /// Show the difference, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

impl Action for SettingsCommand {
    const TASK: Task = Task::ManageGroup(10);
    const EXAMPLES: &[&str] = &["settings push --to other-group/ --dry-run"];

    fn question(&self) -> Option<String> {
        let Self::Push { dry_run, .. } = self;
        (!dry_run).then(|| {
            "overwrites the other group's options and host configurations, as --dry-run shows".into()
        })
    }

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let SettingsCommand::Push { to, mirror, dry_run } = self;
        let source = client.objects()?.settings().await?;
        let other = connect_as_operator(to, None, client.limit).await?;
        let other = Requests::new(&other, client.limit);
        let other_group = other.objects()?;
        let target = other_group.settings().await?;
        let plan = plan(&source, &target, *mirror).map_err(|why| CommandError::refused(why, ""))?;
        let steps = if *dry_run { &[] } else { &plan.steps[..] };
        for (done, step) in steps.iter().enumerate() {
            let manage = async |change| other_group.manage(change).await.map_err(CommandError::from);
            let result = match step.clone() {
                Step::Delete(name) => manage(ManagementChange::DeleteHostConfig(name)).await,
                Step::Put(name, config) => manage(ManagementChange::PutHostConfig { name, config }).await,
                Step::SetOption { option, .. } => other.change(ClientRequest::SetOption(option)).await,
            };
            result.map_err(|error| {
                let what =
                    format!("the push stopped after {done} of {} changes: {}", steps.len(), error.message);
                CommandError::new(error.exit, what, "another push makes the remaining changes")
            })?;
        }
        Ok(settings_push(&plan, &target, *dry_run))
    }
}

/// `settings push`. `target` is the other group before the push.
fn settings_push(plan: &Plan, target: &GroupSettings, dry_run: bool) -> CommandOutput {
    let (mut lines, mut changes) = (Vec::new(), Vec::new());
    let existing = |name| {
        target.host_configs.get(name).map(|config| describe_config(target, config)).unwrap_or_default()
    };
    for step in &plan.steps {
        let (action, kind, name, old, new) = match step {
            Step::Delete(name) => ("delete", "host-config", name.to_string(), existing(name), Vec::new()),
            Step::Put(name, config) => {
                let action = if target.host_configs.contains_key(name) { "overwrite" } else { "add" };
                (action, "host-config", name.to_string(), existing(name), describe_config(target, config))
            }
            Step::SetOption { name, old, new, .. } => {
                ("overwrite", "option", name.to_string(), vec![option_text(*old)], vec![option_text(*new)])
            }
        };
        let removed = Vec::from_iter(old.iter().filter(|line| !new.contains(line)).cloned());
        let added = Vec::from_iter(new.into_iter().filter(|line| !old.contains(line)));
        lines.push(format!("{action} {kind} {name}"));
        lines.extend(removed.iter().map(|line| format!("  - {line}")));
        lines.extend(added.iter().map(|line| format!("  + {line}")));
        changes.push(Change { action, kind, name, old: removed, new: added });
    }
    lines.extend(plan.warnings.iter().map(|warning| format!("warning: {}", printable(warning))));
    let group = target.group.to_string();
    lines.push(match (changes.is_empty(), dry_run) {
        (true, _) => format!("there is nothing to change in group {group}"),
        (false, true) => format!("dry run: group {group} was not changed"),
        (false, false) => format!("the changes were made in group {group}"),
    });
    let json = Pushed { group, dry_run, changes, warnings: plan.warnings.clone() };
    CommandOutput::new(lines.join("\n"), json)
}

fields! {
    struct Change {
        action: &'static str,
        kind: &'static str,
        name: String,
        old: Vec<String>,
        new: Vec<String>,
    }
    struct Pushed { group: String, dry_run: bool, changes: Vec<Change>, warnings: Vec<String> }
}
