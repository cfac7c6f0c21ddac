//! Opens and unlocks a member's token. A PIN that the token has refused is recorded in the data directory, and is
//! not tried again, because tokens lock after a few attempts.

use super::{MemberConfig, StartError};
use crate::blocking::spawn_blocking;
use futures::future::BoxFuture;
use keyraft_core::atomic_file;
use keyraft_core::domain::TokenIdentity;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_custody::admission::{Domain, keyed_digest};
use keyraft_token::{Pin, PinKeyDevice, Token, TokenConfig, TokenError};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The number of refused PINs that a member remembers.
const REFUSED_PINS_MAX: usize = 32;

/// The record in the data directory.
pub const REFUSED_PINS_FILE: &str = "refused-pins";
const FILE_MAX_BYTES: usize = 4096;

/// Opens the token on a separate thread.
pub(super) fn open_token(config: &MemberConfig) -> BoxFuture<'_, Result<Token, StartError>> {
    Box::pin(async move { log_in_as_user(config, |config| Token::open(config.clone())).await })
}

/// Tests whether the token can be used with a new session and login. The member may be running.
pub async fn try_token(config: &MemberConfig) -> Result<(), StartError> {
    log_in_as_user(config, keyraft_token::try_operations).await
}

async fn log_in_as_user<T: Send + 'static>(
    config: &MemberConfig,
    log_in: fn(&TokenConfig) -> Result<T, TokenError>,
) -> Result<T, StartError> {
    let config = config.clone();
    let work = move || match &config.token.pin {
        Some(pin) => try_unless_refused(&config, "user", pin, || log_in(&config.token)),
        None => Ok(log_in(&config.token)?),
    };
    spawn_blocking(work).await.expect("a login does not panic")
}

/// Sets the token's PIN to the configured one with the security officer's PIN. A token that accepts the configured
/// PIN is not changed. The member must not be running.
pub async fn unlock_token(config: &MemberConfig, so_pin: Pin) -> Result<(), StartError> {
    match open_token(config).await {
        Ok(token) => {
            token.close().await;
            return Ok(());
        }
        Err(error) if error.is_pin_refused() => {}
        Err(error) => return Err(error),
    }
    let config = config.clone();
    let unlock =
        move || try_unless_refused(&config, "so", &so_pin, || keyraft_token::unlock(&config.token, &so_pin));
    spawn_blocking(unlock).await.expect("unlocking a token does not panic")
}

/// Logs in to the device that seals the secrets of the member in `dir`, unless it has refused this PIN before. Blocks.
pub fn log_in_to_device(dir: &Path, device: &mut PinKeyDevice, pin: Option<&Pin>) -> Result<(), StartError> {
    let Some(pin) = pin else { return Ok(device.log_in(None)?) };
    // The domain's secret is still sealed, so this digest is slow, but has no secret key.
    let domain = Domain::new("pin-key", Zeroizing::new(vec![0; limits::DOMAIN_SECRET_MIN_BYTES]))?;
    try_and_record(dir, &domain, &device.identity.clone(), "device", pin, || device.log_in(Some(pin)))
}

/// Runs a login, unless this token has refused this PIN before. A successful one clears the record.
fn try_unless_refused<T>(
    config: &MemberConfig,
    role: &str,
    pin: &Pin,
    log_in: impl FnOnce() -> Result<T, TokenError>,
) -> Result<T, StartError> {
    let token = keyraft_token::identify(&config.token)?;
    try_and_record(&config.dir, &config.domain, &token, role, pin, log_in)
}

fn try_and_record<T>(
    dir: &Path,
    domain: &Domain,
    token: &TokenIdentity,
    role: &str,
    pin: &Pin,
    log_in: impl FnOnce() -> Result<T, TokenError>,
) -> Result<T, StartError> {
    let attempt = PinAttempt::begin(dir, domain, token, role, pin)?;
    let result = log_in();
    attempt.record(&result);
    Ok(result?)
}

/// A login with a PIN that the token has not refused before. Its methods block.
pub struct PinAttempt {
    path: PathBuf,
    domain: Domain,
    text: Zeroizing<String>,
    refused: Vec<[u8; 4]>,
}

impl PinAttempt {
    /// Fails if the record in `dir` has this user PIN.
    pub fn of_user(
        dir: &Path,
        domain: &Domain,
        token: &TokenIdentity,
        pin: &Pin,
    ) -> Result<Self, StartError> {
        Self::begin(dir, domain, token, "user", pin)
    }

    fn begin(
        dir: &Path,
        domain: &Domain,
        token: &TokenIdentity,
        role: &str,
        pin: &Pin,
    ) -> Result<Self, StartError> {
        let path = dir.join(REFUSED_PINS_FILE);
        let text = Zeroizing::new([role, &token.serial, &token.label, pin.expose()].join("\0"));
        let recorded = atomic_file::read(&path, FILE_MAX_BYTES).map_err(StartError::RefusedPins)?;
        let attempt = Self { path, domain: domain.clone(), text, refused: recorded.unwrap_or_default() };
        if !attempt.refused.is_empty() && attempt.refused.contains(&attempt.digest()) {
            return Err(StartError::PinRefusedBefore(attempt.path));
        }
        Ok(attempt)
    }

    /// Adds a refused PIN to the record. A success clears it.
    pub fn record<T>(mut self, result: &Result<T, TokenError>) {
        match result {
            // If the file stays, it only keeps PINs away that were wrong, and the error names it.
            Ok(_) if !self.refused.is_empty() => drop(std::fs::remove_file(&self.path)),
            Err(TokenError::WrongPin) => {
                self.refused.insert(0, self.digest());
                self.refused.truncate(REFUSED_PINS_MAX);
                if let Err(error) = atomic_file::write(&self.path, &self.refused, FILE_MAX_BYTES) {
                    tracing::warn!(
                        code = Event::RefusedPinNotRecorded.code(), %error,
                        "the refused PIN cannot be recorded: correct it before the next start, or the token may lock"
                    );
                }
            }
            _ => {}
        }
    }

    /// A refused PIN may be a typing error of the right one, so the file must not allow guessing it.
    fn digest(&self) -> [u8; 4] {
        keyed_digest(&self.domain, self.text.as_bytes())
    }
}
