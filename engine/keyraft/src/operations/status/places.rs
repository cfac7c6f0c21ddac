//! The host configurations that depend on one member.

use super::printable;
use keyraft_client::domain::{HostConfig, MemberId, Name, Places, Server, VirtualAddress};
use keyraft_client::protocol::{GroupStatus, MemberStatus};
use std::collections::BTreeSet;

/// A host configuration whose applications fail with one member.
pub struct SingleMember<'a> {
    pub host_config: &'a Name,
    pub member: &'a MemberStatus,
    /// Its last cluster with a server. Plain servers are unused while there is one.
    cluster: Option<&'a Name>,
}

impl<'a> SingleMember<'a> {
    /// All such host configurations.
    pub fn find(status: &'a GroupStatus, addresses: &[VirtualAddress], places: &'a Places) -> Vec<Self> {
        let examine = |(host_config, config): (&'a Name, &'a HostConfig)| {
            let exists = |server: &&Server| match server {
                Server::Member(id) => status.members.iter().any(|row| row.member == *id),
                Server::Address { .. } => true,
            };
            let cluster = config.clusters.iter().rfind(|cluster| cluster.servers.iter().any(|s| exists(&s)));
            let used: Vec<&Server> = match cluster {
                Some(_) => config.cluster_servers().filter(exists).collect(),
                None => config.servers.iter().filter(exists).collect(),
            };
            let mut members = BTreeSet::new();
            for server in used {
                members.extend(members_behind(server, status, addresses)?);
            }
            let member = status.members.iter().find(|row| members.iter().eq([&row.member]))?;
            Some(Self { host_config, member, cluster: cluster.map(|cluster| &cluster.name) })
        };
        places.host_configs.iter().filter_map(examine).collect()
    }

    /// The problem and its remedy.
    pub fn warning(&self) -> String {
        let Self { host_config, member, cluster } = self;
        let cluster = cluster.map(|cluster| format!(" --cluster {cluster}")).unwrap_or_default();
        format!(
            "the host configuration '{host_config}' depends on one member: if {} ('{}') fails, its applications \
             cannot use keys. Add another with 'keyraft host-config add-server {host_config}{cluster} MEMBER'",
            member.member,
            printable(&member.name)
        )
    }

    /// The end of the first line of `status`.
    pub fn effect(&self) -> String {
        let (member, host_config) = (self.member.member, self.host_config);
        format!("if {member} fails, the applications of host configuration '{host_config}' cannot use keys")
    }
}

/// The members that can answer as this server. None for an unknown address, which may be a load balancer.
fn members_behind(
    server: &Server,
    status: &GroupStatus,
    addresses: &[VirtualAddress],
) -> Option<Vec<MemberId>> {
    let (host, ports) = match server {
        Server::Member(member) => return Some(vec![*member]),
        Server::Address { host, ports } => (host, ports),
    };
    let ip = host.trim_matches(['[', ']']).parse();
    if let Some(address) = addresses.iter().find(|address| ip == Ok(address.ip)) {
        let members = status.members.iter().map(|row| row.member);
        return Some(members.filter(|member| address.rank(*member).is_some()).collect());
    }
    let own = format!("{host}:{}", ports.az);
    status.members.iter().find(|row| row.address.eq_ignore_ascii_case(&own)).map(|row| vec![row.member])
}
