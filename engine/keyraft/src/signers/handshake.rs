//! Runs TLS handshakes outside the workers of an async runtime.

use crate::calls::worker_pool::WorkerPool;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// How long a handshake waits for a thread. By then, most clients have given up.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Anyone who reaches a server can start handshakes, so they do not share the threads of the program's own calls.
static THREADS: LazyLock<WorkerPool> = LazyLock::new(WorkerPool::default);

/// Runs a TLS handshake with a [`SigningKey`](crate::SigningKey) without blocking the async runtime.
///
/// rustls signs synchronously, so a handshake would otherwise hold a worker of the runtime until a member answers. Pass
/// the future of `accept` or `connect`, from tokio-rustls or a similar crate. It is polled on threads of this library,
/// so it must not start tasks or timers of its own. The stream that it returns needs no such care.
///
/// At most 32 handshakes of a process compute or wait for a signature at the same time, and others wait for their turn.
/// A handshake that waits for its peer holds no thread. It waits without a limit, so a server puts a timeout around this
/// function. Dropping the future ends the handshake, after a signature that has already begun.
///
/// ```
/// # use keyraft::{KeySpec, SigningKey};
/// # use std::sync::Arc;
/// # doc_group::run(async |group| {
/// # let key = SigningKey::try_from(group.generate(KeySpec::ec_p256()).await?)?;
/// # let certificate = rcgen::CertificateParams::new(["localhost".into()])?.self_signed(&key)?;
/// # let mut roots = rustls::RootCertStore::empty();
/// # roots.add(certificate.der().clone())?;
/// # let client = rustls::ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
/// # let (near, socket) = tokio::io::duplex(4096);
/// # let connector = tokio_rustls::TlsConnector::from(Arc::new(client));
/// # let _client = tokio::spawn(connector.connect("localhost".try_into()?, near));
/// let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(key.server_config(vec![certificate.into()])?));
///
/// let stream = keyraft::offload_handshake(acceptor.accept(socket)).await?;
/// assert_eq!(stream.get_ref().1.server_name(), Some("localhost"));
/// # Ok(()) });
/// ```
///
/// # Errors
/// Those of the handshake, or it has waited 30 seconds for its turn.
pub async fn offload_handshake<S: Send + 'static>(
    handshake: impl Future<Output = io::Result<S>> + Send + 'static,
) -> io::Result<S> {
    let (mut handshake, readiness) = (Box::pin(handshake), Arc::new(Readiness::default()));
    loop {
        let waker = Waker::from(readiness.clone());
        let step = move || {
            let polled = handshake.as_mut().poll(&mut Context::from_waker(&waker));
            Ok((polled, handshake))
        };
        match THREADS.run(QUEUE_WAIT_MAX, step).await.map_err(io::Error::other)? {
            (Poll::Ready(outcome), _) => return outcome,
            (Poll::Pending, unfinished) => handshake = unfinished,
        }
        poll_fn(|context| readiness.poll(context)).await;
    }
}

/// Remembers that the socket has become ready. That can happen while the handshake is still on the other thread, and the
/// caller's own waker would then be woken in vain.
#[derive(Default)]
struct Readiness(Mutex<ReadinessState>);

#[derive(Default)]
struct ReadinessState {
    is_ready: bool,
    caller: Option<Waker>,
}

impl Readiness {
    fn poll(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if std::mem::take(&mut state.is_ready) {
            return Poll::Ready(());
        }
        state.caller = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Wake for Readiness {
    fn wake(self: Arc<Self>) {
        let before = std::mem::replace(&mut *self.0.lock(), ReadinessState { is_ready: true, caller: None });
        if let Some(caller) = before.caller {
            caller.wake();
        }
    }
}
