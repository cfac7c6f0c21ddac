//! Idle connections keep nobody out, and take no descriptors from the store.

use super::*;
use keyraft_client::Connection;
use keyraft_core::limits;
use std::io::Read;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

const INIT: &str = "init --label g --create-token --token-so-pin-file so-pin";

fn serve_with_open_files(member: &Member, limit: u32) -> Command {
    let mut shell = Command::new("sh");
    let script = format!("ulimit -n {limit}; exec \"$0\" --config keyraft.toml serve");
    shell.args(["-ec", &script, env!("CARGO_BIN_EXE_keyraft")]).current_dir(member.dir.path());
    shell.env_remove("NOTIFY_SOCKET");
    shell
}

#[test]
fn probes_are_answered_beside_idle_connections_and_unfinished_requests() {
    let (mut member, port) = (Member::new(), ports::free_port());
    let config =
        member.text_of("keyraft.toml").replace("[token]", &format!("metrics = '127.0.0.1:{port}'\n[token]"));
    fs::write(member.path("keyraft.toml"), config).expect("writes");
    member.run_ok(INIT, b"");
    member.serve();
    let send = |request: &str| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("connects");
        stream.write_all(request.as_bytes()).expect("writes");
        // Until then, the others would still be open.
        stream.set_read_timeout(Some(limits::MONITOR_LIFE / 2)).expect("sets it");
        stream
    };
    for begun in ["", "GET /healthz HTTP/1.1\r\n"] {
        let _idle = Vec::from_iter((0..limits::MONITORS_MAX + 8).map(|_| send(begun)));
        let mut answer = String::new();
        send("GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n").read_to_string(&mut answer).expect("is answered");
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
}

#[test]
fn member_with_few_descriptors_keeps_enough_for_its_store_and_its_operators() {
    let mut member = Member::new();
    member.run_ok(INIT, b"");
    member.serve_with(serve_with_open_files(&member, 128));
    let socket = member.path("sock");
    let applications =
        Vec::from_iter((0..128).map_while(|_| Connection::open(&socket, limits::OVERALL).ok()));
    assert!(!applications.is_empty());
    let _silent = Vec::from_iter((0..100).map(|_| UnixStream::connect(&socket).expect("connects")));
    member.run_ok("value put a", b"x");
    // This writes new files.
    member.run_ok("smk rotate --wait", b"");
    let log = member.text_of("log");
    assert!(log.contains("KR1610") && !log.contains("Too many open files"), "{log}");

    member.stop();
    let refused = serve_with_open_files(&member, 127).output().expect("runs");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("may open only 127 files"), "{refused:?}");
}
