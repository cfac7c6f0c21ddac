//! Serves gRPC at a Unix socket.

use super::service::Service;
use futures::TryFutureExt;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use keyraft_core::limits;
use keyraft_engine::transport::{ConnectionSlot, serve_port};
use prost::Message;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic_prost::ProstCodec;

/// An API server needs one.
const CONNECTIONS_MAX: usize = 32;
const CALLS_EACH_CONNECTION_MAX: u32 = 64;
/// More than a ciphertext, an id and the 32 KiB of annotations that KMS v2 permits.
const MESSAGE_MAX_BYTES: usize = 64 * 1024;
/// How long the calls in progress may take after a signal.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// A call ends this long before its caller gives up, or a tenth of its time before if that is less.
const ANSWER_MARGIN: Duration = Duration::from_millis(500);

/// Serves until `stop`, and then answers the calls that have begun.
pub(super) async fn serve(listener: &UnixListener, service: Arc<Service>, stop: impl Future) {
    let (running, is_running) = watch::channel(());
    let serve = move |stream, slot| serve_connection(stream, slot, service.clone(), is_running.clone());
    let connections = serve_port(listener, CONNECTIONS_MAX, stop, serve).await;
    drop(running);
    // No call changes anything, so one that is cut off can be repeated.
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, connections.join_all()).await;
}

async fn serve_connection(
    stream: UnixStream,
    slot: Arc<ConnectionSlot>,
    service: Arc<Service>,
    mut running: watch::Receiver<()>,
) {
    let calls = hyper::service::service_fn(move |request| {
        let (call, response) = (slot.count_call(limits::HTTP_IDLE_AFTER), route(service.clone(), request));
        async move {
            let _call = call;
            Ok::<_, Infallible>(response.await)
        }
    });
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
    call: fn(Arc<Service>, Q, Option<Instant>) -> F,
) -> Response<Body> {
    let timeout = request.headers().get("grpc-timeout").and_then(|value| time_for_call(value.to_str().ok()?));
    let deadline = timeout.map(|timeout| Instant::now() + timeout);
    let method = tower::service_fn(move |request: tonic::Request<Q>| {
        call(service.clone(), request.into_inner(), deadline).map_ok(tonic::Response::new)
    });
    let grpc = tonic::server::Grpc::new(ProstCodec::<A, Q>::default());
    grpc.max_decoding_message_size(MESSAGE_MAX_BYTES).unary(method, request).await
}

/// How long a call with this `grpc-timeout` may take. A caller that gives up cancels the call, and nobody learns the cause.
fn time_for_call(header: &str) -> Option<Duration> {
    let (number, unit) = header.split_at_checked(header.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_hours(1),
        "M" => Duration::from_mins(1),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    let timeout = unit * number.parse::<u32>().ok()?;
    Some(timeout - ANSWER_MARGIN.min(timeout / 10))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_ends_before_its_caller_gives_up() {
        for (header, millis) in [("1M", 59_500), ("10S", 9500), ("3000m", 2700), ("1000000u", 900), ("0n", 0)]
        {
            assert_eq!(time_for_call(header), Some(Duration::from_millis(millis)), "{header}");
        }
        assert_eq!(["", "S", "10", "-1S", "1é"].map(time_for_call), [None; 5]);
    }
}
