//! `settings push`: exports the options and host configurations of one group, and applies them to another.

use super::execute::Executor;
use super::export;
use super::plan::{Context, Plan, Request, plan};
use super::present::Present;
use crate::command::client::group_facts::GroupFacts;
use crate::command::host_config::describe_config;
use crate::command::prelude::*;
use crate::member_client::operator::connect_as_operator;
use crate::output::option_text;
use keyraft_core::domain::{HostConfig, ManagementChange, OPTIONS, Server};
use keyraft_protocol::GroupSettings;
use std::collections::BTreeSet;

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

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let SettingsCommand::Push { to, mirror, dry_run } = self;
        let source = client.objects()?.settings().await?;
        let other = connect_as_operator(to, None, client.limit).await?;
        let other = Requests::new(&other, client.limit);
        let target = Present::new(other.status().await?, other.objects()?.settings().await?, Vec::new());
        let plan = plan_push(&source, &target, *mirror)?;
        let steps = if *dry_run { &[] } else { &plan.steps[..] };
        let executor = Executor::new(other, global, Path::new(""), None);
        for (done, step) in steps.iter().enumerate() {
            executor.execute(step, &GroupFacts::default()).await.map_err(|error| {
                let what =
                    format!("the push stopped after {done} of {} changes: {}", steps.len(), error.message);
                CommandError::new(error.exit, what, "another push makes the remaining changes")
            })?;
        }
        Ok(report(&plan, &source, &target.settings, *dry_run))
    }
}

/// Unlike `apply`, a push changes nothing if the other group is known to refuse a part of it. Pure.
fn plan_push(source: &GroupSettings, target: &Present, mirror: bool) -> Result<Plan> {
    let theirs = &target.settings;
    if source.group == theirs.group {
        let what = "the folder in --to belongs to this group: run 'keyraft operator add' in the other group";
        return Err(CommandError::refused(what, ""));
    }
    let mut warnings = Vec::new();
    for name in theirs.host_configs.keys().filter(|name| !source.host_configs.contains_key(name)) {
        if !mirror {
            warnings.push(format!("{name}: only the other group has this host configuration, and keeps it"));
        } else if let Some(client) = theirs.clients_of(name).pop() {
            let what = format!(
                "--mirror cannot delete the host configuration '{name}' while the client '{client}' uses it: run \
                 'keyraft client set {client}' in the other group first"
            );
            return Err(CommandError::refused(what, ""));
        }
    }
    let mut file = export::settings(source);
    for (name, config) in &source.host_configs {
        let (config, remarks) = portable(config, source, theirs);
        warnings.extend(remarks.iter().map(|remark| format!("{name}: {remark}")));
        file.host_configs.insert(name.clone(), export::host_config(source, &config));
    }
    let context = Context { prune: mirror, may_shorten_audit_log: true, ..Context::default() };
    let refusal =
        |fault| CommandError { exit: Exit::Refused, ..CommandError::from(fault).about("the other group") };
    let mut plan = plan(&file, target, &context).map_err(refusal)?;
    if let Some(fault) = plan.faults.pop() {
        return Err(refusal(fault));
    }
    plan.steps.sort_by_key(|step| matches!(step.request, Request::SetOption(_)));
    warnings.append(&mut plan.warnings);
    plan.warnings = warnings;
    Ok(plan)
}

/// A host configuration without the members whose names the other group lacks, and the warnings about it.
fn portable(
    config: &HostConfig,
    source: &GroupSettings,
    target: &GroupSettings,
) -> (HostConfig, BTreeSet<String>) {
    let mut warnings = BTreeSet::new();
    let config = config.map_members(|member| {
        let name = &source.members.get(&member)?.name;
        let counterpart = target.member_named(name);
        if counterpart.is_none() {
            warnings.insert(format!("the other group has no member '{name}', so it is left out"));
        }
        counterpart.and(Some(member))
    });
    for address in config.all_servers().filter(|server| matches!(server, Server::Address { .. })) {
        warnings.insert(format!("{address} is copied unchanged, and must lead to the other group there"));
    }
    (config, warnings)
}

/// `target` is the other group before the push.
fn report(plan: &Plan, source: &GroupSettings, target: &GroupSettings, dry_run: bool) -> CommandOutput {
    let (mut lines, mut changes) = (Vec::new(), Vec::new());
    let existing = |name| {
        target.host_configs.get(name).map(|config| describe_config(target, config)).unwrap_or_default()
    };
    for step in &plan.steps {
        let (kind, name) = (step.change.kind, step.change.name.clone());
        let (action, old, new) = match &step.request {
            Request::Manage(ManagementChange::DeleteHostConfig(name)) => {
                ("delete", existing(name), Vec::new())
            }
            Request::Manage(ManagementChange::PutHostConfig { name, config }) => {
                let action = if target.host_configs.contains_key(name) { "overwrite" } else { "add" };
                (action, existing(name), describe_config(target, config))
            }
            _ => {
                let option =
                    OPTIONS.iter().find(|info| info.name == name).expect("the file has only settings");
                let [old, new] =
                    [target, source].map(|group| vec![option_text((option.value)(&group.options))]);
                ("overwrite", old, new)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::sample_group;
    use keyraft_core::domain::{Fingerprint, GroupId, HostSettings, IsolatedService, Options};
    use keyraft_protocol::NamedMember;
    use serde_json::{Value, json};

    /// A group whose host configurations differ in their descriptions.
    fn group(id: u8, members: &[&str], configs: &Value) -> GroupSettings {
        let members = members.iter().map(|name| NamedMember {
            name: name.to_string(),
            address: "a:1".into(),
            tls: Fingerprint([2; 32]),
        });
        let configs = configs.as_object().expect("an object").iter().map(|(name, value)| {
            let settings = HostSettings { description: value.to_string(), ..HostSettings::default() };
            (name.parse().expect("a name"), HostConfig { settings, ..HostConfig::default() })
        });
        GroupSettings {
            group: GroupId([id; 8]),
            options: Options::default(),
            members: (1..).map(MemberId).zip(members).collect(),
            host_configs: configs.collect(),
            bindings: BTreeMap::new(),
        }
    }

    /// Executes the plan, checks that a second one is empty, and returns the warnings.
    fn push(source: &GroupSettings, target: &mut GroupSettings, mirror: bool) -> Vec<String> {
        let plan = |target: &GroupSettings| {
            plan_push(source, &Present::new(sample_group(), target.clone(), Vec::new()), mirror)
                .expect("is possible")
        };
        let first = plan(target);
        for step in first.steps {
            match step.request {
                Request::Manage(ManagementChange::DeleteHostConfig(name)) => {
                    drop(target.host_configs.remove(&name))
                }
                Request::Manage(ManagementChange::PutHostConfig { name, config }) => {
                    drop(target.host_configs.insert(name, config))
                }
                Request::SetOption(option) => target.options.set(option),
                _ => panic!("{} is no setting", step.change),
            }
            assert!(target.host_configs.len() <= limits::HOST_CONFIGS_MAX);
        }
        assert!(plan(target).steps.is_empty());
        first.warnings
    }

    #[test]
    fn matches_config_push_vectors() {
        let vectors: Value =
            serde_json::from_str(include_str!("../../../tests/vectors/config_push.json")).expect("is JSON");
        for case in vectors["cases"].as_array().expect("has cases") {
            let mut peer = group(2, &[], &case["peer"]);
            push(&group(1, &[], &case["local"]), &mut peer, case["mode"] == "mirror");
            assert_eq!(peer, group(2, &[], &case["peer_after"]), "{case}");
        }
    }

    #[test]
    fn members_are_matched_by_name() {
        let (web, member) = ("web".parse().expect("a name"), |id| Server::Member(MemberId(id)));
        let mut source = group(1, &["a", "b", "c"], &json!({"web": 1}));
        source.host_configs.get_mut::<Name>(&web).expect("exists").servers = [1, 2, 3].map(member).into();
        let mut target = group(2, &["c", "x", "a"], &json!({}));
        let warnings = push(&source, &mut target, false);
        assert_eq!(target.host_configs[&web].servers, [3, 1].map(member));
        assert_eq!(warnings, ["web: the other group has no member 'b', so it is left out"]);
    }

    #[test]
    fn fencing_is_warned_of_if_the_target_is_a_pair() {
        let mut source = group(1, &["a", "b", "c"], &json!({}));
        source.options.isolated_service = IsolatedService::Fence;
        assert!(push(&source, &mut group(2, &["a", "b", "c"], &json!({})), false).is_empty());
        let warnings = push(&source, &mut group(2, &["a", "b"], &json!({})), false);
        assert!(matches!(&warnings[..], [only] if only.contains("A pair stops serving")), "{warnings:?}");
    }

    #[test]
    fn every_option_and_description_is_copied() {
        let mut source = group(1, &[], &json!({"web": 1}));
        source.options.audit_keep_mib.0 -= 1;
        source
            .host_configs
            .values_mut()
            .for_each(|config| config.settings.description = "left\u{202e}right".into());
        let mut target = group(2, &[], &json!({}));
        push(&source, &mut target, false);
        assert_eq!((target.options, target.host_configs), (source.options, source.host_configs));
    }

    #[test]
    fn deletions_make_room_for_new_host_configurations() {
        let full = |id, prefix: &str| {
            let configs = (0..limits::HOST_CONFIGS_MAX).map(|number| (format!("{prefix}{number}"), json!(1)));
            group(id, &[], &Value::Object(configs.collect()))
        };
        let (source, mut target) = (full(1, "new"), full(2, "old"));
        let kept = plan_push(&source, &Present::new(sample_group(), target.clone(), Vec::new()), false);
        assert!(kept.is_err_and(|error| error.message.contains("would exceed the limit")));
        push(&source, &mut target, true);
        assert_eq!(target.host_configs, source.host_configs);
    }

    #[test]
    fn text_that_names_two_members_is_refused() {
        let settings = group(1, &["m2", "b", "m3"], &json!({}));
        let found =
            ["m2", "1", "2", "b", "m3", "m4"].map(|text| settings.find_member(text).ok().map(|id| id.0));
        assert_eq!(found, [None, Some(1), Some(2), Some(2), Some(3), None]);
    }
}
