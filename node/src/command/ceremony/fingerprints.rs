//! The operator's confirmation of the transport keys that receive a secret.

use crate::exit::{CommandError, Result};
use crate::output::receiver_name;
use keyraft_core::domain::Receiver;
use keyraft_core::text::without_blanks;
use std::io::{self, IsTerminal};

/// 128 bits. For fewer, the holder of a host could search for a key of their own that matches.
const DIGITS_MIN: usize = 32;

/// How often one fingerprint is asked for.
const TRIES_MAX: usize = 3;

const WHERE: &str = "take each fingerprint from 'keyraft ceremony show' on that member's own machine";

/// An error unless every receiver's fingerprint is in `given` or is typed, and each of `given` is a receiver's.
pub(crate) fn confirm(receivers: &[Receiver], given: &[String]) -> Result<()> {
    let given = given.iter().map(|text| parse(text)).collect::<Result<Vec<_>, _>>()?;
    if let Some(other) =
        given.iter().find(|digits| !receivers.iter().any(|receiver| matches(receiver, digits)))
    {
        return Err(mismatch(&format!("no receiver has the fingerprint {other}")));
    }
    let missing: Vec<_> =
        receivers.iter().filter(|receiver| !given.iter().any(|digits| matches(receiver, digits))).collect();
    if missing.is_empty() || (io::stdin().is_terminal() && io::stderr().is_terminal()) {
        return missing.into_iter().try_for_each(ask);
    }
    Err(unconfirmed(&missing))
}

fn ask(receiver: &Receiver) -> Result<()> {
    let name = receiver_name(receiver);
    for _ in 0..TRIES_MAX {
        eprint!("Type the fingerprint that 'keyraft ceremony show' prints on the machine of {name}: ");
        let line = io::stdin().lines().next().and_then(Result::ok).ok_or_else(|| unconfirmed(&[receiver]))?;
        match parse(&line) {
            Ok(digits) if matches(receiver, &digits) => return Ok(()),
            Ok(_) => eprintln!("the request has another one"),
            Err(problem) => eprintln!("{}", problem.message),
        }
    }
    Err(mismatch(&format!("the fingerprint of {name} is not confirmed")))
}

/// The digits of a fingerprint as people and tools write it.
fn parse(text: &str) -> Result<String> {
    let text = without_blanks(text).to_ascii_lowercase().replace([':', '-', '='], "");
    let digits =
        ["sha256", "0x"].iter().fold(text.as_str(), |rest, prefix| rest.strip_prefix(prefix).unwrap_or(rest));
    if (DIGITS_MIN..=64).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(digits.into());
    }
    let what = format!(
        "a fingerprint has 64 hexadecimal digits, of which at least the first {DIGITS_MIN} are needed"
    );
    Err(CommandError::usage(what, WHERE))
}

fn matches(receiver: &Receiver, digits: &str) -> bool {
    receiver.fingerprint().to_string().starts_with(digits)
}

fn unconfirmed(receivers: &[&Receiver]) -> CommandError {
    let names = receivers.iter().copied().map(receiver_name).collect::<Vec<_>>().join(", ");
    let what = format!("the fingerprint of {names} is not confirmed. Nothing was handed on");
    CommandError::refused(what, format!("{WHERE}, and add --confirm FINGERPRINT"))
}

fn mismatch(what: &str) -> CommandError {
    let help = "unless it was mistyped, the request is outdated or forged: run 'keyraft ceremony cancel', \
                and find out which";
    CommandError::refused(format!("{what}. Nothing was handed on"), help)
}
