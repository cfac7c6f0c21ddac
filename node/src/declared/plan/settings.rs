//! Options and host configurations.

use super::{Planned, Planner, Request, Subject, Verb};
use crate::command::host_config::describe_config;
use crate::command::option::{find_option, parse_option, shortens_audit_log};
use crate::declared::file::{Fault, HostConfigTable, KeyPath};
use crate::output::options::option_warning;
use keyraft_core::domain::{Cluster, HostConfig, HostSettingsUpdate, ManagementChange, Name, Server};
use keyraft_core::{duration, limits};

impl Planner<'_> {
    pub(super) fn set_options(&mut self) -> Planned {
        let (before, mut changed) = (self.options, Vec::new());
        for (name, value) in &self.file.options {
            let at = KeyPath::of("options").join(name);
            let parsed =
                find_option(name).and_then(|info| Ok((info, parse_option(name, &value.to_string())?)));
            let (info, option) = parsed.map_err(|error| Fault { at: at.clone(), error })?;
            option.check().map_err(|why| at.invalid(why))?;
            let mut after = self.options;
            after.set(option);
            let [old, new] = [&before, &after].map(info.value);
            if old == new {
                continue;
            }
            if shortens_audit_log(option, &before) && !self.context.may_shorten_audit_log {
                let help = format!("add --prune, or run 'keyraft option set {name} {new}'");
                self.plan
                    .faults
                    .push(at.refused(format!("this deletes the audit records beyond {new} MiB"), help));
            } else {
                self.add(
                    Verb::Change.of("option", name, format!("{old} -> {new}")),
                    Request::SetOption(option),
                );
                self.options = after;
                changed.push((name, option));
            }
        }
        for (name, option) in changed {
            let warning = option_warning(option, self.options, self.group.settings.members.len());
            self.plan.warnings.extend(warning.map(|warning| format!("{name}: {warning}")));
        }
        Ok(())
    }

    pub(super) fn put_host_configs(&mut self) -> Planned {
        let (declared, group) = (&self.file.host_configs, &self.group.settings);
        let stays = |name: &&Name| !self.context.prune || !group.clients_of(name).is_empty();
        let all = Vec::from_iter(declared.keys().chain(group.host_configs.keys().filter(stays))).into_iter();
        let has_room = self.has_room("host_configs", all, limits::HOST_CONFIGS_MAX);
        for (name, table) in declared {
            let exists = group.host_configs.contains_key(name);
            let is_planned =
                (exists || has_room) && self.attempt(|planner| planner.put_host_config(name, table))?;
            self.plan.missing.extend((!exists && !is_planned).then(|| Subject::HostConfig(name.clone())));
        }
        Ok(())
    }

    fn put_host_config(&mut self, name: &Name, table: &HostConfigTable) -> Planned {
        let group = &self.group.settings;
        let (at, existing) = (KeyPath::of("host_configs").join(name), group.host_configs.get(name));
        let before = existing.cloned().unwrap_or_default();
        let config = self.host_config(&at, table, before.clone())?;
        if existing == Some(&config) {
            return Ok(());
        }
        let [old, new] = [&before, &config].map(|config| describe_config(group, config));
        let [lost, gained] = [(&old, &new), (&new, &old)].map(|(lines, others)| {
            Vec::from_iter(lines.iter().filter(|line| !others.contains(line)).cloned()).join("; ")
        });
        let change = match existing {
            Some(_) => Verb::Change.of("host-config", name, format!("[{lost}] -> [{gained}]")),
            None => Verb::Create.of("host-config", name, gained),
        };
        self.plan.warnings.extend(config.warnings().iter().map(|warning| format!("{name}: {warning}")));
        self.manage(change, ManagementChange::PutHostConfig { name: name.clone(), config });
        Ok(())
    }

    fn host_config(
        &self,
        at: &KeyPath,
        table: &HostConfigTable,
        mut config: HostConfig,
    ) -> Planned<HostConfig> {
        let update = HostSettingsUpdate {
            description: table.description.clone(),
            failover_threshold: table.failover_threshold,
            enable_failover: table.enable_failover,
            request_timeout: at.parse("request_timeout", &table.request_timeout, duration::parse)?,
            deadline: at.parse("call_deadline", &table.call_deadline, duration::parse)?,
            failback_delay: at.parse("failback_delay", &table.failback_delay, duration::parse)?,
            connections_max: table.connections_max,
            connections_min: table.connections_min,
            connections_step: table.connections_step,
        };
        config.settings = update.applied_to(config.settings);
        if let Some(servers) = &table.servers {
            config.servers = self.servers(at, servers)?;
        }
        if let Some(clusters) = &table.clusters {
            let clusters = clusters.iter().enumerate().map(|(index, cluster)| {
                let servers = self.servers(&at.join("clusters").join(index), &cluster.servers)?;
                Ok(Cluster { name: cluster.name.clone(), servers })
            });
            config.clusters = clusters.collect::<Planned<_>>()?;
        }
        config.check().map_err(|why| at.invalid(why))?;
        Ok(config)
    }

    /// A member's name counts before another member's id, because `export` writes names.
    fn servers(&self, at: &KeyPath, names: &[String]) -> Planned<Vec<Server>> {
        let group = &self.group.settings;
        let find = |(index, text): (usize, &String)| match group.member_named(text) {
            Some(member) => Ok(Server::Member(member)),
            None => group.find_server(text).map_err(|why| at.join("servers").join(index).refused(why, "")),
        };
        names.iter().enumerate().map(find).collect()
    }

    /// Removes those that have clients, or else the others.
    pub(super) fn prune_host_configs(&mut self, with_clients: bool) {
        let (file, group) = (self.file, &self.group.settings);
        let undeclared = group.host_configs.keys().filter(|name| !file.host_configs.contains_key(name));
        for name in undeclared.filter(|name| group.clients_of(name).is_empty() != with_clients) {
            match group.bindings.iter().find(|(client, bound)| *bound == name && self.is_left_alone(client)) {
                Some((client, _)) => {
                    self.keep(format!("the host configuration {name}"), format!("{client} uses it"))
                }
                None => {
                    self.manage(
                        Verb::Remove.of("host-config", name, ""),
                        ManagementChange::DeleteHostConfig(name.clone()),
                    );
                }
            }
        }
    }
}
