//! `address`: virtual addresses.

use super::member_lookup::{find_member, vacant_places};
use super::prelude::*;
use keyraft::operations::status::AddressRow;
use keyraft_core::domain::{AddressChange, Place, VirtualAddress, WithoutQuorum};
use std::net::IpAddr;

/// Manage virtual addresses, which move to another member when their holder fails
#[derive(Debug, Subcommand)]
pub enum AddressCommand {
    /// Add a virtual address or replace its settings, and wait until a member holds it
    Add(AddressAdd),
    /// Remove a virtual address
    Remove {
        /// The address, with or without its prefix length
        #[arg(value_parser = address_without_prefix)]
        address: IpAddr,
    },
    /// List the virtual addresses, their holders, and the members that cannot hold them
    List,
}

/// Options of `address add`.
#[derive(Debug, Args)]
pub struct AddressAdd {
    /// An unused IPv4 or IPv6 address with its prefix length, such as 192.0.2.10/24
    #[arg(value_parser = address_with_prefix)]
    address: (IpAddr, u8),
    /// Network interface of the members
    #[arg(long, value_name = "NAME")]
    interface: String,
    /// Names or ids of the members that may hold the address, in order of preference, such as m2,m3,m1. All members
    /// by default
    #[arg(long, value_name = "MEMBERS", value_delimiter = ',')]
    pub order: Vec<MemberName>,
    /// Leave the address with its current holder when a more preferred member returns
    #[arg(long)]
    no_preempt: bool,
    /// What a member does with the address while it reaches no quorum
    #[arg(long, value_enum, value_name = "ACTION", default_value = "release")]
    without_quorum: QuorumLoss,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum QuorumLoss {
    /// Give the address up, so that two members never hold it at once
    Release,
    /// Keep the address, or take it over from a failed holder. If the network is split, two members may hold it at
    /// once
    Take,
}

impl AddressAdd {
    /// The address with these settings. `order` has the ids of the members in `--order`.
    pub fn to_address(&self, order: Vec<MemberId>) -> VirtualAddress {
        VirtualAddress {
            ip: self.address.0,
            prefix: self.address.1,
            interface: self.interface.clone(),
            order,
            preempt: !self.no_preempt,
            without_quorum: match self.without_quorum {
                QuorumLoss::Release => WithoutQuorum::Release,
                QuorumLoss::Take => WithoutQuorum::Take,
            },
        }
    }
}

fn address_with_prefix(text: &str) -> Result<(IpAddr, u8), &'static str> {
    let parts = text.split_once('/').and_then(|(ip, prefix)| ip.parse().ok().zip(prefix.parse().ok()));
    parts.ok_or("expected an IP address with its prefix length, such as 192.0.2.10/24")
}

fn address_without_prefix(text: &str) -> Result<IpAddr, &'static str> {
    text.parse().or_else(|_| address_with_prefix(text).map(|(ip, _)| ip))
}

impl Action for AddressCommand {
    const TASK: Task = Task::ManageGroup(5);
    const EXAMPLES: &[&str] =
        &["address add 192.0.2.10/24 --interface eth0", "address list", "address remove 192.0.2.10"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        match self {
            Self::Add(options) => {
                let order = options.order.iter().map(|member| find_member(client, member));
                add(client, options.to_address(futures::future::try_join_all(order).await?)).await
            }
            Self::Remove { address } => {
                client.change(ClientRequest::ChangeAddress(AddressChange::Remove(*address))).await?;
                Ok(CommandOutput::done(format!(
                    "{address} was removed: its holder releases it within a second"
                )))
            }
            Self::List => {
                let addresses = client.request(typed::addresses()).await?;
                let members = client.request(typed::health_reports()).await?;
                let rows: Vec<_> =
                    addresses.iter().map(|address| AddressRow::new(address, &members)).collect();
                let places = vacant_places(client).await?;
                Ok(address_table(&rows).with_vacancies(&places, |place| matches!(place, Place::Order { .. })))
            }
        }
    }
}

async fn add(client: Requests<'_>, address: VirtualAddress) -> Result<CommandOutput> {
    address.check().map_err(|why| CommandError::usage(why, "see 'keyraft address add --help'"))?;
    let deadline = Clock.now() + client.limit;
    client.change(ClientRequest::ChangeAddress(AddressChange::Add(address.clone()))).await?;
    // Until then, members may still report what followed from the previous settings.
    tokio::time::sleep(limits::ADDRESS_LEASE_WAIT).await;
    let preempted_by = deadline.min(Clock.now() + limits::ADDRESS_PREEMPT_DELAY);
    // A member that is delayed for a moment misses one round of reports, so one round without a backup is not final.
    let mut had_backups = true;
    loop {
        let row = AddressRow::new(&address, &client.request(typed::health_reports()).await?);
        if !row.holders.is_empty() {
            let will_move = address.preempt && row.has_earlier_backup() && Clock.now() < preempted_by;
            if !will_move {
                return Ok(address_table(&[row]));
            }
        } else if (row.backups.is_empty() && !had_backups) || Clock.now() >= deadline {
            let what = format!("{address} was added, but no member holds it{}", row.problem_lines());
            let remedy =
                format!("see 'keyraft address list', or undo this with 'keyraft address remove {address}'");
            return Err(CommandError::new(Exit::CheckFailed, what, remedy));
        }
        had_backups = !row.backups.is_empty();
        tokio::time::sleep(limits::RETRY_PAUSE).await;
    }
}

/// A table of addresses, followed by their problems.
fn address_table(rows: &[AddressRow]) -> CommandOutput {
    let json = Addresses { addresses: rows };
    if rows.is_empty() {
        return CommandOutput::new(
            "the group has no virtual addresses: see 'keyraft address add --help'",
            json,
        );
    }
    let header = ["ADDRESS", "INTERFACE", "HOLDER", "BACKUPS", "ORDER", "PREEMPT", "NO QUORUM"];
    let mut text = table(&header, rows.iter().map(address_cells));
    text.extend(rows.iter().map(AddressRow::problem_lines));
    CommandOutput::new(text, json)
}

fn address_cells(row: &AddressRow) -> Vec<String> {
    let list = |members: &[MemberId], empty: &str| {
        if members.is_empty() { empty.into() } else { output::names(members).join(",") }
    };
    vec![
        row.address.to_string(),
        row.address.interface.clone(),
        list(&row.holders, "none"),
        list(&row.backups, "none"),
        list(&row.address.order, "all"),
        if row.address.preempt { "yes" } else { "no" }.into(),
        row.without_quorum().into(),
    ]
}

#[derive(serde::Serialize)]
struct Addresses<'a> {
    addresses: &'a [AddressRow],
}
