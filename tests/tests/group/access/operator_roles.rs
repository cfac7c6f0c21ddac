//! Operators that are limited to partitions or to backups.

use super::approvals::run_all;
use keyraft_node::exit::Exit::{Done, NotFound, Refused};
use keyraft_tests::Group;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{make_primary, run_json};
use serde_json::json;

const OF_THE_GROUP: &str = "key list
    key sign root --in domain-secret
    coverage
    explain
    invite
    smk rotate
    option set weak_keys allow
    operator add more --out more
    operator set ann --whole-group
    client add more --out more
    approval reset";

#[tokio::test]
async fn limited_operators_stay_within_their_limits() {
    let group = Group::form_recoverable(&[Embedded; 2]).await;
    let lines = "partition create web --keep-deleted off
        partition create ca
        key create ec:p256 --label root
        client add both --out both
        client grant both --partition web --role user
        operator add ann --out ann --partition web
        operator add eve --out eve --partition web --read-only
        operator add job --out job --backup-only";
    run_all(&group, "", lines, Done).await;
    for who in ["ann", "eve", "job"].map(|who| format!("--operator {who} ")) {
        run_all(&group, &who, "status\noperator refresh", Done).await;
        run_all(&group, &who, OF_THE_GROUP, Refused).await;
        run_all(
            &group,
            &who,
            "key list --partition ca",
            if who.contains("job") { Refused } else { NotFound },
        )
        .await;
    }
    assert_eq!(run_json(&group, "--operator job backup create keys.backup").await["recorded"], true);
    run_json(&group, "backup verify keys.backup --recovery-key recovery.key").await;

    let ann = "--operator ann ";
    let own = "key create ec:p256 --label tls --partition web
        key sign tls --partition web --in domain-secret --out tls.sig
        key show tls --partition web
        partition show web
        pin set --role user --partition web --pin-file so-pin
        client add shop --partition web --out shop
        client add db --kmip --partition web
        client set shop --login certificate
        client list
        client remove shop";
    run_all(&group, ann, own, Done).await;
    let beyond = "backup create more.backup
        client add both --replace --out more
        client set both --login certificate
        client remove both
        client grant db --partition ca --role user
        pin set --role user --partition ca --pin-file so-pin
        partition create more";
    run_all(&group, ann, "key move tls --partition web --to ca", NotFound).await;
    run_all(&group, ann, "key move tls --partition web --to default", Refused).await;
    run_all(&group, ann, beyond, Refused).await;
    run_all(&group, "--operator eve ", "key list --partition web", Done).await;
    run_all(&group, "--operator eve ", "key delete tls --partition web", Refused).await;
    run_all(&group, ann, "key delete tls --partition web", Done).await;

    run_all(&group, "", "partition delete web\npartition create web", Done).await;
    run_all(&group, ann, "key list --partition web", NotFound).await;
    run_all(&group, "", "operator set job --whole-group", Refused).await;
    run_json(&group, "operator set ann --partition ca").await;
    run_all(&group, ann, "key list --partition ca\noperator add ann --replace --out ann-2", Done).await;
    run_all(&group, "--operator eve ", "operator add ann --replace --out more", Refused).await;
    run_all(&group, "--operator eve ", "operator add eve --replace --out eve-2", Done).await;
    let all = &run_json(&group, "operator list").await["operators"];
    assert_eq!(
        json!([all[0]["partitions"], all[1]["partitions"], all[2]["backup_only"]]),
        json!([["ca"], [], true])
    );
}

#[tokio::test]
async fn operator_gets_the_answer_that_ends_its_own_access_while_a_member_is_absent() {
    let mut group = Group::form(&[Embedded; 3]).await;
    make_primary(&group, 0).await;
    run_all(&group, "", "operator add ann --out ann", Done).await;
    // Without its confirmation, no change that waits for all members is answered.
    group.kill(2);
    group.run(0, &["option", "set", "isolated_service", "fence", "--timeout", "1"]).await;
    assert!(run_json(&group, "option list").await.to_string().contains("\"fence\""));
    run_all(&group, "--operator ann ", "operator add ann --replace --out ann-2", Done).await;
    run_all(&group, "--operator ann ", "operator list", Refused).await;
    run_all(&group, "--operator ann-2 ", "operator list\noperator remove ann", Done).await;
    assert_eq!(run_json(&group, "operator list").await["operators"], json!([]));
}
