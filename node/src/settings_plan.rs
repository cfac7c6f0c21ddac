//! What `settings push` has to change so that another group has the options and host configurations of this one.
//! Pure.

use crate::option_warning::option_warning;
use keyraft_core::domain::{GroupOption, HostConfig, Name, OPTIONS, OptionInfo, OptionValue, Server};
use keyraft_protocol::GroupSettings;
use std::collections::BTreeSet;

/// The changes to the other group.
#[derive(Debug, Default)]
pub struct Plan {
    /// In the order of their execution.
    pub steps: Vec<Step>,
    /// What has no counterpart, or may not work in the other group.
    pub warnings: Vec<String>,
}

/// One change, which is one log entry of the other group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Deletes a host configuration.
    Delete(Name),
    /// Adds or overwrites a host configuration. It contains the ids of the other group's members.
    Put(Name, HostConfig),
    /// Sets an option.
    SetOption {
        /// Its name.
        name: &'static str,
        /// Its value in the other group.
        old: OptionValue,
        /// Its value in this group.
        new: OptionValue,
        /// The same for the request.
        option: GroupOption,
    },
}

/// Why nothing is pushed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// Source and target are the same group.
    #[error("the folder in --to belongs to this group: run 'keyraft operator add' in the other group")]
    SameGroup,
    /// A host configuration to delete has this application.
    #[error(
        "--mirror cannot delete the host configuration '{0}' while the client '{1}' uses it: run 'keyraft client \
         set {1}' in the other group first"
    )]
    InUse(Name, String),
    /// The value of this option is outside the limits of this version.
    #[error("the option {0} has a value that cannot be set: use the keyraft version that the members run")]
    InvalidOption(&'static str),
}

/// Compares two groups. With `mirror`, host configurations that only the target has are deleted.
pub fn plan(source: &GroupSettings, target: &GroupSettings, mirror: bool) -> Result<Plan, PlanError> {
    if source.group == target.group {
        return Err(PlanError::SameGroup);
    }
    let mut plan = Plan::default();
    // Deletions come first, because the number of host configurations is limited.
    for name in target.host_configs.keys().filter(|name| !source.host_configs.contains_key(name)) {
        if !mirror {
            plan.warnings
                .push(format!("{name}: only the other group has this host configuration, and keeps it"));
        } else if let Some(client) = target.clients_of(name).pop() {
            return Err(PlanError::InUse(name.clone(), client));
        } else {
            plan.steps.push(Step::Delete(name.clone()));
        }
    }
    for (name, config) in &source.host_configs {
        let (config, warnings) = translate(config, source, target);
        plan.warnings.extend(warnings.iter().map(|warning| format!("{name}: {warning}")));
        if target.host_configs.get(name) != Some(&config) {
            plan.steps.push(Step::Put(name.clone(), config));
        }
    }
    for info in OPTIONS {
        let (old, new) = ((info.value)(&target.options), (info.value)(&source.options));
        if old != new {
            let option = to_option(info, new).ok_or(PlanError::InvalidOption(info.name))?;
            plan.steps.push(Step::SetOption { name: info.name, old, new, option });
            // After the push, the target has all options of the source.
            if let Some(warning) = option_warning(option, source.options, target.members.len()) {
                plan.warnings.push(format!("{} in the other group: {warning}", info.name));
            }
        }
    }
    Ok(plan)
}

/// A host configuration with the target's members of the same names, and the warnings about it.
fn translate(
    config: &HostConfig,
    source: &GroupSettings,
    target: &GroupSettings,
) -> (HostConfig, BTreeSet<String>) {
    let mut warnings = BTreeSet::new();
    let translated = config.map_members(|member| {
        let name = &source.members.get(&member)?.name;
        let counterpart = target.member_named(name);
        if counterpart.is_none() {
            warnings.insert(format!("the other group has no member '{name}', so it is left out"));
        }
        counterpart
    });
    for address in translated.all_servers().filter(|server| matches!(server, Server::Address { .. })) {
        warnings.insert(format!("{address} is copied unchanged, and must lead to the other group there"));
    }
    warnings.extend(translated.warnings().iter().map(ToString::to_string));
    (translated, warnings)
}

fn to_option(info: &OptionInfo, value: OptionValue) -> Option<GroupOption> {
    (info.parse)(&value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{Fingerprint, GroupId, HostSettings, IsolatedService, MemberId, Options};
    use keyraft_protocol::NamedMember;
    use serde_json::{Value, json};
    use std::collections::BTreeMap;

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
        let Plan { steps, warnings } = plan(source, target, mirror).expect("is possible");
        for step in steps {
            match step {
                Step::Delete(name) => drop(target.host_configs.remove(&name)),
                Step::Put(name, config) => drop(target.host_configs.insert(name, config)),
                Step::SetOption { option, .. } => target.options.set(option),
            }
        }
        assert_eq!(plan(source, target, mirror).expect("is possible").steps, []);
        warnings
    }

    #[test]
    fn matches_config_push_vectors() {
        let vectors: Value =
            serde_json::from_str(include_str!("../../tests/vectors/config_push.json")).expect("is JSON");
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
    fn every_option_can_be_copied() {
        for info in OPTIONS {
            let mut options = Options::default();
            options.set(to_option(info, (info.value)(&options)).expect(info.name));
            assert_eq!(options, Options::default(), "{}", info.name);
        }
    }

    #[test]
    fn text_that_names_two_members_is_refused() {
        let settings = group(1, &["m2", "b", "m3"], &json!({}));
        let found =
            ["m2", "1", "2", "b", "m3", "m4"].map(|text| settings.find_member(text).ok().map(|id| id.0));
        assert_eq!(found, [None, Some(1), Some(2), Some(2), Some(3), None]);
    }
}
