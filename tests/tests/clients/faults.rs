//! Members are killed while programs use the group, first one by one, then all at once. Also tests
//! misbehaving applications. No program receives an error that it has not caused, and none has to be
//! restarted.

use crate::{java, python, rust};
use keyraft_core::clock::Clock;
use keyraft_tests::clients::{StepRunner, Target, check_success, finish, group, start};
use keyraft_tests::test_application::{ANSWER_LIMIT, TestApplication};
use keyraft_tests::{Group, TokenKind, eventually};
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

/// Starts an application that executes commands.
pub fn start_application(target: &Target) -> TestApplication {
    let mut command = rust::program(&StepRunner::new(target), "commands");
    // The runner's directory is gone, and the application writes no file there.
    command.current_dir("/");
    TestApplication::start(command)
}

/// A program that runs until `stop` is set, and prints the number of rounds at its end. `loaded` is notified
/// when it has printed a first line, which only the Java program does.
fn run_program(
    program: &'static str,
    target: Target,
    loaded_sender: Sender<()>,
    stop: &AtomicBool,
) -> Result<(), String> {
    let t = StepRunner::new(&target);
    let command = match program {
        "cryptoki" => rust::program(&t, "rounds"),
        "python-pkcs11" => python::program(&t, "rounds"),
        _ => {
            let arguments = java::program(&t, "rounds");
            let mut command = t.command("java");
            command.args(arguments);
            command
        }
    };
    let (out, err) = (t.path("out"), t.path("err"));
    let mut child = start(command, Path::new(&out), Path::new(&err));
    let end = Clock.now() + 3 * ANSWER_LIMIT;
    let mut loaded_sender = Some(loaded_sender);
    let status = loop {
        if std::fs::read(&out).is_ok_and(|text| text.starts_with(b"loaded")) {
            loaded_sender.take();
        }
        if stop.load(Ordering::Relaxed) {
            t.file("stop", "");
        }
        match child.try_wait().map_err(|error| error.to_string())? {
            Some(status) => break status,
            None if Clock.now() < end => std::thread::sleep(Duration::from_millis(20)),
            None => {
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("{program} hangs"));
            }
        }
    };
    let read = |name: &str| String::from_utf8_lossy(&t.read(name).unwrap_or_default()).into_owned();
    let (out, err) = (read("out"), read("err"));
    let count: Option<u32> =
        out.lines().find_map(|line| line.strip_suffix(" rounds")).and_then(|n| n.parse().ok());
    println!("{program}: {count:?} rounds");
    match count {
        Some(1..) if status.success() => Ok(()),
        _ => Err(format!("{program} ended with {status}: {out} {err}")),
    }
}

/// Starts short programs repeatedly until `stop` is set.
fn short_programs(target: &Target, stop: &AtomicBool) -> Result<(), String> {
    let t = StepRunner::new(target);
    let tool = format!(
        "--module {} --token-label {} --login --pin {}",
        target.module.display(),
        target.label,
        target.pin
    );
    let url = format!("pkcs11:token={}", target.label);
    t.file("data", "what is signed");
    t.file("block", [1_u8; 32]);
    t.file("pin", format!("{}:{}\n", target.label, target.pin));
    t.engine_conf(0);
    std::fs::create_dir(t.path("db")).map_err(|error| error.to_string())?;
    t.run_line("certutil", "-N -d sql:db --empty-password")?;
    t.run_line("modutil", &format!("-dbdir sql:db -add token -libfile {} -force", target.module.display()))?;
    t.run_line(
        "pkcs11-tool",
        &format!("{tool} --keypairgen --key-type rsa:2048 --id a1 --label short --usage-sign"),
    )?;
    let mut rounds = 0;
    while !stop.load(Ordering::Relaxed) {
        let label = format!("short-{rounds}");
        t.run_line(
            "pkcs11-tool",
            &format!("{tool} --keygen --key-type AES:32 --id a2 --label {label} --sensitive"),
        )?;
        t.run_line("pkcs11-tool", &format!("{tool} --encrypt --id a2 -m AES-ECB -i @block -o @sealed"))?;
        t.run_line("pkcs11-tool", &format!("{tool} --delete-object --type secrkey --label {label}"))?;
        t.run_line(
            "pkcs11-tool",
            &format!("{tool} --sign --id a1 -m SHA256-RSA-PKCS -i @data -o @signature"),
        )?;
        let mut p11tool = t.command("p11tool");
        p11tool.env("GNUTLS_PIN", &target.pin).arg("--provider").arg(&target.module);
        p11tool.args(t.arguments(&format!("--batch --login --test-sign {url};object=short;type=private")));
        check_success(finish(p11tool)?)?;
        let mut openssl = t.command("openssl");
        openssl.env("OPENSSL_CONF", t.path("engine.cnf"));
        let key = format!("{url};object=short;type=private");
        openssl.args(
            t.arguments(&format!("dgst -engine pkcs11 -keyform engine -sha256 -sign {key} -out @sig @data")),
        );
        check_success(finish(openssl)?)?;
        t.run_line("ssh-keygen", &format!("-D {}", target.module.display()))?;
        t.run_line("certutil", &format!("-K -d sql:db -h {} -f @pin", target.label))?;
        rounds += 1;
    }
    println!("short programs: {rounds} rounds");
    if rounds > 0 { Ok(()) } else { Err("no round was completed".into()) }
}

/// Every member is killed and restarted while the programs are running, so the primary and the member that
/// each program uses are affected as well.
async fn kill_members_during_programs(kind: TokenKind) {
    let mut group = group(kind).await;
    let target = Target::group("a group whose members are killed", &group);
    let mut first = start_application(&target);
    let (slot, serial) = (first.request_ok("slot"), first.request_ok("serial"));
    // The key for the Java program.
    java::prepare(&StepRunner::new(&target)).expect("a key for Java");
    let stop = Arc::new(AtomicBool::new(false));
    let run = |program| {
        let (loaded, is_loaded) = channel();
        let (target, stop) = (target.clone(), stop.clone());
        (tokio::task::spawn_blocking(move || run_program(program, target, loaded, &stop)), is_loaded)
    };
    // SunPKCS11 lists all objects and then reads each, which fails with any token if one is deleted in
    // between. So it runs first, and the programs that delete objects are started when it has ended, which
    // closes the channel.
    let (java, is_loaded) = run("Java");
    is_loaded.recv().expect_err("nothing is sent");
    let long = [java, run("cryptoki").0, run("python-pkcs11").0];
    let (own_target, should_stop) = (target.clone(), stop.clone());
    let short = tokio::task::spawn_blocking(move || short_programs(&own_target, &should_stop));
    // Each program creates one of these keys just before its first round.
    for key in ["rust-rounds", "py-loop", "short"] {
        let exists = async || group.run(0, &["key", "list"]).await.stdout.contains(key);
        eventually(async || exists().await.then_some(()).ok_or(format!("no key '{key}'"))).await;
    }
    for _ in 0..2 {
        let primary = group.primary(0).await;
        kill_and_return(&mut group, primary).await;
        // An application without a preference uses the first socket.
        kill_and_return(&mut group, 0).await;
    }
    stop.store(true, Ordering::Relaxed);
    for running in long {
        running.await.expect("does not panic").unwrap_or_else(|error| panic!("{error}"));
    }
    short.await.expect("does not panic").unwrap_or_else(|error| panic!("{error}"));
    // The slot and the serial number are the same, in this and in a new process.
    let mut second = start_application(&target);
    for application in [&mut first, &mut second] {
        assert_eq!(
            (application.request_ok("slot"), application.request_ok("serial")),
            (slot.clone(), serial.clone())
        );
    }
}

async fn kill_and_return(group: &mut Group, index: usize) {
    group.kill(index);
    tokio::time::sleep(Duration::from_secs(2)).await;
    group.start(index).await;
    group.wait_in_sync().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_survive_killed_members_on_softhsm() {
    kill_members_during_programs(TokenKind::SoftHsm).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_survive_killed_members_on_embedded() {
    kill_members_during_programs(TokenKind::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn application_continues_after_all_members_were_down() {
    let mut group = group(TokenKind::Embedded).await;
    let target = Target::group_as("a group that goes down", &group, "client.toml", 0..3, "timeout_ms = 6000");
    let mut application = start_application(&target);
    let session = application.login();
    let stored = application.request_ok(&format!("ec {session} token stays"));
    let session_key = application.request_ok(&format!("aes {session} session fleeting"));
    let ciphertext = application.request_ok(&format!("encrypt {session} {session_key}"));
    application.request_ok(&format!("sign {session} {stored}"));
    (0..3).for_each(|index| group.kill(index));
    for line in [
        format!("sign {session} {stored}"),
        format!("encrypt {session} {session_key}"),
        format!("find {session} unknown"),
    ] {
        assert_eq!(application.request_error(&line), "0x32", "CKR_DEVICE_REMOVED by '{line}'");
    }
    // A program that searches for its key again, like libp11 in each forked worker, finds the known object.
    assert_eq!(application.request_ok(&format!("find {session} stays")), format!("[{stored}]"));
    for index in 0..3 {
        group.spawn(index);
    }
    group.wait_in_sync().await;
    let found = application.request_ok(&format!("find {session} stays"));
    assert!(found.contains(&stored), "found {found}, created {stored}");
    application.request_ok(&format!("sign {session} {stored}"));
    assert_eq!(
        application.request_ok(&format!("encrypt {session} {session_key}")),
        ciphertext,
        "the session key has changed"
    );
    assert_eq!(application.request_ok(&format!("state {session}")), "3", "CKS_RW_USER_FUNCTIONS");
    let mut other = start_application(&target);
    let session = other.login();
    other.request_ok(&format!("sign {session} {stored}"));
}

/// Applications do not influence each other while all members are running.
#[tokio::test(flavor = "multi_thread")]
async fn applications_do_not_affect_each_other() {
    let group = group(TokenKind::Embedded).await;
    let target = Target::group("a group with several applications", &group);
    check_separate_logins(&target);
    check_kill_while_logged_in(&target);
    check_forked_child(&target);
}

fn check_separate_logins(target: &Target) {
    let (mut first, mut second) = (start_application(target), start_application(target));
    let (first_session, second_session) = (first.login(), second.request_ok("open"));
    assert_eq!(first.request_ok(&format!("state {first_session}")), "3", "CKS_RW_USER_FUNCTIONS");
    assert_eq!(second.request_ok(&format!("state {second_session}")), "2", "CKS_RW_PUBLIC_SESSION");
    let reading = second.request_ok("open ro");
    assert_eq!(
        second.request_error(&format!("login-so {second_session} {}", target.so_pin)),
        "0xb7",
        "CKR_SESSION_READ_ONLY_EXISTS"
    );
    second.request_ok(&format!("close {reading}"));
    second.request_ok(&format!("login-so {second_session} {}", target.so_pin));
    assert_eq!(second.request_ok(&format!("state {second_session}")), "4", "CKS_RW_SO_FUNCTIONS");
    let key = first.request_ok(&format!("aes {first_session} session private"));
    assert_eq!(
        second.request_ok(&format!("find {second_session} private")),
        "[]",
        "another application's session object"
    );
    second.request_ok(&format!("logout {second_session}"));
    assert_eq!(first.request_ok(&format!("state {first_session}")), "3", "another application's logout");
    first.request_ok(&format!("encrypt {first_session} {key}"));
    first.request_ok(&format!("close {first_session}"));
    let repeated = first.request_ok("open");
    assert_eq!(first.request_ok(&format!("state {repeated}")), "2", "closing the last session logs out");
    assert_eq!(
        first.request_error(&format!("encrypt {repeated} {key}")),
        "0x60",
        "the key was deleted with its session"
    );
}

fn check_kill_while_logged_in(target: &Target) {
    let (mut first, mut second) = (start_application(target), start_application(target));
    let (first_session, second_session) = (first.login(), second.login());
    first.request_ok(&format!("aes {first_session} session fleeting"));
    let key = first.request_ok(&format!("ec {first_session} token outlives"));
    first.kill();
    second.request_ok(&format!("sign {second_session} {key}"));
    let mut third = start_application(target);
    let session = third.request_ok("open");
    assert_eq!(third.request_ok(&format!("state {session}")), "2", "a new application is not logged in");
    third.request_ok(&format!("login {session}"));
    assert_eq!(
        third.request_ok(&format!("find {session} fleeting")),
        "[]",
        "the dead application's session object"
    );
    third.request_ok(&format!("sign {session} {key}"));
    third.request_ok(&format!("destroy {session} {key}"));
}

fn check_forked_child(target: &Target) {
    let mut application = start_application(target);
    let session = application.login();
    let key = application.request_ok(&format!("ec {session} token forks"));
    assert_eq!(
        application.request_ok(&format!("fork {session} {key}")),
        "63",
        "each missing bit is a failed check"
    );
    assert_eq!(application.request_ok(&format!("fork {session} {key}")), "63", "the second child");
}

#[tokio::test(flavor = "multi_thread")]
async fn many_threads_and_sessions_work_at_once() {
    let group = group(TokenKind::Embedded).await;
    let target = Target::group("a group with many sessions", &group);
    let mut application = start_application(&target);
    let session = application.login();
    let key = application.request_ok(&format!("ec {session} token busy"));
    assert_eq!(application.request_ok(&format!("threads 64 5 {key}")), "64");
    assert_eq!(application.request_ok(&format!("many-sessions 10000 {key}")), "101");
    application.request_ok(&format!("sign {session} {key}"));
}

/// Invalid data on the socket affects neither the member nor other connections.
#[tokio::test(flavor = "multi_thread")]
async fn invalid_data_on_the_socket_affects_no_other_client() {
    let group = group(TokenKind::Embedded).await;
    let target = Target::group("a group that is sent garbage", &group);
    let sockets: Vec<_> = group.members.iter().map(|member| member.dir.join("sock")).collect();
    let mut application = start_application(&target);
    let session = application.login();
    let key = application.request_ok(&format!("ec {session} token unharmed"));
    let mut rng = keyraft_tests::Rng::new(7);
    let mut open = Vec::new();
    for round in 0..60 {
        for socket in &sockets {
            let mut stream = UnixStream::connect(socket).expect("a member listens");
            stream.set_write_timeout(Some(Duration::from_secs(5))).expect("is a timeout");
            let length = [1, 4, 64, 100_000][round % 4];
            let mut bytes: Vec<u8> = (0..length).map(|_| rng.below(256) as u8).collect();
            match round % 3 {
                // The length of a frame that is too long, and of one that never arrives.
                0 => bytes.iter_mut().take(4).for_each(|byte| *byte = 0xff),
                1 => bytes.iter_mut().take(4).zip([0, 0, 1, 0]).for_each(|(byte, length)| *byte = length),
                _ => {}
            }
            // The member may close the connection at any time.
            let _ = stream.write_all(&bytes);
            open.push(stream);
        }
        application.request_ok(&format!("sign {session} {key}"));
    }
    drop(open);
    application.request_ok(&format!("aes {session} token after"));
    let mut other = start_application(&target);
    let session = other.login();
    other.request_ok(&format!("sign {session} {key}"));
    for index in 0..3 {
        group.primary(index).await;
    }
}
