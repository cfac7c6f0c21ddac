//! The files of a SoftHSM token, on their way to the template of an import.

use crate::run::{fuzz, fuzz_inputs};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V};
use keyraft_engine::virtual_slot::{adoption, template};
use keyraft_key_file::softhsm::{Token, TokenKey};
use keyraft_tests::clients::{PIN, StepRunner, Target};
use keyraft_tests::group::SOFTHSM;

/// `token.object`, and the files of the objects that these arguments of `pkcs11-tool` create.
fn files(creations: &[&str]) -> (Vec<u8>, Vec<Vec<u8>>) {
    let dir = tempfile::tempdir().expect("creates a directory");
    let target = Target::softhsm(dir.path());
    let runner = StepRunner::new(&target);
    for creation in creations {
        runner
            .run_line("pkcs11-tool", &format!("--module {SOFTHSM} -l -p {PIN} {creation}"))
            .expect(creation);
    }
    let read = |name: &str| {
        let found = runner.run("find", [&*dir.path().to_string_lossy(), "-name", name]).expect("runs");
        Vec::from_iter(found.stdout.lines().map(|path| std::fs::read(path).expect("reads")))
    };
    (read("token.object").remove(0), read("*-*.object"))
}

fn unlock(file: &[u8]) -> Option<TokenKey> {
    Token::parse(file).ok()?.unlock(PIN.as_bytes()).ok()
}

/// Gives a secret key what `pkcs11-tool` cannot: a template, a date in clear, and CKA_TRUSTED.
fn with_rare_attributes(mut file: Vec<u8>) -> Vec<u8> {
    let encode = |numbers: &[u64], rest: &[u8]| -> Vec<u8> {
        numbers.iter().flat_map(|number| number.to_be_bytes()).chain(rest.iter().copied()).collect()
    };
    let (template, date, trusted) = (A::UNWRAP_TEMPLATE.0, A::START_DATE.0, A::TRUSTED.0);
    for (old, new) in [
        (encode(&[template, 4, 0], b""), encode(&[template, 4, 17, A::SENSITIVE.0, 1], b"\xFF")),
        (encode(&[date, 3, 0], b""), encode(&[date, 3, 8], b"20200102")),
        (encode(&[trusted, 1], b"\0"), encode(&[trusted, 1], b"\xFF")),
    ] {
        let at = file.windows(old.len()).position(|bytes| bytes == old).expect("has the attribute");
        file.splice(at..at + old.len(), new);
    }
    file
}

fn fuzz_objects(key: &TokenKey, seeds: Vec<Vec<u8>>) {
    keyraft_token::key_math::init();
    fuzz(seeds, |bytes| {
        let Ok(object) = key.read(bytes) else { return false };
        object
            .class()
            .is_some_and(|class| template::create(&adoption::import_template(class, &object.0).0).is_ok())
    });
}

#[test]
fn token_file() {
    // Each input that parses costs 1,500 hashes.
    fuzz_inputs(512, vec![files(&[]).0], |bytes| unlock(bytes).is_some());
}

#[test]
fn key_pairs() {
    let (token, objects) =
        files(&["-k --key-type rsa:1024", "-k --key-type EC:prime256v1 --allowed-mechanisms ECDSA"]);
    fuzz_objects(&unlock(&token).expect("has this PIN"), objects);
}

#[test]
fn secret_key_with_rare_attributes() {
    let (token, mut objects) = files(&["--keygen --key-type aes:32 --private"]);
    let (key, file) = (unlock(&token).expect("has this PIN"), with_rare_attributes(objects.remove(0)));
    let object = key.read(&file).expect("is read");
    let (template, left_out) = adoption::import_template(object.class().expect("is a key"), &object.0);
    assert_eq!(template[&A::UNWRAP_TEMPLATE], V::Template([(A::SENSITIVE, V::Bool(true))].into()));
    assert_eq!(template[&A::START_DATE], V::Bytes(b"20200102".into()));
    assert_eq!(left_out, [A::TRUSTED]);
    fuzz_objects(&key, vec![file]);
}
