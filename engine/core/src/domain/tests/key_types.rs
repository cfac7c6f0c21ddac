use super::*;

#[test]
fn key_type_names_round_trip() {
    for algorithm in KeyAlgorithm::supported() {
        assert_eq!(algorithm.to_string().parse(), Ok(algorithm));
    }
    assert_eq!("rsa:1024".parse(), Ok(KeyAlgorithm::Rsa { bits: WEAK_RSA_BITS }));
    assert_eq!("secret:21".parse(), Ok(KeyAlgorithm::ODD_SECRET));
    for invalid in [
        "",
        "aes",
        "aes:129",
        "secret:0",
        "secret:99999",
        "rsa:512",
        "rsa:8193",
        "hmac-sha256:0",
        "hmac-des",
        "ec:p999",
        "ed25519:1",
    ] {
        assert!(invalid.parse::<KeyAlgorithm>().is_err(), "{invalid}");
    }
    let text = UnknownAlgorithm("des".into()).to_string();
    assert!(
        text.contains("aes:256, secret:N (1 to ") && text.contains("slh-dsa:shake-256f, or rsa:1024 "),
        "{text}"
    );
}

#[test]
fn size_attributes_determine_the_key_type() {
    for algorithm in KeyAlgorithm::supported() {
        let found = match algorithm.size_attributes().remove(0) {
            (A::VALUE_LEN, V::Number(bytes)) => KeyAlgorithm::of_secret(algorithm.key_type(), bytes),
            (A::MODULUS_BITS, V::Number(bits)) => KeyAlgorithm::of_rsa(bits),
            (A::EC_PARAMS, V::Bytes(params)) => KeyAlgorithm::of_ec_params(&params),
            (A::PARAMETER_SET, V::Number(set)) => KeyAlgorithm::of_parameter_set(algorithm.key_type(), set),
            other => panic!("{other:?}"),
        };
        assert_eq!(found, Some(algorithm));
    }
    let p384 = KeyAlgorithm::Ec(Curve::P384).ec_params();
    assert_eq!(p384.as_deref(), Some(&[6, 5, 0x2B, 0x81, 4, 0, 0x22][..]));
    assert_eq!(KeyAlgorithm::of_ec_params(b"\x13\x0Cedwards25519"), Some(KeyAlgorithm::Ed25519));
    assert_eq!(KeyAlgorithm::of_ec_params(&[6, 1, 1]), None);
    for (key_type, bytes) in [(CKK_AES, 15), (CKK_AES, 1 << 13), (CKK_GENERIC_SECRET, 0), (CKK_RSA, 256)] {
        assert_eq!(KeyAlgorithm::of_secret(key_type, bytes), None, "{key_type:#x} {bytes}");
    }
}

#[test]
fn ml_kem_public_keys_have_only_numbers_below_the_modulus() {
    let key = |first: [u8; 3]| [&first[..], &[0; 765], &[0xFF; 32]].concat();
    // 3328 is 0xD00.
    assert!(MlKem::passes_modulus_check(&key([0x00, 0x0D, 0xD0])));
    assert!(!MlKem::passes_modulus_check(&key([0x01, 0x0D, 0xD0])));
    assert!(!MlKem::passes_modulus_check(&key([0x00, 0x1D, 0xD0])));
}

#[test]
fn other_names_and_sizes_are_read() {
    for (name, shown) in [
        ("EC:prime256v1", "ec:p256"),
        ("brainpoolp384r1", "ec:brainpoolP384r1"),
        ("curve25519", "x25519"),
        ("HMAC-SHA1", "hmac-sha1:24"),
        ("hmac-sha3-256:7", "hmac-sha3-256:7"),
        ("rsa:2049", "rsa:2049"),
        ("rsa:8192", "rsa:8192"),
        ("secret:1024", "secret:1024"),
        ("secret:4096", "secret:4096"),
    ] {
        assert_eq!(name.parse::<KeyAlgorithm>().expect(name).to_string(), shown);
    }
}
