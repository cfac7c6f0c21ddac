//! Text from users: configuration files, names of key types, PEM, DER signatures.

use crate::run::fuzz;
use keyraft_client::objects::ecdsa;
use keyraft_core::domain::{Curve, GrantScope, KeyAlgorithm, Release};
use keyraft_node::config::{Config, example};
use keyraft_node::declared::file::Source;
use keyraft_node::declared::plan::{Context, plan};
use keyraft_node::declared::present::Present;
use keyraft_node::encoding::{Encoding, from_pem, to_pem};
use keyraft_protocol::{GroupSettings, GroupStatus};
use std::path::Path;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn keyraft_toml() {
    let complete = "[member]\nname = 'a'\ndata = 'data'\nlisten = '127.0.0.1:7400'\nsocket_users = [1, 2]\n[token]\n\
                 module = '/lib/x.so'\npin_env = 'PIN'\nresidency = 'token'\nenvironment = { A = 'b' }\n[domain]\n\
                 name = 'd'\nsecret_file = 's'\n[timings]\nheartbeat_ms = 100\nelection_min_ms = 500\nelection_max_ms = 1000\n";
    // The placeholder in the example has to be replaced.
    let example = example().replace("a.example.net", "127.0.0.1");
    fuzz(vec![example.into_bytes(), complete.into()], |bytes| {
        Config::parse(Path::new("/etc/keyraft/keyraft.toml"), &text(bytes)).is_ok()
    });
}

#[test]
fn entries_of_a_grant() {
    fuzz(vec![b"key:a=sign,verify ring:r=encrypt values:v/=read".to_vec(), b"all".to_vec()], |bytes| {
        let parsed = GrantScope::parse(&Vec::from_iter(text(bytes).split(' ')));
        if let Ok(Some(scope)) = &parsed {
            assert_eq!(GrantScope::parse(&scope.entries()), parsed);
        }
        parsed.is_ok()
    });
}

#[test]
fn declared_state() {
    let status = GroupStatus {
        feature_level: Release::BUILT.newest_level,
        members: Vec::new(),
        ..crate::samples::status()
    };
    let (options, members, host_configs, bindings) = Default::default();
    let settings = GroupSettings { group: status.group, options, members, host_configs, bindings };
    let group = Present::new(status, settings, Vec::new());
    let sample = include_str!("../../../node/tests/commands/declared.toml").replace("[\"a\"]", "['a:1']");
    // This group has neither members nor partitions.
    let sample = sample.replace("\"default\"", "'empty'");
    let source = Source::read("f", sample.as_bytes()).expect("is text");
    plan(&source.parse().expect("is TOML"), &group, &Context::default()).expect("fits");
    fuzz(vec![sample.into()], |bytes| {
        let Ok(source) = Source::read("f", bytes) else { return false };
        let compare = |file| plan(&file, &group, &Context::default()).map_err(source.locator());
        let result = source.parse().and_then(compare);
        result.inspect_err(|error| assert!(error.message.starts_with("f, line "), "{error}")).is_ok()
    });
}

#[test]
fn pkcs11_uris() {
    let uri = "pkcs11:token=a%20b;slot-id=1;id=%01%ff;type=private?module-path=/x.so&pin-source=file:/pin";
    fuzz(vec![uri.into()], |bytes| keyraft_token::KeyUri::parse(&text(bytes)).is_ok());
}

#[test]
fn client_toml() {
    let groups = "[[group]]\nsockets = ['/run/a', '/run/b']\nslot = 7\ntimeout_ms = 1000\n[[group]]\nsockets = ['/c']\n";
    let dir = tempfile::tempdir().expect("creates a directory");
    fuzz(vec![groups.into()], |bytes| keyraft_client::config::parse(&text(bytes), dir.path()).is_ok());
}

#[test]
fn key_type_names() {
    let names = KeyAlgorithm::supported().map(|kind| kind.to_string().into_bytes());
    fuzz(names.collect(), |bytes| {
        let Ok(kind) = text(bytes).parse::<KeyAlgorithm>() else { return false };
        assert_eq!(kind.to_string().parse(), Ok(kind));
        true
    });
}

#[test]
fn pem_hexadecimal_and_base64() {
    let seeds =
        vec![to_pem("PUBLIC KEY", &[7; 100]).into_bytes(), b"00 ff 1A".to_vec(), b"AAEC/w==".to_vec()];
    fuzz(seeds, |bytes| {
        let decoded = [Encoding::Hex, Encoding::Base64].map(|encoding| encoding.decode(bytes, "x").is_ok());
        from_pem(bytes).is_some() | decoded.contains(&true)
    });
}

#[test]
fn key_files() {
    let pkcs8 = [&b"\x30\x2E\x02\x01\x00\x30\x05\x06\x03\x2B\x65\x70\x04\x22\x04\x20"[..], &[7; 32]].concat();
    let ssh = format!("no-pty ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI{} me", "B".repeat(43));
    let jwk = br#"{"keys": [{"kty": "oct", "k": "AQID", "alg": "HS256", "x5c": []}]}"#;
    let bind = format!("Private-key-format: v1.3\nAlgorithm: 13\nPrivateKey: {}A=", "B".repeat(42));
    let dnskey = format!("zone.test. IN DNSKEY 257 3 8 AwEAAf//{}", "/".repeat(344));
    fuzz(
        vec![to_pem("PRIVATE KEY", &pkcs8).into(), pkcs8, ssh.into(), jwk.into(), bind.into(), dnskey.into()],
        |bytes| {
            keyraft_key_file::may_hold_key(bytes);
            keyraft_key_file::read::<keyraft_custody::FileError>(bytes, &mut || Ok(Vec::new().into())).is_ok()
        },
    );
}

#[test]
fn transit_keys() {
    use keyraft_key_file::transit;
    let backup = |kind: u32, entry: &str| {
        format!(
            r#"{{"policy":{{"name":"k","type":{kind},"keys":{{"2":{entry}}},"derived":false,"convergent_encryption":false,
            "latest_version":2,"archive_min_version":1,"min_decryption_version":2,"min_encryption_version":0,
            "deletion_allowed":false,"auto_rotate_period":0}},"archived_keys":{{"keys":[{entry},{entry}]}}}}"#
        )
    };
    let secret = data_encoding::BASE64.encode(&[7; 32]);
    let aes = backup(0, &format!(r#"{{"key":"{secret}","hmac_key":"{secret}","creation_time":1}}"#));
    // The generator of P-256.
    let ec = r#"{"creation_time":1,"ec_d":1,"rsa_key":{"N":15,"E":3,"D":3,"Primes":[3,5]},
        "ec_x":48439561293906451759052585252797914202762949526041747995844080717082404635286,
        "ec_y":36134250956749795798585127919587881956611106672985015071877198253568414405109}"#;
    let curve = b"\xA0\x0A\x06\x08\x2A\x86\x48\xCE\x3D\x03\x01\x07";
    let pem = to_pem("EC PRIVATE KEY", &[&b"\x30\x31\x02\x01\x01\x04\x20"[..], &[7; 32], curve].concat());
    let export =
        |kind, key| serde_json::json!({"data": {"keys": {"1": key}, "name": "k", "type": kind}}).to_string();
    let table = format!("Key    Value\nbackup {}\n", data_encoding::BASE64.encode(aes.as_bytes()));
    let seeds = [table, aes, backup(1, ec), export("hmac", secret), export("ecdsa-p256", pem)];
    fuzz(seeds.map(String::into_bytes).into(), |bytes| {
        let named = [None, Some(KeyAlgorithm::Ed25519), Some(KeyAlgorithm::GenericSecret { bytes: 32 })];
        let keys = Vec::from_iter(named.into_iter().filter_map(|named| transit::read(bytes, named).ok()));
        for numbers in
            keys.iter().map(|key| Vec::from_iter(key.versions.iter().map(|version| version.number)))
        {
            assert!(numbers[0] > 0 && numbers.is_sorted_by(|a, b| a < b));
        }
        transit::is_recognized(bytes) && !keys.is_empty()
    });
}

#[test]
fn signatures_in_der() {
    fuzz(vec![ecdsa::to_der(&[0x90; 64])], |bytes| {
        let curves = [Curve::P256, Curve::P384, Curve::P521];
        curves.map(|curve| ecdsa::from_der(bytes, curve).is_some()).contains(&true)
    });
}
