//! Only the holder of the link can read the dashboard, and nobody can change anything with it.

use super::support::{Dashboard, http};
use keyraft_core::limits;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::{Group, eventually};
use std::io::{Read, Write};
use std::net::TcpStream;

#[tokio::test]
async fn data_needs_the_session_of_the_one_time_link() {
    let group = Group::form(&[Embedded]).await;
    let dashboard = Dashboard::start("--socket", &group.path("a/sock")).await;
    let (port, (base, token)) = (dashboard.port, dashboard.path_and_token());
    let send = |method: &str, page: &str, headers: &[&str], body: &str| {
        http(port, &format!("{method} {base}{page}"), headers, body).expect("answers")
    };
    assert!(TcpStream::connect(("127.0.0.2", port)).is_err(), "it listens on other addresses");
    assert_eq!(http(port, "GET /", &[], "").expect("answers").status, 404);
    let page = send("GET", "", &[], "");
    let policy = page.header("content-security-policy").expect("has a policy");
    assert!(page.status == 200 && policy.starts_with("default-src 'none'") && !policy.contains("unsafe"));

    // None of these uses up the link.
    assert_eq!(send("GET", "state", &[], "").status, 401);
    assert_eq!(send("POST", "search", &[], "\na").status, 401);
    assert_eq!(send("GET", "state", &[&format!("Cookie: keyraft_session={token}")], "").status, 401);
    assert_eq!(send("POST", "session", &[], &"0".repeat(token.len())).status, 401);
    assert_eq!(send("POST", "session", &[], &token.repeat(20)).status, 413);
    assert_eq!(send("POST", "session", &["Host: rebound.example.net"], token).status, 421);

    let session = send("POST", "session", &[], token);
    let (cookie, attributes) =
        session.header("set-cookie").and_then(|all| all.split_once("; ")).expect("is set");
    assert_eq!(attributes, format!("Path={base}; HttpOnly; SameSite=Strict"));
    assert_eq!(send("POST", "session", &[], token).status, 401, "the link works twice");
    let cookie = format!("Cookie: {cookie}");
    assert_eq!(send("GET", "state", &[&cookie, "Host: rebound.example.net"], "").status, 421);
    for method in ["POST", "PUT", "DELETE"] {
        assert_eq!(send(method, "state", &[&cookie], "").status, 405);
    }
    assert_eq!(send("GET", "events/%3Cscript%3E", &[], "").status, 404);
    eventually(async || {
        let state = send("GET", "state", &[&cookie, "Host: localhost:1"], "");
        (state.status == 200 && state.json()["label"] == "test").then_some(()).ok_or(state.body)
    })
    .await;
    idle_connection_gives_way(port);
}

fn idle_connection_gives_way(port: u16) {
    let connect = || TcpStream::connect(("127.0.0.1", port)).expect("connects");
    let idle: Vec<TcpStream> = (0..limits::MONITORS_MAX).map(|_| connect()).collect();
    let mut newer = connect();
    newer.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("writes");
    for (mut stream, expected) in [(&newer, 1), (&idle[0], 0)] {
        // Until then, the idle ones would still be open.
        stream.set_read_timeout(Some(limits::MONITOR_LIFE / 2)).expect("sets it");
        assert_eq!(stream.read(&mut [0]).expect("is answered or closed"), expected);
    }
}
