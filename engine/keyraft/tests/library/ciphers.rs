//! Chosen mechanisms, wrapping and derivations, compared with published vectors and with aws-lc-rs.

use super::one_member;
use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrapPadded};
use aws_lc_rs::rsa::{self, OaepPrivateDecryptingKey, OaepPublicEncryptingKey, PrivateDecryptingKey};
use aws_lc_rs::{agreement, hmac};
use keyraft::{Derivation, Error, KeySpec, KeyWrap, Mechanism};

/// Blanks are ignored.
pub fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.chars().filter_map(|c| Some(c.to_digit(16)? as u8)).collect();
    digits.chunks(2).map(|pair| pair[0] * 16 + pair[1]).collect()
}

/// The bytes 0 to 31.
pub fn known_key() -> Vec<u8> {
    (0..32).collect()
}

#[track_caller]
pub fn assert_invalid<T: std::fmt::Debug>(result: Result<T, Error>) {
    assert!(matches!(result, Err(Error::InvalidCiphertext(_))), "{result:?}");
}

#[track_caller]
pub fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, why: &str) {
    assert!(matches!(&result, Err(Error::Refused(text)) if text.contains(why)), "{result:?}");
}

/// The ciphertexts were made with Python's `cryptography`.
#[tokio::test]
async fn aes_ciphertexts_keep_their_formats_and_wrong_ones_have_their_own_error() {
    let (_dir, member) = one_member().await;
    let group = member.group().blocking();
    let key = group.import(KeySpec::aes(256), &known_key()).expect("imports");
    let plain = hex("a0a1a2a3a4a5a6a7a8a9aaabd4381d5d35a767cce810997f99b3f22b0acef6f98129aa59");
    let bound = hex("a0a1a2a3a4a5a6a7a8a9aaabd4381d5d35a767cc9da954b2e007a3806a9b23d7080980e2");
    let cbc = hex("a0a1a2a3a4a5a6a7a8a9aaabacadaeafc93183cd52ff34eca702b6e2413416f8");
    assert_eq!(*key.decrypt(&plain).expect("decrypts"), b"2 apples");
    for (mechanism, recorded, context) in
        [(Mechanism::AesGcm, &bound, &b"order 1"[..]), (Mechanism::AesCbcPad, &cbc, &[])]
    {
        let fresh = key.encrypt_with(mechanism, b"2 apples", context).expect("encrypts");
        assert!(fresh != *recorded && fresh.len() == recorded.len());
        for ciphertext in [recorded, &fresh] {
            assert_eq!(*key.decrypt_with(mechanism, ciphertext, context).expect("decrypts"), b"2 apples");
        }
        for length in 0..recorded.len() {
            assert_invalid(key.decrypt_with(mechanism, &recorded[..length], context));
        }
    }
    assert_invalid(key.decrypt(&bound));
    assert_invalid(group.generate(KeySpec::aes(256)).expect("generates").decrypt(&plain));
    let mut long = key.encrypt(&vec![7; 2 << 20]).expect("encrypts in parts");
    long[100] ^= 1;
    assert_invalid(key.decrypt(&long).map(drop));

    assert_refused(key.encrypt_with(Mechanism::AesCbcPad, b"", b"order 1"), "no associated data");
    assert_refused(key.encrypt_with(Mechanism::HmacSha256, b"", b""), "does not encrypt");
    assert_refused(key.decrypt_with(Mechanism::RsaOaep, &plain, b""), "does not take a key");
    assert_refused(key.encrypt_with(Mechanism::AesGcm, b"", &[0; 65_537]), "65536 bytes");
    let forbidden = group.generate(KeySpec::aes(256).sign_only()).expect("generates");
    assert_refused(forbidden.decrypt(&plain), "CKA_DECRYPT");
}

#[tokio::test]
async fn rsa_encrypts_and_wraps_like_another_implementation() {
    let (_dir, member) = one_member().await;
    let group = member.group().blocking();
    let private = PrivateDecryptingKey::generate(rsa::KeySize::Rsa2048).expect("generates");
    let pkcs8: Pkcs8V1Der = private.as_der().expect("encodes");
    let key = group.import(KeySpec::rsa(2048), pkcs8.as_ref()).expect("imports");
    let public = OaepPublicEncryptingKey::new(private.public_key()).expect("is a key");
    let private = OaepPrivateDecryptingKey::new(private).expect("is a key");
    let open = |hash, ciphertext: &[u8]| {
        private.decrypt(hash, ciphertext, &mut [0; 256], None).expect("decrypts").to_vec()
    };
    let (sha1, sha256) = (&rsa::OAEP_SHA1_MGF1SHA1, &rsa::OAEP_SHA256_MGF1SHA256);
    let secret = group.import(KeySpec::aes(256).extractable(), &known_key()).expect("imports");

    assert_eq!(open(sha1, &key.encrypt(b"2 apples").expect("encrypts")), b"2 apples");
    let cases = [
        (Mechanism::RsaOaep, KeyWrap::RsaOaep, sha1),
        (Mechanism::RsaOaepSha256, KeyWrap::RsaOaepSha256, sha256),
    ];
    for (mechanism, wrap, hash) in cases {
        assert_eq!(
            open(hash, &key.encrypt_with(mechanism, b"2 apples", b"").expect("encrypts")),
            b"2 apples"
        );
        assert_eq!(open(hash, &key.wrap_key(wrap, &secret).expect("wraps")), known_key());
        let mut foreign = public.encrypt(hash, &known_key(), &mut [0; 256], None).expect("encrypts").to_vec();
        assert_eq!(*key.decrypt_with(mechanism, &foreign, b"").expect("decrypts"), known_key());
        let copy = key.unwrap_key(wrap, &foreign, KeySpec::aes(256)).expect("unwraps");
        secret.decrypt(&copy.encrypt(b"").expect("encrypts")).expect("is the same key");
        foreign[100] ^= 1;
        assert_invalid(key.decrypt_with(mechanism, &foreign, b""));
        assert_invalid(key.unwrap_key(wrap, &foreign, KeySpec::aes(256)));
    }
    let wrapped = key.wrap_key(KeyWrap::RsaAesSha256, &secret).expect("wraps");
    let temporary = AesKek::new(&AES_256, &open(sha256, &wrapped[..256])).expect("is a key");
    assert_eq!(
        temporary.unwrap_with_padding(&wrapped[256..], &mut [0; 64]).expect("unwraps").to_vec(),
        known_key()
    );
}

#[tokio::test]
async fn aes_wraps_by_the_standards_and_unwraps_only_the_described_key() {
    let (dir, member) = one_member().await;
    let group = member.group().blocking();
    let wrapping = group.import(KeySpec::aes(256), &known_key()).expect("imports");
    // RFC 3394, 4.3.
    let value = hex("00112233445566778899AABBCCDDEEFF");
    let mut wrapped = hex("64E8C3F9CE0F5BA2 63E9777905818A2A 93C8191E7D6E8AE7");
    let key = group.import(KeySpec::aes(128).extractable(), &value).expect("imports");
    assert_eq!(wrapping.wrap_key(KeyWrap::AesKw, &key).expect("wraps"), wrapped);
    let copy = wrapping.unwrap_key(KeyWrap::AesKw, &wrapped, KeySpec::aes(128).protected()).expect("unwraps");
    key.decrypt(&copy.encrypt(b"").expect("encrypts")).expect("is the same key");
    assert_refused(wrapping.wrap_key(KeyWrap::AesKw, &copy), "not extractable");
    assert_refused(copy.delete(), "protected");
    assert_refused(wrapping.unwrap_key(KeyWrap::AesKw, &wrapped, KeySpec::aes(256)), "type aes:128");
    assert_invalid(wrapping.unwrap_key(KeyWrap::AesKw, &wrapped[1..], KeySpec::aes(128)));
    wrapped[0] ^= 1;
    assert_invalid(wrapping.unwrap_key(KeyWrap::AesKw, &wrapped, KeySpec::aes(128)));
    assert_eq!(group.keys().expect("lists").len(), 3, "a refusal leaves no key");

    let other = keyraft::blocking::Group::connect([dir.path().join("a/keyraft.sock")]).expect("has a member");
    let foreign = other.generate(KeySpec::aes(128).extractable()).expect("generates");
    assert_refused(wrapping.wrap_key(KeyWrap::AesKw, &foreign), "same Group");

    let pair = rcgen::KeyPair::generate().expect("generates");
    let kek = AesKek::new(&AES_256, &known_key()).expect("is a key");
    let wrapped = kek.wrap_with_padding(&pair.serialize_der(), &mut [0; 256]).expect("wraps").to_vec();
    let spec = KeySpec::ec_p256().sign_only().label("web");
    wrapping.unwrap_key(KeyWrap::AesKwp, &wrapped, spec.clone()).expect("unwraps");
    let web = group.find_or_generate("web", spec).expect("is as described");
    assert!(web.public_key().expect("is a pair").ends_with(pair.public_key_raw()));
    web.verify(b"message", &web.sign(b"message").expect("signs")).expect("has its public key");
}

#[tokio::test]
async fn derivations_give_the_values_of_other_implementations() {
    let (_dir, member) = one_member().await;
    let group = member.group().blocking();
    // RFC 5869, A.1 and A.3.
    let master = group.import(KeySpec::hmac(22), &[0x0b; 22]).expect("imports");
    let salted = Derivation::hkdf_sha256(hex("000102030405060708090a0b0c"), hex("f0f1f2f3f4f5f6f7f8f9"));
    let cases = [
        (
            salted.clone(),
            "3cb25f25faacd57a90434f64d0362f2a2d2d0a90cf1a5a4c5db02d56ecc4c5bf34007208d5b887185865",
        ),
        (
            Derivation::hkdf_sha256("", ""),
            "8da4e775a563c18f715f802a063c5a31b8a11f5c5ee1879ec3454e5f3c738d2d9d201395faa4b61a96c8",
        ),
    ];
    for (derivation, expected) in cases {
        assert_eq!(*master.derive_secret(derivation.clone(), 42).expect("derives"), hex(expected));
        let key = master.derive_key(derivation, KeySpec::hmac(42).label(expected)).expect("derives");
        let mac = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &hex(expected)), b"message");
        assert_eq!(key.sign(b"message").expect("signs"), mac.as_ref());
        group.find_or_generate(expected, KeySpec::hmac(42)).expect("is sensitive and not extractable");
    }
    assert_refused(master.derive_key(salted.clone(), KeySpec::ec_p256()), "only secret keys");
    for bytes in [0, 4097, usize::MAX] {
        assert_refused(master.derive_secret(salted.clone(), bytes), "");
    }
    let signer = group.generate(KeySpec::hmac(32).sign_only()).expect("generates");
    assert_refused(signer.derive_secret(salted, 32), "CKA_DERIVE");

    for (name, curve) in [("ec:p256", &agreement::ECDH_P256), ("x25519", &agreement::X25519)] {
        let own = group.generate(name.parse().expect("is a type")).expect("generates");
        let other = agreement::PrivateKey::generate(curve).expect("generates");
        let public = other.compute_public_key().expect("has one");
        let spki: PublicKeyX509Der = public.as_der().expect("encodes");
        let own_spki = own.public_key().expect("is a pair");
        let point =
            agreement::UnparsedPublicKey::new(curve, &own_spki[own_spki.len() - public.as_ref().len()..]);
        let expected = agreement::agree(&other, point, (), |secret| Ok(secret.to_vec())).expect("agrees");
        assert_eq!(*own.derive_secret(Derivation::ecdh(spki.as_ref()), 32).expect("derives"), expected);
        assert_refused(own.derive_secret(Derivation::ecdh(public.as_ref()), 32), "SubjectPublicKeyInfo");
    }
    assert_eq!(group.keys().expect("lists").len(), 6, "secrets for the program are not stored");
}
