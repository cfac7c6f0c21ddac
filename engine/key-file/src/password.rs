//! Asks for the password when it is first needed, and tries the encodings that tools give it.
//!
//! All derivations of a file share one budget of iterations, so many small parts cannot add up to hours. The password
//! and its encodings are wiped when they are dropped.

use super::problem::{Problem, Result};
use keyraft_core::text;
use zeroize::Zeroizing;

/// The work of all key derivations of a file, in iterations of PBKDF2. NSS, which asks for the most, has 1,800,000.
const ITERATIONS_MAX: u64 = 20_000_000;

type Ask<'a> = &'a mut dyn FnMut() -> Option<Zeroizing<Vec<u8>>>;

#[derive(Default, PartialEq, Eq)]
pub(super) struct Password {
    pub bytes: Zeroizing<Vec<u8>>,
    /// For the key derivation of PKCS#12: UTF-16 with a zero at its end.
    pub wide: Zeroizing<Vec<u8>>,
}

pub(super) struct Passwords<'a> {
    ask: Option<Ask<'a>>,
    /// The one that fitted last comes first.
    candidates: Vec<Password>,
    has_fitted: bool,
    iterations_left: u64,
}

impl<'a> Passwords<'a> {
    pub fn new(ask: Ask<'a>) -> Self {
        Self { ask: Some(ask), iterations_left: ITERATIONS_MAX, ..Self::none() }
    }

    /// Refuses everything that is encrypted, at once.
    pub fn none() -> Self {
        Self { ask: None, candidates: Vec::new(), has_fitted: false, iterations_left: 0 }
    }

    /// Tries the empty password before asking for one. Some tools encode it without the zero.
    pub fn allow_empty(&mut self) {
        self.add_encodings(b"");
        self.add(Password::default());
    }

    /// Calls `attempt` with each candidate until it returns a value. `iterations` is the work of one call.
    pub fn unlock<T>(
        &mut self,
        iterations: u64,
        attempt: impl Fn(&Password) -> Result<Option<T>>,
    ) -> Result<T> {
        self.iterations_left = self.iterations_left.checked_sub(iterations).ok_or(Problem::TooExpensive)?;
        for index in 0.. {
            if index == self.candidates.len()
                && let Some(ask) = self.ask.take()
            {
                self.add_readings(&ask().ok_or(Problem::NoPassword)?);
            }
            let Some(candidate) = self.candidates.get(index) else { break };
            if let Some(value) = attempt(candidate)? {
                self.has_fitted |= !candidate.bytes.is_empty();
                self.candidates.swap(0, index);
                return Ok(value);
            }
        }
        Err(if self.has_fitted { Problem::SecondPassword } else { Problem::WrongPassword })
    }

    /// What an editor adds to a password's file is a part of the password if `openssl -passout file:` has read it.
    fn add_readings(&mut self, given: &[u8]) {
        let text = text::decode_secret(given);
        let line = text.split(['\r', '\n']).next().unwrap_or_default();
        let raw_line = given.split(|byte| *byte == b'\n').next().unwrap_or_default();
        for reading in [line.as_bytes(), line.trim().as_bytes(), text.trim().as_bytes(), raw_line, given] {
            self.add_encodings(reading);
        }
        if line.is_empty() {
            self.allow_empty();
        }
    }

    /// OpenSSL before 1.1 took each byte for a character.
    fn add_encodings(&mut self, bytes: &[u8]) {
        let utf16 = str::from_utf8(bytes).ok().map(|text| text.encode_utf16().collect());
        let bytewise: Vec<u16> = bytes.iter().copied().map(u16::from).collect();
        for units in utf16.into_iter().chain([bytewise]).map(Zeroizing::new) {
            let wide: Vec<u8> = units.iter().chain(&[0]).flat_map(|unit| unit.to_be_bytes()).collect();
            self.add(Password { bytes: bytes.to_vec().into(), wide: wide.into() });
        }
    }

    fn add(&mut self, password: Password) {
        if !self.candidates.contains(&password) {
            self.candidates.push(password);
        }
    }
}
