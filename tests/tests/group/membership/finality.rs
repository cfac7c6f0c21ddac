//! Commands say when a revocation is not final, and what was removed with a member stays removed.

use keyraft_node::exit::Exit;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{make_primary, run, run_json};
use keyraft_tests::group::write_private;

async fn add_client(group: &Group, name: &str) {
    run_json(group, &format!("client add {name} --out {}", group.path(name).display())).await;
}

#[tokio::test]
async fn revocations_name_the_member_that_is_away_until_it_is_back() {
    let mut group = Group::form(&[Embedded; 3]).await;
    make_primary(&group, 0).await;
    run_json(&group, "key create aes:256 --label web").await;
    add_client(&group, "web").await;
    write_private(&group.path("new-pin"), "another-user-pin");
    group.kill(2);
    group.wait_members_report(&[0, 1], 2).await;

    let new_pin = format!("pin set --role user --pin-file {}", group.path("new-pin").display());
    for line in ["key delete web", "client revoke web --partition default", "client remove web", &new_pin] {
        let text = run(&group, 0, line, Exit::NotFinal).await;
        assert!(text.contains("the change was made") && text.contains("m3 ('c')"), "{line}: {text}");
    }
    assert!(run(&group, 0, "key purge web", Exit::NotFinal).await.contains("nothing was purged"));
    // It takes nothing away.
    run(&group, 0, "client grant uid:4711 --partition default --role officer", Exit::Done).await;
    let status = run(&group, 0, "status", Exit::Degraded).await;
    assert!(status.contains("not final") && status.contains("the removal of the client 'web'"), "{status}");

    group.start(2).await;
    group.wait_in_sync().await;
    run(&group, 0, "key purge web", Exit::Done).await;
    assert_eq!(group.status(0).await.absent_machines, []);
}

#[tokio::test]
async fn removal_ends_the_machines_client_and_needs_a_statement_about_a_silent_machine() {
    let group = Group::form(&[Embedded; 3]).await;
    make_primary(&group, 0).await;
    write_private(&group.path("new-pin"), "another-user-pin");
    run_json(&group, &format!("pin set --role user --pin-file {}", group.path("new-pin").display())).await;
    add_client(&group, "c-m3").await;
    add_client(&group, "of-c").await;
    run_json(&group, "client set of-c --machine c").await;
    group.pause(2);
    group.wait_members_report(&[0, 1], 2).await;

    for _ in 0..2 {
        assert!(run(&group, 0, "member remove c", Exit::NotFinal).await.contains("--machine off"));
    }
    let clients = run(&group, 0, "client list", Exit::Done).await;
    assert!(clients.contains("c-m3") && !clients.contains("of-c"), "{clients}");
    assert!(
        run(&group, 0, "status", Exit::Degraded)
            .await
            .contains("the removed member m3 ('c') may still serve")
    );
    run(&group, 0, "member leave c --if-present", Exit::NotFinal).await;
    run(&group, 0, "member remove c --machine off", Exit::Done).await;
    let status = group.run(0, &["status"]).await.text();
    assert!(status.contains("m3 ('c') knows the user PIN") && !status.contains("not final"), "{status}");
    let same_pin = format!("pin set --role user --pin-file {}", group.path("new-pin").display());
    assert!(run(&group, 0, &same_pin, Exit::Refused).await.contains("m3 knows this PIN"));
    run(&group, 0, "member remove m3 --machine wiped", Exit::Done).await;
    assert_eq!(group.status(0).await.absent_machines, []);
    group.resume(2);
}
