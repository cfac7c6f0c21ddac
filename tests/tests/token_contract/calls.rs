//! The calls that a token gets, and which of them overlap. With an HSM, these decide the speed.

use crate::bench::{Bench, G1, case, group, key_attributes, name, record, sign};
use cryptoki_sys::{CKM_AES_CMAC, CKM_ECDSA};
use keyraft_core::domain::{Curve, EnvelopeContent, Generation, KeyAlgorithm, Mechanism, ObjectId, UseKind};
use keyraft_token::{KeySource, Token, TokenConfig, TokenError, UsedKey};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);
/// How long a call is watched that must not end.
const WHILE: Duration = Duration::from_millis(300);

/// A store in which every object is the same key.
struct OneKey(EnvelopeContent);

impl KeySource for OneKey {
    fn is_being_created(&self, _: ObjectId) -> bool {
        false
    }

    fn load(&self, _: ObjectId) -> Option<(Generation, EnvelopeContent)> {
        Some((G1, self.0.clone()))
    }
}

struct Device {
    bench: Bench,
    token: Token,
    key: EnvelopeContent,
}

impl Device {
    async fn open(bench: Bench, manufacturer: &str, concurrent_writes: bool) -> Self {
        let mut config = bench.shim(manufacturer);
        config.settings.concurrent_writes = concurrent_writes;
        Self::open_with(bench, config).await
    }

    async fn open_with(bench: Bench, config: TokenConfig) -> Self {
        let token = group(vec![config]).await.tokens.remove(0);
        let new = token.generate_and_wrap(G1, P256, &key_attributes(P256)).await.expect("a key");
        let key = EnvelopeContent { record: record(P256, &key_attributes(P256), &new), wrapped: new.wrapped };
        token.import_on_demand_from(Arc::new(OneKey(key.clone())));
        let device = Self { bench, token, key };
        device.set_rules("");
        device.take_calls().await;
        device
    }

    fn set_rules(&self, rules: &str) {
        let new = self.bench.dir.join("rules.new");
        std::fs::write(&new, format!("{rules}\n* record")).expect("a write");
        std::fs::rename(new, self.bench.dir.join("rules")).expect("a rename");
    }

    /// The calls since the last time, except that with which a worker opens its session.
    async fn take_calls(&self) -> String {
        self.token.drop_object(ObjectId(0)).await.expect("a deletion waits for all other work");
        let path = self.bench.dir.join("rules.calls");
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        std::fs::write(path, "").expect("a write");
        text.replace("C_OpenSession\n", "").replace("C_", "").trim().replace('\n', " ")
    }

    /// The number of keys that were imported.
    async fn import(&self, objects: impl IntoIterator<Item = u64>) -> usize {
        let contents = objects.into_iter().map(|object| (name(object), self.key.clone())).collect();
        self.token.import_many(contents).await.iter().flatten().count()
    }

    async fn sign(&self, object: u64) {
        sign(&self.token, object, &Mechanism::plain(CKM_ECDSA), &[7; 32]).await.expect("a signature");
    }

    async fn stored(&self) -> Vec<u64> {
        self.token.inventory().await.expect("an inventory").ours.iter().map(|name| name.object.0).collect()
    }
}

case!(each_task_makes_only_the_calls_that_it_needs, |bench: Bench| async move {
    let device = Device::open(bench, "Emulated", false).await;
    device.token.generate_and_wrap(G1, P256, &key_attributes(P256)).await.expect("a key");
    assert_eq!(
        device.take_calls().await,
        "GenerateKeyPair GetAttributeValue GetAttributeValue WrapKey UnwrapKey GetAttributeValue SignInit Sign \
         DestroyObject DestroyObject DestroyObject"
    );
    assert_eq!(device.import([1]).await, 1);
    assert_eq!(device.take_calls().await, "UnwrapKey GetAttributeValue");
    for calls in ["UnwrapKey GetAttributeValue SignInit Sign", "SignInit Sign"] {
        device.sign(1).await;
        assert_eq!(device.take_calls().await, calls);
    }
    device.token.check_health().await.expect("the token is healthy");
    assert_eq!(device.take_calls().await, "GetTokenInfo EncryptInit Encrypt SignInit Sign");
    device.token.drop_object(ObjectId(1)).await.expect("a deletion");
    assert_eq!(device.take_calls().await, "DestroyObject GetAttributeValue DestroyObject GetAttributeValue");
});

case!(key_is_usable_without_room_for_its_session_copy, |bench: Bench| async move {
    let device = Device::open(bench, "Emulated", false).await;
    device.import([1]).await;
    device.set_rules("C_UnwrapKey fail 0x31 times 1");
    device.sign(1).await;
    device.take_calls().await;
    device.sign(1).await;
    assert_eq!(device.take_calls().await, "SignInit Sign");
});

case!(deletion_waits_for_the_original_of_a_new_key, |bench: Bench| async move {
    let device = Device::open(bench, "Emulated", true).await;
    device.set_rules("C_DestroyObject hang from 2");
    device.token.generate_and_wrap(G1, P256, &key_attributes(P256)).await.expect("a key");
    assert!(timeout(WHILE, device.token.drop_object(ObjectId(1))).await.is_err());
    device.set_rules("");
});

async fn session_key_for_macs(token: &Token) -> impl Fn() -> UsedKey {
    let aes = KeyAlgorithm::Aes { bits: 256 };
    let mut attributes = key_attributes(aes);
    attributes
        .insert(keyraft_core::domain::AttributeType::SIGN, keyraft_core::domain::AttributeValue::Bool(true));
    let new = token.generate_and_wrap(G1, aes, &attributes).await.expect("a key");
    let content = Arc::new(EnvelopeContent { record: record(aes, &attributes, &new), wrapped: new.wrapped });
    let name = keyraft_core::domain::SessionObjectId([1; _]);
    move || UsedKey::Session { name, content: Some((G1, content.clone())) }
}

case!(part_of_a_mac_waits_for_a_token_with_concurrent_writes, |bench: Bench| async move {
    let device = Device::open(bench, "Emulated", true).await;
    let (key, cmac) = (session_key_for_macs(&device.token).await, Mechanism::plain(CKM_AES_CMAC));
    let stream = device.token.begin_stream(key(), UseKind::Sign, cmac, 0).await.expect("begins");
    stream.update(UseKind::Sign, 0, vec![7; 100].into()).await.expect("is added");
    device.set_rules("C_SignUpdate fail 0x30 times 1");
    stream.update(UseKind::Sign, 100, vec![7; 100].into()).await.expect_err("has the token's answer");
});

case!(part_of_a_mac_is_answered_first_and_its_failure_ends_the_stream, |bench: Bench| async move {
    let mut config = bench.shim("Emulated");
    // One worker. A second one would open its session under the exclusive lock, for which all calls wait.
    config.settings.sessions = 3;
    let device = Device::open_with(bench, config).await;
    let (token, cmac) = (&device.token, Mechanism::plain(CKM_AES_CMAC));
    let key = session_key_for_macs(token).await;
    let mac = token.operate(key(), &UseKind::Sign, &cmac, &[7; 200]).await.expect("a MAC");
    let beside_busy_worker = token.begin_stream(key(), UseKind::Sign, cmac.clone(), 0).await.expect("begins");
    device.set_rules("C_GenerateRandom hang");
    let mut occupy = std::pin::pin!(token.random(1));
    assert!(timeout(WHILE, &mut occupy).await.is_err());
    let waiting = token.load().0;
    for offset in (0..200).step_by(20) {
        beside_busy_worker.update_blocking(&UseKind::Sign, offset, &[7; 20]).expect("is added");
    }
    assert!(token.load().0 <= waiting + 1, "a stream has at most one task in the queue");
    device.set_rules("");
    occupy.await.expect("a random byte");
    assert_eq!(beside_busy_worker.finish(key(), UseKind::Sign, 200, 0).await.expect("ends"), mac);
    let send_two_parts = async |rule| {
        let stream = token.begin_stream(key(), UseKind::Sign, cmac.clone(), 0).await.expect("begins");
        stream.update_blocking(&UseKind::Sign, 0, &[7; 100]).expect("is added");
        device.set_rules(rule);
        stream.update_blocking(&UseKind::Sign, 100, &[7; 100]).expect("is answered without the token");
        stream
    };
    let stream = send_two_parts("C_SignUpdate hang").await;
    assert!(timeout(WHILE, stream.finish(key(), UseKind::Sign, 200, 0)).await.is_err());
    device.set_rules("");
    assert_eq!(stream.finish(key(), UseKind::Sign, 200, 0).await.expect("ends"), mac);
    let stream = send_two_parts("C_SignUpdate fail 0x30 times 1").await;
    for _ in 0..2 {
        stream.finish(key(), UseKind::Sign, 200, 0).await.expect_err("a part is missing in the token");
    }
});

/// True if seven keys are imported while the import of an eighth hangs.
async fn imports_overlap(device: Device, limit: Duration) -> bool {
    device.set_rules("C_UnwrapKey hang times 1");
    let others = async {
        while device.token.imported_objects().len() < 7 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    let watch = async {
        let overlap = timeout(limit, others).await.is_ok();
        device.set_rules("");
        overlap
    };
    let (imported, overlap) = tokio::join!(device.import(1..=8), watch);
    assert_eq!((imported, device.stored().await), (8, (1..=8).collect()));
    overlap
}

case!(imports_overlap_if_that_is_configured, |bench: Bench| async move {
    assert!(imports_overlap(Device::open(bench, "Emulated", true).await, WHILE * 100).await);
});

case!(imports_into_softhsm_never_overlap, |bench: Bench| async move {
    assert!(!imports_overlap(Device::open(bench, "SoftHSM", true).await, WHILE).await);
});

case!(failed_and_repeated_concurrent_imports_leave_one_copy, |bench: Bench| async move {
    let device = Device::open(bench, "Emulated", true).await;
    device.set_rules("C_UnwrapKey lie 0x30");
    assert_eq!((device.import([1]).await, device.stored().await), (0, vec![]));
    device.set_rules("* overlap 20");
    assert_eq!(tokio::join!(device.import(1..=3), device.import(1..=3)), (3, 3));
    device.set_rules("");
    assert_eq!(device.stored().await, [1, 2, 3]);
    let (key, ecdsa) = (UsedKey::Replicated(ObjectId(1)), Mechanism::plain(CKM_ECDSA));
    let on_this_thread = device.token.operate_blocking(&key, &UseKind::Sign, &ecdsa, &[7; 32]);
    assert!(matches!(on_this_thread, Err(TokenError::Busy(_))));
    device.sign(1).await;
});

case!(slow_generations_leave_sessions_for_uses, |bench: Bench| async move {
    let (device, rsa) = (Device::open(bench, "Emulated", true).await, KeyAlgorithm::Rsa { bits: 2048 });
    device.import([1]).await;
    device.sign(1).await;
    device.set_rules("C_GenerateKeyPair hang");
    let attributes = key_attributes(rsa);
    let generations = (0..8).map(|_| device.token.generate_and_wrap(G1, rsa, &attributes));
    let mut generations = futures::future::join_all(generations);
    tokio::select! {
        biased;
        _ = &mut generations => panic!("the generations hang"),
        signed = timeout(WHILE * 100, device.sign(1)) => signed.expect("a session is free"),
    }
    device.set_rules("");
    // SoftHSM crashes if the process exits during a generation, which can take longer than a dropped token waits.
    assert!(generations.await.iter().all(Result::is_ok));
    device.take_calls().await;
});
