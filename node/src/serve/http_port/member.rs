//! The member, as the translation reaches it through one connection.

use super::HttpPort;
use futures::FutureExt;
use futures::future::BoxFuture;
use keyraft_core::domain::{
    CertificateUse, Fingerprint, LoginProof, Name, PartitionId, RingName, ValidToken,
};
use keyraft_core::limits;
use keyraft_engine::member::Service;
use keyraft_engine::transport::{Caller, HttpConnection, client_certificate};
use keyraft_openbao::{Client, Health, Issuing, Jwks, Member, Sender};
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedRwLockReadGuard, OwnedSemaphorePermit, RwLock, Semaphore};

/// Each connection may have a body of this size. Longer ones, and those of unknown length, take turns.
const SMALL_BODY_MAX_BYTES: u64 = 64 * 1024;
/// The requests with such a body that are in progress at once.
const LARGE_BODIES_MAX: usize = 32;
/// Those of one client, so that it cannot hold up the others by sending slowly.
const LARGE_BODIES_EACH_CLIENT_MAX: usize = 8;

pub(super) struct ThisConnection {
    service: Service,
    connection: Arc<HttpConnection>,
    large_bodies: Arc<LargeBodies>,
    /// The client of the latest valid token. It only saves the next request from building another sender.
    last_client: Mutex<Option<Client>>,
    body: Mutex<Body>,
    port_in_progress: Arc<RwLock<()>>,
    /// Held from the admission of a request's client until its answer is sent.
    in_progress: Mutex<Option<OwnedRwLockReadGuard<()>>>,
}

/// The body of the request in progress.
enum Body {
    Small,
    Large,
    Admitted { _turn: [OwnedSemaphorePermit; 2] },
}

impl ThisConnection {
    pub fn new(service: Service, connection: Arc<HttpConnection>, port: &HttpPort) -> Self {
        Self {
            service,
            connection,
            large_bodies: port.large_bodies.clone(),
            port_in_progress: port.in_progress.clone(),
            in_progress: Mutex::default(),
            last_client: Mutex::default(),
            body: Mutex::new(Body::Small),
        }
    }

    pub fn begin_request(&self, body_bytes: u64) {
        *self.body.lock() = if body_bytes > SMALL_BODY_MAX_BYTES { Body::Large } else { Body::Small };
    }

    pub fn end_request(&self) {
        *self.body.lock() = Body::Small;
        *self.in_progress.lock() = None;
    }

    /// Checks a token, and admits its client.
    async fn accept(&self, token: Option<&str>) -> ApiResult<Client> {
        let text = "the request has no access token: log in, or get one with 'keyraft client token'";
        let token = token.ok_or_else(|| ApiError::new(FailureKind::Forbidden, text))?;
        let valid = self.service.access_tokens().authenticate(token).await;
        let valid = valid.inspect_err(|failure| self.connection.log_refused_token(failure))?;
        self.admit(&valid.token.client)
    }

    /// Counts the request and the connection for a client that has proved its name.
    fn admit(&self, name: &Name) -> ApiResult<Client> {
        let stopping =
            |_| ApiError::new(FailureKind::Stopping, "nothing was done, because the member is stopping");
        *self.in_progress.lock() = Some(self.port_in_progress.clone().try_read_owned().map_err(stopping)?);
        let mut last = self.last_client.lock();
        if let Some(client) = last.as_ref().filter(|client| client.name == *name) {
            return Ok(client.clone());
        }
        let caller = Caller::Application(name.clone());
        self.connection.count_for(&caller)?;
        let sender = Sender::new(self.service.sender_for(caller, self.connection.clone()));
        Ok(last.insert(Client { name: name.clone(), sender }).clone())
    }

    /// The key that the caller has proved in the handshake.
    fn tls_key(&self) -> Option<Fingerprint> {
        let certificate = self.connection.certificate.as_ref()?;
        client_certificate::describe(certificate, CertificateUse::Both).ok().map(|described| described.tls)
    }
}

impl Member for ThisConnection {
    fn authenticate<'a>(&'a self, token: Option<&'a str>) -> BoxFuture<'a, ApiResult<Client>> {
        Box::pin(async move {
            let client = self.accept(token).await?;
            let is_large = matches!(*self.body.lock(), Body::Large);
            if is_large {
                let _turn = self.large_bodies.wait_for_turn(&client.name).boxed().await?;
                *self.body.lock() = Body::Admitted { _turn };
            }
            Ok(client)
        })
    }

    fn log_in<'a>(&'a self, proof: LoginProof<'a>) -> BoxFuture<'a, ApiResult<(Client, Issuing<'a>)>> {
        Box::pin(async move {
            let (name, issuing) = self.service.access_tokens().log_in(proof, self.tls_key()).await?;
            Ok((self.admit(&name)?, issuing))
        })
    }

    fn look_up<'a>(&'a self, token: &'a str) -> BoxFuture<'a, ApiResult<ValidToken>> {
        self.service.access_tokens().authenticate(token).boxed()
    }

    fn renew<'a>(
        &'a self,
        token: &'a str,
        increment_seconds: Option<u64>,
    ) -> BoxFuture<'a, ApiResult<ValidToken>> {
        self.service.access_tokens().renew(token, increment_seconds, self.tls_key())
    }

    fn revoke<'a>(&'a self, token: &'a str) -> BoxFuture<'a, ApiResult<()>> {
        self.service.access_tokens().revoke(token)
    }

    fn change_marker(&self) -> Option<u64> {
        self.service.change_marker()
    }

    fn ring_marker(&self, partition: PartitionId, ring: &RingName) -> Option<u64> {
        self.service.ring_marker(partition, ring)
    }

    fn health(&self) -> Health {
        Health { serves: self.service.serves() }
    }

    fn jwks<'a>(&'a self, partition: &'a Name, ring: &'a str) -> BoxFuture<'a, ApiResult<Option<Jwks>>> {
        let published = self.service.published_jwks(partition, ring);
        Box::pin(async { Ok(published?.map(|json| Jwks { json, max_age: limits::JWKS_CACHE_LIFE })) })
    }
}

/// Bounds the memory for the bodies of all connections.
pub(super) struct LargeBodies {
    all: Arc<Semaphore>,
    of_clients: Mutex<BTreeMap<Name, Weak<Semaphore>>>,
}

impl Default for LargeBodies {
    fn default() -> Self {
        Self { all: Semaphore::new(LARGE_BODIES_MAX).into(), of_clients: Mutex::default() }
    }
}

impl LargeBodies {
    fn share_of(&self, client: &Name) -> Arc<Semaphore> {
        let mut shares = self.of_clients.lock();
        shares.retain(|_, share| share.strong_count() > 0);
        shares.get(client).and_then(Weak::upgrade).unwrap_or_else(|| {
            let share = Arc::new(Semaphore::new(LARGE_BODIES_EACH_CLIENT_MAX));
            shares.insert(client.clone(), Arc::downgrade(&share));
            share
        })
    }

    async fn wait_for_turn(&self, client: &Name) -> ApiResult<[OwnedSemaphorePermit; 2]> {
        let turn = async {
            let own = self.share_of(client).acquire_owned().await.ok()?;
            Some([own, self.all.clone().acquire_owned().await.ok()?])
        };
        tokio::time::timeout(limits::OVERALL, turn).await.ok().flatten().ok_or_else(|| {
            let text = format!(
                "too many requests with more than {SMALL_BODY_MAX_BYTES} bytes are in progress: try again"
            );
            ApiError::new(FailureKind::Busy, text)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_client_cannot_take_all_turns() {
        let (bodies, mut turns) = (LargeBodies::default(), Vec::new());
        let name = |number: usize| format!("client-{number}").parse::<Name>().expect("is a name");
        for client in (0..LARGE_BODIES_MAX / LARGE_BODIES_EACH_CLIENT_MAX).map(name) {
            for _ in 0..LARGE_BODIES_EACH_CLIENT_MAX {
                turns.push(bodies.wait_for_turn(&client).await.expect("is its turn"));
            }
            assert_eq!(
                bodies.wait_for_turn(&client).await.expect_err("has its share").kind,
                FailureKind::Busy
            );
        }
        bodies.wait_for_turn(&name(99)).await.expect_err("all turns are taken");
        turns.clear();
        assert!(bodies.wait_for_turn(&name(99)).await.is_ok());
        assert_eq!(bodies.of_clients.lock().len(), 1);
    }
}
