//! `host-config`: which members and sites applications use.

use super::member_lookup::vacant_places;
use super::prelude::*;
use crate::time_format::millis;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use humantime::format_duration;
use keyraft_core::domain::{
    Cluster, HostConfig, HostConfigEdit, HostSettings, HostSettingsUpdate, ManagementChange, Place, PoolSize,
    Ports, Server,
};
use keyraft_protocol::GroupSettings;

/// Manage host configurations, which say which members and sites applications use
#[derive(Debug, Subcommand)]
pub enum HostConfigCommand {
    /// Create a host configuration without servers
    Create(HostSettingsArgs),
    /// Change some settings of a host configuration
    Set(HostSettingsArgs),
    /// Show a host configuration with its servers and its applications
    Show {
        /// Name of the host configuration
        name: Name,
    },
    /// List the host configurations
    List,
    /// Delete a host configuration that no application is bound to
    Delete {
        /// Name of the host configuration
        name: Name,
    },
    /// Add an empty cluster at the end of the failover sequence
    AddCluster {
        /// Name of the host configuration
        name: Name,
        /// Name of the cluster
        cluster: Name,
    },
    /// Move a cluster within the failover sequence
    MoveCluster {
        /// Name of the host configuration
        name: Name,
        /// Name of the cluster
        cluster: Name,
        /// New position of the cluster: 1 for the preferred cluster
        position: usize,
    },
    /// Remove a cluster with its servers
    RemoveCluster {
        /// Name of the host configuration
        name: Name,
        /// Name of the cluster
        cluster: Name,
    },
    /// Add a server to a cluster, or append it to the servers that belong to no cluster
    AddServer(HostServer),
    /// Remove a server
    RemoveServer(HostServer),
    /// Remove all clusters with their servers
    ClearClusters {
        /// Name of the host configuration
        name: Name,
    },
    /// Remove all servers that belong to no cluster
    ClearServers {
        /// Name of the host configuration
        name: Name,
    },
}

/// A server in a host configuration.
#[derive(Debug, Args)]
pub struct HostServer {
    /// Name of the host configuration
    pub name: Name,
    /// Cluster of the server
    #[arg(long)]
    pub cluster: Option<Name>,
    /// Name or id of a member, HOST:PORT, or HOST:AZ,AUTH,ACCT. The last form has three ports: AZ for work with
    /// objects, AUTH for logins, and ACCT for the status
    pub server: String,
}

/// Options of `host-config create` and `host-config set`.
#[derive(Debug, Args)]
pub struct HostSettingsArgs {
    /// Name of the host configuration: 1 to 64 characters of a-z, 0-9 and '-'
    pub name: Name,
    /// Free text that describes the host configuration
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Percentage of a cluster's servers that must be available for applications to choose that cluster. Initially 60
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..=100))]
    failover_threshold: Option<u8>,
    /// How servers that belong to no cluster are used. With on, the first available server gets all calls. With off,
    /// all available servers share the calls. Initially on
    #[arg(long, value_name = "on|off", value_parser = PossibleValuesParser::new(["on", "off"]).map(|word| word == "on"))]
    enable_failover: Option<bool>,
    /// How long a server may be silent before a call moves to the next one. Initially 2s
    #[arg(long, value_name = "DURATION", value_parser = values::timeout)]
    request_timeout: Option<Duration>,
    /// Total timeout of an application's call. Initially 20s
    #[arg(long, value_name = "DURATION", value_parser = values::timeout)]
    call_deadline: Option<Duration>,
    /// How long a preferred cluster must have been back at its failover threshold before applications return to it.
    /// Initially 0s
    #[arg(long, value_name = "DURATION", value_parser = values::timeout)]
    failback_delay: Option<Duration>,
    /// Maximum number of connections of a process to a server. Initially 20
    #[arg(long, value_name = "N")]
    connections_max: Option<u16>,
    /// Number of connections that stay open. Initially 0
    #[arg(long, value_name = "N")]
    connections_min: Option<u16>,
    /// Number of connections that are opened when all are in use. Initially 1
    #[arg(long, value_name = "N")]
    connections_step: Option<u16>,
}

impl HostSettingsArgs {
    pub fn update(&self) -> HostSettingsUpdate {
        HostSettingsUpdate {
            description: self.description.clone(),
            failover_threshold: self.failover_threshold,
            enable_failover: self.enable_failover,
            request_timeout: self.request_timeout,
            deadline: self.call_deadline,
            failback_delay: self.failback_delay,
            connections_max: self.connections_max,
            connections_min: self.connections_min,
            connections_step: self.connections_step,
        }
    }
}

impl Action for HostConfigCommand {
    const TASK: Task = Task::ManageGroup(4);
    const EXAMPLES: &[&str] = &[
        "host-config create shop --call-deadline 10s",
        "host-config add-cluster shop east",
        "host-config add-server shop --cluster east berlin",
        "host-config set shop --failback-delay 5m",
        "host-config show shop",
        "host-config list",
        "host-config move-cluster shop east 1",
        "host-config remove-server shop --cluster east berlin",
        "host-config remove-cluster shop east",
        "host-config clear-clusters shop",
        "host-config clear-servers shop",
        "host-config delete shop",
    ];
    const VERB_TASKS: &[(&str, &str)] = &[
        ("Everyday commands", "list show create set"),
        ("Clusters and servers", "add-cluster move-cluster remove-cluster add-server remove-server"),
        ("Dangerous commands", "clear-clusters clear-servers delete"),
    ];

    fn question(&self) -> Option<String> {
        Some(match self {
            Self::Delete { name } => format!("deletes the host configuration {name}"),
            Self::ClearClusters { name } => format!("removes all clusters of the host configuration {name}"),
            Self::ClearServers { name } => {
                format!("removes all servers without a cluster from the host configuration {name}")
            }
            _ => return None,
        })
    }

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let group = client.objects()?;
        let (name, edit) = match self {
            Self::List => {
                let view = list_configs(&group.settings().await?);
                let places = vacant_places(client).await?;
                return Ok(view.with_vacancies(&places, |place| matches!(place, Place::Server { .. })));
            }
            Self::Show { name } => return show(client, name).await,
            Self::Create(options) => {
                let settings = options.update().applied_to(HostSettings::default());
                let config = HostConfig { settings, ..HostConfig::default() };
                let change = ManagementChange::CreateHostConfig { name: options.name.clone(), config };
                return change_and_show(client, &options.name, change).await;
            }
            Self::Delete { name } => {
                group.manage(ManagementChange::DeleteHostConfig(name.clone())).await?;
                return Ok(CommandOutput::done(format!("the host configuration {name} was deleted")));
            }
            Self::Set(options) if options.update() == HostSettingsUpdate::default() => {
                let what = "no setting was specified";
                return Err(CommandError::usage(what, "see 'keyraft host-config set --help'"));
            }
            Self::Set(options) => (&options.name, HostConfigEdit::Set(options.update())),
            Self::AddCluster { name, cluster } => (name, HostConfigEdit::AddCluster(cluster.clone())),
            Self::MoveCluster { name, cluster, position } => {
                (name, HostConfigEdit::MoveCluster { cluster: cluster.clone(), position: *position })
            }
            Self::RemoveCluster { name, cluster } => (name, HostConfigEdit::RemoveCluster(cluster.clone())),
            Self::AddServer(HostServer { name, cluster, server }) => {
                let server = group.settings().await?.find_server(server)?;
                (name, HostConfigEdit::AddServer { cluster: cluster.clone(), server })
            }
            Self::RemoveServer(HostServer { name, cluster, server }) => {
                let server = match group.settings().await?.find_server(server) {
                    Ok(server) => server,
                    Err(unknown) => {
                        Server::Member(vacant_places(client).await?.former_named(server).ok_or(unknown)?)
                    }
                };
                (name, HostConfigEdit::RemoveServer { cluster: cluster.clone(), server })
            }
            Self::ClearClusters { name } => (name, HostConfigEdit::RemoveClusters),
            Self::ClearServers { name } => (name, HostConfigEdit::RemoveServers),
        };
        change_and_show(client, name, ManagementChange::EditHostConfig { name: name.clone(), edit }).await
    }
}

async fn change_and_show(
    client: Requests<'_>,
    name: &Name,
    change: ManagementChange,
) -> Result<CommandOutput> {
    client.manage(change).await.map_err(|failure| {
        if failure.may_have_happened() {
            let help = format!("the change may still happen: check 'keyraft host-config show {name}'");
            return CommandError { help, ..failure.into() };
        }
        failure.into()
    })?;
    show(client, name).await.map_err(|error| {
        CommandError::new(
            error.exit,
            format!("the change was made, but cannot be shown: {}", error.message),
            "",
        )
    })
}

async fn show(client: Requests<'_>, name: &Name) -> Result<CommandOutput> {
    let settings = client.objects()?.settings().await?;
    let view = show_config(&settings, name, settings.host_config(name)?);
    let is_shown = |place: &Place| matches!(place, Place::Server { host_config, .. } if host_config == name);
    Ok(view.with_vacancies(&vacant_places(client).await?, is_shown))
}

/// `host-config show`, and the result of each change.
fn show_config(group: &GroupSettings, name: &Name, config: &HostConfig) -> CommandOutput {
    let mut lines = vec![format!("host configuration {name}")];
    lines.extend(describe_config(group, config).iter().map(|line| format!("  {line}")));
    lines.push(format!("  clients: {}", list_or_none(group.clients_of(name))));
    lines.extend(config.warnings().iter().map(|warning| format!("warning: {warning}")));
    CommandOutput::new(lines.join("\n"), ConfigFields::new(group, name, config))
}

fn list_configs(group: &GroupSettings) -> CommandOutput {
    let rows = group.host_configs.iter().map(|(name, config)| {
        let clusters =
            config.clusters.iter().map(|cluster| format!("{} ({})", cluster.name, cluster.servers.len()));
        vec![
            name.to_string(),
            list_or_none(clusters),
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
    let host_configs =
        group.host_configs.iter().map(|(name, config)| ConfigFields::new(group, name, config)).collect();
    CommandOutput::new(text, HostConfigs { host_configs })
}

/// One line for each setting and for each list of servers.
pub(crate) fn describe_config(group: &GroupSettings, config: &HostConfig) -> Vec<String> {
    let servers = |servers: &[Server]| {
        list_or_none(servers.iter().map(|server| match member_name(group, server) {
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

#[derive(serde::Serialize)]
#[serde(untagged)]
enum ServerFields {
    Member { member: String, name: Option<String> },
    Address { host: String, ports: Ports },
}

fn servers(group: &GroupSettings, servers: &[Server]) -> Vec<ServerFields> {
    let fields = |server: &Server| match server.clone() {
        Server::Member(id) => ServerFields::Member {
            member: id.to_string(),
            name: member_name(group, server).map(String::from),
        },
        Server::Address { host, ports } => ServerFields::Address { host, ports },
    };
    servers.iter().map(fields).collect()
}

fn member_name<'a>(group: &'a GroupSettings, server: &Server) -> Option<&'a str> {
    let Server::Member(member) = server else { return None };
    Some(&group.members.get(member)?.name)
}

fn list_or_none(items: impl IntoIterator<Item = String>) -> String {
    let items: Vec<String> = items.into_iter().collect();
    if items.is_empty() { "none".into() } else { printable(&items.join(", ")) }
}

fields! {
    struct ConfigFields(group: &GroupSettings, name: &Name, config: &HostConfig) {
        name: Name = name.clone(),
        description: String = config.settings.description.clone(),
        failover_threshold: u8 = config.settings.failover_threshold,
        enable_failover: bool = config.settings.enable_failover,
        request_timeout_ms: u64 = millis(config.settings.request_timeout),
        deadline_ms: u64 = millis(config.settings.deadline),
        failback_delay_ms: u64 = millis(config.settings.failback_delay),
        connections: PoolSize = config.settings.connections,
        clusters: Vec<ClusterFields> =
            config.clusters.iter().map(|it| ClusterFields::new(group, it)).collect(),
        servers: Vec<ServerFields> = servers(group, &config.servers),
        clients: Vec<String> = group.clients_of(name),
        warnings: Vec<String> = output::names(config.warnings()),
    }
    struct HostConfigs { host_configs: Vec<ConfigFields> }
    struct ClusterFields(group: &GroupSettings, cluster: &Cluster) {
        name: Name = cluster.name.clone(),
        servers: Vec<ServerFields> = servers(group, &cluster.servers),
    }
}
