//! Starts and ends faults, and records them: the start before it takes effect, and the end afterwards.

use super::exit_reasons;
use super::faults::FaultInjector;
use crate::history::{Event, Recorder};
use crate::limits;
use crate::nemesis::{AppliedFault, Fault, ScheduledFault, choose_targets, duration_range, next_round};
use crate::rng::Rng;
use keyraft_core::clock::Clock;
use keyraft_core::domain::LogIndex;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Starts and ends faults.
#[derive(derive_new::new)]
pub struct Nemesis<'a> {
    injector: FaultInjector<'a>,
    /// Records the events.
    recorder: &'a Recorder,
    /// The available faults.
    faults: &'a [Fault],
    /// The number of active clients.
    clients: usize,
    #[new(default)]
    active: Vec<(ScheduledFault, AppliedFault)>,
    /// Faults since all members were last in sync, with the affected members.
    #[new(default)]
    recent_faults: BTreeSet<(Fault, usize)>,
}

impl Nemesis<'_> {
    /// Executes rounds until the time is over, and ends with a healthy group unless it does not recover in
    /// time.
    pub fn run(
        &mut self,
        seed: u64,
        time: Duration,
        report_progress: &mut dyn FnMut(&str),
    ) -> Result<(), String> {
        let (mut rng, mut done) = (Rng::new(seed), Vec::new());
        let (end, durations) = (Clock.now() + time, duration_range(self.faults, time));
        // Each fault occurs once, however short the time is.
        while self.faults.iter().any(|fault| !done.contains(fault))
            || (Clock.now() < end && !self.faults.is_empty())
        {
            let round = next_round(self.faults, &mut done, durations, &mut rng);
            if !self.run_round(&round, &mut rng, report_progress)? {
                return Ok(());
            }
        }
        self.wait(end.saturating_duration_since(Clock.now()))
    }

    /// False if the group did not recover in time.
    fn run_round(
        &mut self,
        round: &[ScheduledFault],
        rng: &mut Rng,
        report_progress: &mut dyn FnMut(&str),
    ) -> Result<bool, String> {
        let mut start = Clock.now();
        let mut times: Vec<(u64, bool, ScheduledFault)> =
            round.iter().flat_map(|s| [(s.start_ms, true, *s), (s.end_ms, false, *s)]).collect();
        times.sort_by_key(|(at, is_start, _)| (*at, *is_start));
        for (at, is_start, scheduled) in times {
            let at = start + Duration::from_millis(at);
            self.wait(at.saturating_duration_since(Clock.now()))?;
            if is_start {
                if let Some(operator) = &mut self.injector.operator {
                    std::thread::sleep(operator.take_random_steps(self.injector.cluster));
                    operator
                        .steps
                        .drain(..)
                        .map(Event::Ceremony)
                        .for_each(|event| self.recorder.record(event));
                    // The steps must not shorten the fault.
                    start += Clock.now().saturating_duration_since(at);
                }
                report_progress(&scheduled.to_string());
                self.begin(scheduled, rng)?;
            } else {
                self.end(scheduled)?;
            }
        }
        report_progress("healing");
        self.wait_recovered(self.clients)
    }

    fn wait(&mut self, time: Duration) -> Result<(), String> {
        let end = Clock.now() + time;
        while Clock.now() < end {
            self.record_exits();
            if self.injector.stop.load(Ordering::Relaxed) {
                return Err("stopped".into());
            }
            std::thread::sleep(Duration::from_millis(10).min(time));
        }
        Ok(())
    }

    /// If a process exits by itself without a fault of its disk or token, this is an error of the member.
    fn record_exits(&mut self) {
        for (member, why) in self.injector.cluster.take_exit_reasons() {
            let faults = self.recent_faults.iter().filter(|(_, affected)| *affected == member);
            let excused = exit_reasons::is_explained_by(&why, &faults.map(|(fault, _)| *fault).collect());
            self.recorder.record(Event::Exit { member, why, excused });
        }
    }

    fn begin(&mut self, scheduled: ScheduledFault, rng: &mut Rng) -> Result<(), String> {
        let count = self.injector.cluster.count();
        let applied = choose_targets(scheduled, count, self.injector.observer.primary(), rng);
        self.recent_faults.extend(applied.members.iter().map(|member| (scheduled.fault, *member)));
        self.active.push((scheduled, applied.clone()));
        let active: Vec<AppliedFault> = self.active.iter().map(|(_, applied)| applied.clone()).collect();
        self.recorder.record(Event::fault_started(scheduled, &applied, &active, count));
        self.injector.begin(&applied, &active, rng)
    }

    fn end(&mut self, scheduled: ScheduledFault) -> Result<(), String> {
        let Some(at) = self.active.iter().position(|(active, _)| *active == scheduled) else { return Ok(()) };
        let (_, applied) = self.active.remove(at);
        let others: Vec<AppliedFault> = self.active.iter().map(|(_, applied)| applied.clone()).collect();
        self.injector.end(&applied, &others)?;
        self.recorder.record(Event::fault_ended(scheduled, &others, self.injector.cluster.count()));
        Ok(())
    }

    /// Waits until every member reports that all are in sync, while this number of clients is active. False
    /// after a timeout.
    pub fn wait_recovered(&mut self, clients: usize) -> Result<bool, String> {
        let began = Clock.now();
        let mut why = String::new();
        let mut in_time = false;
        // The highest index of the first observation that finds all members in sync must be applied by all of
        // them at the next one.
        let mut first_index = None;
        while Clock.now() < began + limits::RECOVERY_TIMEOUT {
            let FaultInjector { cluster, observer, operator, .. } = &mut self.injector;
            if let Some(member) = (0..cluster.count()).find(|member| cluster.has_exited(*member)) {
                why = format!("the process of member {member} has exited by itself");
                break;
            }
            let finished = operator.as_mut().map(|operator| operator.finish(*cluster)).transpose();
            operator
                .iter_mut()
                .flat_map(|operator| operator.steps.drain(..).map(Event::Ceremony))
                .for_each(|event| self.recorder.record(event));
            match finished
                .and_then(|_| observer.check_recovered(cluster, clients, first_index.unwrap_or(LogIndex(0))))
            {
                Ok(_) if first_index.is_some() => {
                    in_time = true;
                    break;
                }
                Ok(highest) => {
                    why = format!("not all have applied up to {highest} yet");
                    first_index = Some(highest);
                }
                Err(reason) => why = reason,
            }
            self.wait(Duration::from_millis(50))?;
        }
        let took = Clock.now().saturating_duration_since(began);
        self.record_exits();
        self.recent_faults.clear();
        self.recorder.record(Event::Recovery { took, failure: (!in_time).then_some(why) });
        Ok(in_time)
    }
}
