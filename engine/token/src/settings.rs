//! What only some devices need configured.

use crate::device::dialect::DialectOverrides;
use keyraft_core::limits;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The settings of a token beyond its library and its PIN. Change the fields of the default.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TokenSettings {
    /// Passed to a library's C_Initialize in pReserved. It may contain a secret.
    pub initialize_args: Option<String>,
    /// The most sessions that stay open.
    pub sessions: usize,
    /// False if operations use the token objects themselves, and no second copy of a stored key stays in the token.
    pub session_copies: bool,
    /// True if several sessions may generate and store keys at once, while others use keys. Ignored for SoftHSM and the
    /// embedded token.
    pub concurrent_writes: bool,
    /// How long calls may take.
    pub timeouts: TokenTimeouts,
    /// The time between two health checks of a token that works.
    pub health_interval: Duration,
    /// What the probe does not decide.
    pub dialect: DialectOverrides,
}

/// How long the calls of a token may take before it counts as failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TokenTimeouts {
    /// One operation with a key.
    pub use_key: Duration,
    /// Importing or deleting one key.
    pub write: Duration,
    /// Generating one key.
    pub generate: Duration,
    /// Opening the token. A search of all its objects has at least as long.
    pub open: Duration,
}

impl TokenSettings {
    pub const INITIALIZE_ARGS_MAX_BYTES: usize = 4096;
    /// The range of `sessions`. With fewer, a health check would have to wait for a long task.
    pub const SESSIONS: RangeInclusive<usize> = 5..=64;
    pub const HEALTH_INTERVAL_MS: RangeInclusive<u32> = 200..=600_000;
    pub const TIMEOUT_MS: RangeInclusive<u32> = 500..=300_000;

    /// Checks the bounds.
    ///
    /// # Errors
    /// The name of the first setting that is out of bounds, and what it has to be.
    pub fn check(&self) -> Result<(), (&'static str, String)> {
        let (args, most) =
            (self.initialize_args.as_deref().unwrap_or_default(), Self::INITIALIZE_ARGS_MAX_BYTES);
        if args.len() > most || args.contains('\0') {
            return Err(("initialize_args", format!("at most {most} bytes without a null character")));
        }
        if !Self::SESSIONS.contains(&self.sessions) {
            return Err(("sessions", format!("{} to {}", Self::SESSIONS.start(), Self::SESSIONS.end())));
        }
        let TokenTimeouts { use_key, write, generate, open } = self.timeouts;
        let timeouts = [use_key, write, generate, open].map(|time| ("timeouts", time, Self::TIMEOUT_MS));
        let interval = ("health_interval", self.health_interval, Self::HEALTH_INTERVAL_MS);
        for (name, time, range) in timeouts.into_iter().chain([interval]) {
            if !u32::try_from(time.as_millis()).is_ok_and(|millis| range.contains(&millis)) {
                return Err((name, format!("{} to {} ms", range.start(), range.end())));
            }
        }
        match self.dialect.always.intersection(&self.dialect.never).next() {
            Some(both) => Err(("dialect", format!("\"{both}\" in only one of always and never"))),
            None => Ok(()),
        }
    }

    /// The sessions of worker threads, and those of callers with their own thread. One more owns the objects.
    pub(super) fn session_shares(&self) -> (usize, usize) {
        (self.sessions / 2, self.sessions.saturating_sub(1) / 2)
    }
}

impl Default for TokenSettings {
    fn default() -> Self {
        Self {
            initialize_args: None,
            sessions: 2 * limits::TOKEN_THREADS + 1,
            session_copies: true,
            concurrent_writes: false,
            timeouts: TokenTimeouts::default(),
            health_interval: limits::HEALTH_CHECK_INTERVAL,
            dialect: DialectOverrides::default(),
        }
    }
}

impl fmt::Debug for TokenSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenSettings")
            .field("initialize_args", &self.initialize_args.as_ref().map(|_| ..))
            .field("sessions", &self.sessions)
            .field("session_copies", &self.session_copies)
            .field("concurrent_writes", &self.concurrent_writes)
            .field("timeouts", &self.timeouts)
            .field("health_interval", &self.health_interval)
            .field("dialect", &self.dialect)
            .finish()
    }
}

impl TokenTimeouts {
    /// What a member allows the tokens of others, whose settings it does not know: never less than the defaults.
    #[must_use]
    pub fn for_others(self) -> Self {
        let default = Self::default();
        Self {
            use_key: self.use_key.max(default.use_key),
            write: self.write.max(default.write),
            generate: self.generate.max(default.generate),
            open: self.open.max(default.open),
        }
    }

    /// The time to generate an RSA key of more than 4,096 bits.
    pub fn generate_large(self) -> Duration {
        self.generate.max(limits::CALLER_WAITS_MAX)
    }

    /// The time for a change of the group: one token generates a key, then all import it.
    pub fn change(self) -> Duration {
        limits::OVERALL.max(self.generate + self.write)
    }

    /// The time after which a hanging call is not expected to return, so that only a new process helps.
    pub fn restart(self) -> Duration {
        let grace = limits::TOKEN_HANG_MAX.saturating_sub(limits::GENERATE_ATTEMPT);
        limits::TOKEN_HANG_MAX.max(self.generate.max(self.health_check()) + grace)
    }

    /// A health check uses two keys, and may have to wait for a write.
    pub(super) fn health_check(self) -> Duration {
        limits::HEALTH_CHECK_TIMEOUT.max(self.use_key * 5 / 2).max(self.write)
    }
}

impl Default for TokenTimeouts {
    fn default() -> Self {
        Self {
            use_key: limits::ATTEMPT,
            write: limits::IMPORT,
            generate: limits::GENERATE_ATTEMPT,
            open: limits::TOKEN_OPEN,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependent_waits_grow_with_the_timeouts_and_never_shrink() {
        let waits = |seconds: [u64; 4]| {
            let [use_key, write, generate, open] = seconds.map(Duration::from_secs);
            let own = TokenTimeouts { use_key, write, generate, open };
            [own.health_check(), own.change(), own.restart(), own.for_others().write]
                .map(|time| time.as_secs())
        };
        assert_eq!(waits([2, 5, 15, 120]), [5, 20, 20, 5]);
        assert_eq!(waits([1, 1, 1, 1]), [5, 20, 20, 5]);
        assert_eq!(waits([2, 30, 90, 120]), [30, 120, 95, 30]);
        assert_eq!(waits([20, 5, 15, 120]), [50, 20, 55, 5]);
    }

    #[test]
    fn all_configured_sessions_are_shared_out() {
        assert_eq!(TokenSettings::default().session_shares(), (4, 4));
        for sessions in TokenSettings::SESSIONS {
            let (threads, callers) = TokenSettings { sessions, ..TokenSettings::default() }.session_shares();
            assert!(threads >= 2 && callers >= 2 && threads + callers + 1 == sessions, "{sessions}");
        }
    }
}
