//! KV version 2, and what the other interfaces see of it.

use keyraft_client::objects::ValueError;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, Revision};
use keyraft_node::exit::Exit;
use keyraft_protocol::{Consistency, ValueEdit};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::commands::{expect, run, run_json, run_lines};
use keyraft_tests::group::write_private;
use keyraft_tests::http::{HttpClient, HttpGroup, Reply};
use keyraft_tests::{Group, STEP_LIMIT, backups, eventually, keys};
use serde_json::{Value, json};
use std::time::Duration;

const OFFICER: &str = "--kmip --partition default --role officer";
const TOO_OLD: &str = "too old";

fn put(client: &mut HttpClient, name: &str, data: Value) -> Value {
    client.post(&format!("secret/data/{name}"), json!({ "data": data })).data()
}

fn patch(client: &mut HttpClient, path: &str, body: Value) -> Reply {
    let kind = [("Content-Type", "application/merge-patch+json")];
    client.send("PATCH", &format!("secret/{path}"), &kind, &body.to_string())
}

fn edit(client: &mut HttpClient, path: &str, versions: Value) {
    client.post(&format!("secret/{path}"), json!({ "versions": versions })).expect(204);
}

/// The changes after a revision, as a watch gets them.
async fn watched(group: &Group, after: Revision) -> Vec<String> {
    let objects = keys::objects(&group.members[0].socket, STEP_LIMIT);
    let page = match objects.value_changes("", Some(after.into()), Duration::ZERO).await {
        Err(ValueError::TooOld(_)) => return vec![TOO_OLD.into()],
        page => page.expect("watches"),
    };
    let show = |change: keyraft_protocol::ValueChange| match change.value {
        Some(value) => format!("{} {}", change.name, String::from_utf8_lossy(&value.data.0)),
        None => format!("{} deleted", change.name),
    };
    page.changes.into_iter().map(show).collect()
}

async fn revision(group: &Group) -> Revision {
    Revision(run_json(group, "value list").await["revision"].as_u64().expect("is a number"))
}

/// The labels that the module and KMIP find.
async fn found(group: &Group) -> Vec<String> {
    keys::list(&group.members[0].socket).await.iter().map(keys::label).collect()
}

#[tokio::test]
async fn secret_has_versions_metadata_and_folders() {
    let http = HttpGroup::form(&[Embedded]).await;
    let client = &mut http.client(0, &http.add_client_with("app", OFFICER).await);
    assert_eq!(client.get("secret/data/d/b").expect(404), json!({ "errors": [] }));
    client.list("secret/metadata").expect(404);
    patch(client, "data/d/b", json!({ "data": {} })).expect(404);
    patch(client, "metadata/d/b", json!({ "max_versions": 1 })).expect(404);
    client.delete("secret/data/d/b").expect(204);

    let settings =
        json!({ "max_versions": "3", "cas_required": "true", "custom_metadata": { "a": 1, "b": "x" } });
    client.post("secret/metadata/d/b", settings).expect(204);
    assert_eq!(client.get("secret/metadata/d/b").data()["current_version"], 0);
    client.get("secret/data/d/b").expect(404);
    assert_eq!(found(&http).await, [""; 0]);
    client
        .post("secret/data/d/b", json!({ "data": {} }))
        .assert_error(400, "check-and-set parameter required");
    write_private(&http.path("text"), "plain");
    expect(&http, "value put d/b --in text", Exit::Refused, "cas_required").await;
    let first = r#"{"n": 12345678901234567890.50, "t": "ä<\u0041"}"#;
    let body = format!(r#"{{"data": {first}, "options": {{"cas": "0"}}}}"#);
    let written = client.send("PUT", "secret/data/d/b", &[], &body).data();
    assert_eq!(
        (&written["version"], &written["custom_metadata"]),
        (&json!(1), &json!({ "a": "1", "b": "x" }))
    );
    client.send("PUT", "secret/data/d/b", &[], &body).assert_error(400, "did not match the current version");
    let read = client.get("secret/data/d/b");
    assert!(read.text.contains(first), "{}", read.text);
    assert_eq!(read.data()["metadata"], written);
    assert_eq!(http.run(0, &["value", "get", "d/b"]).await.stdout, first);
    assert_eq!(run_json(&http, "value history d/b").await["versions"][0]["created"], written["created_time"]);

    // The module's change would get round the condition.
    let objects = keys::objects(&http.members[0].socket, STEP_LIMIT);
    let row = keys::list(&http.members[0].socket).await.remove(0);
    assert!(!row.attributes.contains_key(&A::VALUE_METADATA));
    let content = Attributes::from([(A::VALUE, V::Bytes(vec![0xff]))]);
    assert!(
        objects
            .set_attributes(row.object, &content)
            .await
            .expect_err("is refused")
            .message
            .contains("cas_required")
    );
    patch(client, "metadata/d/b", json!({ "cas_required": null, "custom_metadata": { "a": null } }))
        .expect(204);
    let patched = patch(client, "data/d/b", json!({ "data": { "t": null, "o": { "p": 1 } } })).data();
    assert_eq!((&patched["version"], &patched["custom_metadata"]), (&json!(2), &json!({ "b": "x" })));
    assert!(client.get("secret/data/d/b").text.contains(r#"{"n":12345678901234567890.50,"o":{"p":1}}"#));
    assert_eq!(client.get("secret/subkeys/d/b").data()["subkeys"], json!({ "n": null, "o": { "p": null } }));
    objects.set_attributes(row.object, &content).await.expect("changes it");
    assert_eq!(client.get("secret/data/d/b").data()["data"], json!({ "value_base64": "/w==" }));
    run_json(&http, "value put d/b --in text").await;
    assert_eq!(client.get("secret/data/d/b").data()["data"], json!({ "value": "plain" }));
    patch(client, "data/d/b", json!({ "data": {} })).assert_error(400, "no JSON object");
    let metadata = client.get("secret/metadata/d/b").data();
    assert_eq!([&metadata["oldest_version"], &metadata["current_version"]], [2, 4]);
    assert!(
        metadata["versions"]["3"]["created_time"].as_str() >= patched["created_time"].as_str(),
        "{metadata}"
    );
    client.get("secret/data/d/b?version=1").expect(404);
    assert_eq!(client.get("secret/data/d/b?version=2").data()["metadata"], patched);

    for name in ["d/b/c", "d/b/e/f", "d/b-", "d/b0", "e"] {
        put(client, name, json!({}));
    }
    let mut keys = |path: &str| client.list(&format!("secret/{path}")).data()["keys"].clone();
    assert_eq!([keys("metadata/"), keys("metadata/d")], [json!(["d/", "e"]), json!(["b", "b-", "b/", "b0"])]);
    assert_eq!(keys("metadata/d?after=b-&limit=1"), json!(["b/"]));
    let many = Vec::from_iter((0..300).map(|number| format!("{number:03}")));
    for part in many.chunks(100) {
        let puts =
            Vec::from_iter(part.iter().map(|name| json!({ "name": format!("m/{name}"), "text": "x" })));
        write_private(&http.path("many"), &json!({ "put": puts }).to_string());
        run_json(&http, "value txn many").await;
    }
    assert_eq!(keys("metadata/m"), json!(many));

    for (path, body, reason) in [
        ("data/e", json!({}), "no data provided"),
        ("data/e", json!({ "data": "text" }), "JSON object"),
        ("data/e", json!({ "data": { "a": "x".repeat(70_000) } }), "the maximum is 65536"),
        ("delete/e", json!({ "versions": [] }), "no version number"),
        ("metadata/e", json!({ "max_versions": 11 }), "at most 10 versions"),
        ("metadata/e", json!({ "custom_metadata": { "a": "" } }), "custom_metadata"),
        ("metadata/e", json!({ "metadata_cas": 0 }), "not supported"),
        ("config", json!({ "cas_required": true }), "not supported"),
    ] {
        client.post(&format!("secret/{path}"), body).assert_error(400, reason);
    }
    client.send("PATCH", "secret/data/e", &[], r#"{"data": {}}"#).expect(415);
    client.post("secret/config", json!({ "max_versions": 10 })).expect(204);
    assert_eq!(client.get("secret/config").data()["max_versions"], 10);
    client.get("secret/destroy/e").expect(405);
    client.get("secret/e").assert_error(404, "KV version 2");
}

#[tokio::test]
async fn deleted_expired_and_destroyed_versions_leave_every_interface() {
    let http = HttpGroup::form(&[Embedded]).await;
    let client = &mut http.client(0, &http.add_client_with("app", OFFICER).await);
    let (objects, start) = (keys::objects(&http.members[0].socket, STEP_LIMIT), revision(&http).await);
    (1..=3).for_each(|number| drop(put(client, "a", number_of(number))));
    let (object, all_written) = (keys::list(&http.members[0].socket).await[0].object, revision(&http).await);
    client.delete("secret/data/a").expect(204);
    edit(client, "delete/a", json!(["1", 9]));
    let deleted = client.get("secret/data/a").expect(404)["data"].clone();
    assert!(deleted["data"].is_null() && deleted["metadata"]["deletion_time"] != "", "{deleted}");
    assert_eq!(patch(client, "data/a", json!({ "data": {} })).expect(404)["data"], deleted["metadata"]);
    assert_eq!(client.list("secret/metadata").data()["keys"], json!(["a"]));
    expect(&http, "value get a\nvalue get a --version 1\nvalue get a --version 3", Exit::NotFound, "no ")
        .await;
    assert_eq!(
        (found(&http).await, run_json(&http, "value list").await["values"].clone()),
        (vec![], json!([]))
    );
    assert!(objects.read(object).await.expect_err("is hidden").is_not_found());
    assert_eq!(watched(&http, start).await, [TOO_OLD]);
    assert_eq!(watched(&http, all_written).await, ["a deleted"]);
    let others = objects.value_changes("b", Some(start.into()), Duration::ZERO).await;
    assert!(others.expect("needs no deleted content").changes.is_empty());
    let listing = objects.list_values("", Some(all_written.into()), true, Consistency::Linearizable).await;
    assert!(listing.is_err(), "{listing:?}");

    edit(client, "undelete/a", json!([1, 3]));
    assert_eq!(run_json(&http, "value get a --version 1").await["version"], 1);
    assert_eq!(objects.read(object).await.expect("is back").bytes(A::VALUE), Some(&br#"{"n":3}"#[..]));
    assert_eq!(found(&http).await, ["a"]);
    assert_eq!(watched(&http, all_written).await, ["a deleted", r#"a {"n":3}"#]);
    let undeleted = revision(&http).await;
    edit(client, "destroy/a", json!([2, 3]));
    edit(client, "undelete/a", json!([2, 3]));
    assert_eq!(client.get("secret/data/a?version=2").expect(404)["data"]["metadata"]["destroyed"], true);
    assert_eq!(watched(&http, all_written).await, [TOO_OLD]);
    assert_eq!(watched(&http, undeleted).await, ["a deleted"]);

    // The partition keeps a secret for its operators, without what was destroyed.
    client.delete("secret/metadata/a").expect(204);
    client.get("secret/metadata/a").expect(404);
    run_json(&http, "key restore a").await;
    let history = run_json(&http, "value history a").await["versions"].clone();
    let states =
        Vec::from_iter((0..3).map(|at| format!("{} {}", history[at]["state"], history[at]["bytes"])));
    assert_eq!(states, [r#""destroyed" 0"#, r#""destroyed" 0"#, r#""replaced" 7"#]);
    assert_eq!(put(client, "a", number_of(4))["version"], 4);
    edit(client, "delete/a", json!([1]));
    run_json(&http, "value purge a").await;
    client.post("secret/undelete/a", json!({ "versions": [1] })).assert_error(400, "version 1 is gone");
    client.delete("secret/data/a").expect(204);
    assert_eq!(run_json(&http, "value delete --all").await["names"], json!(["a"]));
    assert_eq!(put(client, "a", number_of(1))["version"], 1);

    client.post("secret/metadata/a", json!({ "delete_version_after": "1s" })).expect(204);
    let before = revision(&http).await;
    assert_ne!(put(client, "a", number_of(2))["deletion_time"], "");
    eventually(async || match watched(&http, before).await {
        changes if changes == [TOO_OLD] => Ok(()),
        changes => Err(format!("{changes:?}")),
    })
    .await;
    assert_eq!((client.get("secret/data/a").status, found(&http).await), (404, vec![]));
    client.post("secret/metadata/a", json!({ "delete_version_after": 5400 })).expect(204);
    edit(client, "undelete/a", json!([2]));
    assert_ne!(client.get("secret/data/a").data()["metadata"]["deletion_time"], "");
    assert_eq!(client.get("secret/metadata/a").data()["delete_version_after"], "1h30m0s");
    expect(&http, "key protect a", Exit::Refused, "expires").await;

    let log = run(&http, 0, "audit export", Exit::Done).await;
    for action in [
        "value put",
        "value delete versions",
        "value undelete versions",
        "value destroy versions",
        "value expire",
    ] {
        assert!(log.contains(&format!("\"{action}\"")), "{action}: {log}");
    }
}

fn number_of(number: u32) -> Value {
    json!({ "n": number })
}

#[tokio::test]
async fn scopes_protection_and_rules_guard_every_edit() {
    let http = HttpGroup::form(&[Embedded]).await;
    let scope = "--allow values:app/in/=write --allow values:app/out/=read";
    let narrow = &mut http.client(0, &http.add_client_with("narrow", &format!("{OFFICER} {scope}")).await);
    let client = &mut http.client(0, &http.add_client_with("app", OFFICER).await);
    for name in ["app/out/a", "app/other", "top"] {
        put(client, name, number_of(1));
    }
    assert_eq!(put(narrow, "app/in/a", number_of(1))["version"], 1);
    edit(narrow, "delete/app/in/a", json!([1]));
    patch(narrow, "data/app/in/a", json!({ "data": {} })).expect(403);
    for path in ["data/app/in/a", "subkeys/app/in/a", "metadata/app/in/a", "data/top"] {
        narrow.get(&format!("secret/{path}")).expect(403);
    }
    assert_eq!(narrow.list("secret/metadata").data()["keys"], json!(["app/"]));
    assert_eq!(narrow.list("secret/metadata/app").data()["keys"], json!(["out/"]));
    narrow.list("secret/metadata/app/in").expect(403);

    run_json(&http, "key protect top").await;
    for (client, name) in [(narrow, "app/out/a"), (&mut *client, "top")] {
        let body = json!({ "data": {}, "versions": [1], "max_versions": 1 });
        for route in ["data", "delete", "destroy", "metadata"] {
            client.post(&format!("secret/{route}/{name}"), body.clone()).expect(403);
        }
        patch(client, &format!("data/{name}"), body).expect(403);
        client.delete(&format!("secret/metadata/{name}")).expect(403);
        assert_eq!(client.get(&format!("secret/data/{name}")).data()["data"], number_of(1));
    }

    // What was replaced before a client got access may have been replaced for that reason.
    put(client, "app/other", number_of(2));
    http.client(0, &http.add_client_with("late", OFFICER).await)
        .get("secret/data/app/other?version=1")
        .expect(404);

    backups::new_key(&http, "way-out");
    let rule = "recovery-key add way-out.pem
        operator add one --out one
        operator add two --out two
        approval set --required 2 --approvers one,two --partition default";
    run_lines(&http, rule).await;
    let objects = keys::objects(&http.members[0].socket, STEP_LIMIT);
    for name in ["app/other", "app/in/a"] {
        let refusal =
            objects.edit_value(name, &ValueEdit::Destroy(vec![1])).await.expect_err("needs approval");
        assert!(refusal.to_string().contains("approv"), "{refusal}");
    }
    assert_eq!(client.get("secret/data/app/other?version=1").data()["data"], number_of(1));
}

#[tokio::test]
async fn writers_at_all_members_lose_nothing_and_the_last_member_still_reads() {
    const ROUNDS: u64 = 8;
    let mut http = HttpGroup::form(&[Embedded; 3]).await;
    let token = http.add_client_with("app", OFFICER).await;
    let mut clients = [0, 1, 2].map(|at| http.client(at, &token));
    put(&mut clients[0], "fields", json!({}));
    put(&mut clients[0], "counter", json!({ "n": 0 }));
    std::thread::scope(|scope| {
        for (at, client) in clients.iter_mut().enumerate() {
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    patch(client, "data/fields", json!({ "data": { format!("{at}-{round}"): 1 } })).data();
                    loop {
                        let old = client.get("secret/data/counter").data();
                        let data = json!({ "n": old["data"]["n"].as_u64().expect("is a number") + 1 });
                        let body = json!({ "data": data, "options": { "cas": old["metadata"]["version"] } });
                        match client.post("secret/data/counter", body) {
                            reply if reply.status == 200 => break,
                            reply => reply.assert_error(400, "did not match"),
                        }
                    }
                }
            });
        }
    });
    let last = &mut clients[2];
    let fields = last.get("secret/data/fields").expect(200);
    assert_eq!(fields["data"]["data"].as_object().map(|all| all.len() as u64), Some(3 * ROUNDS));
    assert_eq!(
        (&fields["data"]["metadata"]["version"], &fields["warnings"]),
        (&json!(3 * ROUNDS + 1), &Value::Null)
    );
    assert_eq!(last.get("secret/data/counter").data()["data"]["n"], 3 * ROUNDS);

    put(last, "brief", number_of(1));
    let rows = keys::list(&http.members[2].socket).await;
    let [brief, counter] = ["brief", "counter"]
        .map(|name| rows.iter().find(|row| keys::label(row) == name).expect("is listed").object);
    last.post("secret/metadata/brief", json!({ "delete_version_after": "2s" })).expect(204);
    put(last, "brief", number_of(2));
    http.wait_applied().await;
    (0..2).for_each(|at| http.kill(at));
    for (reply, status) in [
        (last.get("secret/data/counter"), 200),
        (last.list("secret/metadata"), 200),
        (last.get("secret/data/absent"), 404),
    ] {
        assert!(reply.expect(status)["warnings"][0].as_str().is_some_and(|text| text.contains("no quorum")));
    }
    // No entry can hide the version that is due, and the module must not read it either.
    let start = Clock.now();
    while last.get("secret/data/brief").status != 404 {
        assert!(Clock.now() < start + STEP_LIMIT);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    keys::objects(&http.members[2].socket, STEP_LIMIT).read(counter).await.expect("needs no quorum");
    assert!(keys::objects(&http.members[2].socket, Duration::from_secs(1)).read(brief).await.is_err());

    for at in 0..2 {
        http.start(at).await;
    }
    http.wait_in_sync().await;
    run_json(&http, "option set isolated_service fence").await;
    assert_eq!(http.client(0, &token).get("secret/data/fields").data(), fields["data"]);
    http.wait_applied().await;
    (0..2).for_each(|at| http.kill(at));
    let mut clients = [(); 2].map(|()| http.client(2, &token));
    let [reader, writer] = &mut clients;
    // Each is repeated until its deadline.
    std::thread::scope(|scope| {
        scope.spawn(|| writer.post("secret/data/counter", json!({ "data": {} })).expect(503));
        // A primary answers until its lease ends.
        let start = Clock.now();
        while let Some(reply) = Some(reader.get("secret/data/fields")).filter(|reply| reply.status != 503) {
            assert!(reply.expect(200)["warnings"].is_null() && Clock.now() < start + STEP_LIMIT);
            std::thread::sleep(Duration::from_millis(100));
        }
    });
}
