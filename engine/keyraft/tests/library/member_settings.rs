//! The effects of the settings of a member, and members that are shared.

use super::{one_member, options, own_process, ports};
use doc_group::root;
use keyraft::{ConnectOptions, Error, Group, KeySpec, KmipOptions, Member, MemberOptions};
use keyraft_client::failover::{ClientOptions, GroupClient};
use keyraft_client::objects::SendRequest;
use keyraft_client::protocol::{Answer, ClientRequest, typed};
use keyraft_client::{MemberAddress, Sockets, limits, run_blocking};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Asks the member "a" as an operator.
fn ask(dir: &Path, request: ClientRequest) -> Answer {
    let sockets = Sockets::new([MemberAddress::Socket(dir.join("a/keyraft.sock"))], |_| {});
    run_blocking(GroupClient::new(sockets, ClientOptions::new(1, limits::OVERALL)).send(request))
        .expect("answers")
}

pub fn shell(dir: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-c", script]).current_dir(dir).output().expect("runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn free_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], ports::free_port()))
}

#[tokio::test]
async fn wrong_settings_are_refused_before_anything_is_created() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (valid, ms) = (|| options(dir.path(), "a"), Duration::from_millis);
    for (options, name) in [
        (valid().user_pin("123"), "user_pin"),
        (valid().user_pin("1234\n"), "user_pin"),
        (valid().accept_token("a"), "accept_token"),
        (valid().timeout(Duration::ZERO), "timeout"),
        (valid().heartbeat_interval(Duration::ZERO), "heartbeat_interval"),
        (valid().heartbeat_interval(Duration::MAX), "twice the heartbeat"),
        (valid().election_timeout(ms(300), ms(300)), "not greater"),
        (valid().election_timeout(ms(300), Duration::MAX), "an hour"),
        (valid().kmip(KmipOptions::new(free_address()).host_name("a b")), "host_name"),
    ] {
        assert!(!format!("{options:?}").contains("1234"));
        let refused = options.create_group("test").await;
        assert!(matches!(&refused, Err(Error::Refused(why)) if why.contains(name)), "{refused:?}");
        assert!(!dir.path().join("a").exists());
    }
}

#[tokio::test]
async fn locked_group_needs_a_recovery_key_and_an_accepted_token() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let locked = options(dir.path(), "a").locked();
    let refused = locked.clone().accept_token("a").create_group("test").await;
    assert!(matches!(&refused, Err(Error::Refused(why)) if why.contains("recovery key")), "{refused:?}");
    let locked = locked.recovery_key(super::examples::recovery_key(dir.path()));
    let refused = locked.clone().accept_token("b").create_group("test").await;
    assert!(matches!(&refused, Err(Error::Member(why)) if why.contains("accept_token")), "{refused:?}");
    assert!(!locked.exists());

    let member = locked.clone().accept_token("a").create_group("test").await.expect("creates a group");
    member.ready().await.expect("serves");
    member.group().generate(KeySpec::ec_p256().label("web")).await.expect("generates");
    member.stop().await;
    let member = locked.start().await.expect("starts");
    member.group().find("web").await.expect("is found").sign("message").await.expect("signs");
    let status = typed::lock_status();
    let status = (status.read)(ask(dir.path(), status.request)).expect("is a status").expect("is locked");
    assert!(status.smk.is_some() && status.keys.locked == 1, "{status:?}");
}

#[tokio::test]
async fn interrupted_join_continues_only_in_its_group() {
    let ((dir, first), (_other_dir, other)) = (one_member().await, one_member().await);
    first.group().values().put("group", "first").await.expect("puts");
    let (options, invitation) = (options(dir.path(), "b"), first.invite().await.expect("invites"));
    // The member is admitted, and then it cannot start.
    let taken = std::net::TcpListener::bind(free_address()).expect("binds");
    let interrupted = options.clone().listen(taken.local_addr().expect("is bound"));
    assert!(interrupted.join(&invitation).await.is_err() && options.exists());

    let refused = options.join(&other.invite().await.expect("invites")).await;
    assert!(matches!(&refused, Err(Error::Refused(why)) if why.contains("is from group")), "{refused:?}");
    let second = options.join(&invitation).await.expect("continues");
    second.ready().await.expect("serves");
    assert!(second.group().values().get("group").await.expect("reads").is_some());
}

#[tokio::test]
async fn interrupted_creation_continues_only_with_its_settings() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let [key, other] = [(); 2].map(|()| super::examples::recovery_key(dir.path()));
    // The group is created, and then its member cannot start.
    let taken = std::net::TcpListener::bind(free_address()).expect("binds");
    let unlocked = options(dir.path(), "b").recovery_key(key.clone());
    let options = options(dir.path(), "a").recovery_key(key).user_pin("1234-user");
    let interrupt = async |options: &MemberOptions| {
        let first = options.clone().listen(taken.local_addr().expect("is bound"));
        assert!(first.create_group("test").await.is_err() && options.exists());
    };
    let locked = unlocked.clone().locked().accept_token("b");
    interrupt(&options).await;
    interrupt(&locked).await;
    for (again, label, setting) in [
        (options.clone().locked().accept_token("a"), "test", "in the locking"),
        (options.clone().recovery_key(other), "test", "in the recovery key"),
        (options.clone().user_pin("5678-user"), "test", "in the user PIN"),
        (options.clone(), "other", "in the label"),
        (unlocked.clone(), "test", "in the locking"),
        (unlocked.locked(), "test", "in the accepted tokens"),
        (locked.clone().accept_token("c"), "test", "in the accepted tokens"),
    ] {
        let refused = again.create_group(label).await;
        assert!(matches!(&refused, Err(Error::Refused(why)) if why.contains(setting)), "{refused:?}");
    }
    locked.create_group("test").await.expect("continues");
    let _member = options.create_group("test").await.expect("continues after the refusals");
    let user = ConnectOptions::new().member(dir.path().join("a/keyraft.sock")).pin("1234-user");
    Group::connect_with(user).expect("connects").generate(KeySpec::aes(256)).await.expect("logs in");
}

#[tokio::test]
async fn member_listens_on_one_address_and_advertises_another() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (advertised, listen) = (free_address(), free_address());
    let options = MemberOptions::new(dir.path().join("a"), advertised.to_string())
        .without_recovery_key()
        .listen(listen);
    let options = options.token_pin("1234-token").domain("tests", "a secret that all members share");
    let _member = options.create_group("test").await.expect("creates a group");
    assert!(TcpStream::connect(listen).is_ok() && TcpStream::connect(advertised).is_err());
    let Answer::Status(status) = ask(dir.path(), ClientRequest::Status) else { panic!("is no status") };
    assert_eq!(status.members[0].address, advertised.to_string());
}

#[tokio::test]
async fn member_at_a_new_address_is_listed_with_it_when_it_is_ready_or_invites() {
    let (dir, member) = one_member().await;
    member.stop().await;
    let address = free_address().to_string();
    let moved = MemberOptions::new(dir.path().join("a"), &address).name("a").token_pin("1234-token");
    let member = moved.domain("tests", "a secret that all members share").start().await.expect("starts");
    member.ready().await.expect("serves");
    let Answer::Status(status) = ask(dir.path(), ClientRequest::Status) else { panic!("is no status") };
    assert_eq!(status.members[0].address, address);
    member.stop().await;

    let member = options(dir.path(), "a").start().await.expect("starts at a third address");
    options(dir.path(), "b").join(&member.invite().await.expect("invites")).await.expect("reaches it");
}

#[tokio::test]
async fn election_timeout_decides_when_a_lost_primary_is_replaced() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let all = ["a", "b", "c"].map(|name| options(dir.path(), name));
    let patient = |options: &MemberOptions| {
        let options = options.clone().election_timeout(Duration::from_secs(600), Duration::from_secs(700));
        options.heartbeat_interval(Duration::from_millis(20)).timeout(Duration::from_secs(3))
    };
    let primary = all[0].create_group("test").await.expect("creates a group");
    let mut followers = Vec::new();
    for options in &all[1..] {
        let member = patient(options).join(&primary.invite().await.expect("invites")).await.expect("joins");
        member.ready().await.expect("receives the keys");
        followers.push(member);
    }
    let voters = || match ask(dir.path(), ClientRequest::Status) {
        Answer::Status(status) => status.members.iter().filter(|row| row.voter).count(),
        other => panic!("{other:?}"),
    };
    while voters() < 3 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    primary.group().generate(KeySpec::aes(128)).await.expect("generates");
    drop(primary);
    let failed = followers[0].group().generate(KeySpec::aes(128)).await;
    assert!(matches!(failed, Err(Error::Unavailable(_) | Error::Undecided(_))), "{failed:?}");

    for (member, options) in followers.iter_mut().zip(&all[1..]) {
        member.clone().stop().await;
        *member = options.start().await.expect("starts");
    }
    followers[0].group().generate(KeySpec::aes(128)).await.expect("the default timeouts elect a primary");
}

#[tokio::test]
async fn kmip_port_has_its_names_its_certificate_and_its_versions_of_tls() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (options, address) = (options(dir.path(), "a"), free_address());
    let presented = |version: &str| {
        let connect = format!("openssl s_client -{version} -connect {address} </dev/null");
        shell(dir.path(), &format!("{connect} | openssl x509 -noout -text"))
    };
    let kmip = KmipOptions::new(address).host_name("kmip.example.net");
    let member = options.clone().kmip(kmip.clone()).create_group("test").await.expect("creates a group");
    member.group().keys().await.expect("serves");
    let names = ["keyraft KMIP CA", "DNS:kmip.example.net", "IP Address:127.0.0.1"];
    // The port gets its certificate shortly after the start.
    assert!(
        (0..600).any(|_| names.iter().all(|name| presented("tls1_3").contains(name))),
        "{}",
        presented("tls1_3")
    );
    assert_eq!(presented("tls1_2"), "");
    member.stop().await;

    shell(
        dir.path(),
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=own.example.net -keyout key -out chain",
    );
    let kmip = kmip.certificate(dir.path().join("chain"), dir.path().join("key")).allow_tls12();
    let _member = options.kmip(kmip).start().await.expect("starts");
    assert!(presented("tls1_2").contains("own.example.net"));
}

#[tokio::test]
async fn only_listed_users_log_in_at_the_socket() {
    const LISTED: u32 = 54_321;
    if let Some(socket) = own_process::argument() {
        let group =
            Group::connect_with(ConnectOptions::new().member(socket).pin("1234-user")).expect("has a member");
        return println!("RESULT {:?}", group.keys().await);
    }
    if !root::root("a client with another user id") {
        return;
    }
    let dir = tempfile::tempdir().expect("creates a directory");
    std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o711)).expect("lets others enter");
    let socket = dir.path().join("shared.sock");
    let options = options(dir.path(), "a").user_pin("1234-user").socket(&socket).socket_users([LISTED]);
    let _member = options.create_group("test").await.expect("creates a group");
    for (user, expected) in [(LISTED, "RESULT Ok"), (LISTED + 1, "RESULT Err(Refused")] {
        let output = own_process::output(own_process::command(&socket.to_string_lossy()).uid(user).gid(user));
        assert!(output.contains(expected), "{output}");
    }
}

/// With one processor, the members have one thread.
#[tokio::test]
async fn members_are_created_and_started_again_on_one_thread() {
    if own_process::argument().is_none() {
        own_process::output(own_process::command("").env("TOKIO_WORKER_THREADS", "1"));
        return;
    }
    let (dir, first) = one_member().await;
    let options = options(dir.path(), "b");
    let mut second = options.join(&first.invite().await.expect("invites")).await.expect("joins");
    for keys in 1..=3 {
        second.stop().await;
        second = options.start().await.expect("starts again");
        second.ready().await.expect("serves");
        second.group().generate(KeySpec::aes(128)).await.expect("creates a key");
        assert_eq!(first.group().keys().await.expect("lists").len(), keys);
    }
}

#[tokio::test]
async fn waiting_change_ends_with_its_member_and_releases_the_directory() {
    let long = Duration::from_secs(200);
    for is_dropped in [false, true] {
        let (dir, primary) = one_member().await;
        let options = options(dir.path(), "b").election_timeout(long, 2 * long).timeout(long);
        let member = options.join(&primary.invite().await.expect("invites")).await.expect("joins");
        member.ready().await.expect("receives the keys");
        let group = member.group().clone();
        group.generate(KeySpec::aes(128)).await.expect("has a primary");
        drop(primary);
        while std::os::unix::net::UnixStream::connect(dir.path().join("a/keyraft.sock")).is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let mut change = tokio::spawn(async move { group.generate(KeySpec::aes(128)).await });
        assert!(tokio::time::timeout(Duration::from_secs(2), &mut change).await.is_err(), "it waits");

        if is_dropped {
            drop(member);
        } else {
            // The clone stays, so that this tests the stop alone.
            member.clone().stop().await;
        }
        let _member = options.start().await.expect("the directory is free");
        let failed = change.await.expect("ends");
        assert!(matches!(failed, Err(Error::Undecided(_))), "{failed:?}");
    }
}

#[tokio::test]
async fn member_runs_until_a_clone_stops_it_or_the_last_is_dropped() {
    const fn is_shared<T: Clone + std::fmt::Debug + Send + Sync>() {}
    is_shared::<Member>();
    let (dir, first) = one_member().await;
    let (second, options) = (first.clone(), options(dir.path(), "a"));
    drop(first);
    second.group().generate(KeySpec::aes(128)).await.expect("still runs");

    let stopping = tokio::spawn(second.clone().stop());
    assert_eq!(second.failed().await, "the member was stopped");
    assert!(matches!(second.group().keys().await, Err(Error::Refused(_))));
    second.clone().stop().await;
    let again = options.start().await.expect("a stopped clone does not hold the data directory");
    stopping.await.expect("ends");

    let group = again.group().clone();
    assert_eq!(group.keys().await.expect("lists").len(), 1);
    drop(again);
    assert!(matches!(group.keys().await, Err(Error::Refused(_))));
    assert_eq!(options.start().await.expect("starts").group().keys().await.expect("lists").len(), 1);
}
