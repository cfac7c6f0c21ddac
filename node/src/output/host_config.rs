//! Formats host configurations, and the differences that `settings push` finds.

use super::{CommandOutput, option_text, printable, table};
use crate::settings_plan::{Plan, Step};
use humantime::format_duration;
use keyraft_core::domain::{HostConfig, Name, PoolSize, Server};
use keyraft_protocol::GroupSettings;
use serde_json::{Value, json};

/// `host-config show`, and the result of each change.
pub fn host_config(group: &GroupSettings, name: &Name, config: &HostConfig) -> CommandOutput {
    let mut lines = vec![format!("host configuration {name}")];
    lines.extend(describe(group, config).iter().map(|line| format!("  {line}")));
    lines.push(format!("  clients: {}", list(group.clients_of(name))));
    lines.extend(config.warnings().iter().map(|warning| format!("warning: {warning}")));
    CommandOutput { text: lines.join("\n"), json: config_json(group, name, config) }
}

/// `host-config list`.
pub fn host_configs(group: &GroupSettings) -> CommandOutput {
    let rows = group.host_configs.iter().map(|(name, config)| {
        let clusters =
            config.clusters.iter().map(|cluster| format!("{} ({})", cluster.name, cluster.servers.len()));
        vec![
            name.to_string(),
            list(clusters),
            config.servers.len().to_string(),
            group.clients_of(name).len().to_string(),
            printable(&config.settings.description),
        ]
    });
    let text = if group.host_configs.is_empty() {
        "there is no host configuration: 'keyraft host-config create' creates one".into()
    } else {
        table(&["NAME", "CLUSTERS", "PLAIN SERVERS", "CLIENTS", "DESCRIPTION"], rows)
    };
    let json: Value =
        group.host_configs.iter().map(|(name, config)| config_json(group, name, config)).collect();
    CommandOutput { text, json: json!({"host_configs": json}) }
}

/// `settings push`. `target` is the other group before the push.
pub fn settings_push(plan: &Plan, target: &GroupSettings, dry_run: bool) -> CommandOutput {
    let (mut lines, mut changes) = (Vec::new(), Vec::new());
    let existing =
        |name| target.host_configs.get(name).map(|config| describe(target, config)).unwrap_or_default();
    for step in &plan.steps {
        let (action, kind, name, old, new) = match step {
            Step::Delete(name) => ("delete", "host-config", name.to_string(), existing(name), Vec::new()),
            Step::Put(name, config) => {
                let action = if target.host_configs.contains_key(name) { "overwrite" } else { "add" };
                (action, "host-config", name.to_string(), existing(name), describe(target, config))
            }
            Step::SetOption { name, old, new, .. } => {
                ("overwrite", "option", name.to_string(), vec![option_text(*old)], vec![option_text(*new)])
            }
        };
        let removed: Vec<&String> = old.iter().filter(|line| !new.contains(line)).collect();
        let added: Vec<&String> = new.iter().filter(|line| !old.contains(line)).collect();
        lines.push(format!("{action} {kind} {name}"));
        lines.extend(removed.iter().map(|line| format!("  - {line}")));
        lines.extend(added.iter().map(|line| format!("  + {line}")));
        changes.push(json!({"action": action, "kind": kind, "name": name, "old": removed, "new": added}));
    }
    lines.extend(plan.warnings.iter().map(|warning| format!("warning: {}", printable(warning))));
    let group = target.group.to_string();
    lines.push(match (changes.is_empty(), dry_run) {
        (true, _) => format!("there is nothing to change in group {group}"),
        (false, true) => format!("dry run: group {group} was not changed"),
        (false, false) => format!("the changes were made in group {group}"),
    });
    let json = json!({"group": group, "dry_run": dry_run, "changes": changes, "warnings": plan.warnings});
    CommandOutput { text: lines.join("\n"), json }
}

/// One line for each setting and for each list of servers.
fn describe(group: &GroupSettings, config: &HostConfig) -> Vec<String> {
    let servers = |servers: &[Server]| {
        list(servers.iter().map(|server| match member_name(group, server) {
            Some(name) => format!("{server} ('{name}')"),
            None => server.to_string(),
        }))
    };
    let settings = &config.settings;
    let PoolSize { max, min, step } = settings.connections;
    let mut lines = vec![
        format!("description: {:?}", settings.description),
        format!("failover threshold: {} %", settings.failover_threshold),
        format!("enable failover: {}", if settings.enable_failover { "on" } else { "off" }),
        format!("request timeout: {}", format_duration(settings.request_timeout)),
        format!("deadline: {}", format_duration(settings.deadline)),
        format!("failback delay: {}", format_duration(settings.failback_delay)),
        format!("connections: {min} to {max}, in steps of {step}"),
    ];
    for (position, cluster) in (1..).zip(&config.clusters) {
        lines.push(format!("cluster {position}, {}: {}", cluster.name, servers(&cluster.servers)));
    }
    lines.push(format!("plain servers: {}", servers(&config.servers)));
    lines
}

fn config_json(group: &GroupSettings, name: &Name, config: &HostConfig) -> Value {
    let server = |server: &Server| match server {
        Server::Member(member) => json!({"member": member.to_string(), "name": member_name(group, server)}),
        Server::Address { host, ports } => json!({"host": host, "ports": ports}),
    };
    let servers = |servers: &[Server]| servers.iter().map(server).collect::<Value>();
    let clusters = config
        .clusters
        .iter()
        .map(|cluster| json!({"name": cluster.name, "servers": servers(&cluster.servers)}));
    let settings = &config.settings;
    let millis = |time: std::time::Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    json!({
        "name": name,
        "description": settings.description,
        "failover_threshold": settings.failover_threshold,
        "enable_failover": settings.enable_failover,
        "request_timeout_ms": millis(settings.request_timeout),
        "deadline_ms": millis(settings.deadline),
        "failback_delay_ms": millis(settings.failback_delay),
        "connections": settings.connections,
        "clusters": clusters.collect::<Value>(),
        "servers": servers(&config.servers),
        "clients": group.clients_of(name),
        "warnings": config.warnings().iter().map(ToString::to_string).collect::<Value>(),
    })
}

fn member_name<'a>(group: &'a GroupSettings, server: &Server) -> Option<&'a str> {
    let Server::Member(member) = server else { return None };
    Some(&group.members.get(member)?.name)
}

fn list(items: impl IntoIterator<Item = String>) -> String {
    let items: Vec<String> = items.into_iter().collect();
    if items.is_empty() { "none".into() } else { printable(&items.join(", ")) }
}
