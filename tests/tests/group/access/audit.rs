//! The audit log: what it records, changes to its files, crashes, and a full disk.

use data_encoding::HEXLOWER;
use keyraft_core::domain::{Curve, KeyAlgorithm, ObjectId, PartitionId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_engine::audit::{self, Outcome, Record};
use keyraft_node::exit::Exit;
use keyraft_protocol::{ClientRequest, FailureKind, Role, SlotCall, SlotRequest};
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::PIN;
use keyraft_tests::commands::run_json;
use keyraft_tests::disk::{self, TestDisk};
use keyraft_tests::group::write_private;
use keyraft_tests::keys::{create, create_at, create_with_any_label, delete, list, objects, sign_once};
use keyraft_tests::logs::{wait_audit_confirmed, wait_logged};
use keyraft_tests::signers::Signers;
use keyraft_tests::slot_calls::login;
use keyraft_tests::{Group, STEP_LIMIT, eventually, root, test_application};
use sha2::{Digest, Sha256};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

#[path = "../../../../storage/tests/store/power.rs"]
pub(super) mod power;

const P256: KeyAlgorithm = KeyAlgorithm::Ec(Curve::P256);
/// A label that tries to add a field and a line to an export.
const LABEL: &str = "web\\ suser=root\nx";

pub(super) fn directory(group: &Group, index: usize) -> PathBuf {
    audit::directory(&group.members[index].data())
}

async fn export(group: &Group, index: usize, arguments: &[&str]) -> String {
    let output = group.run(index, &[&["audit", "export"], arguments].concat()).await;
    assert_eq!(output.code, 0, "{}", output.stderr);
    output.stdout
}

pub(super) async fn records(group: &Group, index: usize) -> Vec<Record> {
    export(group, index, &[]).await.lines().map(|line| Record::parse(line.as_bytes()).expect(line)).collect()
}

fn find<'a>(records: &'a [Record], action: &str, outcome: Outcome) -> &'a Record {
    let found = records.iter().find(|record| record.action == action && record.outcome == outcome);
    found.unwrap_or_else(|| panic!("no '{action}' with {outcome:?} in {records:#?}"))
}

/// Waits until a member has recorded this action in the partition `ca`.
pub async fn wait_for_record_in_ca(group: &Group, action: &str) {
    eventually(async || {
        let mut all = Vec::new();
        for member in 0..group.members.len() {
            all.extend(records(group, member).await);
        }
        all.retain(|record| record.action == action);
        let is_found = all.iter().any(|record| record.partition.as_deref() == Some("ca"));
        if is_found { Ok(()) } else { Err(format!("no '{action}' in ca: {all:?}")) }
    })
    .await;
}

/// Waits until the first member has written such a record, and returns their number.
pub async fn wait_for_record(group: &Group, who: &str, action: &str, outcome: Outcome) -> usize {
    eventually(async || {
        let all = records(group, 0).await;
        let matches =
            |record: &&Record| record.who == who && record.action == action && record.outcome == outcome;
        let count = all.iter().filter(matches).count();
        (count > 0).then_some(count).ok_or(format!("no '{action}' of {who} in {all:#?}"))
    })
    .await
}

/// Sets an option, and waits until this member has applied it.
async fn set_option(group: &Group, index: usize, name: &str, value: &str) {
    group.json(index, &["option", "set", name, value]).await;
    list(&group.members[index].socket).await;
}

async fn set_pin(group: &Group, index: usize) {
    write_private(&group.path("user-pin"), PIN);
    group.json(index, &["pin", "set", "--role", "user", "--pin-file", "user-pin"]).await;
}

#[tokio::test]
async fn requests_are_recorded_and_changes_to_the_files_are_found() {
    let mut group = Group::form(&[Embedded; 3]).await;
    logins_changes_and_uses_are_recorded(&group).await;
    idle_group_writes_nothing(&group).await;
    cut_reordered_and_edited_files_are_found(&mut group).await;
}

#[tokio::test]
async fn series_of_changes_is_sent_to_the_primary() -> Result<(), keyraft::Error> {
    let group = Group::form(&[Embedded; 3]).await;
    set_pin(&group, 0).await;
    run_json(&group, "client add web --out web").await;
    group.wait_applied().await;
    let options = keyraft::ConnectOptions::from_file(group.path("web/client.toml"))?;
    let application = keyraft::Group::connect_with(options.pin(PIN))?;
    // On a busy machine, the primary can miss its turn.
    for series in 0..8 {
        for _ in 0..100 {
            application.generate(keyraft::KeySpec::ec_p256().label(series.to_string())).await?;
        }
        let mut all = [records(&group, 0).await, records(&group, 1).await, records(&group, 2).await].concat();
        all.retain(|record| record.who == "client:web" && record.label == Some(series.to_string()));
        if all.iter().filter(|record| record.outcome == Outcome::Ok && record.executed_by.is_none()).count()
            == 100
        {
            return Ok(());
        }
    }
    panic!("each series had a forwarded change");
}

#[tokio::test]
async fn records_name_their_partition_and_refused_calls_are_recorded_once() {
    let group = Group::form(&[Embedded]).await;
    let (socket, who) = (&group.members[0].socket, format!("uid:{}", rustix::process::geteuid().as_raw()));
    let key = create_at(socket, "root", P256).await.expect("creates");
    write_private(&group.path("ca-pin"), PIN);
    run_json(&group, "partition create ca --pin-file ca-pin --so-pin-file ca-pin").await;
    let set = run_json(&group, "pin set --partition ca --role user --pin-file ca-pin --keep-old 1h").await;
    assert!(set["old_pin_until"].is_string(), "{set}");
    run_json(&group, "key move root --to ca").await;
    for number in 1..=5 {
        let call = SlotCall {
            slot: PartitionId(number).into(),
            ..SlotCall::new(SlotRequest::Read(key.token_object()))
        };
        socket.call(ClientRequest::Slot(Box::new(call)), STEP_LIMIT).await.expect_err("has no grant");
    }
    run_json(&group, &format!("client grant {who} --partition ca --role user")).await;
    assert_eq!(wait_for_record(&group, &who, "access", Outcome::Refused).await, 1);

    let all = records(&group, 0).await;
    assert_eq!(find(&all, "access", Outcome::Refused).partition.as_deref(), Some("ca"));
    for action in ["partition create", "pin set", "client grant"] {
        assert!(
            all.iter().any(|record| record.action == action && record.partition.as_deref() == Some("ca"))
        );
    }
    assert_eq!(find(&all, "client grant", Outcome::Ok).detail, Some(format!("{who} as user")));
    let moved = find(&all, "key move", Outcome::Ok);
    assert_eq!(
        [&moved.partition, &moved.label, &moved.detail].map(Option::as_deref),
        [None, Some("root"), Some("to ca")]
    );
    assert!(moved.objects.contains(&key.token_object()));
    assert!(export(&group, 0, &["--format", "syslog"]).await.contains("cs6Label=partition cs6=ca"));
    run_json(&group, "audit verify").await;
    assert!(run_json(&group, "explain").await.to_string().contains("read in ca"));
}

async fn logins_changes_and_uses_are_recorded(group: &Group) {
    let (socket, other) = (&group.members[1].socket, group.members[2].id);
    set_pin(group, 1).await;
    login(socket, Role::User, PIN, 1).await.expect("logs in");
    login(socket, Role::User, "a-wrong-pin", 2).await.expect_err("is refused");
    group.json(1, &["client", "add", "web", "--out", "web"]).await;
    let key = create_with_any_label(&objects(socket, STEP_LIMIT), LABEL, P256).await;
    sign_once(socket, &key, None, STEP_LIMIT).await.expect("signs");
    set_option(group, 1, "audit_uses", "true").await;
    eventually(async || {
        sign_once(socket, &key, Some(other), STEP_LIMIT).await.map_err(|kind| format!("{kind:?}"))
    })
    .await;
    delete(&objects(socket, STEP_LIMIT), &key).await.expect("deletes");

    let all = records(group, 1).await;
    let who = format!("uid:{}", rustix::process::geteuid().as_raw());
    for action in ["pin set", "login", "client add", "generate", "option set", "destroy"] {
        assert!(find(&all, action, Outcome::Requested).seq < find(&all, action, Outcome::Ok).seq);
        assert_eq!(find(&all, action, Outcome::Ok).who, who);
    }
    assert!(
        find(&all, "login", Outcome::Refused)
            .error
            .as_ref()
            .expect("has one")
            .starts_with("CKR_PIN_INCORRECT")
    );
    assert!(find(&all, "generate", Outcome::Ok).objects.contains(&key.token_object()));
    assert_eq!(find(&all, "destroy", Outcome::Ok).label.as_deref(), Some(LABEL));
    let sign = find(&all, "sign", Outcome::Ok);
    assert!(sign.seq > find(&all, "option set", Outcome::Ok).seq, "a use was recorded without the option");
    assert_eq!(
        (&sign.objects[..], sign.mechanism.as_deref()),
        (&[key.token_object()][..], Some("CKM_ECDSA"))
    );
    assert_eq!(
        (&sign.member, &sign.executed_by),
        (&group.members[1].id.to_string(), &Some(other.to_string()))
    );
    assert_eq!(find(&records(group, 0).await, "member join", Outcome::Ok).who, "member:m2");

    let cef = export(group, 1, &["--format", "cef"]).await;
    assert!(cef.lines().all(|line| line.starts_with("CEF:0|keyraft|")), "{cef}");
    assert!(!cef.contains(PIN) && !cef.contains("a-wrong-pin"));
    let syslog = export(group, 1, &["--format", "syslog", "--after", &(sign.seq - 1).to_string()]).await;
    let line = syslog.lines().next().expect("a line");
    for part in
        ["<110>1 20", "Z m2 keyraft - audit - CEF:0|", "|sign|sign|3|", " cs2=web\\\\ suser\\=root\\\\nx "]
    {
        assert!(line.contains(part), "no '{part}' in {line}");
    }
}

async fn idle_group_writes_nothing(group: &Group) {
    // The primary writes its records of forwarded changes only after a delay, and after it has answered.
    tokio::time::sleep(limits::AUDIT_BATCH_DELAY * 5).await;
    let mut paths = Vec::new();
    for index in 0..group.members.len() {
        wait_audit_confirmed(group, index, group.members.len() - 1).await;
        paths.extend(
            audit::list_files(&directory(group, index)).expect("lists").into_iter().map(|file| file.path),
        );
        paths.push(group.members[index].data().join("audit-heads"));
    }
    let times = || -> Vec<_> {
        paths
            .iter()
            .map(|path| fs::metadata(path).and_then(|file| file.modified()).expect("exists"))
            .collect()
    };
    let before = times();
    group.json(0, &["status"]).await;
    tokio::time::sleep(limits::AUDIT_HEAD_INTERVAL * 2).await;
    assert_eq!(times(), before);
}

async fn cut_reordered_and_edited_files_are_found(group: &mut Group) {
    // The heads have to survive the processes of their holders.
    (0..3).for_each(|index| group.kill(index));
    group.start(0).await;
    group.start(2).await;
    list(&group.members[0].socket).await;
    let path = audit::list_files(&directory(group, 1)).expect("lists").remove(0).path;
    let original = fs::read_to_string(&path).expect("reads");
    let lines: Vec<&str> = original.split_inclusive('\n').collect();
    let edited = original.replace("\"refused\"", "\"ok\"");
    let verify = ["--socket", "a/sock", "audit", "verify"];
    group.json(1, &verify).await;
    for (text, problem) in [
        (lines[1..].concat(), "the beginning was cut"),
        (lines[..lines.len() - 1].concat(), "the end was cut"),
        (String::new(), "the end was cut"),
        ([&lines[..2], &lines[3..]].concat().concat(), "record 4 follows record 2"),
        ([&[lines[0], lines[2], lines[1]], &lines[3..]].concat().concat(), "record 2 follows record 3"),
        (edited.clone(), "one of them was edited"),
        (with_new_hashes(&edited), "holds another hash"),
    ] {
        fs::write(&path, text).expect("writes");
        let output = group.run(1, &verify).await;
        assert_eq!(output.code, i32::from(Exit::CheckFailed.code()), "{problem}: {}", output.text());
        assert!(output.stdout.contains(problem), "{problem}: {}", output.text());
    }
    group.json(1, &["audit", "verify", "--offline"]).await;

    // The member continues the forged chain. Its new heads must not replace the evidence.
    group.start(1).await;
    wait_logged([&group.members[1]], &[Event::AuditLogChanged.code()]).await;
    eventually(async || {
        let output = group.run(1, &["audit", "verify"]).await;
        assert_ne!(output.code, 0, "{}", output.text());
        if output.stdout.matches("and then continued").count() == 2 { Ok(()) } else { Err(output.text()) }
    })
    .await;
    wait_audit_confirmed(group, 0, group.members.len() - 1).await;
}

fn with_new_hashes(text: &str) -> String {
    let mut prev = "0".repeat(64);
    let chain = |line: &str| {
        let line = line.replace(&Record::parse(line.as_bytes()).expect(line).prev, &prev);
        prev = HEXLOWER.encode(&Sha256::digest(&line));
        line
    };
    text.split_inclusive('\n').map(chain).collect()
}

#[tokio::test]
async fn crashes_power_failures_and_rotation_raise_no_alarm() {
    let Some(drive) = power::Drive::new(128) else { return };
    let mut group = Group::prepare(&[Embedded; 2]);
    fs::create_dir(group.members[1].data()).expect("creates");
    std::os::unix::fs::symlink(drive.path(), directory(&group, 1)).expect("links");
    group.create_group().await;
    set_pin(&group, 1).await;
    set_option(&group, 1, "audit_uses", "true").await;
    let config = group.path("client.toml");
    write_private(&config, &format!("[[group]]\nsockets = [{:?}]\n", group.members[1].dir.join("sock")));
    for loses_power in [false, true] {
        let mut signers = Signers::start(Command::new(test_application::program()), &config, 2);
        signers.wait_for_signatures().await;
        let key = create_at(&group.members[1].socket, "answered", P256).await.expect("creates");
        if loses_power {
            drive.cut();
        }
        group.kill(1);
        drop(signers);
        if loses_power {
            drive.restore();
        }
        let all = records(&group, 1).await;
        assert!(
            all.iter().any(|record| record.objects.contains(&key.token_object())),
            "an answered change is missing"
        );
        assert_eq!(find(&all, "sign", Outcome::Ok).label.as_deref(), Some("signs"));
        group.start(1).await;
        group.wait_in_sync().await;
        wait_audit_confirmed(&group, 1, group.members.len() - 1).await;
    }

    oldest_file_is_deleted(&group).await;
    group.json(1, &["smk", "rotate"]).await;
    // It is refused, because the group has no recovery key.
    group.run(1, &["backup", "create", "backup"]).await;
    group.stop(1).await;
    group.start(1).await;
    group.wait_in_sync().await;
    wait_audit_confirmed(&group, 1, group.members.len() - 1).await;
    let mut all = [records(&group, 0).await, records(&group, 1).await].concat();
    all.retain(|record| record.action != "sign");
    for action in ["member stop", "smk rotate", "smk install"] {
        find(&all, action, Outcome::Ok);
    }
    find(&all, "backup create", Outcome::Refused);
    assert!(!group.members[1].log().contains(Event::AuditLogChanged.code()));
}

#[tokio::test]
async fn member_that_is_down_delays_no_deletion_and_raises_no_alarm() {
    let mut group = Group::form(&[Embedded; 3]).await;
    wait_audit_confirmed(&group, 1, 2).await;
    group.stop(2).await;
    set_option(&group, 1, "audit_uses", "true").await;
    oldest_file_is_deleted(&group).await;
    group.stop(1).await;
    group.start(2).await;
    group.start(1).await;
    group.wait_in_sync().await;
    wait_audit_confirmed(&group, 1, 2).await;
    assert!(!group.members[1].log().contains(Event::AuditLogChanged.code()));
}

async fn oldest_file_is_deleted(group: &Group) {
    set_option(group, 1, "audit_keep_mib", "1").await;
    let socket = &group.members[1].socket;
    // JSON needs two bytes for each of these characters, so fewer records fill the files.
    let key = create_at(socket, &"\"".repeat(200), P256).await.expect("creates");
    eventually(async || {
        for _ in 0..50 {
            sign_once(socket, &key, None, STEP_LIMIT).await.map_err(|kind| format!("{kind:?}"))?;
        }
        let files = audit::list_files(&directory(group, 1)).expect("lists");
        if files[0].first > 1 { Ok(()) } else { Err(format!("no file was deleted: {files:?}")) }
    })
    .await;
}

#[tokio::test]
async fn full_disk_does_what_the_option_says() {
    if !root("mounting a small file system") {
        return;
    }
    let mut group = Group::prepare(&[Embedded; 2]);
    fs::create_dir_all(directory(&group, 1)).expect("creates");
    let disk = TestDisk::mount(&directory(&group, 1), 40);
    group.create_group().await;
    let (socket, healthy) = (&group.members[1].socket, &group.members[0].socket);
    let key = create_at(socket, "before", P256).await.expect("creates");
    let readable = group.json(1, &["key", "create", "aes:128", "--extractable", "--no-sensitive"]).await;
    let readable = ObjectId(readable["objects"][0]["object"].as_u64().expect("is a number"));
    run_json(&group, "key protect before").await;
    set_option(&group, 1, "audit_full", "stop").await;

    let filler = disk.fill();
    create(&objects(socket, limits::ATTEMPT), "refused", P256).await.expect_err("is refused");
    wait_logged([&group.members[1]], &[Event::AuditNotWritten.code()]).await;
    assert_eq!(sign_once(socket, &key, None, STEP_LIMIT).await, Err(FailureKind::NotInSync));
    let health =
        keyraft_node::member_client::request(socket, STEP_LIMIT, keyraft_protocol::typed::health_reports())
            .await;
    assert!(health.expect("answers")[1].report.as_ref().is_some_and(|report| report.refuses.is_some()));
    let read = objects(socket, limits::ATTEMPT).read(readable).await;
    assert!(
        read.is_err_and(|failure| failure.message.contains("audit log")),
        "a value has left without a record"
    );
    assert_eq!(list(healthy).await.len(), key.rows.len() + 1);
    sign_once(healthy, &key, None, STEP_LIMIT).await.expect("the other member serves");

    set_option(&group, 1, "audit_full", "continue").await;
    let created = create_at(socket, "meanwhile", P256).await.expect("creates");
    sign_once(socket, &key, None, STEP_LIMIT).await.expect("signs");
    for command in ["status", "check"] {
        let text = group.run(1, &[command]).await.text();
        assert!(text.contains("cannot be written") && text.contains("may lose records"), "{text}");
    }

    fs::remove_file(filler).expect("removes");
    wait_logged([&group.members[1]], &[Event::AuditResumed.code()]).await;
    set_option(&group, 1, "audit_full", "stop").await;
    let all = records(&group, 1).await;
    find(&all, "generate", Outcome::Failed);
    find(&all, "sign", Outcome::Ok);
    assert!(all.iter().any(|record| record.objects.contains(&created.token_object())));
    wait_audit_confirmed(&group, 1, group.members.len() - 1).await;
}
