//! No input becomes an object that it is not.

use super::files::{Files, PASSWORD, contents, read};
use data_encoding::{BASE64, HEXLOWER};
use keyraft_core::domain::KeyAlgorithm;
use keyraft_core::key_encoding::PrivateKey;
use keyraft_key_file::{Content, is_recognized};
use keyraft_node::encoding::{from_pem, to_pem};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use std::cell::Cell;

const LABELS: &[&str] = &[
    "PRIVATE KEY",
    "RSA PRIVATE KEY",
    "OPENSSH PRIVATE KEY",
    "PUBLIC KEY",
    "RSA PUBLIC KEY",
    "CERTIFICATE",
    "PKCS7",
    "EC PARAMETERS",
];

fn config(cases: u32) -> ProptestConfig {
    ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// True if a changed file may yield `found` in place of `original`. Most private keys have enough redundancy to
/// reveal every change. The other objects must be in the file as they are.
fn may_become(original: &Content, found: &Content, file: &[u8]) -> bool {
    match (original, found) {
        _ if original == found => true,
        (Content::Certificate(_), Content::Certificate(der)) => contains(file, der),
        (Content::PublicKey(_), Content::PublicKey(key)) => match (key.rsa_numbers(), key.algorithm()) {
            (Some(numbers), _) => numbers.iter().all(|number| contains(file, number)),
            (_, KeyAlgorithm::Ec(curve)) => contains(file, &key.key()[1..=curve.coordinate_bytes()]),
            _ => contains(file, key.key()),
        },
        (Content::PrivateKey { public: Some(public), .. }, Content::PrivateKey { pkcs8, .. }) => {
            let values = PrivateKey::parse(&pkcs8.0).expect("is PKCS#8").values;
            values.len() == 1 && !contains(file, public.key()) && contains(file, &values[0])
        }
        _ => false,
    }
}

#[test]
fn changed_and_relabelled_objects_are_refused_or_remain_what_they_are() {
    let files = Files::write("plain", PASSWORD);
    let binary = files.0.iter().filter(|(name, _)| !name.ends_with("mixed")).filter_map(|(name, bytes)| {
        let der = from_pem(bytes).map_or_else(|| bytes.clone(), |(_, der)| der);
        (!der.is_ascii()).then(|| (der, files.expected(name).0))
    });
    let (samples, accepted) = (binary.collect::<Vec<_>>(), Cell::new(0));
    let changes = vec((0..8u8, any::<Index>(), any::<u8>()), 0..3);
    proptest!(config(5000), |(sample in any::<Index>(), changes in changes, label in prop::option::of(select(LABELS)))| {
        let (mut der, originals) = sample.get(&samples).clone();
        for (how, at, byte) in changes {
            // Tags, lengths and algorithms are at the start.
            let at = at.index(if how == 7 { der.len().min(32) } else { der.len() });
            match how {
                0 => der.truncate(at + 1),
                1 => der.insert(at, byte),
                2 | 3 => der[at] = byte,
                _ => der[at] ^= 1 << (byte % 8),
            }
        }
        let bytes = label.map_or_else(|| der.clone(), |label| to_pem(label, &der).into());
        for found in read(&bytes, b"").0.iter().flat_map(contents) {
            accepted.set(accepted.get() + 1);
            prop_assert!(originals.iter().any(|it| may_become(it, &found, &der)), "{:?}", found);
            let is_private = matches!(found, Content::PrivateKey { .. });
            prop_assert!(label.is_none_or(|label| label.contains("PRIVATE") == is_private));
        }
    });
    assert!(accepted.get() > 500, "only {accepted:?} objects were read");
}

#[test]
fn joined_files_are_read_completely_or_refused() {
    let files = Files::write("plain", PASSWORD);
    let names: Vec<_> = files.0.keys().cloned().collect();
    let accepted = Cell::new(0);
    proptest!(config(400), |(names in vec(select(names), 2..4))| {
        let joined: Vec<u8> = names.iter().flat_map(|name| [&files.0[name][..], b"\n"].concat()).collect();
        if let Ok(file) = read(&joined, b"").0 {
            accepted.set(accepted.get() + 1);
            let all: Vec<_> = names.iter().flat_map(|name| files.expected(name).0).collect();
            prop_assert_eq!(contents(&file), all);
        }
    });
    assert!(accepted.get() > 100, "only {accepted:?} files were read");
}

#[test]
fn random_secrets_are_in_no_format() {
    proptest!(config(2000), |(secret in vec(any::<u8>(), 0..100))| {
        for bytes in [BASE64.encode(&secret).into(), HEXLOWER.encode(&secret).into(), secret] {
            prop_assert!(!is_recognized(&bytes) && read(&bytes, b"").0.is_err());
        }
    });
}

#[test]
fn changed_encrypted_files_yield_no_other_key() {
    let files = Files::write("encrypted", "password");
    let names =
        ["ec.enc.p12", "ec.enc.scrypt.der", "ec.enc.rc2.der", "ec.enc.SHA1-RC4-40.der", "ec.enc.des.pem"];
    let key = [files.object("ec")];
    proptest!(config(300), |(name in select(names.to_vec()), at in any::<Index>(), bit in 0..8u8)| {
        let mut bytes = files.0[name].clone();
        *at.get_mut(&mut bytes) ^= 1 << bit;
        prop_assert!(read(&bytes, b"password").0.iter().all(|file| contents(file) == key));
    });
}
