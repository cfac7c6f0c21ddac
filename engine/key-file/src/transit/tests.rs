//! `tests/tests/clients/http/migration.py` reads the files of a real server, of every type.

use super::*;
use data_encoding::BASE64;
use keyraft_core::domain::Curve;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
/// The generator of P-256, which is the public key of the private key 1.
const X: &str = "48439561293906451759052585252797914202762949526041747995844080717082404635286";
const Y: &str = "36134250956749795798585127919587881956611106672985015071877198253568414405109";

fn secret(byte: u32) -> String {
    BASE64.encode(&[byte as u8; 32])
}

/// An AES key whose archive has the versions `first` to 5, of which 4 and 5 are visible.
fn backup(first: u32) -> Value {
    let entry = |number: u32| match number {
        0 => json!({"key": null, "hmac_key": null, "creation_time": 0}),
        _ => json!({"key": secret(number), "hmac_key": secret(100 + number), "creation_time": 1000 + number}),
    };
    let policy = json!({
        "name": "orders", "type": 0, "keys": {"4": entry(4), "5": entry(5)}, "derived": false,
        "convergent_encryption": false, "latest_version": 5, "archive_min_version": first, "min_decryption_version": 4,
        "min_encryption_version": 5, "deletion_allowed": true, "auto_rotate_period": 3_600_000_000_000_u64,
    });
    json!({"policy": policy, "archived_keys": {"keys": Vec::from_iter((first..=5).map(entry))}})
}

/// In the order of the server, which begins with the name.
fn to_text(mut backup: Value) -> String {
    let name = backup["policy"].as_object_mut().and_then(|policy| policy.remove("name")).expect("has one");
    let policy = backup["policy"].to_string();
    format!(r#"{{"policy":{{"name":{name},{},"archived_keys":{}}}"#, &policy[1..], backup["archived_keys"])
}

fn encoded(backup: Value) -> String {
    BASE64.encode(to_text(backup).as_bytes())
}

fn export(kind: &str, key: &str) -> String {
    json!({"data": {"keys": {"9": key, "10": key}, "name": "orders", "type": kind}}).to_string()
}

fn accepted(file: &str, named: Option<KeyAlgorithm>) -> TransitKey {
    assert!(is_recognized(file.as_bytes()) && crate::may_hold_key(file.as_bytes()), "{file}");
    read(file.as_bytes(), named).unwrap_or_else(|error| panic!("{}: {file}", error.message))
}

#[track_caller]
fn assert_refused(file: &str, named: Option<KeyAlgorithm>, reason: &str) {
    assert!(is_recognized(file.as_bytes()), "{file}");
    let FileError { message, help, .. } = read(file.as_bytes(), named).expect_err(reason);
    let text = format!("{message}: {help}");
    assert!(text.contains(reason) && !text.contains(&secret(5)[..12]), "{text}");
}

fn first_byte(key: Option<&Key>) -> Option<u32> {
    Some(key?.value.0[0].into())
}

#[test]
fn hidden_versions_keep_their_numbers_before_and_after_a_trim() {
    for first in [0, 1, 3] {
        let key = accepted(&encoded(backup(first)), None);
        let found = key.versions.iter().map(|version| {
            (
                version.number,
                version.created,
                first_byte(version.key.as_ref()),
                first_byte(version.hmac_key.as_ref()),
            )
        });
        let expected =
            (first.max(1)..=5).map(|it| (it, Some(1000 + u64::from(it)), Some(it), Some(100 + it)));
        assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
        let settings = RingSettings {
            min_decryption_version: 4,
            min_encryption_version: 5,
            rotation_seconds: 3600,
            publishes_jwks: false,
            has_hmac_keys: true,
            deletion_allowed: true,
        };
        assert_eq!((key.name.as_str(), key.settings), ("orders", Some(settings)));
    }
}

#[test]
fn backup_is_the_same_however_it_was_saved() {
    let field = encoded(backup(0));
    let lines = field.as_bytes().chunks(76).map(|line| String::from_utf8_lossy(line) + "\n");
    let (expected, wrapped) = (accepted(&field, None), String::from_iter(lines));
    for text in [
        format!("Key       Value\n---       -----\nbackup    {field}\n"),
        format!("data:\n  backup: {field}\nlease_duration: 0\n"),
        format!("HTTP/2 200\n\n{}", json!({"data": {"backup": field}, "warnings": null})),
        format!("{:#}\n", json!({"data": {"backup": field}})),
        wrapped,
        to_text(backup(0)),
        format!("{:#}", backup(0)),
    ] {
        assert_eq!(accepted(&text, None), expected);
        let windows = format!("\u{FEFF}{}", text.replace('\n', " \r\n"));
        let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        assert!(is_recognized(&utf16) && read(&utf16, None).is_ok_and(|key| key == expected), "{text}");
    }
}

#[test]
fn backup_that_is_unsupported_or_inconsistent_is_refused() {
    for (field, value, reason) in [
        ("/policy/derived", json!(true), "a derived key"),
        ("/policy/convergent_encryption", json!(true), "convergent"),
        ("/policy/type", json!(5), "for ChaCha20"),
        ("/policy/type", json!(11), "XChaCha20"),
        ("/policy/type", json!(10), "another system"),
        ("/policy/type", json!(8), "version 1: the key is invalid"),
        ("/policy/type", json!(3), "without its private"),
        ("/policy/latest_version", json!(6), "damaged"),
        ("/policy/latest_version", json!(secret(5)), "damaged"),
        ("/policy/archive_min_version", json!(1), "damaged"),
        ("/policy/min_decryption_version", json!(6), "damaged"),
        ("/policy/keys/5/key", json!(secret(6)), "damaged"),
        ("/archived_keys/keys/2/key", json!("AAAA"), "version 2"),
    ] {
        let mut changed = backup(0);
        *changed.pointer_mut(field).expect(field) = value;
        assert_refused(&encoded(changed), None, reason);
    }
    let field = encoded(backup(0));
    assert_refused(&field[..field.len() - 8], None, "cut off");
    assert_refused(&format!("backup {field}\nbackup {field}\n"), None, "further keys");
    assert_refused(&field, Some(KeyAlgorithm::Ed25519), "aes:256, not ed25519");
}

#[test]
fn hmac_keys_of_both_products_are_read() {
    for number in [10, 11] {
        let mut hmac = backup(0);
        (hmac["policy"]["type"], hmac["policy"]["key_size"]) = (json!(number), json!(32));
        let version = accepted(&encoded(hmac), Some(HMAC_KEY)).versions.remove(0);
        assert_eq!((first_byte(version.key.as_ref()), version.hmac_key), (Some(1), None));
    }
}

#[test]
fn huge_integers_must_be_exact() {
    let file = |x: &str| {
        let entry = json!({"ec_d": 1, "ec_x": "X", "ec_y": "Y", "creation_time": 1});
        let mut ec = backup(5);
        (ec["policy"]["type"], ec["policy"]["keys"]) = (json!(1), json!({"5": entry}));
        ec["archived_keys"]["keys"] = json!([entry]);
        to_text(ec).replace("\"X\"", x).replace("\"Y\"", Y)
    };
    assert_eq!(accepted(&file(X), Some(KeyAlgorithm::Ec(Curve::P256))).versions.len(), 1);
    assert_refused(&file("4.843956129390645e+76"), None, "not exact");
    assert_refused(&file(&"7".repeat(3000)), None, "not exact");
    assert_refused(&file(X).replace("\"ec_d\":1", "\"ec_d\":2"), None, "does not belong");
}

#[test]
fn export_needs_a_type_where_its_bytes_leave_a_doubt() {
    for kind in ["aes256-gcm96", "aes128-gcm96", "ed25519", "ecdsa-p256", "rsa-2048"] {
        let file = export(kind, &secret(5));
        assert_refused(&file, None, "--type secret:32");
        let version = accepted(&file, Some(HMAC_KEY)).versions.remove(0);
        assert_eq!((version.key, first_byte(version.hmac_key.as_ref())), (None, Some(5)));
    }
    for (kind, named) in [("aes256-gcm96", Some(AES)), ("hmac", None)] {
        let key = accepted(&export(kind, &secret(5)), named);
        let found = key.versions.iter().map(|version| (version.number, first_byte(version.key.as_ref())));
        assert_eq!((Vec::from_iter(found), key.settings), (vec![(9, Some(5)), (10, Some(5))], None));
    }
    let aes = export("aes256-gcm96", &secret(5));
    let many = BTreeMap::from_iter((1..=limits::RING_VERSIONS_MAX + 1).map(|number| (number, "")));
    assert_refused(&json!({"keys": many, "name": "a", "type": "hmac"}).to_string(), None, "more than 10000");
    assert_refused(&aes.repeat(2), Some(AES), "further keys");
    assert_refused(&aes.replace("\"9\"", "\"0\""), Some(AES), "damaged");
    assert_refused(&export("aes128-gcm96", &secret(5)), Some(AES), "another type");
    assert_refused(&export("ed25519", &secret(5)), Some(KeyAlgorithm::Ed25519), "without its private");
    assert_refused(&export("chacha20-poly1305", &secret(5)), Some(AES), "chacha20-poly1305");
    assert_refused(&format!("keys    map[1:{}]\nname    orders", secret(5)), Some(AES), "-format=json");
    assert_refused(r#"{"data": {"keys": {"1": 1799533313}, "latest_version": 1}}"#, None, "description");
}
