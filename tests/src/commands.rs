//! An operator's commands that change a group.

use crate::TokenKind::Embedded;
use crate::clients::{PIN, module};
use crate::group::{program, write_private};
use crate::replication::replication;
use crate::{Group, eventually};
use keyraft_node::exit::Exit;

/// Runs a command whose arguments are separated by spaces, checks its exit code, and returns its output.
pub async fn run(group: &Group, at: usize, line: &str, exit: Exit) -> String {
    let output = group.run(at, &line.split(' ').collect::<Vec<_>>()).await;
    assert_eq!(output.code, i32::from(exit.code()), "{line}: {}", output.text());
    output.text()
}

/// Runs each line behind a prefix at the first member. All must end with this exit code.
pub async fn run_all(group: &Group, prefix: &str, lines: &str, exit: Exit) {
    for line in lines.lines() {
        run(group, 0, &format!("{prefix}{}", line.trim()), exit).await;
    }
}

/// Runs each line at the first member. All must succeed.
pub async fn run_lines(group: &Group, lines: &str) {
    run_all(group, "", lines, Exit::Done).await;
}

/// Runs each line at the first member. All must end with this exit code, and print this text.
pub async fn expect(group: &Group, lines: &str, exit: Exit, part: &str) {
    for line in lines.lines() {
        let text = run(group, 0, line.trim(), exit).await;
        assert!(text.contains(part), "{line}: {text}");
    }
}

/// Waits until the group makes this member the primary by itself.
pub async fn wait_until_selected(group: &Group, index: usize) {
    let id = group.members[index].id;
    eventually(async || match group.status(0).await.primary {
        primary if primary == Some(id) => Ok(()),
        primary => Err(format!("{primary:?} is the primary instead of {id}")),
    })
    .await;
}

/// Transfers the leadership with a single command.
pub async fn make_primary(group: &Group, index: usize) {
    group.json(index, &["step-down", "--to", &group.members[index].id.to_string()]).await;
    assert_eq!(group.primary(index).await, index);
}

/// Removes a member other than the first.
pub async fn remove_member(group: &Group, member: &str) {
    remove_member_at(group, 0, member).await;
}

/// Removes a member through another one, and returns the output. A primary has to step down first. The machine of
/// one that does not answer is stated to be off.
pub async fn remove_member_at(group: &Group, at: usize, member: &str) -> String {
    let mut output = group.run(at, &["member", "remove", member]).await;
    if output.stderr.contains("is the primary: transfer leadership") {
        group.json(at, &["step-down", "--to", &group.status(at).await.answered_by.to_string()]).await;
        output = group.run(at, &["member", "remove", member]).await;
    }
    if output.code == 17 {
        let stated = group.run(at, &["member", "remove", member, "--machine", "off"]).await;
        assert_eq!(stated.code, 0, "{}", stated.text());
    } else {
        assert_eq!(output.code, 0, "{}", output.text());
    }
    output.text()
}

/// A group of `count` members, and the directory of one more.
pub async fn form_with_spare(count: usize) -> Group {
    let mut group = Group::prepare(&vec![Embedded; count + 1]);
    let spare = group.members.pop().expect("is prepared");
    group.start_prepared(replication(), false).await;
    group.members.push(spare);
    group
}

/// Runs a command line at the first member. It must succeed. Returns its JSON output.
pub async fn run_json(group: &Group, line: &str) -> serde_json::Value {
    group.json(0, &line.split(' ').collect::<Vec<_>>()).await
}

/// Runs a script in which `$K` is the command, and the module uses the first member.
pub async fn shell(group: &Group, script: &str) {
    let socket = group.members[0].socket.path();
    write_private(&group.path("client.toml"), &format!("[[group]]\nsockets = [{socket:?}]\n"));
    let mut command = tokio::process::Command::new("sh");
    command
        .args(["-exc", script])
        .current_dir(group.path(""))
        .env("K", program())
        .env("KEYRAFT_SOCKET", socket);
    command
        .env("PIN", PIN)
        .env("PKCS11_MODULE_PATH", module())
        .env("KEYRAFT_CONFIG", group.path("client.toml"));
    let output = command.output().await.expect("runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}
