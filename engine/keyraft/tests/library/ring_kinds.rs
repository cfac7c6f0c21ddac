//! Key rings of every type, with their settings. aws-lc is the other side.

use super::ciphers::{assert_refused, known_key};
use super::key_rings::operator;
use super::one_member;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::signature::{self as aws_lc, RsaPublicKeyComponents, UnparsedPublicKey};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use keyraft::{Error, KeyRingChange, KeySpec, Mechanism};
use keyraft_client::domain::{AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, RingRecord};
use keyraft_client::objects::rings::{Ring, RingSettings, RingSpec, RingVersion, with_longest_salt};
use keyraft_client::objects::{NamedMechanism, NewObject, SendRequest};
use keyraft_client::protocol::{
    Answer, ApiError, ClientRequest, CreateMethod, KeyRef, Persistence, SlotRequest,
};
use keyraft_client::run_blocking;
use serde_json::Value;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Checks a JWT as a verifier does that has only the JWKS.
fn is_valid(jwt: &str, jwks: &str) -> bool {
    let decode = |text: &str| BASE64URL_NOPAD.decode(text.as_bytes()).expect("is base64url");
    let (signed, signature) = jwt.rsplit_once('.').expect("has three parts");
    let header: Value =
        serde_json::from_slice(&decode(signed.split('.').next().expect("has a header"))).expect("is JSON");
    let jwks: Value = serde_json::from_str(jwks).expect("is JSON");
    let Some(key) =
        jwks["keys"].as_array().expect("is a list").iter().find(|key| key["kid"] == header["kid"])
    else {
        return false;
    };
    let alg = if key["kty"] == "RSA" { &Value::Null } else { &header["alg"] };
    assert_eq!((&key["alg"], &key["use"]), (alg, &Value::from("sig")));
    let (field, signed, signature) =
        (|name: &str| decode(key[name].as_str().expect(name)), signed.as_bytes(), decode(signature));
    let point = || [vec![4], field("x"), field("y")].concat();
    match header["alg"].as_str().expect("is text") {
        "ES256" => {
            UnparsedPublicKey::new(&aws_lc::ECDSA_P256_SHA256_FIXED, point()).verify(signed, &signature)
        }
        "ES384" => {
            UnparsedPublicKey::new(&aws_lc::ECDSA_P384_SHA384_FIXED, point()).verify(signed, &signature)
        }
        "ES512" => {
            UnparsedPublicKey::new(&aws_lc::ECDSA_P521_SHA512_FIXED, point()).verify(signed, &signature)
        }
        "EdDSA" => UnparsedPublicKey::new(&aws_lc::ED25519, field("x")).verify(signed, &signature),
        "PS256" => {
            let public = RsaPublicKeyComponents { n: field("n"), e: field("e") };
            public.verify(&aws_lc::RSA_PSS_2048_8192_SHA256, signed, &signature)
        }
        "RS256" => {
            let public = RsaPublicKeyComponents { n: field("n"), e: field("e") };
            public.verify(&aws_lc::RSA_PKCS1_2048_8192_SHA256, signed, &signature)
        }
        other => panic!("{other}"),
    }
    .is_ok()
}

#[tokio::test]
async fn each_type_signs_across_rotations_and_pairs_verify_by_their_jwks() {
    let (dir, member) = one_member().await;
    let group = member.group().blocking();
    for kind in ["ec:p256", "ec:p384", "ec:p521", "ed25519", "rsa:2048", "secret:32", "ml-dsa:44"] {
        let name = format!("Keys_1.{}", kind.replace(':', "-"));
        let ring = group.key_ring(&name, kind.parse().expect("is a type")).expect(kind);
        let (old, old_jwt) = (ring.sign(b"message").expect(kind), ring.sign_jwt("{}").expect(kind));
        ring.configure(KeyRingChange::new().hmac_keys(true)).expect(kind);
        group.find_key_ring(&name).and_then(|other| other.rotate()).expect(kind);
        assert_eq!(ring.current().expect(kind).number(), 2);

        let (new, mac) = (
            ring.sign(b"message").expect(kind),
            ring.sign_with(Mechanism::HmacSha256, b"message").expect(kind),
        );
        let bare = BASE64.decode(old.strip_prefix("vault:v1:").expect(kind).as_bytes()).expect("is base64");
        for signature in [old.as_bytes(), new.as_bytes(), &bare] {
            ring.verify(b"message", signature).expect(kind);
            assert!(matches!(ring.verify(b"other", signature), Err(Error::InvalidSignature)), "{kind}");
        }
        ring.verify_with(Mechanism::HmacSha256, b"message", mac.as_bytes()).expect(kind);
        assert!(matches!(
            ring.verify(b"message", old.replace(":v1:", ":v2:").as_bytes()),
            Err(Error::InvalidSignature)
        ));
        assert_refused(ring.encrypt(b"", b""), "does not encrypt");

        let is_checked = !matches!(kind, "secret:32" | "ml-dsa:44");
        let verifies = |jwt: &str| is_valid(jwt, &ring.jwks().expect(kind));
        assert!(!is_checked || verifies(&old_jwt) && verifies(&ring.sign_jwt("{}").expect(kind)), "{kind}");
        ring.configure(KeyRingChange::new().min_decryption_version(2)).expect(kind);
        assert_refused(ring.verify(b"message", old.as_bytes()), "too old");
        assert!(matches!(ring.verify(b"message", &bare), Err(Error::InvalidSignature)), "{kind}");
        assert!(!is_checked || !verifies(&old_jwt), "{kind}");
        assert_eq!(ring.retire_below(2).expect(kind).len(), 1);
    }
    assert_eq!(group.key_rings().expect("lists").len(), 7);
    assert_eq!(
        group.keys().expect("lists").len(),
        7 + 6,
        "each version but that of HMAC keys has an HMAC key"
    );

    // OpenBao's clients sign with the longest salt.
    let (objects, rsa) = (operator(dir.path()), Ring::new("Keys_1.rsa-2048".parse().expect("is a name")));
    let pss = with_longest_salt(
        &NamedMechanism::RsaPssSha256.mechanism(&[], &[]),
        KeyAlgorithm::Rsa { bits: 2048 },
    );
    let signature =
        run_blocking(rsa.sign(&objects, None, &pss.expect("is PSS"), b"message")).expect("signs").to_string();
    let ring = group.find_key_ring("Keys_1.rsa-2048").expect("exists");
    ring.verify(b"message", signature.as_bytes()).expect("verifies");

    let signed = BASE64URL_NOPAD.encode(br#"{"alg":"RS256","kid":"Keys_1.rsa-2048:v2"}"#) + ".e30";
    let pkcs1 = NamedMechanism::RsaPkcsSha256.mechanism(&[], &[]);
    let signature = run_blocking(rsa.sign(&objects, None, &pkcs1, signed.as_bytes())).expect("signs");
    let jwt = format!("{signed}.{}", BASE64URL_NOPAD.encode(&signature.bytes));
    assert!(is_valid(&jwt, &ring.jwks().expect("has public keys")));
}

#[tokio::test]
async fn text_is_plain_gcm_and_is_tried_with_each_key_of_its_number() {
    let (_dir, member) = one_member().await;
    let group = member.group().blocking();
    let version = |random: u8| {
        KeySpec::aes(256).label(format!("key-ring/orders/v1-{random:016x}")).id("key-ring/orders")
    };
    group.import(version(1), &known_key()).expect("imports");
    let text = group
        .find_key_ring("orders")
        .and_then(|ring| ring.encrypt_to_text(b"2 apples", b"order 1"))
        .expect("encrypts");
    let mut bytes =
        BASE64.decode(text.strip_prefix("vault:v1:").expect("names it").as_bytes()).expect("is base64");
    let (nonce, rest) = bytes.split_at_mut(12);
    let cipher = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &known_key()).expect("is a key"));
    let opened = cipher.open_in_place(
        Nonce::try_assume_unique_for_key(nonce).expect("fits"),
        Aad::from(b"order 1"),
        rest,
    );
    assert_eq!(opened.expect("decrypts").to_vec(), b"2 apples");

    group.generate(version(2)).expect("generates");
    let ring = group.find_key_ring("orders").expect("exists");
    for text in [text.clone(), text.replace(":v1:", ":v0:")] {
        assert_eq!(*ring.decrypt(text.as_bytes(), b"order 1").expect("decrypts"), b"2 apples");
    }
    for wrong in [&text[..], "vault:v1:AAAA", "vault:v1:?", "vault:vx:AAAA"] {
        assert!(
            matches!(ring.decrypt(wrong.as_bytes(), b"order 2"), Err(Error::InvalidCiphertext(_))),
            "{wrong}"
        );
    }
    assert!(matches!(ring.decrypt(text.replace(":v1:", ":v2:").as_bytes(), b""), Err(Error::NotFound(_))));
    ring.rotate().expect("rotates");
    assert!(ring.rewrap(text.as_bytes(), b"order 1").expect("rewraps").starts_with(b"vault:v2:"));
}

#[tokio::test]
async fn settings_hold_for_programs_that_know_only_keys() {
    let (dir, member) = one_member().await;
    let (group, objects) = (member.group().blocking(), operator(dir.path()));
    let ring = group.key_ring("orders", KeySpec::aes(256)).expect("creates it");
    let first = group.keys().expect("lists").remove(0);
    let ciphertext = first.encrypt(b"2 apples").expect("encrypts");
    ring.rotate().expect("rotates");
    let change = KeyRingChange::new().rotate_every(Some(Duration::from_secs(86_400))).hmac_keys(true);
    let settings = ring.configure(change.min_encryption_version(2)).expect("sets them");
    assert_refused(first.encrypt(b""), "min_encryption_version is 2");
    assert_eq!(*first.decrypt(&ciphertext).expect("decrypts"), b"2 apples");

    let key = run_blocking(objects.list_with(A::LABEL, first.label().as_bytes())).expect("lists").remove(0);
    let copy = |change| {
        let by = CreateMethod::Copy {
            of: KeyRef::Object(key.object),
            template: [(A::TOKEN, V::Bool(false))].into(),
        };
        Ok(SlotRequest::Create { change, keep: Persistence::Session, by: by.into() })
    };
    assert!(run_blocking(objects.change(copy)).is_err_and(|failure| failure.message.contains("too old")));
    let record = Attributes::from([RingRecord { revision: 9, ..RingRecord::default() }.attribute()]);
    run_blocking(objects.set_attributes(key.object, &record)).expect_err("a record is read-only");

    // A rotation as release 0.3.0 makes it, and one that brings settings of its own.
    let version = |number| RingVersion { ring: "orders".parse().expect("is a name"), number, random: 7 };
    let plain = RingSpec::new(KeyAlgorithm::Aes { bits: 256 });
    let mut forged = plain.template(&version(4), None);
    forged.extend(record);
    for template in [plain.template(&version(3), None), forged] {
        let new = [(NewObject::Generated(plain.algorithm), template)];
        let created = run_blocking(objects.create_together(&new, &Default::default()))
            .expect("creates")
            .expect("holds");
        assert_eq!(created.len(), 2, "it gets its HMAC key");
        let info = ring.info().expect("exists");
        assert_eq!((info.rotate_every, info.min_encryption_version), (settings.rotate_every, 2));
    }

    // A key that has such settings before it is renamed into the ring.
    let mut outside = plain.template(&version(0), None);
    let names = [A::LABEL, A::ID].map(|name| (name, outside.remove(&name).expect("is named")));
    outside.extend([RingRecord { revision: 9, ..RingRecord::default() }.attribute()]);
    let new = [(NewObject::Generated(plain.algorithm), outside)];
    let created = run_blocking(objects.create_together(&new, &Default::default())).expect("creates");
    let outside = created.expect("holds")[0].object;
    run_blocking(objects.set_attributes(outside, &names.into())).expect("renames it");
    assert_eq!(
        (ring.versions().expect("lists").len(), ring.info().expect("exists").min_encryption_version),
        (5, 2)
    );
    run_blocking(objects.delete(outside)).expect("deletes");

    ring.configure(KeyRingChange::new().min_decryption_version(2)).expect("raises it");
    group.find(&version(4).label()).and_then(|newest| newest.delete()).expect("deletes");
    assert_eq!(
        ring.info().map(|info| (info.newest.number(), info.min_decryption_version)).expect("exists"),
        (3, 2)
    );
    assert_refused(first.decrypt(&ciphertext), "min_decryption_version is 2");
    ring.configure(KeyRingChange::new().min_decryption_version(1)).expect("lowers it");
    assert_eq!(*first.decrypt(&ciphertext).expect("decrypts again"), b"2 apples");

    assert_refused(ring.configure(KeyRingChange::new().publish_jwks(true)), "no public keys");
    assert_refused(ring.delete(), "not allowed");
    ring.configure(KeyRingChange::new().deletion_allowed(true)).expect("allows it");
    assert_eq!(ring.delete().expect("deletes").len(), 3);
    assert!(group.keys().expect("lists").is_empty() && group.key_rings().expect("lists").is_empty());
}

struct Counted<R>(R, AtomicUsize);

impl<R: SendRequest> SendRequest for Counted<R> {
    fn send(&self, request: ClientRequest) -> impl Future<Output = Result<Answer, ApiError>> + Send {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.send(request)
    }
}

#[tokio::test]
async fn warm_use_is_one_request_until_the_keys_change() {
    let (dir, _member) = one_member().await;
    let objects = operator(dir.path());
    let counted = objects.through(Counted(objects.requests(), AtomicUsize::new(0)));
    let [ring, other] = [(); 2].map(|()| Ring::new("orders".parse().expect("is a name")));
    let settings = RingSettings { has_hmac_keys: true, ..RingSettings::default() };
    let spec = RingSpec { settings, ..RingSpec::new(KeyAlgorithm::Aes { bits: 128 }) };
    run_blocking(other.create(&objects, &spec)).expect("creates it");
    let encrypt = |stamp| {
        run_blocking(ring.follow(Some(stamp)).encrypt(&counted, None, b"2 apples", b"")).expect("encrypts")
    };
    let ciphertext = encrypt(1);
    run_blocking(other.rotate(&objects, None)).expect("rotates");

    counted.requests().1.store(0, Ordering::Relaxed);
    assert_eq!(encrypt(1).number, 1);
    run_blocking(ring.decrypt(&counted, &ciphertext, b"")).expect("decrypts");
    let hmac = NamedMechanism::HmacSha256.mechanism(&[], &[]);
    let mac = run_blocking(ring.sign(&counted, None, &hmac, b"2 apples")).expect("signs");
    assert_eq!(
        run_blocking(ring.verify(&counted, Some(1), &hmac, b"2 apples", &mac.bytes)).expect("verifies"),
        Some(1)
    );
    assert_eq!(counted.requests().1.load(Ordering::Relaxed), 4);
    assert_eq!(encrypt(2).number, 2);

    // Of the items of a batch that the ring refuses, only the first costs a search.
    let (batch, ecdsa) = (ring.follow(Some(2)), NamedMechanism::EcdsaSha256.mechanism(&[], &[]));
    let requests = [Some(9), Some(9), None].map(|number| {
        counted.requests().1.store(0, Ordering::Relaxed);
        run_blocking(batch.sign(&counted, number, &ecdsa, b"")).expect_err("it has no such key");
        counted.requests().1.load(Ordering::Relaxed)
    });
    assert!(matches!(requests, [(1..), 0, 0]), "{requests:?}");
}
