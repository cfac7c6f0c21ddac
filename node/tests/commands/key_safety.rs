//! Keys in partitions, their protection, deletion and restore, by commands and by the library.

use super::Member;
use keyraft::{ConnectOptions, Error, KeySpec, blocking::Group};
use keyraft_client::failover::{ClientOptions, GroupClient};
use keyraft_client::objects::{NewObject, ObjectClient};
use keyraft_client::{MemberAddress, Sockets, run_blocking};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

#[test]
fn keys_are_moved_protected_deleted_and_restored_only_as_intended() {
    let member = Member::serving("--label test --group-pin-file group-pin");
    member.json("partition create ca --pin-file group-pin --keep-deleted 1d");
    check_ambiguous_names(&member);
    check_move_and_protection(&member);
    check_restore_and_purge(&member);
    check_undestroyable_key(&member);
    check_library(&member);

    // A single member cannot step down, but the load runs.
    member.json("partition set default --keep-deleted 1d");
    member.expect_error("drill --force --duration 2", 4, "no other voter");
    assert_eq!(member.labels(), ["secret root"]);
    assert!(column(&member, "key list --deleted", "object").is_empty());
}

#[test]
fn deletion_of_a_version_says_that_its_ring_may_stop_encrypting() {
    let member = Member::serving("");
    member.json("key-ring create orders");
    member.json("key-ring rotate orders");
    let newest = column(&member, "key list", "object").remove(1);
    let [_, stderr] = texts(&member, &format!("key delete {newest}"));
    assert!(stderr.contains("encrypts nothing until you run 'keyraft key-ring rotate orders'"), "{stderr}");
}

/// One field of all objects in a command's result.
fn column(member: &Member, line: &str, field: &str) -> Vec<Value> {
    member.json(line)["objects"].as_array().expect("has rows").iter().map(|row| row[field].clone()).collect()
}

/// Standard output and standard error of a successful command.
fn texts(member: &Member, line: &str) -> [String; 2] {
    let output = member.run(line, b"");
    assert!(output.status.success(), "{line}: {output:?}");
    [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("is text"))
}

/// The exit code of a command on a pseudo-terminal, and whether it has asked.
pub(super) fn on_terminal(member: &Member, line: &str, typed: &str) -> (Option<i32>, bool) {
    fs::write(member.path("typed"), typed).expect("writes");
    let line = format!("'{}' --socket sock {line}", env!("CARGO_BIN_EXE_keyraft"));
    let mut script = Command::new("script");
    script.current_dir(member.dir.path()).args(["-qec", &line, "/dev/null"]);
    let output = script.stdin(File::open(member.path("typed")).expect("opens")).output().expect("runs");
    (output.status.code(), String::from_utf8_lossy(&output.stdout).contains("[y/N]"))
}

fn check_ambiguous_names(member: &Member) {
    member.json("partition set default --keep-deleted off");
    let id = column(member, "key create aes:256 --label first", "object").remove(0);
    member.json(&format!("key create aes:128 --label {id}"));
    for command in ["delete", "show", "encrypt", "protect", "move --to ca"] {
        member.expect_error(
            &format!("key {command} {id}"),
            2,
            &format!("id:{id} for the first, or label:{id} "),
        );
    }
    assert_eq!(member.json(&format!("key show id:{id}"))["label"], "first");
    member.json(&format!("key create aes:128 --label id:{id}"));
    member.expect_error(
        &format!("key delete id:{id}"),
        2,
        &format!("id:0{id} for the first, or label:id:{id} "),
    );
    let [stdout, stderr] = texts(member, &format!("key delete id:0{id}"));
    assert_eq!(stdout, format!("deleted {id}\n"));
    assert!(stderr.contains("(secret aes:256, label \"first\") is not kept"), "{stderr}");
    member.expect_error(&format!("key delete {id}"), 5, &format!("label:{id}"));

    assert_eq!(on_terminal(member, &format!("key delete label:{id}"), "\n"), (Some(4), true));
    assert_eq!(on_terminal(member, &format!("key delete label:{id}"), "y\n"), (Some(0), true));
    assert_eq!(on_terminal(member, &format!("key delete id:{id} --yes"), ""), (Some(0), false));
    for script in ["--json", "> out"] {
        for line in ["create aes:128 --label", "delete", "purge"] {
            assert_eq!(
                on_terminal(member, &format!("key {line} x --partition ca {script}"), ""),
                (Some(0), false)
            );
        }
    }
    assert_eq!(texts(member, "key list"), ["OBJECT  CLASS  KIND  LABEL  ID\n", ""]);
}

fn check_move_and_protection(member: &Member) {
    let pair = column(member, "key create ec:p256 --label root --protect", "object");
    member.expect_error("key move root --to nowhere", 5, "partition list");
    member.expect_error("key move root --to ca", 4, "key unprotect");
    for line in ["unprotect root", "move root --to ca", "protect root --partition ca"] {
        member.json(&format!("key {line}"));
    }
    member.expect_error("key sign root", 5, "--partition ca");
    member.expect_error(&format!("key delete {}", pair[0]), 5, "--partition ca");
    assert!(texts(member, "key list")[1].contains("--partition ca"));
    assert!(texts(member, "key list --partition ca")[0].contains("PROTECTED"));
    member.json("key csr root --partition ca --subject /CN=root");
    member.json("key create aes:256 --label root");
    member.expect_error("key move root --to ca", 4, "--allow-duplicate");

    member.json("key unprotect root --partition ca");
    member.json(&format!("key protect {} --partition ca", pair[1]));
    assert_eq!(member.json("key show root --partition ca")["protected"], false);
    member.expect_error("key delete root --partition ca", 4, "--force");
    assert!(texts(member, "key delete root --partition ca --force --dry-run")[0].contains("for 1d."));
    assert_eq!(column(member, "key list --partition ca", "label"), ["root", "root"]);
}

fn check_restore_and_purge(member: &Member) {
    member.run_ok("key sign root --partition ca --out root.sig", b"data");
    let first = member.json("key delete root --partition ca --force");
    assert!(first["objects"][0]["kept_until"].is_string(), "{first}");
    member.expect_error("key restore root", 5, "--partition ca");
    member.json("key create ec:p256 --label root --partition ca");
    member.expect_error("key restore root --partition ca", 4, "--allow-duplicate");
    let second = member.json("key delete root --partition ca");
    member.expect_error("key restore root --partition ca", 2, "4 objects");
    member.expect_error("key purge root --partition ca", 2, "4 objects");
    let restore = |other: &Value| format!("key restore {} {other} --partition ca", first["deleted"][0]);
    member.expect_error(&restore(&second["deleted"][1]), 4, "same label");
    member.json(&restore(&first["deleted"][1]));
    member.run_ok("key verify root --partition ca --signature root.sig", b"data");

    assert_eq!(on_terminal(member, "key purge --all --partition ca", "no\n"), (Some(4), true));
    assert_eq!(json!(column(member, "key list --deleted --partition ca", "object")), second["deleted"]);
    assert_eq!(member.json("key purge root --partition ca")["purged"], second["deleted"]);
    member.expect_error("key restore root --partition ca", 5, "key list --deleted");
}

fn check_undestroyable_key(member: &Member) {
    let socket = Sockets::new(vec![MemberAddress::Socket(member.path("sock"))], |_| {});
    let objects =
        ObjectClient::new(GroupClient::new(socket, ClientOptions::new(1, Duration::from_secs(20))), 1);
    let template = [(A::LABEL, V::Bytes(b"kept".to_vec())), (A::DESTROYABLE, V::Bool(false))].into();
    let pair = NewObject::Generated("ec:p256".parse().expect("is a type"));
    run_blocking(objects.create(&pair, &template)).expect("creates");
    member.expect_error("key delete kept", 4, "--force");
    assert_eq!(column(member, "key delete kept --force", "label"), ["kept", "kept"]);
}

/// Both partitions have a key `root` and the same PIN, so a change of the partition would not fail by itself.
fn check_library(member: &Member) {
    let connect = |options| Group::connect_with(options).expect("is valid");
    let is_in_ca = |group: &Group| group.find("root").map(|key| key.public_key().is_some());
    member.json("client add signer --out signer --partition ca --role officer");
    let options =
        ConnectOptions::from_file(member.path("signer/client.toml")).expect("reads").pin("9012-group");
    let (running, default) = (connect(options.clone()), connect(options.clone().partition("default")));
    assert!(is_in_ca(&running).expect("finds"));
    assert!(matches!(is_in_ca(&default), Err(Error::Refused(_))));
    assert!(matches!(running.generate(KeySpec::aes(256).protected()), Err(Error::Refused(_))));
    member.json("client grant signer --partition default --role user");
    assert!(is_in_ca(&connect(options)).expect("finds") && !is_in_ca(&default).expect("finds"));
    member.json("client revoke signer --partition ca");
    assert!(matches!(is_in_ca(&running), Err(Error::Refused(_))));

    let operator = connect(ConnectOptions::new().member(member.path("sock")).partition("ca"));
    operator.find_or_generate("shared", KeySpec::aes(256).protected()).expect("generates");
    assert_eq!(column(member, "key list --label shared --partition ca", "protected"), [true]);
}
