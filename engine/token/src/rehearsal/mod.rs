//! Rehearses a member's life on a token, with the methods that a member uses and with throw-away keys.

mod environment; // what the library and its tokens say about themselves
mod keys; // the life of each key type
mod life; // from the first session to the recovery
mod protection; // what the token has to refuse
mod steps; // runs, times and reports steps
mod watch; // what a member would do through an outage

pub use steps::Observer;
pub use watch::watch;

use crate::{Finding, Result, TokenConfig, TokenError};
use keyraft_core::domain::TokenIdentity;
use steps::{Steps, blocking};

/// What a token can be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenRole {
    /// A member that creates, holds and uses keys.
    Full,
    /// A member that holds and uses key pairs, which another member has to create.
    Importing,
    /// No member, but it can protect the PIN of an embedded token.
    Sealing,
    /// Nothing.
    None,
}

impl TokenRole {
    /// True if a member can use the token.
    pub fn is_member(self) -> bool {
        matches!(self, Self::Full | Self::Importing)
    }
}

#[derive(Clone, Debug)]
pub struct Suitability {
    pub identity: TokenIdentity,
    /// What it can be used for.
    pub role: TokenRole,
    /// How calls are adapted to it.
    pub dialect: Vec<String>,
    /// The number of sessions to configure, if it has too few for the present one.
    pub sessions: Option<usize>,
    /// True if it refuses every way to get a locked key out.
    pub keeps_locked_keys: bool,
}

/// Finds the token, without a login.
///
/// # Errors
/// The token is absent, fails or hangs.
pub async fn identify(config: &TokenConfig) -> Result<TokenIdentity> {
    blocking(config, |config| crate::device::slot::identify(&config)).await
}

/// Logs in once, rehearses, and closes the token. Creates token objects only if `write` is true.
///
/// # Errors
/// The token is absent, fails or refuses the PIN, which says nothing about its role. Or the observer has stopped it.
pub async fn rehearse(config: &TokenConfig, write: bool, observer: &dyn Observer) -> Result<Suitability> {
    let found = blocking(config, |config| environment::describe(&config)).await?;
    found.findings.into_iter().for_each(|finding| observer.report(finding));
    let role = if found.decrypts_oaep { TokenRole::Sealing } else { TokenRole::None };
    let mut result = Suitability {
        identity: found.identity,
        role,
        dialect: Vec::new(),
        sessions: None,
        keeps_locked_keys: false,
    };
    let steps = match Steps::open(config, write, observer).await {
        Err(TokenError::Unsuitable(finding)) => {
            observer.report(*finding);
            return Ok(result);
        }
        opened => opened?,
    };
    steps.token.findings().iter().for_each(|finding| observer.report(finding.clone()));
    result.dialect = steps.token.dialect();
    let dialect = if result.dialect.is_empty() { "standard".into() } else { result.dialect.join(", ") };
    observer.report(Finding::ok("dialect", dialect));
    let only_imports = async {
        result.sessions = life::count_sessions(&steps, config.settings.sessions).await?;
        let only_imports = life::rehearse_member(&steps).await?;
        result.keeps_locked_keys = protection::check_ways_out(&steps).await?;
        Ok(only_imports)
    }
    .await;
    steps.close().await;
    match only_imports {
        Ok(true) => result.role = TokenRole::Importing,
        Ok(false) => result.role = TokenRole::Full,
        Err(TokenError::Unsuitable(_)) => {}
        Err(error) => return Err(error),
    }
    Ok(result)
}
