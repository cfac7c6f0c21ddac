//! Members that replace others under their names.

use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::backups::{new_key, restore};
use keyraft_tests::clients::add_client;
use keyraft_tests::commands::{remove_member_at, run_json};
use keyraft_tests::test_application::log_in;
use keyraft_tests::{Group, eventually};
use serde_json::{Value, json};

const CREATE_TOKEN: [&str; 3] = ["--create-token", "--token-so-pin-file", "so-pin"];

async fn create_site(group: &Group, members: &[&str]) {
    run_json(group, "host-config create site").await;
    run_json(group, "host-config add-cluster site one").await;
    for member in members {
        run_json(group, &format!("host-config add-server site --cluster one {member}")).await;
    }
}

/// The names of the members in the cluster.
async fn site(group: &Group) -> Value {
    let shown = run_json(group, "host-config show site").await;
    shown["clusters"][0]["servers"]
        .as_array()
        .expect("is a list")
        .iter()
        .map(|row| row["name"].clone())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn application_survives_the_next_failure_after_a_replacement() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let web = add_client(&group).await;
    create_site(&group, &["c", "a"]).await;
    run_json(&group, "client set web --host-config site").await;
    group.wait_applied().await;
    let (mut application, session) = log_in(&web.join("client.toml"));
    let sign = format!("sign {session} {}", application.request_ok(&format!("ec {session} token key")));

    let place = "server 1 in cluster 'one' of host configuration 'site'";
    let removed = remove_member_at(&group, 0, "c").await;
    assert!(removed.contains(place) && removed.contains("'site' depends on one member"), "{removed}");
    group.kill(2);
    assert_eq!(site(&group).await, json!(["a"]));
    let status = group.run(0, &["status"]).await.stdout;
    assert!(status.contains(place) && status.contains("'site' depends on one member"), "{status}");

    std::fs::remove_dir_all(group.members[2].data()).expect("is removed");
    let joined = group.join(2, 0, &CREATE_TOKEN).await;
    assert!(joined.code == 0 && joined.text().contains(place), "{}", joined.text());
    group.start(2).await;
    group.wait_in_sync().await;
    assert_eq!(site(&group).await, json!(["c", "a"]));
    eventually(async || match group.run(0, &["status"]).await.stdout {
        status if status.starts_with("OK: ") && !status.contains("vacant") => Ok(()),
        status => Err(status),
    })
    .await;
    group.kill(0);
    application.request_ok(&sign);
}

#[tokio::test(flavor = "multi_thread")]
async fn places_outlast_a_restore_and_a_forced_quorum() {
    let (mut old, mut new) = (Group::prepare(&[Embedded; 2]), Group::prepare(&[Embedded; 2]));
    let (public, private) = new_key(&new, "recovery");
    old.create_group_with(&["--recovery-key", &public]).await;
    create_site(&old, &["b", "a"]).await;
    run_json(&old, "member set-weight b 40").await;
    let file = new.path("keys.backup").display().to_string();
    old.json(1, &["backup", "create", &file]).await;
    drop(old);

    // b has written the backup, and a restores it.
    new.json(0, &restore(&file, &private)).await;
    new.start(0).await;
    new.join(1, 0, &CREATE_TOKEN).await.assert_success();
    new.start(1).await;
    new.wait_in_sync().await;
    assert_eq!(site(&new).await, json!(["b", "a"]));
    eventually(async || match new.status(0).await.members {
        members if members.iter().all(|member| member.voter) => Ok(()),
        members => Err(format!("{members:?}")),
    })
    .await;

    new.kill(1);
    new.stop(0).await;
    let forced = run_json(&new, "force-quorum --discard-other-members").await;
    assert!(forced["warnings"].to_string().contains("a member that joins as 'b'"), "{forced}");
    new.start(0).await;
    let shown = run_json(&new, "host-config show site").await;
    assert_eq!(
        shown["vacant_places"][0]["places"],
        json!([{"host_config": "site", "cluster": "one", "position": 1}])
    );
    assert_eq!(
        run_json(&new, "host-config remove-server site --cluster one b").await["vacant_places"],
        Value::Null
    );
    assert!(new.run(0, &["member", "forget", "b"]).await.stdout.contains("were dropped: weight 40"));
    assert_eq!(new.run(0, &["member", "forget", "b"]).await.code, i32::from(Exit::NotFound.code()));
}
