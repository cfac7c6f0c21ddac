//! Who serves, and the host configurations that depend on one member.

use super::*;
use keyraft::operations::status::{AddressRow, Service, SingleMember, members_at};
use keyraft_core::domain::{
    Cluster, HostConfig, Name, Places, Ports, Principal, Server, ServiceMode, VirtualAddress, WithoutQuorum,
};
use keyraft_protocol::{AddressState, Callers, ClientProcesses};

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
        let text = Service::new(&group, Some(&reports(serving)), &[], &Callers::default()).sentence;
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
    let service =
        Service::new(&group_of(2), Some(&reports), std::slice::from_ref(&address), &Callers::default());
    assert_eq!(
        service.sentence,
        "service mode balanced: m1 serves, because it is active and in sync; 2001:db8::1/64 is at m1, \
         because it is the first available in its order (m2: it does not answer)"
    );
    let server = Server::Address { host: "[2001:db8::1]".into(), ports: Ports::single(7400) };
    assert_eq!(members_at(&server, &service.addresses), Some(vec![MemberId(1)]));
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
    let view =
        show(&assess(&group_of(4), Some(&reports(&[1, 3, 4])), Details { callers, ..Details::default() }));
    assert_eq!(
        view.text.split("\n\n").nth(1).unwrap_or_default(),
        "service mode balanced: m1, m3, m4 serve, because they are active and in sync\n\
         web: 14 processes at berlin, 1 at paris (berlin has 1 of 2 servers available and needs 2)\n\
         uid:33: 9 processes at m1, 5 at m2, 1 at m4"
    );
    assert_eq!(view.json["service"]["clients"][0]["sites"], json!({"berlin": 14, "paris": 1}));
    assert_eq!(view.json["service"]["clients"][0]["processes"], 15);
}

/// The configuration "site". A server is a member's number or an address. m9 is a former member.
fn site(plain: &str, clusters: &[&str]) -> Places {
    let server = |text: &str| {
        Server::parse_address(text).unwrap_or_else(|| Server::Member(MemberId(text.parse().expect("an id"))))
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
        assert_eq!(
            found.first().map(|found| found.member.clone()),
            expected.map(|id: u64| format!("m{id}")),
            "{plain} {clusters:?}"
        );
    }
}

#[test]
fn status_has_no_redundancy_but_keeps_its_exit_code() {
    let assessed = |places| assess(&group_of(3), None, Details { places, ..Details::default() });
    let result = assessed(site("", &["1 9"]));
    let single = show(&result);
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
    assert_eq!((&single.json["well"], status_exit(result.verdict)), (&json!(false), Exit::Done));
    assert_eq!(single.json["single_member_host_configs"], json!([{"host_config": "site", "member": "m1"}]));
    assert_eq!(single.json["vacant_places"][0]["name"], "old");
    let redundant = show(&assessed(site("", &["1 2 9"])));
    assert!(redundant.text.starts_with("OK: ") && redundant.json["well"] == true, "{}", redundant.text);
}
