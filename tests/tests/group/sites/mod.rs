//! Two sites of three members and a standby member at a third place, with delay between them. Applications sign over
//! every way to reach the group, while it goes through the states of the table in docs/how-to/sites.md.

mod installation; // the members, their network and their applications
mod table; // reads the table

use installation::{
    ADDRESS_WITHOUT_PREEMPTION, BEHIND_LOAD_BALANCER, Installation, LIST, SITE_ADDRESSES, WEB,
};
use keyraft_core::clock::Clock;
use keyraft_core::domain::KeyAlgorithm;
use keyraft_core::limits;
use keyraft_tests::keys::{create, objects};
use keyraft_tests::{STEP_LIMIT, eventually, root};
use std::time::Duration;
use table::{Row, SITES, Serving};

/// How long something must not happen for the test to accept that it does not. Longer than a lease and an election.
const ABSENCE: Duration = Duration::from_secs(2);

async fn follow_table(service_mode: &str, isolated_service: &str) {
    // Seven members need the whole machine.
    static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    if !root("a network namespace") {
        return;
    }
    let _permit = ONE_AT_A_TIME.lock().await;
    let mut sites = Installation::start(service_mode, isolated_service).await;
    let mut previous = None;
    for row in table::read(service_mode, isolated_service) {
        println!("{service_mode}, {isolated_service}: {}", row.state);
        sites.enter(&row.lost, row.links).await;
        check_row(&mut sites, &row).await;
        check_pauses(&mut sites, previous.as_ref().unwrap_or(&row), &row);
        previous = Some(row);
    }
    sites.finish();
}

async fn check_row(sites: &mut Installation, row: &Row) {
    check_uses(sites, row).await;
    tokio::join!(check_changes(sites, row, 0), check_changes(sites, row, 1));
    check_addresses(sites, row).await;
}

/// An application that is served in two successive states must not notice the change with the default deadline.
fn check_pauses(sites: &mut Installation, previous: &Row, row: &Row) {
    let pauses = sites.longest_pauses();
    println!("  longest pauses: {pauses:.1?}");
    for (application, pause) in pauses {
        if is_served(application, previous) && is_served(application, row) {
            assert!(pause < limits::OVERALL, "{}: {application} paused for {pause:?}", row.state);
        }
    }
}

fn is_served(application: &str, row: &Row) -> bool {
    let (serves_web, has_holder) = (row.serving != Serving::Nobody, row.holders != [None, None]);
    match application {
        WEB => serves_web,
        LIST | BEHIND_LOAD_BALANCER => serves_web || has_holder,
        _ => has_holder,
    }
}

async fn check_uses(sites: &mut Installation, row: &Row) {
    if row.serving == Serving::Nobody {
        let end = Clock.now() + STEP_LIMIT;
        loop {
            let before = sites.web.signatures();
            tokio::time::sleep(ABSENCE).await;
            if sites.web.signatures() == before {
                return;
            }
            assert!(Clock.now() < end, "{}: members without a lease serve", row.state);
        }
    }
    sites.web.wait_for_signatures().await;
    eventually(async || {
        let serving = sites.members_serving(WEB).await?;
        let is_expected = match row.serving {
            Serving::Site(site) => serving.iter().all(|member| SITES[site].1.contains(member)),
            Serving::OneAt(site) => matches!(serving[..], [member] if SITES[site].1.contains(&member)),
            Serving::Primary => serving == [sites.primary().await?],
            Serving::Nobody => false,
        };
        is_expected.then_some(()).ok_or(format!("{}: {serving:?} serve, not {:?}", row.state, row.serving))
    })
    .await;
}

async fn check_changes(sites: &Installation, row: &Row, site: usize) {
    let (name, members) = SITES[site];
    let should_work = row.changes_at.contains(&site);
    let Some(member) = members.iter().find(|member| !row.lost.contains(member)) else {
        return assert!(!should_work, "{}: {name} has no member", row.state);
    };
    let objects =
        objects(&sites.group.members[*member].socket, if should_work { STEP_LIMIT } else { ABSENCE });
    let created = create(&objects, "change", KeyAlgorithm::Aes { bits: 256 }).await.map(drop);
    assert_eq!(created.is_ok(), should_work, "{}: a change in {name}: {created:?}", row.state);
}

async fn check_addresses(sites: &mut Installation, row: &Row) {
    for (addresses, holder) in SITE_ADDRESSES.iter().zip(row.holders) {
        for address in addresses {
            sites.listener.wait_for(address, holder).await;
        }
    }
    if row.holders == [None, None] {
        return sites.listener.wait_for(ADDRESS_WITHOUT_PREEMPTION, None).await;
    }
    for (_, application) in &mut sites.others {
        application.wait_for_signatures().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn balanced_sites_follow_the_table() {
    follow_table("balanced", "serve").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "part of make soak"]
async fn balanced_sites_follow_the_table_with_fencing() {
    follow_table("balanced", "fence").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "part of make soak"]
async fn active_passive_sites_follow_the_table() {
    follow_table("active-passive", "serve").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "part of make soak"]
async fn active_passive_sites_follow_the_table_with_fencing() {
    follow_table("active-passive", "fence").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "part of make soak"]
async fn distributed_sites_follow_the_table() {
    follow_table("distributed", "serve").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn distributed_sites_follow_the_table_with_fencing() {
    follow_table("distributed", "fence").await;
}
