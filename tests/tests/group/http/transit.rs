//! The formats, batches and limits of `transit/`, and the conventions of the port, at one member. OpenSSL verifies the
//! signatures.

use data_encoding::{BASE64, BASE64URL_NOPAD, HEXLOWER};
use keyraft_core::limits::{OPERATION_DATA_MAX_BYTES, RANDOM_MAX_BYTES};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::commands::run_lines;
use keyraft_tests::http::{HttpClient, HttpGroup};
use serde_json::{Value, json};

/// "a message"
pub const MESSAGE: &str = "YSBtZXNzYWdl";

pub fn write(client: &mut HttpClient, path: &str, body: Value) -> Value {
    client.post(&format!("transit/{path}"), body).data()
}

#[track_caller]
fn refuse(client: &mut HttpClient, path: &str, body: Value, part: &str) {
    client.post(&format!("transit/{path}"), body).assert_error(400, part);
}

/// What follows `vault:vN:`.
pub fn encoded(text: &Value) -> &[u8] {
    text.as_str().and_then(|text| text.rsplit(':').next()).expect("is a text").as_bytes()
}

fn decoded(text: &Value) -> Vec<u8> {
    BASE64.decode(encoded(text)).expect("is base64")
}

#[tokio::test]
async fn transit_has_the_formats_and_conventions_of_openbao() {
    let http = HttpGroup::form(&[Embedded]).await;
    let client = &mut http.client(0, &http.add_client("shop").await);
    assert_eq!(client.list("transit/keys").expect(404), json!({ "errors": [] }));
    check_encryption(client);
    check_versions(client);
    check_signatures(&http, client);
    check_hmacs(client);
    check_batches(client);
    check_refusals(client);
    check_conventions(&http, client);
}

#[tokio::test]
async fn each_kind_of_ring_works_on_softhsm() {
    let http = HttpGroup::form(&[SoftHsm]).await;
    // SoftHSM cannot unwrap Ed25519 keys.
    run_lines(&http, "option set allow_inmemory_import true").await;
    let client = &mut http.client(0, &http.add_client("shop").await);
    for key in ["aes256-gcm96", "ecdsa-p384", "ed25519", "rsa-2048", "hmac"] {
        write(
            client,
            &format!("keys/{key}"),
            json!({ "type": key, "key_size": if key == "hmac" { 32 } else { 0 } }),
        );
        write(client, &format!("keys/{key}/rotate"), Value::Null);
        let signs = !["aes256-gcm96", "hmac"].contains(&key);
        for (route, field) in [("hmac", "hmac")].into_iter().chain(signs.then_some(("sign", "signature"))) {
            let mut body = json!({ "input": MESSAGE, "algorithm": "sha2-512" });
            body[field] = write(client, &format!("{route}/{key}"), body.clone())[field].take();
            assert_eq!(write(client, &format!("verify/{key}"), body)["valid"], true, "{route}/{key}");
        }
    }
    let sealed = write(client, "encrypt/aes256-gcm96", json!({ "plaintext": MESSAGE }));
    assert_eq!(write(client, "decrypt/aes256-gcm96", sealed)["plaintext"], MESSAGE);
}

fn check_encryption(client: &mut HttpClient) {
    let key = write(client, "keys/Data_1.x", json!({ "derived": false, "auto_rotate_period": "30d" }));
    assert_eq!((&key["type"], &key["auto_rotate_period"]), (&json!("aes256-gcm96"), &json!(2_592_000)));
    assert!(key["keys"]["1"].as_u64() > Some(1_700_000_000), "{key}");
    assert_eq!(write(client, "keys/Data_1.x", json!({ "type": "ed25519" })), key);
    for bytes in [0, 1, 5000, OPERATION_DATA_MAX_BYTES] {
        let plaintext = BASE64.encode(&vec![7; bytes]);
        let sealed =
            write(client, "encrypt/Data_1.x", json!({ "plaintext": plaintext, "associated_data": "YQ==" }));
        let ciphertext = &sealed["ciphertext"];
        assert_eq!((decoded(ciphertext).len(), &sealed["key_version"]), (12 + bytes + 16, &json!(1)));
        let opened =
            write(client, "decrypt/Data_1.x", json!({ "ciphertext": ciphertext, "associated_data": "YQ==" }));
        assert!(opened["plaintext"] == plaintext, "{bytes}");
        refuse(client, "decrypt/Data_1.x", json!({ "ciphertext": ciphertext }), "associated data");
    }
    let too_long = BASE64.encode(&vec![7; OPERATION_DATA_MAX_BYTES + 1]);
    refuse(client, "encrypt/Data_1.x", json!({ "plaintext": too_long }), "transit/datakey");
    let data_key = write(client, "datakey/plaintext/Data_1.x", json!({ "bits": "512" }));
    assert_eq!(decoded(&data_key["plaintext"]).len(), 64);
    let opened = write(client, "decrypt/Data_1.x", json!({ "ciphertext": data_key["ciphertext"] }));
    assert_eq!(opened["plaintext"], data_key["plaintext"]);
    assert_eq!(write(client, "datakey/wrapped/Data_1.x", json!(null)).get("plaintext"), None);
}

fn check_versions(client: &mut HttpClient) {
    write(client, "keys/k", json!({ "type": "aes128-gcm96" }));
    let old = write(client, "encrypt/k", json!({ "plaintext": MESSAGE }))["ciphertext"].take();
    let v0 = old.as_str().expect("is a text").replace(":v1:", ":v0:");
    assert_eq!(write(client, "keys/k/rotate", json!(null))["latest_version"], 2);
    assert_eq!(write(client, "decrypt/k", json!({ "ciphertext": v0 }))["plaintext"], MESSAGE);
    let new = write(client, "rewrap/k", json!({ "ciphertext": old }));
    assert_eq!(new["key_version"], 2);
    assert_eq!(write(client, "encrypt/k", json!({ "plaintext": "", "key_version": "1" }))["key_version"], 1);

    assert_eq!(write(client, "keys/k/config", json!({ "min_decryption_version": 2 }))["keys"].get("1"), None);
    refuse(client, "decrypt/k", json!({ "ciphertext": old }), "too old");
    refuse(client, "keys/k/trim", json!({ "min_available_version": 2 }), "first raise both");
    write(client, "keys/k/config", json!({ "min_decryption_version": 1, "min_encryption_version": 2 }));
    assert_eq!(write(client, "decrypt/k", json!({ "ciphertext": old }))["plaintext"], MESSAGE);
    refuse(client, "encrypt/k", json!({ "plaintext": "", "key_version": 1 }), "too old");
    write(client, "keys/k/config", json!({ "min_decryption_version": 2 }));
    assert_eq!(
        write(client, "keys/k/trim", json!({ "min_available_version": 2 }))["min_available_version"],
        2
    );
    refuse(client, "keys/k/config", json!({ "min_decryption_version": 1 }), "trimmed");
    assert_eq!(write(client, "decrypt/k", json!({ "ciphertext": new["ciphertext"] }))["plaintext"], MESSAGE);

    assert_eq!(client.list("transit/keys/").data()["keys"], json!(["Data_1.x", "k"]));
    assert_eq!(client.get("transit/keys?list=true&after=Data_1.x&limit=1").data()["keys"], json!(["k"]));
    client.delete("transit/keys/k").assert_error(400, "deletion is not allowed");
    write(client, "keys/k/config", json!({ "deletion_allowed": "true" }));
    client.delete("transit/keys/k").expect(204);
    assert_eq!(client.get("transit/keys/k").expect(404), json!({ "errors": [] }));
    refuse(client, "encrypt/k", json!({ "plaintext": "" }), "creates none by encrypting");
    // The name now means another key, although this member has listed the old one.
    write(client, "keys/k", json!({}));
    assert_eq!(write(client, "encrypt/k", json!({ "plaintext": "" }))["key_version"], 1);
    refuse(client, "decrypt/k", json!({ "ciphertext": old }), "another key");
}

fn check_signatures(http: &HttpGroup, client: &mut HttpClient) {
    let pss = |salt| format!("-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:{salt}");
    std::fs::write(http.path("message"), "a message").expect("writes");
    for (key, options, for_openssl) in [
        ("ecdsa-p256", json!({ "signature_algorithm": "pkcs1v15", "key_version": "0" }), "-sha256".into()),
        ("ecdsa-p256", json!({ "hash_algorithm": "sha2-512" }), "-sha512".into()),
        ("ecdsa-p384", json!({ "algorithm": "sha3-384" }), "-sha3-384".into()),
        ("ecdsa-p521", json!({}), "-sha256".into()),
        ("rsa-2048", json!({}), format!("-sha256 {}", pss(222))),
        (
            "rsa-2048",
            json!({ "salt_length": "hash", "hash_algorithm": "sha2-384" }),
            format!("-sha384 {}", pss(48)),
        ),
        (
            "rsa-2048",
            json!({ "salt_length": 20, "hash_algorithm": "sha3-256" }),
            format!("-sha3-256 {}", pss(20)),
        ),
        (
            "rsa-2048",
            json!({ "signature_algorithm": "pkcs1v15", "hash_algorithm": "sha2-224" }),
            "-sha224".into(),
        ),
    ] {
        let description = write(client, &format!("keys/{key}"), json!({ "type": key }));
        let mut body = options.clone();
        body["input"] = MESSAGE.into();
        let signature = write(client, &format!("sign/{key}"), body.clone())["signature"].take();
        let public_key = description["keys"]["1"]["public_key"].as_str().expect("is PEM");
        std::fs::write(http.path("public.pem"), public_key).expect("writes");
        std::fs::write(http.path("signature"), decoded(&signature)).expect("writes");
        let arguments = format!("dgst {for_openssl} -verify public.pem -signature signature message");
        let mut openssl = std::process::Command::new("openssl");
        let verified = openssl.args(arguments.split(' ')).current_dir(http.path("")).output().expect("runs");
        assert!(verified.status.success(), "{key} {options}: {verified:?}");
        body["signature"] = signature;
        assert_eq!(write(client, &format!("verify/{key}"), body.clone())["valid"], true, "{key} {options}");
        body["input"] = "YQ==".into();
        assert_eq!(write(client, &format!("verify/{key}"), body)["valid"], false, "{key} {options}");
    }

    let digest = BASE64.encode(&keyraft_core::hash::sha256(b"a message"));
    for (key, bytes) in [("ecdsa-p521", 132), ("rsa-2048", 256)] {
        let body = json!({ "input": digest, "prehashed": true, "marshaling_algorithm": "jws", "salt_length": "hash" });
        let signature = write(client, &format!("sign/{key}/sha2-256"), body)["signature"].take();
        assert_eq!(BASE64URL_NOPAD.decode(encoded(&signature)).expect("is base64url").len(), bytes);
        let body = json!({ "input": MESSAGE, "signature": signature, "marshaling_algorithm": "jws" });
        assert_eq!(write(client, &format!("verify/{key}"), body)["valid"], true);
    }
    refuse(client, "verify/ecdsa-p256", json!({ "signature": "vault:v1:YQ==" }), "not DER");

    let public_key = write(client, "keys/ed", json!({ "type": "ed25519" }))["keys"]["1"]["public_key"].take();
    let public_key =
        aws_lc_rs::signature::UnparsedPublicKey::new(&aws_lc_rs::signature::ED25519, decoded(&public_key));
    for (input, message) in [(MESSAGE, "a message"), ("", "")] {
        let signature =
            write(client, "sign/ed", json!({ "input": input, "prehashed": true, "hash_algorithm": "none" }))
                ["signature"]
                .take();
        public_key.verify(message.as_bytes(), &decoded(&signature)).expect("is pure Ed25519");
        assert_eq!(
            write(client, "verify/ed", json!({ "input": input, "signature": signature }))["valid"],
            true
        );
    }
    for (key, short) in [("ed", "vault:v1:"), ("ed", "vault:v1:YQ=="), ("rsa-2048", "vault:v1:YQ==")] {
        assert_eq!(write(client, &format!("verify/{key}"), json!({ "signature": short }))["valid"], false);
    }
}

fn check_hmacs(client: &mut HttpClient) {
    assert_eq!(write(client, "keys/mac", json!({ "type": "hmac", "key_size": 80 }))["key_size"], 80);
    for (path, input, bytes) in [("mac", MESSAGE, 32), ("k/sha2-512", "", 64), ("ed/sha3-224", MESSAGE, 28)] {
        let hmac = write(client, &format!("hmac/{path}"), json!({ "input": input }))["hmac"].take();
        let (whole, verify) = (decoded(&hmac), format!("verify/{path}"));
        assert_eq!(whole.len(), bytes);
        assert_eq!(write(client, &verify, json!({ "input": input, "hmac": hmac }))["valid"], true);
        assert_eq!(write(client, &verify, json!({ "input": "YQ==", "hmac": hmac }))["valid"], false);
        for kept in [0, 16] {
            let cut = format!("vault:v1:{}", BASE64.encode(&whole[..kept]));
            assert_eq!(write(client, &verify, json!({ "input": input, "hmac": cut }))["valid"], false);
        }
    }
    refuse(client, "sign/mac", json!({}), "does not support signing");
}

fn check_batches(client: &mut HttpClient) {
    let item =
        |number: u16| json!({ "plaintext": BASE64.encode(&number.to_be_bytes()), "reference": number });
    let items = Vec::from_iter((0..1000).map(item));
    let mut sealed = write(client, "encrypt/k", json!({ "batch_input": items }))["batch_results"].take();
    let opened = write(client, "decrypt/k", json!({ "batch_input": sealed }))["batch_results"].take();
    for (number, item) in items.iter().enumerate() {
        assert_eq!(
            opened[number],
            json!({ "plaintext": item["plaintext"], "reference": number.to_string() })
        );
    }
    refuse(client, "encrypt/k", json!({ "batch_input": vec![item(0); 1001] }), "at most 1000 items");

    let bad = json!({ "ciphertext": "vault:v1:YQ==" });
    let mixed = json!([sealed[0].take(), bad]);
    let answer = client.post("transit/decrypt/k", json!({ "batch_input": mixed })).expect(400);
    let results = &answer["data"]["batch_results"];
    assert!(
        answer.get("errors").is_none()
            && results[0]["plaintext"] == "AAA="
            && results[1]["error"].is_string()
    );
    for (items, status) in [(&mixed, 207), (&json!([bad]), 400)] {
        let body = json!({ "batch_input": items, "partial_failure_response_code": "207" });
        client.post("transit/decrypt/k", body).expect(status);
    }
    let signed = write(client, "sign/ed", json!({ "batch_input": [{ "input": MESSAGE }, {}] }));
    let results = &signed["batch_results"];
    assert!(results[0]["signature"].is_string() && results[1]["error"] == "missing input", "{results}");
}

fn check_refusals(client: &mut HttpClient) {
    for (path, body) in [
        ("keys/new", json!({ "derived": true })),
        ("keys/new", json!({ "convergent_encryption": "true" })),
        ("keys/new", json!({ "exportable": 1 })),
        ("keys/new", json!({ "type": "chacha20-poly1305" })),
        ("keys/k/config", json!({ "allow_plaintext_backup": true })),
        ("encrypt/k", json!({ "plaintext": "", "nonce": "YWFhYWFhYWFhYWFh" })),
        ("encrypt/k", json!({ "batch_input": [{ "plaintext": "", "nonce": "YWFhYWFhYWFhYWFh" }] })),
        ("keys/new/import", json!({})),
        ("restore/new", json!({})),
    ] {
        refuse(client, path, body, "is not supported");
    }
    refuse(client, "encrypt/rsa-2048", json!({ "plaintext": "" }), "does not encrypt");
    refuse(client, "keys/new", json!({ "auto_rotate_period": "10m" }), "period of rotation");
    client.get("transit/keys/new").expect(404);
    client.get("transit/export/encryption-key/k").assert_error(400, "is not supported");
    client.get("transit/backup/k").assert_error(400, "is not supported");
    let wrapped = client.send("POST", "transit/random", &[("X-Vault-Wrap-TTL", "1m")], "");
    wrapped.assert_error(400, "is not supported");
    refuse(client, &format!("random/{}", RANDOM_MAX_BYTES + 1), json!({}), "random bytes");
}

fn check_conventions(http: &HttpGroup, client: &mut HttpClient) {
    let random = client.send("PUT", "transit/random/5", &[], r#"{"format": "hex", "colour": "red"}"#);
    assert!(random.headers.contains("cache-control: no-store"), "{}", random.headers);
    assert_eq!(random.json["warnings"], json!(["Endpoint ignored these unrecognized parameters: [colour]"]));
    assert_eq!(encoded(&random.data()["random_bytes"]).len(), 10);
    let sum = write(client, "hash/sha2-384", json!({ "input": MESSAGE }))["sum"].take();
    assert_eq!(sum, HEXLOWER.encode(&keyraft_core::hash::sha384(b"a message")));
    let with_context = client.post("transit/encrypt/k", json!({ "plaintext": "", "context": "YQ==" }));
    with_context.assert_error(200, "'context' has no effect");
    client.get("transit/encrypt/k").assert_error(405, "another method");
    client.get("pki/ca").assert_error(404, "unsupported path");
    client.get("transit/keys/ed/../k").assert_error(400, "'..'");
    assert_eq!(client.get("sys/internal/ui/mounts/secret/a/b").data()["options"]["version"], "2");

    let anybody = &mut http.client(0, "");
    let bearer = format!("Bearer {}", client.token);
    anybody.send("GET", "transit/keys/k", &[("Authorization", &bearer)], "").expect(200);
    assert_eq!(anybody.get("sys/health?sealedcode=299").expect(200)["sealed"], false);
    anybody.get("sys/seal-status").expect(200);
    // Neither answer waits for the body, which is never sent.
    for (token, status) in [(client.token.as_str(), 413), ("wrong", 403)] {
        let head = format!(
            "POST /v1/transit/encrypt/k HTTP/1.1\r\nHost: h\r\nX-Vault-Token: {token}\r\nContent-Length: {}\r\n\r\n",
            keyraft_openbao::BODY_MAX_BYTES + 1
        );
        assert_eq!(client.connect().expect("connects").send(&head).expect("answers").0, status);
    }
}
