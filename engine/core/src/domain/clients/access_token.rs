//! Access tokens: the logins that expire, with which clients use the HTTP port.
//!
//! A token is a random text. The process that makes it sends only its SHA-256, so neither the log, nor a backup, nor
//! another member ever has a token that could be used.

use crate::clock::UnixMillis;
use crate::domain::{ApplicationName, Fingerprint, JwtBinding, KeyIssuer, LogIndex, Name, NewClient};
use crate::duration::format_seconds;
use crate::limits;
use data_encoding::HEXLOWER;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::str::FromStr;
use zeroize::Zeroizing;

/// Lets people and secret scanners recognize a token.
const PREFIX: &str = "krt_";
const RANDOM_BYTES: usize = 32;
/// The lifetime of a token unless an operator sets one, seconds.
const LIFE_DEFAULT_SECONDS: u32 = 3600;
/// Renewals end this long after the login unless an operator says otherwise, seconds.
const MAX_LIFE_DEFAULT_SECONDS: u32 = 86_400;

/// A token in clear. It is never printed by accident, and is wiped on drop.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenText(Zeroizing<String>);

impl TokenText {
    /// A new token.
    ///
    /// # Errors
    /// The system has no random bytes.
    pub fn generate() -> Result<Self, getrandom::Error> {
        let mut random = Zeroizing::new([0; RANDOM_BYTES]);
        getrandom::fill(&mut *random)?;
        let mut text = Zeroizing::new(String::with_capacity(PREFIX.len() + 2 * RANDOM_BYTES));
        text.push_str(PREFIX);
        HEXLOWER.encode_append(&*random, &mut text);
        Ok(Self(text))
    }

    pub fn expose(&self) -> &str {
        &self.0
    }

    pub fn hash(&self) -> Fingerprint {
        Fingerprint::of(self.0.as_bytes())
    }

    /// The hash of what a caller presents. None if that cannot be a token.
    pub fn hash_of(text: &str) -> Option<Fingerprint> {
        let is_token = text.strip_prefix(PREFIX).is_some_and(|random| random.len() == 2 * RANDOM_BYTES);
        is_token.then(|| Fingerprint::of(text.as_bytes()))
    }
}

impl std::fmt::Debug for TokenText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TokenText({})", Accessor::of(self.hash()))
    }
}

/// The public name of a token: the beginning of its hash. With the whole hash, an operator could give somebody else's
/// revoked token to a client of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{:016x}", u64::from_be_bytes(*_0))]
pub struct Accessor(pub [u8; 8]);

impl Accessor {
    pub fn of(hash: Fingerprint) -> Self {
        Self(std::array::from_fn(|at| hash.0[at]))
    }
}

impl FromStr for Accessor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = HEXLOWER.decode(text.as_bytes()).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or("an accessor has 16 hexadecimal digits: see 'keyraft client list-tokens'")
    }
}

/// How long a token lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{}, renewable up to {}", format_seconds((*seconds).into()), format_seconds((*max_seconds).into()))]
pub struct TokenLife {
    /// From its creation, and from a renewal that names no time.
    pub seconds: u32,
    /// From its creation, however often it is renewed.
    pub max_seconds: u32,
}

impl TokenLife {
    /// A default never contradicts the value that is given.
    pub fn new(seconds: Option<u32>, max_seconds: Option<u32>) -> Self {
        let seconds = seconds.unwrap_or(LIFE_DEFAULT_SECONDS.min(max_seconds.unwrap_or(u32::MAX)));
        Self { seconds, max_seconds: max_seconds.unwrap_or(MAX_LIFE_DEFAULT_SECONDS.max(seconds)) }
    }

    /// # Errors
    /// What is out of range.
    pub fn check(self) -> Result<(), String> {
        let max = limits::ACCESS_TOKEN_LIFE_MAX_SECONDS;
        if self.seconds == 0 || self.seconds.max(self.max_seconds) > max {
            return Err(format!("an access token lasts between 1s and {}", format_seconds(max.into())));
        }
        if self.seconds > self.max_seconds {
            return Err("the ttl of an access token is longer than its maximum ttl".into());
        }
        Ok(())
    }
}

impl Default for TokenLife {
    fn default() -> Self {
        Self::new(None, None)
    }
}

/// Where a token comes from. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum TokenOrigin {
    /// An operator has issued it.
    #[display("{}", _0.who)]
    Operator(KeyIssuer),
    /// A login with this TLS key.
    #[display("certificate {_0}")]
    Certificate(Fingerprint),
    /// A login with a JWT.
    #[display("role {role}, subject {subject}")]
    Jwt {
        role: Name,
        /// The entry that has made the role's binding.
        bound: LogIndex,
        subject: String,
    },
}

/// What a group knows about a token, and shows to operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessToken {
    pub accessor: Accessor,
    pub client: ApplicationName,
    pub origin: TokenOrigin,
    pub life: TokenLife,
    pub issued: UnixMillis,
    pub expires: UnixMillis,
}

impl AccessToken {
    pub fn new(
        hash: Fingerprint,
        client: ApplicationName,
        origin: TokenOrigin,
        life: TokenLife,
        now: UnixMillis,
    ) -> Self {
        let expires = after(now, life.seconds.into());
        Self { accessor: Accessor::of(hash), client, origin, life, issued: now, expires }
    }

    /// No renewal goes beyond this.
    pub fn latest_expiry(&self) -> UnixMillis {
        after(self.issued, self.life.max_seconds.into())
    }

    /// False after its expiry, and if a clock that was far ahead has made it.
    pub fn is_current(&self, now: UnixMillis) -> bool {
        now < self.expires && self.issued.age(now).is_some()
    }

    /// Its expiry after a renewal. That never shortens it, so the order of renewals at different members is irrelevant.
    pub fn renewed_expiry(&self, increment_seconds: Option<u64>, now: UnixMillis) -> UnixMillis {
        let seconds = increment_seconds.filter(|seconds| *seconds > 0).unwrap_or(self.life.seconds.into());
        after(now, seconds).min(self.latest_expiry()).max(self.expires)
    }
}

/// A token that a member has found valid.
#[derive(Clone, Debug)]
pub struct ValidToken {
    pub token: AccessToken,
    /// The group's time at that moment.
    pub now: UnixMillis,
}

impl ValidToken {
    /// The seconds until it expires, rounded up, because clients take 0 for a token without an end.
    pub fn seconds_left(&self) -> u64 {
        self.token.expires.0.saturating_sub(self.now.0).div_ceil(1000)
    }
}

/// What a caller logs in with.
#[derive(Clone, Copy)]
pub enum LoginProof<'a> {
    Jwt {
        role: &'a str,
        jwt: &'a str,
    },
    /// The client certificate of its connection.
    Certificate,
}

fn after(time: UnixMillis, seconds: u64) -> UnixMillis {
    UnixMillis(time.0.saturating_add(seconds.saturating_mul(1000)))
}

/// A change that a member makes for the holder of a token, or by itself. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum TokenChange {
    #[display("Add {}", token.accessor)]
    Add {
        hash: Fingerprint,
        token: Box<AccessToken>,
        /// Which of its client's tokens it belongs to. They all end together.
        generation: LogIndex,
    },
    /// Lets a token of this client last until then.
    #[display("Renew {_1}")]
    Renew(ApplicationName, Accessor, UnixMillis),
    #[display("Revoke {_1}")]
    Revoke(ApplicationName, Accessor),
    /// Forgets the tokens that still have these expiries.
    #[display("Drop {}", _0.len())]
    Drop(Vec<(Accessor, UnixMillis)>),
}

/// An operator's change to how a client logs in over HTTP. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HttpLoginChange {
    /// Adds a client that has no TLS key.
    AddClient(NewClient),
    /// Revokes one of its tokens, or with None all.
    RevokeTokens(Option<Accessor>),
    /// Lets the holders of matching JWTs log in under this role. The tokens of another binding of the role end.
    Bind(Name, Box<JwtBinding>),
    /// Removes the binding of a role, with its tokens.
    Unbind(Name),
}

impl HttpLoginChange {
    /// The command that makes it, for logs and audit records.
    pub fn label(&self) -> &'static str {
        match self {
            Self::AddClient(_) => "client add",
            Self::RevokeTokens(_) => "client revoke-token",
            Self::Bind(..) => "client bind-jwt",
            Self::Unbind(_) => "client unbind-jwt",
        }
    }
}

impl Fingerprint {
    /// What is listed for a client without a TLS key. Nobody can make a key whose hash begins with so many zeros.
    pub fn placeholder(client: &ApplicationName) -> Self {
        let mut bytes = Self::of(client.to_string().as_bytes()).0;
        bytes[..20].fill(0);
        Self(bytes)
    }

    /// True for a [`Fingerprint::placeholder`].
    pub fn is_placeholder(self) -> bool {
        self.0[..20] == [0; 20]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_recognizable_and_shows_only_its_accessor() {
        let token = TokenText::generate().expect("has random bytes");
        assert_eq!(TokenText::hash_of(token.expose()), Some(token.hash()));
        assert_ne!(TokenText::generate().expect("has random bytes"), token);
        assert_eq!(["", "hvs.1234", &token.expose()[1..]].map(TokenText::hash_of), [None; 3]);
        let accessor = Accessor::of(token.hash());
        assert_eq!(format!("{token:?}"), format!("TokenText({accessor})"));
        assert_eq!(token.hash().to_string()[..16].parse(), Ok(accessor));
    }

    #[test]
    fn defaults_of_a_lifetime_follow_what_is_given() {
        for (given, expected) in [
            ((None, None), "1h, renewable up to 1d"),
            ((Some(604_800), None), "7d, renewable up to 7d"),
            ((None, Some(60)), "1m, renewable up to 1m"),
        ] {
            let life = TokenLife::new(given.0, given.1);
            assert_eq!((life.to_string().as_str(), life.check()), (expected, Ok(())));
        }
        for (seconds, max) in [(Some(0), None), (Some(61), Some(60)), (Some(367 * 86_400), None)] {
            assert!(TokenLife::new(seconds, max).check().is_err(), "{seconds:?} {max:?}");
        }
    }

    #[test]
    fn renewal_is_capped_and_a_token_from_the_future_is_not_current() {
        let (hash, hour) = (Fingerprint([1; 32]), |hours: u64| UnixMillis(hours * 3_600_000));
        let (client, origin) = ("web".parse().expect("is a name"), TokenOrigin::Certificate(hash));
        let token = AccessToken::new(hash, client, origin, TokenLife::new(Some(7200), None), hour(100));
        assert_eq!([99, 100, 101, 102].map(|now| token.is_current(hour(now))), [false, true, true, false]);
        let renewed = [None, Some(0), Some(1), Some(u64::MAX)].map(|by| token.renewed_expiry(by, hour(101)));
        assert_eq!(renewed, [103, 103, 102, 124].map(hour));
    }
}
