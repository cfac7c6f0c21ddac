//! Which keys a locked group locks, and what becomes of their copies and of session objects.

use cryptoki_sys::{
    CKK_AES, CKM_AES_ECB, CKM_AES_KEY_GEN, CKM_AES_KEY_WRAP, CKO_SECRET_KEY, CKR_ACTION_PROHIBITED,
    CKR_ATTRIBUTE_READ_ONLY,
};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, ClientId, LogIndex, Mechanism, ObjectId, RequestId,
    UseKind,
};
use keyraft_node::exit::Exit;
use keyraft_node::member_client::request;
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, CreateMethod, FailureKind, KeyRef, OperatorCall, Persistence,
    SecretBytes, SlotAnswer, SlotRequest,
};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::commands::{run, run_json};
use keyraft_tests::keys::{CreatedKey, check_usable, create_at, objects};
use keyraft_tests::locked::{self, DELIVER, ROTATE};
use keyraft_tests::rotation::wait_for_rotation;
use keyraft_tests::token::softhsm_objects;
use keyraft_tests::{Group, STEP_LIMIT};
use serde_json::json;
use std::sync::atomic::{AtomicU64, Ordering};

async fn call(group: &Group, slot_request: SlotRequest) -> Result<SlotAnswer, ApiError> {
    let call = OperatorCall { at: None.into(), seen: LogIndex(0), request: slot_request, time_left_ms: 0 };
    match request(&group.members[0].socket, STEP_LIMIT, ClientRequest::Operator(Box::new(call))).await? {
        Answer::Operator { reply, .. } => Ok(reply.answer),
        other => panic!("{other:?}"),
    }
}

async fn create(group: &Group, keep: Persistence, by: CreateMethod) -> Result<KeyRef, ApiError> {
    static SEQUENCE: AtomicU64 = AtomicU64::new(1);
    let client = ClientId { born: LogIndex(1), nonce: 7 };
    let change = Change {
        request: RequestId { client, sequence: SEQUENCE.fetch_add(1, Ordering::Relaxed) },
        watermark: 0,
    };
    match call(group, SlotRequest::Create { change, keep, by: Box::new(by) }).await? {
        SlotAnswer::Created(mut created) => Ok(created.remove(0).key),
        other => panic!("{other:?}"),
    }
}

async fn output(group: &Group, request: SlotRequest) -> Result<Vec<u8>, ApiError> {
    match call(group, request).await? {
        SlotAnswer::Output(bytes) => Ok(bytes.0.to_vec()),
        other => panic!("{other:?}"),
    }
}

async fn encrypt(group: &Group, key: &KeyRef) -> Result<Vec<u8>, ApiError> {
    let (mechanism, data) = (Mechanism::plain(CKM_AES_ECB), SecretBytes(vec![1; 16].into()));
    output(group, SlotRequest::Use { key: key.clone(), kind: UseKind::Encrypt, mechanism, data }).await
}

fn flag(attribute: A, value: bool) -> Attributes {
    [(attribute, V::Bool(value))].into()
}

fn generate(mut template: Attributes) -> CreateMethod {
    template.insert(A::VALUE_LEN, V::Number(32));
    CreateMethod::Generate { mechanism: Mechanism::plain(CKM_AES_KEY_GEN), template }
}

fn id_of(key: &KeyRef) -> ObjectId {
    let KeyRef::Object(id) = key else { panic!("is a session object") };
    *id
}

/// Why a key is unlocked, or else its state.
async fn lock_of(group: &Group, key: impl std::fmt::Display) -> String {
    let shown = run_json(group, &format!("key show {key}")).await;
    assert_eq!(shown["lock"] == "unlocked", shown["unlocked_because"].is_string());
    shown["unlocked_because"].as_str().or(shown["lock"].as_str()).expect("is a key").into()
}

async fn new_key(group: &Group, kind: &str) -> CreatedKey {
    create_at(&group.members[0].socket, kind, kind.parse().expect("is a type")).await.expect("is created")
}

async fn check_everywhere(group: &Group, keys: &[CreatedKey]) {
    let ids: Vec<_> = group.members.iter().map(|member| member.id).collect();
    for (key, at) in keys.iter().flat_map(|key| ids.iter().map(move |at| (key, at))) {
        check_usable(&group.members[0].socket, key, *at, &ids).await;
    }
}

#[tokio::test]
async fn keys_are_locked_unless_they_cannot_be() {
    let mut group = locked::form(&[SoftHsm, Embedded]).await;
    let mut keys = Vec::new();
    for kind in ["aes:256", "ec:p256", "rsa:2048", "secret:32"] {
        keys.push(new_key(&group, kind).await);
        assert_eq!(lock_of(&group, kind).await, "locked");
    }
    for (label, options, before, after) in [
        ("short", "secret:16", "locked", Some("locked")),
        ("ecdh", "ec:p256 --only sign,derive", "it may derive", Some("was_unlocked")),
        ("wrapped", "aes:256 --extractable", "it is extractable", Some("was_unlocked")),
        ("read", "aes:256 --no-sensitive --extractable", "it is not sensitive", None),
    ] {
        run_json(&group, &format!("key create {options} --label {label}")).await;
        assert_eq!(lock_of(&group, label).await, before);
        assert!(run(&group, 0, &format!("key list --label {label}"), Exit::Done).await.contains(before));
        run(&group, 0, &format!("key lock {label}"), after.map_or(Exit::Refused, |_| Exit::Done)).await;
        assert_eq!(lock_of(&group, label).await, after.unwrap_or(before));
    }
    locked::wait_status(&group, 1, |lock| {
        lock["keys"] == json!({"locked": 5, "was_unlocked": 2, "unlocked": 1})
    })
    .await;

    let (ec, derives) = (keys[1].token_object(), flag(A::DERIVE, true));
    let changed = objects(&group.members[0].socket, STEP_LIMIT).set_attributes(ec, &derives).await;
    assert!(changed.expect_err("is locked").message.contains("the key is locked"));
    for keep in [Persistence::Replicated, Persistence::Session] {
        let copied =
            create(&group, keep, CreateMethod::Copy { of: KeyRef::Object(ec), template: derives.clone() })
                .await;
        assert_eq!(copied.expect_err("is locked").ckr(), CKR_ATTRIBUTE_READ_ONLY);
    }
    partition_refuses_unlocked_keys(&group, KeyRef::Object(keys[0].token_object())).await;
    session_object_outlives_its_smk(&mut group).await;
    assert_eq!([lock_of(&group, "short").await, lock_of(&group, "ecdh").await], ["locked", "was_unlocked"]);
    check_everywhere(&group, &keys).await;
}

async fn partition_refuses_unlocked_keys(group: &Group, wrapping: KeyRef) {
    let shown = run_json(group, "partition set default --keep-deleted 1d --unlocked-keys refuse").await;
    assert_eq!(shown["unlocked_keys"], "refuse");
    let source = create(group, Persistence::Session, generate(flag(A::EXTRACTABLE, true)))
        .await
        .expect("is not stored");
    let mechanism = Mechanism::plain(CKM_AES_KEY_WRAP);
    let wrap =
        SlotRequest::Wrap { mechanism: mechanism.clone(), wrapping: wrapping.clone(), key: source.clone() };
    let wrapped = output(group, wrap).await.expect("wraps");
    let ways = |extractable| {
        let mut template = flag(A::EXTRACTABLE, extractable);
        let copy = CreateMethod::Copy { of: source.clone(), template: template.clone() };
        template.extend([(A::CLASS, V::Number(CKO_SECRET_KEY)), (A::KEY_TYPE, V::Number(CKK_AES))]);
        let (mechanism, unwrapping, wrapped) = (mechanism.clone(), wrapping.clone(), wrapped.clone());
        let unwrap = CreateMethod::Unwrap { mechanism, unwrapping, wrapped, template: template.clone() };
        template.insert(A::VALUE, V::Bytes(vec![7; 32]));
        [copy, unwrap, CreateMethod::Create { template }]
    };
    for (unlocked, lockable) in ways(true).into_iter().zip(ways(false)) {
        let refusal = create(group, Persistence::Replicated, unlocked).await.expect_err("is unlocked");
        assert_eq!(refusal.ckr(), CKR_ACTION_PROHIBITED);
        let key = create(group, Persistence::Replicated, lockable).await.expect("is locked");
        assert_eq!(lock_of(group, id_of(&key)).await, "was_unlocked");
    }
    for line in [
        "key delete read",
        "partition create other",
        "key create aes:256 --label moved --extractable --partition other",
    ] {
        run_json(group, line).await;
    }
    let lines = [
        "key create aes:256 --label new --extractable",
        "key restore read",
        "key move moved --partition other --to default",
    ];
    for line in lines {
        assert!(run(group, 0, line, Exit::Refused).await.contains("'default' refuses unlocked keys"));
    }
    run_json(group, "partition set default --unlocked-keys allow").await;
    for line in lines {
        run_json(group, line).await;
    }
}

async fn session_object_outlives_its_smk(group: &mut Group) {
    let idle = create(group, Persistence::Session, generate([].into())).await.expect("is created");
    // Only its copy is used before the rotation, so that no token has the object itself.
    let copy = |of| CreateMethod::Copy { of, template: [].into() };
    let stored = create(group, Persistence::Replicated, copy(idle.clone())).await.expect("is copied");
    assert_eq!(lock_of(group, id_of(&stored)).await, "locked");
    let expected = encrypt(group, &stored).await.expect("encrypts");
    locked::ceremony(group, 0, ROTATE).await;
    wait_for_rotation(group, 0).await;
    let KeyRef::Session { name, sealed: Some(sealed) } = idle else { panic!("is sealed") };
    let SlotAnswer::Resealed(sealed) =
        call(group, SlotRequest::Reseal { name, sealed }).await.expect("is resealed")
    else {
        panic!("has another answer")
    };
    let idle = KeyRef::Session { name, sealed: Some(Box::new(sealed)) };
    assert_eq!(encrypt(group, &idle).await.expect("is usable"), expected);
    let refusal =
        create(group, Persistence::Replicated, copy(idle.clone())).await.expect_err("would be lost");
    assert_eq!(refusal.kind, FailureKind::Refused, "{refusal}");

    for member in 0..group.members.len() {
        assert_eq!(encrypt(group, &idle).await.expect("a member still has its SMK"), expected);
        group.stop(member).await;
        group.start(member).await;
        group.wait_in_sync().await;
    }
    assert_eq!(encrypt(group, &stored).await.expect("was rewrapped"), expected);
    let lost = encrypt(group, &idle).await.expect_err("has no SMK");
    assert!(lost.message.contains("create it again"), "{lost}");
}

#[tokio::test]
async fn session_key_is_usable_until_the_last_member_restarts() {
    session_object_outlives_its_smk(&mut locked::form(&[Embedded; 3]).await).await;
}

#[tokio::test]
async fn locking_replaces_the_copies_in_all_tokens() {
    let mut group = locked::form_ordinary(&[SoftHsm; 3]).await;
    let keys = [new_key(&group, "aes:256").await, new_key(&group, "ec:p256").await];
    assert_eq!(run_json(&group, "key show aes:256").await.get("lock"), None);
    for line in ["key lock ec:p256", "partition set default --unlocked-keys refuse"] {
        let refused = group.run(0, &line.split(' ').collect::<Vec<_>>()).await;
        assert!(
            refused.code != 0 && refused.stderr.contains("the group is not locked"),
            "{}",
            refused.text()
        );
    }
    let idle = create(&group, Persistence::Session, generate([].into())).await.expect("is created");
    encrypt(&group, &idle).await.expect("encrypts");
    group.stop(2).await;
    group.wait_count_in_sync(2).await;
    let answer = locked::request(&group, 0, &["lock", "--without", "m3"]).await.answer(&group).await;
    run_json(&group, &format!("ceremony apply {answer}")).await;
    let counts = json!({"locked": 0, "was_unlocked": 1, "unlocked": 1});
    locked::wait_status(&group, 0, |lock| lock["keys"] == counts && lock["ceremony"].is_null()).await;
    // The stopped member still stores its unlocked version.
    run(&group, 0, "key lock ec:p256", Exit::NotFinal).await;
    assert_eq!(run_json(&group, "key show ec:p256").await["lock"], "unlocked");
    locked::start_waiting(&mut group, 2).await;
    locked::ceremony(&mut group, 0, DELIVER).await;
    check_everywhere(&group, &keys).await;
    locked::wait_status(&group, 0, |lock| lock["holds"] == true).await;
    assert_eq!(run_json(&group, "key show ec:p256").await["lock"], "was_unlocked");
    let listed = group.json(0, &["key", "list"]).await;
    assert_eq!(group.json(0, &["status", "--keys"]).await["keys_by_partition"]["default"], listed);
    let lost = encrypt(&group, &idle).await.expect_err("was not resealed");
    assert!(lost.message.contains("create it again"), "{lost}");
    for member in 0..3 {
        group.stop(member).await;
        // A tag ends with the version, and the generation from which the copy was imported.
        let name = format!(":{}.1.", keys[0].token_object());
        let stored = softhsm_objects(&group.members[member]);
        let generations: Vec<_> =
            stored.iter().filter_map(|object| Some(object.id.split_once(&name)?.1)).collect();
        assert!(matches!(generations[..], [one] if one != "1"), "{stored:?}");
    }
}
