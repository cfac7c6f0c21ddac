//! Which mode, members, virtual addresses and sites serve now, and why. Pure.

use super::members::{list, names};
use keyraft_client::balance::required_members;
use keyraft_client::domain::{
    Cluster, Distribution, HostConfig, MemberId, Server, ServiceMode, ServingRole, VirtualAddress,
    WithoutQuorum,
};
use keyraft_client::escape::line as printable;
use keyraft_client::fields;
use keyraft_client::protocol::{
    AddressState, Callers, ClientProcesses, GroupStatus, MemberHealth, MemberStatus,
};
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;

fields! {
    /// One sentence for the group, and one for each client that uses keys.
    pub struct Service {
        mode: &'static str,
        sentence: String,
        serving: Vec<String>,
        addresses: Vec<AddressRow>,
        clients: Vec<ClientSites>,
    }
    pub struct ClientSites {
        client: String,
        sentence: String,
        processes: u64,
        sites: BTreeMap<String, u64>,
        members: BTreeMap<String, u64>,
    }
}

impl Service {
    pub fn new(
        status: &GroupStatus,
        reports: Option<&[MemberHealth]>,
        addresses: &[VirtualAddress],
        callers: &Callers,
    ) -> Self {
        let addresses = Vec::from_iter(
            addresses.iter().map(|address| AddressRow::new(address, reports.unwrap_or_default())),
        );
        let serves = |row: &&MemberStatus| match reports {
            Some(reports) => reports.iter().any(|health| {
                health.member == row.member && health.report.as_ref().is_some_and(|report| report.serves)
            }),
            None => row.in_sync && row.serving_role == ServingRole::Active,
        };
        let serving: Vec<&MemberStatus> = status.members.iter().filter(serves).collect();
        let mut sentence = format!("service mode {}: {}", mode(status), serving_members(status, &serving));
        for address in &addresses {
            sentence += &format!("; {}", address.sentence());
        }
        let describe_client = |client: &ClientProcesses| {
            let config =
                callers.host_configs.iter().find(|(name, _)| Some(name) == client.host_config.as_ref());
            client_sites(client, config.map(|(_, config)| config), &addresses, &serving)
        };
        let clients: Vec<ClientSites> = callers.clients.iter().map(describe_client).collect();
        let serving = names(serving.iter().map(|row| row.member));
        Self { mode: status.options.service_mode.name(), sentence, serving, addresses, clients }
    }
}

fn mode(status: &GroupStatus) -> String {
    let (options, name) = (status.options, status.options.service_mode.name());
    if options.service_mode != ServiceMode::Distributed {
        return name.to_string();
    }
    let has_pickup = options.session_pickup && options.distribution == Distribution::Source;
    format!(
        "{name} by {}{}",
        options.distribution.name(),
        if has_pickup { " with session pickup" } else { "" }
    )
}

fn serving_members(status: &GroupStatus, serving: &[&MemberStatus]) -> String {
    let (serve, they_are) = match serving {
        [] => return "no member serves".into(),
        [_] => ("serves", "it is"),
        _ => ("serve", "they are"),
    };
    let has_active = serving.iter().any(|row| row.serving_role == ServingRole::Active);
    let why = match (status.options.service_mode, has_active) {
        (ServiceMode::ActivePassive, _) if serving.len() > 1 => "they do not hear each other".into(),
        (ServiceMode::ActivePassive, true) => "it is the primary".into(),
        (ServiceMode::ActivePassive, false) => {
            "no primary serves and it is the first reachable in election order".into()
        }
        (_, true) => format!("{they_are} active and in sync"),
        (_, false) => "no active member does".into(),
    };
    format!("{} {serve}, because {why}", names(serving.iter().map(|row| row.member)).join(", "))
}

/// Where a client's processes are served: at the clusters of its host configuration, or at members that are in none.
fn client_sites(
    client: &ClientProcesses,
    config: Option<&HostConfig>,
    addresses: &[AddressRow],
    serving: &[&MemberStatus],
) -> ClientSites {
    let clusters = config.map_or(&[][..], |config| &config.clusters);
    let cluster_of = |member| {
        let is_member =
            |server| members_at(server, addresses).is_some_and(|members| members.contains(&member));
        clusters.iter().position(|cluster| cluster.servers.iter().any(is_member))
    };
    let mut by_cluster = vec![0; clusters.len()];
    let mut by_member = Vec::new();
    for (member, count) in &client.processes {
        match cluster_of(*member) {
            Some(index) => by_cluster[index] += u64::from(*count),
            None => by_member.push((member.to_string(), u64::from(*count))),
        }
    }
    let skipped = &clusters[..by_cluster.iter().rposition(|count| *count > 0).unwrap_or(0)];
    let threshold = config.map_or(0, |config| config.settings.failover_threshold);
    let reasons: Vec<String> =
        skipped.iter().map(|cluster| why_skipped(cluster, threshold, addresses, serving)).collect();
    let names = clusters.iter().map(|cluster| cluster.name.to_string());
    let sites: Vec<(String, u64)> = names.zip(by_cluster).filter(|(_, count)| *count > 0).collect();
    let places = [sites.clone(), by_member].concat();
    let place = |(index, (place, count)): (usize, &(String, u64))| match (index, count) {
        (0, 1) => format!("1 process at {place}"),
        (0, _) => format!("{count} processes at {place}"),
        _ => format!("{count} at {place}"),
    };
    let name = client.client.application_name().unwrap_or(&client.client.0);
    let mut text = format!(
        "{}: {}",
        printable(name),
        places.iter().enumerate().map(place).collect::<Vec<_>>().join(", ")
    );
    if !reasons.is_empty() {
        text += &format!(" ({})", reasons.join("; "));
    }
    let members =
        client.processes.iter().map(|(member, count)| (member.to_string(), u64::from(*count))).collect();
    let processes = places.iter().map(|(_, count)| count).sum();
    ClientSites {
        client: name.to_string(),
        sentence: text,
        processes,
        sites: sites.into_iter().collect(),
        members,
    }
}

/// The members that answer as this server. None for an address that the group does not manage.
pub fn members_at(server: &Server, addresses: &[AddressRow]) -> Option<Vec<MemberId>> {
    match server {
        Server::Member(member) => Some(vec![*member]),
        Server::Address { host, .. } => {
            let ip = host.trim_matches(['[', ']']).parse();
            addresses.iter().find(|row| ip == Ok(row.address.ip)).map(|row| row.holders.clone())
        }
    }
}

/// Why processes use a later cluster than this one, as far as the members know.
fn why_skipped(
    cluster: &Cluster,
    threshold: u8,
    addresses: &[AddressRow],
    serving: &[&MemberStatus],
) -> String {
    // Only the application knows whether a load balancer answers.
    let is_available = |server: &&Server| {
        members_at(server, addresses)
            .is_none_or(|members| serving.iter().any(|row| members.contains(&row.member)))
    };
    let (name, all) = (&cluster.name, cluster.servers.len());
    let (available, required) =
        (cluster.servers.iter().filter(is_available).count(), required_members(all, threshold));
    if available < required {
        format!("{name} has {available} of {all} servers available and needs {required}")
    } else {
        format!("{name} is preferred, but was not available to all at their last call")
    }
}

/// A virtual address, and what the members of its order report about it.
pub struct AddressRow {
    pub address: VirtualAddress,
    /// The members that hold it.
    pub holders: Vec<MemberId>,
    /// The other members that answer and report no problem.
    pub backups: Vec<MemberId>,
    pub problems: Vec<(MemberId, String)>,
}

impl AddressRow {
    /// Collects the reports about an address.
    pub fn new(address: &VirtualAddress, members: &[MemberHealth]) -> Self {
        let mut row =
            Self { address: address.clone(), holders: Vec::new(), backups: Vec::new(), problems: Vec::new() };
        let mut members: Vec<_> =
            members.iter().filter(|health| address.rank(health.member).is_some()).collect();
        members.sort_by_key(|health| address.rank(health.member));
        for &MemberHealth { member, ref report, .. } in members {
            let Some(report) = report else {
                row.problems.push((member, "it does not answer".into()));
                continue;
            };
            match report.addresses.iter().find(|(ip, _)| *ip == address.ip).map(|(_, state)| state) {
                Some(AddressState::Held) => row.holders.push(member),
                Some(AddressState::HeldWithoutQuorum) => {
                    row.holders.push(member);
                    row.problems.push((member, "it has no quorum, so another member may hold it too".into()));
                }
                Some(AddressState::Ready) | None => row.backups.push(member),
                Some(AddressState::Unable(why)) => row.problems.push((member, printable(why))),
            }
        }
        row
    }

    /// True if a backup comes before the holder in the order.
    pub fn has_earlier_backup(&self) -> bool {
        let first = self.backups.first().zip(self.holders.first());
        first.is_some_and(|(backup, holder)| self.address.rank(*backup) < self.address.rank(*holder))
    }

    pub fn without_quorum(&self) -> &'static str {
        match self.address.without_quorum {
            WithoutQuorum::Release => "release",
            WithoutQuorum::Take => "take",
        }
    }

    /// The problems, each after a line break.
    pub fn problem_lines(&self) -> String {
        self.problems.iter().map(|(member, why)| format!("\n{} at {member}: {why}", self.address)).collect()
    }

    /// Who holds it and why, for `status`.
    pub fn sentence(&self) -> String {
        let address = &self.address;
        let Some(holder) = self.holders.first() else {
            return format!("no member holds {address}: see 'keyraft address list'");
        };
        let is_later = |member: &MemberId| address.rank(*member) > address.rank(*holder);
        let why = match (self.has_earlier_backup(), address.preempt) {
            _ if self.holders.len() > 1 => "they do not hear each other",
            (false, _) => "it is the first available in its order",
            (true, true) => "an earlier member has not taken it over yet",
            (true, false) => "earlier members do not preempt",
        };
        let problems = self.problems.iter().filter(|(member, _)| !is_later(member));
        let problems: String = problems.map(|(member, why)| format!(" ({member}: {why})")).collect();
        format!("{address} is at {}, because {why}{problems}", list(&self.holders))
    }
}

impl Serialize for AddressRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        AddressFields::new(self).serialize(serializer)
    }
}

fields! {
    struct AddressFields(row: &AddressRow) {
        address: String = row.address.to_string(),
        interface: String = row.address.interface.clone(),
        holders: Vec<String> = names(&row.holders),
        backups: Vec<String> = names(&row.backups),
        order: Vec<String> = names(&row.address.order),
        preempt: bool = row.address.preempt,
        without_quorum: &'static str = row.without_quorum(),
        problems: BTreeMap<String, String> =
            row.problems.iter().map(|(member, why)| (member.to_string(), why.clone())).collect(),
    }
}
