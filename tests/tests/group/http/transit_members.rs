//! What members keep of rings and partitions never outlives a change of them, and needs no quorum.

use super::transit::{MESSAGE, encoded, write};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use data_encoding::BASE64URL_NOPAD;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{run_json, run_lines};
use keyraft_tests::http::{HttpClient, HttpGroup};
use serde_json::{Value, json};

/// A valid request for each route that names a key: the operations of a scope that it needs, its method, its path and
/// its body. The ring `k` encrypts, and `s` signs. Those that need nothing only need a scope that names the ring.
fn requests(client: &mut HttpClient) -> Vec<(&'static str, &'static str, &'static str, Value)> {
    let input = json!({ "input": MESSAGE });
    let plaintext = json!({ "plaintext": MESSAGE });
    let ciphertext = json!({ "ciphertext": write(client, "encrypt/k", plaintext.clone())["ciphertext"] });
    let signed =
        json!({ "input": MESSAGE, "signature": write(client, "sign/s", input.clone())["signature"] });
    let hmac = json!({ "input": MESSAGE, "hmac": write(client, "hmac/k", input.clone())["hmac"] });
    vec![
        ("", "GET", "keys/k", Value::Null),
        ("encrypt", "POST", "encrypt/k", plaintext.clone()),
        ("encrypt", "POST", "encrypt/k", json!({ "batch_input": [plaintext] })),
        ("encrypt", "POST", "datakey/plaintext/k", Value::Null),
        ("encrypt", "POST", "datakey/wrapped/k", Value::Null),
        ("decrypt", "POST", "decrypt/k", ciphertext.clone()),
        ("decrypt", "POST", "decrypt/k", json!({ "batch_input": [ciphertext] })),
        ("encrypt,decrypt", "POST", "rewrap/k", ciphertext),
        ("sign", "POST", "sign/s", input.clone()),
        ("sign", "POST", "sign/s", json!({ "batch_input": [input] })),
        ("sign", "POST", "hmac/k", input),
        ("verify", "POST", "verify/s", signed),
        ("verify", "POST", "verify/k", hmac),
        ("manage", "POST", "keys/new", Value::Null),
        ("manage", "POST", "keys/old/trim", json!({ "min_available_version": 2 })),
        ("manage", "POST", "keys/old/rotate", Value::Null),
        ("manage", "POST", "keys/old/config", json!({ "auto_rotate_period": "1h" })),
        ("manage", "DELETE", "keys/old", Value::Null),
    ]
}

fn status(client: &mut HttpClient, method: &str, path: &str, body: &Value) -> u16 {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    client.send(method, &format!("transit/{path}"), &[], &body).status
}

#[tokio::test]
async fn every_member_follows_rings_and_grants_at_once_and_serves_alone() {
    let mut http = HttpGroup::form(&[Embedded; 3]).await;
    let token = http.add_client("shop").await;
    let mut clients = [0, 1, 2].map(|index| http.client(index, &token));
    check_rotations(&mut clients);
    check_jwks(&http, &mut clients[0]).await;
    check_grants(&http, &mut clients[0]).await;
    check_namespaces(&http).await;

    let uses = requests(&mut clients[0]);
    let newcomer =
        &mut http.client(2, &http.add_client_with("late", "--kmip --partition shop --role user").await);
    http.kill(0);
    http.kill(1);
    for client in [&mut clients[2], newcomer] {
        for (_, method, path, body) in uses.iter().filter(|(needs, ..)| !["", "manage"].contains(needs)) {
            assert_eq!(status(client, method, path, body), 200, "{path}");
        }
    }
    assert_eq!(jwks(&http, 2, "shop/s").0, 200);
    clients[2].get("transit/keys/k").expect(200);
    clients[2].post("transit/keys/k/config", json!({ "deletion_allowed": true })).assert_error(503, "quorum");
}

/// Each member changes the ring in turn, while all have its listing.
fn check_rotations(clients: &mut [HttpClient; 3]) {
    let plaintext = json!({ "plaintext": MESSAGE });
    write(&mut clients[1], "keys/k", json!({}));
    let first = write(&mut clients[2], "encrypt/k", plaintext.clone());
    for round in 0..12 {
        let (at, is_hidden) = (round % 3, round % 2 == 0);
        let latest = write(&mut clients[at], "keys/k/rotate", Value::Null)["latest_version"].take();
        assert_eq!(latest, round + 2);
        for other in [1, 2, 0] {
            assert_eq!(
                write(&mut clients[(at + other) % 3], "encrypt/k", plaintext.clone())["key_version"],
                latest
            );
        }
        write(
            &mut clients[at],
            "keys/k/config",
            json!({ "min_decryption_version": 1 + u8::from(is_hidden) }),
        );
        for other in [1, 2, 0] {
            let status = status(&mut clients[(at + other) % 3], "POST", "decrypt/k", &first);
            assert_eq!(status, if is_hidden { 400 } else { 200 });
        }
    }
}

/// Without a token: the status, the headers and the body.
fn jwks(http: &HttpGroup, at: usize, path: &str) -> (u16, String, Value) {
    let mut connection = http.client(at, "").connect().expect("connects");
    let request = format!("GET /jwks/{path} HTTP/1.1\r\nHost: h\r\n\r\n");
    let (status, text) = connection.send(&request).expect("answers");
    let body = serde_json::from_str(text).expect("is JSON");
    (status, connection.headers().to_lowercase(), body)
}

async fn check_jwks(http: &HttpGroup, client: &mut HttpClient) {
    write(client, "keys/s", json!({ "type": "ecdsa-p256" }));
    for path in ["shop/s", "shop/absent", "absent/s", "shop/k"] {
        let (status, _, body) = jwks(http, 1, path);
        assert_eq!((status, body), (404, json!({ "errors": [] })), "{path}");
    }
    run_lines(http, "key-ring set s --partition shop --publish-jwks true").await;
    let description = write(client, "keys/s/rotate", Value::Null);
    assert!(description["latest_version"] == 1 && description["keys"]["2"].is_object(), "{description}");
    let signed = write(client, "sign/s", json!({ "input": MESSAGE, "marshaling_algorithm": "jws" }));
    let (status, headers, set) = jwks(http, 1, "shop/s");
    assert!(status == 200 && headers.contains("cache-control: public, max-age=300"), "{headers}");
    assert_eq!([&set["keys"][0]["kid"], &set["keys"][1]["kid"]], ["s:v2", "s:v1"]);
    let decode = |text: &Value| BASE64URL_NOPAD.decode(encoded(text)).expect("is base64url");
    let point = [vec![4], decode(&set["keys"][1]["x"]), decode(&set["keys"][1]["y"])].concat();
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point);
    key.verify(b"a message", &decode(&signed["signature"])).expect("the earlier version still signs");
}

/// One client gets one scope after another, on a connection and at a member that have served the previous one.
async fn check_grants(http: &HttpGroup, owner: &mut HttpClient) {
    write(owner, "keys/old", json!({}));
    write(owner, "keys/old/rotate", Value::Null);
    let settings =
        json!({ "min_decryption_version": 2, "min_encryption_version": 2, "deletion_allowed": true });
    write(owner, "keys/old/config", settings);
    let all = requests(owner);
    let narrow =
        &mut http.client(1, &http.add_client_with("narrow", "--kmip --partition shop --role user").await);
    for (needs, method, path, body) in &all {
        assert_eq!(status(narrow, method, path, body), if *needs == "manage" { 403 } else { 200 }, "{path}");
        assert_eq!(status(&mut http.client(1, "wrong"), method, path, body), 403, "{path}");
    }
    let shown = run_json(http, "key-ring show old --partition shop").await;
    let first =
        format!("key-ring/old/{} --partition shop", shown["versions"][0].as_str().expect("is a version"));
    run_lines(http, &format!("key protect {first}")).await;
    let lowered = json!({ "min_decryption_version": 1 });
    owner.post("transit/keys/old/config", lowered).assert_error(403, "only an operator changes its settings");
    run_lines(http, &format!("key unprotect {first}")).await;
    let hmac_key = format!(
        "key-ring/old/{}/hmac --partition shop",
        shown["versions"][1].as_str().expect("is a version")
    );
    run_lines(http, &format!("key protect {hmac_key}")).await;
    owner.delete("transit/keys/old").assert_error(403, "only an operator rotates or deletes");
    assert_eq!(run_json(http, "key-ring show old --partition shop").await["versions"], shown["versions"]);
    run_lines(http, "key protect key-ring/old --partition shop").await;
    for (_, method, path, body) in all.iter().filter(|(_, _, path, _)| path.starts_with("keys/old")) {
        assert_eq!(status(owner, method, path, body), 403, "protected: {path}");
    }
    run_lines(http, "key unprotect key-ring/old --partition shop").await;
    let grant = "client grant narrow --partition shop --role officer";
    run_lines(http, &format!("{grant} --allow ring:other=encrypt")).await;
    for (_, method, path, body) in &all {
        assert_eq!(status(narrow, method, path, body), 403, "{path}");
    }
    narrow.list("transit/keys").expect(404);
    for granted in ["encrypt", "decrypt", "sign", "verify", "manage"] {
        let scope = ["k", "s", "old", "new"].map(|ring| format!("--allow ring:{ring}={granted}")).join(" ");
        run_lines(http, &format!("{grant} {scope}")).await;
        for (needs, method, path, body) in &all {
            let status = status(narrow, method, path, body);
            let is_permitted = ["", granted].contains(needs);
            assert!(if is_permitted { status < 300 } else { status == 403 }, "{granted}: {path}: {status}");
        }
    }
    run_lines(http, "client revoke narrow --partition shop").await;
    for (_, method, path, body) in
        all.iter().chain(&[("", "LIST", "keys", Value::Null), ("", "POST", "random", Value::Null)])
    {
        assert_eq!(status(narrow, method, path, body), 403, "{path}");
    }
}

async fn check_namespaces(http: &HttpGroup) {
    let both = &mut http.client(1, &http.add_client("both").await);
    let in_shop = [("X-Vault-Namespace", "shop/")];
    both.send("GET", "transit/keys/k", &in_shop, "").assert_error(403, "has no partition 'shop'");
    run_lines(http, "client grant both --partition shop --role user").await;
    assert_eq!(write(both, "keys/k", json!({}))["latest_version"], 1);
    let plaintext = json!({ "plaintext": MESSAGE });
    assert_eq!(write(both, "encrypt/k", plaintext.clone())["key_version"], 1);
    assert_eq!(
        both.send("POST", "transit/encrypt/k", &in_shop, &plaintext.to_string()).data()["key_version"],
        13
    );
    assert_eq!(both.post("shop/transit/encrypt/k", plaintext.clone()).data()["key_version"], 13);
    run_lines(http, "client revoke both --partition both").await;
    both.post("transit/encrypt/k", plaintext.clone()).assert_error(403, "has lost the partition");
    both.post("shop/transit/encrypt/k", plaintext.clone()).expect(200);

    // A client with the same name gets nothing of what its predecessor has listed.
    run_lines(http, "client remove both").await;
    std::fs::remove_dir_all(http.path("both")).expect("removes its folder");
    let successor = &mut http.client(1, &http.add_client_with("both", "--kmip --partition both").await);
    successor.post("shop/transit/encrypt/k", plaintext).assert_error(403, "has no partition 'shop'");
}
