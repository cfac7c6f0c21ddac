//! Keys of all types are equal on all tokens, however they are stored.

use crate::bench::{
    Bench, G1, GROUP, Group, StoredKey, case, error_cause, group, key_attributes, name, public_record,
    record, sign, signing, with_each,
};
use crate::by_value::transfer_mode;
use aws_lc_rs::encoding::{AsDer, PublicKeyX509Der};
use aws_lc_rs::signature::{EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use aws_lc_rs::{hmac, rsa::KeySize};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, ContentKey, Curve, EnvelopeContent, Generation, KeyAlgorithm,
    Mechanism, ObjectId, Parameters, Residency, UseKind, Version,
};
use keyraft_token::{KeySource, SmkPresence, Token, TokenErrorCause, UsedKey, WrappedNewKey};
use std::sync::Arc;

const DATA: &[u8; 32] = b"thirty-two bytes to be signed...";

async fn import(token: &Token, object: u64, algorithm: KeyAlgorithm, new_key: &WrappedNewKey) {
    let record = record(algorithm, &key_attributes(algorithm), new_key);
    token.import(name(object), &record, new_key.wrapped.as_ref()).await.expect("an import");
}

/// The result of one token with a key is accepted by all others.
async fn check_equal_on_all_tokens(
    tokens: &[&Token],
    object: u64,
    algorithm: KeyAlgorithm,
    new_key: &WrappedNewKey,
) {
    for token in tokens {
        import(token, object, algorithm, new_key).await;
    }
    for first in tokens {
        for second in tokens {
            let id = ObjectId(object);
            if let Some(mechanism) = signing(algorithm) {
                let signature = sign(first, object, &mechanism, DATA).await.expect("a signature");
                if algorithm.is_pair() {
                    let public = public_record(algorithm, new_key);
                    let verify = UseKind::Verify(signature.clone());
                    second
                        .operate(UsedKey::Public(public.clone().into()), &verify, &mechanism, DATA)
                        .await
                        .expect("it verifies");
                    let wrong = second
                        .operate(UsedKey::Public(public.clone().into()), &verify, &mechanism, &[7; 32])
                        .await;
                    assert_eq!(error_cause(wrong), TokenErrorCause::Caller(0xC0), "{algorithm}");
                } else {
                    let verify = UseKind::Verify(signature);
                    second.use_key(id, &verify, &mechanism, DATA).await.expect("the MAC verifies");
                }
            }
            if matches!(algorithm, KeyAlgorithm::Aes { .. }) {
                let parameters = Parameters::Gcm { iv: vec![9; 12], aad: vec![1, 2], tag_bits: 128 };
                let gcm = Mechanism { number: 0x1087, parameters };
                let ciphertext = first.use_key(id, &UseKind::Encrypt, &gcm, DATA).await.expect("it encrypts");
                let plaintext =
                    second.use_key(id, &UseKind::Decrypt, &gcm, &ciphertext).await.expect("it decrypts");
                assert_eq!(plaintext.as_slice(), DATA);
            }
            if matches!(algorithm, KeyAlgorithm::Rsa { .. }) {
                let parameters = Parameters::Oaep { hash: 0x220, mgf: 1, label: Vec::new() };
                let oaep = Mechanism { number: 9, parameters };
                let public = public_record(algorithm, new_key);
                let ciphertext = first
                    .operate(UsedKey::Public(public.clone().into()), &UseKind::Encrypt, &oaep, DATA)
                    .await
                    .expect("OAEP");
                let plaintext =
                    second.use_key(id, &UseKind::Decrypt, &oaep, &ciphertext).await.expect("OAEP back");
                assert_eq!(plaintext.as_slice(), DATA);
                let pss = Parameters::Pss { hash: 0x250, mgf: 2, salt_bytes: 32 };
                let pss = Mechanism { number: 0x43, parameters: pss };
                let signature = sign(first, object, &pss, b"any length").await.expect("PSS");
                let verify = UseKind::Verify(signature);
                second
                    .operate(UsedKey::Public(public.clone().into()), &verify, &pss, b"any length")
                    .await
                    .expect("PSS verifies");
            }
        }
    }
    for token in tokens {
        assert_eq!(token.imported_version(ObjectId(object)), Some(Version(1)));
        token.drop_object(ObjectId(object)).await.expect("a drop");
        assert_eq!(token.imported_version(ObjectId(object)), None);
        let used = token.use_key(ObjectId(object), &UseKind::Sign, &Mechanism::plain(0x40), DATA).await;
        assert_eq!(error_cause(used), TokenErrorCause::Missing);
    }
}

case!(keys_of_all_types_are_equal_on_all_tokens, |bench: Bench| async move {
    let Group { tokens, .. } = group(bench.all()).await;
    let mut object = 0;
    let sizes = ["rsa:2050", "secret:4096", "hmac-sha256"].map(|name| name.parse().expect("is a key type"));
    for algorithm in KeyAlgorithm::classical().into_iter().chain(KeyAlgorithm::optional_curves()).chain(sizes)
    {
        let supporting_tokens: Vec<&Token> =
            tokens.iter().filter(|t| t.profile().supports(algorithm, false).is_ok()).collect();
        let has_one_make = algorithm == KeyAlgorithm::Ed25519 || algorithm.is_optional_curve();
        assert_eq!(supporting_tokens.len(), if has_one_make { 2 } else { 4 }, "{algorithm}");
        // Generating large RSA keys takes seconds, so only one token generates them.
        let creator_count = if matches!(algorithm, KeyAlgorithm::Rsa { bits } if bits > 2048) {
            1
        } else {
            supporting_tokens.len()
        };
        for creator in &supporting_tokens[..creator_count] {
            object += 1;
            let new_key =
                creator.generate_and_wrap(G1, algorithm, &key_attributes(algorithm)).await.expect("a key");
            check_equal_on_all_tokens(&supporting_tokens, object, algorithm, &new_key).await;
        }
    }
    for token in tokens {
        let stored_keys = token.inventory().await.expect("an inventory");
        assert_eq!((stored_keys.ours.len(), stored_keys.foreign, stored_keys.partial_objects), (0, 0, 0));
        token.close().await;
    }
});

case!(post_quantum_keys_are_equal_on_embedded_tokens, |bench: Bench| async move {
    let configs =
        vec![bench.embedded("session", Residency::Session), bench.embedded("token", Residency::Token)];
    let Group { tokens, .. } = group(configs).await;
    let mut object = 0;
    for kind in ["ml-dsa:44", "ml-kem:512", "slh-dsa:sha2-128f"] {
        let algorithm: KeyAlgorithm = kind.parse().expect("is a key type");
        let attributes = key_attributes(algorithm);
        for creator in &tokens {
            object += 1;
            creator
                .generate_and_wrap(G1, algorithm, &attributes)
                .await
                .expect_err("the token cannot wrap it");
            let new_key = creator.generate_and_wrap(transfer_mode(&tokens), algorithm, &attributes).await;
            check_equal_on_all_tokens(&[&tokens[0], &tokens[1]], object, algorithm, &new_key.expect("a key"))
                .await;
        }
    }
    for token in tokens {
        let stored_keys = token.inventory().await.expect("an inventory");
        assert_eq!((stored_keys.ours.len(), stored_keys.foreign, stored_keys.partial_objects), (0, 0, 0));
        token.close().await;
    }
});

case!(softhsm_refuses_keys_that_it_would_change, |bench: Bench| async move {
    let configs =
        vec![bench.softhsm("soft", Residency::Token), bench.embedded("embedded", Residency::Session)];
    let Group { tokens, .. } = group(configs).await;
    let odd_length = KeyAlgorithm::GenericSecret { bytes: 21 };
    for refused in [odd_length, KeyAlgorithm::Ed25519] {
        let result = tokens[0].generate_and_wrap(G1, refused, &key_attributes(refused)).await;
        assert_eq!(error_cause(result), TokenErrorCause::Refused, "{refused}");
    }
    // SoftHSM can still verify signatures of another member's Ed25519 key.
    let ed = KeyAlgorithm::Ed25519;
    let new_key = tokens[1].generate_and_wrap(G1, ed, &key_attributes(ed)).await.expect("an Ed25519 key");
    import(&tokens[1], 2, ed, &new_key).await;
    let signature = sign(&tokens[1], 2, &Mechanism::plain(0x1057), DATA).await.expect("a signature");
    let verify = UseKind::Verify(signature);
    let public = public_record(ed, &new_key);
    tokens[0]
        .operate(UsedKey::Public(public.clone().into()), &verify, &Mechanism::plain(0x1057), DATA)
        .await
        .expect("it verifies");
    // The embedded token keeps all 21 bytes: its MAC matches the original value.
    let new_key = tokens[1]
        .create_and_wrap(G1, odd_length, &key_attributes(odd_length), b"twenty-one bytes long")
        .await
        .expect("a secret");
    import(&tokens[1], 1, odd_length, &new_key).await;
    let mac = sign(&tokens[1], 1, &Mechanism::plain(0x251), DATA).await.expect("a MAC");
    let key = hmac::Key::new(hmac::HMAC_SHA256, b"twenty-one bytes long");
    assert_eq!(mac, hmac::sign(&key, DATA).as_ref());
    let refused = tokens[0]
        .import(name(1), &record(odd_length, &key_attributes(odd_length), &new_key), new_key.wrapped.as_ref())
        .await;
    assert_eq!(error_cause(refused), TokenErrorCause::Refused);
});

case!(secrets_of_any_length_are_supported_or_refused, |bench: Bench| async move {
    let Group { tokens, .. } = group(bench.all()).await;
    let mut object = 0;
    for bytes in [1, 7, 8, 16, 19, 20, 24, 31, 32, 33, 64, 1024] {
        let kind = KeyAlgorithm::GenericSecret { bytes };
        let supporting_tokens: Vec<&Token> =
            tokens.iter().filter(|t| t.profile().supports(kind, false).is_ok()).collect();
        assert_eq!(supporting_tokens.len(), if bytes % 8 == 0 { 4 } else { 2 });
        let value: Vec<u8> = (0..bytes).map(|n| n as u8).collect();
        let expected = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &value), DATA);
        for creator in &supporting_tokens {
            object += 1;
            let new_key =
                creator.create_and_wrap(G1, kind, &key_attributes(kind), &value).await.expect("a secret");
            for token in &supporting_tokens {
                import(token, object, kind, &new_key).await;
                // SoftHSM does not accept HMAC keys that are shorter than the hash. The other tokens compare
                // the key that it wrapped.
                match sign(token, object, &Mechanism::plain(0x251), DATA).await {
                    Ok(mac) => assert_eq!(mac, expected.as_ref(), "{kind}"),
                    Err(error) => assert!(bytes < 32 && error.cause() == TokenErrorCause::Caller(0x62)),
                }
            }
            creator.generate_and_wrap(G1, kind, &key_attributes(kind)).await.expect("a generated secret");
        }
    }
});

case!(keys_imported_by_value_are_unchanged, |bench: Bench| async move {
    let Group { tokens, .. } = group(bench.all()).await;
    let scheme = &aws_lc_rs::signature::ECDSA_P384_SHA384_FIXED_SIGNING;
    let ec = EcdsaKeyPair::generate(scheme).expect("an EC pair");
    let ec_value = ec.to_pkcs8v1().expect("PKCS#8");
    let rsa = RsaKeyPair::generate(KeySize::Rsa2048).expect("an RSA pair");
    let rsa_value = rsa.as_der().expect("PKCS#8");
    let ed = Ed25519KeyPair::generate().expect("an Ed25519 pair");
    let ed_value = ed.to_pkcs8v1().expect("PKCS#8");
    let values: [(_, &[u8], _); 5] = [
        (KeyAlgorithm::Aes { bits: 192 }, &[5; 24], None),
        (KeyAlgorithm::GenericSecret { bytes: 40 }, &[6; 40], None),
        (KeyAlgorithm::Ec(Curve::P384), ec_value.as_ref(), Some(spki(ec.public_key()))),
        (KeyAlgorithm::Rsa { bits: 2048 }, rsa_value.as_ref(), Some(spki(rsa.public_key()))),
        (KeyAlgorithm::Ed25519, ed_value.as_ref(), Some(spki(ed.public_key()))),
    ];
    let mut object = 0;
    for (algorithm, value, public) in values {
        let supporting_tokens: Vec<&Token> =
            tokens.iter().filter(|t| t.profile().supports(algorithm, false).is_ok()).collect();
        for creator in &supporting_tokens {
            object += 1;
            let new_key = creator
                .create_and_wrap(G1, algorithm, &key_attributes(algorithm), value)
                .await
                .expect("a key");
            if let Some(public) = &public {
                assert_eq!(
                    new_key.public_attributes.get(&A::PUBLIC_KEY_INFO),
                    Some(&V::Bytes(public.clone())),
                    "{algorithm}"
                );
            }
            check_equal_on_all_tokens(&supporting_tokens, object, algorithm, &new_key).await;
            let wrong = creator.create_and_wrap(G1, algorithm, &key_attributes(algorithm), &value[1..]).await;
            assert!(matches!(error_cause(wrong), TokenErrorCause::Caller(_)), "{algorithm}");
        }
    }
});

fn spki(key: &impl AsDer<PublicKeyX509Der<'static>>) -> Vec<u8> {
    key.as_der().expect("a public key in DER").as_ref().to_vec()
}

case!(readable_keys_are_exported_by_value, |bench: Bench| async move {
    let Group { tokens, .. } = group(bench.all()).await;
    let kinds = [
        KeyAlgorithm::Aes { bits: 256 },
        KeyAlgorithm::GenericSecret { bytes: 40 },
        KeyAlgorithm::Rsa { bits: 2048 },
        KeyAlgorithm::Ec(Curve::P256),
        KeyAlgorithm::Ec(Curve::P521),
        KeyAlgorithm::Ed25519,
    ];
    let mut object = 0;
    for algorithm in kinds {
        let supporting_tokens: Vec<&Token> =
            tokens.iter().filter(|t| t.profile().supports(algorithm, false).is_ok()).collect();
        let mut readable = key_attributes(algorithm);
        readable.insert(A::SENSITIVE, V::Bool(false));
        readable.insert(A::EXTRACTABLE, V::Bool(true));
        for creator in &supporting_tokens {
            object += 1;
            let new_key = creator.generate_and_wrap(G1, algorithm, &readable).await.expect("a readable key");
            assert!(new_key.wrapped.is_none() && new_key.public_attributes.contains_key(&A::VALUE));
            let record = record(algorithm, &readable, &new_key);
            for token in &supporting_tokens {
                token.import(name(object), &record, None).await.expect("an import by value");
            }
            if let Some(mechanism) = signing(algorithm) {
                let signature = sign(creator, object, &mechanism, DATA).await.expect("a signature");
                for token in supporting_tokens.iter().filter(|_| algorithm.is_pair()) {
                    let public = public_record(algorithm, &new_key);
                    let verify = UseKind::Verify(signature.clone());
                    token
                        .operate(UsedKey::Public(public.clone().into()), &verify, &mechanism, DATA)
                        .await
                        .expect("it verifies");
                }
            }
        }
    }
});

/// One key for every object id.
struct OneKey(EnvelopeContent);

impl KeySource for OneKey {
    fn is_being_created(&self, _: ObjectId) -> bool {
        false
    }

    fn load(&self, _: ObjectId) -> Option<(Generation, EnvelopeContent)> {
        Some((G1, self.0.clone()))
    }
}

case!(listed_key_is_imported_by_its_first_use_and_never_after_its_deletion, |bench: Bench| async move {
    let Group { tokens, .. } = group(vec![bench.embedded("embedded", Residency::Session)]).await;
    let (token, kind) = (&tokens[0], KeyAlgorithm::Ec(Curve::P256));
    let ecdsa = signing(kind).expect("signs");
    let new_key = token.generate_and_wrap(G1, kind, &key_attributes(kind)).await.expect("a key");
    let record = record(kind, &key_attributes(kind), &new_key);
    token.import_on_demand_from(Arc::new(OneKey(EnvelopeContent {
        record,
        wrapped: new_key.wrapped.clone(),
    })));
    assert!(token.list_key(name(7)) && token.list_key(name(8)) && !token.list_key(name(8)));
    assert_eq!(token.inventory().await.expect("an inventory").ours, []);
    for object in [7, 8] {
        sign(token, object, &ecdsa, DATA).await.expect("a listed key signs");
    }
    import(token, 7, kind, &new_key).await;
    assert_eq!(token.inventory().await.expect("an inventory").ours, [name(7)]);
    sign(token, 7, &ecdsa, DATA).await.expect("the imported key signs");
    for object in [7, 8, 9] {
        token.drop_object(ObjectId(object)).await.expect("is deleted");
        assert_eq!(error_cause(sign(token, object, &ecdsa, DATA).await), TokenErrorCause::Missing);
    }
});

case!(imports_are_idempotent_and_versions_replace_each_other, |bench: Bench| async move {
    with_each(bench.all(), async |token| {
        let kind = KeyAlgorithm::Ec(Curve::P256);
        let new_key = token.generate_and_wrap(G1, kind, &key_attributes(kind)).await.expect("a key");
        for _ in 0..3 {
            import(token, 7, kind, &new_key).await;
        }
        let second = ContentKey { version: Version(2), ..name(7) };
        let record = record(kind, &key_attributes(kind), &new_key);
        token.import(second, &record, new_key.wrapped.as_ref()).await.expect("a second version");
        assert_eq!(token.imported_objects(), [ObjectId(7)]);
        assert_eq!(token.imported_version(ObjectId(7)), Some(Version(2)));
        assert_eq!(token.inventory().await.expect("an inventory").ours, [second]);
        // A damaged wrapped key is refused, and nothing changes.
        let mut invalid = new_key.wrapped.clone().expect("a blob");
        invalid.bytes[20] ^= 1;
        let third = ContentKey { version: Version(3), ..second };
        assert_eq!(error_cause(token.import(third, &record, Some(&invalid)).await), TokenErrorCause::Refused);
        assert_eq!(token.inventory().await.expect("an inventory").ours, [second]);
        sign(token, 7, &Mechanism::plain(0x1041), DATA).await.expect("version 2 is still usable");
        token.check_health().await.expect("the token is healthy");
        for _ in 0..2 {
            token.drop_object(ObjectId(7)).await.expect("a second drop succeeds");
        }
        assert!(token.inventory().await.expect("an inventory").ours.is_empty());
    })
    .await;
});

case!(errors_distinguish_caller_and_token_failures, |bench: Bench| async move {
    with_each(bench.all(), async |token| {
        let aes = KeyAlgorithm::Aes { bits: 256 };
        let new_key = token.generate_and_wrap(G1, aes, &key_attributes(aes)).await.expect("a key");
        import(token, 1, aes, &new_key).await;
        let cbc = Mechanism { number: 0x1082, parameters: Parameters::Bytes(vec![0; 16]) };
        let invalid = [
            (UseKind::Encrypt, cbc.clone(), 15),
            (UseKind::Encrypt, Mechanism::plain(0x7777), 16),
            (UseKind::Sign, Mechanism::plain(0x251), 16),
        ];
        for (kind, mechanism, length) in invalid {
            let result = token.use_key(ObjectId(1), &kind, &mechanism, &vec![0; length]).await;
            assert!(matches!(error_cause(result), TokenErrorCause::Caller(_)), "{mechanism:?}");
            // The session with the error is not used again.
            token.use_key(ObjectId(1), &UseKind::Encrypt, &cbc, &[0; 16]).await.expect("the next use works");
        }
        let parameters = Parameters::Gcm { iv: vec![9; 12], aad: Vec::new(), tag_bits: 128 };
        let gcm = Mechanism { number: 0x1087, parameters };
        let forged = token.use_key(ObjectId(1), &UseKind::Decrypt, &gcm, &[0; 40]).await;
        assert!(
            matches!(error_cause(forged), TokenErrorCause::Caller(_)),
            "a forged ciphertext does not count as a token failure"
        );
        let long = vec![0; keyraft_core::limits::OPERATION_DATA_MAX_BYTES + 1];
        let long = token.use_key(ObjectId(1), &UseKind::Encrypt, &cbc, &long).await;
        assert_eq!(error_cause(long), TokenErrorCause::Limit);
    })
    .await;
});

/// The data that the first process leaves for the second one.
#[derive(serde::Serialize, serde::Deserialize)]
struct StoredKeys {
    self_blob: Vec<u8>,
    keys: Vec<StoredKey>,
}

const KINDS: [KeyAlgorithm; 5] = [
    KeyAlgorithm::Aes { bits: 256 },
    KeyAlgorithm::GenericSecret { bytes: 32 },
    KeyAlgorithm::Rsa { bits: 2048 },
    KeyAlgorithm::Ec(Curve::P256),
    KeyAlgorithm::Ec(Curve::P521),
];

case!(token_objects_survive_a_restart, |bench: Bench| async move {
    if !bench.dir.join("keys-3").exists() {
        for (number, config) in bench.all().into_iter().enumerate() {
            let Group { tokens, self_blob } = group(vec![config]).await;
            let mut keys = Vec::new();
            for (object, kind) in (1..).zip(KINDS) {
                let new_key =
                    tokens[0].generate_and_wrap(G1, kind, &key_attributes(kind)).await.expect("a key");
                import(&tokens[0], object, kind, &new_key).await;
                keys.push(StoredKey::new(object, kind, new_key));
            }
            let stored_keys = serde_json::to_vec(&StoredKeys { self_blob, keys }).expect("JSON");
            std::fs::write(bench.dir.join(format!("keys-{number}")), stored_keys).expect("a file");
        }
        let status = crate::bench::spawn("keys::token_objects_survive_a_restart", &bench.dir).wait();
        assert!(status.expect("a second process").success());
        return;
    }
    for (number, config) in bench.all().into_iter().enumerate() {
        let stored_keys = std::fs::read(bench.dir.join(format!("keys-{number}"))).expect("a file");
        let stored_keys: StoredKeys = serde_json::from_slice(&stored_keys).expect("JSON");
        let are_token_objects = config.residency == Some(Residency::Token);
        let token = Token::open(config).expect("the token opens again");
        assert!(token.imported_objects().is_empty(), "no objects are known before the group is bound");
        token.set_group(GROUP);
        // Token objects are found, but not verified. Session objects have disappeared with their process.
        let found = if are_token_objects { Some(Version(0)) } else { None };
        for object in 1..=5 {
            assert_eq!(token.imported_version(ObjectId(object)), found);
        }
        assert_eq!(token.has_smk(G1, &stored_keys.self_blob).await.expect("an answer"), SmkPresence::Present);
        for key in stored_keys.keys {
            key.import(&token).await;
            assert_eq!(token.imported_version(ObjectId(key.object)), Some(Version(1)));
        }
        let keys_of_group = token.inventory().await.expect("an inventory").ours;
        assert_eq!(keys_of_group, (1..=5).map(name).collect::<Vec<_>>(), "no key twice");
        token.close().await;
    }
});
