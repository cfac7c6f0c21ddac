//! `token`.

use super::seal_pin::{self, SealPin};
use crate::command::prelude::*;
use crate::token_check;
use crate::token_check::section::TokenCheck;

/// Check a token, seal its PIN, or accept it in a locked group
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Test with temporary keys whether a token can be a member's token, and print its role and configuration. Needs
    /// no group, and tries the PIN once. Exits with 0 if the token is suitable, and with 9 if it is not
    Check(TokenCheck),
    /// Give the embedded token a random PIN that only the device of token.pin_key decrypts. Creates the token if there
    /// is none. The member must be stopped
    SealPin(SealPin),
    /// Let a member join or recover in a locked group even if keys can be taken from its token. An attacker who takes
    /// over that member's machine can then get the locked keys
    Accept {
        /// The member's name
        name: String,
    },
}

impl Action for TokenCommand {
    const TASK: Task = Task::SetUp(6);
    const EXAMPLES: &[&str] = &[
        "token check --module libsofthsm2.so --label a --pin-file pin",
        "token seal-pin --domain-secret-file domain-secret",
        "token accept berlin",
    ];

    fn scope(&self) -> Scope {
        if matches!(self, Self::Check(_) | Self::SealPin(_)) { Scope::DataDirectory } else { Scope::Group }
    }

    fn question(&self) -> Option<String> {
        Some(match self {
            Self::SealPin(options) if options.so_pin_file.is_some() => {
                "replaces both PINs of the token, which then opens only with the device".into()
            }
            Self::Accept { name } => {
                format!("lets the member '{name}' hold locked keys in a token from which they can be taken")
            }
            _ => return None,
        })
    }

    fn start(&self, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Check(options) => token_check::run(global, options, runtime(false)?),
            Self::SealPin(options) => {
                let config = self.prepare_offline(global)?;
                runtime(false)?.block_on(seal_pin::run(&config, options))
            }
            Self::Accept { .. } => self.at_member(global),
        }
    }

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let Self::Accept { name } = self else { return Err(needs_no_member()) };
        accept_token(client, name).await
    }
}

/// `token accept`.
async fn accept_token(client: Requests<'_>, name: &str) -> Result<CommandOutput> {
    client.request(typed::accept_token(name.into())).await?;
    Ok(CommandOutput::done(format!(
        "one token of the member '{}' is accepted, even if keys can be taken from it\n\nNext, let that member join or \
         recover. 'keyraft status' then says whether the promise holds",
        printable(name)
    )))
}
