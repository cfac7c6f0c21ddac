//! Command line for the quotas of clients.

use clap::{Args, Subcommand};
use keyraft_core::domain::{Principal, Resource, UNLIMITED};

/// Commands for quotas.
#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// List the quotas of clients, and the objects and bytes that they use
    List,
    /// Set quotas. Existing objects and open connections stay
    #[command(group = clap::ArgGroup::new("quotas").required(true).multiple(true))]
    Set {
        /// Whose quotas.
        #[command(flatten)]
        target: QuotaTarget,
        /// Token objects in the group, or 'unlimited'. A key pair is two objects
        #[arg(long, value_name = "N", group = "quotas")]
        #[arg(value_parser = |text: &str| parse_quota(Resource::Objects, text))]
        objects: Option<u64>,
        /// Total size of these objects, or 'unlimited'
        #[arg(long, value_name = "N", group = "quotas")]
        #[arg(value_parser = |text: &str| parse_quota(Resource::Bytes, text))]
        bytes: Option<u64>,
        /// Connections to each member, 1 to 256
        #[arg(long, value_name = "N", group = "quotas")]
        #[arg(value_parser = |text: &str| parse_quota(Resource::Connections, text))]
        connections: Option<u64>,
        /// Calls per second to each member, or 'unlimited'
        #[arg(long, value_name = "N", group = "quotas")]
        #[arg(value_parser = |text: &str| parse_quota(Resource::Calls, text))]
        calls: Option<u64>,
    },
    /// Return a client to the default quotas, or the defaults to their initial values
    Reset(QuotaTarget),
}

/// A client, or the defaults.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct QuotaTarget {
    /// Name of an application, or user:NAME or uid:N for a user of the members' sockets
    #[arg(value_parser = super::names::client)]
    pub client: Option<Principal>,
    /// The defaults, for every client without a value of its own
    #[arg(long)]
    pub default: bool,
}

pub(super) fn parse_quota(resource: Resource, text: &str) -> Result<u64, String> {
    let valid = resource.valid_quotas();
    let quota = if text == "unlimited" { Some(UNLIMITED) } else { text.parse().ok() };
    quota.filter(|quota| valid.contains(quota)).ok_or_else(|| match valid.into_inner() {
        (min, UNLIMITED) => format!("expected a number from {min}, or 'unlimited'"),
        (min, max) => format!("expected a number from {min} to {max}"),
    })
}
