//! `key restrict`.

use super::approvals::{RULE, form, run_approved};
use super::audit::wait_for_record;
use cryptoki_sys::{CKM_AES_KEY_WRAP, CKR_KEY_UNEXTRACTABLE};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Mechanism, ObjectId};
use keyraft_engine::audit::Outcome;
use keyraft_node::exit::Exit::{Done, NotFinal, Refused};
use keyraft_protocol::unextractable;
use keyraft_tests::STEP_LIMIT;
use keyraft_tests::commands::{run, run_all, run_json};
use keyraft_tests::group::write_private;
use keyraft_tests::keys::objects;

#[tokio::test]
async fn protected_key_becomes_unextractable_under_the_rule_and_stays_protected() {
    let group = form(2).await;
    write_private(&group.path("aes"), &"5a".repeat(32));
    let import =
        "key import aes --type aes:256 --encoding hex --label data --protect --extractable --no-sensitive";
    let imported = run_json(&group, import).await;
    let key = ObjectId(imported["created"][0].as_u64().expect("is an id"));
    let command = format!("key restrict id:{key}");
    assert!(imported["warnings"].to_string().contains(&format!("'keyraft {command}'")), "{imported}");
    let wrapping = run_json(&group, "key create aes:256 --label kek --only wrap --protect").await;
    assert!(wrapping["warnings"].is_null(), "{wrapping}");
    let wrapping = ObjectId(wrapping["created"][0].as_u64().expect("is an id"));
    let at = |member: usize| objects(&group.members[member].socket, STEP_LIMIT);
    let wrap = async |member| at(member).wrap(key, wrapping, Mechanism::plain(CKM_AES_KEY_WRAP)).await;
    wrap(1).await.expect("is extractable");

    // No other change comes along.
    let mut renaming = unextractable();
    renaming.insert(A::LABEL, V::Bytes("other".into()));
    let refusal = at(0).set_attributes(key, &renaming).await.expect_err("is protected");
    assert!(refusal.message.contains("is protected"), "{refusal}");

    run_json(&group, RULE).await;
    let first = group.status(0).await.members.remove(0).address;
    run_approved(&group, &format!("--operator ann --via {first} {command}"), "CKA_EXTRACTABLE=false").await;
    wait_for_record(&group, "operator:ann", "set-attributes", Outcome::Ok).await;
    assert_eq!(run_json(&group, &command).await["changed"], false);
    run_approved(&group, "approval reset", "remove the approval rule").await;
    for member in 0..2 {
        assert_eq!(wrap(member).await.expect_err("is restricted").ckr(), CKR_KEY_UNEXTRACTABLE);
        assert_eq!(at(member).read(key).await.expect("reads").bytes(A::VALUE), None);
    }
    run_json(&group, "key encrypt data --in aes --out encrypted").await;
    assert!(run(&group, 0, "key delete data", Refused).await.contains("protected"));
}

#[tokio::test]
async fn restriction_says_whether_it_is_final_also_in_the_library() {
    let mut group = form(3).await;
    let lines = "ec:p256 --label pair --extractable\naes:128 --label data --extractable";
    run_all(&group, "key create ", lines, Done).await;
    let options = keyraft::ConnectOptions::new().operator(group.path("ann")).expect("reads the folder");
    let keys = keyraft::Group::connect_with(options).expect("connects").keys().await.expect("lists");
    keys.iter().find(|key| key.label() == "data").expect("exists").restrict().await.expect("is final");
    assert_eq!(run_json(&group, "key restrict data").await["changed"], false);
    group.kill(2);
    run_all(&group, "key restrict ", "pair\npair", NotFinal).await;
}
