//! The dashboard's HTTP interface. Only `state` contains data about the group, and it needs the session.

use super::access::{Access, is_loopback_host};
use super::{explanation, refresh, view};
use crate::member_client::MemberClient;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Path, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use serde_json::json;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Mutex;

/// The body of a request to the dashboard, bytes.
const DASHBOARD_BODY_MAX_BYTES: usize = 256;
const HTML: &str = "text/html; charset=utf-8";

/// The name, type and content of each file of the page.
const FILES: [(&str, &str, &str); 4] = [
    ("", HTML, include_str!("page/index.html")),
    ("style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("dashboard.js", "text/javascript; charset=utf-8", include_str!("page/dashboard.js")),
    ("icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
];

/// The headers of every response.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// What the handlers share.
pub(super) struct Server {
    pub access: Access,
    client: MemberClient,
    /// Locked during a refresh, so that many tabs cause no more requests to the members than one.
    latest: Mutex<Option<(Instant, StatusCode, String)>>,
}

impl Server {
    pub fn new(client: MemberClient, access: Access) -> Self {
        Self { access, client, latest: Mutex::default() }
    }

    /// The page's data as JSON, or the reason why there is none.
    async fn state(&self) -> (StatusCode, String) {
        let mut latest = self.latest.lock().await;
        if let Some((at, status, body)) = &*latest
            && Clock.now().saturating_duration_since(*at) < limits::DASHBOARD_CACHE_LIFE
        {
            return (*status, body.clone());
        }
        let (status, body) = match refresh(&self.client).await {
            Ok(body) => (StatusCode::OK, body),
            Err(error) => {
                (StatusCode::SERVICE_UNAVAILABLE, view::escaped(json!({"error": error.message})).to_string())
            }
        };
        *latest = Some((Clock.now(), status, body.clone()));
        (status, body)
    }
}

pub(super) fn router(server: Arc<Server>) -> Router {
    let base = server.access.base.clone();
    let mut router = Router::new()
        .route(&format!("{base}session"), post(start_session))
        .route(&format!("{base}state"), get(state))
        .route(&format!("{base}events/{{code}}"), get(event_page));
    for (name, kind, content) in FILES {
        let file = move || async move { ([(header::CONTENT_TYPE, kind)], content) };
        router = router.route(&format!("{base}{name}"), get(file));
    }
    router
        .fallback(async || (StatusCode::NOT_FOUND, "open the link that 'keyraft dashboard' has printed\n"))
        .layer(DefaultBodyLimit::max(DASHBOARD_BODY_MAX_BYTES))
        .layer(middleware::from_fn(check_host_and_add_headers))
        .with_state(server)
}

async fn check_host_and_add_headers(request: Request, next: Next) -> Response {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let mut response = if host.is_some_and(is_loopback_host) {
        next.run(request).await
    } else {
        (StatusCode::MISDIRECTED_REQUEST, "the dashboard answers only as 127.0.0.1 or localhost\n")
            .into_response()
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn start_session(State(server): State<Arc<Server>>, token: String) -> Response {
    match server.access.redeem(&token) {
        Some(cookie) => (StatusCode::NO_CONTENT, [(header::SET_COOKIE, cookie)]).into_response(),
        None => StatusCode::UNAUTHORIZED.into_response(),
    }
}

async fn state(State(server): State<Arc<Server>>, headers: HeaderMap) -> Response {
    let mut cookies = headers.get_all(header::COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    if !cookies.any(|cookies| server.access.has_session(cookies)) {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let (status, body) = server.state().await;
    (status, [(header::CONTENT_TYPE, "application/json")], body).into_response()
}

async fn event_page(Path(code): Path<String>) -> Response {
    match explanation::page(&code) {
        Some(page) => ([(header::CONTENT_TYPE, HTML)], page).into_response(),
        None => (StatusCode::NOT_FOUND, "this version of keyraft does not know this event\n").into_response(),
    }
}
