//! `keyraft demo`: processes form a group, create keys, lose their primary by SIGKILL, continue without it,
//! and readmit it. Prints the number of successful checks. The exit code is 0 only if all of them succeeded.

mod arguments; // the command line
mod group; // the demo's members
mod key_checks; // uses each key at a member
mod report; // the output
pub mod signature_check; // verifies signatures outside of the tokens
mod steps; // the steps
mod token; // the members' tokens

pub use arguments::Demo;
pub use group::{free_ports, softhsm_conf};

use crate::command::prelude::*;
use crate::process;
use group::Group;
use report::DemoReport;
use token::TokenKind;

impl Action for Demo {
    const TASK: Task = Task::SetUp(9);
    const EXAMPLES: &[&str] = &["demo --members 5 --keep"];

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        runtime(false)?.block_on(run(self, global.json)).map(|()| CommandOutput::default())
    }
}

/// Runs the demo. After an error or Ctrl-C, all processes are ended and the directory is deleted, unless the
/// user wants to keep it.
async fn run(options: &Demo, json: bool) -> Result<()> {
    let kind = TokenKind::find(&options.token)?;
    let mut group = Group::prepare(options, &kind)?;
    let mut report = DemoReport::new(json);
    let result = tokio::select! {
        result = steps::run_steps(options, &kind, &mut group, &mut report) => result,
        signal = process::stop_signal() => {
            Err(CommandError::new(Exit::Interrupted, format!("{signal}: stopping the demo and all its \
                members"), ""))
        }
    };
    if let Err(problem) = result {
        if problem.exit != Exit::Interrupted {
            let log_lines = group.last_log_lines();
            if !log_lines.is_empty() {
                eprintln!("The last lines of the members' logs:\n{log_lines}");
            }
        }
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
        keep_running(group, &report);
    }
    Ok(())
}

/// Keeps the processes running, and prints how to use them.
fn keep_running(group: Group, report: &DemoReport) {
    let program = std::env::current_exe().map_or_else(|_| "keyraft".into(), |p| p.display().to_string());
    let dir = group.dir().display().to_string();
    let config = group.members.first().map(|m| m.config().display().to_string()).unwrap_or_default();
    let client = group.client_config().display().to_string();
    let ids: Vec<String> = group.release().iter().map(u32::to_string).collect();
    report.print_line(&format!(
        "\nThe group is running. Try it:\n\x20 export KEYRAFT_MEMBER_CONFIG={config}\n\x20 {program} \
         status\n\x20 {program} key create ec:p256 --label mine\n\x20 echo hello | {program} key sign \
         mine\n\x20 {program} coverage\nApplications that load libkeyraft_pkcs11.so log in with the demo's \
         PIN, and find the group by:\n\x20 KEYRAFT_CONFIG={client}\nEnd it and remove everything:\n\x20 \
         kill {}; rm -rf {dir}",
        ids.join(" ")
    ));
}
