//! Locked groups and their ceremonies, by an operator's commands. All files are in the group's directory.

use crate::backups::new_key;
use crate::clients::set_user_pin;
use crate::group::{CommandOutput, Member, write_private};
use crate::test_application::log_in;
use crate::{Group, TokenKind, eventually};
use keyraft_core::domain::Replication;
use serde_json::Value;

/// The file of the public recovery key.
pub const PUBLIC_KEY: &str = "recovery.pem";
/// The file of the private recovery key.
pub const PRIVATE_KEY: &str = "recovery.key";
/// The arguments with which `init`, `join` and `recover` create the token.
pub const CREATE_TOKEN: [&str; 3] = ["--create-token", "--token-so-pin-file", "so-pin"];
/// Begins the ceremony for the members that lack a locked SMK.
pub const DELIVER: &[&str] = &["ceremony", "request"];
/// Begins the ceremony that replaces the locked SMK.
pub const ROTATE: &[&str] = &["ceremony", "request", "--rotate"];
/// Begins the ceremony that locks an ordinary group with a recovery key.
pub const LOCK: &[&str] = &["lock"];

/// Writes [`PUBLIC_KEY`] and [`PRIVATE_KEY`], unless they exist.
pub fn write_recovery_key(group: &Group) {
    if !group.path(PRIVATE_KEY).exists() {
        new_key(group, "recovery");
    }
}

/// Creates and starts a locked group, and waits until every member is in sync. Embedded tokens are accepted.
pub async fn form(kinds: &[TokenKind]) -> Group {
    let mut group = Group::prepare(kinds);
    create_group(&mut group, kinds.len()).await;
    group
}

/// The same with the first `count` members of a prepared group.
pub async fn create_group(group: &mut Group, count: usize) {
    write_recovery_key(group);
    let init =
        ["init", "--label", group.label, "--replication", "smk", "--locked", "--recovery-key", PUBLIC_KEY];
    group.json(0, &[&init[..], &CREATE_TOKEN, &accept_embedded(group, [0])].concat()).await;
    group.start(0).await;
    wait_settled(group).await;
    for index in 1..count {
        join(group, index).await;
    }
    if count > 1 {
        ceremony(group, 0, DELIVER).await;
    }
}

/// Creates and starts an ordinary group that [`lock`] can lock.
pub async fn form_ordinary(kinds: &[TokenKind]) -> Group {
    let mut group = Group::prepare(kinds);
    group.start_prepared(Replication::Smk, true).await;
    group
}

/// Locks an ordinary group. Embedded tokens are accepted.
pub async fn lock(group: &mut Group) {
    let request = request(group, 0, &[LOCK, &accept_embedded(group, running(group))].concat()).await;
    request.finish(group, 0).await;
}

/// Lets a member join and start. It then waits for a ceremony.
pub async fn join(group: &mut Group, index: usize) {
    if group.members[index].kind == TokenKind::Embedded {
        group.json(0, &["token", "accept", &group.members[index].name]).await;
    }
    group.join(index, 0, &CREATE_TOKEN).await.assert_success();
    start_waiting(group, index).await;
}

/// Starts a member whose token lacks the locked SMK, and waits until all running members know that.
pub async fn start_waiting(group: &mut Group, index: usize) {
    group.start(index).await;
    group.members[index].id = group.status(index).await.answered_by;
    let member = &group.members[index];
    let names = [Value::from(member.id.0), member.id.to_string().into(), member.name.as_str().into()];
    let is_listed = |waiting: &Vec<Value>| names.iter().any(|name| waiting.contains(name));
    for at in running(group) {
        wait_status(group, at, |lock| lock["waiting"].as_array().is_some_and(is_listed)).await;
    }
}

/// Lets a member join, and gives it the locked SMK.
pub async fn admit(group: &mut Group, index: usize) {
    join(group, index).await;
    ceremony(group, 0, DELIVER).await;
}

/// Runs a whole ceremony, and waits until the group has settled.
pub async fn ceremony(group: &mut Group, at: usize, begin: &[&str]) {
    request(group, at, begin).await.finish(group, at).await;
}

/// Begins a ceremony.
pub async fn request(group: &Group, at: usize, begin: &[&str]) -> Request {
    try_request(group, at, begin).await.unwrap_or_else(|output| panic!("{begin:?}: {}", output.text()))
}

/// The same, if the command may fail.
pub async fn try_request(group: &Group, at: usize, begin: &[&str]) -> Result<Request, CommandOutput> {
    let file = unused_file(group, "request");
    let output = group.run(at, &[begin, &["--json", "--timeout", "55", "--out", &file]].concat()).await;
    if output.code != 0 {
        return Err(output);
    }
    let printed: Value = serde_json::from_str(&output.stdout).expect("is JSON");
    let receivers = printed["receivers"].as_array().expect("lists the receivers").iter();
    let fingerprints = receivers.map(|row| row["fingerprint"].as_str().expect("is text").into()).collect();
    Ok(Request { file, fingerprints })
}

/// The request of a ceremony.
#[derive(Debug)]
pub struct Request {
    /// Its path.
    pub file: String,
    /// Those of the receivers' transport keys.
    pub fingerprints: Vec<String>,
}

impl Request {
    /// Confirms all fingerprints, and answers with this group's recovery key. Returns the answer's path.
    pub async fn answer(&self, group: &Group) -> String {
        let file = unused_file(group, "answer");
        let mut line = vec!["ceremony", "answer", &self.file, "--recovery-key", PRIVATE_KEY, "--out", &file];
        line.extend(self.fingerprints.iter().flat_map(|fingerprint| ["--confirm", fingerprint]));
        group.json(0, &line).await;
        file
    }

    /// Answers, applies the answer, and waits until the group has settled.
    pub async fn finish(&self, group: &mut Group, at: usize) {
        apply(group, at, &self.answer(group).await).await.assert_success();
        wait_settled(group).await;
    }
}

/// Applies an answer, and waits for the end of its ceremony.
pub async fn apply(group: &Group, at: usize, answer: &str) -> CommandOutput {
    group.run(at, &["ceremony", "apply", answer, "--wait", "--timeout", "55"]).await
}

/// The field `lock` of `status --json`.
pub async fn status(group: &Group, at: usize) -> Value {
    group.json(at, &["status"]).await["lock"].take()
}

/// Waits until [`status`] is as expected, and returns it.
pub async fn wait_status(group: &Group, at: usize, is_expected: impl Fn(&Value) -> bool) -> Value {
    eventually(async || {
        let lock = status(group, at).await;
        if is_expected(&lock) { Ok(lock) } else { Err(format!("member {at} sees {lock:#}")) }
    })
    .await
}

/// Waits until the running members are in sync and vote, and no rotation runs. Notes their ids.
pub async fn wait_settled(group: &mut Group) {
    group.wait_count_in_sync(running(group).len()).await;
    for index in running(group) {
        group.members[index].id = eventually(async || {
            let status = group.status(index).await;
            let is_settled = !status.smk.is_rotating() && status.members.iter().all(|member| member.voter);
            if is_settled { Ok(status.answered_by) } else { Err(format!("{status:#?}")) }
        })
        .await;
    }
}

/// The one-time transport keys and opened SMKs of a running member, as the shim counts them in its process.
pub async fn count_ceremony_keys(member: &Member) -> usize {
    let file = member.dir.join("rules.count");
    write_private(&file, "");
    member.set_token_faults("* count times 1");
    let count = eventually(async || {
        std::fs::read_to_string(&file)
            .expect("exists")
            .parse()
            .map_err(|_| "the shim has not counted".to_string())
    })
    .await;
    member.set_token_faults("");
    count
}

/// Runs a ceremony. While its answer takes effect, an application signs, and creates, uses and deletes keys. Panics if
/// one of its calls fails.
pub async fn ceremony_under_load(group: &mut Group, begin: &[&str]) {
    let answer = &request(group, 0, begin).await.answer(group).await;
    set_user_pin(group).await;
    let sockets: Vec<_> = running(group).into_iter().map(|at| group.members[at].dir.join("sock")).collect();
    write_private(
        &group.path("load.toml"),
        &format!("[[group]]\nsockets = {sockets:?}\ntimeout_ms = 55000\n"),
    );
    let (mut application, session) = log_in(&group.path("load.toml"));
    let key = application.request_ok(&format!("ec {session} token signs"));
    application.request_ok(&format!("start-load 1 {key}"));
    apply(group, 0, answer).await.assert_success();
    let report = application.request_ok("stop-load");
    let counts: Vec<u64> = report.split(' ').map_while(|word| word.parse().ok()).collect();
    assert!(
        matches!(counts[..], [uses, changes, 0] if uses.min(changes) > 0),
        "uses, changes, failures: {report}"
    );
    wait_settled(group).await;
}

fn running(group: &Group) -> Vec<usize> {
    (0..group.members.len()).filter(|index| group.members[*index].is_running()).collect()
}

fn accept_embedded(group: &Group, indexes: impl IntoIterator<Item = usize>) -> Vec<&str> {
    let members = indexes.into_iter().map(|index| &group.members[index]);
    let embedded = members.filter(|member| member.kind == TokenKind::Embedded);
    embedded.flat_map(|member| ["--accept-token", &member.name]).collect()
}

fn unused_file(group: &Group, stem: &str) -> String {
    let mut paths = (1..u32::MAX).map(|number| group.path(&format!("{stem}-{number}")));
    paths.find(|path| !path.exists()).expect("a number is free").display().to_string()
}
