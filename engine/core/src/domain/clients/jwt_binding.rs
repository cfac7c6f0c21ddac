//! JWT bindings: which JWTs log in as a client.

use crate::domain::{ApplicationName, Fingerprint, KeyIssuer, LogIndex, TokenLife, listed};
use crate::{codec, escape, limits};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The parts that precede the wildcard of a subject. With fewer, as in `repo:*` and `system:serviceaccount:*`, it would
/// match the workloads of strangers.
const WILDCARD_PARTS_MIN: usize = 3;

/// What a JWT needs in order to log in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JwtBinding {
    /// Its claim `iss`.
    pub issuer: String,
    /// One of the values of its claim `aud`.
    pub audience: String,
    /// Its claim `sub`, or the beginning of that if this ends in `:*`.
    pub subject: String,
    /// Further claims, by their names or by JSON pointers such as `/kubernetes.io/namespace`.
    pub claims: BTreeMap<String, String>,
    pub keys: IssuerKeys,
    /// The lifetime of the access tokens that it gives.
    pub life: TokenLife,
}

/// The public keys of an issuer. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IssuerKeys {
    /// The text of a JWKS, or of public keys in PEM.
    Given(String),
    /// Each member fetches them.
    Fetched(KeyAddress),
}

/// Where members fetch an issuer's keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyAddress {
    pub url: String,
    /// True if the URL is that of an OpenID Connect issuer or of its discovery document, which names the JWKS.
    pub is_discovery: bool,
    /// The CAs (PEM) that are trusted in place of those of the member's machine.
    pub authority: Option<String>,
}

/// A binding as its group has recorded it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundRole {
    pub client: ApplicationName,
    pub binding: JwtBinding,
    /// The entry that has made it.
    pub bound: LogIndex,
    pub bound_by: Option<KeyIssuer>,
    /// True from a restore until its client is resumed.
    pub is_suspended: bool,
}

impl JwtBinding {
    /// Checks all but the content of its keys, which only members can read.
    ///
    /// # Errors
    /// What is wrong, and what helps.
    pub fn check(&self) -> Result<(), String> {
        let stem = self.subject_prefix().unwrap_or(&self.subject);
        let named = [("the issuer", &*self.issuer), ("the audience", &*self.audience), ("the subject", stem)];
        let claims =
            self.claims.iter().flat_map(|(name, value)| [("a claim", &**name), ("a claim", &**value)]);
        for (what, text) in named.into_iter().chain(claims) {
            if text.is_empty() || text.len() > limits::TEXT_MAX_BYTES || text.chars().any(escape::is_needed) {
                return Err(format!(
                    "{what} of a JWT binding has 1 to {} bytes without control characters",
                    limits::TEXT_MAX_BYTES
                ));
            }
            if text.contains('*') {
                return Err(format!(
                    "{what} of a JWT binding cannot contain '*'. Only a subject may end in ':*', after at least \
                     {WILDCARD_PARTS_MIN} parts, as in 'repo:org/name:*'"
                ));
            }
        }
        if !codec::encoded_len(self).is_ok_and(|bytes| bytes <= limits::JWT_BINDING_MAX_BYTES) {
            return Err(format!(
                "a JWT binding has at most {} bytes with its keys and its CA: give fewer keys, or let members fetch them",
                limits::JWT_BINDING_MAX_BYTES
            ));
        }
        self.keys.check().and(self.life.check())
    }

    /// True if a JWT may have this subject.
    pub fn accepts_subject(&self, subject: &str) -> bool {
        self.subject_prefix().map_or(subject == self.subject, |prefix| subject.starts_with(prefix))
    }

    fn subject_prefix(&self) -> Option<&str> {
        let parts = |prefix: &str| prefix.split([':', '/']).filter(|part| !part.is_empty()).count();
        self.subject.strip_suffix('*').filter(|it| it.ends_with(':') && parts(it) >= WILDCARD_PARTS_MIN)
    }
}

impl IssuerKeys {
    /// From what an operator gives. Files that differ only in their line ends and indentation give the same binding.
    ///
    /// # Errors
    /// It is not exactly one source of keys.
    pub fn of(
        keys: Option<String>,
        jwks_url: Option<String>,
        discovery_url: Option<String>,
        authority: Option<String>,
    ) -> Result<Self, String> {
        let normal = |text: String| Vec::from_iter(text.trim().lines().map(str::trim)).join("\n");
        match (keys, jwks_url, discovery_url, authority.map(normal)) {
            (Some(text), None, None, None) => Ok(Self::Given(normal(text))),
            (None, Some(url), None, authority) => Ok(Self::Fetched(KeyAddress { url, is_discovery: false, authority })),
            (None, None, Some(url), authority) => Ok(Self::Fetched(KeyAddress { url, is_discovery: true, authority })),
            _ => Err("a JWT binding needs one of keys, jwks_url and discovery_url, and has a ca only with an address".into()),
        }
    }

    fn check(&self) -> Result<(), String> {
        let text = match self {
            Self::Given(text) => text.as_str(),
            Self::Fetched(KeyAddress { url, authority, .. }) => {
                let is_plain = |rest: &str| rest.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'@');
                if !url.strip_prefix("https://").is_some_and(|rest| !rest.is_empty() && is_plain(rest)) {
                    return Err(
                        "the address of an issuer's keys begins with https://, and has no password".into()
                    );
                }
                authority.as_deref().unwrap_or_default()
            }
        };
        // The binding is stored and shown in clear. A JWK has its secret in "d" or "k".
        if ["PRIVATE KEY", "\"d\"", "\"k\""].iter().any(|mark| text.contains(mark)) {
            return Err("a JWT binding cannot contain a private or secret key: give only public keys".into());
        }
        Ok(())
    }
}

impl fmt::Display for IssuerKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digest = |text: &String| Fingerprint::of(text.as_bytes());
        match self {
            Self::Given(text) => write!(f, "given with the SHA-256 {}", digest(text)),
            Self::Fetched(KeyAddress { url, is_discovery, authority }) => {
                write!(f, "{} {url}", if *is_discovery { "discovered at" } else { "from" })?;
                authority
                    .iter()
                    .try_for_each(|text| write!(f, " under the CA with the SHA-256 {}", digest(text)))
            }
        }
    }
}

/// All of it, for approvers.
impl fmt::Display for JwtBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { issuer, audience, subject, claims, keys, life } = self;
        let named = [("issuer", issuer), ("audience", audience), ("subject", subject)];
        let named = named.into_iter().map(|(name, value)| format!("{name} {value:?}"));
        let claims = claims.iter().map(|(name, value)| format!("claim {name:?} {value:?}"));
        write!(f, "{}, keys {keys}, tokens for {life}", listed(named.chain(claims)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_subject(subject: &str) -> JwtBinding {
        JwtBinding {
            issuer: "https://ci".into(),
            audience: "keyraft".into(),
            subject: subject.into(),
            claims: BTreeMap::new(),
            keys: IssuerKeys::Given("{}".into()),
            life: TokenLife::default(),
        }
    }

    #[test]
    fn wildcard_cannot_match_strangers() {
        let too_wide =
            ["", "*", ":*", "::::*", "repo:*", "repo:org/*", "repo:org/name*", "system:serviceaccount:*"];
        for subject in too_wide.into_iter().chain(["repo:*/name:ref:*"]) {
            assert!(with_subject(subject).check().is_err(), "{subject}");
        }
        let subjects = ["repo:org/name:ref:main", "repo:org/name", "repo:org/name-2:ref:main"];
        for (bound, expected) in
            [("repo:org/name:*", [true, false, false]), ("repo:org/name", [false, true, false])]
        {
            let binding = with_subject(bound);
            assert_eq!((binding.check(), subjects.map(|it| binding.accepts_subject(it))), (Ok(()), expected));
        }
    }

    #[test]
    fn binding_has_an_audience_a_safe_address_and_no_secret() {
        let valid = with_subject("web");
        assert!(JwtBinding { audience: String::new(), ..valid.clone() }.check().is_err());
        let fetched = |url: &str| {
            IssuerKeys::Fetched(KeyAddress { url: url.into(), is_discovery: false, authority: None })
        };
        let given = [r#"{"keys":[{"d":"AA"}]}"#, "-----BEGIN PRIVATE KEY-----", &"x".repeat(20_000)];
        let given = given.map(|text| IssuerKeys::Given(text.into()));
        for keys in ["http://ci", "https://", "https://a:b@ci"].map(fetched).into_iter().chain(given) {
            assert!(JwtBinding { keys: keys.clone(), ..valid.clone() }.check().is_err(), "{keys}");
        }
        assert_eq!(JwtBinding { keys: fetched("https://ci/keys"), ..valid }.check(), Ok(()));
    }
}
