//! Faults of members while programs use the group.

use super::harness::Site;
use keyraft_core::clock::Clock;
use keyraft_tests::member_faults::MemberFault;
use keyraft_tests::requests::Requests;
use keyraft_tests::wall_clock::WallClock;
use keyraft_tests::{Group, eventually};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long a killed primary is not running.
const KILLED: Duration = Duration::from_secs(2);
/// How long the primary is stopped.
const STOPPED: Duration = Duration::from_secs(10);
/// How long a single member is running.
const ALONE: Duration = Duration::from_secs(10);
/// How long no member is running: longer than the timeout of the module (`timeout_ms`), so that programs
/// receive errors.
const ALL_DOWN: Duration = Duration::from_secs(30);

/// A fault.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// No fault, to check that the programs work.
    None,
    /// The primary is killed and restarted.
    PrimaryKilled,
    /// The primary is stopped, and its connections stay open.
    PrimaryStopped,
    /// Two of three members are killed, including the primary.
    OneSurvivor,
    /// The same two are killed at once, and the web servers are restarted meanwhile.
    RestartWithOneSurvivor,
    /// All members are killed. One web server has just replaced its workers, which are not logged in yet. The
    /// other programs are.
    AllDown,
    /// No program receives requests, and the wall clock advances.
    Silence {
        /// By this number of hours.
        hours: u32,
    },
}

/// The group and the programs.
pub struct TestSetup<'a> {
    pub group: &'a mut Group,
    pub clock: WallClock,
    pub sites: &'a [Site<'a>],
    pub requests: &'a Requests,
}

impl Fault {
    /// Its name in reports.
    pub fn name(self) -> String {
        match self {
            Self::None => "no fault".into(),
            Self::PrimaryKilled => "the primary killed".into(),
            Self::PrimaryStopped => format!("the primary stopped for {STOPPED:?}"),
            Self::OneSurvivor => "one survivor".into(),
            Self::RestartWithOneSurvivor => "a restart with one survivor".into(),
            Self::AllDown => format!("all members down for {ALL_DOWN:?}"),
            Self::Silence { hours } => format!("{hours} hours of silence"),
        }
    }

    /// Causes the fault, and repairs it. Returns the time in which no member was running, if the fault
    /// includes that.
    pub async fn cause(self, setup: &mut TestSetup<'_>) -> Option<(Instant, Instant)> {
        let group = &mut *setup.group;
        let mut all_down = None;
        match self {
            Self::None => {}
            Self::PrimaryKilled => {
                MemberFault::PrimaryKilled.cause(group, async || sleep(KILLED).await).await
            }
            Self::PrimaryStopped => {
                MemberFault::PrimaryStopped.cause(group, async || sleep(STOPPED).await).await
            }
            Self::OneSurvivor => MemberFault::OneSurvivor.cause(group, async || sleep(ALONE).await).await,
            Self::RestartWithOneSurvivor => {
                let primary = group.primary(0).await;
                let lost = [primary, (primary + 1) % group.members.len()];
                {
                    let _no_requests = setup.requests.hold();
                    lost.into_iter().for_each(|index| group.kill(index));
                    setup.sites.iter().filter(|site| site.has_workers()).for_each(Site::restart);
                }
                sleep(ALONE).await;
                for index in lost {
                    group.start(index).await;
                }
            }
            Self::AllDown => {
                let stopped = {
                    let _no_requests = setup.requests.hold();
                    let servers = setup.sites.iter().filter(|site| site.has_workers());
                    servers.last().expect("a web server").replace_workers();
                    let stopped = Clock.now();
                    (0..group.members.len()).for_each(|index| group.kill(index));
                    stopped
                };
                sleep(ALL_DOWN).await;
                (0..group.members.len()).for_each(|index| group.spawn(index));
                wait_for_first_answer(group).await;
                all_down = Some((stopped, Clock.now()));
            }
            Self::Silence { hours } => {
                let _no_requests = setup.requests.hold();
                setup.clock.advance(hours);
            }
        }
        group.wait_in_sync().await;
        all_down
    }
}

/// Waits until one member answers.
async fn wait_for_first_answer(group: &Group) {
    eventually(async || {
        for member in &group.members {
            if member.socket.connect().await.is_ok() {
                return Ok(());
            }
        }
        Err("no member answers".into())
    })
    .await;
}
