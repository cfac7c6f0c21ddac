//! Complete members in a single process, with embedded tokens, sled, and TLS on 127.0.0.1.

mod support;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use cryptoki_sys::{CKM_AES_ECB, CKR_ARGUMENTS_BAD, CKR_OBJECT_HANDLE_INVALID, CKR_USER_NOT_LOGGED_IN};
use keyraft_client::{CallError, Connection};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{
    AttributeType, AttributeValue, Curve, Generation, GroupOption, KeyAlgorithm, LogIndex, MemberId,
    ObjectClass, Principal, UseKind,
};
use keyraft_core::limits::{ATTEMPT, LEADER_TRANSFER_STEADY, MEMBER_HEARTBEAT, VOTERS_MAX};
use keyraft_engine::envelope::{EnvelopeKey, EnvelopeKeys};
use keyraft_engine::transport::LinkError;
use keyraft_protocol::{
    Answer, ClientRequest, CoverageState, FailureKind, GroupStatus, MemberRequest, OperatorCall, RaftCall,
    Response, SlotCall, SlotRequest,
};
use keyraft_tests::eventually;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use support::outsider::{Outsider, StoredData, copied_identity, recover_elsewhere};
use support::{Creation, Group, labelled, sign_and_verify};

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
        let operator = OperatorCall { at: None, seen: LogIndex(0), request: read, time_left_ms: 0 };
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

async fn compare_and_set(group: &Group, at: u64, request: &ClientRequest) -> bool {
    match group.call(at, request.clone()).await.expect("is answered") {
        Answer::ComparedAndSet(set) => set,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn attribute_is_compared_and_set_atomically() {
    let mut group = Group::new();
    group.form(3).await;
    let object =
        group.create(1, KeyAlgorithm::Aes { bits: 128 }, "register").await.expect("creates")[0].object;
    let first = group.compare_and_set(object, b"", b"1");
    assert!(compare_and_set(&group, 1, &first).await);
    let failed = group.compare_and_set(object, b"0", b"2");
    assert!(!compare_and_set(&group, 2, &failed).await);
    // The result of a request never changes, whatever the current value is.
    let second = group.compare_and_set(object, b"1", b"0");
    assert!(compare_and_set(&group, 3, &second).await);
    for at in 1..=3 {
        assert!(compare_and_set(&group, at, &first).await && !compare_and_set(&group, at, &failed).await);
        let row = group.objects(at).read(object).await.expect("is there");
        assert_eq!(row.bytes(AttributeType::ID), Some(&b"0"[..]));
    }
    // If several requests expect the same value, only one succeeds.
    let requests: Vec<_> = (1..=9u8).map(|n| group.compare_and_set(object, b"0", &[n])).collect();
    let answers = futures::future::join_all(
        requests.iter().zip((1..=3).cycle()).map(|(request, at)| compare_and_set(&group, at, request)),
    );
    assert_eq!(answers.await.into_iter().filter(|set| *set).count(), 1);
    // The result is still known after a change of the primary, and after the object was deleted.
    group.step_down(1, None).await;
    assert!(compare_and_set(&group, 1, &first).await && !compare_and_set(&group, 1, &failed).await);
    group.delete(1, &[object]).await.expect("deletes");
    assert!(compare_and_set(&group, 2, &first).await && !compare_and_set(&group, 2, &failed).await);
    let error = group.call(1, group.compare_and_set(object, b"0", b"1")).await.expect_err("was deleted");
    assert_eq!(error.kind, FailureKind::Pkcs11 { code: CKR_OBJECT_HANDLE_INVALID });
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_have_every_key_and_survive_the_loss_of_one() {
    let mut group = Group::new();
    group.form(3).await;
    let key = group.create(2, KeyAlgorithm::Ec(Curve::P256), "pay").await.expect("creates");
    for at in 1..=3 {
        for by in 1..=3 {
            let signature = group.sign(at, key[0].object, Some(by)).await.expect("signs");
            assert_eq!(signature.by.0, by);
            support::verify_outside(&key[1], &signature.output);
        }
    }

    // The primary fails, and the others continue.
    let primary = group.primary(1).await;
    group.kill(primary);
    let remaining = (1..=3).find(|id| *id != primary).expect("two are left");
    let created_meanwhile =
        group.create(remaining, KeyAlgorithm::Ec(Curve::P384), "away").await.expect("creates");
    let deleted = group.create(remaining, KeyAlgorithm::Aes { bits: 128 }, "gone").await.expect("creates");
    group.delete(remaining, &[deleted[0].object]).await.expect("deletes");
    group.sign(remaining, key[0].object, None).await.expect("signs");

    // It returns, and receives what it has missed.
    group.start(primary).await;
    // It may be the last one to learn that it is in sync.
    group.wait_in_sync(remaining, 3).await;
    group.wait_in_sync(primary, 3).await;
    let signature =
        group.sign(remaining, created_meanwhile[0].object, Some(primary)).await.expect("signs there");
    assert_eq!(signature.by.0, primary);
    assert_eq!(group.labels(primary).await, ["pay", "pay", "away", "away"]);
    let Answer::Coverage { rows, more: false } =
        group.call(remaining, ClientRequest::Coverage { after: None }).await.expect("answers")
    else {
        panic!("the coverage fits in one answer");
    };
    for row in rows {
        let states: Vec<_> = row.members.iter().map(|cell| cell.state.clone()).collect();
        assert_eq!(states, vec![CoverageState::Present; 3], "{} of {}", row.object, row.label);
    }
    group.call(remaining, ClientRequest::Synchronize).await.expect("all are equal");
    for id in 1..=3 {
        group.stop(id).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_stay_usable_without_a_quorum() {
    let mut group = Group::new();
    group.form(3).await;
    let key = group.create(1, KeyAlgorithm::Ed25519, "alone").await.expect("creates");
    let primary = group.primary(1).await;
    let remaining = (1..=3).find(|id| *id != primary).expect("two are left");
    // After this read at the read index, the member itself knows that the key is finalized.
    assert_eq!(group.labels(remaining).await, ["alone", "alone"]);
    for id in (1..=3).filter(|id| *id != remaining) {
        group.kill(id);
    }
    group.sign(remaining, key[0].object, None).await.expect("one running member is sufficient");
    let refused = tokio::time::timeout(
        Duration::from_secs(40),
        group.create(remaining, KeyAlgorithm::Aes { bits: 128 }, "no"),
    );
    let refused = refused.await.expect("a deadline holds").expect_err("changes need a quorum");
    // The first attempt may have been sent before the failure of the primary was detected. Then the result is
    // unknown.
    assert!(matches!(refused.kind, FailureKind::NoQuorum | FailureKind::Deadline), "{refused:?}");
    let has_reason = ["no primary", "quorum", "no other was elected"]
        .iter()
        .any(|reason| refused.message.contains(reason));
    assert!(has_reason, "{refused}");
    // That an object does not exist is not certain either.
    let unknown = group.objects(remaining).list(&labelled("none"), usize::MAX).await;
    assert_eq!(unknown.expect_err("the result is uncertain").kind, FailureKind::NoQuorum);
    let known = group.objects(remaining).list(&labelled("alone"), usize::MAX).await;
    assert_eq!(known.expect("existing objects are found").0.len(), 2);
    // The same after a restart, once the member has waited for the others without success.
    group.stop(remaining).await;
    group.start(remaining).await;
    group.sign(remaining, key[0].object, None).await.expect("one running member is sufficient");
    for id in (1..=3).filter(|id| *id != remaining) {
        group.start(id).await;
    }
    group.wait_in_sync(remaining, 3).await;
    group.create(remaining, KeyAlgorithm::Aes { bits: 128 }, "yes").await.expect("the quorum is back");
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_token_is_detected_and_replaced() {
    let mut group = Group::new();
    group.form(3).await;
    let key = group.create(1, KeyAlgorithm::Ec(Curve::P256), "pay").await.expect("creates");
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
async fn a_wrong_domain_secret_and_a_used_invitation_are_refused() {
    let mut group = Group::new();
    group.init().await;
    group.start(1).await;
    let invitation = group.invite().await;
    group.add_config(2);
    group.set_wrong_domain(2);
    let refused = group.try_join(2, &invitation).await.expect_err("the domain secret is wrong");
    assert!(refused.to_string().contains("domain"), "{refused}");
    group.set_right_domain(2);
    // The member is admitted without learning it. Only this member can use the same invitation again.
    group.join_and_lose_the_answer(2, &invitation).await;
    assert_eq!(group.status(1).await.members.len(), 2);
    group.try_join(2, &invitation).await.expect("joins");
    let members: Vec<u64> = group.status(1).await.members.iter().map(|row| row.member.0).collect();
    assert_eq!(members, [1, 2], "it is the member that was admitted before");
    group.start(2).await;
    group.wait_in_sync(1, 2).await;
    group.add_config(3);
    let refused = group.try_join(3, &invitation).await.expect_err("the invitation was used");
    assert!(refused.to_string().contains("invitation"), "{refused}");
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

#[tokio::test(flavor = "multi_thread")]
async fn leadership_transfers_and_members_are_removed_on_request() {
    let mut group = Group::with_slow_elections();
    group.form(3).await;
    let primary = group.primary(1).await;
    group.step_down(1, None).await;
    assert_ne!(group.primary(primary).await, primary);
    let (leaving, remaining) = (primary, primary % 3 + 1);
    group.call(remaining, ClientRequest::RemoveMember(MemberId(leaving))).await.expect("removes");
    wait_until(&group, remaining, "two members are left", |s| s.members.len() == 2).await;
    group.kill(leaving);
    group.create(remaining, KeyAlgorithm::Aes { bits: 128 }, "two").await.expect("two are sufficient");
}

/// A member that has not yet learned of a transfer forwards requests to the former primary.
#[tokio::test(flavor = "multi_thread")]
async fn follower_does_not_answer_forwarded_requests_as_the_primary() {
    let mut group = Group::with_slow_elections();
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
    let mut group = Group::with_slow_elections();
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
    let refused = recover_elsewhere(&mut group, 3).await;
    assert!(refused.contains("is still running with its token"), "{refused}");

    group.stop(3).await;
    group.add_config(4);
    let invitation = group.invite().await;
    group.try_join(4, &invitation).await.expect("joins");
    group.start(4).await;
    group.wait_in_sync(1, 3).await;
    // A slow transfer is not recorded as the operator's choice, so the priority keeps the leadership there.
    let priority = ClientRequest::SetPriority { member: MemberId(4), priority: 1 };
    group.call(1, priority).await.expect("is committed");
    group.call(1, ClientRequest::SetOption(GroupOption::PrimaryOverride(true))).await.expect("is committed");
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

/// Waits until a condition is true, according to a member.
async fn wait_until(group: &Group, at: u64, what: &str, is_met: impl Fn(&GroupStatus) -> bool) {
    let start = Clock.now();
    loop {
        let status = group.status(at).await;
        if is_met(&status) {
            return;
        }
        assert!(Clock.now().duration_since(start) < Duration::from_secs(60), "timeout: {what}: {status:#?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_transfers_under_load_lose_no_key() {
    let mut group = Group::new();
    group.form(3).await;
    let is_finished = AtomicBool::new(false);
    let count = AtomicUsize::new(0);
    let creator = async |at: u64| {
        let mut labels = Vec::new();
        while !is_finished.load(Ordering::Relaxed) {
            let label = format!("{at}-{}", labels.len());
            group.create(at, KeyAlgorithm::Aes { bits: 128 }, &label).await.expect("is answered");
            labels.push(label);
            count.fetch_add(1, Ordering::Relaxed);
        }
        labels
    };
    let transfers = async {
        for _ in 0..10 {
            // Each primary answers some requests before the next transfer, however slow the machine is.
            let so_far = count.load(Ordering::Relaxed);
            wait_until(&group, 1, "there is a primary and keys are created", |s| {
                s.primary.is_some() && count.load(Ordering::Relaxed) > so_far
            })
            .await;
            let before = group.primary(1).await;
            let term = group.status(before).await.term;
            group.step_down(before % 3 + 1, None).await;
            // If another member was elected just before the request, the leadership can return to `before`.
            wait_until(&group, before, "the leadership has moved", |s| {
                s.primary.is_some_and(|p| p.0 != before || s.term > term)
            })
            .await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        is_finished.store(true, Ordering::Relaxed);
    };
    let (one, two, three, ()) = tokio::join!(creator(1), creator(2), creator(3), transfers);
    let mut acknowledged = [one, two, three].concat();
    acknowledged.sort();
    assert!(acknowledged.len() > 10, "{acknowledged:?}");
    for at in 1..=3 {
        let mut found = group.labels(at).await;
        found.sort();
        assert_eq!(found, acknowledged, "at {at}: each acknowledged key exists once");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn preferred_member_leads_until_an_operator_overrides_it() {
    let mut group = Group::with_slow_elections();
    group.form(3).await;
    let before = group.primary(1).await;
    let preferred = before % 3 + 1;
    let priority = ClientRequest::SetPriority { member: MemberId(preferred), priority: 1 };
    group.call(before, priority).await.expect("is committed");
    // The priority is compared before the uptime only if the group's option says so.
    tokio::time::sleep(LEADER_TRANSFER_STEADY + Duration::from_secs(1)).await;
    assert_eq!(group.primary(before).await, before);
    group.call(1, ClientRequest::SetOption(GroupOption::PrimaryOverride(true))).await.expect("is committed");
    wait_until(&group, 1, "the preferred member is the primary", |s| s.primary == Some(MemberId(preferred)))
        .await;
    let chosen = preferred % 3 + 1;
    group.step_down(before, Some(chosen)).await;
    tokio::time::sleep(LEADER_TRANSFER_STEADY + Duration::from_secs(1)).await;
    assert_eq!(group.primary(1).await, chosen, "the operator's choice overrides the priority");
    // A restart resets that.
    group.stop(chosen).await;
    group.start(chosen).await;
    wait_until(&group, preferred, "the preferred member is the primary again", |s| {
        s.primary.is_some_and(|p| p.0 != chosen)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_without_a_token_steps_down() {
    let mut group = Group::new();
    group.form(3).await;
    let before = group.primary(1).await;
    group.delete_token(before);
    wait_until(&group, before % 3 + 1, "another member is the primary", |s| {
        s.primary.is_some_and(|p| p.0 != before)
    })
    .await;
    group.create(before, KeyAlgorithm::Aes { bits: 128 }, "on").await.expect("the others continue");
}

/// The number of members from the environment. By default nine, which is more than the maximum of voters.
fn many() -> u64 {
    std::env::var("KEYRAFT_MEMBERS").ok().map_or(9, |count| count.parse().expect("a number of members"))
}

#[tokio::test(flavor = "multi_thread")]
async fn seven_of_nine_members_vote_and_learners_replace_lost_voters() {
    let count = many();
    let mut group = Group::with_slow_elections();
    group.form(count).await;
    let voters = |status: &GroupStatus| -> BTreeSet<u64> {
        status.members.iter().filter(|m| m.voter).map(|m| m.member.0).collect()
    };
    let primary = group.primary(1).await;
    let before = voters(&group.status(primary).await);
    assert_eq!(before.len(), VOTERS_MAX);
    let lost = *before.iter().find(|id| **id != primary).expect("other voters");
    group.kill(lost);
    group.call(primary, ClientRequest::RemoveMember(MemberId(lost))).await.expect("removes");
    wait_until(&group, primary, "seven members vote again", |s| {
        let current = voters(s);
        s.members.len() as u64 == count - 1 && current.len() == VOTERS_MAX && !current.contains(&lost)
    })
    .await;
    let after = voters(&group.status(primary).await);
    assert_eq!(after.difference(&before).count(), 1, "one of the learners votes now");
    let key = group.create(primary, KeyAlgorithm::Ec(Curve::P256), "all").await.expect("creates");
    for by in (1..=count).filter(|id| *id != lost) {
        let signature = group.sign(primary, key[0].object, Some(by)).await.expect("signs");
        assert_eq!(signature.by.0, by);
        support::verify_outside(&key[1], &signature.output);
    }
}
