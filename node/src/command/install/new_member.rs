//! What the commands that give a machine a member or a new token share: they read all inputs before anything is created,
//! call [`ensure::ensure_member`], and print the same fields.

use super::serve::SHUTDOWN_TIMEOUT;
use crate::command::prelude::*;
use crate::config::secrets::Inputs;
use crate::engine::check_address_free;
use crate::secret::{self, SecretPurpose, SecretSource};
use keyraft::operations::ensure::{self, Ensured, NewToken, Origin, SetupError};
use keyraft_core::{bounded_read, text};
use keyraft_engine::member::{MemberConfig, SetupAttempt, StartError, setup_attempt};
use keyraft_token::{Pin, TokenError};
use zeroize::Zeroizing;

/// Creation of a new token.
#[derive(Debug, Args)]
pub struct CreateToken {
    /// Create the token if it does not exist
    #[arg(long)]
    pub create_token: bool,
    /// File (mode 600) with the security officer's PIN for the new token
    #[arg(long = "token-so-pin-file")]
    #[arg(value_name = "FILE", requires = "create_token", conflicts_with = "so_pin_env")]
    pub so_pin_file: Option<PathBuf>,
    /// Environment variable with the security officer's PIN for the new token
    #[arg(long = "token-so-pin-env", value_name = "NAME", requires = "create_token")]
    pub so_pin_env: Option<String>,
}

impl CreateToken {
    pub(crate) fn so_pin_source(&self) -> Option<SecretSource> {
        secret::first_source(self.so_pin_file.as_ref(), self.so_pin_env.as_ref(), None)
    }

    /// The security officer's PIN for a new token. None if no token has to be created.
    pub(crate) fn read_so_pin(&self) -> Result<Option<Zeroizing<String>>> {
        if !self.create_token {
            return Ok(None);
        }
        let source = self.so_pin_source().ok_or_else(|| {
            let help = "use --token-so-pin-file or --token-so-pin-env, and keep the PIN in a safe place";
            CommandError::usage("a new token requires a security officer's PIN", help)
        })?;
        source.read(SecretPurpose::NewTokenSoPin).map(Some)
    }
}

/// A member that can be created: everything in its configuration was read.
pub(crate) struct NewMember {
    member: MemberConfig,
    new_token: Option<NewToken>,
}

impl NewMember {
    /// Reads the configured files and secrets, and records missing or invalid ones in `inputs`. Changes nothing. With
    /// `so_pin`, the token will be created.
    pub fn read(
        config: &Config,
        so_pin: Result<Option<Zeroizing<String>>>,
        inputs: &mut Inputs,
    ) -> Option<Self> {
        let so_pin = inputs.take(so_pin).flatten();
        let member = config.read_member(inputs);
        let new_token = so_pin.and_then(|pin| inputs.take(new_token(config, &pin)));
        inputs.take(check_address_free(config, "member.listen", config.member.listen));
        Some(Self { member: member?, new_token })
    }

    /// Gives the data directory its member.
    pub fn bring_up(self, global: &Global, origin: Origin) -> Result<Ensured> {
        match origin {
            Origin::Invitation(_) | Origin::Peers(..) => run_join(global, self.ensure(origin)),
            Origin::NewGroup(_) | Origin::Backup(..) => runtime(true)?.block_on(self.ensure(origin)),
        }
    }

    async fn ensure(self, origin: Origin) -> Result<Ensured> {
        let is_invited = matches!(origin, Origin::Invitation(_));
        let ensured = Box::pin(ensure::ensure_member(&self.member, self.new_token.as_ref(), origin)).await;
        ensured.map_err(|error| {
            let help = match &error {
                SetupError::Start(StartError::NoMemberReachable(_)) if is_invited => {
                    "these addresses are from the invitation. Check that a member runs there, and that this machine \
                     can connect to the address in its member.advertise. Then create a new invitation"
                }
                SetupError::Start(StartError::Token(TokenError::WrongPin) | StartError::PinRefusedBefore(_))
                    if self.new_token.is_some() =>
                {
                    "an earlier run of this command created the token with another PIN: configure that PIN again"
                }
                _ => return CommandError::from(error),
            };
            CommandError { help: help.into(), ..error.into() }
        })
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

/// Creates the configured token ahead of its member, or for one that has lost its own. Uses the token of an earlier
/// attempt of the same kind.
pub(crate) fn create_token(config: &Config, so_pin: &str, recovered_member: bool) -> Result<()> {
    let (dir, new_token) = (&config.member.dir, new_token(config, so_pin)?);
    let token = config.token_config(config.read_token_pin()?);
    let earlier = setup_attempt::load(dir)?.filter(|attempt| attempt.recovered_member == recovered_member);
    let attempt = earlier.unwrap_or(SetupAttempt { recovered_member, ..SetupAttempt::default() });
    Ok(ensure::create_token(dir, &token, attempt, &new_token)?)
}

fn new_token(config: &Config, so_pin: &str) -> Result<NewToken> {
    if config.token_pin.is_none() {
        return Err(CommandError::usage(
            "a token that asks for its PIN itself (token.login = \"protected\") cannot be created here",
            "create it with the vendor's tool, and omit --create-token",
        ));
    }
    Ok(NewToken { label: config.new_token_label(), so_pin: Pin::new(so_pin.to_string()) })
}

/// Called after the command has printed its result: repeating it would create another member.
pub(crate) fn clear_attempt(config: &Config) -> Result<()> {
    Ok(setup_attempt::remove(&config.member.dir)?)
}

/// Reads an invitation from a file, or from standard input if the path is `-`.
pub(crate) fn read_invitation_text(path: &Path) -> Result<Zeroizing<String>> {
    let result = if path.as_os_str() == "-" {
        bounded_read::all(std::io::stdin(), limits::CREDENTIALS_FILE_MAX_BYTES)
    } else {
        bounded_read::file(path, limits::CREDENTIALS_FILE_MAX_BYTES)
    };
    // Mail programs break the long line.
    result.map(|bytes| text::without_blanks(&text::decode(&bytes))).map_err(|e| {
        let what = format!("cannot read the invitation {}: {e}", path.display());
        CommandError::usage(what, "create one with 'keyraft invite'")
    })
}

/// `recoverable` is true if an offline recovery key can decrypt the group's keys.
pub(crate) fn created_member_output(mut text: String, created: &Ensured, recoverable: bool) -> CommandOutput {
    let needs_ceremony = created.joined.as_ref().is_some_and(|report| report.needs_ceremony);
    if needs_ceremony {
        text += &format!("\n{}:\n    {}", output::CEREMONY_IS_NEXT, output::REQUEST_COMMAND);
    }
    let (group, member) = (created.group.to_string(), created.member.to_string());
    let output = CommandOutput::new(text, MemberFields { group, member, recoverable, needs_ceremony });
    match &created.joined {
        Some(report) => {
            output.with_dependencies(&output::DependencyView::new(&report.dependencies, |_| true))
        }
        None => output,
    }
}

fields! {
    struct MemberFields { group: String, member: String, recoverable: bool, needs_ceremony: bool }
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
