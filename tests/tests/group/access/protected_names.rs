//! Protection covers the label and the id of a key, and the versions of a key ring.

use keyraft_core::domain::{AttributeType as A, AttributeValue as V, ObjectId};
use keyraft_node::exit::Exit::{Done, Refused};
use keyraft_protocol::{CreateMethod, KeyRef, Persistence, SlotRequest};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{expect, make_primary, run_all, run_json};
use keyraft_tests::group::write_private;
use keyraft_tests::{Group, STEP_LIMIT, keys};

const RESTORE: &str = "backup restore all.backup --recovery-key recovery.key";

async fn labels(group: &Group, prefix: &str) -> Vec<(ObjectId, String)> {
    let rows = keys::list(&group.members[0].socket).await;
    rows.iter()
        .map(|row| (row.object, keys::label(row)))
        .filter(|(_, label)| label.starts_with(prefix))
        .collect()
}

async fn copy(group: &Group, of: ObjectId, label: &str) -> bool {
    let template = [(A::LABEL, V::Bytes(label.into()))].into();
    let by = Box::new(CreateMethod::Copy { of: KeyRef::Object(of), template });
    let request = |change| Ok(SlotRequest::Create { change, keep: Persistence::Replicated, by: by.clone() });
    keys::objects(&group.members[0].socket, STEP_LIMIT).change(request).await.is_ok()
}

#[tokio::test]
async fn no_key_is_restored_moved_or_copied_into_the_name_of_a_protected_one() {
    let (group, other) = (Group::form_recoverable(&[Embedded; 2]).await, Group::form(&[Embedded]).await);
    run_json(&group, &format!("operator add source --out {}", other.path("target").display())).await;
    run_json(&other, "key create aes:256 --label root").await;
    let before = "partition create web
        key create aes:256 --label root --partition web
        key create aes:256 --label other --id 01 --partition web
        key create aes:256 --label root
        backup create all.backup
        key delete root
        key create aes:256 --label old --id 01
        key create ec:p256 --label root --id 01 --protect";
    run_all(&group, "", before, Done).await;
    make_primary(&group, 1).await;
    let ways = format!(
        "key restore root --allow-duplicate
        {RESTORE} --key id:3 --allow-duplicate
        key move root --partition web --to default --allow-duplicate
        key move other --partition web --to default"
    );
    expect(&group, &ways, Refused, "of the protected key").await;
    expect(&other, "key copy root --to target", Refused, "of the protected key").await;

    // Its own public key and copies, the duplicate that exists, and other partitions are not concerned.
    let ([(old, _)], [(first, _), (second, _)]) =
        (&labels(&group, "old").await[..], &labels(&group, "root").await[..])
    else {
        panic!("there is one key, and one pair");
    };
    assert!(copy(&group, *first, "root").await && copy(&group, *second, "root").await);
    assert!(!copy(&group, *old, "copy").await);
    let objects = keys::objects(&group.members[0].socket, STEP_LIMIT);
    objects.set_attributes(*old, &[(A::LABEL, V::Bytes("older".into()))].into()).await.expect("keeps its id");
    let free = format!(
        "key create aes:256 --label root --partition web --allow-duplicate
        key unprotect id:{first}
        key unprotect id:{second}
        key move other --partition web --to default"
    );
    run_all(&group, "", &free, Done).await;
}

#[tokio::test]
async fn protected_ring_gains_only_generated_and_kept_versions_until_it_is_unprotected() {
    let group = Group::form_recoverable(&[Embedded]).await;
    write_private(&group.path("known"), &"5a".repeat(32));
    run_all(&group, "", "key-ring create r --protect\nkey-ring rotate r\nbackup create all.backup", Done)
        .await;
    let [(first, v1), (_, v2)] = &labels(&group, "key-ring/r").await[..] else { panic!("has two versions") };
    let later = "key-ring/r/v9-0123456789abcdef";
    let name = format!("--label {later} --id {}", data_encoding::HEXLOWER.encode(b"key-ring/r"));
    let import = format!("key import aes:256 known --encoding hex {name}");
    let last = name.replace("v9", "v4294967295");
    let created = format!("key create aes:256 --extractable {name}\nkey create aes:256 {last}");
    expect(&group, &format!("{import}\n{created}"), Refused, "unprotect key-ring/r").await;
    assert!(!copy(&group, *first, later).await && copy(&group, *first, "spare").await);
    let (objects, (spare, _)) =
        (keys::objects(&group.members[0].socket, STEP_LIMIT), &labels(&group, "spare").await[0]);
    let renamed = objects.set_attributes(*spare, &[(A::LABEL, V::Bytes(later.into()))].into()).await;
    assert!(renamed.is_err_and(|failure| failure.message.contains("unprotect key-ring/r")));

    run_all(&group, "", &format!("key delete {v1} --force\nkey restore {v1}\nkey delete {v1} --force"), Done)
        .await;
    expect(&group, &format!("{RESTORE} --key {v1}"), Refused, "unprotect key-ring/r").await;
    // A ring that is lost comes back whole, and protected.
    run_all(&group, "", &format!("key delete {v2} --force\n{RESTORE} --key {v1} --key {v2}"), Done).await;
    for version in [v1, v2] {
        assert_eq!(run_json(&group, &format!("key show {version}")).await["protected"], true);
    }
    run_json(&group, &format!("key create aes:256 {}", name.replace("v9", "v3"))).await;
    assert_eq!(run_json(&group, &format!("key show {}", later.replace("v9", "v3"))).await["protected"], true);
    run_all(&group, "", &format!("key unprotect key-ring/r\n{import}"), Done).await;
}
