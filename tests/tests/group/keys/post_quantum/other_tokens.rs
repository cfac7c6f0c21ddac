//! A group with SoftHSM, which has none of the types. Keys travel by value, so it needs the operator's permission.

use super::{DATA, ML_DSA, ML_KEM, SLH_DSA, count_offered_types, outside};
use cryptoki_sys::CKM_ML_DSA;
use keyraft_core::domain::{AttributeType, Mechanism, UseKind};
use keyraft_node::exit::Exit;
use keyraft_protocol::{FailureKind, SecretBytes};
use keyraft_tests::TokenKind::{Embedded, SoftHsm};
use keyraft_tests::keys::{CreatedKey, create_at, list, objects, show, wait_for_partial_coverage};
use keyraft_tests::{Group, STEP_LIMIT};

#[tokio::test]
async fn softhsm_joins_only_without_such_keys_and_new_ones_need_two_options() {
    let mut group = Group::prepare(&[Embedded, SoftHsm]);
    let softhsm = group.members.pop().expect("is prepared");
    group.create_group().await;
    assert_eq!(count_offered_types(&group.members[0]).await, 18);
    create_at(&group.members[0].socket, "earlier", ML_DSA).await.expect("needs no option");

    group.members.push(softhsm);
    let create_token = ["--create-token", "--token-so-pin-file", "so-pin"];
    let joined = group.join(1, 0, &create_token).await;
    joined.assert_error(Exit::Refused, "does not support keys of type ml-dsa:65");
    assert_eq!(group.status(0).await.members.len(), 1);
    group.json(0, &["key", "delete", "earlier"]).await;
    group.json(0, &["key", "purge", "earlier"]).await;
    group.join(1, 0, &create_token).await.assert_success();
    group.start(1).await;
    group.wait_in_sync().await;
    let cannot = group.status(0).await.members.swap_remove(1).cannot;
    assert_eq!(cannot.iter().filter(|(kind, _)| kind.is_post_quantum()).count(), 18, "{cannot:?}");
    assert_eq!(count_offered_types(&group.members[0]).await, 0, "no such key can be made now");

    check_refused(&group, "allow_inmemory_import true").await;
    group.json(0, &["option", "set", "allow_inmemory_import", "true"]).await;
    assert_eq!(count_offered_types(&group.members[0]).await, 18);
    check_refused(&group, "partial_keys allow").await;
    group.json(0, &["option", "set", "partial_keys", "allow"]).await;
    let partial = create_at(&group.members[1].socket, "partial", ML_DSA).await.expect("is allowed now");
    wait_for_partial_coverage(&group, 0, &partial, group.status(1).await.answered_by).await;
    check_signs(&group, &partial).await;

    group.json(0, &["option", "set", "allow_inmemory_import", "false"]).await;
    check_refused(&group, "allow_inmemory_import true").await;
}

/// Keys of each type are refused with this advice, and leave nothing behind.
async fn check_refused(group: &Group, advice: &str) {
    let before = list(&group.members[0].socket).await;
    for member in &group.members {
        for algorithm in [ML_DSA, ML_KEM, SLH_DSA] {
            let failure = create_at(&member.socket, "refused", algorithm).await.expect_err("is refused");
            assert_eq!(failure.kind, FailureKind::Refused, "{failure}");
            let text = failure.to_string();
            assert!(
                text.contains(&format!("does not support keys of type {algorithm}")) && text.contains(advice),
                "{text}"
            );
        }
    }
    group.wait_in_sync().await;
    assert_eq!(list(&group.members[0].socket).await, before);
}

/// An operator asks the member with SoftHSM, and the other one signs and verifies.
async fn check_signs(group: &Group, key: &CreatedKey) {
    let socket = &group.members[1].socket;
    let (mechanism, data) = (Mechanism::plain(CKM_ML_DSA), SecretBytes(DATA.to_vec().into()));
    let signed =
        objects(socket, STEP_LIMIT).use_key(key.token_object(), UseKind::Sign, mechanism, data).await;
    let (signature, by) = signed.expect("signs");
    assert_eq!(by, Some(group.members[0].id));
    let (verify, mechanism) = (UseKind::Verify(signature.0.to_vec()), Mechanism::plain(CKM_ML_DSA));
    let (public, data) = (key.public().expect("is a pair"), SecretBytes(DATA.to_vec().into()));
    let verified = objects(socket, STEP_LIMIT).use_key(public, verify, mechanism, data).await;
    assert_eq!(verified.expect("verifies").1, by);
    let public = show(socket, public).await;
    assert!(outside::is_valid(
        ML_DSA,
        public.bytes(AttributeType::VALUE).expect("has a value"),
        DATA,
        &signature.0
    ));
}
