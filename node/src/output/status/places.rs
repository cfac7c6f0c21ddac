//! The fields of a host configuration that depends on one member.

use keyraft::operations::status::places::SingleMember;
use keyraft_core::domain::Name;

fields! {
    pub(crate) struct SingleMemberFields(single: &SingleMember<'_>) {
        host_config: Name = single.host_config.clone(),
        member: String = single.member.member.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::group_of;
    use super::super::{Risks, status_exit, status_with_risks};
    use super::*;
    use crate::exit::Exit;
    use keyraft_core::clock::UnixMillis;
    use keyraft_core::domain::{
        Cluster, HostConfig, MemberId, Places, Server, VirtualAddress, WithoutQuorum,
    };
    use keyraft_protocol::Callers;
    use serde_json::json;

    /// The configuration "site". A server is a member's number or an address. m9 is a former member.
    fn site(plain: &str, clusters: &[&str]) -> Places {
        let server = |text: &str| {
            Server::parse_address(text)
                .unwrap_or_else(|| Server::Member(MemberId(text.parse().expect("an id"))))
        };
        let servers = |list: &str| list.split_whitespace().map(server).collect();
        let cluster = |(number, list): (usize, &&str)| Cluster {
            name: format!("c{number}").parse().expect("a name"),
            servers: servers(list),
        };
        let clusters = clusters.iter().enumerate().map(cluster).collect();
        let config = HostConfig { servers: servers(plain), clusters, ..HostConfig::default() };
        Places {
            former: vec![(MemberId(9), "old".into())],
            host_configs: [("site".parse().expect("a name"), config)].into(),
            ..Places::default()
        }
    }

    #[test]
    fn only_the_servers_in_use_count_and_addresses_stand_for_their_members() {
        let mut group = group_of(3);
        group.members[1].address = "two.example:7400".into();
        let address = |ip: &str, order: &[u64]| VirtualAddress {
            ip: ip.parse().expect("an address"),
            prefix: 24,
            interface: "eth0".into(),
            order: order.iter().copied().map(MemberId).collect(),
            preempt: true,
            without_quorum: WithoutQuorum::Release,
        };
        let addresses = [address("fd00::1", &[3]), address("192.0.2.1", &[3, 1]), address("192.0.2.2", &[])];
        for (plain, clusters, expected) in [
            ("", &[][..], None),
            ("9", &["9"], None),
            ("1", &[], Some(1)),
            ("1 2", &[], None),
            ("1 2", &["3 9", ""], Some(3)),
            ("2", &["9"], Some(2)),
            ("", &["1", "2"], None),
            ("1 lb:7400", &[], None),
            ("2 TWO.example:7400", &[], Some(2)),
            ("3 [fd00::1]:7400", &[], Some(3)),
            ("192.0.2.1:7400", &[], None),
            ("192.0.2.2:7400", &[], None),
        ] {
            let places = site(plain, clusters);
            let found = SingleMember::find(&group, &addresses, &places);
            assert_eq!(found.first().map(|found| found.member.member.0), expected, "{plain} {clusters:?}");
        }
    }

    #[test]
    fn status_has_no_redundancy_but_keeps_its_exit_code() {
        let view = |places| {
            let risks = Risks { places, ..Risks::default() };
            status_with_risks(&group_of(3), None, &[], &Callers::default(), &risks, UnixMillis(0))
        };
        let single = view(site("", &["1 9"]));
        assert_eq!(
            single.text.lines().take(3).collect::<Vec<_>>(),
            [
                "OK, no redundancy: 3 of 3 members in sync; if m1 fails, the applications of host configuration \
                 'site' cannot use keys",
                "  - the host configuration 'site' depends on one member: if m1 ('n1') fails, its applications cannot \
                 use keys. Add another with 'keyraft host-config add-server site --cluster c0 MEMBER'",
                "  - vacant for a member named 'old': server 2 in cluster 'c0' of host configuration 'site'. If none \
                 will join, run 'keyraft member forget m9'",
            ]
        );
        assert_eq!(single.json["summary"].as_str(), single.text.lines().next());
        assert_eq!((&single.json["well"], status_exit(&single)), (&json!(false), Exit::Done));
        assert_eq!(
            single.json["single_member_host_configs"],
            json!([{"host_config": "site", "member": "m1"}])
        );
        assert_eq!(single.json["vacant_places"][0]["name"], "old");
        let redundant = view(site("", &["1 2 9"]));
        assert!(redundant.text.starts_with("OK: ") && redundant.json["well"] == true, "{}", redundant.text);
    }
}
