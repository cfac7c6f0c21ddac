//! Says which mode, members, addresses and sites serve now, and why.

use super::super::addresses::AddressFields;
use super::super::{CommandOutput, names, printable};
use keyraft::operations::status::addresses::AddressRow;
use keyraft_client::balance::required_members;
use keyraft_core::domain::{Cluster, Distribution, HostConfig, MemberId, Server, ServiceMode, ServingRole};
use keyraft_protocol::{Callers, ClientProcesses, GroupStatus, MemberHealth, MemberStatus};
use std::collections::BTreeMap;

/// One sentence for the group, and one for each client that uses keys.
pub(super) fn describe(
    status: &GroupStatus,
    reports: Option<&[MemberHealth]>,
    addresses: &[AddressRow<'_>],
    callers: &Callers,
) -> CommandOutput {
    let serves = |row: &&MemberStatus| match reports {
        Some(reports) => reports.iter().any(|health| {
            health.member == row.member && health.report.as_ref().is_some_and(|report| report.serves)
        }),
        None => row.in_sync && row.serving_role == ServingRole::Active,
    };
    let serving: Vec<&MemberStatus> = status.members.iter().filter(serves).collect();
    let mut sentence = format!("service mode {}: {}", mode(status), serving_members(status, &serving));
    for address in addresses {
        sentence += &format!("; {}", address.sentence());
    }
    let describe_client = |client: &ClientProcesses| {
        let config = callers.host_configs.iter().find(|(name, _)| Some(name) == client.host_config.as_ref());
        client_sites(client, config.map(|(_, config)| config), addresses, &serving)
    };
    let clients: Vec<ClientSites> = callers.clients.iter().map(describe_client).collect();
    let text = clients.iter().fold(sentence.clone(), |text, client| text + "\n" + &client.sentence);
    CommandOutput::new(
        text,
        ServiceFields {
            mode: status.options.service_mode.name(),
            sentence,
            serving: names(serving.iter().map(|row| row.member)),
            addresses: addresses.iter().map(AddressFields::new).collect(),
            clients,
        },
    )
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
    format!("{} {serve}, because {why}", list(serving.iter().map(|row| row.member)))
}

fn list(members: impl IntoIterator<Item = MemberId>) -> String {
    members.into_iter().map(|member| member.to_string()).collect::<Vec<_>>().join(", ")
}

/// Where a client's processes are served: at the clusters of its host configuration, or at members that are in none.
fn client_sites(
    client: &ClientProcesses,
    config: Option<&HostConfig>,
    addresses: &[AddressRow<'_>],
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
fn members_at(server: &Server, addresses: &[AddressRow<'_>]) -> Option<Vec<MemberId>> {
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
    addresses: &[AddressRow<'_>],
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

fields! {
    struct ServiceFields {
        mode: &'static str,
        sentence: String,
        serving: Vec<String>,
        addresses: Vec<AddressFields>,
        clients: Vec<ClientSites>,
    }
    struct ClientSites {
        client: String,
        sentence: String,
        processes: u64,
        sites: BTreeMap<String, u64>,
        members: BTreeMap<String, u64>,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{group_of, health, report};
    use super::*;
    use keyraft_core::domain::{Name, Ports, Principal, VirtualAddress, WithoutQuorum};
    use keyraft_protocol::{AddressState, TokenHealth};
    use serde_json::json;

    fn reports(serving: &[u64]) -> Vec<MemberHealth> {
        serving.iter().map(|member| health(*member, Some(report(TokenHealth::Healthy, &[])))).collect()
    }

    #[test]
    fn sentence_says_who_serves_and_why() {
        let mut group = group_of(2);
        group.members[1].serving_role = ServingRole::Standby;
        for (mode, serving, expected) in [
            (ServiceMode::Balanced, &[2][..], "balanced: m2 serves, because no active member does"),
            (ServiceMode::Distributed, &[], "distributed by source: no member serves"),
            (ServiceMode::ActivePassive, &[1], "active-passive: m1 serves, because it is the primary"),
            (ServiceMode::ActivePassive, &[2], "it is the first reachable in election order"),
        ] {
            group.options.service_mode = mode;
            let text = describe(&group, Some(&reports(serving)), &[], &Callers::default()).text;
            assert!(text.ends_with(expected), "{text}");
        }
    }

    #[test]
    fn sentence_says_who_holds_an_address_and_why() {
        let address = VirtualAddress {
            ip: "2001:db8::1".parse().expect("is an address"),
            prefix: 64,
            interface: "eth0".into(),
            order: vec![MemberId(2), MemberId(1)],
            preempt: true,
            without_quorum: WithoutQuorum::Release,
        };
        let mut holder = report(TokenHealth::Healthy, &[]);
        holder.addresses.push((address.ip, AddressState::Held));
        let reports = [health(1, Some(holder)), health(2, None)];
        let rows = [AddressRow::new(&address, &reports)];
        assert_eq!(
            describe(&group_of(2), Some(&reports), &rows, &Callers::default()).text,
            "service mode balanced: m1 serves, because it is active and in sync; 2001:db8::1/64 is at m1, \
             because it is the first available in its order (m2: it does not answer)"
        );
        let server = Server::Address { host: "[2001:db8::1]".into(), ports: Ports::single(7400) };
        assert_eq!(members_at(&server, &rows), Some(vec![MemberId(1)]));
        assert!(AddressRow::new(&address, &reports[1..]).sentence().starts_with("no member holds"));
    }

    #[test]
    fn processes_are_added_up_by_site() {
        let name = |text: &str| text.parse::<Name>().expect("is a name");
        let cluster = |site, members: [u64; 2]| Cluster {
            name: name(site),
            servers: members.map(|member| Server::Member(MemberId(member))).into(),
        };
        let config = HostConfig {
            clusters: vec![cluster("berlin", [1, 2]), cluster("paris", [3, 4])],
            ..HostConfig::default()
        };
        let processes = vec![(MemberId(1), 9), (MemberId(2), 5), (MemberId(4), 1)];
        let web = ClientProcesses {
            client: Principal("client:web".into()),
            processes,
            host_config: Some(name("sites")),
        };
        let local = ClientProcesses { client: Principal("uid:33".into()), host_config: None, ..web.clone() };
        let callers = Callers { clients: vec![web, local], host_configs: vec![(name("sites"), config)] };
        let view = describe(&group_of(4), Some(&reports(&[1, 3, 4])), &[], &callers);
        assert_eq!(
            view.text,
            "service mode balanced: m1, m3, m4 serve, because they are active and in sync\n\
             web: 14 processes at berlin, 1 at paris (berlin has 1 of 2 servers available and needs 2)\n\
             uid:33: 9 processes at m1, 5 at m2, 1 at m4"
        );
        assert_eq!(view.json["clients"][0]["sites"], json!({"berlin": 14, "paris": 1}));
        assert_eq!(view.json["clients"][0]["processes"], 15);
    }
}
