//! A recovery key in a token. Errors never quote its URI, into which somebody may have written a PIN.

use crate::config::pin_source;
use crate::exit::{CommandError, Exit};
use crate::secret::{self, SecretPurpose, SecretSource};
use keyraft_token::{KeyUri, Pin, PinKeyError, RecoveryKey, TokenError};
use std::path::Path;
use zeroize::Zeroizing;

/// Has the token's PIN, if the URI has no pin-source.
const PIN_VARIABLE: &str = "KEYRAFT_RECOVERY_PIN";

/// A key that a PKCS#11 URI names.
pub(crate) struct KeyInToken {
    /// The URI as it was given.
    pub text: String,
    pub pin: Option<Zeroizing<String>>,
    uri: KeyUri,
}

impl KeyInToken {
    /// None if the argument is the name of a file.
    pub fn parse(argument: &Path) -> Result<Option<Self>, CommandError> {
        let is_uri = |text: &&str| {
            text.split_once(':').is_some_and(|(scheme, _)| scheme.trim().eq_ignore_ascii_case("pkcs11"))
        };
        let Some(text) = argument.to_str().filter(is_uri) else { return Ok(None) };
        if text.to_ascii_lowercase().contains("pin-value=") {
            return Err(invalid("has a pin-value, which all users of this machine can see: use pin-source"));
        }
        // Both halves of a pair name the same recovery key.
        let uri = KeyUri::parse(&text.replace("type=public", "type=private")).map_err(|why| invalid(&why))?;
        Ok(Some(Self { text: text.into(), pin: None, uri }))
    }

    /// Reads the PIN from pin-source, the environment or the terminal, unless the token needs none.
    pub fn read_pin(&mut self) -> Result<(), CommandError> {
        let source = match &self.uri.pin_source {
            Some(text) => pin_source(Path::new(""), text).ok_or_else(|| {
                invalid("has a pin-source that is not file:PATH, env:NAME or credential:NAME")
            })?,
            None if std::env::var_os(PIN_VARIABLE).is_some_and(|pin| !pin.is_empty()) => {
                SecretSource::Environment(PIN_VARIABLE.into())
            }
            None => {
                self.pin =
                    RecoveryKey::needs_pin(&self.uri).map_err(token_error)?.then(ask_pin).transpose()?;
                return Ok(());
            }
        };
        self.pin = Some(source.read(SecretPurpose::RecoveryKeyPin)?);
        Ok(())
    }

    /// Logs in, and finds the key.
    pub fn open(&self) -> Result<RecoveryKey, CommandError> {
        let pin = self.pin.as_ref().map(|pin| Pin::new(pin.to_string()));
        RecoveryKey::in_token(&self.uri, pin.as_ref()).map_err(token_error)
    }

    /// The public key, for a new group.
    pub fn public(mut self) -> Result<Vec<u8>, CommandError> {
        self.read_pin()?;
        let key = self.open()?.public().to_vec();
        keyraft_token::check_recovery_key(&key).map_err(|why| {
            CommandError::usage(format!("--recovery-key: {why}"), "use an RSA key of 3072 bits")
        })?;
        eprintln!("note: the token with the recovery key gives all keys: take it away from this machine");
        Ok(key)
    }
}

fn ask_pin() -> Result<Zeroizing<String>, CommandError> {
    let line = secret::ask_hidden("the PIN of the recovery key's token")?.unwrap_or_default();
    // An empty PIN would use up one of the token's tries.
    let pin = str::from_utf8(&line).ok().and_then(|text| text.lines().next()).filter(|pin| !pin.is_empty());
    pin.map(|pin| pin.to_string().into()).ok_or_else(|| {
        let help =
            format!("type it at a terminal, add &pin-source=file:PATH to the URI, or set {PIN_VARIABLE}");
        CommandError::usage("--recovery-key: its token needs a PIN", help)
    })
}

fn invalid(why: &str) -> CommandError {
    let help = "write it in quotes, like 'pkcs11:token=vault;object=recovery?module-path=/usr/lib/device.so'";
    CommandError::usage(format!("--recovery-key: the URI {why}"), help)
}

fn token_error(error: PinKeyError) -> CommandError {
    let (what, help) = match error {
        PinKeyError::Token(TokenError::WrongPin) => (
            "its token refuses the PIN".into(),
            "check the PIN before you try again, because the token may lock it",
        ),
        other => (other.to_string(), "check the device and the URI"),
    };
    CommandError::new(Exit::Token, format!("--recovery-key: {what}"), help)
}
