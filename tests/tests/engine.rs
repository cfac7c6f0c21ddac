//! Complete members in a single process, with embedded tokens, sled, and TLS on 127.0.0.1.

#[path = "engine/slot.rs"]
mod slot; // requests to the virtual slot
mod support;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use cryptoki_sys::{CKM_AES_ECB, CKR_ARGUMENTS_BAD, CKR_USER_NOT_LOGGED_IN};
use keyraft_client::{CallError, Connection};
use keyraft_core::domain::{
    AttributeType, AttributeValue, Curve, Generation, KeyAlgorithm, LogIndex, MemberId, ObjectClass,
    Principal, UseKind,
};
use keyraft_core::limits::{ATTEMPT, MEMBER_HEARTBEAT};
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_engine::envelope::EnvelopeKeys;
use keyraft_engine::transport::LinkError;
use keyraft_protocol::{
    Answer, ClientRequest, FailureKind, MemberRequest, OperatorCall, RaftCall, Response, SlotCall,
    SlotRequest,
};
use keyraft_tests::eventually;
use support::outsider::{Outsider, StoredData, copied_identity, recover_elsewhere};
use support::{Creation, Group, sign_and_verify};

#[tokio::test(flavor = "multi_thread")]
async fn single_member_creates_uses_and_deletes_keys() {
    let mut group = Group::new();
    group.init().await;
    group.start(1).await;
    let p256 = group.create(1, KeyAlgorithm::Ec(Curve::P256), "pay").await.expect("creates");
    assert_eq!(
        p256.iter().map(|row| row.class).collect::<Vec<_>>(),
        [ObjectClass::PrivateKey, ObjectClass::PublicKey]
    );
    sign_and_verify(&group, 1, &p256).await;
    group.create(1, KeyAlgorithm::Aes { bits: 256 }, "data").await.expect("creates");
    assert_eq!(group.labels(1).await, ["pay", "pay", "data"]);
    let private = p256[0].object;
    group.delete(1, &[private]).await.expect("deletes");
    let error = group.sign(1, private, None).await.expect_err("was deleted");
    assert_eq!(error.kind, FailureKind::NotFound);

    // The state is the same after a restart.
    group.stop(1).await;
    group.start(1).await;
    assert_eq!(group.labels(1).await, ["pay", "data"]);
    group.stop(1).await;
}

/// The PKCS#11 module runs as root as well, and has the permissions of its login.
#[tokio::test(flavor = "multi_thread")]
async fn only_calls_by_an_operator_need_no_login() {
    let mut group = Group::new();
    group.init().await;
    group.start(1).await;
    let key = group.create(1, KeyAlgorithm::Aes { bits: 128 }, "private").await.expect("creates")[0].object;
    let socket = group.socket(1);
    let answers = tokio::task::spawn_blocking(move || {
        let mut application = Connection::open(&socket, ATTEMPT).expect("connects");
        let read = SlotRequest::Read(key);
        let forged = SlotCall { who: Principal::operator(), ..SlotCall::new(read.clone()) };
        let operator = OperatorCall { at: None.into(), seen: LogIndex(0), request: read, time_left_ms: 0 };
        let requests = [ClientRequest::Slot(Box::new(forged)), ClientRequest::Operator(Box::new(operator))];
        requests.map(|request| application.call(&request, ATTEMPT))
    });
    let [forged, operator] = answers.await.expect("ends");
    let code = |answer: Result<Answer, CallError>| match answer {
        Err(CallError::Failed(failure)) => failure.ckr(),
        other => panic!("{other:?}"),
    };
    assert_eq!(code(forged), CKR_USER_NOT_LOGGED_IN);
    assert!(matches!(operator, Ok(Answer::Operator { by: MemberId(1), .. })), "{operator:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_request_is_executed_once() {
    let mut group = Group::new();
    group.init().await;
    group.start(1).await;
    let creation = group.creation(KeyAlgorithm::Aes { bits: 128 }, "once").await;
    let first = group.create_with(1, &creation).await.expect("creates");
    let again = group.create_with(1, &creation).await.expect("answers the same");
    assert_eq!(first, again);
    let other = Creation { algorithm: KeyAlgorithm::Aes { bits: 256 }, ..creation };
    let refused = group.create_with(1, &other).await.expect_err("another request under the same id");
    assert_eq!(refused.kind, FailureKind::Expired);
    assert_eq!(group.labels(1).await, ["once"]);
    group.stop(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_create_returns_its_result_after_a_deletion() {
    let mut group = Group::new();
    group.form(2).await;
    let creation = group.creation(KeyAlgorithm::Ec(Curve::P256), "gone").await;
    let first = group.create_with(1, &creation).await.expect("creates");
    let ids = [first[0].object, first[1].object];
    group.delete(2, &ids).await.expect("deletes");
    for at in 1..=2 {
        let rows = group.create_with(at, &creation).await.expect("it was created");
        let repeated: Vec<_> = rows.iter().map(|row| (row.object, row.class, row.algorithm)).collect();
        let original: Vec<_> = first.iter().map(|row| (row.object, row.class, row.algorithm)).collect();
        assert_eq!(repeated, original);
        let label = AttributeValue::Bytes(b"gone".to_vec());
        assert_eq!(rows[0].attributes.get(&AttributeType::LABEL), Some(&label));
        assert_eq!(group.sign(at, ids[0], None).await.expect_err("was deleted").kind, FailureKind::NotFound);
        assert_eq!(group.labels(at).await, [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_token_is_detected_and_replaced() {
    let mut group = Group::new();
    group.form(3).await;
    let key = group.create(1, KeyAlgorithm::Ec(Curve::P256), "pay").await.expect("creates");
    for by in 1..=3 {
        let signature = group.sign(2, key[0].object, Some(by)).await.expect("a new key works at once");
        assert_eq!(signature.by.0, by);
        support::verify_outside(&key[1], &signature.output);
    }
    let primary = group.primary(1).await;
    let affected = (1..=3).find(|id| *id != primary).expect("two are left");
    group.delete_token(affected);
    group.wait_in_sync(primary, 2).await;
    group.sign(affected, key[0].object, None).await.expect("another member signs");
    group.stop(affected).await;
    group.create_token(affected);
    let refused = group.try_start(affected).await.expect_err("the token is another one");
    assert!(refused.to_string().contains("recover"), "{refused}");
    group.recover(affected).await;
    group.start(affected).await;
    group.wait_in_sync(primary, 3).await;
    // It may be the last one to learn that it is in sync.
    group.wait_in_sync(affected, 3).await;
    let signature = group.sign(primary, key[0].object, Some(affected)).await.expect("signs there");
    assert_eq!(signature.by.0, affected);
}

#[tokio::test(flavor = "multi_thread")]
async fn token_of_another_member_is_refused_and_left_unchanged() {
    let mut group = Group::new();
    group.form(2).await;
    let key = group.create(1, KeyAlgorithm::Ec(Curve::P256), "pay").await.expect("creates");
    group.stop(2).await;
    group.stop(1).await;
    group.swap_tokens(1, 2);
    for id in 1..=2 {
        let refused = group.try_start(id).await.expect_err("the token is another member's");
        assert!(refused.to_string().contains("cannot decrypt this data directory"), "{refused}");
    }
    group.swap_tokens(1, 2);
    group.start(1).await;
    group.start(2).await;
    // The status may be from before the stop, so only a signature shows that the members serve again.
    eventually(async || group.sign(2, key[0].object, None).await.map_err(|failure| failure.to_string()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_non_sensitive_imported_values_can_be_read() {
    let mut group = Group::new();
    group.form(2).await;
    let aes = Some(KeyAlgorithm::Aes { bits: 128 });
    let value = [0x5A; 16];
    let secret = group.import(2, aes, &[], &value).await.expect("imports");
    assert!(!secret[0].attributes.contains_key(&AttributeType::VALUE));
    let readable = [(AttributeType::SENSITIVE, false), (AttributeType::EXTRACTABLE, true)];
    let readable = group.import(2, aes, &readable, &value).await.expect("imports");
    assert_eq!(
        readable[0].attributes.get(&AttributeType::VALUE),
        Some(&AttributeValue::Bytes(value.to_vec()))
    );
    // The key has the same value on both members, so the ciphertexts are equal.
    let mut outputs = Vec::new();
    for object in [secret[0].object, readable[0].object] {
        for by in 1..=2 {
            let result = group.use_key(1, object, UseKind::Encrypt, CKM_AES_ECB, vec![7; 16], Some(by)).await;
            outputs.push(result.expect("encrypts").output);
        }
    }
    assert!(outputs.windows(2).all(|pair| pair[0] == pair[1]));
    let data = group.import(1, None, &[], b"hello").await.expect("imports");
    let text = Some(AttributeValue::Bytes(b"hello".to_vec()));
    assert_eq!(data[0].attributes.get(&AttributeType::VALUE).cloned(), text);
    let short = group.import(1, aes, &[], &value[1..]).await.expect_err("too short");
    assert_eq!(short.kind, FailureKind::Pkcs11 { code: CKR_ARGUMENTS_BAD });
}

#[tokio::test(flavor = "multi_thread")]
async fn imported_private_key_gets_its_public_key() {
    let mut group = Group::new();
    group.form(2).await;
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("generates");
    let pkcs8 = pair.to_pkcs8v1().expect("encodes");
    let kind = Some(KeyAlgorithm::Ec(Curve::P256));
    let pair =
        group.import(2, kind, &[(AttributeType::DERIVE, false)], pkcs8.as_ref()).await.expect("imports");
    assert_eq!(
        pair.iter().map(|row| row.class).collect::<Vec<_>>(),
        [ObjectClass::PrivateKey, ObjectClass::PublicKey]
    );
    let id = pair[0].bytes(AttributeType::ID);
    assert!(id.is_some() && id == pair[1].bytes(AttributeType::ID));
    sign_and_verify(&group, 1, &pair).await;
}

/// A member that has not yet learned of a transfer forwards requests to the former primary.
#[tokio::test(flavor = "multi_thread")]
async fn follower_does_not_answer_forwarded_requests_as_the_primary() {
    let mut group = Group::new();
    group.form(3).await;
    group.make_primary(1).await;
    group.stop(3).await;
    let stored = StoredData::take(&group, 3).await;
    let sender = Outsider::new(&stored.identity, Some(stored.envelope_keys()));
    for request in
        [ClientRequest::RemoveMember(MemberId(2)), ClientRequest::StepDown { to: Some(MemberId(2)) }]
    {
        let answer = sender.call(2, MemberRequest::Forward(Box::new(request))).await;
        let Ok(Response::Failed(failure)) = &answer else { panic!("{answer:?}") };
        assert!(matches!(failure.kind, FailureKind::NotPrimary { .. }), "{failure}");
    }
}

/// Neither a copy of a member's disk without its token nor the files of a removed member give access. A
/// member that was away does not know a primary that joined in the meantime, but accepts its connection.
#[tokio::test(flavor = "multi_thread")]
async fn copied_identity_is_refused_but_new_members_are_accepted() {
    let mut group = Group::new();
    group.form(3).await;
    let clients_request = || MemberRequest::Forward(Box::new(ClientRequest::Clients));
    let copied = copied_identity(&group, 2);
    let guessed = EnvelopeKeys::default();
    guessed.insert(Generation(1), EnvelopeKey::from_bytes([7; 32]));
    let refused = Outsider::new(&copied, Some(guessed)).call(1, clients_request()).await;
    assert!(
        matches!(&refused, Err(LinkError::Refused(reason)) if reason.contains("envelope key")),
        "{refused:?}"
    );
    for request in [clients_request(), MemberRequest::ReadIndex, MemberRequest::Roster] {
        let refused = Outsider::new(&copied, None).call(1, request).await;
        let Ok(Response::Failed(failure)) = &refused else { panic!("{refused:?}") };
        assert_eq!(failure.kind, FailureKind::Forbidden);
    }

    group.make_primary(1).await;
    let refused = recover_elsewhere(&mut group, 2).await;
    assert!(refused.contains("is still running with its token"), "{refused}");

    group.stop(3).await;
    group.add_config(4);
    let invitation = group.invite().await;
    group.try_join(4, &invitation).await.expect("joins");
    group.start(4).await;
    group.wait_in_sync(1, 3).await;
    group.make_primary(4).await;
    group.start(3).await;
    group.wait_in_sync(1, 4).await;
    assert_eq!(group.primary(3).await, 4);

    let kept_invitation = group.invite().await;
    group.stop(3).await;
    group.call(1, ClientRequest::RemoveMember(MemberId(3))).await.expect("removes");
    group.add_config(5);
    let refused =
        group.try_join(5, &kept_invitation).await.expect_err("the removed member knew the invitation");
    assert!(refused.to_string().contains("'keyraft invite'"), "{refused}");
    let stored = StoredData::take(&group, 3).await;
    let forged = [3, 4, 5, 1000, u64::MAX].map(|member| stored.forge(member));
    for round in 0..2 {
        for identity in [&stored.identity].into_iter().chain(&forged) {
            let outsider = Outsider::new(identity, Some(stored.envelope_keys()));
            for to in [1, 2] {
                let vote = MemberRequest::Raft { call: RaftCall::Vote, body: Vec::new() };
                let refused = outsider.call(to, vote).await;
                let description = format!("{} at {to}, round {round}: {refused:?}", identity.member);
                assert!(
                    matches!(refused, Err(LinkError::Refused(text)) if text.contains("is not a member of this group")),
                    "{description}"
                );
            }
        }
        // The members ask each other for unknown members.
        tokio::time::sleep(2 * MEMBER_HEARTBEAT).await;
    }
    assert_eq!(group.primary(1).await, 4, "the primary has not changed");
}
