//! `value lock`: waits for a lock, and runs a command for as long as it holds the lock.

use std::ffi::OsString;
use std::time::Instant;

use keyraft::operations::is_temporary;
use keyraft_client::objects::{Contender, LeaseTerm, LockRequest, ValueError};
use keyraft_core::domain::RuleScope;
use keyraft_core::duration::format_seconds;
use keyraft_core::escape::shell_word;
use keyraft_protocol::{SecretBytes, lock_entry_prefix};

use super::commit::HeldLock;
use super::lifetime;
use crate::command::prelude::*;
use crate::process::job::{self, Job, Signals};

const LIFE_DEFAULT_SECONDS: u64 = 30;
/// The longest time between SIGTERM and SIGKILL.
const GRACE_MAX: Duration = Duration::from_secs(10);
/// The pause after a request that has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a caller that gives up tries to remove its entry. An outage is a usual reason to give up.
const LEAVE_WAIT: Duration = Duration::from_secs(5);
/// How soon the command is ended after a suspended machine wakes up, because timers stand still meanwhile.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Run a command while holding a lock. Callers get their turns in the order in which they have asked.
///
/// The command gets KEYRAFT_LOCK, for the --holding of commands that change values, and KEYRAFT_FENCING_TOKEN, a number
/// that is greater for each holder. Signals are forwarded to it, and its exit code is passed on. Processes that it leaves
/// behind are ended before the lock is released. Ctrl-Z has no effect.
///
/// If the lock is lost or cannot be renewed in time, or if keyraft is killed or stopped, the command and all its descendants get
/// SIGTERM. SIGKILL follows after a fifth of --life, or at most 10s. The exit code is then 19. A supervising process
/// does this: if it is killed together with keyraft, only the command itself ends
#[derive(Debug, Args)]
pub struct ValueLock {
    /// Name of the lock
    name: String,
    /// How long the lock lasts without a renewal. The command outlasts an outage of the group of up to 40% of this time
    #[arg(long, value_name = "DURATION", default_value_t = LIFE_DEFAULT_SECONDS, value_parser = lifetime)]
    life: u64,
    /// Exit with code 18 if the lock is not free within this time, or at once for 0. Without it, wait until it is free
    #[arg(long, value_name = "DURATION", value_parser = values::seconds::<u64>(0..=limits::VALUE_LIFE.end().as_secs()))]
    wait: Option<u64>,
    /// Supervise the command for this process, which holds the lock
    #[arg(long, hide = true, value_name = "PID")]
    supervise_for: Option<u32>,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Action for ValueLock {
    const TASK: Task = Task::Everyday(7);
    const EXAMPLES: &[&str] =
        &["value lock migration -- ./migrate.sh", "value lock nightly --wait 0 --life 5m -- ./report.sh"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        self.check_releasable(client, global.partition()).await?;
        // A signal must not end this process once it has an entry in the queue.
        let (objects, mut signals) = (&client.objects()?, Signals::receive()?);
        let mut request = self.request();
        // The next step makes up for an attempt that has got no answer.
        if let Err(error) = objects.contend_for_lock(&mut request).await
            && request.entry().is_none()
        {
            return Err(error.into());
        }
        let turn = tokio::select! {
            biased;
            _ = signals.recv() => Err(CommandError::new(Exit::Interrupted, "the command was not started", "")),
            turn = self.wait_for_turn(objects, &mut request) => turn,
        };
        let started = turn.and_then(|holder| self.start_job(&holder, signals).map(|job| (job, holder)));
        let (mut job, mut contender) = match started {
            Ok(started) => started,
            Err(error) => {
                leave(objects, &request).await;
                return Err(error);
            }
        };
        let extend = job.extender();
        let status = tokio::select! {
            biased;
            why = self.renew_until_lost(objects, &mut contender, extend) => {
                job.end().await?;
                // After a restore, the entry is still the first in the queue.
                leave(objects, &request).await;
                return Err(self.lost(&format!("{why}. The command was ended")));
            }
            status = job.wait() => status?,
        };
        if release(objects, &contender).await == Some(false) {
            let code = job::exit_code(status);
            return Err(self.lost(&format!("its entry was deleted. The command has exited with code {code}")));
        }
        job::exit_like(status)
    }
}

impl ValueLock {
    /// Does not return in the process that supervises the command, unless that fails.
    pub(super) fn supervise_if_asked(&self) -> Result<()> {
        let Some(caller) = self.supervise_for else { return Ok(()) };
        job::exit_like(runtime(false)?.block_on(job::supervise(
            &self.command,
            caller,
            self.grace(),
            self.patience(),
        ))?)
    }

    /// Without this, each caller would leave an entry in the queue that only an approval could remove.
    async fn check_releasable(&self, client: Requests<'_>, partition: Name) -> Result<()> {
        let life_max = limits::UNGUARDED_LOCK_LIFE_MAX_MS / 1000;
        if self.life <= life_max {
            return Ok(());
        }
        let rules = client.request(typed::approval_rules()).await?.active;
        if !rules.contains_key(&RuleScope::Group) && !rules.contains_key(&RuleScope::Partition(partition)) {
            return Ok(());
        }
        let what =
            "under an approval rule, a lock with such a long life could not be released without approval";
        Err(CommandError::refused(what, format!("use at most --life {}", format_seconds(life_max))))
    }

    fn start_job(&self, contender: &Contender, signals: Signals) -> Result<Job> {
        let held = HeldLock { token: contender.token, entry: contender.entry.clone() };
        let own = format!("value lock --life {} --supervise-for {} held --", self.life, std::process::id());
        let variables =
            [("KEYRAFT_LOCK", held.to_string()), ("KEYRAFT_FENCING_TOKEN", held.token.to_string())];
        Job::start(
            own.split(' ').map(OsString::from).chain(self.command.clone()),
            variables,
            signals,
            self.grace(),
        )
    }

    /// The time between SIGTERM and SIGKILL.
    fn grace(&self) -> Duration {
        (Duration::from_secs(self.life) / 5).min(GRACE_MAX)
    }

    /// For how long the supervisor lets the command run after it has last heard of this process.
    fn patience(&self) -> Duration {
        Duration::from_secs(self.life) / 3
    }

    /// How long the command may still run without a renewal. After that, SIGKILL just precedes the end of the lock.
    fn time_to_run(&self, lease: &LeaseTerm) -> Duration {
        lease.left().saturating_sub(self.grace() * 5 / 4)
    }

    /// The entry tells others where the contender runs.
    fn request(&self) -> LockRequest {
        let owner =
            format!("{} {}", rustix::system::uname().nodename().to_string_lossy(), std::process::id());
        let data = SecretBytes(owner.into_bytes().into());
        LockRequest::new(&self.name, data, Duration::from_secs(self.life))
    }

    /// Outlasts outages of the group. If the entry expires during one, the contender joins the queue again.
    async fn wait_for_turn(&self, objects: &Objects<'_>, request: &mut LockRequest) -> Result<Contender> {
        let end = self.wait.map(|seconds| Clock.now() + Duration::from_secs(seconds));
        let time_left =
            || end.map_or(Duration::MAX, |end: Instant| end.saturating_duration_since(Clock.now()));
        // The first answer comes at once, so that the user learns why nothing happens.
        let (mut wait, mut is_noted, mut is_interrupted) = (Duration::ZERO, false, false);
        loop {
            let turn = objects.ask_for_lock(request, wait).await;
            wait = time_left();
            match turn {
                Ok(Some(holder)) if !self.time_to_run(&holder.lease).is_zero() => return Ok(holder),
                Ok(_) if wait.is_zero() => return Err(self.busy()),
                Ok(Some(_)) => {}
                Ok(None) => {
                    is_interrupted = false;
                    if !std::mem::replace(&mut is_noted, true) {
                        eprintln!("note: waiting for the lock '{}'", printable(&self.name));
                    }
                }
                Err(ValueError::Failed(failure)) if is_temporary(&failure) && !wait.is_zero() => {
                    if !std::mem::replace(&mut is_interrupted, true) {
                        eprintln!("warning: the wait continues when the group answers again: {failure}");
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns why the command has to end. The local clock decides that even while a renewal hangs.
    async fn renew_until_lost(
        &self,
        objects: &Objects<'_>,
        contender: &mut Contender,
        extend: impl Fn(),
    ) -> String {
        loop {
            let (lease, mut failure) = (contender.lease, None);
            let renewal = async {
                sleep_until_zero(|| lease.renews_in()).await;
                loop {
                    match objects.wait_for_lock(contender, Duration::ZERO).await {
                        Ok(is_held) => return is_held,
                        Err(ValueError::LockLost(_)) => return false,
                        Err(error) => failure = Some(error),
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            };
            let may_run = async {
                while let left = self.time_to_run(&lease).saturating_sub(self.patience())
                    && !left.is_zero()
                {
                    extend();
                    tokio::time::sleep(left.min(self.patience() / 8).min(CLOCK_CHECK_INTERVAL)).await;
                }
                extend();
                sleep_until_zero(|| self.time_to_run(&lease)).await;
            };
            let is_held = tokio::select! {
                biased;
                () = may_run => None,
                is_held = renewal => Some(is_held),
            };
            match (is_held, failure) {
                (Some(true), _) => {}
                (Some(false), _) => return "its entry has expired or was deleted".into(),
                (None, Some(failure)) => return format!("it could not be renewed in time: {failure}"),
                (None, None) => return "it could not be renewed in time".into(),
            }
        }
    }

    fn busy(&self) -> CommandError {
        let what = format!(
            "the lock '{}' is held by another, so the command was not started",
            printable(&self.name)
        );
        let queue = printable(&shell_word(&lock_entry_prefix(&self.name)));
        CommandError::new(
            Exit::LockBusy,
            what,
            format!("increase --wait. This shows its queue: keyraft value list {queue}"),
        )
    }

    fn lost(&self, why: &str) -> CommandError {
        let what = format!("the lock '{}' was lost, because {why}", printable(&self.name));
        CommandError::new(
            Exit::LockLost,
            what,
            "check what the command has done. A longer --life outlasts longer outages",
        )
    }
}

async fn leave(objects: &Objects<'_>, request: &LockRequest) {
    let Some(entry) = request.entry() else { return };
    if let Err(error) = objects.through(objects.requests().within(LEAVE_WAIT)).remove_lock_entry(entry).await
    {
        warn_not_released(&error);
    }
}

fn warn_not_released(error: &ValueError) {
    eprintln!("warning: the lock was not released, and ends with its --life: {error}");
}

/// Says whether the entry still existed, if the group answers.
async fn release(objects: &Objects<'_>, contender: &Contender) -> Option<bool> {
    let ended = objects.end_lease(contender.lease.id).await;
    ended.inspect_err(warn_not_released).ok().map(|revision| revision.is_some())
}

async fn sleep_until_zero(left: impl Fn() -> Duration) {
    while !left().is_zero() {
        tokio::time::sleep(left().min(CLOCK_CHECK_INTERVAL)).await;
    }
}
