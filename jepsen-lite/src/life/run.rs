//! One life: what the operator knows about it, and how its steps and commands are executed.

use super::approvals::Approvals;
use super::backups::Backup;
use super::generator::Generator;
use super::machines::{Machine, Snapshot};
use super::macs::OpenMac;
use super::model::Model;
use super::ring::Ring;
use super::script::{Argument, Step};
use super::site::{Action, MACHINES, Site, block_on};
use super::state::Place;
use super::values::Watch;
use super::view::{Values, View};
use super::{coverage, operations::Topic};
use derive_more::Display;
use keyraft_core::domain::{Release, Revision};
use keyraft_core::simulation::RELEASE;
use keyraft_node::exit::CommandError;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

/// The options of the commands that create a token.
pub const NEW_TOKEN: &str = "--create-token --token-so-pin-file @token-so-pin";

/// What a life checks.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, Serialize, Deserialize)]
pub enum Check {
    /// A command that reported success had exactly the model's effect. One that failed had none, or said so.
    #[display("effects of commands")]
    Effects,
    /// If `status` says OK, every member holds the model's keys, and any one may be stopped.
    #[display("OK is true")]
    Verdict,
    /// An acknowledged key is in the group, or it is named and can be got back, unless every copy is gone.
    #[display("no lost key")]
    Keys,
    /// No member, however isolated, allows what a command has reported as taken away.
    #[display("revocations are final")]
    Finality,
    /// A watch gets every write once and in order, unless its revision is from an earlier epoch or the history is lost.
    #[display("watches")]
    Watches,
    /// The documented steps bring the group back to OK. Without a loss or a rollback, no member has to be replaced.
    #[display("recovery")]
    Recovery,
    /// No member panics, or ends without a reason.
    #[display("processes")]
    Processes,
}

/// Why a life has failed.
#[derive(Clone, Debug, Display, Serialize, Deserialize)]
#[display("{check}: {text}")]
pub struct Violation {
    /// The check.
    pub check: Check,
    /// What it has found.
    pub text: String,
}

pub type Checked<T = ()> = Result<T, Violation>;

impl Check {
    pub(super) fn fails<T>(self, text: impl ToString) -> Checked<T> {
        Err(Violation { check: self, text: text.to_string() })
    }
}

/// How often each step was executed, each command has succeeded, and rare situations have occurred.
pub type Counts = BTreeMap<String, u64>;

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

/// What happens in a life.
pub enum Progress<'a> {
    /// A step begins.
    Step(&'a Step),
    /// A command and its result, or a verdict.
    Detail(std::fmt::Arguments<'a>),
}

pub struct Life<'a> {
    pub site: &'a mut dyn Site,
    pub model: Model,
    pub machines: [Machine; MACHINES],
    pub values: Values,
    pub backups: BTreeMap<u32, Backup>,
    pub snapshots: BTreeMap<u32, Snapshot>,
    /// The output of `status` on each machine that had one after the last step.
    pub statuses: BTreeMap<usize, Value>,
    /// What the members held then that were in sync and had a quorum.
    pub confirmed: BTreeMap<usize, View>,
    /// True if `status` said OK about all members then.
    pub is_ok: bool,
    /// True if a member may have lost something that it needs, since the group was last OK.
    pub is_damaged: bool,
    /// True once the group was OK in this cluster epoch, so that all members have a history to compare.
    pub compares_histories: bool,
    /// The member that has acknowledged a change since the last check.
    pub answered: Option<usize>,
    /// The members that are killed during the next step, and when.
    pub interruption: Option<(Vec<usize>, Duration)>,
    /// True while a step runs during which members are killed.
    pub is_interrupted: bool,
    /// The last version of each key before `key lock` has locked it.
    pub unlocked_versions: Vec<keyraft_core::domain::ContentKey>,
    /// The watch of each partition that has one.
    pub watches: BTreeMap<String, Watch>,
    /// The revision that each value had before the last step that tried to write it.
    pub earlier_revisions: BTreeMap<Place, Revision>,
    /// What `status` has to say after this step about values that the last backup lacks.
    pub has_newer_values: Option<bool>,
    /// The last keys whose deletion was reported as final.
    pub deleted_keys: Vec<(Place, keyraft_core::domain::ObjectId)>,
    /// True from a removal of the application that was reported as final until it may have been added again.
    pub is_application_revoked: bool,
    pub ring: Ring,
    pub mac: Option<OpenMac>,
    pub approvals: Approvals,
    files: u32,
    counts: &'a mut Counts,
    progress: &'a mut dyn FnMut(Progress<'_>),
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
    let mut life = Life {
        site,
        model: Model::default(),
        machines: Default::default(),
        values: Values::default(),
        backups: BTreeMap::new(),
        snapshots: BTreeMap::new(),
        statuses: BTreeMap::new(),
        confirmed: BTreeMap::new(),
        is_ok: false,
        is_damaged: false,
        compares_histories: false,
        answered: None,
        interruption: None,
        is_interrupted: false,
        unlocked_versions: Vec::new(),
        watches: BTreeMap::new(),
        earlier_revisions: BTreeMap::new(),
        has_newer_values: None,
        deleted_keys: Vec::new(),
        is_application_revoked: false,
        ring: Ring::default(),
        mac: None,
        approvals: Approvals::default(),
        files: 0,
        counts,
        progress,
    };
    life.write("token-so-pin", b"so-pin-5678");
    life.write_recovery_keys();
    match *steps {
        Steps::Given(steps) => steps.iter().try_for_each(|step| life.take_step(step))?,
        Steps::Drawn { seed, count } => {
            let mut generator = Generator::new(seed, life.site.is_simulated());
            for _ in 0..count {
                let step = generator.next(&life);
                life.take_step(&step)?;
                generator.next_about_values(&life).map_or(Ok(()), |step| life.take_step(&step))?;
            }
            generator.last_watches(&life).iter().try_for_each(|step| life.take_step(step))?;
        }
    }
    life.note(format_args!("the life ends with a repair"));
    life.repair()
}

impl Life<'_> {
    fn applies(&self, step: &Step) -> bool {
        let fits = |(at, argument): (usize, &Argument)| match argument {
            Argument::Running => self.machines[step.machine(at)].is_running,
            Argument::Member => self.machines[step.machine(at)].member.is_some(),
            Argument::Empty => self.machines[step.machine(at)].member.is_none(),
            _ => true,
        };
        let impossible = if self.site.is_simulated() { Topic::Real } else { Topic::SimulatedFaults };
        step.operation.topic != impossible && step.operation.arguments.iter().enumerate().all(fits)
    }

    fn take_step(&mut self, step: &Step) -> Checked {
        (self.progress)(Progress::Step(step));
        if !self.applies(step) {
            return Ok(());
        }
        self.count(step.operation.name);
        // A repair is promised to succeed only after the faults have ended.
        let interruption = self.interruption.take().filter(|_| step.operation.name != "repair");
        let (victims, delay) = interruption.unwrap_or_default();
        self.is_interrupted = !victims.is_empty();
        for machine in &victims {
            self.site.act(*machine, Action::KillAfter(delay));
            self.is_ok = false;
        }
        (step.operation.run)(self, step)?;
        self.approvals.violation.take().map_or(Ok(()), |text| Check::Effects.fails(text))?;
        victims.into_iter().for_each(|machine| self.act(machine, Action::Kill));
        self.check()?;
        self.check_deleted_keys()?;
        self.check_removed_application()
    }

    pub fn count(&mut self, what: &str) {
        *self.counts.entry(what.into()).or_default() += 1;
    }

    pub fn note(&mut self, text: std::fmt::Arguments<'_>) {
        let now = self.site.now().as_secs_f64();
        (self.progress)(Progress::Detail(format_args!("{now:.3} {text}")));
    }

    /// A limit for the simulation, or a longer one for processes on a busy machine.
    pub fn patience(&self, seconds: u64) -> Duration {
        Duration::from_secs(if self.site.is_simulated() { seconds } else { 4 * seconds })
    }

    pub fn pause(&mut self, time: Duration) -> Checked {
        block_on(self.site, async { tokio::time::sleep(time).await });
        Ok(())
    }

    /// The argument for a file that does not exist.
    pub fn new_file(&mut self) -> String {
        self.files += 1;
        format!("@file-{}", self.files)
    }

    pub fn write(&self, name: &str, content: &[u8]) {
        let path = self.site.dir().join(name.trim_start_matches('@'));
        let file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
        file.and_then(|mut file| file.write_all(content)).expect("the operator's directory is writable");
    }

    /// [`Life::command`] without approvals.
    pub fn command_once(&mut self, machine: usize, line: &str) -> Result<Value, CommandError> {
        let (dir, timeout) = (self.site.dir(), format!("--timeout {}", self.patience(3).as_secs()));
        let words = line.split_whitespace().chain(timeout.split(' ').filter(|_| !line.contains("--timeout")));
        let path = |word: &str| {
            word.strip_prefix('@').map_or(word.into(), |name| dir.join(name).display().to_string())
        };
        let result = self.site.command(machine, &Vec::from_iter(words.map(path)));
        let name = coverage::drawn_command(line).expect("coverage.rs lists every command that is drawn");
        match &result {
            Ok(_) => {
                self.count(&format!("keyraft {name}"));
                self.note(format_args!("m{machine}: keyraft {line}: done"));
            }
            Err(error) => self.note(format_args!("m{machine}: keyraft {line}: {:?}: {error}", error.exit)),
        }
        result
    }

    /// Runs a command that may fail, and that changes nothing that the model knows.
    pub fn attempt(&mut self, machine: usize, line: &str) -> Checked {
        let _ = self.command(machine, line);
        Ok(())
    }
}
