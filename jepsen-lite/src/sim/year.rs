//! The availability of a group during a year with regular incidents. One group and its applications go through every
//! incident. The time in between is skipped, and so is the rest of an outage, but only once all uses have been answered
//! in time for [`STEADY`].

use super::access::{Access, ClientConfig};
use super::application::PIN;
use super::entropy;
use super::leaks::PlaintextSearch;
use super::network_io::NetworkIo;
use super::run::{form, in_simulation, wait_healthy};
use super::shared::lock;
use super::simulation::Simulation;
use crate::observations::encrypt;
use crate::rng::Rng;
use crate::workload::mark;
use keyraft_client::failover::GroupClient;
use keyraft_client::objects::{NewObject, ObjectClient};
use keyraft_core::domain::{Attributes, KeyAlgorithm, ObjectId, Options, ServiceMode};
use keyraft_core::limits::OVERALL;
use keyraft_protocol::{SecretBytes, typed};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const YEAR: Duration = Duration::from_secs(365 * 86_400);
const MEMBERS: usize = 3;
const APPLICATIONS: usize = 3;
/// Each application begins a use at this interval, whether or not the earlier ones were answered.
const INTERVAL: Duration = Duration::from_millis(100);
/// A use is answered in time if it succeeds within this duration.
const IN_TIME: Duration = Duration::from_secs(1);
/// Longer than applications need to give a returned member its full share.
const STEADY: Duration = Duration::from_secs(6);

/// What is simulated.
#[derive(Clone, Copy, Debug)]
pub struct YearOptions {
    /// Determines the whole run.
    pub seed: u64,
    /// The length of the period. A year has 12.
    pub months: u32,
    /// The group's option.
    pub service_mode: ServiceMode,
    /// How applications reach the group.
    pub access: Access,
}

/// Something that happens regularly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Incident {
    /// Every week, any member is lost, and returns.
    MemberLost,
    /// Twice a month, the leader is.
    LeaderLost,
    /// Every month, each member is shut down and started again.
    Maintenance,
}

/// What the applications have observed.
#[derive(Clone, Debug, Default)]
pub struct Availability {
    /// The period that the run stands for.
    pub period: Duration,
    /// The part of it that was not skipped.
    pub simulated: Duration,
    /// The number of incidents of each kind, and the unavailable time that they have caused.
    pub incidents: BTreeMap<Incident, (u32, Duration)>,
    /// The intervals in which any application began a use that was not answered in time.
    pub unavailable: Duration,
    /// The number of uses.
    pub uses: u64,
    /// The errors of those that failed.
    pub errors: Vec<String>,
    /// The duration of the slowest one.
    pub longest_use: Duration,
}

impl Availability {
    /// The share of the period in which uses were answered in time.
    pub fn percent(&self) -> f64 {
        100.0 * (1.0 - self.unavailable.div_duration_f64(self.period))
    }

    /// True if no use has failed, and they were answered in time for 99.999 % of the period.
    pub fn meets_objective(&self) -> bool {
        self.uses > 0 && self.errors.is_empty() && self.unavailable <= self.period / 100_000
    }
}

#[derive(Default)]
struct Measurement {
    availability: Availability,
    /// The intervals whose uses are overdue now.
    overdue: u32,
    /// When the last use ended that was not answered in time.
    last_miss: Duration,
}

struct Year {
    simulation: Simulation,
    measurement: Arc<Mutex<Measurement>>,
    rng: Rng,
}

/// Simulates the incidents of a period. Needs a separate process, like [`super::simulate`].
///
/// # Errors
/// The group does not recover from an incident, or the simulation itself fails.
pub fn simulate_year(options: YearOptions) -> Result<Availability, String> {
    in_simulation(options.seed, |dir| {
        let mut rng = Rng::new(options.seed);
        let search = Arc::new(PlaintextSearch::new(mark(options.seed)));
        let mut simulation = Simulation::new(MEMBERS, dir, &mut rng, &search)?;
        form(&mut simulation, Options { service_mode: options.service_mode, ..Options::default() })?;
        let mut year = Year { simulation, measurement: Arc::default(), rng };
        year.start_applications(options.access)?;
        let began = year.simulation.now();
        for incident in year.rng.shuffled(incidents(options.months)) {
            year.go_through(incident)?;
        }
        let measured = lock(&year.measurement).availability.clone();
        Ok(Availability {
            period: YEAR / 12 * options.months,
            simulated: year.simulation.now() - began,
            ..measured
        })
    })
}

fn incidents(months: u32) -> Vec<Incident> {
    let weeks = (52 * months).div_ceil(12);
    let counts =
        [(Incident::MemberLost, weeks), (Incident::LeaderLost, 2 * months), (Incident::Maintenance, months)];
    counts.into_iter().flat_map(|(incident, count)| (0..count).map(move |_| incident)).collect()
}

impl Year {
    fn start_applications(&mut self, access: Access) -> Result<(), String> {
        let config = ClientConfig::set_up(&mut self.simulation, access)?;
        let mut applications = Vec::new();
        for _ in 0..APPLICATIONS {
            let objects = ObjectClient::new(config.client(OVERALL), self.rng.below(u64::MAX))
                .with_pin(SecretBytes(PIN.as_bytes().to_vec().into()));
            let (objects, rows) = self.simulation.complete("creating a key", async move {
                let key = NewObject::Generated(KeyAlgorithm::Aes { bits: 256 });
                objects.create(&key, &Attributes::new()).await.map(|rows| (objects, rows))
            })?;
            applications.push((objects, rows.first().ok_or("no key was created")?.object));
        }
        let (applications, measurement): (Arc<[_]>, _) = (applications.into(), self.measurement.clone());
        self.simulation.client_host.spawn(async move {
            let mut interval = tokio::time::interval(INTERVAL);
            loop {
                interval.tick().await;
                tokio::spawn(measure_interval(applications.clone(), measurement.clone()));
            }
        });
        self.wait_steady()
    }

    fn go_through(&mut self, incident: Incident) -> Result<(), String> {
        let (count, before) = {
            let availability = &lock(&self.measurement).availability;
            (availability.incidents.get(&incident).map_or(0, |(count, _)| *count), availability.unavailable)
        };
        // Incidents must not always begin at the same point between two heartbeats.
        self.simulation.advance(Duration::from_millis(self.rng.below(300)))?;
        let is_silent = count % 2 == 0;
        match incident {
            Incident::MemberLost => {
                let member = self.rng.below(MEMBERS as u64) as usize;
                self.lose(member, is_silent)?;
            }
            Incident::LeaderLost => {
                let leader = self.leader()?;
                self.lose(leader, is_silent)?;
            }
            Incident::Maintenance => (0..MEMBERS).try_for_each(|member| self.maintain(member))?,
        }
        if let Some((member, why)) = self.simulation.exits.pop_front() {
            return Err(format!("member {member} has exited by itself: {why}"));
        }
        let availability = &mut lock(&self.measurement).availability;
        let (count, unavailable) = availability.incidents.entry(incident).or_default();
        *count += 1;
        *unavailable += availability.unavailable - before;
        Ok(())
    }

    /// A silent loss is a power failure, which closes no connection. Otherwise the process is killed.
    fn lose(&mut self, member: usize, is_silent: bool) -> Result<(), String> {
        if is_silent {
            self.simulation.machines[member].pause(true);
            self.wait_steady()?;
            let machine = &mut self.simulation.machines[member];
            machine.kill();
            machine.disk.cut_power_keeping(0);
            machine.pause(false);
        } else {
            self.simulation.machines[member].kill();
            self.wait_steady()?;
        }
        self.restart(member)
    }

    fn maintain(&mut self, member: usize) -> Result<(), String> {
        self.simulation.machines[member].shut_down();
        self.simulation.advance_until("the member has stopped", |now| !now.machines[member].is_running())?;
        self.wait_steady()?;
        self.restart(member)
    }

    fn restart(&mut self, member: usize) -> Result<(), String> {
        self.simulation.start_member(member)?;
        wait_healthy(&mut self.simulation)?;
        self.wait_steady()
    }

    fn leader(&mut self) -> Result<usize, String> {
        let leader = self.simulation.command("reading the status", typed::status())?.primary;
        leader
            .and_then(|member| self.simulation.network.machine_of(member))
            .ok_or("there is no leader".into())
    }

    fn wait_steady(&mut self) -> Result<(), String> {
        let began = self.simulation.now();
        self.simulation.advance_until("all uses are answered in time", |simulation| {
            let measurement = lock(&self.measurement);
            measurement.overdue == 0 && simulation.now() >= measurement.last_miss.max(began) + STEADY
        })
    }
}

/// An application, and its key.
type Application = (ObjectClient<GroupClient<NetworkIo>>, ObjectId);

async fn measure_interval(applications: Arc<[Application]>, measurement: Arc<Mutex<Measurement>>) {
    let began = tokio::time::Instant::now();
    let uses: Vec<_> = applications.iter().map(|(objects, key)| encrypt(objects, *key)).collect();
    let mut uses = futures::future::join_all(uses);
    let results = match tokio::time::timeout(IN_TIME, &mut uses).await {
        Ok(results) => results,
        Err(_) => {
            lock(&measurement).overdue += 1;
            let results = uses.await;
            lock(&measurement).overdue -= 1;
            results
        }
    };
    let errors = Vec::from_iter(results.iter().filter_map(|result| Some(result.as_ref().err()?.to_string())));
    let Measurement { availability, last_miss, .. } = &mut *lock(&measurement);
    if began.elapsed() > IN_TIME || !errors.is_empty() {
        availability.unavailable += INTERVAL;
        *last_miss = entropy::elapsed();
    }
    availability.uses += results.len() as u64;
    availability.errors.extend(errors);
    availability.longest_use = availability.longest_use.max(began.elapsed());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn year_has_weekly_and_monthly_incidents() {
        let count = |kind| incidents(12).into_iter().filter(|incident| *incident == kind).count();
        assert_eq!(
            [Incident::MemberLost, Incident::LeaderLost, Incident::Maintenance].map(count),
            [52, 24, 12]
        );
    }

    #[test]
    fn objective_allows_315_seconds_a_year_and_no_error() {
        let year = |seconds| Availability {
            period: YEAR,
            unavailable: Duration::from_secs(seconds),
            uses: 1,
            ..Availability::default()
        };
        assert!(year(315).meets_objective() && year(315).percent() > 99.999);
        assert!(!year(316).meets_objective() && year(316).percent() < 99.999);
        assert!(!Availability { errors: vec!["failed".into()], ..year(0) }.meets_objective());
    }
}
