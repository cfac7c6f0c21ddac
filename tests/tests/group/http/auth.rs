//! The routes under `auth/`.

use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{run, run_json, run_lines};
use keyraft_tests::eventually;
use keyraft_tests::http::{HttpClient, HttpGroup};
use serde_json::json;

const LOOKUP: &str = "auth/token/lookup-self";
const RENEW: &str = "auth/token/renew-self";
const CERTIFICATE_LOGIN: &str = "auth/cert/login";

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_issued_renewed_and_ended() {
    let http = HttpGroup::form(&[Embedded; 2]).await;
    let shop = http.add_client("shop").await;
    http.add_client("bank").await;
    check_routes(&mut http.client(1, &shop));
    check_certificate_login(&http);
    let audit = run(&http, 1, "audit export", Exit::Done).await;
    let is_refused = |line: &str| {
        [r#""action":"login""#, r#""outcome":"refused""#, "shop"].iter().all(|it| line.contains(it))
    };
    assert!(audit.lines().any(is_refused) && http.members[1].log().contains("the proof is valid"), "{audit}");
    let tokens = run_json(&http, "client list-tokens shop").await;
    assert_eq!(
        tokens["tokens"].as_array().map(Vec::len),
        Some(2),
        "a refused login has left a token: {tokens}"
    );

    // Each of these ends a token on a connection that is open.
    let used = |token: &str| {
        let mut client = http.client(1, token);
        client.post("transit/random", json!({})).expect(200);
        client
    };
    let mut revoked = used(&shop);
    http.client(0, &shop).post("auth/token/revoke-self", json!(null)).expect(204);
    revoked.post("transit/random", json!({})).assert_error(403, "permission denied");
    revoked.post(RENEW, json!({})).expect(403);

    let mut removed = used(&http.token("bank").await);
    run_lines(&http, "client remove bank").await;
    removed.post("transit/random", json!({})).expect(403);

    revoked.token = http.token("shop --ttl 2s").await;
    eventually(async || {
        let mut reply = http.client(1, &revoked.token).get(LOOKUP);
        if reply.status == 403 { Ok(()) } else { Err(reply.json["data"]["ttl"].take().to_string()) }
    })
    .await;
    revoked.post("transit/random", json!({})).assert_error(403, "has expired");
    revoked.post(RENEW, json!({})).expect(403);

    // A client without a partition can still end its token.
    let mut without_grant = used(&http.token("shop").await);
    run_json(&http, "client revoke shop --partition shop").await;
    without_grant.post("transit/random", json!({})).expect(403);
    without_grant.post("auth/token/revoke-self", json!({})).expect(204);
}

fn check_routes(client: &mut HttpClient) {
    let found = client.get(LOOKUP).data();
    assert_eq!(
        (&found["id"], &found["type"], &found["renewable"]),
        (&json!(client.token), &json!("service"), &json!(true))
    );
    assert!((1..=3600).contains(&found["ttl"].as_u64().expect("is a number")), "{found}");
    let renewed = client.post(RENEW, json!({ "increment": "2h" })).expect(200);
    assert_eq!(
        (&renewed["auth"]["client_token"], &renewed["auth"]["accessor"]),
        (&found["id"], &found["accessor"])
    );
    assert_eq!((&renewed["auth"]["lease_duration"], &renewed["data"]), (&json!(7200), &json!(null)));
    assert!(client.get(LOOKUP).data()["expire_time"].as_str() > found["expire_time"].as_str());

    // A refused renewal extends nothing.
    let ends = client.get(LOOKUP).data()["expire_time"].clone();
    client.send("POST", RENEW, &[("X-Vault-Namespace", "bank")], r#"{"increment":"5h"}"#).expect(403);
    client.post(&format!("bank/{RENEW}"), json!({ "increment": "5h" })).expect(403);
    client.post(RENEW, json!({ "increment": "soon" })).assert_error(400, "increment");
    assert_eq!(client.get(&format!("shop/{LOOKUP}")).data()["expire_time"], ends);
    let capped =
        client.post(RENEW, json!({ "increment": "30d" })).expect(200)["auth"]["lease_duration"].as_u64();
    assert!(capped > Some(80_000) && capped <= Some(86_400), "{capped:?}");

    client.get(RENEW).expect(405);
    client.post("auth/token/create", json!({})).assert_error(400, "keyraft client");
    client.post("auth/kubernetes/login", json!({ "jwt": "a.b.c" })).assert_error(400, "role and jwt");
    client.token.clear();
    client.get(LOOKUP).assert_error(403, "no access token");
}

fn check_certificate_login(http: &HttpGroup) {
    let with_certificate = |name: &str, token: &str| http.client(1, token).with_certificate(http.path(name));
    http.client(1, "").post(CERTIFICATE_LOGIN, json!({})).assert_error(400, "no usable client certificate");
    with_certificate("shop", "").list("transit/keys").assert_error(403, "no access token");
    let mut client = with_certificate("shop", "a stale token");
    client.post(CERTIFICATE_LOGIN, json!({ "name": "bank" })).assert_error(400, "of the client 'shop'");
    client.post(&format!("bank/{CERTIFICATE_LOGIN}"), json!({})).expect(403);
    let auth = client.post(CERTIFICATE_LOGIN, json!({ "name": "shop" })).expect(200)["auth"].clone();
    assert_eq!((&auth["metadata"]["client"], &auth["token_type"]), (&json!("shop"), &json!("service")));
    let token = auth["client_token"].as_str().expect("is text");

    http.client(0, token).post("transit/keys/orders", json!({})).expect(200);
    http.client(0, token).post(RENEW, json!({})).assert_error(403, "only with that certificate");
    with_certificate("bank", token).post(RENEW, json!({})).assert_error(403, "only with that certificate");
    with_certificate("shop", token).post(RENEW, json!({})).expect(200);
    // The token decides, and not the certificate.
    with_certificate("bank", token).get("transit/keys/orders").expect(200);
}
