//! Groups that a program restores: their clients, their peers and their revisions.

use super::examples::recovery_key;
use super::{options, own_process};
use doc_group::{ports, root};
use keyraft::{ClientRole, ConnectOptions, Error, Group, Member, MemberOptions, Peers, Verdict};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::time::Duration;

const PIN: &str = "the user PIN";
const SECRET: &str = "a long random secret that all peers share";

/// The backup and the private key in a directory.
fn backup_in(dir: &Path) -> (std::path::PathBuf, Vec<u8>) {
    (dir.join("backup"), std::fs::read(dir.join("recovery.key")).expect("exists"))
}

async fn back_up(member: &Member, dir: &Path) {
    member.group().admin().backup_to_file(dir.join("backup")).await.expect("is written");
}

/// Stops the member in `dir/name`, and restores the backup in its place.
async fn restore_in_place(member: Member, options: &MemberOptions, dir: &Path, name: &str) -> Member {
    member.stop().await;
    std::fs::remove_dir_all(dir.join(name)).expect("deletes");
    let (backup, key) = backup_in(dir);
    options.restore_group(backup, key).await.expect("restores").0
}

#[tokio::test]
async fn clients_are_suspended_until_they_are_resumed() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let options = options(dir.path(), "a").recovery_key(recovery_key(dir.path())).user_pin(PIN);
    let member = options.create_group("test").await.expect("creates");
    let mut clients = Vec::new();
    for name in ["db", "web"] {
        let new = member.group().admin().add_client(name, "default", ClientRole::User).await.expect("adds");
        clients.push(Group::connect_with(new.connect_options().pin(PIN)).expect("has a member"));
    }
    back_up(&member, dir.path()).await;
    let member = restore_in_place(member, &options, dir.path(), "a").await;
    let (admin, [db, web]) = (member.group().admin(), [&clients[0], &clients[1]]);
    let refusal = web.keys().await.expect_err("is suspended");
    assert!(refusal.to_string().contains("is suspended"), "{refusal}");
    assert_eq!(admin.suspended_clients().await.expect("lists"), ["db", "web"]);
    admin.resume_client("web").await.expect("resumes");
    web.keys().await.expect("is resumed");
    db.keys().await.expect_err("is still suspended");
    admin.resume_all_clients().await.expect("resumes");
    db.keys().await.expect("is resumed");
}

#[tokio::test]
async fn user_of_the_socket_is_suspended_too() {
    const USER: u32 = 54_321;
    if let Some(socket) = own_process::argument() {
        let group = Group::connect_with(ConnectOptions::new().member(socket).pin(PIN)).expect("has a member");
        return println!("RESULT {:?}", group.keys().await);
    }
    if !root::root("a client with another user id") {
        return;
    }
    let dir = tempfile::tempdir().expect("creates a directory");
    std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o711)).expect("lets others enter");
    let socket = dir.path().join("shared.sock");
    let options = options(dir.path(), "a").recovery_key(recovery_key(dir.path()));
    let options = options.user_pin(PIN).socket(&socket).socket_users([USER]);
    let member = options.create_group("test").await.expect("creates");
    back_up(&member, dir.path()).await;
    let member = restore_in_place(member, &options, dir.path(), "a").await;
    let list = || own_process::output(own_process::command(&socket.to_string_lossy()).uid(USER).gid(USER));
    let refusal = list();
    assert!(refusal.contains("keyraft client resume uid:54321"), "{refusal}");
    let admin = member.group().admin();
    assert_eq!(admin.suspended_clients().await.expect("lists"), ["uid:54321"]);
    admin.resume_client("uid:54321").await.expect("resumes");
    assert!(list().contains("RESULT Ok"));
}

/// Two peers without a domain that have formed a group with the value "k", and have written its backup.
async fn formed(dir: &Path) -> ([MemberOptions; 2], Peers, [Member; 2]) {
    let (addresses, public) =
        ([(); 2].map(|()| format!("127.0.0.1:{}", ports::free_port())), recovery_key(dir));
    let [a, b] = [("a", &addresses[0]), ("b", &addresses[1])].map(|(name, own)| {
        MemberOptions::new(dir.join(name), own).token_pin("1234-token").recovery_key(public.clone())
    });
    let peers = Peers::new(&addresses, SECRET);
    let members =
        tokio::try_join!(a.form_group("shop", &peers), b.form_group("shop", &peers)).expect("forms");
    members.0.group().values().put("k", "v").await.expect("puts");
    back_up(&members.0, dir).await;
    ([a, b], peers, members.into())
}

#[tokio::test]
async fn options_that_have_formed_a_group_restore_it() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let ([a, b], peers, mut members) = formed(dir.path()).await;
    for is_one_call in [true, false] {
        for (member, name) in members.into_iter().zip(["a", "b"]) {
            member.stop().await;
            std::fs::remove_dir_all(dir.path().join(name)).expect("deletes");
        }
        let (backup, key) = backup_in(dir.path());
        let restored = if is_one_call {
            a.restore_with_peers(backup, key, &peers).await.expect("restores").0
        } else {
            a.restore_group(backup, key).await.expect("restores").0.stop().await;
            a.form_group("shop", &peers).await.expect("starts")
        };
        let joined = b.form_group("shop", &peers).await.expect("joins");
        joined.ready().await.expect("serves");
        assert_eq!(joined.group().values().get("k").await.expect("reads").expect("exists").data(), b"v");
        members = [restored, joined];
    }
}

#[tokio::test]
async fn single_peer_forms_starts_and_restores_its_group() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (own, data) = (format!("127.0.0.1:{}", ports::free_port()), dir.path().join("a"));
    let options =
        MemberOptions::new(&data, &own).token_pin("1234-token").recovery_key(recovery_key(dir.path()));
    let peers = Peers::new([&own], SECRET).rejoin();
    let member = options.form_group("shop", &peers).await.expect("forms");
    member.group().values().put("k", "v").await.expect("puts");
    member.stop().await;
    let member = options.form_group("shop", &peers).await.expect("starts");
    member.ready().await.expect("serves");
    back_up(&member, dir.path()).await;
    member.stop().await;

    std::fs::remove_dir_all(&data).expect("deletes");
    let only_join = peers.clone().only_join();
    let waited = tokio::time::timeout(Duration::from_secs(2), options.form_group("shop", &only_join)).await;
    assert!(waited.is_err() && !options.exists());
    let (backup, key) = backup_in(dir.path());
    let (member, _) = options.restore_with_peers(backup, key, &peers).await.expect("restores");
    assert_eq!(member.group().values().get("k").await.expect("reads").expect("exists").data(), b"v");
}

#[tokio::test]
async fn restore_beside_a_running_peer_is_named_on_both_sides() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let ([a, _], _, [lost, running]) = formed(dir.path()).await;
    let restored = restore_in_place(lost, &a, dir.path(), "a").await;
    let named = async {
        for member in [&restored, &running] {
            while !member.group().admin().status().await.is_ok_and(|it| it.summary.contains("CONFLICT")) {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), named).await.expect("both name the conflict");
    let status = restored.group().admin().status().await.expect("answers");
    assert_eq!(status.verdict, Verdict::Degraded);
    assert!(status.problems.iter().any(|problem| problem.code == Some("KR1014")), "{status:?}");
}

#[tokio::test]
async fn revision_of_another_group_is_refused() {
    let ((_one, first), (_other, second)) = (super::one_member().await, super::one_member().await);
    let [first, second] = [&first, &second].map(|member| member.group().values());
    for (from, to) in [(&first, &second), (&second, &first)] {
        let foreign = from.put("k", "v").await.expect("puts");
        for _ in 0..20 {
            to.put("other", "v").await.expect("puts");
        }
        let watch = to.watch("k", foreign).await;
        assert!(matches!(watch, Err(Error::ForeignRevision(_))), "{watch:?}");
    }
}
