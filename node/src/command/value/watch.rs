//! `value watch`.

use keyraft::WatchPosition;
use keyraft::operations::{is_temporary, to_position, to_watch_position};
use keyraft_client::objects::ValueError;
use keyraft_protocol::{ValueChange, check_value_name};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::command::prelude::*;
use crate::command::report::write_out;
use crate::member_client::on_thread;
use crate::process;

/// How long one request waits for a change, and so how soon an idle watch notices that its reader has gone.
const POLL_WAIT: Duration = Duration::from_secs(1);

/// Print a line for each change of values. The line has the position after the change, 'put' or 'delete', and the name.
/// Once it has started, the command waits while the group does not answer, and ends with a signal or when its output is closed
#[derive(Debug, Args)]
pub struct ValueWatch {
    /// Only values whose names begin with this
    prefix: Option<String>,
    /// Only the value with exactly this name
    #[arg(long, conflicts_with = "prefix")]
    name: Option<String>,
    /// Begin after this revision, or after a position that this command has printed. Without it, begin now
    #[arg(long, value_name = "POSITION")]
    after: Option<WatchPosition>,
    /// Also print the new contents, in base64
    #[arg(long)]
    with_data: bool,
}

impl Action for ValueWatch {
    const TASK: Task = Task::Everyday(4);
    const EXAMPLES: &[&str] = &[
        "value watch db/",
        "value watch --name db/password",
        "value watch db/ --after 42 --with-data --json",
    ];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        tokio::select! {
            biased;
            _ = process::stop_signal() => {}
            result = self.print_changes(client, global.json) => result?,
        }
        Ok(CommandOutput::default())
    }
}

impl ValueWatch {
    async fn print_changes(&self, client: Requests<'_>, json: bool) -> Result<()> {
        self.name.as_deref().map_or(Ok(()), check_value_name).map_err(ValueError::from)?;
        let prefix = self.name.as_deref().or(self.prefix.as_deref()).unwrap_or_default();
        let objects = client.objects()?;
        let mut page =
            objects.value_changes(prefix, self.after.clone().map(to_position), Duration::ZERO).await?;
        if self.after.is_none() {
            eprintln!("note: watching after revision {}", page.next.revision);
        }
        let mut is_interrupted = false;
        while !is_output_closed() {
            for change in std::mem::take(&mut page.changes) {
                let change = match &self.name {
                    Some(name) if *name != change.name => continue,
                    // A revision changes a name only once.
                    Some(_) => ValueChange { ends_revision: true, ..change },
                    None => change,
                };
                let line = self.line(&change, json);
                // A reader that does not read must not keep a signal from ending the command.
                on_thread(move || Ok(write_out(line.as_bytes()))).await??;
            }
            match objects.value_changes(prefix, Some(page.next.clone()), POLL_WAIT).await {
                Ok(next) => (page, is_interrupted) = (next, false),
                Err(ValueError::Failed(failure)) if is_temporary(&failure) => {
                    if !std::mem::replace(&mut is_interrupted, true) {
                        eprintln!("warning: the watch continues when the group answers again: {failure}");
                    }
                    tokio::time::sleep(POLL_WAIT).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn line(&self, change: &ValueChange, json: bool) -> String {
        let fields = Change::new(change, self.with_data);
        let line = if json {
            output::to_json(fields).to_string()
        } else {
            let data = fields.data.map(|data| format!(" {data}")).unwrap_or_default();
            format!("{} {} {}{data}", fields.position, fields.change, fields.name)
        };
        format!("{}\n", printable(&line))
    }
}

/// True if nobody can read standard output any more.
fn is_output_closed() -> bool {
    let out = std::io::stdout();
    let mut polled = [PollFd::new(&out, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).is_ok_and(|ready| ready > 0)
}

fields! {
    struct Change(change: &ValueChange, with_data: bool) {
        position: String = to_watch_position(change.position()).to_string(),
        change: &'static str = if change.value.is_some() { "put" } else { "delete" },
        name: String = change.name.clone(),
        revision: u64 = change.revision.0,
        ends_revision: bool = change.ends_revision,
        #[serde(skip_serializing_if = "Option::is_none")]
        data: Option<String> =
            change.value.as_ref().filter(|_| with_data).map(|value| data_encoding::BASE64.encode(&value.data.0)),
    }
}
