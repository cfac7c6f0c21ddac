//! Fetches the keys of issuers from the addresses that operators have named. Nothing in a JWT chooses an address.
//!
//! Every member fetches by itself and in advance, so that it has the keys when the issuer or the other members fail.

use super::AccessTokens;
use super::jwt::{self, IssuerKey, Jwt, SignedJwt};
use crate::timer::next_tick;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use keyraft_core::clock::BootTime;
use keyraft_core::domain::{IssuerKeys, KeyAddress};
use keyraft_core::escape;
use keyraft_core::events::Event;
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// Keys are fetched again after this time, so a withdrawn one ends then.
const KEYS_FRESH: Duration = Duration::from_secs(300);
/// While that fails, they are used up to this age.
const KEYS_AGE_MAX: Duration = Duration::from_secs(3600);
/// The pause after a fetch in advance has failed.
const REFRESH_PAUSE: Duration = Duration::from_secs(60);
/// JWTs that no known key has signed cause one fetch in this time.
const REFETCH_PAUSE: Duration = Duration::from_secs(10);
/// How often a member looks for addresses that are new or due.
const REFRESH_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// For the discovery document and the keys together.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The length of either document.
const DOCUMENT_MAX_BYTES: usize = 256 * 1024;
/// Addresses that are refreshed at the same time.
const FETCHES_MAX: usize = 8;
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// Makes HTTPS requests. The program supplies it, so that the library links no HTTP.
pub trait KeyFetcher: Send + Sync {
    /// The body of a successful GET, or why there is none. It follows no redirect. With an `authority` (PEM), it trusts only
    /// those CAs.
    fn get<'a>(
        &'a self,
        url: &'a str,
        authority: Option<&'a str>,
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<u8>, String>>;
}

/// What is known of each address that a binding names.
#[derive(Default)]
pub(super) struct KeyCache(Mutex<BTreeMap<KeyAddress, Arc<Source>>>);

#[derive(Default)]
struct Source {
    /// With the beginning of their fetch. Logins read them while another fetch is under way.
    keys: Mutex<Option<(BootTime, Arc<[IssuerKey]>)>>,
    /// Locked during a fetch.
    attempts: tokio::sync::Mutex<Attempts>,
}

#[derive(Default)]
struct Attempts {
    next_refresh: BootTime,
    next_refetch: BootTime,
}

impl KeyCache {
    fn source(&self, address: &KeyAddress) -> Arc<Source> {
        self.0.lock().entry(address.clone()).or_default().clone()
    }
}

impl Source {
    fn keys(&self, now: BootTime) -> Option<Arc<[IssuerKey]>> {
        self.keys.lock().clone().filter(|(fetched, _)| now.0 < fetched.0 + KEYS_AGE_MAX).map(|(_, keys)| keys)
    }
}

impl AccessTokens {
    /// The inner error is the fault of the JWT.
    pub(super) async fn verify_with_fetched_keys<'a>(
        &self,
        jwt: &'a Jwt<'_>,
        address: &KeyAddress,
    ) -> ApiResult<Result<SignedJwt<'a>, String>> {
        let source = self.keys.source(address);
        let verify = || source.keys(self.cx.clock.boot()).map(|keys| jwt.verify(&keys));
        if let Some(Ok(signed)) = verify() {
            return Ok(Ok(signed));
        }
        let mut attempts = source.attempts.lock().await;
        if self.cx.clock.boot() >= attempts.next_refetch {
            // Before the fetch, because a caller that hangs up cancels it.
            attempts.next_refetch = BootTime(self.cx.clock.boot().0 + REFETCH_PAUSE);
            self.fetch(address, &source, &mut attempts).await;
        }
        drop(attempts);
        verify().ok_or_else(|| {
            let text =
                format!("{} cannot fetch the keys of the issuer: see its log", self.cx.named(self.cx.me));
            ApiError::new(FailureKind::Deadline, text)
        })
    }

    pub(super) async fn refresh_keys_loop(self: Arc<Self>) {
        // A member within a program has no HTTP port, and needs no keys.
        while self.fetcher.is_some() {
            let addresses = self.cx.state.read(|state| {
                BTreeSet::from_iter(state.jwt_bindings().filter_map(|(_, row)| match &row.binding.keys {
                    IssuerKeys::Fetched(address) => Some(address.clone()),
                    IssuerKeys::Given(_) => None,
                }))
            });
            self.keys.0.lock().retain(|address, _| addresses.contains(address));
            stream::iter(addresses).for_each_concurrent(FETCHES_MAX, |address| self.refresh(address)).await;
            next_tick(REFRESH_CHECK_INTERVAL).await;
        }
    }

    async fn refresh(&self, address: KeyAddress) {
        let source = self.keys.source(&address);
        let mut attempts = source.attempts.lock().await;
        if self.cx.clock.boot() >= attempts.next_refresh {
            self.fetch(&address, &source, &mut attempts).await;
        }
    }

    async fn fetch(&self, address: &KeyAddress, source: &Source, attempts: &mut Attempts) {
        let begun = self.cx.clock.boot();
        let fetched = match &self.fetcher {
            Some(fetcher) => tokio::time::timeout(FETCH_TIMEOUT, fetch_keys(&**fetcher, address)).await,
            None => Ok(Err("this member runs within a program, and makes no HTTPS requests".into())),
        };
        let pause = match fetched.unwrap_or_else(|_| Err(format!("no answer within {FETCH_TIMEOUT:?}"))) {
            Ok(keys) => {
                *source.keys.lock() = Some((begun, keys.into()));
                KEYS_FRESH
            }
            Err(why) => {
                let why = escape::line(&why);
                warn!(
                    code = Event::IssuerKeysNotFetched.code(), url = %address.url,
                    "the keys of an issuer of JWTs cannot be fetched: {why}"
                );
                REFRESH_PAUSE
            }
        };
        attempts.next_refresh = BootTime(begun.0 + pause);
    }
}

async fn fetch_keys(fetcher: &dyn KeyFetcher, address: &KeyAddress) -> Result<Vec<IssuerKey>, String> {
    let (mut url, authority) = (address.url.clone(), address.authority.as_deref());
    if address.is_discovery {
        url = format!("{}{DISCOVERY_PATH}", url.trim_end_matches(DISCOVERY_PATH).trim_end_matches('/'));
        let document = fetcher.get(&url, authority, DOCUMENT_MAX_BYTES).await?;
        let document: serde_json::Value = serde_json::from_slice(&document).unwrap_or_default();
        let named = document["jwks_uri"].as_str().filter(|url| url.starts_with("https://"));
        url = named.ok_or("the discovery document has no jwks_uri that begins with https://")?.into();
    }
    jwt::parse_jwks(&fetcher.get(&url, authority, DOCUMENT_MAX_BYTES).await?)
}
