//! The examples for values, management and JWTs, as programs. dev/examples.sh runs them while members are killed.

use super::signatures::{is_valid, openssl};
use super::{Server, example, one_member, options, ports};
use data_encoding::BASE64URL_NOPAD;
use keyraft::{ConnectOptions, Group, KeySpec};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

/// Starts a program, and returns the lines that it prints.
fn start(program: &mut Command) -> (Server, impl Iterator<Item = String> + use<>) {
    let mut child = program.stdout(Stdio::piped()).spawn().expect("starts");
    let lines = BufReader::new(child.stdout.take().expect("is piped")).lines();
    (Server(child), lines.map(|line| line.expect("is text")))
}

/// Creates recovery.key, and returns its public half.
pub fn recovery_key(dir: &Path) -> String {
    openssl(dir, "genrsa -out recovery.key 2048");
    openssl(dir, "pkey -in recovery.key -pubout")
}

#[tokio::test]
async fn kv_loses_no_increment_and_its_watch_sees_each() {
    let (dir, member) = one_member().await;
    let kv = |command: &str, name: &str| {
        let mut kv = example("kv");
        kv.args([command, name]).arg(dir.path().join("a/keyraft.sock"));
        kv
    };
    let printed = |command: &mut Command| {
        let output = command.output().expect("runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("is text")
    };
    std::fs::write(dir.path().join("zero"), "0").expect("writes");
    printed(kv("put", "shop/orders").stdin(std::fs::File::open(dir.path().join("zero")).expect("exists")));
    member.group().values().put("mail/password", "secret").await.expect("puts");
    assert_eq!(printed(&mut kv("list", "shop/")), "shop/orders\n");

    let (_watch, mut changes) = start(&mut kv("watch", "shop/"));
    assert_eq!(changes.next().expect("lists"), "shop/orders = 0");
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..3).for_each(|_| _ = printed(&mut kv("increment", "shop/orders"))));
        }
    });
    assert_eq!(printed(&mut kv("get", "shop/orders")), "12");
    member.group().values().delete("shop/orders").await.expect("deletes");
    for expected in (1..=12).map(|number| number.to_string()).chain(["(deleted)".into()]) {
        assert_eq!(changes.next().expect("watches"), format!("shop/orders = {expected}"));
    }
    assert!(!kv("get", "shop/orders").output().expect("runs").status.success());
}

#[test]
fn service_has_at_most_60_lines() {
    assert!(include_str!("../../examples/service.rs").lines().count() <= 60);
}

/// dev/service.sh runs three copies.
#[test]
fn service_alone_leads_counts_and_follows_its_configuration() -> Result<(), Box<dyn std::error::Error>> {
    let (dir, mut service) = (tempfile::tempdir()?, example("service"));
    service.arg(dir.path().join("a")).arg(doc_group::address());
    service.env("SECRET", "a long random secret that all peers share");
    let wait_for = |lines: &mut dyn Iterator<Item = String>, mut expected: Vec<&str>| {
        // The service prints about ten lines a second, for ever.
        for line in lines.take(2000) {
            expected.retain(|start| !line.starts_with(start));
            if expected.is_empty() {
                return;
            }
        }
        panic!("the service has not printed {expected:?}");
    };
    let socket = dir.path().join("a/keyraft.sock");
    let configure =
        |text: &str| keyraft::blocking::Group::connect([&socket])?.values().put("config/greeting", text);
    let (first, mut lines) = start(&mut service);
    wait_for(&mut lines, vec!["greeting hello", "leading ", "wrote ", "counted 1", "counted 2"]);
    configure(r#""welcome""#)?;
    wait_for(&mut lines, vec!["greeting welcome"]);

    configure("no JSON")?;
    drop(first);
    let (_second, mut lines) = start(&mut service);
    wait_for(&mut lines, vec!["unconfigured Undecodable", "counted "]);
    configure(r#""corrected""#)?;
    wait_for(&mut lines, vec!["greeting corrected"]);
    Ok(())
}

#[tokio::test]
async fn admin_sets_up_an_application_and_writes_a_backup() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let member = options(dir.path(), "a").recovery_key(recovery_key(dir.path())).create_group("test").await?;
    member.group().generate(KeySpec::aes(256)).await?;
    let output = example("admin").args(["billing", "a/keyraft.sock"]).current_dir(dir.path()).output()?;
    assert!(output.status.success() && output.stdout.starts_with(b"OK"), "{output:?}");

    let credentials = ConnectOptions::from_file(dir.path().join("billing/client.toml"))?;
    Group::connect_with(credentials.pin(""))?.values().put("db/password", "secret").await?;
    assert_eq!(member.partition("billing")?.values().names("").await?, ["db/password"]);
    let key = std::fs::read(dir.path().join("recovery.key"))?;
    assert_eq!(keyraft::blocking::verify_backup(dir.path().join("billing.backup"), &key)?.objects, 1);
    Ok(())
}

fn get(address: &str, path: &str) -> String {
    let (mut stream, mut answer) = (std::net::TcpStream::connect(address).expect("listens"), String::new());
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).expect("sends");
    stream.read_to_string(&mut answer).expect("answers");
    assert!(answer.starts_with("HTTP/1.0 200"), "{answer}");
    answer.split_once("\r\n\r\n").expect("has a body").1.into()
}

#[tokio::test]
async fn copies_of_the_jwt_service_sign_with_one_key() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let addresses = [(); 2].map(|()| format!("127.0.0.1:{}", ports::free_port()));
    let start_copy = |number: usize, variable: Option<(&str, &str)>| {
        let mut service = example("jwt_service");
        service.arg(dir.path().join(number.to_string())).args([&addresses[number], "127.0.0.1:0"]);
        service.env("TOKEN_PIN", "1234-token").env("DOMAIN_SECRET", "a secret that all members share");
        let (server, mut lines) = start(service.envs(variable));
        lines.next().map(|line| (server, line.replace("listening on ", "")))
    };
    assert!(start_copy(0, None).is_none(), "a copy that has lost its disk creates no second group");
    let (_first, first) = start_copy(0, Some(("RECOVERY_KEY", &recovery_key(dir.path())))).ok_or("fails")?;
    let admin = Group::connect([dir.path().join("0/keyraft.sock")])?.admin();
    let invitation = admin.invite(Default::default()).await?;
    drop(start_copy(1, Some(("INVITATION", &invitation))).ok_or("does not join")?);
    let (mut server, second) = start_copy(1, None).ok_or("does not start again")?;

    let jwks: Value = serde_json::from_str(&get(&first, "/jwks"))?;
    let token = get(&second, "/token/alice");
    let decode = |part: &str| BASE64URL_NOPAD.decode(part.as_bytes()).expect("is base64");
    let [header, claims, signature] = token.split('.').collect::<Vec<_>>()[..] else { panic!("{token}") };
    assert!(is_valid(&jwks["keys"][0], "ES256", format!("{header}.{claims}").as_bytes(), &decode(signature)));
    let header: Value = serde_json::from_slice(&decode(header))?;
    assert_eq!(header, serde_json::json!({"alg": "ES256", "kid": jwks["keys"][0]["kid"]}));
    assert_eq!(serde_json::from_slice::<Value>(&decode(claims))?["sub"], "alice");

    let process = rustix::process::Pid::from_child(&server.0);
    rustix::process::kill_process(process, rustix::process::Signal::TERM)?;
    assert!(server.0.wait()?.success());
    Ok(())
}
