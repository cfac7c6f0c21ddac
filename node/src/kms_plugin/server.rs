//! Serves gRPC at a Unix socket.

use super::service::Service;
use futures::{FutureExt, TryFutureExt};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;
use tonic_prost::ProstCodec;

/// An API server needs one. Further connections wait.
const CONNECTIONS_MAX: usize = 32;
const CALLS_EACH_CONNECTION_MAX: u32 = 64;
/// More than a ciphertext, an id and the 32 KiB of annotations that KMS v2 permits.
const MESSAGE_MAX_BYTES: usize = 64 * 1024;
/// How long the calls in progress may take after a signal.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves until `stop`, and then answers the calls that have begun.
pub(super) async fn serve(
    listener: &UnixListener,
    service: Arc<Service>,
    mut stop: impl Future + Unpin,
) -> std::io::Result<()> {
    let (running, mut connections) = (watch::Sender::new(()), JoinSet::new());
    loop {
        tokio::select! {
            _ = &mut stop => break,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                connections.spawn(serve_connection(accepted?.0, service.clone(), running.subscribe()));
            }
        }
    }
    drop(running);
    // No call changes anything, so one that is cut off can be repeated.
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, connections.join_all()).await;
    Ok(())
}

async fn serve_connection(stream: UnixStream, service: Arc<Service>, mut running: watch::Receiver<()>) {
    let calls =
        hyper::service::service_fn(move |request| route(service.clone(), request).map(Ok::<_, Infallible>));
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.max_concurrent_streams(CALLS_EACH_CONNECTION_MAX);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), calls));
    // The API server reports a broken connection, and opens another one.
    tokio::select! {
        _ = &mut connection => return,
        _ = running.changed() => connection.as_mut().graceful_shutdown(),
    }
    let _ = connection.await;
}

async fn route(service: Arc<Service>, request: Request<Incoming>) -> Response<Body> {
    match request.uri().path().strip_prefix("/v2.KeyManagementService/") {
        Some("Status") => unary(request, service, Service::status).await,
        Some("Encrypt") => unary(request, service, Service::encrypt).await,
        Some("Decrypt") => unary(request, service, Service::decrypt).await,
        _ => Status::unimplemented("this plugin speaks only KMS v2: set the provider's apiVersion to v2")
            .into_http(),
    }
}

async fn unary<
    Q: Message + Default + 'static,
    A: Message + 'static,
    F: Future<Output = Result<A, Status>>,
>(
    request: Request<Incoming>,
    service: Arc<Service>,
    call: fn(Arc<Service>, Q) -> F,
) -> Response<Body> {
    let method = tower::service_fn(move |request: tonic::Request<Q>| {
        call(service.clone(), request.into_inner()).map_ok(tonic::Response::new)
    });
    let grpc = tonic::server::Grpc::new(ProstCodec::<A, Q>::default());
    grpc.max_decoding_message_size(MESSAGE_MAX_BYTES).unary(method, request).await
}
