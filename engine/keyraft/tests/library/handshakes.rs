//! TLS handshakes that wait for a member or for a client hold neither the workers of a runtime nor many threads.

use super::options;
use keyraft::{ConnectOptions, Group, KeySpec, SigningKey, offload_handshake};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::task::JoinSet;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// What the documentation of `offload_handshake` promises.
const THREADS_MAX: usize = 32;
/// Only a test that fails waits for so long.
const PATIENCE: Duration = Duration::from_secs(90);

/// rustls asks for the certificate just before it signs, so this counts the handshakes that have reached the key.
#[derive(Debug)]
struct Identity(Arc<CertifiedKey>, AtomicUsize);

impl ResolvesServerCert for Identity {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.1.fetch_add(1, SeqCst);
        Some(self.0.clone())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_tasks_answer_while_handshakes_wait() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let options = options(dir.path(), "a");
    let member = options.create_group("test").await?;
    let socket = dir.path().join("a/keyraft.sock");
    let group = Group::connect_with(ConnectOptions::new().member(socket).timeout(PATIENCE))?;
    let key = SigningKey::try_from(group.generate(KeySpec::ec_p256()).await?)?;
    let certificate = rcgen::CertificateParams::new(["localhost".into()])?.self_signed(&key)?;
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der().clone())?;
    let certified = CertifiedKey::new(vec![certificate.into()], Arc::new(key));
    let identity = Arc::new(Identity(Arc::new(certified), AtomicUsize::new(0)));
    let mut server = ServerConfig::builder().with_no_client_auth().with_cert_resolver(identity.clone());
    // A resumed session needs no signature.
    server.send_tls13_tickets = 0;
    let client = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    let (acceptor, connector) = (TlsAcceptor::from(Arc::new(server)), TlsConnector::from(Arc::new(client)));
    let connect = || {
        // The small buffer makes each handshake wait for the other side many times.
        let (near, far) = duplex(256);
        let accepted = offload_handshake(acceptor.accept(far));
        let connected = connector.connect("localhost".try_into().expect("is a name"), near);
        let server = tokio::spawn(async { accepted.await?.write_all(b"!").await });
        async move {
            assert_eq!(connected.await?.read_u8().await?, b'!');
            server.await?
        }
    };

    // These clients send the first bytes of a record, and then nothing.
    let (mut slow_clients, mut slow_handshakes) = (Vec::new(), JoinSet::new());
    for _ in 0..4 * THREADS_MAX {
        let (mut near, far) = duplex(256);
        near.write_all(&[22, 3, 1]).await?;
        slow_handshakes.spawn(offload_handshake(acceptor.accept(far)));
        slow_clients.push(near);
    }
    tokio::time::timeout(PATIENCE, connect()).await??;

    member.stop().await;
    identity.1.store(0, SeqCst);
    let mut pending: JoinSet<_> = (0..2 * THREADS_MAX).map(|_| connect()).collect();
    let all_threads_wait = async {
        while identity.1.load(SeqCst) < THREADS_MAX {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, all_threads_wait).await?;
    // The body of a test does not run on a worker, so a task has to answer.
    tokio::spawn(tokio::time::sleep(Duration::from_millis(200))).await?;
    assert!(pending.try_join_next().is_none(), "a handshake ended before the other task answered");
    assert_eq!(identity.1.load(SeqCst), THREADS_MAX);

    let _member = options.start().await?;
    for outcome in tokio::time::timeout(PATIENCE, pending.join_all()).await? {
        outcome?;
    }
    assert!(slow_handshakes.try_join_next().is_none());
    drop(slow_clients);
    let ended = tokio::time::timeout(PATIENCE, slow_handshakes.join_all()).await?;
    assert!(ended.iter().all(Result::is_err));
    Ok(())
}
