//! Crashes, foreign and incomplete objects, and missing tokens.

use crate::bench::{
    Bench, G1, GROUP, Group, PIN, SOFTHSM, StoredKey, case, error_cause, group, key_attributes, name, record,
    spawn,
};
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::object::{Attribute, KeyType, ObjectClass};
use cryptoki::session::UserType;
use keyraft_core::domain::{Curve, KeyAlgorithm, ObjectId, Residency, Version};
use keyraft_token::{SmkPresence, Token, TokenConfig, TokenErrorCause};
use std::path::{Path, PathBuf};
use std::time::Duration;

const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);

fn objects(bench: &Bench) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for token in std::fs::read_dir(bench.dir.join("softhsm")).expect("SoftHSM's folder") {
        let token = token.expect("an entry").path();
        for file in std::fs::read_dir(token).expect("a token's folder") {
            let file = file.expect("an entry").path();
            if file.extension().is_some_and(|e| e == "object") && !file.ends_with("token.object") {
                found.push(file);
            }
        }
    }
    found
}

/// The file of a SoftHSM object after a crash, with a class, CKA_TOKEN=false, and nothing else.
fn write_incomplete_object(dir: &Path, name: &str) {
    let mut bytes = 1u64.to_be_bytes().to_vec();
    for (attribute, kind) in [(0u64, 2u64), (1, 1), (2, 1)] {
        bytes.extend(attribute.to_be_bytes());
        bytes.extend(kind.to_be_bytes());
        match kind {
            2 => bytes.extend(4u64.to_be_bytes()),
            _ => bytes.push(0),
        }
    }
    std::fs::write(dir.join(format!("{name}.object")), bytes).expect("an object file");
    std::fs::write(dir.join(format!("{name}.lock")), "").expect("its lock file");
}

/// Creates objects in a SoftHSM token, as another program would.
fn create_objects(label: &str, templates: &[Vec<Attribute>]) {
    let library = Pkcs11::new(SOFTHSM).expect("SoftHSM");
    library.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)).expect("C_Initialize");
    for slot in library.get_slots_with_initialized_token().expect("slots") {
        if library.get_token_info(slot).expect("token info").label() == label {
            let session = library.open_rw_session(slot).expect("a session");
            session.login(UserType::User, Some(&PIN.into())).expect("a login");
            for template in templates {
                session
                    .create_object(&[&template[..], &[Attribute::Token(true)]].concat())
                    .expect("an object");
            }
        }
    }
}

/// What SoftHSM has stored if it is killed before the last write of a new key.
fn empty_key(id: &str, key_type: KeyType) -> Vec<Attribute> {
    use Attribute::{Class, Modulus, PrivateExponent, Value};
    let mut template = if key_type == KeyType::RSA {
        vec![Class(ObjectClass::PRIVATE_KEY), Modulus(Vec::new()), PrivateExponent(Vec::new())]
    } else {
        vec![Class(ObjectClass::SECRET_KEY), Value(Vec::new())]
    };
    template.extend([Attribute::KeyType(key_type), Attribute::Id(id.into()), Attribute::Private(false)]);
    template
}

// The steps of the next test, each in its own process.
case!(own_keys_that_a_crash_left_empty_are_created_again, |bench: Bench| async move {
    let (step, blob) = (bench.dir.join("step"), bench.dir.join("self_blob"));
    let config = || bench.softhsm("soft", Residency::Token);
    match std::fs::read_to_string(&step).unwrap_or_default().as_str() {
        "" => {
            config();
            for next in ["crash", "import", "crash", "restart"] {
                std::fs::write(&step, next).expect("a note");
                let name = "faults::own_keys_that_a_crash_left_empty_are_created_again";
                assert!(spawn(name, &bench.dir).wait().expect("a next process").success(), "{next}");
            }
        }
        "crash" => {
            let secret = [&format!("kr1:{GROUP}:smk.1"), "kr1:canary", "foreign"]
                .map(|id| empty_key(id, KeyType::AES));
            let private = ["kr1:transport", "kr1:unlock"].map(|id| empty_key(id, KeyType::RSA));
            create_objects("soft", &[&secret[..], &private].concat());
        }
        "import" => {
            let imported = group(vec![bench.embedded("first", Residency::Session), config()]).await;
            std::fs::write(blob, imported.self_blob).expect("a file");
        }
        _ => {
            let before = objects(&bench).len();
            let token = Token::open(config()).expect("the token opens");
            assert_eq!(objects(&bench).len(), before - 4, "complete and foreign keys are kept");
            token.set_group(GROUP);
            let presence = token.has_smk(G1, &std::fs::read(blob).expect("a file")).await;
            assert_eq!(presence.expect("an answer"), SmkPresence::Present);
            let found = token.inventory().await.expect("an inventory");
            assert_eq!((found.smks, found.foreign), (vec![G1], 2));
            token.close().await;
        }
    }
});

// The steps of the next test, each in its own process.
case!(incomplete_objects_are_deleted_and_foreign_ones_kept, |bench: Bench| async move {
    let step = std::fs::read_to_string(bench.dir.join("step")).unwrap_or_default();
    let next = |step: &str| {
        std::fs::write(bench.dir.join("step"), step).expect("a note");
        let name = "faults::incomplete_objects_are_deleted_and_foreign_ones_kept";
        assert!(spawn(name, &bench.dir).wait().expect("a next process").success());
    };
    let config = || bench.softhsm("soft", Residency::Token);
    match step.as_str() {
        "" => {
            let Group { tokens, .. } = group(vec![config()]).await;
            let new_key = tokens[0].generate_and_wrap(G1, P256, &key_attributes(P256)).await.expect("a key");
            let record = record(P256, &key_attributes(P256), &new_key);
            tokens[0].import(name(1), &record, new_key.wrapped.as_ref()).await.expect("an import");
            next("foreign");
        }
        "foreign" => {
            let data = vec![
                Attribute::Class(ObjectClass::DATA),
                Attribute::Label(b"not keyraft's".to_vec()),
                Attribute::Value(b"precious".to_vec()),
            ];
            create_objects("soft", &[data]);
            let dir = objects(&bench)[0].parent().expect("a token's folder").to_path_buf();
            write_incomplete_object(&dir, "00000000-0000-0000-0000-000000000001");
            write_incomplete_object(&dir, "00000000-0000-0000-0000-000000000002");
            let before = objects(&bench).len();
            next("sweep");
            assert_eq!(objects(&bench).len(), before - 2, "only the two incomplete objects were deleted");
        }
        _ => {
            let token = Token::open(config()).expect("the token opens");
            // For another group, or without a group: complete objects are never changed.
            token.set_group(GROUP);
            let found = token.inventory().await.expect("an inventory");
            assert_eq!((found.ours, found.foreign, found.partial_objects), (vec![name(1)], 1, 0));
            assert_eq!(token.imported_version(ObjectId(1)), Some(Version(0)));
            token.close().await;
        }
    }
});

// A process that imports keys until the next test kills it. Not a test itself.
case!(
    #[ignore = "killed by its parent"]
    worker_that_imports,
    |bench: Bench| async move {
        let keys = std::fs::read(bench.dir.join("keys")).expect("a file");
        let keys: Vec<StoredKey> = serde_json::from_slice(&keys).expect("JSON");
        let config = token_config(&bench);
        let token = Token::open(config).expect("the token opens");
        token.set_group(GROUP);
        let self_blob = std::fs::read(bench.dir.join("self_blob")).expect("a file");
        assert_eq!(token.has_smk(G1, &self_blob).await.expect("an answer"), SmkPresence::Present);
        std::fs::write(bench.dir.join("ready"), "").expect("a note");
        loop {
            for key in &keys {
                key.import(&token).await;
            }
            for key in &keys {
                token.drop_object(ObjectId(key.object)).await.expect("a drop");
            }
        }
    }
);

/// The token that is in use when the process is killed.
fn token_config(bench: &Bench) -> TokenConfig {
    if bench.dir.join("use-embedded").exists() {
        bench.embedded("victim", Residency::Token)
    } else {
        bench.softhsm("victim", Residency::Token)
    }
}

async fn prepare(bench: &Bench, count: u64) {
    let config = token_config(bench);
    let Group { tokens, self_blob } = group(vec![config]).await;
    let mut keys = Vec::new();
    for object in 1..=count {
        let new_key = tokens[0].generate_and_wrap(G1, P256, &key_attributes(P256)).await.expect("a key");
        keys.push(StoredKey::new(object, P256, new_key));
    }
    std::fs::write(bench.dir.join("keys"), serde_json::to_vec(&keys).expect("JSON")).expect("a file");
    std::fs::write(bench.dir.join("self_blob"), self_blob).expect("a file");
}

/// Opens the token after the kill, imports all keys, and checks that each of them exists once and works.
async fn recover(bench: &Bench) {
    let keys = std::fs::read(bench.dir.join("keys")).expect("a file");
    let keys: Vec<StoredKey> = serde_json::from_slice(&keys).expect("JSON");
    let config = token_config(bench);
    let token = Token::open(config).expect("the token opens after the kill");
    token.set_group(GROUP);
    let self_blob = std::fs::read(bench.dir.join("self_blob")).expect("a file");
    assert_eq!(token.has_smk(G1, &self_blob).await.expect("an answer"), SmkPresence::Present);
    for key in &keys {
        key.import(&token).await;
    }
    let found = token.inventory().await.expect("an inventory");
    assert_eq!(found.ours, keys.iter().map(|key| name(key.object)).collect::<Vec<_>>());
    assert_eq!((found.foreign, found.partial_objects, found.smks), (0, 0, vec![G1]));
    token.close().await;
}

async fn kill_during_imports(bench: &Bench, rounds: u64) {
    let test = if bench.dir.join("use-embedded").exists() {
        "faults::embedded_token_stays_consistent_when_imports_are_killed"
    } else {
        "faults::softhsm_stays_consistent_when_imports_are_killed"
    };
    let run_step = |step: &str| {
        std::fs::write(bench.dir.join("step"), step).expect("a note");
        assert!(spawn(test, &bench.dir).wait().expect("a process").success(), "step {step}");
    };
    match std::fs::read_to_string(bench.dir.join("step")).unwrap_or_default().as_str() {
        "prepare" => prepare(bench, 12).await,
        "recover" => recover(bench).await,
        _ => {
            run_step("prepare");
            for round in 0..rounds {
                let ready = bench.dir.join("ready");
                let _ = std::fs::remove_file(&ready);
                let mut worker = spawn("faults::worker_that_imports", &bench.dir);
                while !ready.exists() {
                    assert!(worker.try_wait().expect("a worker").is_none(), "the worker ended by itself");
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
                tokio::time::sleep(Duration::from_millis(3 + round * 17 % 61)).await;
                worker.kill().expect("a kill");
                worker.wait().expect("its end");
                run_step("recover");
            }
        }
    }
}

case!(softhsm_stays_consistent_when_imports_are_killed, |bench: Bench| async move {
    kill_during_imports(&bench, 10).await
});

case!(embedded_token_stays_consistent_when_imports_are_killed, |bench: Bench| async move {
    std::fs::write(bench.dir.join("use-embedded"), "").expect("a note");
    kill_during_imports(&bench, 5).await;
});

case!(health_check_detects_a_removed_token, |bench: Bench| async move {
    let soft = Token::open(bench.softhsm("soft", Residency::Token)).expect("the token opens");
    let embedded = Token::open(bench.embedded("embedded", Residency::Session)).expect("the token opens");
    for token in [&soft, &embedded] {
        token.check_health().await.expect("the token is healthy");
    }
    std::fs::rename(bench.dir.join("softhsm"), bench.dir.join("moved")).expect("a rename");
    std::fs::rename(bench.dir.join("embedded"), bench.dir.join("moved2")).expect("a rename");
    for token in [soft, embedded] {
        assert_eq!(error_cause(token.check_health().await), TokenErrorCause::Failed);
        token.close().await;
    }
});

case!(health_check_detects_an_overwritten_database, |bench: Bench| async move {
    let token = Token::open(bench.embedded("embedded", Residency::Session)).expect("the token opens");
    // The times of files advance in ticks of the kernel.
    tokio::time::sleep(Duration::from_millis(20)).await;
    token.check_health().await.expect("the token is healthy");
    std::fs::write(bench.dir.join("embedded/token.sql"), [7; 8192]).expect("a write");
    for _ in 0..2 {
        assert_eq!(error_cause(token.check_health().await), TokenErrorCause::Failed);
    }
    token.close().await;
});

case!(recreated_token_in_the_same_directory_works, |bench: Bench| async move {
    for round in 0..3 {
        let config = bench.embedded("again", Residency::Session);
        let Group { tokens, self_blob } = group(vec![config]).await;
        let first = tokens[0].has_smk(G1, &self_blob).await.expect("an answer");
        assert_eq!(first, SmkPresence::Present, "round {round}");
        for token in tokens {
            token.close().await;
        }
        std::fs::remove_dir_all(bench.dir.join("again")).expect("the directory is removed");
    }
});

case!(one_process_can_use_many_embedded_tokens, |bench: Bench| async move {
    let mut tokens = Vec::new();
    for number in 0..8 {
        let config = bench.embedded(&format!("token-{number}"), Residency::Session);
        tokens.push(Token::open(config).expect("the token opens"));
    }
    for token in &tokens {
        token.check_health().await.expect("each is healthy while others are added");
    }
});

/// Fills the disk of a directory: a small file system for root, otherwise a directory without write
/// permission.
struct FullDisk(PathBuf);

impl FullDisk {
    fn under(dir: PathBuf) -> Self {
        std::fs::create_dir_all(&dir).expect("a folder");
        if rustix::process::geteuid().is_root() {
            let mut mount = std::process::Command::new("mount");
            let mount = mount.args(["-t", "tmpfs", "-o", "size=256k", "tmpfs"]).arg(&dir);
            assert!(mount.status().expect("mount runs").success(), "root may mount a tmpfs");
        }
        Self(dir)
    }

    fn fill(&self, token: &Path) {
        if rustix::process::geteuid().is_root() {
            let _ = std::fs::write(self.0.join("filler"), vec![1; 1024 * 1024]);
        } else {
            let mode = std::os::unix::fs::PermissionsExt::from_mode(0o500);
            std::fs::set_permissions(token, mode).expect("permissions");
        }
    }

    fn empty(&self, token: &Path) {
        let _ = std::fs::remove_file(self.0.join("filler"));
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        std::fs::set_permissions(token, mode).expect("permissions");
    }
}

impl Drop for FullDisk {
    fn drop(&mut self) {
        if rustix::process::geteuid().is_root() {
            let _ = std::process::Command::new("umount").arg("-l").arg(&self.0).status();
        }
    }
}

case!(full_token_refuses_keys_and_stays_in_service, |bench: Bench| async move {
    let disk = FullDisk::under(bench.dir.join("softhsm"));
    let Group { tokens, .. } = group(vec![bench.softhsm("soft", Residency::Token)]).await;
    let token = &tokens[0];
    let new_key = token.generate_and_wrap(G1, P256, &key_attributes(P256)).await.expect("a key");
    let record = record(P256, &key_attributes(P256), &new_key);
    token.import(name(1), &record, new_key.wrapped.as_ref()).await.expect("an import");
    let dir = objects(&bench)[0].parent().expect("a token's folder").to_path_buf();
    disk.fill(&dir);
    for object in 2..5 {
        let refused = token.import(name(object), &record, new_key.wrapped.as_ref()).await;
        assert_eq!(
            error_cause(refused),
            TokenErrorCause::Refused,
            "a full token refuses keys, but is healthy"
        );
        assert_eq!(token.imported_version(ObjectId(object)), None);
    }
    token.check_health().await.expect("the token is healthy");
    let digest = [7; 32];
    let ecdsa = keyraft_core::domain::Mechanism::plain(0x1041);
    crate::bench::sign(token, 1, &ecdsa, &digest).await.expect("existing keys are usable");
    disk.empty(&dir);
    token.import(name(2), &record, new_key.wrapped.as_ref()).await.expect("there is space again");
    let found = token.inventory().await.expect("an inventory");
    assert_eq!(found.ours, [name(1), name(2)]);
    for token in tokens {
        token.close().await;
    }
});
