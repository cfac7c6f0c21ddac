//! Accepts TCP and Unix connections, and finds out where they come from.

use super::connection_limits::{ConnectionLimits, ConnectionSlot, Origin, Shares, open_files_limit};
use futures::FutureExt;
use futures::future::BoxFuture;
use keyraft_core::events::Event;
use keyraft_core::limits;
use std::io;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// A source of connections.
pub trait Listener: Sync {
    /// A connection.
    type Stream: Send + 'static;
    /// Waits for the next one.
    fn next(&self) -> BoxFuture<'_, io::Result<(Self::Stream, Origin)>>;
}

impl Listener for TcpListener {
    type Stream = TcpStream;
    fn next(&self) -> BoxFuture<'_, io::Result<(TcpStream, Origin)>> {
        async { self.accept().await.map(|(stream, from)| (stream, Origin::of(from.ip()))) }.boxed()
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;
    fn next(&self) -> BoxFuture<'_, io::Result<(UnixStream, Origin)>> {
        async {
            let (stream, _) = self.accept().await?;
            // The user is read again and checked when the client sends its hello. An unknown user has no
            // permissions.
            let uid = stream.peer_cred().map_or(u32::MAX, |credentials| credentials.uid());
            Ok((stream, Origin::User(uid)))
        }
        .boxed()
    }
}

/// Accepts connections until `stop`, and returns the tasks of those that are still open. Each task holds one of the
/// `descriptors`, so connections that arrive faster than others are closed wait in the kernel.
pub(super) async fn accept_until<L: Listener, F: Future<Output = ()> + Send + 'static>(
    listener: &L,
    descriptors: &Arc<Semaphore>,
    stop: impl Future,
    serve: impl Fn(L::Stream, Origin) -> F,
) -> JoinSet<()> {
    let (mut connections, mut stop) = (JoinSet::new(), std::pin::pin!(stop));
    loop {
        let accept = async {
            let descriptor = descriptors.clone().acquire_owned().await;
            listener.next().await.map(|accepted| (accepted, descriptor))
        };
        let accepted = tokio::select! {
            accepted = accept => accepted,
            Some(_) = connections.join_next() => continue,
            _ = &mut stop => return connections,
        };
        match accepted {
            Ok(((stream, origin), descriptor)) => {
                connections.spawn(serve(stream, origin).map(move |()| drop(descriptor)));
            }
            Err(error) => {
                tracing::warn!(code = Event::AcceptFailed.code(), %error, "cannot accept connections");
                sleep(limits::ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Serves a port with one kind of caller until `stop`, and returns the tasks of the connections that are still open. A
/// connection gives way unless `serve` has [counted a call](ConnectionSlot::count_call). While none is idle, a new one waits.
pub async fn serve_port<L: Listener, F: Future<Output = ()> + Send + 'static>(
    listener: &L,
    connections_max: usize,
    stop: impl Future,
    serve: impl Fn(L::Stream, Arc<ConnectionSlot>) -> F + Send + Sync + 'static,
) -> JoinSet<()> {
    let shares = Shares { total: connections_max, each: connections_max }.within(open_files_limit());
    let (open, serve) = (ConnectionLimits::new(shares), Arc::new(serve));
    let serve_counted = move |stream: L::Stream, origin: Origin| {
        let (open, serve) = (open.clone(), serve.clone());
        async move {
            let slot = loop {
                match open.take(origin.clone()) {
                    Ok(slot) => break Arc::new(slot),
                    Err(_) => sleep(limits::HTTP_IDLE_AFTER / 4).await,
                }
            };
            slot.set_idle(limits::HTTP_IDLE_AFTER);
            tokio::select! {
                () = serve(stream, slot.clone()) => {}
                () = slot.evicted() => {}
            }
        }
    };
    accept_until(listener, &Arc::new(Semaphore::new(shares.total + 1)), stop, serve_counted).await
}
