//! Tests of the token module with simulated tokens, and the effect of each fault.

use super::super::backend::User;
use super::super::{
    ModelToken, ModuleSource, Pin, SlotChoice, SmkPresence, Token, TokenConfig, TokenError, TokenErrorCause,
    TokenFault, initialize,
};
use crate::device::tag::Tag;
use crate::device::template::{self, Template};
use cryptoki_sys::{CKK_AES, CKM_AES_ECB};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, EnvelopeContent,
    Generation, GroupId, KeyAlgorithm, Mechanism, ObjectClass, ObjectId, Parameters, UseKind, Version,
    WrappedKey,
};
use keyraft_core::limits;
use std::sync::Arc;
use std::time::Duration;

const GENERATION: Generation = Generation(1);
const GROUP: GroupId = GroupId([7; 8]);

fn config(model: &Arc<ModelToken>) -> TokenConfig {
    let (source, pin) = (ModuleSource::Model(model.clone()), Some(Pin::new("12345678".into())));
    TokenConfig {
        source,
        slot: SlotChoice::Label("unit".into()),
        pin,
        residency: None,
        fips: None,
        settings: Default::default(),
    }
}

fn new_model(number: u8) -> Arc<ModelToken> {
    let model = ModelToken::new(number);
    let pin = |pin: &str| Pin::new(pin.into());
    let source = ModuleSource::Model(model.clone());
    assert!(matches!(Token::open(config(&model)), Err(TokenError::NoSlot { .. })));
    initialize(&source, "unit", &pin("so"), &pin("12345678")).unwrap();
    assert!(matches!(
        initialize(&source, "unit", &pin("so"), &pin("12345678")),
        Err(TokenError::Exists { .. })
    ));
    model
}

fn open(model: &Arc<ModelToken>) -> Token {
    let token = Token::open(config(model)).unwrap();
    token.set_group(GROUP);
    token
}

#[derive(Clone)]
struct Key {
    name: ContentKey,
    record: AttributeRecord,
    wrapped: Option<WrappedKey>,
}

impl Key {
    async fn import(&self, token: &Token) -> Result<(), TokenError> {
        token.import(self.name, &self.record, self.wrapped.as_ref()).await
    }
}

async fn create_key(token: &Token, object: u64, kind: KeyAlgorithm) -> Key {
    let usages = kind.resident_class().usages().iter().map(|usage| (*usage, V::Bool(true)));
    let requested = Attributes::from_iter(usages);
    let new_key = token.generate_and_wrap(GENERATION, kind, &requested).await.unwrap();
    let attributes = requested.into_iter().chain(new_key.public_attributes).collect();
    let record = AttributeRecord { class: kind.resident_class(), algorithm: Some(kind), attributes };
    let name = ContentKey { object: ObjectId(object), version: Version(1), generation: GENERATION };
    Key { name, record, wrapped: new_key.wrapped }
}

/// An open simulated token with an SMK, and a key in it.
async fn with_key(number: u8) -> (Arc<ModelToken>, Token, Key) {
    let model = new_model(number);
    let token = open(&model);
    token.create_smk(GENERATION, None).await.unwrap();
    let key = create_key(&token, 1, KeyAlgorithm::Aes { bits: 256 }).await;
    key.import(&token).await.unwrap();
    (model, token, key)
}

async fn encrypt(token: &Token, key: &Key) -> Result<Vec<u8>, TokenError> {
    let result =
        token.use_key(key.name.object, &UseKind::Encrypt, &Mechanism::plain(CKM_AES_ECB), &[1; 32]).await;
    result.map(|ciphertext| ciphertext.to_vec())
}

#[tokio::test(start_paused = true)]
async fn keys_are_transferred_between_model_tokens() {
    let (first, second) = (open(&new_model(0)), open(&new_model(1)));
    let smk = first.create_smk(GENERATION, None).await.unwrap();
    assert_eq!(smk.self_blob.len(), 40);
    let keys = second.get_or_create_member_keys().await.unwrap();
    assert_ne!(keys.transport_key, first.get_or_create_member_keys().await.unwrap().transport_key);
    let delivered = first.wrap_smk_for(GENERATION, &smk.self_blob, &keys.transport_key).await.unwrap();
    assert_eq!(second.has_smk(GENERATION, &smk.self_blob).await.unwrap(), SmkPresence::Absent);
    assert!(
        first.import_smk(Generation(2), &delivered, &smk.self_blob).await.is_err(),
        "the SMK of another generation"
    );
    second.import_smk(GENERATION, &delivered, &smk.self_blob).await.unwrap();
    assert_eq!(second.has_smk(GENERATION, &smk.self_blob).await.unwrap(), SmkPresence::Present);

    let kinds = first.profile().supported_key_types.clone();
    let texts: Vec<String> = kinds.iter().map(ToString::to_string).collect();
    assert_eq!(texts.len(), 5, "{texts:?}");
    assert!(first.profile().exact_lengths && first.profile().supported_in_memory.is_empty());
    for (object, kind) in (1..).zip(kinds.into_iter().chain([KeyAlgorithm::ODD_SECRET])) {
        let key = create_key(&first, object, kind).await;
        for token in [&first, &second] {
            key.import(token).await.unwrap();
            key.import(token).await.unwrap();
        }
        check_on_both_tokens(&first, &second, &key).await;
        second.drop_object(key.name.object).await.unwrap();
        assert_eq!(second.imported_version(key.name.object), None);
        assert!(first.inventory().await.unwrap().ours.contains(&key.name));
    }
    assert_eq!(second.inventory().await.unwrap().ours, []);
    let locked = second.encrypt_to_self(b"the data folder").await.unwrap();
    assert_eq!(second.decrypt(&locked).await.unwrap().as_slice(), b"the data folder");
    assert!(first.decrypt(&locked).await.is_err());
}

/// Checks that the second token accepts what the first one encrypted or signed with a key.
async fn check_on_both_tokens(first: &Token, second: &Token, key: &Key) {
    let object = key.name.object;
    let data = [5; 48];
    if key.record.algorithm == Some(KeyAlgorithm::Ed25519) {
        let eddsa = Mechanism::plain(cryptoki_sys::CKM_EDDSA);
        let sign = async |token: &Token| {
            token.use_key(object, &UseKind::Sign, &eddsa, &data).await.unwrap().to_vec()
        };
        assert_eq!(sign(first).await, sign(second).await);
        return;
    }
    if matches!(key.record.algorithm, Some(KeyAlgorithm::GenericSecret { .. })) {
        let mac = Mechanism::plain(0x251);
        let signature = first.use_key(object, &UseKind::Sign, &mac, &data).await.unwrap().to_vec();
        let verify = |token: Token, signature: Vec<u8>| {
            let mac = mac.clone();
            async move { token.use_key(object, &UseKind::Verify(signature), &mac, &data).await }
        };
        verify(second.clone(), signature.clone()).await.unwrap();
        let error = verify(second.clone(), vec![0; signature.len()]).await.unwrap_err();
        assert_eq!(error.cause(), TokenErrorCause::Caller(0xC0));
        return;
    }
    let gcm = Parameters::Gcm { iv: vec![3; 12], aad: b"beside".to_vec(), tag_bits: 128 };
    let modes = [
        Mechanism::plain(CKM_AES_ECB),
        Mechanism { number: 0x1082, parameters: Parameters::Bytes(vec![2; 16]) },
        Mechanism { number: 0x1085, parameters: Parameters::Bytes(vec![2; 16]) },
        Mechanism { number: 0x1087, parameters: gcm },
    ];
    for mode in &modes {
        let ciphertext = first.use_key(object, &UseKind::Encrypt, mode, &data).await.unwrap();
        assert_ne!(ciphertext[..48], data);
        assert_eq!(
            second.use_key(object, &UseKind::Decrypt, mode, &ciphertext).await.unwrap().as_slice(),
            data
        );
    }
    let ciphertext = first.use_key(object, &UseKind::Encrypt, &modes[3], &data).await.unwrap();
    let truncated = second.use_key(object, &UseKind::Decrypt, &modes[3], &ciphertext[1..]).await;
    assert!(matches!(truncated.unwrap_err().cause(), TokenErrorCause::Caller(_)));
}

#[tokio::test(start_paused = true)]
async fn only_token_objects_survive_a_restart() {
    let model = new_model(2);
    let before = open(&model);
    let smk = before.create_smk(GENERATION, None).await.unwrap();
    let key = create_key(&before, 1, KeyAlgorithm::Aes { bits: 256 }).await;
    key.import(&before).await.unwrap();
    let ciphertext = encrypt(&before, &key).await.unwrap();
    let transport = before.get_or_create_member_keys().await.unwrap();
    assert!(matches!(Token::open(config(&model)), Err(TokenError::InUse)));
    model.reboot();
    // The dead process's handle still exists, but all of its calls fail.
    let error = encrypt(&before, &key).await.unwrap_err();
    assert!(error.is_login_lost() && error.cause() == TokenErrorCause::Failed, "{error}");
    let after = open(&model);
    drop(before);
    assert_eq!(after.imported_version(key.name.object), Some(Version(0)));
    assert!(matches!(encrypt(&after, &key).await, Err(TokenError::Missing(_))));
    let inventory = after.inventory().await.unwrap();
    assert_eq!((inventory.ours.as_slice(), inventory.partial_objects), ([key.name].as_slice(), 0));
    assert_eq!(after.has_smk(GENERATION, &smk.self_blob).await.unwrap(), SmkPresence::Present);
    assert_eq!(after.inventory().await.unwrap().smks, [GENERATION]);
    assert_eq!(after.get_or_create_member_keys().await.unwrap(), transport);
    key.import(&after).await.unwrap();
    assert_eq!(encrypt(&after, &key).await.unwrap(), ciphertext);
    after.close().await;
    // After it is closed, the same process can open it again.
    open(&model).check_health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn lost_or_failing_token_works_again_after_the_fault() {
    let (model, token, key) = with_key(3).await;
    for fault in [TokenFault::Lost, TokenFault::Fails] {
        model.set_fault(Some(fault));
        assert_eq!(encrypt(&token, &key).await.unwrap_err().cause(), TokenErrorCause::Failed, "{fault:?}");
        assert_eq!(token.check_health().await.unwrap_err().cause(), TokenErrorCause::Failed);
        assert!(create_another_key(&token).await.is_err());
        model.set_fault(None);
        encrypt(&token, &key).await.unwrap();
        token.check_health().await.unwrap();
    }
    model.wipe_sessions();
    for error in [token.check_health().await.unwrap_err(), encrypt(&token, &key).await.unwrap_err()] {
        assert!(error.is_invalid_handle() && error.cause() == TokenErrorCause::Failed, "{error}");
    }
}

/// Starts with a token that has an SMK, member keys and a key, and lets the calls from each position fail in turn.
#[tokio::test(start_paused = true)]
async fn errors_of_the_device_at_any_call_lose_no_object_and_hide_none() {
    let model = new_model(9);
    let token = open(&model);
    let smk = token.create_smk(GENERATION, None).await.unwrap().self_blob;
    let member_keys = token.get_or_create_member_keys().await.unwrap();
    let key = create_key(&token, 1, KeyAlgorithm::Aes { bits: 256 }).await;
    key.import(&token).await.unwrap();
    let has_unwrap_template = token.profile().unwrap_template;
    let stored = || {
        let mut ids: Vec<_> = model.state.lock().objects.token_object_ids().map(<[u8]>::to_vec).collect();
        ids.sort();
        ids
    };
    let objects = stored();

    let restart_and_delete = async |is_brief: bool| -> Result<(), TokenError> {
        let token = Token::open(config(&model))?;
        token.set_group(GROUP);
        let presence = token.has_smk(GENERATION, &smk).await?;
        if is_brief {
            assert_eq!(
                (presence, token.profile().unwrap_template),
                (SmkPresence::Present, has_unwrap_template)
            );
        }
        assert_eq!(token.get_or_create_member_keys().await?, member_keys);
        // The first round finds the stored key, and the second one writes it.
        for _ in 0..2 {
            // The second import replaces the session copy. A failed one must not hide anything from the deletion.
            for _ in 0..2 {
                let _ = key.import(&token).await;
            }
            token.drop_object(key.name.object).await?;
            assert!(model.copies().is_empty(), "a deleted key is still in the token");
        }
        Ok(())
    };
    for failures in [1, 2, 4] {
        for first in 0.. {
            model.reboot();
            model.state.lock().failing_calls = (0..first + failures).map(|call| call >= first).collect();
            let result = restart_and_delete(failures <= 2).await;
            let unused = std::mem::take(&mut model.state.lock().failing_calls).len();
            model.reboot();
            let token = open(&model);
            assert_eq!(token.has_smk(GENERATION, &smk).await.unwrap(), SmkPresence::Present);
            key.import(&token).await.unwrap();
            assert_eq!(stored(), objects, "after {failures} failures from call {first}");
            if unused >= failures {
                result.expect("no call has failed");
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failed_health_check_does_not_trigger_another_at_once() {
    let (model, token, key) = with_key(1).await;
    model.set_fault(Some(TokenFault::Lost));
    let wait_for_suspected_failure =
        || tokio::time::timeout(limits::HEALTH_CHECK_INTERVAL, token.failure_suspected());
    assert!(token.check_health().await.is_err());
    assert!(wait_for_suspected_failure().await.is_err(), "the regular health check is not due");
    assert!(encrypt(&token, &key).await.is_err());
    assert!(wait_for_suspected_failure().await.is_ok(), "an error of another call requests a health check");
}

async fn create_another_key(token: &Token) -> Result<(), TokenError> {
    let kind = KeyAlgorithm::Aes { bits: 128 };
    token.generate_and_wrap(GENERATION, kind, &Attributes::new()).await.map(|_| ())
}

#[tokio::test(start_paused = true)]
async fn lying_token_executes_calls_that_it_reports_as_failed() {
    let (model, token, key) = with_key(4).await;
    let second = create_key(&token, 2, KeyAlgorithm::GenericSecret { bytes: 32 }).await;
    model.set_fault(Some(TokenFault::Lies));
    let error = second.import(&token).await.unwrap_err();
    assert_eq!(error.cause(), TokenErrorCause::Refused, "the health check succeeds: {error}");
    assert!(token.drop_object(key.name.object).await.is_err());
    encrypt(&token, &key).await.unwrap_err();
    model.set_fault(None);
    token.drop_object(key.name.object).await.unwrap();
    for _ in 0..2 {
        second.import(&token).await.unwrap();
    }
    assert_eq!(token.inventory().await.unwrap().ours, [second.name]);
}

#[tokio::test(start_paused = true)]
async fn lying_token_keeps_no_key_of_a_ceremony() {
    let model = new_model(4);
    let token = open(&model);
    let recovery = crate::RecoveryKey::from_der(&ModelToken::recovery_keys().next().unwrap()).unwrap();
    let smk = token.create_locked_smk(recovery.public()).await.unwrap();
    let delivery = token.begin_delivery().await.unwrap();
    let wrapped = token.encrypt_to(delivery.public(), &recovery.decrypt(&smk.recovery).unwrap()).unwrap();
    let open_smk = || token.open_locked_smk(&delivery, &smk, &wrapped, smk.id());
    // This leaves the restricted copy, so that the next call unwraps only the opened one.
    open_smk().await.unwrap();
    token.close_locked_smks().await.unwrap();

    model.set_fault(Some(TokenFault::Lies));
    token.begin_delivery().await.unwrap_err();
    assert_eq!(model.unwrapping_session_keys(), 1, "only the first transport key");
    open_smk().await.unwrap_err();
    assert_eq!((model.unwrapping_session_keys(), token.opened_locked_smks()), (2, vec![smk.id()]));
    model.set_fault(Some(TokenFault::Lost));
    token.close_locked_smks().await.unwrap_err();
    assert_eq!(token.opened_locked_smks(), [smk.id()]);

    model.set_fault(None);
    token.close_locked_smks().await.unwrap();
    delivery.end().await.unwrap();
    assert_eq!((model.unwrapping_session_keys(), token.opened_locked_smks()), (0, vec![]));
}

#[tokio::test(start_paused = true)]
async fn calls_take_the_configured_time() {
    let (model, token, key) = with_key(5).await;
    let pause = Duration::from_millis(300);
    model.set_pause(pause);
    let start = tokio::time::Instant::now();
    let uses = (0..2 * limits::TOKEN_THREADS).map(|_| encrypt(&token, &key));
    assert!(futures::future::join_all(uses).await.iter().all(Result::is_ok));
    assert_eq!(start.elapsed(), pause * 2, "the calls run in two rounds");
}

#[tokio::test(start_paused = true)]
async fn health_check_uses_the_owner_session_only_when_that_is_due() {
    let (model, token, _) = with_key(5).await;
    *token.workers.owner_kept_alive.lock() -= Duration::from_secs(300);
    for is_due in [true, false] {
        // Only the result of the owner session's call is ignored.
        model.state.lock().failing_calls.push_back(true);
        assert_eq!(token.check_health().await.is_ok(), is_due);
    }
}

#[tokio::test(start_paused = true)]
async fn calls_to_a_hung_token_finish_after_it_recovers() {
    let (model, token, key) = with_key(6).await;
    model.set_hung(true);
    let result = tokio::time::timeout(limits::IMPORT, token.drop_object(key.name.object)).await;
    assert!(result.is_err());
    let start = tokio::time::Instant::now();
    assert!(matches!(token.check_health().await, Err(TokenError::Hangs(_))));
    assert_eq!(start.elapsed(), limits::HEALTH_CHECK_TIMEOUT);
    assert!(token.imported_version(key.name.object).is_some());
    model.set_hung(false);
    token.check_health().await.unwrap();
    assert_eq!(token.imported_version(key.name.object), None);
}

#[test]
fn model_number_determines_its_rsa_key() {
    let pairs: Vec<_> = (0..64).map(|index| super::oaep::pair(index).unwrap()).collect();
    let moduli: std::collections::BTreeSet<_> =
        pairs.iter().map(|pair| super::oaep::public(pair).unwrap().0).collect();
    assert_eq!((moduli.len(), moduli.iter().all(|modulus| modulus.len() == 384)), (64, true));
    let (modulus, exponent) = super::oaep::public(&pairs[3]).unwrap();
    let ciphertext = super::oaep::encrypt(&modulus, &exponent, b"forty bytes").unwrap();
    assert_eq!(super::oaep::decrypt(&pairs[3], &ciphertext).unwrap().as_slice(), b"forty bytes");
    assert!(super::oaep::decrypt(&pairs[2], &ciphertext).is_none());
    assert!(super::oaep::encrypt(&modulus, &exponent, &[0; 343]).is_none(), "one byte too long");
}

#[tokio::test]
async fn model_reports_present_and_destroyed_objects() {
    let (model, token, key) = with_key(0).await;
    let object = key.name.object;
    assert_eq!(model.copies(), [object].into());
    model.take_destroyed();
    token.drop_object(object).await.unwrap();
    assert_eq!(model.copies(), [].into());
    assert_eq!(model.take_destroyed(), [object]);
    assert_eq!(model.take_destroyed(), []);
    key.import(&token).await.unwrap();
    model.reboot();
    assert_eq!(model.take_destroyed(), [], "the end of its sessions destroys nothing");
}

#[test]
fn unknown_token_objects_are_counted() {
    let model = new_model(3);
    let backend = model.module();
    let session = backend.open(0).unwrap();
    session.login(User::Normal, Some("12345678")).unwrap();
    let secret = |is_token_object| {
        template::object(ObjectClass::SecretKey, CKK_AES, is_token_object).bytes(A::VALUE, &[7; 32])
    };
    session.create(&secret(false)).unwrap();
    assert_eq!(model.unknown_objects(), 0, "session objects are not counted");
    session.create(&secret(true)).unwrap();
    session.create(&secret(true).bytes(A::ID, Tag::HealthCheck.text().as_bytes())).unwrap();
    assert_eq!(model.unknown_objects(), 1, "the health check key belongs to the member");
}

/// A store that has not learned of any deletion.
struct StaleStore(Key);

impl crate::KeySource for StaleStore {
    fn is_being_created(&self, _: ObjectId) -> bool {
        true
    }

    fn load(&self, _: ObjectId) -> Option<(Generation, EnvelopeContent)> {
        Some((GENERATION, EnvelopeContent { record: self.0.record.clone(), wrapped: self.0.wrapped.clone() }))
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_key_leaves_the_token_and_is_not_imported_on_demand() {
    let (model, residency) = (new_model(0), Some(keyraft_core::domain::Residency::OnDemand { keys: 4 }));
    let token = Token::open(TokenConfig { residency, ..config(&model) }).unwrap();
    token.set_group(GROUP);
    token.create_smk(GENERATION, None).await.unwrap();
    let count = || model.state.lock().objects.find(&Template::default()).len();
    let key = create_key(&token, 2, KeyAlgorithm::Aes { bits: 256 }).await;
    token.import_on_demand_from(Arc::new(StaleStore(key.clone())));
    let before = count();
    key.import(&token).await.unwrap();
    assert_eq!(count(), before, "the test leaves no copy");
    encrypt(&token, &key).await.unwrap();
    assert_eq!(count(), before + 1);
    token.drop_object(key.name.object).await.unwrap();
    assert!(matches!(encrypt(&token, &key).await, Err(TokenError::Missing(_))));
    assert_eq!(count(), before);
}
