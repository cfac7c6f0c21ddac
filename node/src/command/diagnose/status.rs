//! `status`.

use crate::command::key::show::{add_to_list, list_keys};
use crate::command::prelude::*;
use crate::status::show;
use keyraft::Verdict;
use keyraft_core::escape;
use std::io::{ErrorKind, IsTerminal, Write};

/// Show the status of the group. Exits with 0 if it is OK, 11 if it is degraded, and 12 if it is down
#[derive(Debug, Args)]
pub struct Status {
    /// Show the status again and again, also while the member is stopped. With --json, one object on each line
    #[arg(long)]
    pub watch: bool,
    /// Pause between two updates
    #[arg(long, value_name = "DURATION", default_value_t = 2, requires = "watch",
        value_parser = values::seconds::<u64>(1..=3600))]
    pub interval: u64,
    /// Also list up to 1,000 keys of each partition. In a locked group, the list shows which keys are locked
    #[arg(long, conflicts_with = "watch")]
    pub keys: bool,
}

impl Action for Status {
    const TASK: Task = Task::Everyday(1);
    const EXAMPLES: &[&str] = &["status", "status --watch --interval 5s"];

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        if !self.watch {
            return self.at_member(global);
        }
        runtime(false)?
            .block_on(watch(global, Duration::from_secs(self.interval)))
            .map(|()| CommandOutput::default())
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let report = client.status_report(global.invocation()).await?;
        let mut view = show(&report);
        if self.keys {
            for row in client.partition_rows().await? {
                let objects = client.in_partition(&row.name).await?.objects()?;
                let mut keys = list_keys(&objects, None, LISTED_KEYS, false).await?;
                if global.json {
                    add_to_list(&objects, &mut keys).await?;
                }
                view.text += &format!("\n\nkeys of the partition '{}':\n{}", row.name, keys.text);
                view.json["keys_by_partition"][row.name.to_string()] = keys.json;
            }
        }
        let ask_another = "this member serves nothing: ask another one about the group";
        let problem = match status_exit(report.verdict) {
            Exit::Done => None,
            exit if report.starting => {
                Some(CommandError::new(exit, "this member is starting", "ask again in a few seconds"))
            }
            // The others may be well.
            Exit::Down if !report.describes_group => Some(CommandError::new(Exit::Down, ask_another, "")),
            exit => Some(CommandError::new(exit, exit.meaning(), "")),
        };
        with_problem(view, problem, global.json)
    }
}

/// Moves the cursor to the top left, and erases the screen from there.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// The default of `key list --limit`.
const LISTED_KEYS: usize = 1000;

/// Prints the status again and again, until a signal ends the process or the reader closes the output.
async fn watch(global: &Global, interval: Duration) -> Result<()> {
    let mut out = std::io::stdout();
    loop {
        // A new connection shows at once that the member has stopped. A request would be retried until the deadline.
        let result: Result<_> = async {
            let member = global.connect().await?;
            Ok(show(&Requests::new(&member, global.deadline()).status_report(global.invocation()).await?))
        }
        .await;
        let mut view = match result {
            Ok(view) => view,
            // Waiting does not help with these.
            Err(error) if matches!(error.exit, Exit::Usage | Exit::Config | Exit::Refused) => {
                return Err(error);
            }
            Err(error) => CommandOutput::new(format!("error: {error}"), error.to_json()),
        };
        let time = format_utc(Clock.unix());
        view = view.with(Watched { time: time.clone() });
        let text = match (global.json, out.is_terminal()) {
            (true, _) => format!("{}\n", escape::line(&view.json.to_string())),
            (false, true) => format!("{CLEAR_SCREEN}{time}\n{}\n", escape::lines(&view.text)),
            (false, false) => format!("{time}\n{}\n\n", escape::lines(&view.text)),
        };
        match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
            Ok(()) => tokio::time::sleep(interval).await,
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            Err(error) => return Err(CommandError::io("writing the status", &error)),
        }
    }
}

pub async fn status_view(client: Requests<'_>) -> Result<CommandOutput> {
    Ok(show(&client.status_report(Default::default()).await?))
}

pub(crate) fn status_exit(verdict: Verdict) -> Exit {
    match verdict {
        Verdict::Ok | Verdict::NoRedundancy => Exit::Done,
        Verdict::Degraded => Exit::Degraded,
        _ => Exit::Down,
    }
}

fields! {
    struct Watched { time: String }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member_client::MemberClient;
    use keyraft_core::domain::Release;
    use keyraft_core::limits::{CONNECTIONS_OPERATORS_MAX, OVERALL};
    use keyraft_protocol::{Answer, ClientRequest, GroupStatus};
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test(start_paused = true)]
    async fn member_has_connections_for_64_simultaneous_commands() {
        // The member answers only with its status. Each other request occupies a connection.
        let waiting = std::sync::Arc::new(AtomicUsize::new(0));
        let counter = waiting.clone();
        let member = MemberClient::new(move |request, _| {
            let is_status = matches!(request, ClientRequest::Status);
            counter.fetch_add(usize::from(!is_status), Ordering::Relaxed);
            let group = GroupStatus { feature_level: Release::BUILT.newest_level, ..output::tests::group() };
            async move { if is_status { Ok(Answer::Status(group.into())) } else { std::future::pending().await } }
        });
        let commands =
            futures::future::join_all((0..64).map(|_| status_view(Requests::new(&member, OVERALL))));
        assert!(tokio::time::timeout(OVERALL / 2, commands).await.is_err());
        let connections = waiting.load(Ordering::Relaxed);
        assert!((64..=CONNECTIONS_OPERATORS_MAX).contains(&connections), "{connections}");
    }
}
