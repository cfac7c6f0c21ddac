//! The PIN of an embedded token for which the program has set none.
//!
//! It is random, and the file `token-pin` has it encrypted with the peers' secret. So a copy of the data directory is
//! useless without that secret. A PIN that was derived from the secret would need no file, but could not follow a change
//! of the secret in one atomic step.

use super::ensure::SetupError;
use super::options::random_secret;
use crate::Error;
use crate::error::fill_random;
use keyraft_client::atomic_file::{self, AtomicFileError};
use keyraft_client::domain::Envelope;
use keyraft_custody::admission::{Binding, JoinSecret};
use keyraft_engine::member::{DataDirError, MemberConfig, SetupAttempt, data_dir, setup_attempt};
use keyraft_storage::Storage;
use keyraft_token::ModuleSource;
use std::io::ErrorKind;
use zeroize::Zeroizing;

const FILE: &str = "token-pin";
const FILE_MAX_BYTES: usize = 1024;

/// Returns the PIN. A file that only the previous secret opens stays as it is. Blocks.
pub(super) fn load_or_create(
    config: &MemberConfig,
    secret: &JoinSecret,
    previous: impl FnOnce() -> Result<Option<JoinSecret>, Error>,
) -> Result<Zeroizing<String>, Error> {
    let _lock = Storage::lock(&config.dir).map_err(SetupError::from)?;
    let stored = read(config)?;
    let open = |secret: &JoinSecret| decrypt(stored.as_ref(), secret);
    if let Some(pin) = open(secret) {
        return Ok(pin);
    }
    match previous()?.as_ref().and_then(open) {
        Some(pin) => Ok(pin),
        None if discard_unused_token(config).map_err(SetupError::from)? => {
            let pin = Zeroizing::new(random_secret()?);
            write(config, secret, &pin).map(|()| pin)
        }
        None => {
            let why = match stored {
                Some(_) => {
                    "was written with another secret. Correct the secret, or name the earlier one with \
                     Peers::previous_secret"
                }
                None => {
                    "has no file 'token-pin'. Give the member the MemberOptions::token_pin with which it was created, \
                     or restore that file"
                }
            };
            Err(Error::Refused(format!("the data directory {} {why}", config.dir.display())))
        }
    }
}

/// Encrypts the PIN of a running member with `secret`, if it came with the previous one. Blocks.
pub(super) fn follow_secret(config: &MemberConfig, secret: &JoinSecret) -> Result<(), Error> {
    match (decrypt(read(config)?.as_ref(), secret), &config.token.pin) {
        (None, Some(pin)) => write(config, secret, pin.expose()),
        _ => Ok(()),
    }
}

fn decrypt(stored: Option<&Envelope>, secret: &JoinSecret) -> Option<Zeroizing<String>> {
    secret.open(Binding::TokenPin, stored?).ok()
}

fn read(config: &MemberConfig) -> Result<Option<Envelope>, Error> {
    atomic_file::read(&config.dir.join(FILE), FILE_MAX_BYTES).map_err(file_error)
}

fn write(config: &MemberConfig, secret: &JoinSecret, pin: &str) -> Result<(), Error> {
    let mut nonce = [0; 12];
    fill_random(&mut nonce)?;
    let sealed = secret.seal(Binding::TokenPin, &pin, nonce);
    let sealed = sealed.map_err(|error| Error::Member(format!("encrypting the token's PIN: {error}")))?;
    atomic_file::write(&config.dir.join(FILE), &sealed, FILE_MAX_BYTES).map_err(file_error)
}

fn file_error(error: AtomicFileError) -> Error {
    SetupError::from(DataDirError::from(error)).into()
}

/// A first start with a mistyped secret leaves a token on which no member has run, and which would refuse the corrected
/// one. False, without a change, if the directory has or had a member.
fn discard_unused_token(config: &MemberConfig) -> Result<bool, DataDirError> {
    let (dir, ModuleSource::Embedded { dir: token }) = (&config.dir, &config.token.source) else {
        return Ok(false);
    };
    if data_dir::check_vacant(dir).is_err() || data_dir::removed::exists(dir)? {
        return Ok(false);
    }
    let is_of_new_token = |attempt: &SetupAttempt| !attempt.recovered_member && attempt.new_token.is_some();
    let Some(attempt) = setup_attempt::load(dir)?.filter(is_of_new_token) else { return Ok(!token.exists()) };
    // The group would take the new token for the old one if it came with the same TLS key.
    setup_attempt::save(dir, &SetupAttempt { tls_key: None, ..attempt })?;
    match std::fs::remove_dir_all(token) {
        Err(source) if source.kind() != ErrorKind::NotFound => {
            Err(DataDirError::Io { path: token.clone(), source })
        }
        _ => Ok(true),
    }
}
