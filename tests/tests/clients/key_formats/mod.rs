//! The files that OpenSSL, OpenSSH, Java and NSS write are read as the objects that they contain.

mod files; // writes them
mod properties; // damages them

use data_encoding::{BASE64, BASE64URL_NOPAD, HEXLOWER};
use files::{Files, PASSWORD, contents, read, saved_forms};
use keyraft_client::Credentials;
use keyraft_core::domain::KeyAlgorithm;
use keyraft_core::key_encoding::PrivateKey;
use keyraft_key_file::{self as key_file, Content};
use keyraft_node::secret::{SecretPurpose, SecretSource};
use serde_json::{Value, json};

fn assert_read_as_named(files: &Files) {
    for (name, bytes) in &files.0 {
        let (clean, questions) = read(bytes, PASSWORD.as_bytes());
        let clean = clean.expect(name);
        assert_eq!((contents(&clean), clean.notes.len()), files.expected(name), "{name}");
        assert_eq!(questions, usize::from(name.contains(".enc.")), "{name}");
        assert!(key_file::is_recognized(bytes), "{name}");
        if questions > 0 {
            assert_refused(bytes, "the password is wrong");
        }
        if name.ends_with(".pem") || name.ends_with(".txt") {
            let mut forms = saved_forms(&String::from_utf8_lossy(bytes));
            forms.push([&b"Dear Mr M\xFCller,\n"[..], bytes, b"\n-- \nRegards"].concat());
            for (number, form) in forms.iter().enumerate() {
                assert_eq!(read(form, PASSWORD.as_bytes()).0.as_ref(), Ok(&clean), "{name}, form {number}");
            }
        }
    }
}

fn assert_refused(bytes: &[u8], cause: &str) {
    let problem = read(bytes, b"another").0.expect_err(cause);
    assert!(problem.message.contains(cause), "{cause}: {problem}");
}

#[test]
fn every_form_equals_the_clean_file() {
    assert_read_as_named(&Files::write("plain", PASSWORD));
}

#[test]
fn no_pasted_key_is_dropped_silently() {
    assert_read_as_named(&Files::write("pasted", PASSWORD));
}

#[test]
fn every_key_type_is_read() {
    assert_read_as_named(&Files::write("types", PASSWORD));
}

#[test]
fn encrypted_files_need_their_password_once() {
    let files = Files::write("encrypted", PASSWORD);
    assert_read_as_named(&files);
    for password in saved_forms(&format!("{PASSWORD}\n")) {
        let file = read(&files.0["ec.enc.p12"], &password).0.expect("is read");
        assert_eq!(file.items[0].name.as_deref(), Some("Müller"));
    }
}

#[test]
fn stores_of_java_and_nss_are_read_completely() {
    let files = Files::write("stores", "password");
    let [java, nss, ssh, ssh_public] = ["java.p12", "nss.p12", "ssh", "ssh.pub"]
        .map(|name| read(&files.0[name], b"password").0.expect(name));
    let pair = files.expected("ec+ec_crt").0;
    assert_eq!(contents(&nss), pair);
    assert!(java.items.len() == 5 && pair.iter().all(|it| contents(&java).contains(it)), "{java:?}");
    let named =
        |name| &java.items.iter().find(|item| item.name.as_deref() == Some(name)).expect(name).content;
    assert!(matches!(named("aes"), Content::Secret { algorithm: Some(KeyAlgorithm::Aes { bits: 192 }), .. }));
    assert!(matches!(named("ed"), Content::PrivateKey { algorithm: KeyAlgorithm::Ed25519, .. }));

    let Content::PrivateKey { public: Some(public), .. } = &ssh.items[0].content else { panic!("{ssh:?}") };
    assert_eq!(contents(&ssh_public), [Content::PublicKey(public.clone())]);
    assert!([ssh, ssh_public].iter().all(|file| file.items[0].name.as_deref() == Some("a comment")));
}

#[test]
fn json_web_keys_equal_the_keys_in_pem() {
    let mut files = Files::write("true", PASSWORD);
    let numbers = |name: &str| {
        let Content::PrivateKey { pkcs8, .. } = files.object(name) else { panic!("{name} is a key") };
        let key = PrivateKey::parse(&pkcs8.0).expect("is PKCS#8");
        key.values.iter().map(|value| BASE64URL_NOPAD.encode(value)).collect::<Vec<_>>()
    };
    let rsa = |count| -> Value {
        let members = ["n", "e", "d", "p", "q", "dp", "dq", "qi"].into_iter().zip(numbers("rsa"));
        members.take(count).chain([("kty", "RSA".into())]).collect()
    };
    let point: Vec<_> = files.0["ec_pub.der"].rchunks(32).map(|it| BASE64URL_NOPAD.encode(it)).collect();
    let mut ec = json!({"kty": "EC", "crv": "P-256", "x": point[1], "y": point[0], "d": numbers("ec")[0],
        "use": "sig", "x5c": [BASE64.encode(&files.0["ec_crt.der"])]});
    let set = json!({"keys": [rsa(8), rsa(5), rsa(3), rsa(2), ec]});
    files.0.insert("rsa+rsa+rsa+rsa_pub+ec+ec_crt+note.txt".into(), format!("{set:#}").into());
    assert_read_as_named(&files);

    ec["d"] = "AQ".into();
    assert_refused(ec.to_string().as_bytes(), "does not belong");
    assert_refused(br#"{"kty": "oct", "k": "AQ", "alg": "A128KW"}"#, "length");
    assert_refused(br#"{"kty": "RSA", "n": "AQ"}"#, "\"e\" is missing");
    // RFC 8037, A.1.
    let two = br#"{"kty": "oct", "k": "_-8"} {"kty": "OKP", "crv": "Ed25519",
        "d": "nWGxne_9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}"#;
    let two = contents(&read(two, b"").0.expect("is read"));
    assert!(matches!(&two[..], [Content::Secret { value, algorithm: None }, Content::PrivateKey { .. }]
        if *value.0 == [0xFF, 0xEF]));
}

#[test]
fn refusals_name_their_cause() {
    let files = Files::write("refused", PASSWORD);
    for (cause, bytes) in files.0.iter().filter(|(name, _)| name.contains(' ')) {
        assert_refused(bytes, cause);
        assert!(key_file::is_recognized(bytes), "{cause}");
    }
    for (name, is_key) in [("ec.pem", true), ("ec_crt.der", false)] {
        let (base64, hex) = (BASE64.encode(&files.0[name]), HEXLOWER.encode(&files.0[name]));
        for (encoded, cause) in [(base64, "in base64"), (hex, "known format")] {
            assert_refused(encoded.as_bytes(), cause);
            assert!(!key_file::is_recognized(encoded.as_bytes()), "--encoding applies to {name}");
            assert_eq!(key_file::may_hold_key(encoded.as_bytes()), is_key, "{name}");
        }
    }
    assert_refused(b"", "empty");
    assert_refused(b"\xFE\xED\xFE\xED\0\0\0\x02", "Java keystore");
    assert_refused(&files.0["ec_crt.pem"].repeat(key_file::OBJECTS_MAX + 1), "more than 512 objects");
    // PBES1 with 2^31 - 1 iterations.
    let slow = b"301c301606092a864886f70d010503300904010002047fffffff04020000";
    assert_refused(&HEXLOWER.decode(slow).expect("is hexadecimal"), "too many iterations");

    let mut largest = files.0["ec.pem"].clone();
    largest.resize(key_file::FILE_MAX_BYTES, b' ');
    assert_eq!(contents(&read(&largest, b"").0.expect("is read")), [files.object("ec")]);
    largest.push(b' ');
    assert_refused(&largest, "larger than 1048576 bytes");
}

#[test]
fn credentials_and_pins_are_read_as_editors_save_them() {
    let files = Files::write("plain", PASSWORD);
    let both = [&files.0["ec_crt.pem"][..], &files.0["ec.parameters.pem"]].concat();
    for form in saved_forms(&String::from_utf8_lossy(&both)) {
        let credentials = Credentials::from_pem(&form, &form, &form).expect("is read");
        assert_eq!(credentials.certificate().first(), files.0["ec_crt.der"]);
    }
    let refused = Credentials::from_pem(&both, &files.0["ec.ssh.pem"], &both);
    assert!(refused.is_err_and(|why| why.contains("its block OPENSSH PRIVATE KEY")));
    let file = tempfile::NamedTempFile::new().expect("creates a file");
    for (bytes, new, existing) in [
        (&b"\xFF\xFEa\0\r\0\n\0"[..], "a", "a"),
        (b"\xFE\xFF\0a", "a", "a"),
        (b"a\0", "a", "a\0"),
        (b"\xEF\xBB\xBFa \n", "a ", "\u{FEFF}a "),
    ] {
        std::fs::write(&file, bytes).expect("writes");
        let read =
            |purpose| SecretSource::File(file.path().into()).read(purpose).expect("is read").to_string();
        assert_eq!([SecretPurpose::NewPin, SecretPurpose::DomainSecret].map(read), [new, existing]);
    }
}
