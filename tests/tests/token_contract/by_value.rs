//! Key types that SoftHSM cannot unwrap, in a group that allows them to be imported by value.

use crate::bench::{
    Bench, G1, Group, PIN, SOFTHSM, case, error_cause, group, key_attributes, name, public_record, record,
    sign, signing,
};
use aws_lc_rs::agreement::{ECDH_P256, PrivateKey};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use aws_lc_rs::{hmac, signature};
use cryptoki::context::Pkcs11;
use cryptoki::object::{Attribute, AttributeType as Asked, ObjectClass as Class};
use cryptoki::session::UserType;
use cryptoki::types::AuthPin;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Curve, EnvelopeContent, KeyAlgorithm, Mechanism, ObjectClass,
    ObjectId, Parameters, SessionObjectId, UseKind, WrapAlgorithm,
};
use keyraft_token::{Token, TokenErrorCause, TransferMode, UsedKey, WrappedNewKey};
use std::sync::Arc;

const DATA: &[u8; 32] = b"thirty-two bytes to be signed...";
const VALUE: &[u8; 21] = b"twenty-one bytes long";
const ODD: KeyAlgorithm = KeyAlgorithm::ODD_SECRET;
const ED: KeyAlgorithm = KeyAlgorithm::Ed25519;

/// The key types that a group of these members exports by value.
pub fn transfer_mode(tokens: &[Token]) -> TransferMode {
    let in_memory = tokens.iter().flat_map(|t| t.profile().supported_in_memory.iter().copied()).collect();
    TransferMode { generation: G1, in_memory, cloning: None, locked: None }
}

/// RFC 8410.
fn ed25519_spki(point: &[u8]) -> Vec<u8> {
    [&[0x30, 0x2A, 0x30, 5, 6, 3, 0x2B, 0x65, 0x70, 3, 0x21, 0], point].concat()
}

fn check_exported_by_value(new_key: &WrappedNewKey, bytes: usize) {
    let wrapped = new_key.wrapped.as_ref().expect("a value");
    assert_eq!((wrapped.algorithm, wrapped.bytes.len()), (WrapAlgorithm::InEnvelope, bytes));
    assert!(!new_key.public_attributes.contains_key(&A::VALUE), "applications cannot read the value");
    let debug_output = format!("{new_key:?}");
    assert!(!debug_output.contains(&format!("{:?}", wrapped.bytes)), "{debug_output}");
}

/// The results of all tokens with one key, which must be equal.
async fn results_of_all_tokens(
    tokens: &[Token],
    object: u64,
    kind: KeyAlgorithm,
    new_key: &WrappedNewKey,
) -> Vec<u8> {
    let record = record(kind, &key_attributes(kind), new_key);
    let mechanism = if kind == ED { signing(ED).expect("signs") } else { Mechanism::plain(0x221) };
    let mut results = Vec::new();
    for token in tokens {
        for _ in 0..2 {
            token.import(name(object), &record, new_key.wrapped.as_ref()).await.expect("an import");
        }
        results.push(sign(token, object, &mechanism, DATA).await.expect("a signature or MAC"));
        // The same with a session object.
        let content = EnvelopeContent { record: record.clone(), wrapped: new_key.wrapped.clone() };
        let session = SessionObjectId((object + 1000).to_be_bytes().repeat(2).try_into().expect("16 bytes"));
        let session_key = UsedKey::Session { name: session, content: Some((G1, Arc::new(content))) };
        let with_session_object =
            token.operate(session_key, &UseKind::Sign, &mechanism, DATA).await.expect("by a session object");
        assert_eq!(Some(&*with_session_object), results.last());
    }
    let first = results.remove(0);
    assert!(results.iter().all(|other| *other == first), "{kind} differs");
    first
}

case!(keys_imported_by_value_are_equal_on_all_tokens, |bench: Bench| async move {
    let Group { tokens, .. } = group(bench.all()).await;
    for token in &tokens {
        let soft = token.profile().identity.manufacturer.contains("SoftHSM");
        let expected = if soft {
            vec![ODD, ED, KeyAlgorithm::Ed448, KeyAlgorithm::X25519, KeyAlgorithm::X448]
        } else {
            KeyAlgorithm::post_quantum().collect()
        };
        assert_eq!(token.profile().supported_in_memory.iter().copied().collect::<Vec<_>>(), expected);
    }
    let transfer_mode = transfer_mode(&tokens);
    let mut object = 0;
    for creator in &tokens {
        object += 10;
        let new_key = creator
            .generate_and_wrap(transfer_mode.clone(), ED, &key_attributes(ED))
            .await
            .expect("an Ed25519 pair");
        check_exported_by_value(&new_key, 32);
        let signature = results_of_all_tokens(&tokens, object, ED, &new_key).await;
        let public = public_record(ED, &new_key);
        let Some(V::Bytes(spki)) = public.attributes.get(&A::PUBLIC_KEY_INFO) else { panic!("{public:?}") };
        let outside = signature::UnparsedPublicKey::new(&signature::ED25519, &spki[spki.len() - 32..]);
        outside.verify(DATA, &signature).expect("it verifies outside all tokens");

        let pair = Ed25519KeyPair::generate().expect("a pair");
        let value = pair.to_pkcs8v1().expect("PKCS#8");
        let new_key =
            creator.create_and_wrap(transfer_mode.clone(), ED, &key_attributes(ED), value.as_ref()).await;
        let new_key = new_key.expect("a pair by value");
        check_exported_by_value(&new_key, 32);
        assert_eq!(results_of_all_tokens(&tokens, object + 1, ED, &new_key).await, pair.sign(DATA).as_ref());
        let expected_spki = V::Bytes(ed25519_spki(pair.public_key().as_ref()));
        assert_eq!(new_key.public_attributes.get(&A::PUBLIC_KEY_INFO), Some(&expected_spki));

        let new_key = creator
            .generate_and_wrap(transfer_mode.clone(), ODD, &key_attributes(ODD))
            .await
            .expect("a secret");
        check_exported_by_value(&new_key, 21);
        results_of_all_tokens(&tokens, object + 2, ODD, &new_key).await;
        let new_key = creator
            .create_and_wrap(transfer_mode.clone(), ODD, &key_attributes(ODD), VALUE)
            .await
            .expect("a secret");
        check_exported_by_value(&new_key, 21);
        let expected = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, VALUE), DATA);
        assert_eq!(results_of_all_tokens(&tokens, object + 3, ODD, &new_key).await, expected.as_ref());

        // Lengths that no operation can verify, and one that does not have to be exported by value.
        for bytes in [1, 19] {
            let kind = KeyAlgorithm::GenericSecret { bytes };
            let new_key = creator
                .generate_and_wrap(transfer_mode.clone(), kind, &key_attributes(kind))
                .await
                .expect("a short secret");
            check_exported_by_value(&new_key, bytes.into());
        }
        let even = KeyAlgorithm::GenericSecret { bytes: 24 };
        let new_key = creator
            .generate_and_wrap(transfer_mode.clone(), even, &key_attributes(even))
            .await
            .expect("a secret");
        assert_eq!(new_key.wrapped.expect("a blob").algorithm, WrapAlgorithm::Rfc5649);

        let wrong =
            creator.create_and_wrap(transfer_mode.clone(), ODD, &key_attributes(ODD), &VALUE[1..]).await;
        assert!(matches!(error_cause(wrong), TokenErrorCause::Caller(_)));
    }
    // Applications cannot extract the key, whichever key they wrap it with.
    let aes = KeyAlgorithm::Aes { bits: 256 };
    let new_key = tokens[0].generate_and_wrap(G1, aes, &key_attributes(aes)).await.expect("a wrapping key");
    for token in &tokens {
        let record = record(aes, &key_attributes(aes), &new_key);
        token.import(name(1), &record, new_key.wrapped.as_ref()).await.expect("an import");
        for mechanism in [0x2109, 0x210A, 0x210B] {
            let (by, key) = (UsedKey::Replicated(ObjectId(1)), UsedKey::Replicated(ObjectId(12)));
            token
                .wrap_key(&Mechanism::plain(mechanism), by, key)
                .await
                .expect_err("the key is not extractable");
        }
    }
    let before = tokens[0].inventory().await.expect("an inventory").ours.len();
    assert_eq!(before, 17);
    check_keys_are_hidden(before);
    for token in tokens {
        assert_eq!(token.inventory().await.expect("an inventory").partial_objects, 0);
        token.close().await;
    }
});

/// Inspects the SoftHSM token in addition to the token that has the keys.
fn check_keys_are_hidden(expected: usize) {
    let module = Pkcs11::new(SOFTHSM).expect("SoftHSM loads");
    // The token is already used by this process, which is logged in.
    let slots = module.get_slots_with_initialized_token().expect("slots");
    let label = |slot| module.get_token_info(slot).expect("a token").label().to_string();
    let slot = slots.into_iter().find(|slot| label(*slot) == "soft-token").expect("the token");
    let session = module.open_ro_session(slot).expect("a session");
    // This call only checks that.
    let _ = session.login(UserType::User, Some(&AuthPin::new(PIN.into())));
    let mut count = 0;
    for class in [Class::PRIVATE_KEY, Class::SECRET_KEY] {
        let found = session.find_objects(&[Attribute::Class(class)]).expect("a search");
        for object in found {
            let read = session.get_attributes(object, &[Asked::Sensitive, Asked::Extractable, Asked::Value]);
            let read = read.expect("attributes");
            assert_eq!(read, [Attribute::Sensitive(true), Attribute::Extractable(false)]);
            count += 1;
        }
    }
    assert!(count > expected, "the group's keys and the member's own: {count}");
}

case!(unwrapped_and_derived_keys_are_exported_by_value, |bench: Bench| async move {
    let Group { tokens, .. } = group(bench.all()).await;
    let transfer_mode = transfer_mode(&tokens);
    let rsa = KeyAlgorithm::Rsa { bits: 2048 };
    let p256 = KeyAlgorithm::Ec(Curve::P256);
    let pair = tokens[0].generate_and_wrap(G1, rsa, &key_attributes(rsa)).await.expect("an RSA pair");
    let base = tokens[0].generate_and_wrap(G1, p256, &key_attributes(p256)).await.expect("an EC pair");
    for token in &tokens {
        for (object, kind, new_key) in [(1, rsa, &pair), (2, p256, &base)] {
            let record = record(kind, &key_attributes(kind), new_key);
            token.import(name(object), &record, new_key.wrapped.as_ref()).await.expect("an import");
        }
    }
    let public = UsedKey::Public(Arc::new(public_record(rsa, &pair)));
    let pkcs1 = Mechanism::plain(0x01);
    let ciphertext = tokens[0].operate(public, &UseKind::Encrypt, &pkcs1, VALUE).await.expect("RSA");
    let peer = PrivateKey::generate(&ECDH_P256).expect("a peer");
    let public = peer.compute_public_key().expect("its public key").as_ref().to_vec();
    let parameters = Parameters::Ecdh { kdf: 1, shared: Vec::new(), public };
    let ecdh = Mechanism { number: 0x1050, parameters };
    let expected = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, VALUE), DATA);
    let mut derived = Vec::new();
    for (turn, creator) in (0u64..).zip(&tokens) {
        let (class, key, attributes) =
            (ObjectClass::SecretKey, UsedKey::Replicated(ObjectId(1)), key_attributes(ODD));
        let new_key = creator.unwrap_and_rewrap(
            transfer_mode.clone(),
            &pkcs1,
            key,
            &ciphertext,
            class,
            0x10,
            &attributes,
        );
        let (kind, new_key) = new_key.await.expect("an unwrapped secret");
        assert_eq!(kind, ODD);
        check_exported_by_value(&new_key, 21);
        assert_eq!(results_of_all_tokens(&tokens, 10 + turn, ODD, &new_key).await, expected.as_ref());

        let key = UsedKey::Replicated(ObjectId(2));
        let new_key = creator
            .derive_and_wrap(transfer_mode.clone(), &ecdh, key, 0x10, Some(21), &key_attributes(ODD))
            .await;
        let (kind, new_key) = new_key.expect("a derived secret");
        assert_eq!(kind, ODD);
        check_exported_by_value(&new_key, 21);
        derived.push((creator.profile().identity.manufacturer.clone(), new_key.wrapped.clone()));
        results_of_all_tokens(&tokens, 20 + turn, ODD, &new_key).await;
    }
    // Tokens truncate the result of a key agreement at different ends, but each one consistently.
    for (first, second) in [(0, 2), (1, 3)] {
        assert_eq!(derived[first], derived[second]);
    }
    for token in tokens {
        assert_eq!(token.inventory().await.expect("an inventory").partial_objects, 0);
        token.close().await;
    }
});
