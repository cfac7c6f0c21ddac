//! SoftHSM and the embedded token in one group. Keys that both support are equal on both. Others are refused.

use cryptoki_sys::{CKM_AES_CBC, CKM_AES_OFB, CKR_MECHANISM_INVALID};
use keyraft_client::objects::NamedMechanism;
use keyraft_core::domain::{
    AttributeType, AttributeValue, Attributes, ClientId, KeyAlgorithm, LogIndex, Mechanism, Parameters,
    RequestId, UnsupportedReason, UseKind,
};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, Change, CreateMethod, FailureKind, Persistence, SecretBytes, SlotAnswer, SlotRequest,
};
use keyraft_tests::Group;
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::clients::{Target, set_user_pin};
use keyraft_tests::commands::{make_primary, remove_member};
use keyraft_tests::keys::{
    CreatedKey, DATA, check_usable, create_at, list, show, use_key, wait_for_partial_coverage,
    wait_replicated,
};
use keyraft_tests::slot_calls::call;
use keyraft_tests::test_application::TestApplication;

const MECHANISM_INVALID: &str = "0x70";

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
        "all but ed25519 and the post-quantum types are supported: {unsupported:?}"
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

/// The module does not list the mechanism. A program that sends requests to a member directly receives the
/// same error.
#[tokio::test]
async fn members_refuse_a_mechanism_that_one_of_them_lacks() {
    let group = Group::form(&[Embedded, SoftHsm]).await;
    let template = [AttributeType::PRIVATE, AttributeType::ENCRYPT].into_iter().zip([false, true]);
    let template = template.map(|(attribute, flag)| (attribute, AttributeValue::Bool(flag)));
    let length = (AttributeType::VALUE_LEN, AttributeValue::Number(32));
    let template: Attributes = template.chain([length]).collect();
    let generate = CreateMethod::Generate { mechanism: Mechanism::plain(0x1080), template };
    let request = RequestId { client: ClientId { born: LogIndex(1), nonce: 7 }, sequence: 1 };
    let change = Change { request, watermark: 1 };
    let create = SlotRequest::Create { change, keep: Persistence::Session, by: Box::new(generate) };
    let created = match call(&group.members[0].socket, LogIndex(0), 0, create).await {
        Ok(Answer::Slot(reply)) => reply.answer,
        other => panic!("{other:?}"),
    };
    let SlotAnswer::Created(created) = created else { panic!("{created:?}") };
    // The embedded token supports both.
    for member in &group.members {
        let encrypt = |number| SlotRequest::Use {
            key: created[0].key.clone(),
            kind: UseKind::Encrypt,
            mechanism: Mechanism { number, parameters: Parameters::Bytes(vec![7; 16]) },
            data: SecretBytes(zeroize::Zeroizing::new(vec![1; 16])),
        };
        let shared = call(&member.socket, LogIndex(0), 0, encrypt(CKM_AES_CBC)).await;
        assert!(shared.is_ok(), "{}: {shared:?}", member.name);
        let failure =
            call(&member.socket, LogIndex(0), 0, encrypt(CKM_AES_OFB)).await.expect_err("is refused");
        assert_eq!(failure.ckr(), CKR_MECHANISM_INVALID, "{}: {failure}", member.name);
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
        cannot.filter(|(kind, _)| !kind.is_post_quantum()).collect::<Vec<_>>()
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

/// SoftHSM supports ECDSA, but not in combination with a hash. An application does not have to be restarted
/// when such a member joins or leaves.
#[tokio::test]
async fn applications_see_mechanisms_of_the_current_members() {
    let mut group = Group::prepare(&[Embedded, SoftHsm]);
    let create_token = ["--create-token", "--so-pin-file", "so-pin"];
    group.json(0, &[&["init", "--label", "test"][..], &create_token].concat()).await;
    group.start(0).await;
    set_user_pin(&group).await;
    let target = Target::group("changing members", &group);
    let config = group.path("client.toml");
    let start = || TestApplication::with_config(&config);
    let mut first = start();
    let session = first.login();
    let key = first.request_ok(&format!("ec {session} token shared"));
    let (sha2, sha3) = (format!("sign-hashed {session} {key}"), format!("sign-hashed {session} {key} sha3"));
    for command in [&sha2, &sha3] {
        assert_eq!(first.request_ok(command), "64", "{command} on {}", target.name);
    }

    group.join(1, 0, &create_token).await.assert_success();
    group.start(1).await;
    group.wait_in_sync().await;
    assert_eq!(first.request_ok(&sha2), "64", "the module computes the hash");
    let mut second = start();
    assert_eq!(second.login(), session);
    for application in [&mut first, &mut second] {
        assert_eq!(application.request_error(&sha3), MECHANISM_INVALID);
    }

    let id = group.status(1).await.answered_by.to_string();
    remove_member(&group, &id).await;
    // A removed member may never learn of its removal, and would answer with the old mechanisms.
    group.kill(1);
    // Until then the module uses the list of mechanisms that it has just requested.
    tokio::time::sleep(limits::TOKEN_INFO_REUSE).await;
    assert_eq!(second.request_ok(&sha3), "64", "all members support it again");
}
