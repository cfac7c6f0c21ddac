//! Which site serves an application, while members and links are lost.

#[path = "../../../tests/tests/group/sites/table.rs"]
mod table; // reads the table in docs/how-to/sites.md

use crate::harness::*;
use keyraft_client::balance::{Clusters, Ranking};
use keyraft_client::failover::ClientOptions;
use keyraft_core::domain::{
    AddressChange, Cluster, GroupOption, HostConfig, IsolatedService, ManagementChange, ObjectId, Server,
    ServiceMode, ServingRole, VirtualAddress, WithoutQuorum,
};
use keyraft_core::limits::*;
use keyraft_jepsen_lite::sim::parts::{ClientConfig, OUTSIDE};
use std::net::IpAddr;
use table::{Links, Row, SITES, Serving};

/// The member at the third place.
const STANDBY: usize = 6;

#[test]
fn next_site_serves_while_too_few_members_of_the_first_are_available() {
    scenario(4, |group| {
        // By load, a single caller may keep to the faster member of a site.
        let options = ClientOptions {
            clusters: Clusters::new(vec![0, 0, 1, 1], 60),
            ranking: Ranking::RoundRobin,
            ..ClientOptions::new(4, OVERALL)
        };
        let key = group.create(0, "key");
        let application =
            group.application_with(ClientConfig::local(&group.simulation).client_with(options), key);
        assert_eq!(group.serving(0), [0, 1]);
        // One of two members is less than 60 %. If no site has enough, the first one serves.
        for (lost, serving) in [(&[1][..], &[2, 3][..]), (&[2, 3], &[0])] {
            lost.iter().for_each(|member| group.kill(*member));
            group.advance(DOWN_PAUSE_MAX);
            assert_eq!(group.serving(0), serving);
        }
        assert_within(group.longest_call(&application), ..=4 * ROUND_TRIP);
        for (back, serving) in [(&[2, 3][..], [2, 3]), (&[1], [0, 1])] {
            back.iter().for_each(|member| group.start(*member));
            group.wait_until(|group| back.iter().all(|member| group.use_at(*member, key).is_ok()));
            group.advance(DOWN_PAUSE_MAX + NOT_SERVING_PAUSE_MAX);
            assert_eq!(group.serving(0), serving);
        }
        assert_within(group.longest_call(&application), ..=SEEN_WAIT + 4 * ROUND_TRIP);
    });
}

fn address_of(site: usize) -> IpAddr {
    IpAddr::from([192, 0, 2, 1 + site as u8])
}

/// Sets up the installation of docs/how-to/sites.md, and starts the application in the first site.
fn install(group: &mut Group, key: ObjectId) -> Application {
    group.set_role(STANDBY, ServingRole::Standby);
    for site in 0..2 {
        group.change(keyraft_protocol::ClientRequest::ChangeAddress(AddressChange::Add(VirtualAddress {
            ip: address_of(site),
            prefix: 24,
            interface: "eth0".into(),
            order: SITES[site].1.iter().chain(&SITES[1 - site].1).map(|member| group.id(*member)).collect(),
            preempt: true,
            without_quorum: WithoutQuorum::Release,
        })));
    }
    let places = SITES.iter().map(|(site, members)| (*site, &members[..])).chain([("third", &[STANDBY][..])]);
    let servers =
        |members: &[usize]| members.iter().map(|member| Server::Member(group.id(*member))).collect();
    let clusters =
        places.map(|(place, members)| Cluster { name: name(place), servers: servers(members) }).collect();
    let mut config = HostConfig { clusters, ..HostConfig::default() };
    config.settings.deadline = 3 * OVERALL;
    let (operator, change) =
        (group.socket(0).objects(), ManagementChange::PutHostConfig { name: name("sites"), config });
    group.run(async move { operator.manage(change).await }).expect("is stored");
    let web =
        ClientConfig::local(&group.simulation).certified(&mut group.simulation, "web", Some(name("sites")));
    group.application_with(web.expect("is added").client(3 * OVERALL), key)
}

fn enter(group: &mut Group, row: &Row) {
    if row.lost.is_empty() {
        group.heal();
        let running = group.running();
        (0..STANDBY).filter(|member| !running.contains(member)).for_each(|member| group.start(member));
        group.wait_in_sync();
    }
    if let Some(&member) = row.lost.last() {
        // Every second member is lost without closing its connections, as in a power failure.
        if member % 2 == 1 {
            group.isolate(member);
            group.cut(&[member], &[OUTSIDE]);
        }
        group.kill(member);
    }
    if let Links::CutBetweenSites { site_of_primary: site } | Links::SiteCutOff(site) = row.links {
        let machines = [[&SITES[0].1[..], &[OUTSIDE]].concat(), SITES[1].1.to_vec()];
        group.make_primary(SITES[site].1[0]);
        group.cut(&machines[0], &machines[1]);
        if row.links == Links::SiteCutOff(site) {
            group.cut(&machines[site], &[STANDBY]);
        }
    }
}

fn serves_as_stated(group: &mut Group, row: &Row) -> bool {
    let serving =
        group.serving(if let Links::SiteCutOff(site) = row.links { SITES[site].1[0] } else { STANDBY });
    println!("{:?} {}: {serving:?} serve", group.now(), row.state);
    let are_at = |site: usize| serving.iter().all(|member| SITES[site].1.contains(member));
    match row.serving {
        Serving::Site(site) => !serving.is_empty() && are_at(site),
        Serving::OneAt(site) => serving.len() == 1 && are_at(site),
        Serving::Primary => serving == [group.primary(STANDBY).expect("is known")],
        Serving::Nobody => serving.is_empty(),
    }
}

fn follow_table(mode: ServiceMode) {
    for (isolated_service, column) in [(IsolatedService::Serve, "serve"), (IsolatedService::Fence, "fence")] {
        scenario(STANDBY + 1, |group| {
            group.set(GroupOption::ServiceMode(mode));
            group.set(GroupOption::IsolatedService(isolated_service));
            let key = group.create(0, "key");
            let (application, mut was_served) = (install(group, key), true);
            for row in table::read(mode.name(), column) {
                enter(group, &row);
                // An election with a split vote, after which the new primary waits for leases and reports.
                group.advance(3 * ELECTION_MAX + MEMBER_DEAD + LEASE_WAIT);
                let holders = [0, 1].map(|site| group.simulation.segment.machine_at(address_of(site)));
                assert_eq!(holders, row.holders, "{}", row.state);
                let changes =
                    SITES.map(|(_, members)| group.spawn(group.socket(members[2]).create("key".into())));
                assert_within(group.wait_until(|group| serves_as_stated(group, &row)), ..=SILENT_MAX);
                let works = changes.map(|mut change| matches!(change.try_recv(), Ok(Ok(_))));
                assert_eq!(works, [0, 1].map(|site| row.changes_at.contains(&site)), "{}", row.state);
                let is_served = row.serving != Serving::Nobody;
                if is_served {
                    assert_within(
                        group.longest_call(&application),
                        ..if was_served { SILENT_MAX } else { OVERALL },
                    );
                } else {
                    // The application may only be waiting for a silent member.
                    let reached =
                        if row.links == Links::Intact { group.running() } else { SITES[0].1.to_vec() };
                    assert!(
                        reached.iter().all(|member| group.use_at(*member, key).is_err()),
                        "{}",
                        row.state
                    );
                }
                was_served = is_served;
            }
        });
    }
}

#[test]
fn balanced_sites_follow_the_table() {
    follow_table(ServiceMode::Balanced);
}

#[test]
fn active_passive_sites_follow_the_table() {
    follow_table(ServiceMode::ActivePassive);
}

#[test]
fn distributed_sites_follow_the_table() {
    follow_table(ServiceMode::Distributed);
}
