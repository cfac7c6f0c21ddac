//! The dashboard's HTTP interface. Only `state` and `search` contain data about the group, and they need the session.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Path, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{HostPort, Name};
use keyraft_core::limits;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::source::Source;
use super::{sentence, view};
use crate::encoding::hex;
use crate::exit::CommandError;

/// The body of a request to the dashboard, bytes. A search has the names of a partition and of an object.
const DASHBOARD_BODY_MAX_BYTES: usize = 2 * limits::TEXT_MAX_BYTES;
const SCRIPT: &str = "text/javascript; charset=utf-8";
const JSON: [(HeaderName, &str); 1] = [(header::CONTENT_TYPE, "application/json")];

/// The name, type and content of each file of the page.
const FILES: [(&str, &str, &str); 6] = [
    ("", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("dashboard.js", SCRIPT, include_str!("page/dashboard.js")),
    ("elements.js", SCRIPT, include_str!("page/elements.js")),
    ("sections.js", SCRIPT, include_str!("page/sections.js")),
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
    source: Source,
    /// Locked during a refresh, so that many tabs cause no more requests to the members than one.
    latest: Mutex<Option<(Instant, StatusCode, String)>>,
}

impl Server {
    pub fn new(source: Source, access: Access) -> Self {
        Self { access, source, latest: Mutex::default() }
    }

    /// The page's data as JSON, or the reason why there is none.
    async fn state(&self) -> (StatusCode, String) {
        let mut latest = self.latest.lock().await;
        if let Some((at, status, body)) = &*latest
            && Clock.now().saturating_duration_since(*at) < limits::DASHBOARD_CACHE_LIFE
        {
            return (*status, body.clone());
        }
        let (status, view) = match self.source.snapshot().await {
            Ok(snapshot) => (StatusCode::OK, view::view(&snapshot)),
            Err(outage) => (StatusCode::SERVICE_UNAVAILABLE, outage.view()),
        };
        let body = view::escaped(view).to_string();
        *latest = Some((Clock.now(), status, body.clone()));
        (status, body)
    }

    /// The query is the name of a partition, which may be empty, a line break, and the text.
    async fn search(&self, query: &str) -> Result<Value, CommandError> {
        let (partition, text) = query.split_once('\n').unwrap_or(("", query));
        let partition = (!partition.is_empty()).then(|| partition.parse::<Name>()).transpose();
        let partition = partition.map_err(|why| CommandError::usage(why, ""))?;
        Ok(view::objects(&self.source.search(text, partition.as_ref()).await?))
    }

    fn has_session(&self, headers: &HeaderMap) -> bool {
        let mut cookies = headers.get_all(header::COOKIE).into_iter().filter_map(|value| value.to_str().ok());
        cookies.any(|cookies| self.access.has_session(cookies))
    }
}

pub(super) fn router(server: Arc<Server>) -> Router {
    let base = server.access.base.clone();
    let mut router = Router::new()
        .route(&format!("{base}session"), post(start_session))
        .route(&format!("{base}state"), get(state))
        .route(&format!("{base}search"), post(search))
        .route(&format!("{base}events/{{code}}"), get(explanation));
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
    if !server.has_session(&headers) {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let (status, body) = server.state().await;
    (status, JSON, body).into_response()
}

/// It is a POST, so that the names stay out of the browser's history.
async fn search(State(server): State<Arc<Server>>, headers: HeaderMap, query: String) -> Response {
    if !server.has_session(&headers) {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let found = server.search(&query).await.unwrap_or_else(|error| json!({"error": error.message}));
    (JSON, view::escaped(found).to_string()).into_response()
}

async fn explanation(Path(code): Path<String>) -> Response {
    match sentence::explanation(&code) {
        Some(explanation) => (JSON, explanation.to_string()).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

// Who may read the dashboard: the one browser that has exchanged the link's token for the session cookie. Pure.

const COOKIE: &str = "keyraft_session";

/// The secrets of one run of the dashboard.
pub(super) struct Access {
    /// The path of all pages. Browsers send a cookie to every port of a host, so without a path that others do
    /// not know, any user of the machine could receive the cookie at a port of their own.
    pub base: String,
    token: String,
    session: String,
    is_link_valid: AtomicBool,
}

impl Access {
    /// The arguments must be random.
    pub fn new(base: [u8; 16], token: [u8; 16], session: [u8; 16]) -> Self {
        let base = format!("/{}/", hex(&base[..8]));
        Self { base, token: hex(&token), session: hex(&session), is_link_valid: AtomicBool::new(true) }
    }

    /// The token is in the fragment, which is not sent with a request. So a link preview does not use it up.
    pub fn link(&self, port: u16) -> String {
        format!("http://127.0.0.1:{port}{}#token={}", self.base, self.token)
    }

    /// The value of Set-Cookie, for the first caller that has the token.
    pub fn redeem(&self, token: &str) -> Option<String> {
        (is_same(token, &self.token) && self.revoke_link())
            .then(|| format!("{COOKIE}={}; Path={}; HttpOnly; SameSite=Strict", self.session, self.base))
    }

    /// Makes the link invalid. True if it was still valid.
    pub fn revoke_link(&self) -> bool {
        self.is_link_valid.swap(false, Ordering::SeqCst)
    }

    /// True if the value of a Cookie header contains the session.
    pub fn has_session(&self, cookies: &str) -> bool {
        let mut pairs = cookies.split(';').filter_map(|pair| pair.trim().split_once('='));
        pairs.any(|(name, value)| name == COOKIE && is_same(value, &self.session))
    }
}

fn is_same(text: &str, secret: &str) -> bool {
    verify_slices_are_equal(text.as_bytes(), secret.as_bytes()).is_ok()
}

/// True if the value of a Host header names this machine. Another name means DNS rebinding: a foreign site that
/// resolves to 127.0.0.1. Any port is accepted, because ssh may forward another one.
pub(super) fn is_loopback_host(host: &str) -> bool {
    let name = HostPort::parse(host).map_or(host, |address| address.host);
    matches!(name, "127.0.0.1" | "localhost" | "[::1]")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_names_are_accepted() {
        for host in ["127.0.0.1:8080", "localhost:1", "localhost", "[::1]:80", "[::1]"] {
            assert!(is_loopback_host(host), "{host}");
        }
        for host in ["", "example.net:80", "127.0.0.1.example.net", "localhost:80@example.net", "a.localhost"]
        {
            assert!(!is_loopback_host(host), "{host}");
        }
    }

    #[test]
    fn token_is_exchanged_once_and_is_no_session() {
        let access = Access::new([1; 16], [2; 16], [3; 16]);
        let token = "02".repeat(16);
        assert_eq!(access.redeem(""), None);
        assert_eq!(access.redeem(&token[1..]), None);
        let cookie = access.redeem(&token).expect("wrong tokens do not use up the link");
        assert_eq!(access.redeem(&token), None);
        assert!(access.has_session(&format!("other=1; {}", cookie.split(';').next().expect("has a value"))));
        for wrong in [String::new(), format!("{COOKIE}="), format!("{COOKIE}={token}")] {
            assert!(!access.has_session(&wrong), "{wrong}");
        }
    }
}
