//! Runs one life: each step, and the checks after it.

use super::generator::Generator;
use super::operations::{Operation, Topic, named};
use super::operator::{Check, Checked, Counts, Life, Progress, Violation};
use super::site::{Action, Site};
use super::step::{Argument, Step};
use keyraft_core::domain::Release;
use keyraft_core::simulation::RELEASE;

/// Where the steps of a life come from.
pub enum Steps<'a> {
    /// They are drawn.
    Drawn {
        /// The seed of the generator.
        seed: u64,
        /// Their number, without the steps about values and the key ring that are drawn between them.
        count: usize,
    },
    /// They are those of a script.
    Given(&'a [Step]),
}

/// Runs a life, and repairs the group at its end.
///
/// # Errors
/// The first violation.
pub fn live(
    site: &mut dyn Site,
    steps: &Steps<'_>,
    counts: &mut Counts,
    progress: &mut dyn FnMut(Progress<'_>),
) -> Result<(), Violation> {
    // The operator reads the files of every release that a member can be upgraded to.
    RELEASE.set(Some(Release::BUILT.next()));
    let mut life = Life::new(site, counts, progress);
    match *steps {
        Steps::Given(steps) => steps.iter().try_for_each(|step| life.take_step(step))?,
        Steps::Drawn { seed, count } => {
            let is_simulated = life.site.is_simulated();
            Generator::choose_residency(seed, is_simulated).map_or(Ok(()), |step| life.take_step(&step))?;
            let mut generator = Generator::new(seed, is_simulated);
            for _ in 0..count {
                let step = generator.next(&life);
                life.take_step(&step)?;
                generator.next_about_values(&life).map_or(Ok(()), |step| life.take_step(&step))?;
            }
            generator.last_reads(&life).iter().try_for_each(|step| life.take_step(step))?;
        }
    }
    life.note(format_args!("the life ends with a repair"));
    life.repair()?;
    life.check_audit_logs()
}

impl Life<'_> {
    fn applies(&self, operation: &Operation, step: &Step) -> bool {
        let fits = |(at, argument): (usize, &Argument)| match argument {
            Argument::Running => self.machines[step.machine(at)].is_running,
            Argument::Member => self.machines[step.machine(at)].member.is_some(),
            Argument::Empty => self.machines[step.machine(at)].member.is_none(),
            _ => true,
        };
        let is_possible = match operation.topic {
            Topic::Real => !self.site.is_simulated(),
            Topic::SimulatedFaults | Topic::Transit => self.site.is_simulated(),
            _ => true,
        };
        is_possible && operation.arguments.iter().enumerate().all(fits)
    }

    fn take_step(&mut self, step: &Step) -> Checked {
        (self.progress)(Progress::Step(step));
        let operation = named(step.name).expect("a step was checked when it was parsed");
        if !self.applies(operation, step) {
            return Ok(());
        }
        self.count(operation.name);
        // A repair is promised to succeed only after the faults have ended.
        let interruption = self.interruption.take().filter(|_| operation.name != "repair");
        let (victims, delay) = interruption.unwrap_or_default();
        self.is_interrupted = !victims.is_empty();
        for machine in &victims {
            self.site.act(*machine, Action::KillAfter(delay));
            self.is_ok = false;
        }
        let steadiness = |life: &Self| (life.is_ok, life.machines.each_ref().map(|one| one.steady_since));
        let before = steadiness(self);
        (operation.run)(self, step)?;
        self.note_secrets();
        self.approvals.violation.take().map_or(Ok(()), |text| Check::Effects.fails(text))?;
        victims.into_iter().for_each(|machine| self.act(machine, Action::Kill));
        self.check()?;
        self.check_deleted_keys()?;
        self.check_tokens()?;
        // These take many calls, so they follow only what can change their answers.
        let concerns_all =
            matches!(operation.topic, Topic::Access | Topic::Rotation | Topic::Locking | Topic::Transit);
        if concerns_all || steadiness(self) != before {
            self.check_scopes()?;
            self.check_transit()?;
        }
        self.check_removed_application()
    }
}
