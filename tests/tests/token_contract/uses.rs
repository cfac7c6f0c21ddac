//! Operations of applications: session objects, wrapping, unwrapping, derivation, random numbers.

use crate::bench::{Bench, G1, case, error_cause, key_attributes, name, public_record, record, with_each};
use aws_lc_rs::agreement::{ECDH_P256, PrivateKey, UnparsedPublicKey, agree};
use aws_lc_rs::{digest, hkdf, hmac};
use cryptoki_sys::{CKM_AES_CCM, CKM_AES_ECB, CKM_RSA_PKCS_OAEP, CKM_SHA256_HMAC};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, Curve, EnvelopeContent,
    KeyAlgorithm, Mechanism, ObjectClass, ObjectId, Parameters, Residency, SessionObjectId, UseKind,
};
use keyraft_core::limits;
use keyraft_token::{Token, TokenConfig, TokenError, TokenErrorCause, UsedKey, WrappedNewKey};
use std::sync::Arc;

const DATA: &[u8; 32] = b"thirty-two bytes to be signed...";
const AES: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);
const P384: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P384);
const P521: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P521);
const SECRET: KeyAlgorithm = KeyAlgorithm::GenericSecret { bytes: 32 };
const RSA: KeyAlgorithm = KeyAlgorithm::Rsa { bits: 2048 };

fn both(bench: &Bench) -> [TokenConfig; 2] {
    [bench.softhsm("soft", Residency::Token), bench.embedded("embedded", Residency::Session)]
}

/// Like [`key_attributes`], but extractable.
fn extractable(algorithm: KeyAlgorithm) -> Attributes {
    let mut attributes = key_attributes(algorithm);
    attributes.insert(A::EXTRACTABLE, V::Bool(true));
    attributes
}

/// The session object of a new key.
fn session_key(
    number: u64,
    algorithm: KeyAlgorithm,
    attributes: &Attributes,
    new_key: &WrappedNewKey,
) -> UsedKey {
    let content =
        EnvelopeContent { record: record(algorithm, attributes, new_key), wrapped: new_key.wrapped.clone() };
    UsedKey::Session { name: session(number), content: Some((G1, Arc::new(content))) }
}

fn session(number: u64) -> SessionObjectId {
    SessionObjectId(u128::from(number).to_be_bytes())
}

/// A session object that is identified only by its name.
fn by_name(number: u64) -> UsedKey {
    UsedKey::Session { name: session(number), content: None }
}

async fn encrypt(token: &Token, key: UsedKey) -> Result<Vec<u8>, TokenError> {
    token.operate(key, &UseKind::Encrypt, &Mechanism::plain(CKM_AES_ECB), DATA).await.map(|out| out.to_vec())
}

async fn mac(token: &Token, key: UsedKey) -> Vec<u8> {
    let result = token.operate(key, &UseKind::Sign, &Mechanism::plain(CKM_SHA256_HMAC), DATA).await;
    result.expect("a MAC").to_vec()
}

fn supports(token: &Token, mechanism: u64) -> bool {
    token.profile().mechanisms.iter().any(|info| info.number == mechanism)
}

case!(session_objects_are_cached_evicted_and_created_again, |bench: Bench| async move {
    with_each(both(&bench), async |token| {
        let new_key = token.generate_and_wrap(G1, AES, &key_attributes(AES)).await.expect("a key");
        let complete_key = session_key(1, AES, &key_attributes(AES), &new_key);
        assert!(!token.has_session_object(session(1)));
        let unknown = encrypt(token, by_name(1)).await;
        assert!(matches!(unknown, Err(TokenError::UnknownSession)), "{unknown:?}");
        assert_eq!(error_cause(unknown), TokenErrorCause::Missing);
        let first = encrypt(token, complete_key.clone()).await.expect("created and used");
        assert!(token.has_session_object(session(1)));
        assert_eq!(encrypt(token, by_name(1)).await.expect("by its name"), first);
        // The maximum number of other objects is used: the object that is used in between stays, the other
        // one is removed.
        let second = session_key(2, AES, &key_attributes(AES), &new_key);
        encrypt(token, second.clone()).await.expect("a second one");
        for number in 3..=limits::SESSION_OBJECTS_MAX as u64 + 1 {
            encrypt(token, session_key(number, AES, &key_attributes(AES), &new_key))
                .await
                .expect("another one");
            encrypt(token, by_name(1)).await.expect("it is still cached");
        }
        assert!(!token.has_session_object(session(2)), "the least recently used one was evicted");
        assert!(encrypt(token, by_name(2)).await.is_err());
        assert_eq!(encrypt(token, second).await.expect("created again"), first);
        assert!(!token.has_session_object(session(3)) && token.has_session_object(session(1)));
        assert!(token.imported_objects().is_empty(), "session objects do not belong to the group");
        let found = token.inventory().await.expect("an inventory");
        assert_eq!((found.ours.len(), found.foreign, found.partial_objects), (0, 0, 0));
    })
    .await;
});

case!(session_objects_of_every_kind_work, |bench: Bench| async move {
    with_each(both(&bench), async |token| {
        // A readable secret is exported by value.
        let mut readable = extractable(SECRET);
        readable.insert(A::SENSITIVE, V::Bool(false));
        let new_key = token.create_and_wrap(G1, SECRET, &readable, DATA).await.expect("a secret");
        let expected = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, DATA), DATA);
        assert_eq!(mac(token, session_key(1, SECRET, &readable, &new_key)).await, expected.as_ref());
        // A key pair whose keys are session objects, and repeatedly the public key as a record.
        for (number, kind, mechanism) in [(10, P256, 0x1041), (20, RSA, 0x40)] {
            let new_key = token.generate_and_wrap(G1, kind, &key_attributes(kind)).await.expect("a pair");
            let private = session_key(number, kind, &key_attributes(kind), &new_key);
            let mechanism = Mechanism::plain(mechanism);
            let signature = token.operate(private, &UseKind::Sign, &mechanism, DATA).await;
            let verify = UseKind::Verify(signature.expect("a signature").to_vec());
            let public = Arc::new(EnvelopeContent { record: public_record(kind, &new_key), wrapped: None });
            let of_session = UsedKey::Session { name: session(number + 1), content: Some((G1, public)) };
            let of_record = UsedKey::Public(Arc::new(public_record(kind, &new_key)));
            for key in [of_session, by_name(number + 1), of_record.clone(), of_record] {
                token.operate(key.clone(), &verify, &mechanism, DATA).await.expect("it verifies");
                let wrong =
                    token.operate(key, &verify, &mechanism, b"other bytes, thirty-two of them.").await;
                assert_eq!(error_cause(wrong), TokenErrorCause::Caller(0xC0));
            }
        }
    })
    .await;
});

/// Uses a key as its type permits, so that equal keys give equal results or verify each other's signatures.
async fn check_same_key(
    token: &Token,
    algorithm: KeyAlgorithm,
    new_key: &WrappedNewKey,
    first: UsedKey,
    second: UsedKey,
) {
    match algorithm {
        KeyAlgorithm::Aes { .. } => {
            let (first, second) = (encrypt(token, first).await, encrypt(token, second).await);
            assert_eq!(first.expect("a block"), second.expect("a block"));
        }
        KeyAlgorithm::GenericSecret { .. } => assert_eq!(mac(token, first).await, mac(token, second).await),
        _ => {
            let mechanism = Mechanism::plain(if matches!(algorithm, RSA) { 0x40 } else { 0x1041 });
            let signature = token.operate(second, &UseKind::Sign, &mechanism, DATA).await;
            let verify = UseKind::Verify(signature.expect("a signature").to_vec());
            let public = UsedKey::Public(Arc::new(public_record(algorithm, new_key)));
            token.operate(public, &verify, &mechanism, DATA).await.expect("it is the same pair");
        }
    }
}

fn class(algorithm: KeyAlgorithm) -> ObjectClass {
    if algorithm.is_pair() { ObjectClass::PrivateKey } else { ObjectClass::SecretKey }
}

case!(keys_are_wrapped_and_unwrapped_for_applications, |bench: Bench| async move {
    with_each(both(&bench), async |token| {
        let new_key = token.generate_and_wrap(G1, AES, &key_attributes(AES)).await.expect("a wrapping key");
        let wrapping_record = record(AES, &key_attributes(AES), &new_key);
        token.import(name(1), &wrapping_record, new_key.wrapped.as_ref()).await.expect("an import");
        let wrapping = UsedKey::Replicated(ObjectId(1));
        let pair = token.generate_and_wrap(G1, RSA, &key_attributes(RSA)).await.expect("an RSA pair");
        let mut public = public_record(RSA, &pair);
        public.attributes.insert(A::WRAP, V::Bool(true));
        let public = UsedKey::Public(Arc::new(public));
        let private = session_key(1, RSA, &key_attributes(RSA), &pair);
        let oaep = Parameters::Oaep { hash: 0x220, mgf: 1, label: Vec::new() };
        let cbc_pad = Mechanism { number: 0x1085, parameters: Parameters::Bytes(vec![7; 16]) };
        let padded = if supports(token, 0x210B) { 0x210B } else { 0x210A };
        let mut wrappings = vec![
            (Mechanism::plain(0x2109), wrapping.clone(), wrapping.clone(), vec![AES, SECRET]),
            (
                Mechanism::plain(padded),
                wrapping.clone(),
                wrapping.clone(),
                vec![AES, SECRET, P256, P384, P521, RSA],
            ),
            (Mechanism::plain(0x01), public.clone(), private.clone(), vec![AES, SECRET]),
            (Mechanism { number: 0x09, parameters: oaep }, public, private, vec![AES, SECRET]),
        ];
        if supports(token, 0x210B) {
            wrappings.push((cbc_pad, wrapping.clone(), wrapping, vec![AES, SECRET, P256, RSA]));
        }
        let mut number = 100;
        for (mechanism, wrapping, unwrapping, kinds) in wrappings {
            for kind in kinds {
                let new_key = token.generate_and_wrap(G1, kind, &extractable(kind)).await.expect("a key");
                number += 2;
                let key = session_key(number, kind, &extractable(kind), &new_key);
                let wrapped = token.wrap_key(&mechanism, wrapping.clone(), key.clone()).await;
                let wrapped = wrapped.unwrap_or_else(|error| panic!("{kind} by {mechanism:?}: {error}"));
                let attributes = key_attributes(kind);
                let (by, class, key_type) = (unwrapping.clone(), class(kind), kind.key_type());
                let unwrapped =
                    token.unwrap_and_rewrap(G1, &mechanism, by, &wrapped, class, key_type, &attributes).await;
                let (found, unwrapped) =
                    unwrapped.unwrap_or_else(|error| panic!("{kind} by {mechanism:?}: {error}"));
                assert_eq!(
                    (found, unwrapped.public_attributes.clone()),
                    (kind, new_key.public_attributes.clone())
                );
                let other = session_key(number + 1, kind, &key_attributes(kind), &unwrapped);
                check_same_key(token, kind, &new_key, key, other).await;
            }
        }
    })
    .await;
});

case!(unwrapped_secrets_keep_their_length_or_are_refused, |bench: Bench| async move {
    with_each(both(&bench), async |token| {
        let pair = token.generate_and_wrap(G1, RSA, &key_attributes(RSA)).await.expect("an RSA pair");
        let private = session_key(1, RSA, &key_attributes(RSA), &pair);
        let public = UsedKey::Public(Arc::new(public_record(RSA, &pair)));
        let pkcs1 = Mechanism::plain(0x01);
        for bytes in [16u16, 21, 24, 33, 64] {
            let value = vec![0xC3; usize::from(bytes)];
            let ciphertext =
                token.operate(public.clone(), &UseKind::Encrypt, &pkcs1, &value).await.expect("RSA");
            let (class, aes) = (ObjectClass::SecretKey, key_attributes(AES));
            let new_key =
                token.unwrap_and_rewrap(G1, &pkcs1, private.clone(), &ciphertext, class, 0x1F, &aes).await;
            assert_eq!(new_key.is_ok(), matches!(bytes, 16 | 24), "AES has no key of {bytes} bytes");
            for sensitive in [true, false] {
                let mut attributes = extractable(SECRET);
                attributes.insert(A::SENSITIVE, V::Bool(sensitive));
                let new_key = token
                    .unwrap_and_rewrap(G1, &pkcs1, private.clone(), &ciphertext, class, 0x10, &attributes)
                    .await;
                let kind = KeyAlgorithm::GenericSecret { bytes };
                if token.profile().supports(kind, !sensitive).is_err() {
                    assert_eq!(
                        error_cause(new_key),
                        TokenErrorCause::Refused,
                        "{bytes} bytes would be padded"
                    );
                    continue;
                }
                let (found, new_key) = new_key.expect("a secret");
                assert_eq!(
                    (found, new_key.public_attributes.get(&A::VALUE_LEN)),
                    (kind, Some(&V::Number(bytes.into())))
                );
                let value_attribute = new_key.public_attributes.get(&A::VALUE);
                assert_eq!(value_attribute, (!sensitive).then_some(&V::Bytes(value.clone())));
            }
        }
    })
    .await;
});

/// The derived secret, which is readable.
async fn derived(token: &Token, mechanism: &Mechanism, base: UsedKey, bytes: u16) -> Vec<u8> {
    let mut readable = extractable(SECRET);
    readable.insert(A::SENSITIVE, V::Bool(false));
    let result =
        token.derive_and_wrap(G1, mechanism, base, SECRET.key_type(), Some(bytes.into()), &readable).await;
    let (kind, result) = result.unwrap_or_else(|error| panic!("{mechanism:?}: {error}"));
    assert_eq!(kind, KeyAlgorithm::GenericSecret { bytes });
    match result.public_attributes.get(&A::VALUE) {
        Some(V::Bytes(value)) => value.clone(),
        other => panic!("no value: {other:?}"),
    }
}

case!(derived_keys_match_another_implementation, |bench: Bench| async move {
    with_each(both(&bench), async |token| {
        // ECDH compared with another implementation, with both encodings of the public key.
        let new_key = token.generate_and_wrap(G1, P256, &key_attributes(P256)).await.expect("a pair");
        let base = session_key(1, P256, &key_attributes(P256), &new_key);
        let peer = PrivateKey::generate(&ECDH_P256).expect("a peer");
        let peer_public = peer.compute_public_key().expect("its public key");
        let own_point = match new_key.public_attributes.get(&A::EC_POINT) {
            Some(V::Bytes(point)) => point[2..].to_vec(),
            other => panic!("no point: {other:?}"),
        };
        let shared_secret =
            agree(&peer, UnparsedPublicKey::new(&ECDH_P256, own_point), (), |secret| Ok(secret.to_vec()));
        let shared_secret = shared_secret.expect("an agreement");
        let bare = peer_public.as_ref().to_vec();
        let der = [&[0x04, 0x41][..], &bare].concat();
        let with = |kdf, shared: &[u8], public| {
            let parameters = Parameters::Ecdh { kdf, shared: shared.to_vec(), public };
            Mechanism { number: 0x1050, parameters }
        };
        let ecdh = |public| with(1, &[], public);
        for public in [bare.clone(), der] {
            assert_eq!(derived(token, &ecdh(public), base.clone(), 32).await, shared_secret);
        }
        // CKD_SHA256_KDF (ANSI X9.63), which SoftHSM does not support.
        let kdf = with(6, b"shared", bare.clone());
        if supports(token, 0x402A) {
            let hashed = [&shared_secret[..], &[0, 0, 0, 1], b"shared"].concat();
            let expected = digest::digest(&digest::SHA256, &hashed);
            assert_eq!(derived(token, &kdf, base.clone(), 32).await, expected.as_ref());
        } else {
            let refused =
                token.derive_and_wrap(G1, &kdf, base.clone(), 0x10, None, &key_attributes(SECRET)).await;
            assert_eq!(error_cause(refused), TokenErrorCause::Caller(0x71));
        }
        // The same as a sensitive key, with and without a length, and as an AES key.
        for (value_len, number) in [(None, 2), (Some(32), 3)] {
            let (mechanism, attributes) = (ecdh(bare.clone()), key_attributes(SECRET));
            let derived =
                token.derive_and_wrap(G1, &mechanism, base.clone(), 0x10, value_len, &attributes).await;
            let (kind, secret) = derived.expect("a secret");
            assert_eq!((kind, secret.public_attributes.get(&A::VALUE)), (SECRET, None));
            let expected = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &shared_secret), DATA);
            let key = session_key(number, SECRET, &key_attributes(SECRET), &secret);
            assert_eq!(mac(token, key).await, expected.as_ref());
        }
        // A short secret may be readable, but not sensitive, because its value could be guessed.
        assert_eq!(derived(token, &ecdh(bare.clone()), base.clone(), 8).await.len(), 8);
        for (length, attributes) in
            [(8, key_attributes(SECRET)), (0, extractable(SECRET)), (1 << 62, extractable(SECRET))]
        {
            let mechanism = ecdh(bare.clone());
            let refused =
                token.derive_and_wrap(G1, &mechanism, base.clone(), 0x10, Some(length), &attributes).await;
            assert_eq!(error_cause(refused), TokenErrorCause::Caller(0x62), "{length} bytes");
        }
        let aes = token
            .derive_and_wrap(G1, &ecdh(bare), base, 0x1F, Some(32), &key_attributes(AES))
            .await
            .expect("a key");
        let value =
            token.create_and_wrap(G1, AES, &key_attributes(AES), &shared_secret).await.expect("the same key");
        assert_eq!(aes, (AES, value.clone()));
        // The derivations with AES, compared with an encryption. The base is a key of the group.
        let mut attributes = key_attributes(AES);
        attributes.insert(A::DERIVE, V::Bool(true));
        let agreed_record = record(AES, &attributes, &value);
        token.import(name(9), &agreed_record, value.wrapped.as_ref()).await.expect("an import");
        let base = UsedKey::Replicated(ObjectId(9));
        let ecb = Mechanism { number: 0x1104, parameters: Parameters::StringData(DATA.to_vec()) };
        let blocks = encrypt(token, base.clone()).await.expect("two blocks");
        assert_eq!(derived(token, &ecb, base.clone(), 32).await, blocks);
        let cbc = Parameters::CbcEncryptData { iv: [9; 16], data: DATA.to_vec() };
        let cbc = Mechanism { number: 0x1105, parameters: cbc };
        let plain = Mechanism { number: 0x1082, parameters: Parameters::Bytes(vec![9; 16]) };
        let blocks = token.operate(base.clone(), &UseKind::Encrypt, &plain, DATA).await.expect("two blocks");
        assert_eq!(derived(token, &cbc, base, 32).await, blocks.to_vec());
        derivations_of_secrets(token).await;
    })
    .await;
});

/// HKDF if the token supports it, and derivations that are never sent to a token.
async fn derivations_of_secrets(token: &Token) {
    let new_key = token.create_and_wrap(G1, SECRET, &key_attributes(SECRET), DATA).await.expect("a secret");
    token
        .import(name(20), &record(SECRET, &key_attributes(SECRET), &new_key), new_key.wrapped.as_ref())
        .await
        .expect("it");
    let base = UsedKey::Replicated(ObjectId(20));
    if supports(token, 0x402A) {
        let parameters = Parameters::Hkdf {
            extract: true,
            expand: true,
            hash: 0x250,
            salt: Some(b"salt".to_vec()),
            info: b"info".to_vec(),
        };
        let new_key = derived(token, &Mechanism { number: 0x402A, parameters }, base.clone(), 32).await;
        let pseudorandom = hkdf::Salt::new(hkdf::HKDF_SHA256, b"salt").extract(DATA);
        let mut expected = [0; 32];
        pseudorandom
            .expand(&[b"info"], hkdf::HKDF_SHA256)
            .and_then(|expanded| expanded.fill(&mut expected))
            .expect("HKDF");
        assert_eq!(new_key, expected);
    }
    // No derivation reveals a part of a key, or appends data to it.
    let data = || Parameters::StringData(b"12345678".to_vec());
    for (number, parameters) in [(0x362, data()), (0x364, data()), (0x365, Parameters::Number(8))] {
        let mechanism = Mechanism { number, parameters };
        let refused = token
            .derive_and_wrap(G1, &mechanism, base.clone(), 0x10, Some(16), &key_attributes(SECRET))
            .await;
        assert_eq!(error_cause(refused), TokenErrorCause::Caller(0x70));
    }
}

case!(random_numbers_come_from_the_token, |bench: Bench| async move {
    with_each(both(&bench), async |token| {
        let (one, other) = (token.random(32).await.expect("bytes"), token.random(32).await.expect("bytes"));
        assert!(one != other && one.len() == 32);
        let most = token.random(limits::RANDOM_MAX_BYTES).await.expect("many bytes");
        assert_eq!(most.len(), limits::RANDOM_MAX_BYTES);
        assert_eq!(error_cause(token.random(limits::RANDOM_MAX_BYTES + 1).await), TokenErrorCause::Limit);
    })
    .await;
});

case!(extreme_parameters_do_not_crash_the_token, |bench: Bench| async move {
    with_each(both(&bench), async |token| {
        let small = KeyAlgorithm::Rsa { bits: 1024 };
        let new_key = token.generate_and_wrap(G1, small, &key_attributes(small)).await.expect("a pair");
        let public = UsedKey::Public(Arc::new(public_record(small, &new_key)));
        let oaep = |hash, mgf| {
            let parameters = Parameters::Oaep { hash, mgf, label: Vec::new() };
            Mechanism { number: CKM_RSA_PKCS_OAEP, parameters }
        };
        let private = session_key(1, small, &key_attributes(small), &new_key);
        let ciphertext = token.operate(public.clone(), &UseKind::Encrypt, &oaep(0x220, 1), DATA).await;
        let ciphertext = ciphertext.expect("the data fits with SHA-1");
        let plaintext = token.operate(private.clone(), &UseKind::Decrypt, &oaep(0x220, 1), &ciphertext).await;
        assert_eq!(plaintext.expect("is decrypted").as_slice(), DATA);
        // Two hashes of 64 bytes and 2 additional bytes do not fit in 128.
        for (key, kind) in [(public, UseKind::Encrypt), (private, UseKind::Decrypt)] {
            let result = token.operate(key, &kind, &oaep(0x270, 4), &ciphertext).await;
            assert_eq!(error_cause(result), TokenErrorCause::Caller(0x62), "{kind:?}");
        }
        let new_key = token.generate_and_wrap(G1, AES, &key_attributes(AES)).await.expect("a key");
        let key = session_key(2, AES, &key_attributes(AES), &new_key);
        for nonce in (7..=13).filter(|_| supports(token, CKM_AES_CCM)) {
            let (nonce, data_bytes) = (vec![1; nonce], DATA.len() as u64);
            let parameters = Parameters::Ccm { data_bytes, nonce, aad: Vec::new(), mac_bytes: 16 };
            let ccm = Mechanism { number: CKM_AES_CCM, parameters };
            let ciphertext = token.operate(key.clone(), &UseKind::Encrypt, &ccm, DATA).await.expect("a text");
            let plaintext = token.operate(key.clone(), &UseKind::Decrypt, &ccm, &ciphertext).await;
            assert_eq!(plaintext.expect("is decrypted").as_slice(), DATA);
        }
    })
    .await;
});

case!(caller_errors_keep_their_return_code, |bench: Bench| async move {
    with_each(both(&bench), async |token| {
        let new_key = token.generate_and_wrap(G1, AES, &key_attributes(AES)).await.expect("a key");
        let wrapping = session_key(1, AES, &key_attributes(AES), &new_key);
        let not_extractable = session_key(2, AES, &key_attributes(AES), &new_key);
        let extractable_key = session_key(3, AES, &extractable(AES), &new_key);
        let usages: Attributes =
            key_attributes(AES).into_iter().filter(|(a, _)| *a != A::WRAP && *a != A::UNWRAP).collect();
        let without_wrap = session_key(4, AES, &usages, &new_key);
        let wrap = Mechanism::plain(0x2109);
        let caller = |code| TokenErrorCause::Caller(code);
        // A non-extractable key, a key without CKA_WRAP, an unknown mechanism, and the structure of another
        // mechanism.
        let result = token.wrap_key(&wrap, wrapping.clone(), not_extractable).await;
        assert_eq!(error_cause(result), caller(0x6A));
        let result = token.wrap_key(&wrap, without_wrap.clone(), extractable_key.clone()).await;
        // kryoptic reports that it is not a wrapping key.
        assert!(matches!(error_cause(result), TokenErrorCause::Caller(0x68 | 0x113)));
        let result =
            token.wrap_key(&Mechanism::plain(0x7777), wrapping.clone(), extractable_key.clone()).await;
        assert_eq!(error_cause(result), caller(0x70));
        let foreign = Mechanism { number: 0x1087, parameters: Parameters::Bytes(vec![0x41; 48]) };
        let result = token.operate(wrapping.clone(), &UseKind::Encrypt, &foreign, DATA).await;
        assert_eq!(error_cause(result), caller(0x71));
        let unwrap = async |blob: &[u8], by: UsedKey, class, key_type| {
            let attributes = key_attributes(AES);
            error_cause(token.unwrap_and_rewrap(G1, &wrap, by, blob, class, key_type, &attributes).await)
        };
        let secret = ObjectClass::SecretKey;
        // An invalid wrapped key is the caller's error, whatever the token returns, and the token counts as
        // healthy.
        let invalid = unwrap(&[0x55; 40], wrapping.clone(), secret, 0x1F).await;
        assert!(matches!(invalid, TokenErrorCause::Caller(_)));
        let result = unwrap(&[0x55; 40], without_wrap, secret, 0x1F).await;
        assert!(matches!(result, TokenErrorCause::Caller(0x68 | 0x113)), "{result:?}");
        assert_eq!(unwrap(&[0x55; 40], wrapping.clone(), secret, 0x15).await, caller(0x13));
        assert_eq!(unwrap(&[0x55; 40], wrapping.clone(), ObjectClass::PublicKey, 0).await, caller(0x13));
        assert_eq!(unwrap(&[0x55; 40], by_name(77), secret, 0x1F).await, TokenErrorCause::Missing);
        let absent = unwrap(&[0x55; 40], UsedKey::Replicated(ObjectId(77)), secret, 0x1F).await;
        assert_eq!(absent, TokenErrorCause::Missing);
        token.check_health().await.expect("the token is healthy");
        encrypt(token, wrapping).await.expect("its keys work");
        let empty_record =
            AttributeRecord { class: ObjectClass::PublicKey, algorithm: None, attributes: Attributes::new() };
        let result = encrypt(token, UsedKey::Public(Arc::new(empty_record))).await;
        assert_eq!(error_cause(result), caller(0x07));
    })
    .await;
});
