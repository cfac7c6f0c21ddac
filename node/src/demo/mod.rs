//! `keyraft demo`: a group on one machine, which shows a failover or serves for trials.
//!
//! The members form a group, create keys, lose their primary by SIGKILL, continue without it, and readmit it. The exit code
//! is 0 only if every check has succeeded. With `--start`, the group is only formed, and is left running for the user.
//!
//! The demo is evidence, so nothing in it is simulated. Each member is a process that `init` or `join` has created and that
//! `serve` runs, as on a real machine. It needs a process in any case, to be killed, and because SoftHSM finds its tokens by
//! a variable of the environment. No token vouches for itself either: another library verifies the signatures, and one
//! member's token checks the ciphertexts and MACs of another.
//!
//! The demo leaves nothing that the user has not asked for. Its members end with it, even if it is killed, and their
//! directory is deleted. A lasting group is released from that only after all steps have succeeded.

mod arguments; // the command line
mod group; // the demo's members
mod lasting; // starts and stops a group that outlives the command
mod report; // the output
pub mod signature_check; // verifies signatures outside of the tokens
mod steps; // what is demonstrated, in its order

pub use arguments::Demo;
pub use group::{free_ports, softhsm_conf};
pub(crate) use lasting::RECORD;

use crate::command::prelude::*;
use crate::process;
use futures::FutureExt;
use group::{Group, TokenKind};
use report::{DemoReport, Stream};

impl Action for Demo {
    const TASK: Task = Task::SetUp(9);
    const EXAMPLES: &[&str] = &["demo --start trial", "demo --stop trial", "demo --members 5 --keep"];

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        let runtime = runtime(false)?;
        match (&self.start, &self.stop) {
            (Some(dir), _) => runtime.block_on(start(self, dir)),
            (None, Some(dir)) => runtime.block_on(lasting::stop(dir)),
            (None, None) => {
                runtime.block_on(demonstrate(self, global.json)).map(|()| CommandOutput::default())
            }
        }
    }
}

/// Creates a lasting group, or starts it again. After an error or Ctrl-C, the processes that this command has started
/// are ended, and the directory is deleted only if the group is new.
async fn start(options: &Demo, dir: &Path) -> Result<CommandOutput> {
    let (signal, existing) = (receive_signals(), lasting::existing(dir, options)?);
    let is_new = existing.is_none();
    let mut group =
        existing.map_or_else(|| Group::prepare(options, &TokenKind::find(&options.settings.token)?), Ok)?;
    let result = until_signal(signal, async {
        if is_new {
            steps::create_group(options, &mut group, &mut DemoReport::new(None)).await?;
        }
        lasting::resume(&mut group).await
    });
    result.await.inspect_err(|problem| print_logs(&group, problem))?;
    lasting::release(group)
}

/// Runs the demonstration. After an error or Ctrl-C, all processes are ended and the directory is deleted, unless the
/// user wants to keep it.
async fn demonstrate(options: &Demo, json: bool) -> Result<()> {
    let (signal, kind) = (receive_signals(), TokenKind::find(&options.settings.token)?);
    let mut group = Group::prepare(options, &kind)?;
    let mut report = DemoReport::new(Some(if json { Stream::Error } else { Stream::Output }));
    if let Err(problem) =
        until_signal(signal, steps::run_steps(options, &kind, &mut group, &mut report)).await
    {
        print_logs(&group, &problem);
        if options.keep {
            eprintln!("The directory is kept: {}", group.dir().display());
        }
        return Err(problem);
    }
    let summary = report.summary();
    if json {
        crate::command::report::write_out(keyraft_core::escape::lines(&format!("{summary:#}\n")).as_bytes())?;
    }
    if options.keep {
        report.print_line(&format!("\n{}", lasting::release(group)?.text));
    }
    Ok(())
}

async fn until_signal(
    signal: impl Future<Output = &str>,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    let signal = tokio::select! {
        result = work => return result,
        signal = signal => signal,
    };
    Err(CommandError::new(Exit::Interrupted, format!("{signal}: stopping the demo and all its members"), ""))
}

/// Receives the signals that end the demo from this call on, so it precedes the first file.
fn receive_signals() -> impl Future<Output = &'static str> {
    let mut signal = Box::pin(async {
        tokio::select! {
            signal = process::stop_signal() => signal,
            signal = crate::process::signals::hangup() => signal,
        }
    });
    match signal.as_mut().now_or_never() {
        Some(signal) => std::future::ready(signal).left_future(),
        None => signal.right_future(),
    }
}

fn print_logs(group: &Group, problem: &CommandError) {
    let log_lines = group.last_log_lines();
    if problem.exit != Exit::Interrupted && !log_lines.is_empty() {
        eprintln!("The last lines of the members' logs:\n{log_lines}");
    }
}
