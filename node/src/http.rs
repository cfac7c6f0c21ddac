//! The HTTP port for monitoring: `/metrics` for Prometheus, `/healthz` for supervision, `/ready` for load balancers, and
//! `/in-sync` for rollouts. It is read-only, and contains metrics and the status of the member, but no information about keys.

use crate::engine::{Health, Monitor};
use crate::exit::{CommandError, Exit, Result};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::Listener;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_engine::telemetry::metrics;
use serde_json::json;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Sleep;

/// A bound port that does not answer yet.
pub struct MonitoringPort(TcpListener);

impl MonitoringPort {
    /// Binds the port. Done first, so that a member that cannot have it stops before it changes anything.
    pub async fn bind(address: SocketAddr) -> Result<Self> {
        TcpListener::bind(address).await.map(Self).map_err(|e| {
            let what = format!("cannot listen for monitoring on {address}: {e}");
            if keyraft_engine::transport::is_address_missing(&e) {
                let advice = "This machine does not have the address: bring its interface up, or correct member.metrics";
                return crate::engine::wait_for_address(&format!("{what}. {advice}"));
            }
            CommandError::new(Exit::Config, what, "change or remove member.metrics")
        })
    }

    /// Answers requests until the future is dropped.
    pub async fn serve(self, monitor: Monitor) {
        if let Ok(address) = self.0.local_addr() {
            tracing::info!(code = Event::MetricsServed.code(), %address, "serving metrics");
        }
        let router = Router::new()
            .route("/metrics", get(metrics_page))
            .route("/healthz", get(health_page))
            .route("/ready", get(readiness_page))
            .route("/in-sync", get(in_sync_page))
            .with_state(monitor)
            .layer(axum::middleware::map_response(close_after_response));
        if let Err(error) = axum::serve(limit_connections(self.0), router).await {
            tracing::error!(code = Event::MetricsFailed.code(), %error, "metrics are no longer served");
        }
    }
}

async fn metrics_page(State(monitor): State<Monitor>) -> Response {
    match monitor.metrics() {
        Some(Ok(text)) => page_response(StatusCode::OK, metrics::CONTENT_TYPE, text),
        // An incomplete page would be mistaken for a complete one.
        Some(Err(_)) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        None => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}

/// 200 if the member works. A waiting standby member does.
async fn health_page(State(monitor): State<Monitor>) -> Response {
    let health = monitor.health();
    let is_healthy = health.refuses.is_none();
    member_page(&health, is_healthy)
}

/// 200 if the member executes operations now, so that a load balancer should send it connections.
async fn readiness_page(State(monitor): State<Monitor>) -> Response {
    let health = monitor.health();
    let is_ready = health.refuses.is_none() && !health.standby;
    member_page(&health, is_ready)
}

/// 200 if a primary with a quorum has just confirmed that the member is in sync, so that a rollout may stop the next one.
async fn in_sync_page(State(monitor): State<Monitor>) -> Response {
    let health = monitor.confirmed_health().await;
    let is_in_sync = health.refuses.is_none();
    member_page(&health, is_in_sync)
}

fn member_page(health: &Health, is_ok: bool) -> Response {
    let status = if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({
        "serving": health.refuses.is_none(),
        "standby": health.standby,
        "reason": health.refuses,
        "member": health.member.map(|m| m.to_string()),
        "primary": health.primary.map(|m| m.to_string()),
    });
    page_response(status, "application/json", keyraft_core::escape::lines(&format!("{body}\n")))
}

fn page_response(status: StatusCode, kind: &'static str, text: String) -> Response {
    (status, [(header::CONTENT_TYPE, kind)], text).into_response()
}

/// Closes the connection after its first answer, because an idle one would occupy one of the few connections.
async fn close_after_response(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Limits the number and the lifetime of a port's connections.
pub(crate) fn limit_connections(listener: TcpListener) -> impl Listener<Addr = SocketAddr> {
    ConnectionLimiter { listener, permits: Arc::new(Semaphore::new(limits::MONITORS_MAX)) }
}

struct ConnectionLimiter {
    listener: TcpListener,
    permits: Arc<Semaphore>,
}

impl Listener for ConnectionLimiter {
    type Io = LimitedConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (LimitedConnection, SocketAddr) {
        loop {
            // The semaphore is never closed.
            let Ok(permit) = self.permits.clone().acquire_owned().await else {
                return std::future::pending().await;
            };
            match self.listener.accept().await {
                Ok((stream, address)) => {
                    let expiry = Box::pin(tokio::time::sleep(limits::MONITOR_LIFE));
                    return (LimitedConnection { stream, expiry, _permit: permit }, address);
                }
                Err(error) => {
                    tracing::debug!(%error, "a connection for metrics could not be accepted");
                    tokio::time::sleep(limits::ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A connection, which is closed after [`limits::MONITOR_LIFE`] even if the client is slow.
struct LimitedConnection {
    stream: TcpStream,
    expiry: Pin<Box<Sleep>>,
    _permit: OwnedSemaphorePermit,
}

impl LimitedConnection {
    fn is_expired(&mut self, context: &mut Context<'_>) -> bool {
        self.expiry.as_mut().poll(context).is_ready()
    }
}

fn timed_out<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::Error::from(io::ErrorKind::TimedOut)))
}

impl AsyncRead for LimitedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_expired(context) {
            timed_out()
        } else {
            Pin::new(&mut self.stream).poll_read(context, buffer)
        }
    }
}

impl AsyncWrite for LimitedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_expired(context) {
            timed_out()
        } else {
            Pin::new(&mut self.stream).poll_write(context, bytes)
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
