//! The HTTP port itself: its TLS, its limits, and what it does when members fail.

use keyraft_core::events::Event;
use keyraft_launcher::http::format_request;
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::{Embedded, Shim};
use keyraft_tests::clients::{check_success, finish};
use keyraft_tests::commands::{remove_member_at, run, run_json, run_lines};
use keyraft_tests::group::free_port;
use keyraft_tests::http::{HttpClient, HttpGroup};
use keyraft_tests::logs::wait_for_event;
use keyraft_tests::{Group, eventually};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

const ENCRYPT: &str = "transit/encrypt/orders";
const PLAINTEXT: &str = r#"{"plaintext":"aGk="}"#;

fn shell(group: &Group, script: &str) -> Result<String, String> {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(group.path("")).env("no_proxy", "*");
    finish(command).and_then(check_success).map(|output| output.text())
}

fn encrypt(client: &mut HttpClient) -> Value {
    client.send("POST", ENCRYPT, &[], PLAINTEXT).data()
}

#[tokio::test(flavor = "multi_thread")]
async fn port_is_closed_by_default_and_follows_its_settings() {
    let mut group = Group::form(&[Embedded; 2]).await;
    let kinds = async |group: &Group| {
        let status = run_json(group, "status").await;
        let rows = status["certificates"].as_array().into_iter().flatten();
        let mut kinds = Vec::from_iter(rows.filter_map(|row| row["kind"].as_str().map(String::from)));
        kinds.retain(|kind| kind.starts_with("http"));
        kinds.sort();
        kinds
    };
    assert!(kinds(&group).await.is_empty());

    let ports = vec![free_port(), free_port()];
    let open = async |group: &mut Group, index: usize, settings: &str| {
        group.members[index]
            .edit_config("[token]", &format!("http = '127.0.0.1:{}'\n{settings}\n[token]", ports[index]));
        group.stop(index).await;
        group.start(index).await;
        group.wait_in_sync().await;
    };
    open(&mut group, 0, "http_names = ['keys.test']").await;
    let mut http = HttpGroup { group, ports: ports.clone() };
    std::fs::write(http.authority(), run(&http, 0, "client authority --http", Exit::Done).await)
        .expect("writes");
    check_handshakes(&http).await;

    // A client of the only port does not survive the loss of its member.
    let mut client = http.client(0, &http.add_client("shop").await);
    client.get("auth/token/lookup-self").expect(200);
    let status = run_json(&http, "status").await;
    assert_eq!(status["dependent_applications"][0]["reason"], "one-http-port", "{status:#}");
    assert_eq!(status["well"], false);

    let new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -addext subjectAltName=IP:127.0.0.1";
    let create = |days: u32| format!("{new} -subj /CN=own-{days} -days {days} -out own.pem -keyout own.key");
    shell(&http, &create(20)).expect("creates a certificate");
    open(&mut http.group, 1, "http_certificate = '../own.pem'\nhttp_key = '../own.key'\nhttp_tls12 = true")
        .await;
    let curl = format!("curl -sSf --tls-max 1.2 --cacert own.pem {}/v1/sys/health", http.url(1));
    shell(&http, &curl).expect("presents the certificate");
    assert_eq!(kinds(&http).await, ["http-own", "http-port"]);
    let status = run_json(&http, "status").await;
    assert_eq!(status["dependent_applications"], json!([]));
    assert!(status["attention"].to_string().contains("member.http_certificate"), "{status:#}");
    shell(&http, &create(90)).expect("replaces the certificate");
    eventually(async || shell(&http, &curl)).await;
    let removal = remove_member_at(&http, 0, "m2").await;
    assert!(
        removal.contains("kmip-ca create") && removal.contains("revoke its http_certificate"),
        "{removal}"
    );
}

async fn check_handshakes(http: &HttpGroup) {
    let (port, url) = (http.ports[0], http.url(0));
    let connect = format!(
        "openssl s_client -verify_return_error -x509_strict -CAfile port-ca.pem -connect 127.0.0.1:{port}"
    );
    let shown = shell(http, &format!("{connect} -verify_hostname keys.test -alpn h2,http/1.1 </dev/null"));
    assert!(shown.expect("is trusted").contains("ALPN protocol: http/1.1"));
    shell(http, &format!("curl -sSf --cacert port-ca.pem {url}/v1/sys/health"))
        .expect("curl accepts the chain");
    let java = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/group/kmip/KmipHandshake.java");
    shell(http, &format!("java '{java}' port-ca.pem {port}")).expect("Java accepts the chain");
    for (options, why) in
        [("-tls1_2", "set member.http_tls12"), ("-verify_hostname other.test", "member.http_names")]
    {
        shell(http, &format!("{connect} {options} </dev/null")).expect_err(options);
        wait_for_event(http, 0, Event::PortHandshakeFailed, why).await;
    }
    shell(http, &connect.replace("-CAfile port-ca.pem", "</dev/null")).expect_err("lacks the CA");
    wait_for_event(http, 0, Event::PortHandshakeFailed, "'keyraft client authority --http'").await;
    let (mut plain, mut answer) = (TcpStream::connect(("127.0.0.1", port)).expect("connects"), String::new());
    plain.write_all(format_request("GET", "sys/health", "", "").as_bytes()).expect("sends");
    plain.read_to_string(&mut answer).expect("is answered");
    assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("https://"), "{answer}");
    wait_for_event(http, 0, Event::PortHandshakeFailed, "HTTP without TLS").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_limited_counted_and_recorded() {
    let mut http = HttpGroup::form(&[Embedded]).await;
    let (shop, bank) = (http.add_client("shop").await, http.add_client("bank").await);
    http.client(0, &shop).post("transit/keys/orders", json!({})).expect(200);
    check_framing(&http, &shop);
    check_strangers(&http, &shop).await;
    check_audit_log(&http, &shop).await;
    check_quotas(&http, &shop, &bank).await;

    // A member that stops finishes the change in progress, and waits neither for idle connections nor for the body of a
    // stranger.
    let mut idle = http.client(0, &shop);
    encrypt(&mut idle);
    let mut probe = http.client(0, "");
    let mut changing = probe.connect().expect("connects");
    let head =
        format!("POST /v1/transit/keys/last HTTP/1.1\r\nX-Vault-Token: {shop}\r\nExpect: 100-continue\r\n");
    assert_eq!(changing.send(&format!("{head}Content-Length: 2\r\n\r\n")).expect("is answered").0, 100);
    let mut stranger = probe.connect().expect("connects");
    let login = "POST /v1/auth/jwt/login HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n";
    assert_eq!(stranger.send(login).expect("is answered").0, 100);
    let change = std::thread::spawn(move || {
        while probe.get("sys/health").status == 200 {
            std::thread::sleep(keyraft_tests::POLL_INTERVAL);
        }
        changing.send("{}").expect("is answered").0
    });
    http.stop(0).await;
    assert_eq!(change.join().expect("ends"), 200);
    idle.try_send("GET", "sys/health", &[], "").expect_err("is closed");
    let log = http.members[0].log();
    assert!(!log.contains(Event::TaskNotStopped.code()) && !log.contains(&shop), "{log}");
}

fn check_framing(http: &HttpGroup, token: &str) {
    let mut client = http.client(0, token);
    let request = format_request("POST", ENCRYPT, token, PLAINTEXT);
    let head =
        |more: &str| format!("POST /v1/{ENCRYPT} HTTP/1.1\r\nX-Vault-Token: {token}\r\n{more}\r\n\r\n");
    let mut connection = client.connect().expect("connects");
    connection.write(&request.repeat(40)).expect("sends requests without waiting");
    (0..40).for_each(|_| assert_eq!(connection.read().expect("is answered").0, 200));
    request.char_indices().for_each(|(at, _)| connection.write(&request[at..=at]).expect("sends a byte"));
    assert_eq!(connection.read().expect("is answered").0, 200);
    let chunks = format!("{:x}\r\n{PLAINTEXT}\r\n0\r\n\r\n", PLAINTEXT.len());
    assert_eq!(connection.send(&(head("Transfer-Encoding: chunked") + &chunks)).expect("is answered").0, 200);
    let expecting = head(&format!("Expect: 100-continue\r\nContent-Length: {}", PLAINTEXT.len()));
    assert_eq!(connection.send(&expecting).expect("is answered").0, 100);
    assert_eq!(connection.send(PLAINTEXT).expect("is answered").0, 200);

    // The body of a refused request arrives after its answer, and the connection goes on.
    let refused = format_request("POST", ENCRYPT, "wrong", PLAINTEXT);
    assert_eq!(connection.send(refused.trim_end_matches(PLAINTEXT)).expect("is answered").0, 403);
    connection.write(PLAINTEXT).expect("sends");
    assert_eq!(connection.send(&request).expect("is answered").0, 200);
    assert_eq!(connection.send(&head("Content-Length: 1000000000")).expect("is answered").0, 413);

    let mut connection = client.connect().expect("connects");
    assert_eq!(connection.send(&request).expect("is answered").0, 200);
    assert_eq!(connection.send(&expecting.replace(token, "wrong")).expect("is answered").0, 403);
    assert!(connection.headers().contains("connection: close"), "a body that never comes is skipped");

    let large = |bytes| json!({ "plaintext": "A".repeat(bytes) });
    (0..10).for_each(|_| drop(client.post(ENCRYPT, large(100_000)).expect(200)));
    client.post(ENCRYPT, large(3_000_000)).assert_error(413, "more than");
    assert_eq!(client.send("GET", "sys/health", &[("X-Long", &"a".repeat(200_000))], "").status, 431);
    assert_eq!(client.connect().expect("connects").send("nonsense\r\n\r\n").expect("is answered").0, 400);
}

async fn check_strangers(http: &HttpGroup, token: &str) {
    let (mut known, mut stranger) = (http.client(0, token), http.client(0, ""));
    encrypt(&mut known);
    let applied = http.status(0).await.applied;
    for number in 0..20 {
        stranger.token = format!("krt_{number:064}");
        let reply = stranger.send("POST", ENCRYPT, &[], PLAINTEXT);
        assert!(reply.status == 403 && reply.headers.contains("connection: close"), "{reply:?}");
        stranger.post("auth/jwt/login", json!({ "role": "none", "jwt": "a.b.c" })).expect(400);
    }
    assert_eq!(http.status(0).await.applied, applied, "a stranger has written to the log");
    let log = http.members[0].log();
    assert!(!log.contains("krt_") && log.matches(Event::LoginRefused.code()).count() == 1, "{log}");
    assert_eq!(log.matches(Event::RequestRefused.code()).count(), 1, "{log}");

    // Silent strangers replace each other, and keep nobody out.
    let mut silent = Vec::from_iter((0..140).map(|_| stranger.connect().expect("connects")));
    silent[0].read().expect_err("has given way");
    encrypt(&mut known);
    encrypt(&mut http.client(0, token));
}

async fn check_audit_log(http: &HttpGroup, token: &str) {
    let count = async |action: &str| {
        let all = run(http, 0, "audit export", Exit::Done).await;
        assert!(!all.contains(token));
        let records = all.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        records.filter(|record| record["who"] == "client:shop" && record["action"] == action).count()
    };
    let logins = count("login").await;
    assert!(count("generate").await > 0 && count("encrypt").await == 0);
    run_json(http, "option set audit_uses true").await;
    (0..3).for_each(|_| drop(encrypt(&mut http.client(0, token))));
    http.client(0, token).post("secret/data/a", json!({ "data": {} })).expect(200);
    eventually(async || Some(count("encrypt").await).filter(|it| *it == 3).ok_or("lacks uses".into())).await;
    assert_eq!(count("login").await, logins, "a connection is recorded as a login");
}

async fn check_quotas(http: &HttpGroup, shop: &str, bank: &str) {
    // One connection carries the requests of two clients, and counts for the last one.
    let mut proxy = http.client(0, shop);
    for _ in 0..2 {
        proxy.token = shop.into();
        proxy.get("transit/keys/orders").expect(200);
        proxy.token = bank.into();
        proxy.get("transit/keys/orders").expect(404);
        proxy.send("GET", "transit/keys/orders", &[("X-Vault-Namespace", "shop")], "").expect(403);
        proxy.token.clear();
        proxy.get("transit/keys/orders").expect(403);
    }
    run_lines(http, "client quota set bank --connections 1 --objects 1").await;
    let mut busy = proxy.connect().expect("connects");
    let head =
        format!("POST /v1/transit/random HTTP/1.1\r\nX-Vault-Token: {bank}\r\nExpect: 100-continue\r\n");
    assert_eq!(busy.send(&format!("{head}Content-Length: 2\r\n\r\n")).expect("is answered").0, 100);
    assert!(
        !proxy.try_send("GET", "sys/health", &[], "").is_ok_and(|reply| reply.status == 200),
        "it has given way"
    );
    http.client(0, bank).get("transit/keys/orders").assert_error(429, "1 connections of client 'bank'");
    http.client(0, "").with_certificate(http.path("bank")).post("auth/cert/login", json!({})).expect(429);
    assert_eq!(run_json(http, "client list-tokens bank").await["tokens"].as_array().map(Vec::len), Some(1));
    encrypt(&mut http.client(0, shop));
    assert_eq!(busy.send("{}").expect("is answered").0, 200);

    run_lines(http, "client quota set bank --connections 9").await;
    http.client(0, bank)
        .post("transit/keys/pair", json!({ "type": "ecdsa-p256" }))
        .assert_error(429, "quota");
    run_lines(http, "client quota set shop --calls 2").await;
    let mut limited = http.client(0, shop);
    (0..4).for_each(|_| drop(encrypt(&mut limited)));
    wait_for_event(http, 0, Event::QuotaReached, "2 calls per second").await;
    run_lines(http, "client quota set shop --calls 1000").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_serves_until_the_last_one() {
    let mut http = HttpGroup::form(&[Embedded; 3]).await;
    let token = http.add_client("shop").await;
    let mut clients = [0, 1, 2].map(|index| http.client(index, &token));
    clients[1].post("transit/keys/orders", json!({})).expect(200);
    let first = encrypt(&mut clients[0]);
    for version in 2..=7 {
        // A change that one member has answered holds at the others at once.
        clients[version % 3].post("transit/keys/orders/rotate", json!({})).expect(200);
        clients.iter_mut().for_each(|client| assert_eq!(encrypt(client)["key_version"], version));
        let minimum = 1 + version % 2;
        clients[version % 3]
            .post("transit/keys/orders/config", json!({ "min_decryption_version": minimum }))
            .expect(200);
        for client in &mut clients {
            client.post("transit/decrypt/orders", first.clone()).expect(if minimum == 1 { 200 } else { 400 });
        }
    }

    // A request whose body is late does not hold up the read barrier, which it shares with all others.
    clients[0].post("secret/data/shared", json!({ "data": {} })).expect(200);
    let unknown = format_request("POST", ENCRYPT, &format!("krt_{:064}", 0), PLAINTEXT);
    for client in &mut clients {
        let mut late = client.connect().expect("connects");
        assert_eq!(late.send(unknown.trim_end_matches(PLAINTEXT)).expect("is answered").0, 403);
        assert_eq!(client.get("secret/data/shared").expect(200)["warnings"], Value::Null);
    }

    // A change goes on without its client.
    let mut leaving = clients[2].connect().expect("connects");
    leaving
        .write(&format_request("POST", "transit/keys/left", &token, r#"{"type":"rsa-2048"}"#))
        .expect("sends");
    drop(leaving);
    eventually(async || {
        let reply = http.client(1, &token).get("transit/keys/left");
        if reply.status == 200 { Ok(()) } else { Err(reply.text) }
    })
    .await;

    let primary = http.primary(1).await;
    let (next, last) = ((primary + 1) % 3, (primary + 2) % 3);
    http.kill(primary);
    let newest = encrypt(&mut clients[last]);
    clients[next].post("secret/data/during", json!({ "data": { "a": 1 } })).expect(200);
    clients[last].post("transit/keys/during", json!({})).expect(200);
    assert_eq!(clients[last].get("secret/data/during").data()["data"]["a"], 1);

    http.kill(next);
    let mut new = http.client(last, &token);
    assert_eq!(new.post("transit/decrypt/orders", newest).data()["plaintext"], "aGk=");
    new.send("POST", "transit/encrypt/during", &[], PLAINTEXT).expect(200);
    new.get("sys/health").expect(200);
    // With a wait for a quorum in each of them, these would exceed the time of the test.
    (0..500).for_each(|_| drop(encrypt(&mut new)));
    // The first change waits for an election, and the others know that none has come.
    new.post("secret/data/late", json!({ "data": {} })).assert_error(503, "has reached no quorum");
    new.post("secret/data/late", json!({ "data": {} })).assert_error(503, "the change was not made");
    for path in ["transit/keys/late", "transit/keys/orders/rotate"] {
        new.post(path, json!({})).assert_error(503, "quorum");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hanging_token_costs_one_connection() {
    let http = HttpGroup::form(&[Embedded, Embedded, Shim]).await;
    let token = http.add_client("shop").await;
    let mut client = http.client(2, &token);
    client.post("transit/keys/tokens", json!({ "type": "ecdsa-p256" })).expect(200);
    let sign =
        |client: &mut HttpClient| client.try_send("POST", "transit/sign/tokens", &[], r#"{"input":"aGk="}"#);
    sign(&mut client).expect("is answered").expect(200);
    http.members[2].set_token_faults("C_Sign hang");
    // The health check may notice the fault before a request does.
    eventually(async || {
        let mut client = http.client(2, &token);
        let _ = sign(&mut client);
        client
            .try_send("GET", "sys/health", &[], "")
            .and_then(|it| if it.status == 503 { Ok(()) } else { Err(it.text) })
    })
    .await;
    eventually(async || {
        sign(&mut http.client(2, &token)).and_then(|it| if it.status == 200 { Ok(()) } else { Err(it.text) })
    })
    .await;
}
