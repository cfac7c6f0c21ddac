//! The operator's confirmation of the public keys that receive a secret.

use crate::cli::global::typed_line;
use crate::exit::{CommandError, Result};
use crate::output::receiver_name;
use keyraft_core::domain::{Fingerprint, Receiver};
use keyraft_core::text::without_blanks;
use std::io::{self, IsTerminal};

/// 128 bits. For fewer, the holder of a host could search for a key of their own that matches.
const DIGITS_MIN: usize = 32;

/// How often one fingerprint is asked for.
const TRIES_MAX: usize = 3;

const WHERE: &str = "take each fingerprint from 'keyraft ceremony show' on that member's own machine";

/// The digits of a fingerprint as people and tools write it, or enough of them.
#[derive(Clone, Debug, derive_more::Display)]
pub struct FingerprintPrefix(String);

impl std::str::FromStr for FingerprintPrefix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = without_blanks(text).to_ascii_lowercase().replace([':', '-', '='], "");
        let digits = ["sha256", "0x"]
            .iter()
            .fold(text.as_str(), |rest, prefix| rest.strip_prefix(prefix).unwrap_or(rest));
        if (DIGITS_MIN..=64).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(Self(digits.into()));
        }
        Err(format!(
            "a fingerprint has 64 hexadecimal digits, of which at least the first {DIGITS_MIN} are needed"
        ))
    }
}

impl FingerprintPrefix {
    pub(crate) fn is_of(&self, public_key: &[u8]) -> bool {
        Fingerprint::of(public_key).to_string().starts_with(&self.0)
    }
}

/// A public key in a request.
pub(crate) struct NamedKey<'a> {
    pub key: &'a [u8],
    name: String,
    /// Completes "Type the fingerprint".
    question: String,
    source: &'static str,
}

impl<'a> NamedKey<'a> {
    pub fn of_receiver(receiver: &'a Receiver) -> Self {
        let name = receiver_name(receiver);
        let question = format!("that 'keyraft ceremony show' prints on the machine of {name}");
        Self { key: &receiver.transport_key, name, question, source: WHERE }
    }

    pub fn of_recovery_key(key: &'a [u8]) -> Self {
        let name = format!("the recovery key {:.8}...", Fingerprint::of(key).to_string());
        let source = "that key would get all locked keys: take its fingerprint from its holder";
        Self { key, question: format!("of {name}, as its holder has noted it"), name, source }
    }
}

/// Reads the values of `--confirm`, each of which must be of one of these keys.
pub(crate) fn read(given: &[String], keys: &[NamedKey<'_>]) -> Result<Vec<FingerprintPrefix>> {
    let given =
        given.iter().map(|text| text.parse().map_err(|what: String| CommandError::usage(what, WHERE)));
    let given: Vec<FingerprintPrefix> = given.collect::<Result<_>>()?;
    match given.iter().find(|digits| !keys.iter().any(|named| digits.is_of(named.key))) {
        Some(other) => Err(mismatch(&format!("no receiver has the fingerprint {other}"))),
        None => Ok(given),
    }
}

/// An error unless the fingerprint of every key is in `given`, or is typed.
pub(crate) fn confirm<'a>(
    keys: impl Iterator<Item = &'a NamedKey<'a>>,
    given: &[FingerprintPrefix],
) -> Result<()> {
    let missing = Vec::from_iter(keys.filter(|named| !given.iter().any(|digits| digits.is_of(named.key))));
    if missing.is_empty() || (io::stdin().is_terminal() && io::stderr().is_terminal()) {
        return missing.into_iter().try_for_each(ask);
    }
    Err(unconfirmed(&missing))
}

fn ask(named: &NamedKey<'_>) -> Result<()> {
    for _ in 0..TRIES_MAX {
        eprint!("Type the fingerprint {}: ", named.question);
        let line = typed_line().ok().filter(|line| !line.is_empty()).ok_or_else(|| unconfirmed(&[named]))?;
        match line.trim_end_matches(['\r', '\n']).parse::<FingerprintPrefix>() {
            Ok(digits) if digits.is_of(named.key) => return Ok(()),
            Ok(_) => eprintln!("the request has another one"),
            Err(problem) => eprintln!("{problem}"),
        }
    }
    Err(mismatch(&format!("the fingerprint of {} is not confirmed", named.name)))
}

fn unconfirmed(keys: &[&NamedKey<'_>]) -> CommandError {
    let names = Vec::from_iter(keys.iter().map(|named| named.name.as_str())).join(", ");
    let what = format!("the fingerprint of {names} is not confirmed. Nothing was handed on");
    CommandError::refused(what, format!("{}, and add --confirm FINGERPRINT", keys[0].source))
}

fn mismatch(what: &str) -> CommandError {
    let help = "unless it was mistyped, the request is outdated or forged: run 'keyraft ceremony cancel', \
                and find out which";
    CommandError::refused(format!("{what}. Nothing was handed on"), help)
}
