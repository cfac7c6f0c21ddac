//! BIND's key files, and the formats that are only named.

use super::shell;
use data_encoding::{BASE64, BASE64URL_NOPAD, HEXLOWER};
use keyraft_core::domain::{KeyAlgorithm, MlDsa};
use keyraft_core::key_encoding::PrivateKey;
use keyraft_custody::FileError;
use keyraft_key_file::{self as key_file, Content, KeyFile};
use keyraft_node::exit::Exit;
use keyraft_tests::commands::{run, run_json};
use keyraft_tests::{Group, TokenKind};
use serde_json::{Value, json};
use std::fs;

fn read(bytes: &[u8]) -> Result<KeyFile, FileError> {
    key_file::read(bytes, &mut || Ok(Vec::new().into()))
}

/// A name such as `Kzone.test.+013+04813` ends with it.
fn tag_of(name: &str) -> u16 {
    name[name.len() - 5..].parse().expect("is a number")
}

#[tokio::test(flavor = "multi_thread")]
async fn zone_is_signed_on_with_the_imported_keys() {
    let group = Group::form(&[TokenKind::Embedded]).await;
    shell(&group, "keyraft pin set --role user --pin-env PIN");
    for algorithm in ["rsasha256", "ecdsap256sha256"] {
        let there = |script: &str| shell(&group, &format!("mkdir -p {algorithm}; cd {algorithm}; {script}"));
        let names = there(&format!("sign_with_bind {algorithm} >&2; cat ksk zsk"));
        let anchors = |zone| there(&format!("dnssec-dsfromkey -A -f {zone} zone.test | sort"));
        let before = anchors("zone.test.zone");
        assert_eq!(before.lines().count(), 2);
        for (name, role) in names.lines().zip(["ksk", "zsk"]) {
            let file = group.path(&format!("{algorithm}/{name}.private"));
            assert_eq!(
                run_json(&group, &format!("key import {} --label {name}", file.display())).await["key_tag"],
                tag_of(name)
            );
            let shown = run_json(&group, &format!("key show {name}")).await;
            there(&format!("echo {} >{role}.id; rm {name}.private", shown["attributes"]["CKA_ID"]));
        }
        there(&format!(
            "echo 'new.zone.test. 60 A 192.0.2.2' >>zone.test.zone
             sign_with_knot {algorithm}
             grep '^new.*RRSIG' signed/zone.test.zone
             dnssec-verify -o zone.test signed/zone.test.zone"
        ));
        assert_eq!(anchors("signed/zone.test.zone"), before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn both_files_of_each_algorithm_have_the_same_key() {
    let group = Group::form(&[TokenKind::Embedded]).await;
    let names = shell(&group, "for a in 7 10 13 14 15 16; do dnssec-keygen -q -a $a zone.test; done");
    assert_eq!(names.lines().count(), 6);
    for name in names.lines() {
        let [private, record] = ["private", "key"]
            .map(|end| fs::read_to_string(group.path(&format!("{name}.{end}"))).expect("reads"));
        let (published, tag) = key_file::dnskeys(record.as_bytes()).expect(name).remove(0);
        assert_eq!(tag, tag_of(name));
        let notepad = format!("\u{FEFF}{}", private.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(notepad.encode_utf16().flat_map(u16::to_le_bytes));
        for file in [private.as_bytes(), notepad.as_bytes(), &utf16] {
            let key = read(file).expect(name).items.remove(0).content;
            assert!(matches!(key, Content::PrivateKey { public: Some(it), .. } if it == published), "{name}");
            assert!(key_file::may_hold_key(file));
        }
        assert_eq!(read(record.as_bytes()).expect(name).items[0].content, Content::PublicKey(published));
        assert!(!key_file::may_hold_key(record.as_bytes()));
        let end = private.find("\nCreated").expect("has dates");
        assert!((3..40).all(|cut| read(&private.as_bytes()[..end - cut]).is_err()), "{name}");
    }
    shell(&group, "cp K*+013+*.private mixed.private; cp K*+014+*.key mixed.key");
    let line = format!("key import {}", group.path("mixed.private").display());
    assert!(run(&group, 0, &line, Exit::Usage).await.contains("another key than the DNSKEY record"));
}

#[tokio::test(flavor = "multi_thread")]
async fn records_in_the_syntax_of_zone_files_and_short_secrets_are_imported() {
    let group = Group::form(&[TokenKind::Embedded]).await;
    let import = |private: &str, record: &str| {
        for (name, text) in [("K.private", private), ("K.key", record)] {
            fs::write(group.path(name), text).expect("writes");
        }
        shell(&group, "keyraft --json key import K.private --allow-duplicate 2>&1 || echo refused")
    };
    // BIND has dropped two bytes of zeros, so the base64 has no padding.
    let secret = BASE64.encode(&[0x91; 30]);
    let private =
        format!("Private-key-format: v1.3\nAlgorithm: 13 (ECDSAP256SHA256)\nPrivateKey: {secret}\n");
    assert!(import(private.trim_end(), "").contains("cut off"));
    assert!(!import(&private, "").contains("refused"));
    let Content::PrivateKey { public: Some(public), .. } =
        read(private.as_bytes()).expect("reads").items.remove(0).content
    else {
        panic!("it is a key pair");
    };
    let (key, hex) = (BASE64.encode(&public.key()[1..]), HEXLOWER.encode(&public.key()[1..]));
    let (first, second) = key.split_at(41);
    let other = shell(&group, "cat $(dnssec-keygen -q -a 13 zone.test).key");
    for record in [
        format!("zone.test. 3600 IN DNSKEY 257 3 13 (\n\t{first}\n\t{second}\n\t) ; KSK (a comment\n"),
        format!("zone.test. in 1h dnskey(257 3 ; flags\n ecdsap256sha256 {first} {second})\n"),
        format!("zone.test. 60 IN TYPE48 \\# 68 0101030d (\n{hex} )\n"),
        format!(
            "$TTL 60\nzone.test. TXT \"(\"\n RRSIG DNSKEY 13 2 60 (\n 1 1 1 . AA== )\n{other}\n DNSKEY 257 3 13 {key}\n"
        ),
    ] {
        let plain =
            key_file::dnskeys(format!("zone.test. IN DNSKEY 257 3 13 {key}").as_bytes()).expect("reads");
        assert_eq!(key_file::dnskeys(record.as_bytes()).expect(&record).last(), plain.first(), "{record}");
        let output = import(&private, &record);
        assert!(output.contains(&format!("\"key_tag\": {}", plain[0].1)), "{record}: {output}");
    }
    assert!(import(&private, &format!("zone.test. DNSKEY 257 3 13 (\n{key}\n")).contains("cut off"));
}

#[tokio::test(flavor = "multi_thread")]
async fn json_web_keys_of_ml_dsa_are_imported() {
    let group = Group::form(&[TokenKind::Embedded]).await;
    let key = PrivateKey::post_quantum(KeyAlgorithm::MlDsa(MlDsa::MlDsa44), &[0; 32], &[]);
    let pkcs8 = key.and_then(|key| key.pkcs8()).expect("is a seed");
    let expected = read(&pkcs8).expect("is a key").items.remove(0).content;
    let Content::PrivateKey { public: Some(public), .. } = &expected else { panic!("it is a key pair") };
    let mut jwk =
        json!({"kty": "AKP", "alg": "ML-DSA-44", "kid": "pq", "pub": BASE64URL_NOPAD.encode(public.key())});
    let content = |jwk: &Value| read(jwk.to_string().as_bytes()).map(|mut file| file.items.remove(0).content);
    assert_eq!(content(&json!({"keys": [jwk]})), Ok(Content::PublicKey(public.clone())));
    jwk["priv"] = BASE64URL_NOPAD.encode(&[1; 32]).into();
    assert!(content(&jwk).is_err_and(|error| error.message.contains("does not belong")));
    jwk["priv"] = BASE64URL_NOPAD.encode(&[0; 32]).into();
    assert_eq!(content(&jwk), Ok(expected));
    fs::write(group.path("jwk"), jwk.to_string()).expect("writes");
    shell(&group, "keyraft key import jwk && keyraft key sign pq --in jwk");
}

#[tokio::test(flavor = "multi_thread")]
async fn other_formats_are_named_and_get_the_warning_as_data() {
    let group = Group::form(&[TokenKind::Embedded]).await;
    shell(
        &group,
        r#"openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -subj /CN=a -out certificate.pem
           openssl rsa -in key.pem -outform PVK -pvk-none -out PVK
           openssl rsa -in key.pem -outform MSBLOB -out CryptoAPI
           (printf '\0\0\0\2\0\0\0\24'; openssl rand 60) >BKS
           printf 'Private-key-format: v1.3\nAlgorithm: 13\nLabel: YQ==\n' >reference
           openssl pkcs12 -export -inkey key.pem -in certificate.pem -passout pass:secret -out key.p12
           certtool --to-p8 --load-privkey key.pem --null-password --pkcs-cipher 3des-pkcs12 --outder --outfile null.p8
           for name in key certificate; do echo "tls: $(base64 -w0 $name.pem)" >$name.yaml; done"#,
    );
    let content = |name| fs::read(group.path(name)).expect("reads");
    for name in ["PVK", "CryptoAPI", "BKS", "reference"] {
        assert!(read(&content(name)).is_err_and(|error| error.message.contains(name)), "{name}");
    }
    assert_eq!(
        read(&content("null.p8")).expect("has no password"),
        read(&content("key.pem")).expect("is a key")
    );
    for name in
        ["PVK", "CryptoAPI", "BKS", "key.p12", "null.p8", "key.yaml", "certificate.pem", "certificate.yaml"]
    {
        let output = shell(&group, &format!("keyraft key import data ./{name} --label {name}"));
        assert_eq!(output.contains("without a login"), !name.starts_with("certificate"), "{name}: {output}");
    }
}
