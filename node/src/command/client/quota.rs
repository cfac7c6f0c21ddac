//! `client quota`.

use crate::cli::names;
use crate::command::prelude::*;
use keyraft_core::domain::{ManagementChange, Principal, QuotaUsage, Resource, UNLIMITED};
use keyraft_protocol::QuotaRow;

/// Commands for quotas.
#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// List the quotas of clients, and the objects and bytes that they use
    List,
    /// Set quotas. Existing objects and open connections stay
    #[command(group = clap::ArgGroup::new("quotas").required(true).multiple(true))]
    Set {
        #[command(flatten)]
        target: QuotaTarget,
        /// Token objects in the group, or 'unlimited'. A key pair is two objects
        #[arg(long, value_name = "N", group = "quotas")]
        #[arg(value_parser = |text: &str| values::parse_quota(Resource::Objects, text))]
        objects: Option<u64>,
        /// Total size of these objects, or 'unlimited'
        #[arg(long, value_name = "N", group = "quotas")]
        #[arg(value_parser = |text: &str| values::parse_quota(Resource::Bytes, text))]
        bytes: Option<u64>,
        /// Connections to each member, 1 to 256
        #[arg(long, value_name = "N", group = "quotas")]
        #[arg(value_parser = |text: &str| values::parse_quota(Resource::Connections, text))]
        connections: Option<u64>,
        /// Calls per second to each member, or 'unlimited'
        #[arg(long, value_name = "N", group = "quotas")]
        #[arg(value_parser = |text: &str| values::parse_quota(Resource::Calls, text))]
        calls: Option<u64>,
    },
    /// Reset a client's quotas to the default quotas, or reset the default quotas to their initial values
    Reset(QuotaTarget),
}

/// A client, or the defaults.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct QuotaTarget {
    /// Name of an application, or user:NAME or uid:N for a user of the members' sockets
    #[arg(value_parser = names::client)]
    pub client: Option<Principal>,
    /// Change the default quotas, which apply to every client without a quota of its own
    #[arg(long)]
    pub default: bool,
}

impl Action for QuotaCommand {
    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        match self {
            Self::List => Ok(list_quotas(&client.request(typed::quotas()).await?)),
            Self::Set { target, objects: count, bytes, connections, calls } => {
                let given = Resource::ALL.into_iter().zip([*count, *bytes, *connections, *calls]);
                let quotas = given.filter_map(|(resource, quota)| Some((resource, quota?))).collect();
                let change = ManagementChange::SetQuotas { client: target.client.clone(), quotas };
                client.manage(change).await?;
                Ok(CommandOutput::done(format!("{} were set", describe(target))))
            }
            Self::Reset(target) => {
                client.manage(ManagementChange::ResetQuotas(target.client.clone())).await?;
                Ok(CommandOutput::done(format!("{} were reset", describe(target))))
            }
        }
    }
}

fn describe(target: &QuotaTarget) -> String {
    target.client.as_ref().map_or("the default quotas".into(), |client| format!("the quotas of {client}"))
}

fn list_quotas(rows: &[QuotaRow]) -> CommandOutput {
    let lines = rows.iter().map(|row| {
        std::iter::once(name(row)).chain(Resource::ALL.map(|resource| quota_cell(row, resource))).collect()
    });
    let quotas = rows.iter().map(|row| (name(row), QuotaFields::new(row))).collect();
    let text = table(&["CLIENT", "OBJECTS", "BYTES", "CONNECTIONS", "CALLS/S"], lines);
    CommandOutput::new(text, Quotas { quotas })
}

fn name(row: &QuotaRow) -> String {
    row.client.as_ref().map_or("default".into(), |(client, _)| client.to_string())
}

pub(crate) fn quota_cell(row: &QuotaRow, resource: Resource) -> String {
    let quota = quota(row, resource).map_or("unlimited".into(), |quota| quota.to_string());
    match (&row.client, resource) {
        (Some((_, used)), Resource::Objects) => format!("{} of {quota}", used.objects),
        (Some((_, used)), Resource::Bytes) => format!("{} of {quota}", used.bytes),
        _ => quota,
    }
}

fn quota(row: &QuotaRow, resource: Resource) -> Option<u64> {
    row.quotas.get(&resource).copied().filter(|quota| *quota != UNLIMITED)
}

fields! {
    struct Quotas { quotas: BTreeMap<String, QuotaFields> }
    pub(crate) struct QuotaFields(row: &QuotaRow) {
        #[serde(flatten)]
        limits: BTreeMap<String, Option<u64>> =
            Resource::ALL.map(|resource| (resource.to_string(), quota(row, resource))).into(),
        #[serde(skip_serializing_if = "Option::is_none")]
        used: Option<QuotaUsage> = row.client.as_ref().map(|(_, used)| *used),
    }
}
