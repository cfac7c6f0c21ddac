//! `join`.

use super::new_member::{CreateToken, created_member_output, new_token_so_pin, secrets_not_read};
use super::serve::SHUTDOWN_TIMEOUT;
use crate::command::prelude::*;
use crate::config::inputs::Inputs;
use crate::engine::{self, Ensured, NewMember, Origin};

/// Join the group of an invitation
#[derive(Debug, Args)]
pub struct Join {
    /// File with the output of `keyraft invite`, or - for standard input
    #[arg(value_name = "FILE")]
    pub invitation: StreamPath,
    #[command(flatten)]
    pub token: CreateToken,
}

impl Action for Join {
    const TASK: Task = Task::SetUp(4);
    const EXAMPLES: &[&str] = &["join invitation --create-token --token-so-pin-file token-so-pin"];

    fn scope(&self) -> Scope {
        Scope::DataDirectory
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        let config = self.prepare_offline(global)?;
        let interrupted = engine::already_created(&config, true)?;
        let created = match (interrupted, engine::read_invitation(&self.invitation)) {
            // Nothing is left to create, so the token's PINs and a free port are not needed.
            (Some(created), Ok(invitation)) => {
                engine::confirm_join(&config, &invitation).map(|()| created)?
            }
            // The invitation is used up, so its file may have been deleted.
            (Some(created), Err(_)) => created,
            (None, invitation) => {
                let mut inputs = Inputs::default();
                let invitation = inputs.take(invitation);
                let so_pin = inputs.take(new_token_so_pin(&self.token)).flatten();
                let member = NewMember::read(&config, so_pin.as_ref().map(|pin| pin.as_str()), &mut inputs);
                inputs.check()?;
                let (member, invitation) = member.zip(invitation).ok_or_else(secrets_not_read)?;
                bring_up(global, member, Origin::Invitation(invitation))?.into()
            }
        };
        let text =
            format!("joined group {} as {}: start it with 'keyraft serve'", created.group, created.member);
        print(&created_member_output(text, &created), global.json)?;
        engine::clear_attempt(&config).map(|()| CommandOutput::default())
    }
}

/// Gives the data directory its member.
pub(crate) fn bring_up(global: &Global, member: NewMember, origin: Origin) -> Result<Ensured> {
    match origin {
        Origin::Invitation(_) | Origin::Peers(..) => run_join(global, member.ensure(origin)),
        Origin::NewGroup(_) | Origin::Backup(..) => runtime(true)?.block_on(member.ensure(origin)),
    }
}

/// Only an explicit `--timeout` limits a join, because testing a slow token takes longer than the default.
fn run_join<T>(global: &Global, join: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = runtime(true)?;
    if !global.has_explicit_deadline {
        return runtime.block_on(join);
    }
    let result = runtime.block_on(async { tokio::time::timeout(global.deadline(), join).await });
    result.unwrap_or_else(|_| {
        runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        let what = format!("joining did not finish within {} s", global.deadline);
        Err(CommandError::new(Exit::TryAgain, what, "run this command again: it continues where it stopped"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::Parser;

    #[test]
    fn explicit_deadline_ends_a_join() {
        let mut global =
            Cli::try_parse_from(["keyraft", "join", "-", "--timeout", "1"]).expect("parses").global;
        global.has_explicit_deadline = true;
        assert_eq!(run_join::<()>(&global, std::future::pending()).expect_err("ends").exit, Exit::TryAgain);
    }
}
