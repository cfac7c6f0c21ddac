//! Applications that fetch their host configurations from the group, and follow their changes.

use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::add_client;
use keyraft_tests::group::write_private;
use keyraft_tests::network::Network;
use keyraft_tests::test_application::{TestApplication, client_command, program};
use keyraft_tests::{Group, eventually, root};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::net::{TcpListener, TcpStream};

/// Runs commands whose arguments are separated by spaces.
async fn run(group: &Group, index: usize, lines: &[&str]) {
    for line in lines {
        group.json(index, &line.split(' ').collect::<Vec<_>>()).await;
    }
}

/// A process of a client, with a key.
struct Application {
    process: TestApplication,
    client: String,
    session: String,
    key: String,
}

impl Application {
    fn start(dir: &Path) -> Self {
        Self::start_with(Command::new(program()), dir)
    }

    fn start_with(program: Command, dir: &Path) -> Self {
        let mut process = TestApplication::start(client_command(program, dir, "commands"));
        let session = process.login();
        let key = process.request_ok(&format!("ec {session} token key"));
        let client = format!("client:{}", dir.file_name().expect("has a name").display());
        Self { process, client, session, key }
    }

    /// Signs until exactly these members execute the signatures. None may fail.
    async fn wait_served_by(&mut self, group: &Group, expected: &[usize]) {
        let ids: BTreeSet<String> =
            expected.iter().map(|index| group.members[*index].id.to_string()).collect();
        let process = RefCell::new(&mut self.process);
        eventually(async || {
            for _ in 0..60 {
                process.borrow_mut().request_ok(&format!("sign {} {}", self.session, self.key));
            }
            let report =
                group.json(expected[0], &["explain", "--client", &self.client, "--last", "50"]).await;
            let rows = report["operations"].as_array().expect("is a list").iter();
            let by: BTreeSet<String> =
                rows.map(|row| row["by"].as_str().expect("is a member").into()).collect();
            if by == ids { Ok(()) } else { Err(format!("{} is served by {by:?}, not {ids:?}", self.client)) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn running_applications_follow_their_own_host_configurations() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let (web_dir, mail_dir) = (add_client(&group).await, group.path("mail"));
    let mut web = Application::start(&web_dir);
    let setup = [
        "host-config create sites",
        "host-config add-cluster sites paris",
        "host-config add-cluster sites berlin",
        "host-config add-server sites --cluster paris m1",
        "host-config add-server sites --cluster paris m2",
        "host-config add-server sites --cluster berlin m3",
        "host-config create one",
        "host-config add-server one m3",
        "client set web --host-config sites",
        &format!("client add mail --host-config one --out {}", mail_dir.display()),
    ];
    run(&group, 0, &setup).await;
    // Its only server refuses a client that it does not know yet.
    group.wait_applied().await;
    let mut mail = Application::start(&mail_dir);
    web.wait_served_by(&group, &[0, 1]).await;
    mail.wait_served_by(&group, &[2]).await;
    run(&group, 0, &["host-config move-cluster sites berlin 1"]).await;
    web.wait_served_by(&group, &[2]).await;
    let clients = group.json(1, &["status"]).await["service"]["clients"].take();
    assert_eq!(clients[0]["sentence"], "mail: 1 process at m3");
    assert_eq!(clients[1]["sentence"], "web: 1 process at berlin");
    // The only server of mail is lost before it can announce the change.
    group.kill(2);
    run(&group, 0, &["host-config add-server one m2"]).await;
    mail.wait_served_by(&group, &[1]).await;
    web.wait_served_by(&group, &[0, 1]).await;

    let text = fs::read_to_string(web_dir.join("client.toml")).expect("was written");
    write_private(&web_dir.join("client.toml"), &format!("{text}host_config = \"one\"\n"));
    Application::start(&web_dir).wait_served_by(&group, &[1]).await;
    // A new process needs no address in its file any more, because it has the cache.
    let members = text.lines().find(|line| line.starts_with("members")).expect("has members");
    write_private(&web_dir.join("client.toml"), &text.replace(members, "members = [\"127.0.0.1:1\"]"));
    Application::start(&web_dir).wait_served_by(&group, &[0, 1]).await;
}

/// Forwards connections to an address. Returns its port, and the number of connections that it has accepted.
async fn start_proxy(target: &str) -> (u16, Arc<AtomicU32>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let port = listener.local_addr().expect("has an address").port();
    let (count, target) = (Arc::<AtomicU32>::default(), target.to_string());
    let accepted = count.clone();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            accepted.fetch_add(1, Ordering::Relaxed);
            let mut member = TcpStream::connect(&target).await.expect("connects");
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut member).await });
        }
    });
    (port, count)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_port_gets_its_calls_on_the_configured_number_of_connections() {
    let group = Group::form(&[Embedded; 2]).await;
    let dir = add_client(&group).await;
    let member = group.status(0).await.members[0].address.clone();
    let [az, auth, acct] =
        [start_proxy(&member).await, start_proxy(&member).await, start_proxy(&member).await];
    let connections = || [&az, &auth, &acct].map(|(_, count)| count.load(Ordering::Relaxed));
    let setup = [
        "host-config create ports --request-timeout 15s --connections-min 2 --connections-max 3",
        &format!("host-config add-server ports 127.0.0.1:{},{},{}", az.0, auth.0, acct.0),
        "client set web --host-config ports",
    ];
    run(&group, 0, &setup).await;
    // The first process fills the cache.
    let key = Application::start(&dir).key;
    [&az, &auth, &acct].iter().for_each(|(_, count)| count.store(0, Ordering::Relaxed));
    let mut process = TestApplication::with_config(&dir.join("client.toml"));
    process.request_ok("serial");
    assert_eq!(connections(), [0, 0, 2]);
    let session = process.login();
    assert_eq!(connections(), [0, 2, 2]);
    process.request_ok(&format!("sign {session} {key}"));
    assert_eq!(connections(), [2, 2, 2]);
    process.request_ok(&format!("start-unpaced-signing 8 {key}"));
    eventually(async || (connections()[0] >= 3).then_some(()).ok_or(format!("{:?}", connections()))).await;
    // Time to open too many.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    let report = process.request_ok("stop-load");
    assert_eq!(report.split(' ').nth(2), Some("0"), "signatures, changes, failures: {report}");
    assert_eq!(connections(), [3, 2, 2], "eight threads share the maximum");
    run(&group, 0, &["host-config set ports --connections-max 9 --connections-step 4"]).await;
    for _ in 0..2 {
        process.request_ok(&format!("sign {session} {key}"));
    }
    assert_eq!(connections()[0], 3 + 4, "a new pool begins with one step");
}

#[tokio::test(flavor = "multi_thread")]
async fn cut_off_site_serves_its_keys_until_its_member_is_removed() {
    if !root("cutting a member's network") {
        return;
    }
    let mut group = Group::prepare(&[Embedded; 3]);
    let network = Network::for_group(&mut group);
    group.create_group().await;
    let dir = add_client(&group).await;
    // By its address, so that it stays in the configuration when the member is removed.
    let address = group.status(0).await.members[2].address.clone();
    let setup = [
        "host-config create sites",
        "host-config add-cluster sites paris",
        "host-config add-cluster sites berlin",
        &format!("host-config add-server sites --cluster paris {address}"),
        "host-config add-server sites --cluster berlin m1",
        "client set web --host-config sites",
    ];
    run(&group, 0, &setup).await;
    let mut command = network.command(&program());
    command.env("KEYRAFT_DEBUG", "1").stderr(fs::File::create(dir.join("log")).expect("creates"));
    let mut web = Application::start_with(command, &dir);
    web.wait_served_by(&group, &[2]).await;

    for other in ["10.77.0.1", "10.77.0.2"] {
        network.in_member(2, &format!("ip route add blackhole {other}"));
    }
    group.wait_members_report(&[0, 1], 2).await;
    let session = web.session.clone();
    let new = web.process.request_ok(&format!("aes {session} token only-in-berlin"));
    assert_eq!(web.process.request_ok(&format!("find {session} only-in-berlin")), format!("[{new}]"));
    web.process.request_ok(&format!("encrypt {session} {new}"));
    assert_eq!(web.process.request_ok(&format!("find {session} nowhere")), "[]");
    web.wait_served_by(&group, &[2]).await;

    run(&group, 0, &["member remove m3 --machine off"]).await;
    // The application calls the other site only once, so its member must have applied the removal.
    group.wait_members_report(&[0, 1], 2).await;
    // The answer of the other site announces the change.
    web.process.request_ok(&format!("encrypt {session} {new}"));
    web.wait_served_by(&group, &[0]).await;
    let log = fs::read_to_string(dir.join("log")).expect("was written");
    assert!(log.contains(&format!("{address}: not reachable: its key is not in the list")), "{log}");
}
