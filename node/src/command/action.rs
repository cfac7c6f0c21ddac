//! What a command consists of, and the list that registers it.

use crate::cli::global::{Global, confirm};
use crate::cli::help::{Help, Task};
use crate::config::{Config, LogSection};
use crate::exit::{CommandError, Exit, Result};
use crate::member_client::Requests;
use crate::output::{CommandOutput, printable};
use crate::serve;
use tokio::runtime::{Builder, Runtime};

/// A command, implemented by the type of its arguments. The comment of that type is its help.
pub(crate) trait Action {
    /// Where the help of its parent lists it.
    const TASK: Task = Task::Hidden;
    /// Command lines without `keyraft`. The help of the command and of each verb shows the first ones that fit.
    const EXAMPLES: &[&str] = &[];
    /// For a noun whose many verbs share one type: the headings of its help, each with its verbs.
    const VERB_TASKS: &[(&str, &str)] = &[];

    /// For a noun whose verbs are commands of their own: their helps, in the order of its list.
    fn verbs() -> Vec<Help> {
        Vec::new()
    }

    fn scope(&self) -> Scope {
        Scope::Group
    }

    /// What is lost, if the command line alone shows that. A command that has to find out asks by itself.
    fn question(&self) -> Option<String> {
        None
    }

    /// Executes it. A command that needs no running member does its work here.
    fn start(&self, global: &Global) -> Result<CommandOutput> {
        self.at_member(global)
    }

    /// Its work at a running member.
    async fn run(&self, _: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        Err(needs_no_member())
    }

    /// Asks the question, connects, and calls [`Self::run`].
    fn at_member(&self, global: &Global) -> Result<CommandOutput> {
        self.ask(global)?;
        runtime(false)?.block_on(async {
            let member = global.connect().await?;
            let client = Requests::new(&member, global.deadline());
            match self.run(client, global).await {
                Err(problem) if problem.exit == Exit::NeedsApproval => {
                    Err(show_request(client, problem, global.json).await)
                }
                Ok(view) if global.shows_state => {
                    Ok(super::own_lists::warn_if_unconfirmed(client, view).await)
                }
                Ok(view) => super::report::with_problem(
                    view,
                    client.confirm_final().await.err().map(Into::into),
                    global.json,
                ),
                result => result,
            }
        })
    }

    /// Reads the configuration of a stopped member, asks the question, and starts a log that only shows warnings.
    fn prepare_offline(&self, global: &Global) -> Result<Config> {
        let config = global.load_stopped_member_config()?;
        // Not earlier, because the process may have executed itself again.
        self.ask(global)?;
        serve::start_log(&LogSection { json: false, filter: "warn".into() })?;
        Ok(config)
    }

    /// An error unless the user agrees to the question, or is not asked.
    fn ask(&self, global: &Global) -> Result<()> {
        match self.question().filter(|_| global.should_ask()) {
            Some(question) => confirm(&format!("This {}. That cannot be undone.", printable(&question))),
            None => Ok(()),
        }
    }
}

/// Shows the whole request that a command has opened. Only JSON goes to standard output, where a script may expect a
/// signature.
async fn show_request(client: Requests<'_>, problem: CommandError, json: bool) -> CommandError {
    let Some(id) = client.member.take_unapproved() else { return problem };
    let Ok(row) = client.approval(id).await else { return problem };
    let view = crate::output::approval::request(&row);
    if !json {
        eprintln!("{}", view.text);
    } else if let Err(failure) = super::report::print(&view, true) {
        return failure;
    }
    let help = format!(
        "each approver runs 'keyraft --operator FOLDER approval approve {id}', also you if you are one. Then run this \
         command again"
    );
    CommandError { help, ..problem }
}

/// What a command concerns, which decides whether it works with `--operator`.
pub(crate) enum Scope {
    /// The group, so that any member may answer.
    Group,
    /// One member, which an operator names with `--via`.
    OneMember,
    /// The files of the member on this machine.
    DataDirectory,
}

/// The error of [`Action::run`] for what [`Action::start`] does.
pub(crate) fn needs_no_member() -> CommandError {
    CommandError::usage("this command needs no running member", "")
}

pub(crate) fn runtime(many_threads: bool) -> Result<Runtime> {
    let mut builder = if many_threads { Builder::new_multi_thread() } else { Builder::new_current_thread() };
    builder.enable_all().build().map_err(|e| CommandError::io("starting threads", &e))
}

/// Declares a list of commands, one on each line, and passes every call of [`Action`] on to the chosen one.
macro_rules! commands {
    ($(#[$doc:meta])* pub enum $list:ident { $($(#[$attribute:meta])* $name:ident($arguments:ty),)* }) => {
        $(#[$doc])*
        #[derive(Debug, clap::Subcommand)]
        #[allow(clippy::large_enum_variant, reason = "a process has one command")]
        pub enum $list { $($(#[$attribute])* $name($arguments),)* }

        impl Action for $list {
            fn verbs() -> Vec<$crate::cli::help::Help> {
                vec![$($crate::cli::help::Help {
                    task: <$arguments>::TASK,
                    examples: <$arguments>::EXAMPLES,
                    verb_tasks: <$arguments>::VERB_TASKS,
                    verbs: <$arguments>::verbs(),
                }),*]
            }

            fn scope(&self) -> Scope {
                match self { $(Self::$name(command) => command.scope(),)* }
            }

            fn question(&self) -> Option<String> {
                match self { $(Self::$name(command) => command.question(),)* }
            }

            fn start(&self, global: &Global) -> Result<CommandOutput> {
                match self { $(Self::$name(command) => command.start(global),)* }
            }

            async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
                match self { $(Self::$name(command) => Box::pin(command.run(client, global)).await,)* }
            }
        }
    };
}
