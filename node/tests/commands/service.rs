//! A member as a service or in a container: late addresses, notifications for systemd, and signals for process 1.

use super::{Member, now, ports, root};
use keyraft_node::process::children;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);

impl Member {
    /// Starts a process that writes to the file `log`, and returns its id.
    fn start_logged(&mut self, command: &mut Command) -> u32 {
        let log = File::create(self.path("log")).expect("creates a log");
        command.current_dir(self.dir.path()).stdout(log.try_clone().expect("is open")).stderr(log);
        self.child.insert(command.spawn().expect("starts")).id()
    }

    fn wait_until(&self, what: &str, mut is_done: impl FnMut() -> bool) {
        let start = now();
        while !is_done() {
            assert!(start.elapsed() < LIMIT, "{what}:\n{}", self.text_of("log"));
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    fn wait_for_log(&self, text: &str) {
        self.wait_until(text, || self.text_of("log").contains(text));
    }
}

fn terminate(process: u32) {
    let pid = Pid::from_raw(process.cast_signed()).expect("is a process");
    kill_process(pid, Signal::TERM).expect("belongs to this test");
}

#[test]
fn every_listener_waits_for_its_address() {
    if !root::root("a network namespace") {
        return;
    }
    let mut member = Member::new();
    member.json("init --create-token --token-so-pin-file so-pin");
    let config = member.text_of("keyraft.toml").replace("127.0.0.1", "192.0.2.2");
    let ports = "[member]\nmetrics = \"192.0.2.1:9400\"\nkmip = \"192.0.2.3:5696\"";
    fs::write(member.path("keyraft.toml"), config.replace("[member]", ports)).expect("writes");
    let mut serve = Command::new("unshare");
    // Until a namespace has its first address, Linux lets a socket bind to any.
    let script = "ip link set lo up && exec \"$0\" --config keyraft.toml serve";
    serve.args(["--net", "sh", "-c", script, env!("CARGO_BIN_EXE_keyraft")]);
    let supervisor = member.start_logged(serve.env_remove("NOTIFY_SOCKET")).to_string();
    for address in ["192.0.2.1", "192.0.2.2", "192.0.2.3"] {
        let is_awaited = |line: &str| line.contains("waits for its address") && line.contains(address);
        member.wait_until(address, || member.text_of("log").lines().any(is_awaited));
        let mut add = Command::new("nsenter");
        let script = format!("ip address add {address}/32 dev lo");
        assert!(
            add.args(["--net", "--target", &supervisor, "sh", "-c", &script])
                .status()
                .expect("runs")
                .success()
        );
    }
    member.wait_for_status(|status| status["can_change"] == true);
    assert_eq!(member.stop(), Some(0));
}

#[test]
fn only_the_supervisor_tells_systemd_that_the_service_stops() {
    let mut member = Member::new();
    member.json("init --create-token --token-so-pin-file so-pin");
    let systemd = UnixDatagram::bind(member.path("notify")).expect("binds");
    systemd.set_read_timeout(Some(LIMIT)).expect("has a timeout");
    let notices_until = |last: &str| {
        let (mut all, mut buffer) = (String::new(), [0; 4096]);
        while !all.contains(last) {
            let length = systemd.recv(&mut buffer).expect(last);
            all += &String::from_utf8_lossy(&buffer[..length]);
        }
        all
    };
    let mut serve = member.command("serve");
    let supervisor = member.start_logged(serve.env("NOTIFY_SOCKET", member.path("notify")));
    notices_until("READY=1");
    member.wait_for_status(|status| status["can_change"] == true);
    terminate(children(supervisor)[0]);
    let restart = notices_until("READY=1");
    assert!(!restart.contains("STOPPING"), "{restart}");
    assert_eq!(member.stop(), Some(0));
    notices_until("STOPPING=1");
}

#[test]
fn setup_as_process_1_ends_at_sigterm_and_is_resumed() {
    if !root::root("a namespace of processes") {
        return;
    }
    let (mut machine, address) = (Member::bare(), format!("127.0.0.1:{}", ports::free_port()));
    let handles_sigterm = |process: u32| {
        let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
        let mask =
            status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigCgt:\t")?, 16).ok());
        mask.is_some_and(|mask| mask & 1 << (Signal::TERM.as_raw() - 1) != 0)
    };
    // The first run waits for its invitation.
    for (mode, step, code) in [
        ("--join -", "", 130),
        ("--new-group --no-recovery-key", "creating the group", 130),
        ("--new-group --no-recovery-key", "starting the member", 130),
        ("--new-group --no-recovery-key", "Next steps", 0),
    ] {
        let setup = machine.setup_command(&format!("{mode} --name a --serve --listen {address}"));
        let mut container = Command::new("unshare");
        container.args(["--pid", "--kill-child", "--mount-proc", "setpriv", "--pdeathsig=KILL"]);
        container.args(["--reuid=65534", "--regid=65534", "--clear-groups"]);
        container.arg(setup.get_program()).args(setup.get_args()).stdin(Stdio::piped());
        let parent = machine.start_logged(container.env_remove("KEYRAFT_SOCKET").env_remove("NOTIFY_SOCKET"));
        machine.wait_until("it handles SIGTERM", || children(parent).into_iter().any(handles_sigterm));
        machine.wait_for_log(step);
        terminate(children(parent)[0]);
        machine.wait_until("it ends", || children(parent).is_empty());
        let status = machine.child.take().expect("has run").wait().expect("ends");
        assert_eq!(status.code(), Some(code), "{step}: {}", machine.text_of("log"));
    }
    machine.serve_with(machine.setup_command("--serve"));
    machine.json("key create aes:256 --label after");
    assert!(machine.path("client.toml").exists() && !machine.path("setup-unfinished").exists());
}
