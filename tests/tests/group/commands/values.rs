//! Values: the commands, and what the module, clients and the audit log make of them.

use keyraft::{ConnectOptions, Error, Values};
use keyraft_engine::audit::{Outcome, Record};
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::{PIN, add_client, group_with, set_user_pin};
use keyraft_tests::commands::{run, run_json, run_lines, shell};
use keyraft_tests::search::SecretPatterns;
use keyraft_tests::test_application::log_in;
use keyraft_tests::{Group, STEP_LIMIT, eventually, locked};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::{Output, Stdio};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

/// A byte order mark, bytes that are no UTF-8, an escape sequence and a final line break.
const CONTENT: &[u8] = b"\xef\xbb\xbf a secret \x00\xff\x1b[2J of some length\r\n";

/// Starts `keyraft value` at the first member, with pipes.
fn spawn(group: &Group, line: &str) -> Child {
    let mut command = Command::new(&group.program);
    command.arg("--socket").arg(group.members[0].socket.path()).arg("value").args(line.split(' '));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.kill_on_drop(true).spawn().expect("starts")
}

async fn finish(child: Child, exit: Exit) -> Output {
    let output = timeout(STEP_LIMIT, child.wait_with_output()).await.expect("ends").expect("runs");
    assert_eq!(output.status.code(), Some(exit.code().into()), "{output:?}");
    output
}

async fn pipe(group: &Group, line: &str, input: &[u8], exit: Exit) -> Output {
    let mut child = spawn(group, line);
    child.stdin.take().expect("is piped").write_all(input).await.expect("is read");
    finish(child, exit).await
}

/// Returns the new revision.
async fn put(group: &Group, line: &str, content: &[u8]) -> u64 {
    let output = pipe(group, &format!("put {line} --json"), content, Exit::Done).await;
    serde_json::from_slice::<Value>(&output.stdout).expect("is JSON")["revision"].as_u64().expect("has one")
}

async fn get(group: &Group, line: &str) -> Vec<u8> {
    finish(spawn(group, &format!("get {line}")), Exit::Done).await.stdout
}

fn watch(group: &Group, line: &str) -> (Child, Lines<BufReader<ChildStdout>>) {
    let mut child = spawn(group, &format!("watch {line}"));
    let lines = BufReader::new(child.stdout.take().expect("is piped")).lines();
    (child, lines)
}

async fn next(lines: &mut Lines<BufReader<ChildStdout>>) -> String {
    timeout(STEP_LIMIT, lines.next_line()).await.expect("prints a line").expect("is text").expect("goes on")
}

/// The values as an application at the first member's socket sees them, which may choose any name.
async fn application(group: &Group) -> Values {
    set_user_pin(group).await;
    let options = ConnectOptions::new().member(group.members[0].socket.path()).pin(PIN);
    keyraft::Group::connect_with(options).expect("has a member").values()
}

/// The values as the client in this folder sees them over TLS.
fn connect(group: &Group, folder: &str, partition: &str) -> Values {
    let options = ConnectOptions::from_file(group.path(folder).join("client.toml")).expect("is valid");
    keyraft::Group::connect_with(options.partition(partition).pin(PIN)).expect("has members").values()
}

#[tokio::test]
async fn commands_keep_bytes_exact_and_tell_failures_apart() {
    let group = Group::form(&[Embedded]).await;
    let first = put(&group, "db/password --if-absent", CONTENT).await;
    assert_eq!(get(&group, "db/password").await, CONTENT);
    let out = group.path("out");
    fs::write(&out, [0; 100])
        .and_then(|()| fs::set_permissions(&out, Permissions::from_mode(0o644)))
        .unwrap();
    get(&group, &format!("db/password --local --out {}", out.display())).await;
    assert_eq!(fs::read(&out).unwrap(), CONTENT);
    assert_eq!(fs::metadata(&out).unwrap().permissions().mode() & 0o777, 0o640);
    let data = data_encoding::BASE64.encode(CONTENT);
    let expected =
        json!({"name": "db/password", "revision": first, "version": 1, "bytes": CONTENT.len(), "data": data});
    assert_eq!(run_json(&group, "value get db/password").await, expected);

    let second = put(&group, &format!("db/password --if-revision {first}"), b"second").await;
    for (line, input, exit, words) in [
        ("put db/password --if-absent", &b"x"[..], Exit::ConditionFailed, &*format!("revision {second}")),
        (&format!("put db/password --if-revision {first}"), b"x", Exit::ConditionFailed, "does not hold"),
        (&format!("delete db/password --if-revision {first}"), b"", Exit::ConditionFailed, "does not hold"),
        ("put db/password", b"", Exit::Usage, "--allow-empty"),
        ("put db/password", &vec![7; 65_537], Exit::Usage, "65536 bytes"),
        (&format!("put {}", "n".repeat(257)), b"x", Exit::Usage, "257 bytes"),
        ("put db/password content", b"", Exit::Usage, "unexpected argument"),
        (
            "txn",
            br#"{"if": [{"name": "db/password", "exists": false}]}"#,
            Exit::ConditionFailed,
            "db/password",
        ),
        ("txn", br#"{"delete": ["db/password"]"#, Exit::Usage, "ends too early"),
        ("import", b"", Exit::Usage, "standard input: it is empty"),
        ("export ", b"", Exit::Usage, "--all"),
        ("delete --prefix ", b"", Exit::Usage, "--all"),
        ("watch --name ", b"", Exit::Usage, "must not be empty"),
        ("get none", b"", Exit::NotFound, "no value 'none'"),
        ("delete none", b"", Exit::NotFound, "no value 'none'"),
        ("watch --after 99999999", b"", Exit::RevisionUnavailable, "keyraft value list"),
        ("watch --after soon", b"", Exit::Usage, "neither a revision nor a position"),
    ] {
        let output = pipe(&group, line, input, exit).await;
        assert!(
            output.stdout.is_empty() && String::from_utf8_lossy(&output.stderr).contains(words),
            "{output:?}"
        );
    }
    assert_eq!(get(&group, "db/password").await, b"second");

    application(&group).await.put("db/\x1b[2J\nforged", "x").await.expect("puts");
    put(&group, "db/\x1b[2J\nforged --allow-empty", b"").await;
    assert!(run(&group, 0, "value export db/", Exit::Done).await.contains("an import cannot create them"));
    put(&group, "large", &vec![7; 65_536]).await;
    let listed = run(&group, 0, "value list db/", Exit::Done).await;
    assert!(listed.contains("db/\\u001b[2J\\nforged") && !listed.contains("large"), "{listed}");
    assert_eq!(run_json(&group, "value list").await["values"][0]["name"], "db/\x1b[2J\nforged");
    assert_eq!(run_json(&group, "key list --label large").await["objects"][0]["class"], "data");
    run_json(&group, &format!("value delete db/password --if-revision {second}")).await;
    run(&group, 0, "value get db/password", Exit::NotFound).await;
}

#[tokio::test]
async fn watch_outlasts_its_member_and_ends_with_a_signal_or_its_reader() {
    let mut group = Group::form(&[Embedded; 3]).await;
    application(&group).await.put("db/\x1b[2J", "x").await.expect("puts");
    let mut child = spawn(&group, "watch db/ --timeout 2s");
    let mut notes = BufReader::new(child.stderr.take().expect("is piped")).lines();
    let mut lines = BufReader::new(child.stdout.take().expect("is piped")).lines();
    assert!(notes.next_line().await.unwrap().is_some_and(|note| note.contains("watching after revision")));
    put(&group, "other", b"x").await;
    let first = put(&group, "db/\x1b[2J", CONTENT).await;
    assert_eq!(next(&mut lines).await, format!("{first} put db/\\u001b[2J"));

    group.kill(0);
    let deleted = group.json(1, &["value", "delete", "db/\x1b[2J"]).await["revision"].clone();
    assert!(notes.next_line().await.unwrap().is_some_and(|note| note.contains("the watch continues")));
    group.start(0).await;
    assert_eq!(next(&mut lines).await, format!("{deleted} delete db/\\u001b[2J"));
    kill_process(Pid::from_raw(child.id().unwrap() as i32).unwrap(), Signal::TERM).expect("runs");
    finish(child, Exit::Done).await;

    let (child, mut lines) = watch(&group, &format!("db/ --after {first} --json"));
    let change: Value = serde_json::from_str(&next(&mut lines).await).expect("is JSON");
    assert_eq!((&change["change"], &change["revision"]), (&json!("delete"), &deleted));
    drop(lines);
    finish(child, Exit::Done).await;
}

#[tokio::test]
async fn watch_marks_the_end_of_a_transaction_and_selects_one_name() {
    let group = Group::form(&[Embedded]).await;
    let start = put(&group, "other", b"x").await;
    let both = br#"{"put": [{"name": "db", "text": "1"}, {"name": "db2", "text": "2"}]}"#;
    pipe(&group, "txn", both, Exit::Done).await;
    let last = put(&group, "db", b"3").await;
    let together = run_json(&group, "value get db2").await["revision"].clone();
    let (_child, mut lines) = watch(&group, &format!("db --after {start} --json"));
    for ends in [false, true] {
        let change: Value = serde_json::from_str(&next(&mut lines).await).expect("is JSON");
        assert_eq!((&change["revision"], &change["ends_revision"]), (&together, &json!(ends)));
    }
    let (_child, mut lines) = watch(&group, &format!("--name db --after {start}"));
    assert_eq!(next(&mut lines).await, format!("{together} put db"));
    assert_eq!(next(&mut lines).await, format!("{last} put db"));
}

#[tokio::test]
async fn deletion_and_purge_spare_what_was_written_after_their_question() {
    let script = r#"
        for name in db/a db/b; do printf x | $K value put $name; done
        answer() {
            rm -f shown; (for _ in $(seq 1200); do grep -qs 'y/N' shown && break; sleep 0.05; done
                printf y | $K value put $2 >&2; echo $1) | script -qfec "$K value ${3:-delete --prefix db/}" shown
        }
        code=0; answer n other || code=$?; test $code = 4
        code=0; answer y db/b || code=$?; test $code = 13; $K value get db/a
        answer y db/c; test "$($K value list db/ | grep -o '^db/.')" = db/c
        code=0; answer y db/c 'purge db/c' || code=$?; test $code = 13
        eval "$($K value history db/c | sed -n 's/^to get version 1 back: //p')"; $K value get db/c --version 3"#;
    shell(&Group::form(&[Embedded]).await, script).await;
}

#[tokio::test]
async fn module_reads_changes_and_deletes_a_value_that_is_watched() {
    let (group, config) = group_with(&[Embedded]).await;
    let revision = put(&group, "b", b"first").await;
    let (_child, mut lines) = watch(&group, &format!("--after {revision} --with-data"));
    let (mut application, session) = log_in(&config);
    let object = application.request_ok(&format!("find {session} b")).replace(['[', ']'], "");
    assert_eq!(application.request_ok(&format!("value {session} {object}")), "first");
    application.request_ok(&format!("set-value {session} {object} second"));
    assert_eq!(get(&group, "b").await, b"second");
    pipe(&group, &format!("put b --if-revision {revision}"), b"x", Exit::ConditionFailed).await;
    application.request_ok(&format!("set-label {session} {object} c"));
    application.request_ok(&format!("destroy {session} {object}"));

    let mut seen = Vec::new();
    for expected in ["put b c2Vjb25k", "delete b", "put c c2Vjb25k", "delete c"] {
        let line = next(&mut lines).await;
        assert_eq!(line.split_once(' ').map(|(_, change)| change), Some(expected));
        seen.push(line);
    }
    // Both halves of the renaming have the same revision.
    let between = seen[1].split(' ').next().expect("has a position");
    let (_child, mut lines) = watch(&group, &format!("--after {between} --with-data"));
    assert_eq!(next(&mut lines).await, seen[2]);
    let values = keyraft::Group::connect([group.members[0].socket.path()]).expect("has a member").values();
    let mut watch = values.watch("", keyraft::Revision::from(revision)).await.expect("watches");
    for name in ["b", "b", "c", "c"] {
        assert_eq!(watch.recv().await.expect("continues").name, name);
        watch = values.watch("", watch.position()).await.expect("resumes");
    }
}

#[tokio::test]
async fn roles_partitions_and_quotas_apply_to_values() {
    let group = Group::form(&[Embedded]).await;
    add_client(&group).await;
    fs::write(group.path("ca-pin"), PIN)
        .and_then(|()| fs::set_permissions(group.path("ca-pin"), Permissions::from_mode(0o600)))
        .unwrap();
    run_json(
        &group,
        &format!("partition create ca --objects 1 --pin-file {}", group.path("ca-pin").display()),
    )
    .await;
    let (web, ca) = (connect(&group, "web", "default"), connect(&group, "web", "ca"));
    let mut watch = web.watch_from_now("").await.expect("watches");
    put(&group, "root --partition ca", CONTENT).await;
    web.put("own", "by an officer").await.expect("puts");
    assert_eq!(watch.recv().await.expect("continues").name, "own");
    assert_eq!(web.names("").await.expect("lists"), ["own"]);
    assert_eq!(web.get("root").await.expect("reads"), None);
    run(&group, 0, "value get own --partition ca", Exit::NotFound).await;
    assert!(matches!(ca.get("root").await, Err(Error::Refused(_))));

    run_json(&group, "client grant web --partition ca --role user").await;
    assert_eq!(ca.get("root").await.expect("reads").expect("exists").data(), CONTENT);
    assert!(matches!(ca.put("root", "x").await, Err(Error::Refused(_))));
    assert!(matches!(ca.delete("root").await, Err(Error::Refused(_))));
    let full = pipe(&group, "put second --partition ca", b"x", Exit::Refused).await;
    assert!(String::from_utf8_lossy(&full.stderr).contains("quota"), "{full:?}");
    run_json(&group, "client quota set web --objects 1").await;
    let full = web.put("second", "x").await;
    assert!(matches!(&full, Err(Error::Refused(why)) if why.contains("quota")), "{full:?}");
    web.put("own", "needs no further object").await.expect("puts");

    let mut watch = ca.watch_from_now("").await.expect("watches");
    assert!(timeout(STEP_LIMIT / 600, watch.recv()).await.is_err());
    run_json(&group, "client revoke web --partition ca").await;
    put(&group, "root --partition ca", b"after the revocation").await;
    let ended = watch.recv().await;
    assert!(matches!(ended, Err(Error::Refused(_))), "{ended:?}");
}

#[tokio::test]
async fn audit_log_has_the_name_and_no_file_has_the_content() {
    let group = Group::form(&[Embedded]).await;
    put(&group, "db/password", CONTENT).await;
    let library = keyraft::Group::connect([group.members[0].socket.path()]).expect("has a member");
    assert!(library.keys().await.expect("lists").is_empty());
    get(&group, "db/password").await;
    let object = run_json(&group, "value list").await["values"][0]["object"].as_u64();
    run_json(&group, "value delete db/password").await;
    let records = eventually(async || {
        let text = group.run(0, &["audit", "export"]).await.stdout;
        let records = Vec::from_iter(text.lines().map(|line| Record::parse(line.as_bytes()).expect(line)));
        if records.iter().any(|record| record.action == "read-value") { Ok(records) } else { Err(text) }
    })
    .await;
    for action in ["value put", "read-value", "value delete"] {
        let of_action = || records.iter().filter(|record| record.action == action);
        let done = of_action().find(|record| record.outcome == Outcome::Ok).expect(action);
        assert_eq!(done.objects.first().map(|object| object.0), object, "{done:?}");
        assert!(of_action().any(|record| record.label.as_deref() == Some("db/password")), "{records:#?}");
    }
    let reads = records.iter().filter(|record| record.action == "read-value");
    assert_eq!(reads.count(), 1, "only the get reads the content: {records:#?}");
    let found = SecretPatterns::of(CONTENT).find_in_folder(&group.members[0].dir);
    assert!(found.files > 0 && found.hits.is_empty(), "{:?}", found.hits);
}

#[tokio::test]
async fn locked_group_keeps_values_across_a_ceremony() {
    let mut group = locked::form(&[Embedded]).await;
    let revision = put(&group, "db/password", CONTENT).await;
    locked::ceremony(&mut group, 0, locked::ROTATE).await;
    assert_eq!(get(&group, "db/password").await, CONTENT);
    put(&group, &format!("db/password --if-revision {revision}"), b"second").await;
}

#[tokio::test]
async fn watch_shows_nothing_from_before_the_callers_access() {
    let group = Group::form(&[Embedded]).await;
    set_user_pin(&group).await;
    let before = "partition create other
        operator add moved --out moved --partition other
        client add granted --out granted --partition other
        client add again --out again
        client add always --out always";
    run_lines(&group, before).await;
    let start = put(&group, "other", b"x").await;
    run_json(&group, "client revoke again --partition default").await;
    put(&group, "db/password", b"replaced").await;
    put(&group, "db/password", b"present").await;
    let after = "operator add added --out added
        operator set moved --whole-group
        client add new --out new
        client grant granted --partition default --role user
        client grant again --partition default --role user";
    run_lines(&group, after).await;

    for operator in ["added", "moved"] {
        let line = format!("--operator {operator} value watch db/ --after {start} --with-data --json");
        assert!(!run(&group, 0, &line, Exit::RevisionUnavailable).await.contains("db/password"));
    }
    for client in ["new", "granted", "again"] {
        let values = connect(&group, client, "default");
        let refused = values.watch("db/", keyraft::Revision::from(start)).await;
        assert!(matches!(refused, Err(Error::RevisionTooOld(_))), "{client}: {refused:?}");
        let listed = values.list("db/").await.expect("lists").revision;
        let mut watch = values.watch("db/", listed).await.expect("watches");
        let revision = put(&group, "db/later", b"x").await;
        assert_eq!(u64::from(watch.recv().await.expect("gets it").revision), revision);
    }
    let mut watch = connect(&group, "always", "default")
        .watch("db/", keyraft::Revision::from(start))
        .await
        .expect("watches");
    assert_eq!(watch.recv().await.expect("has had access").name, "db/password");
}
