//! The clock, the faults and the logs of a simulated group. Time passes only inside these methods.

use keyraft_core::domain::MemberId;
use keyraft_engine::member::InitGroup;
use keyraft_jepsen_lite::life::{Action, Site};
use keyraft_jepsen_lite::limits::RECOVERY_TIMEOUT;
use keyraft_jepsen_lite::sim::SimulatedSite;
use keyraft_jepsen_lite::sim::parts::{self, Machine, TICK};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::oneshot;

/// The variable that names the folder of the engine's failpoints. The log is there too.
pub const PAUSE_DIR: &str = "KEYRAFT_PAUSE_DIR";

fn path(file: &str) -> PathBuf {
    PathBuf::from(std::env::var_os(PAUSE_DIR).expect("is set")).join(file)
}

/// A simulated group, on the machines that lives and scripts use too.
pub struct Group(SimulatedSite);

impl std::ops::Deref for Group {
    type Target = SimulatedSite;

    fn deref(&self) -> &SimulatedSite {
        &self.0
    }
}

impl std::ops::DerefMut for Group {
    fn deref_mut(&mut self) -> &mut SimulatedSite {
        &mut self.0
    }
}

impl Group {
    pub(super) fn form(members: usize, init: InitGroup, seed: u64, dir: &Path) -> Result<Self, String> {
        parts::start_logging(&path(""))?;
        let mut site = SimulatedSite::with_machines(members, seed, dir)?;
        if members > 0 {
            parts::form_with(&mut site.simulation, init)?;
        }
        Ok(Self(site))
    }

    pub fn advance(&mut self, time: Duration) {
        self.simulation.advance(time).expect("advances");
    }

    /// Advances the clock until a condition holds, and returns how long that took.
    #[track_caller]
    pub fn wait_until(&mut self, mut holds: impl FnMut(&mut Self) -> bool) -> Duration {
        let start = self.now();
        while !holds(self) {
            assert!(self.now() < start + RECOVERY_TIMEOUT, "the condition does not hold since {start:?}");
            self.advance(TICK);
        }
        self.now() - start
    }

    /// Waits until every member reports that all are in sync, and that nothing is pending.
    #[track_caller]
    pub fn wait_in_sync(&mut self) {
        parts::wait_healthy(&mut self.simulation).expect("recovers");
    }

    /// The result of some steps, and how long they took.
    pub fn timed<T>(&mut self, steps: impl FnOnce(&mut Self) -> T) -> (T, Duration) {
        let start = self.now();
        (steps(self), self.now() - start)
    }

    /// Starts a task of a client, which runs while the clock advances.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        self.simulation.client_host.spawn(async move { drop(sender.send(task.await)) });
        receiver
    }

    /// Waits for the result of a task.
    #[track_caller]
    pub fn finish<T>(&mut self, mut task: oneshot::Receiver<T>) -> T {
        self.wait_until(|_| !task.is_empty());
        task.try_recv().expect("has ended")
    }

    /// Runs a task of a client to its end.
    #[track_caller]
    pub fn run<T: Send + 'static>(&mut self, task: impl Future<Output = T> + Send + 'static) -> T {
        self.finish(self.spawn(task))
    }

    /// The machine of a member, with its disk, its token and its clock.
    pub fn machine(&mut self, member: usize) -> &mut Machine {
        &mut self.simulation.machines[member]
    }

    /// Lets a machine join. Its member is not started.
    pub fn join(&mut self, machine: usize, invitation: &str) -> Result<(), String> {
        let join = self.machine(machine).join_task(invitation.into());
        self.simulation.run_task_on(machine, join, RECOVERY_TIMEOUT).expect("runs").expect("ends")
    }

    pub fn id(&self, member: usize) -> MemberId {
        self.simulation.network.member_at(member).expect("has been started")
    }

    pub fn index(&self, member: MemberId) -> usize {
        self.simulation.network.machine_of(member).expect("has been started")
    }

    /// The members that are neither killed nor paused.
    pub fn running(&self) -> Vec<usize> {
        let machines = self.simulation.machines.iter();
        machines
            .filter(|machine| machine.is_running() && !machine.host.is_paused())
            .map(|machine| machine.index)
            .collect()
    }

    pub fn act_on(&mut self, members: impl IntoIterator<Item = usize>, action: Action<'_>) {
        members.into_iter().for_each(|member| self.act(member, action));
    }

    pub fn start(&mut self, member: usize) {
        self.act(member, Action::Start);
    }

    /// The others see its connections close.
    pub fn kill(&mut self, member: usize) {
        self.act(member, Action::Kill);
    }

    /// Lets a killed member continue without the others.
    pub fn force_quorum(&mut self, member: usize) {
        self.command(member, &["force-quorum".into(), "--discard-other-members".into()]).expect("succeeds");
    }

    /// Like SIGSTOP.
    pub fn pause(&mut self, member: usize) {
        self.machine(member).pause(true);
    }

    pub fn resume(&mut self, member: usize) {
        self.machine(member).pause(false);
    }

    /// Cuts a member off from the others. Applications and operators still reach it.
    pub fn isolate(&mut self, member: usize) {
        self.act(member, Action::Isolate(true));
    }

    /// Every task that reaches this failpoint waits there until [`Group::release`].
    pub fn hold_at(&self, point: &str) {
        std::fs::write(path(point), "").expect("is written");
    }

    /// Waits until a task is held at a failpoint.
    #[track_caller]
    pub fn wait_held_at(&mut self, point: &str) {
        self.wait_until(|_| std::fs::remove_file(path(&format!("{point}.reached"))).is_ok());
    }

    pub fn release(&self, point: &str) {
        std::fs::remove_file(path(point)).expect("was held");
    }

    /// The number of lines with this text in the logs of all members.
    pub fn logged(&self, text: &str) -> usize {
        let log = std::fs::read_to_string(path("members.log")).expect("is read");
        log.lines().filter(|line| line.contains(text)).count()
    }
}
