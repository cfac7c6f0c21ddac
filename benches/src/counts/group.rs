//! Three members and an application under callgrind.

use super::callgrind::{self, Counted, Period};
use super::parse::Counter;
use crate::application::{Application, Call, Length, Side};
use crate::members::Group;
use crate::table::print_progress;
use crate::{Fallible, Options};
use futures::future::try_join_all;
use std::path::Path;
use std::time::Duration;

/// With rarer heartbeats, the members would often look for a primary over new connections.
const TIMINGS: &str = "[timings]\nheartbeat_ms = 150\nelection_min_ms = 6000\nelection_max_ms = 8000\n";
pub const TOKEN_TIMINGS: &str =
    "health_interval_ms = 600000\nuse_timeout_ms = 60000\nwrite_timeout_ms = 60000";
/// A multiple of the timers' intervals.
const IDLE_TIME: Duration = Duration::from_secs(4);
/// The followers still work on the last call when the caller has its answer.
const SETTLING_TIME: Duration = Duration::from_millis(200);
/// A member stands still while it writes a profile, and the others may take it for lost and connect again.
const RECOVERY_TIME: Duration = Duration::from_secs(2);
/// How often a period is tried. On a busy machine, valgrind can stall a member for longer than the others wait.
const ATTEMPTS: usize = 4;

/// The processes that are counted.
pub struct CountedGroup<'a> {
    application: Application,
    group: Group,
    /// The application comes first.
    processes: Vec<Counted<'a>>,
}

impl<'a> CountedGroup<'a> {
    /// Starts them with callgrind's files in this directory, and warms them up with these calls.
    pub async fn start(options: &Options, dir: &'a Path, calls: &[Call]) -> Fallible<Self> {
        let mut group = Group::empty(options, "embedded")?;
        group.wrapper = callgrind::wrapper(dir).await?;
        group.program = callgrind::copy_without_lines(&group.program, dir).await?;
        group.sections += TIMINGS;
        group.token_keys = vec![TOKEN_TIMINGS.parse()?; 3];
        group.start_members(3, &[]).await?;
        wait_for_recovery(&group).await?;
        for index in 0..group.len() {
            // Otherwise the first scrub would test the keys while calls are counted. The next one is due in a day.
            group.run(index, &["check", "--deep", "--background"]).await?;
        }
        let mut application =
            Application::start_under(&group.wrapper, Side::Module(group.add_application().await?))?;
        application.run(Call::HMAC, 1, Length::Calls(1)).await?;
        let (primary, mut processes) = (group.primary().await?, Vec::new());
        let name = |index| if index == primary { "primary".into() } else { format!("follower{index}") };
        let members = (0..).map(name).zip(group.process_ids());
        // One after another, because each stalls while valgrind translates its code again.
        for (name, id) in [("application".into(), application.id())].into_iter().chain(members) {
            processes.push(Counted::attach(dir, name, id).await?);
            wait_for_recovery(&group).await?;
            for call in calls {
                retry(async || application.run(*call, 1, Length::Calls(3)).await).await?;
            }
        }
        Ok(Self { application, group, processes })
    }

    /// Counts a number of calls, or an idle period. Returns the application's counts, and then those of each member.
    pub async fn count(&mut self, name: &str, calls: Option<(Call, usize)>) -> Fallible<Vec<Period>> {
        let mut attempts = 0;
        retry(async || {
            attempts += 1;
            let periods = self.try_count(name, calls).await?;
            // The last one is kept, and the table reports it.
            if is_disturbed(&periods) && attempts < ATTEMPTS {
                return Err("a process has opened a connection while it was counted".into());
            }
            Ok(periods)
        })
        .await
    }

    async fn try_count(&mut self, name: &str, calls: Option<(Call, usize)>) -> Fallible<Vec<Period>> {
        wait_for_recovery(&self.group).await?;
        // What the module does only after a pause is not the cost of a call.
        self.application.run(Call::HMAC, 1, Length::Calls(30)).await?;
        for process in &mut self.processes {
            process.begin_period().await?;
        }
        if let Some((call, calls)) = calls {
            self.application.run(call, 1, Length::Calls(calls)).await?;
        }
        tokio::time::sleep(if calls.is_some() { SETTLING_TIME } else { IDLE_TIME }).await;
        try_join_all(self.processes.iter_mut().map(|process| process.end_period(name))).await
    }
}

/// True if a process has opened a connection. One TLS handshake has the instructions of fifty uses.
pub fn is_disturbed(periods: &[Period]) -> bool {
    periods.iter().any(|(counts, _)| counts.get(&Counter::SystemCall("connect".into())) > 0.0)
}

async fn wait_for_recovery(group: &Group) -> Fallible<()> {
    tokio::time::sleep(RECOVERY_TIME).await;
    for index in 0..group.len() {
        group.wait_in_sync(index).await?;
    }
    Ok(())
}

async fn retry<T>(mut attempt: impl AsyncFnMut() -> Fallible<T>) -> Fallible<T> {
    for _ in 1..ATTEMPTS {
        match attempt().await {
            Ok(result) => return Ok(result),
            Err(error) => print_progress(format!("trying again: {error}")),
        }
    }
    attempt().await
}
