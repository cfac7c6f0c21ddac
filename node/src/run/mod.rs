//! Parses the command line, executes the command, and returns the exit code.

use crate::cli::Cli;
use crate::command::Command;
use crate::command::backup::BackupCommand;
use crate::command::prelude::{Action, CommandError, Result, Scope};
use crate::command::report::print;
use clap::CommandFactory;
use std::process::ExitCode;

/// Executes the command line. The exit codes are defined in `exit`.
pub fn main() -> ExitCode {
    let cli = Cli::read();
    // A member stops in order at SIGTERM and SIGINT, and leaves other signals to its token's library.
    if !matches!(cli.command, Command::Serve(_)) {
        crate::process::signals::clean_up_at_signals();
    }
    let Err(problem) = dispatch(&cli) else { return ExitCode::SUCCESS };
    let problem = match cli.command {
        _ if cli.global.is_query => problem.of_query(),
        Command::Key(_) | Command::Backup(BackupCommand::Restore { .. }) => problem,
        _ => problem.without_key_hint(),
    };
    problem.print(cli.global.json);
    problem.exit.code().into()
}

/// Refuses a command that would concern another member than the operator expects.
fn dispatch(Cli { global, command }: &Cli) -> Result<()> {
    let (what, help) = match (&global.operator, &global.via, command.scope()) {
        (None, Some(_), _) => ("--via needs a certificate", "add --operator FOLDER"),
        (Some(_), _, Scope::DataDirectory) => (
            "this command works on the data directory of a member, not over the network",
            "run it on the member's machine, without --operator and KEYRAFT_OPERATOR",
        ),
        (Some(_), None, Scope::OneMember) => {
            ("this command concerns one member", "name its address with --via")
        }
        _ => {
            let output = match command {
                Command::Manuals(manuals) => manuals.write(Cli::with_help(), Cli::command()),
                command => command.start(global),
            };
            return print(&output?, global.json);
        }
    };
    Err(CommandError::usage(what, help))
}

#[cfg(test)]
mod tests;
