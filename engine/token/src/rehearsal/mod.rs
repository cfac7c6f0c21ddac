//! Rehearses a member's life on a token, with the methods that a member uses and with throw-away keys.

mod life; // from the first session to the recovery
mod steps; // runs, times and reports steps

pub use steps::Observer;

use std::time::Duration;

use cryptoki_sys::{CK_UNAVAILABLE_INFORMATION, CKF_DECRYPT, CKM_RSA_PKCS_OAEP};
use keyraft_core::clock::Clock;
use keyraft_core::domain::TokenIdentity;
use keyraft_core::limits;

use crate::backend::TokenInfo;
use crate::device::{library, slot};
use crate::{Finding, Result, Token, TokenConfig, TokenError, reconnect};
use steps::{Steps, blocking, limitation};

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
    let found = blocking(config, |config| describe(&config)).await?;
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
        result.keeps_locked_keys = life::check_ways_out(&steps).await?;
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

// What a library and its tokens say about themselves, without a login.

/// An estimate for one copy of a private RSA-2048 key with its attributes.
const KEY_BYTES: u64 = 2048;

/// The configured token among the others.
struct Environment {
    pub identity: TokenIdentity,
    pub decrypts_oaep: bool,
    pub findings: Vec<Finding>,
}

fn describe(config: &TokenConfig) -> Result<Environment> {
    let _library = library::hold();
    let (module, chosen) = slot::find(config)?;
    let version = module.version().unwrap_or_else(|fault| TokenError::from(fault).to_string());
    let info = module.token_info(chosen)?;
    let mut findings =
        vec![Finding::ok("library", version), Finding::ok("token", describe_slot(chosen, &info))];
    if matches!(config.source, crate::ModuleSource::Library { .. }) {
        let (tokens, failures) = slot::list_slots(module)?;
        let others = tokens.iter().filter(|(slot, _)| *slot != chosen);
        findings.extend(others.map(|(slot, info)| Finding::ok("other token", describe_slot(*slot, info))));
        findings.extend(
            failures.into_iter().map(|failure| limitation("other token", failure, "A member ignores it")),
        );
    }
    findings
        .push(Finding::ok("space", describe_space(info.free_private_bytes, config.settings.session_copies)));
    let mechanisms = module.mechanisms(chosen)?;
    let decrypts_oaep =
        mechanisms.iter().any(|m| m.number == CKM_RSA_PKCS_OAEP && m.flags & CKF_DECRYPT != 0);
    Ok(Environment { identity: slot::identity_of(info), decrypts_oaep, findings })
}

fn describe_slot(slot: u64, info: &TokenInfo) -> String {
    let TokenInfo { label, manufacturer, model, serial, flags, pin_bytes: (shortest, longest), .. } = info;
    let sessions =
        reported(info.sessions_max).map_or("no session limit".into(), |most| format!("{most} sessions"));
    let longest = reported(*longest).map_or("or more".into(), |most| format!("to {most}"));
    format!(
        "'{label}' in slot {slot}: {manufacturer} {model}, serial {serial}, flags {flags:#x}, PINs of {shortest} \
         {longest} bytes, {sessions}"
    )
}

fn describe_space(free_bytes: u64, session_copies: bool) -> String {
    // NSS always says 1.
    let Some(bytes) = reported(free_bytes).filter(|bytes| *bytes > 1) else {
        return "the token gives no figure".into();
    };
    let keys = bytes / KEY_BYTES / if session_copies { 2 } else { 1 };
    format!("{bytes} bytes are free, for an estimated {keys} RSA-2048 keys")
}

/// None for the values by which tokens say "unlimited" or "unknown". Some do that with 32 bits.
fn reported(number: u64) -> Option<u64> {
    (![0, u32::MAX.into(), CK_UNAVAILABLE_INFORMATION].contains(&number)).then_some(number)
}

// Shows what a member would see and do while its device restarts, or stays idle.

/// Runs a member's health checks until the observer stops it, and reports each change. It creates only session
/// objects, because an outage could keep it from removing others.
///
/// # Errors
/// The token cannot be opened, and a member would not try again. So a refused PIN is not repeated.
pub async fn watch(config: &TokenConfig, observer: &dyn Observer) -> Result<()> {
    let (start, mut last) = (Clock.now(), String::new());
    let mut report = |finding: Finding| {
        if finding.detail != last {
            last.clone_from(&finding.detail);
            observer.report(Finding {
                step: format!("watch at {} s", (Clock.now() - start).as_secs()),
                ..finding
            });
        }
    };
    let mut opened = "the token works";
    while !observer.is_stopped() {
        let open = blocking(config, |config| {
            reconnect(&config.source);
            Token::open_throwaway(config, false)
        });
        match open.await {
            Ok(token) => {
                report(Finding::ok("", opened));
                let result =
                    check_until_lost(&token, config.settings.health_interval, observer, &mut report).await;
                token.close().await;
                result?;
            }
            Err(error) if error.may_be_temporary() && !matches!(error, TokenError::Hangs(_)) => {
                report(limitation("", error.to_string(), "A member would wait for its token"));
                pause(limits::LOGIN_LOST_MAX, observer).await;
            }
            Err(error) => return Err(error),
        }
        opened = "the token works after a new login: a member would recover by itself";
    }
    Ok(())
}

/// Returns when a member would open its token anew. A call that hangs is an error, because only a new process ends it.
async fn check_until_lost(
    token: &Token,
    interval: Duration,
    observer: &dyn Observer,
    report: &mut impl FnMut(Finding),
) -> Result<()> {
    let mut failing_since = None;
    while !observer.is_stopped() {
        if let Err(error) = token.check_health().await {
            report(
                token
                    .explain("", &error, "A member would stop serving, and connect again if this lasts")
                    .limited(),
            );
            let failing = Clock.now() - *failing_since.get_or_insert(Clock.now());
            match error {
                TokenError::Hangs(_) if failing >= token.timeouts().restart() => return Err(error),
                TokenError::Hangs(_) => {}
                _ if failing >= error.reopen_after() => break,
                _ => {}
            }
        } else if failing_since.take().is_some() {
            report(Finding::ok("", "the token works again: a member would recover by itself"));
        }
        pause(
            if failing_since.is_some() { interval.min(limits::HEALTH_CHECK_INTERVAL) } else { interval },
            observer,
        )
        .await;
    }
    Ok(())
}

async fn pause(time: Duration, observer: &dyn Observer) {
    let end = Clock.now() + time;
    while Clock.now() < end && !observer.is_stopped() {
        tokio::time::sleep(limits::TOKEN_HANG_CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_counts_session_copies_and_ignores_unknown_figures() {
        assert!(describe_space(409_600, true).contains(" 100 RSA"));
        assert!(describe_space(409_600, false).contains(" 200 RSA"));
        assert_eq!(describe_space(u64::MAX, true), "the token gives no figure");
    }
}
