//! The HTTP port for monitoring: `/metrics` for Prometheus, `/healthz` for supervision, `/ready` for load balancers, and
//! `/in-sync` for rollouts. It is read-only, and contains metrics and the status of the member, but no information about keys.

use crate::engine::errors::wait_for_address;
use crate::exit::{CommandError, Exit, Result};
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_engine::member::{Health, Monitor};
use keyraft_engine::telemetry::metrics;
use keyraft_engine::transport::{ConnectionSlot, serve_port};
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tower::ServiceExt;

/// A bound port that does not answer yet.
pub struct MonitoringPort(TcpListener);

impl MonitoringPort {
    /// Binds the port. Done first, so that a member that cannot have it stops before it changes anything.
    pub async fn bind(address: SocketAddr) -> Result<Self> {
        TcpListener::bind(address).await.map(Self).map_err(|e| {
            let what = format!("cannot listen for monitoring on {address}: {e}");
            if keyraft_engine::transport::is_address_missing(&e) {
                let advice = "This machine does not have the address: bring its interface up, or correct member.metrics";
                return wait_for_address(&format!("{what}. {advice}"));
            }
            CommandError::new(Exit::Config, what, "change or remove member.metrics")
        })
    }

    /// Answers requests until the future is dropped.
    pub async fn serve(self, monitor: Monitor) {
        match self.0.local_addr() {
            Ok(address) => tracing::info!(code = Event::MetricsServed.code(), %address, "serving metrics"),
            Err(error) => {
                return tracing::error!(code = Event::MetricsFailed.code(), %error, "metrics are not served");
            }
        }
        let router = Router::new()
            .route("/metrics", get(metrics_page))
            .route("/healthz", get(health_page))
            .route("/ready", get(readiness_page))
            .route("/in-sync", get(in_sync_page))
            .with_state(monitor);
        serve(&self.0, router).await;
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

/// Serves HTTP until the future is dropped. A connection gets one answer, and ends after [`limits::MONITOR_LIFE`] even if
/// its client is slow.
pub(crate) async fn serve(listener: &TcpListener, router: Router) {
    let serve = move |stream, slot| serve_connection(stream, slot, router.clone());
    serve_port(listener, limits::MONITORS_MAX, std::future::pending::<()>(), serve).await;
}

async fn serve_connection(stream: TcpStream, slot: Arc<ConnectionSlot>, router: Router) {
    let answer = hyper::service::service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let (call, response) = (slot.count_call(limits::HTTP_IDLE_AFTER), router.clone().oneshot(request));
        async move {
            let _call = call;
            response.await
        }
    });
    let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), answer);
    // The client reports a broken connection.
    let _ = tokio::time::timeout(limits::MONITOR_LIFE, connection).await;
}
