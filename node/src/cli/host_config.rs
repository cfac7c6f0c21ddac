//! Command line for host configurations.

use super::durations::timeout;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use keyraft_core::domain::{HostSettingsUpdate, Name};
use std::time::Duration;

/// Commands for host configurations.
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
        /// Its new position: 1 for the preferred cluster
        position: usize,
    },
    /// Remove a cluster with its servers
    RemoveCluster {
        /// Name of the host configuration
        name: Name,
        /// Name of the cluster
        cluster: Name,
    },
    /// Add a server to a cluster, or at the end of the servers without a cluster
    AddServer(HostServer),
    /// Remove a server
    RemoveServer(HostServer),
    /// Remove all clusters with their servers
    #[command(alias = "remove-clusters")]
    ClearClusters {
        /// Name of the host configuration
        name: Name,
    },
    /// Remove all servers without a cluster
    #[command(alias = "remove-servers")]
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
    /// Name or id of a member, HOST:PORT, or HOST:AZ,AUTH,ACCT with separate ports for work with objects, for
    /// logins, and for the status
    pub server: String,
}

/// Options of `host-config create` and `host-config set`.
#[derive(Debug, Args)]
pub struct HostSettingsArgs {
    /// Name of the host configuration: 1 to 64 characters of a-z, 0-9 and '-'
    pub name: Name,
    /// A text for people
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Share of a cluster's servers that must be available. Initially 60
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..=100))]
    failover_threshold: Option<u8>,
    /// For servers without a cluster. on: the first available one serves. off: all share the calls. Initially on
    #[arg(long, value_name = "on|off", value_parser = PossibleValuesParser::new(["on", "off"]).map(|word| word == "on"))]
    enable_failover: Option<bool>,
    /// How long a server may be silent before a call moves to the next one. Initially 2s
    #[arg(long, value_name = "DURATION", value_parser = timeout)]
    request_timeout: Option<Duration>,
    /// Total timeout of an application's call. Initially 20s
    #[arg(long, alias = "deadline", value_name = "DURATION", value_parser = timeout)]
    call_deadline: Option<Duration>,
    /// How long an earlier cluster must have reached its threshold before it serves again. Initially 0s
    #[arg(long, value_name = "DURATION", value_parser = timeout)]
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
    /// How long the command waits
    // It has the id of the global option, so clap uses it in place of that one, whose alias is taken here.
    #[arg(long = "timeout", alias = "command-deadline", value_name = "DURATION",
        value_parser = super::durations::seconds::<u64>(1..=3600))]
    deadline: Option<u64>,
}

impl HostSettingsArgs {
    /// The settings that were specified.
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
