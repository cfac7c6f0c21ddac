//! SoftHSM and the embedded token in one group. Keys that both support are equal on both. Others are refused.

use cryptoki_sys::{
    CKG_MGF1_SHA1, CKG_MGF1_SHA256, CKM_AES_KEY_GEN, CKM_AES_OFB, CKM_GENERIC_SECRET_KEY_GEN,
    CKM_RSA_PKCS_OAEP, CKM_SHA_1, CKM_SHA256, CKM_SHA512_HMAC,
};
use keyraft_client::objects::NamedMechanism;
use keyraft_core::domain::{
    AttributeType, AttributeValue, ClientId, KeyAlgorithm, LogIndex, Mechanism, MechanismInfo, Parameters,
    RequestId, UnsupportedReason, UseKind,
};
use keyraft_protocol::{
    Answer, ApiError, Change, CreateMethod, FailureKind, Persistence, SecretBytes, SlotAnswer, SlotRequest,
};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::clients::{Target, set_user_pin};
use keyraft_tests::commands::make_primary;
use keyraft_tests::group::Member;
use keyraft_tests::keys::{
    CreatedKey, DATA, check_usable, create_at, list, objects, show, use_key, wait_for_partial_coverage,
    wait_replicated,
};
use keyraft_tests::slot_calls::call;
use keyraft_tests::test_application::TestApplication;
use keyraft_tests::{Group, STEP_LIMIT};

#[tokio::test]
pub async fn softhsm_and_the_embedded_token_have_equal_keys() {
    let group = Group::form(&[Embedded, SoftHsm, Embedded]).await;
    let members: Vec<_> = group.members.iter().map(|m| m.id).collect();
    let unsupported: Vec<KeyAlgorithm> =
        group.status(0).await.members.iter().flat_map(|m| m.cannot.iter().map(|(kind, _)| *kind)).collect();
    let supported: Vec<KeyAlgorithm> =
        KeyAlgorithm::supported().filter(|kind| !unsupported.contains(kind)).collect();
    assert_eq!(
        supported.len(),
        KeyAlgorithm::classical().len() - 1,
        "all but ed25519, the optional curves and the post-quantum types are supported: {unsupported:?}"
    );

    let mut count = 0;
    // On a busy machine, the search for its primes can exceed a group's time limit. The contract tests cover it.
    let supported = supported.into_iter().filter(|kind| *kind != KeyAlgorithm::Rsa { bits: 4096 });
    for (turn, algorithm) in supported.enumerate() {
        let socket = &group.members[turn % group.members.len()].socket;
        let key = create_at(socket, &format!("key {algorithm}"), algorithm).await;
        let key = key.unwrap_or_else(|e| panic!("{algorithm}: {e}"));
        count += key.rows.len();
        for member in &members {
            check_usable(socket, &key, *member, &members).await;
        }
    }
    for member in &group.members {
        assert_eq!(list(&member.socket).await.len(), count);
        assert_eq!(wait_replicated(&member.socket, 3).await, count);
    }
}

#[tokio::test]
async fn key_type_unsupported_by_one_member_is_refused_or_partial() {
    let group = Group::form(&[Embedded, SoftHsm, Embedded]).await;
    let softhsm = group.members[1].id;
    let before = create_at(&group.members[0].socket, "before", KeyAlgorithm::Aes { bits: 256 }).await;
    before.expect("is supported by all");
    for algorithm in [KeyAlgorithm::Ed25519, KeyAlgorithm::GenericSecret { bytes: 21 }] {
        for member in &group.members {
            let failure = create_at(&member.socket, "refused", algorithm).await.expect_err("is refused");
            assert_eq!(failure.kind, FailureKind::Refused, "{algorithm}: {failure}");
            let text = failure.to_string();
            let named = text.starts_with(&format!("{softhsm} ('"))
                && text.contains(&format!(" does not support keys of type {algorithm}: "));
            assert!(named && text.contains("partial_keys allow"), "{text}");
            assert!(text.contains("allow_inmemory_import true"), "{text}");
        }
    }
    group.wait_in_sync().await;
    for member in &group.members {
        assert_eq!(list(&member.socket).await.len(), 1, "a refused key leaves nothing behind");
    }

    group.json(0, &["option", "set", "partial_keys", "allow"]).await;
    // The primary's token cannot make the key, so another member does.
    make_primary(&group, 1).await;
    let key = create_at(&group.members[1].socket, "partial", KeyAlgorithm::Ed25519).await;
    let key = key.expect("is allowed now");
    for (index, member) in group.members.iter().enumerate() {
        wait_for_partial_coverage(&group, index, &key, softhsm).await;
        // Any member accepts the request, and one that has the key executes it.
        let used =
            use_key(&member.socket, key.token_object(), UseKind::Sign, NamedMechanism::Eddsa, DATA, None)
                .await;
        let (_, by) = used.unwrap_or_else(|e| panic!("requested at {}: {e}", member.name));
        assert_ne!(by, softhsm);
    }
    for member in [0, 2] {
        let id = group.members[member].id;
        check_usable(&group.members[1].socket, &key, id, &[]).await;
    }
}

/// All keys work on both members, and no member lacks one.
async fn check_all_usable(group: &Group, keys: &[CreatedKey]) {
    let members: Vec<_> = group.members.iter().map(|m| m.id).collect();
    for member in &group.members {
        for key in keys {
            check_usable(&member.socket, key, member.id, &members).await;
        }
        wait_replicated(&member.socket, members.len()).await;
    }
}

#[tokio::test]
async fn keys_softhsm_cannot_unwrap_use_memory_import_if_allowed() {
    let mut group = Group::form(&[SoftHsm, Embedded]).await;
    let ed = KeyAlgorithm::Ed25519;
    // 33 bytes are sufficient for HMAC in SoftHSM, 21 are not.
    let kinds = [ed, KeyAlgorithm::GenericSecret { bytes: 33 }];
    let unsupported_classical_types = async |group: &Group| {
        group.wait_applied().await;
        let cannot = group.status(1).await.members.into_iter().flat_map(|member| member.cannot);
        cannot.filter(|(kind, _)| KeyAlgorithm::classical().contains(kind)).collect::<Vec<_>>()
    };
    let check_refused = async |group: &Group| {
        for (member, kind) in group.members.iter().zip(kinds) {
            let failure = create_at(&member.socket, "refused", kind).await.expect_err("is refused");
            assert_eq!(failure.kind, FailureKind::Refused, "{failure}");
            assert!(failure.to_string().contains("allow_inmemory_import true"), "{failure}");
        }
        assert_eq!(unsupported_classical_types(group).await, [(ed, UnsupportedReason::InMemoryOnly)]);
    };
    check_refused(&group).await;
    assert!(list(&group.members[0].socket).await.is_empty(), "a refused key leaves nothing behind");

    let output = group.run(1, &["option", "set", "allow_inmemory_import", "true"]).await;
    let warnings = ["memory of every member's process", "(SMK) does not protect"];
    assert!(
        output.code == 0 && warnings.iter().all(|text| output.stdout.contains(text)),
        "{}",
        output.text()
    );
    assert!(unsupported_classical_types(&group).await.is_empty());
    let mut keys = Vec::new();
    for primary in [0, 1] {
        make_primary(&group, primary).await;
        for member in &group.members {
            for kind in kinds.into_iter().chain([KeyAlgorithm::ODD_SECRET]) {
                let key = create_at(&member.socket, &format!("{primary} {} {kind}", member.name), kind).await;
                let key = key.unwrap_or_else(|e| panic!("{kind} by the token of {primary}: {e}"));
                for row in &key.rows {
                    let attributes = show(&member.socket, row.object).await.attributes;
                    assert!(!attributes.contains_key(&AttributeType::VALUE), "{attributes:?}");
                    if row.class.is_resident() {
                        assert_eq!(attributes[&AttributeType::SENSITIVE], AttributeValue::Bool(true));
                        assert_eq!(attributes[&AttributeType::EXTRACTABLE], AttributeValue::Bool(false));
                    }
                }
                if kind != KeyAlgorithm::ODD_SECRET {
                    keys.push(key);
                }
            }
        }
    }
    check_all_usable(&group, &keys).await;

    // Existing keys are kept if a member returns, and if the option is disabled.
    for index in [0, 1] {
        group.stop(index).await;
        group.start(index).await;
    }
    group.wait_in_sync().await;
    group.json(0, &["option", "set", "allow_inmemory_import", "false"]).await;
    check_refused(&group).await;
    check_all_usable(&group, &keys).await;
}

/// An application's call to a member.
async fn ask(member: &Member, request: SlotRequest) -> Result<SlotAnswer, ApiError> {
    match call(&member.socket, LogIndex(0), 0, request).await? {
        Answer::Slot(reply) => Ok(reply.answer),
        other => panic!("{other:?}"),
    }
}

async fn mechanisms(member: &Member) -> Vec<MechanismInfo> {
    match ask(member, SlotRequest::Info).await {
        Ok(SlotAnswer::Info(info)) => info.mechanisms,
        other => panic!("{other:?}"),
    }
}

/// SoftHSM lacks AES-OFB, refuses HMAC keys that are shorter than the hash, and cannot hold a secret of 21 bytes.
async fn check_session_keys(group: &Group) {
    let ofb = Mechanism { number: CKM_AES_OFB, parameters: Parameters::Bytes(vec![7; 16]) };
    for (generator, bytes, kind, mechanism) in [
        (CKM_AES_KEY_GEN, 32, UseKind::Encrypt, ofb),
        (CKM_GENERIC_SECRET_KEY_GEN, 32, UseKind::Sign, Mechanism::plain(CKM_SHA512_HMAC)),
        (CKM_GENERIC_SECRET_KEY_GEN, 21, UseKind::Sign, Mechanism::plain(CKM_SHA512_HMAC)),
    ] {
        let template = [
            (AttributeType::PRIVATE, AttributeValue::Bool(false)),
            (AttributeType::VALUE_LEN, AttributeValue::Number(bytes)),
        ];
        let by = Box::new(CreateMethod::Generate {
            mechanism: Mechanism::plain(generator),
            template: template.into(),
        });
        let request = RequestId { client: ClientId { born: LogIndex(1), nonce: 7 }, sequence: 1 };
        let create =
            SlotRequest::Create { change: Change { request, watermark: 1 }, keep: Persistence::Session, by };
        let created = ask(&group.members[1], create).await;
        let Ok(SlotAnswer::Created(created)) = created else { panic!("{bytes} bytes: {created:?}") };
        let request = SlotRequest::Use {
            key: created[0].key.clone(),
            kind,
            mechanism,
            data: SecretBytes(vec![1; 16].into()),
        };
        match (ask(&group.members[0], request.clone()).await, ask(&group.members[1], request).await) {
            (Ok(SlotAnswer::Output(one)), Ok(SlotAnswer::Output(other))) => assert_eq!(one.0, other.0),
            other => panic!("{bytes} bytes: {other:?}"),
        }
    }
}

/// Decrypts by OAEP with SHA-256 through each member, and with a label, which SoftHSM would ignore.
async fn check_oaep(group: &Group, key: &CreatedKey) {
    for (hash, mgf, label) in [(CKM_SHA256, CKG_MGF1_SHA256, ""), (CKM_SHA_1, CKG_MGF1_SHA1, "label")] {
        let oaep = || Mechanism {
            number: CKM_RSA_PKCS_OAEP,
            parameters: Parameters::Oaep { hash, mgf, label: label.into() },
        };
        for member in &group.members {
            let (objects, public) = (objects(&member.socket, STEP_LIMIT), key.public().expect("is a pair"));
            let encrypted =
                objects.use_key(public, UseKind::Encrypt, oaep(), SecretBytes(DATA.to_vec().into())).await;
            let decrypted = objects
                .use_key(key.token_object(), UseKind::Decrypt, oaep(), encrypted.expect("encrypts").0)
                .await;
            let (clear, by) = decrypted.expect("decrypts");
            assert_eq!((clear.0.as_slice(), by), (DATA, Some(group.members[0].id)));
        }
    }
}

#[tokio::test]
async fn join_of_softhsm_takes_no_mechanism_or_parameter_away() {
    let mut group = Group::prepare(&[Embedded, SoftHsm]);
    let softhsm = group.members.pop().expect("is prepared");
    group.create_group().await;
    set_user_pin(&group).await;
    let before = mechanisms(&group.members[0]).await;
    let rsa = create_at(&group.members[0].socket, "rsa", KeyAlgorithm::Rsa { bits: 2048 })
        .await
        .expect("is created");

    group.members.push(softhsm);
    group.join(1, 0, &["--create-token", "--token-so-pin-file", "so-pin"]).await.assert_success();
    group.start(1).await;
    group.wait_in_sync().await;
    group.members[1].id = group.status(1).await.answered_by;
    // Post-quantum keys now need this option.
    group.json(0, &["option", "set", "allow_inmemory_import", "true"]).await;
    group.wait_applied().await;
    let after = mechanisms(&group.members[1]).await;
    group.json(0, &["option", "set", "allow_inmemory_import", "false"]).await;
    group.wait_applied().await;
    for old in before {
        let new = after.iter().find(|new| new.number == old.number).expect("is still offered");
        assert!(
            old.flags & !new.flags == 0 && new.min_key <= old.min_key && new.max_key >= old.max_key,
            "{old:?} {new:?}"
        );
    }
    check_session_keys(&group).await;
    check_oaep(&group, &rsa).await;

    make_primary(&group, 1).await;
    let _target = Target::group("mixed tokens", &group);
    let mut application = TestApplication::with_config(&group.path("client.toml"));
    let session = application.login();
    let ec = application.request_ok(&format!("ec {session} token shared"));
    let oaep = format!("oaep {session} {} {}", rsa.public().expect("is a pair").0, rsa.token_object().0);
    for (mode, count) in [("active-passive", 10), ("distributed", 10), ("balanced", 100)] {
        group.json(0, &["option", "set", "service_mode", mode]).await;
        for _ in 0..count {
            application.request_ok(&oaep);
        }
        assert_eq!(application.request_ok(&format!("sign-hashed {session} {ec} sha3")), "64", "{mode}");
    }

    // Without the embedded token, the slot shrinks, and SoftHSM's own code reaches the application.
    group.json(1, &["member", "remove", &group.members[0].id.to_string()]).await;
    group.kill(0);
    assert!(mechanisms(&group.members[1]).await.iter().all(|info| info.number != CKM_AES_OFB));
    assert_eq!(application.request_error(&oaep), "0x7", "CKR_ARGUMENTS_BAD");
}

#[tokio::test]
async fn calls_are_delegated_without_a_quorum() {
    let mut group = Group::form(&[Embedded, SoftHsm, SoftHsm, SoftHsm]).await;
    make_primary(&group, 2).await;
    group.kill(2);
    group.kill(3);
    check_session_keys(&group).await;
}

#[tokio::test]
async fn absence_of_the_strong_member_takes_no_mechanism_from_the_list() {
    let mut group = Group::form(&[SoftHsm, SoftHsm, Embedded]).await;
    group.stop(2).await;
    group.wait_members_report(&[0, 1], 2).await;
    assert!(mechanisms(&group.members[0]).await.iter().any(|info| info.number == CKM_AES_OFB));
}
