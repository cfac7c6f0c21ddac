//! `setup` with the same options on every machine, and its repetition.

use super::{Member, now, ports, private, root::root};
use serde_json::{Value, json};
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

const SECRET: &str = "0123456789abcdef0123456789abcdef";
/// Real members of other tests share the processors.
const TIMINGS: &str = "--heartbeat-ms 200 --election-min-ms 1000 --election-max-ms 2000";

struct Peers {
    machines: Vec<Member>,
    /// The first is the founder's.
    addresses: Vec<String>,
}

impl Peers {
    fn new(count: usize) -> Self {
        let mut addresses = Vec::from_iter((0..count).map(|_| format!("127.0.0.1:{}", ports::free_port())));
        addresses.sort();
        Self { machines: (0..count).map(|_| Self::empty_machine()).collect(), addresses }
    }

    fn empty_machine() -> Member {
        let machine = Member::bare();
        private(&machine.path("in/secret"), SECRET);
        machine
    }

    fn start(&mut self, at: usize, options: &str) {
        let (all, own) = (self.addresses.join(","), &self.addresses[at]);
        let options = format!(
            "--serve --peers {all} --join-secret-file in/secret --name p{at} --advertise {own} {TIMINGS} {options}"
        );
        let machine = &mut self.machines[at];
        let log = fs::File::create(machine.path("log")).expect("creates a log");
        let child =
            machine.setup_command(&options).stdout(log.try_clone().expect("is shared")).stderr(log).spawn();
        machine.child = Some(child.expect("starts"));
    }

    #[track_caller]
    fn expect_log(&self, at: usize, text: &str) {
        let start = now();
        while !self.machines[at].text_of("log").contains(text) {
            assert!(
                start.elapsed() < Duration::from_secs(120),
                "no '{text}' in:\n{}",
                self.machines[at].text_of("log")
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn clients(&self, at: usize) -> Vec<String> {
        let list = self.machines[at].json("client list");
        let rows = list["clients"].as_array().expect("has rows").iter();
        rows.map(|row| row["client"].as_str().expect("has a name").into()).collect()
    }

    fn sign_at(&self, at: usize) {
        let machine = &self.machines[at];
        machine.sign_as("client", &machine.text_of("user-pin")).expect("the machine's applications sign");
    }
}

#[test]
fn peers_form_one_group_replace_their_founder_leave_and_return() {
    let (mut peers, options) = (Peers::new(3), "--no-recovery-key --rejoin --enroll-operators job");
    private(&peers.machines[1].path("in/secret"), &format!("\u{feff}{SECRET}\r\n"));
    private(&peers.machines[2].path("in/secret"), &SECRET.to_uppercase());
    [2, 1, 0].into_iter().for_each(|at| peers.start(at, options));
    peers.expect_log(0, "it has another join secret");
    assert!(peers.machines[2].stop() == Some(130) && !peers.machines[0].path("data/identity").exists());
    private(&peers.machines[2].path("in/secret"), SECRET);
    peers.start(2, options);
    (0..3).for_each(|at| peers.expect_log(at, "The group has 3 members"));
    peers.machines[1].json("key create ec:p256 --label kept");
    (0..3).for_each(|at| peers.sign_at(at));
    assert_eq!(peers.machines[2].json("partition show default")["keep_deleted_seconds"], 7 * 86_400);
    assert_eq!([0, 1].map(|at| peers.machines[at].path("so-pin").exists()), [true, false]);

    // Only the record says whose a client is, and setup does not take a client of its usual name.
    peers.machines[1].json("client add p0-m2 --out old");
    peers.machines[1].json("client set p0-m2 --machine p0");
    peers.machines[1].json("client add p0-m6 --out foreign");
    peers.machines[0].stop();
    peers.machines[0] = Peers::empty_machine();
    peers.start(0, &format!("{options} --label other"));
    peers.expect_log(0, "the group has the label 'keyraft'");
    assert_eq!(peers.machines[0].child.take().expect("ran").wait().expect("ends").code(), Some(4));
    peers.start(0, &format!("{options} --only-join"));
    peers.expect_log(0, "is set up as m4");
    assert!(peers.machines[0].text_of("keyraft.toml").contains("only_join = true"));
    peers.sign_at(0);
    assert!(peers.clients(0).len() == 4 && peers.clients(0)[0] == "p0-m4");

    let (job, enroll) =
        (Peers::empty_machine(), format!("--peers {} --join-secret-file in/secret", peers.addresses[0]));
    job.expect_error(&format!("operator enroll ann --out ann {enroll}"), 4, "does not list 'ann'");
    for folder in ["first", "second"] {
        job.json(&format!("operator enroll job --out {folder} {enroll}"));
    }
    assert!(!job.run("--timeout 2 --operator first key list", b"").status.success());
    job.expect_error("--operator second member leave p0 p1 p2", 4, "no member in sync would stay");
    job.expect_error("--operator second member leave p9", 5, "--if-present");
    assert_eq!(job.json("--operator second member leave p9 m1 --if-present")["members"], json!([]));

    peers.machines[0].json("step-down --to p0");
    let left = peers.machines[0].json("member leave");
    assert!(
        left["clients"] == json!(["p0-m4"]) && left["warnings"].to_string().contains("join secret"),
        "{left}"
    );
    assert_eq!((peers.clients(1).len(), peers.machines[0].stop()), (3, Some(0)));
    let files =
        |dir| Vec::from_iter(fs::read_dir(dir).expect("lists").map(|file| file.expect("lists").file_name()));
    let mut stayed = files(peers.machines[0].path("data"));
    peers.start(0, options);
    peers.expect_log(0, "is set up as m5");
    peers.sign_at(0);
    peers.machines[1].expect_error("member remove p0 --machine wiped", 2, "give the id instead");
    let group = peers.machines[0].json("status")["group"].as_str().expect("is text").to_string();
    let aside = files(peers.machines[0].path(&format!("data/removed-m4-{group}")));
    stayed.retain(|file| {
        !aside.contains(file) && ["reserve", "storage.lock", "keyraft.sock"].iter().all(|kept| file != kept)
    });
    assert!(stayed.is_empty(), "the new member has inherited {stayed:?}");

    peers.machines[0].stop();
    peers.machines[1].wait_for_status(|status| status["members"][2]["answers"] == false);
    peers.machines[1].expect_error("member leave p2", 4, "no quorum");
    peers.machines[1].expect_error("pin set --role user --pin-file token-pin", 17, "m5 ('p0')");
    // The machine's client ends with its member, also if only the data is lost.
    fs::remove_dir_all(peers.machines[0].path("data")).expect("deletes");
    peers.start(0, options);
    peers.expect_log(0, "is set up as m6");
    assert!(peers.clients(0).len() == 4 && peers.clients(0)[0] == "2-p0-m6");
    let machine_of = |name| peers.machines[0].json(&format!("client show {name}"))["machine"].take();
    assert_eq!(["2-p0-m6", "p0-m6"].map(machine_of), [json!("m6"), json!(null)]);
    assert!(!peers.machines[0].path("user-pin").exists(), "applications would read an old PIN");
    peers.machines[0].sign_as("client", &peers.machines[1].text_of("token-pin")).expect("signs");
}

#[test]
fn peer_of_a_locked_group_waits_for_its_ceremony() {
    let (mut peers, vault) = (Peers::new(2), Member::new());
    vault.json("recovery-key create --out key");
    for at in 0..2 {
        fs::copy(vault.path("key/recovery.pem"), peers.machines[at].path("in/recovery.pem")).expect("copies");
        peers.start(at, "--recovery-key in/recovery.pem --locked --accept-token p0,p1");
    }
    peers.expect_log(1, "is set up as m2");
    let status = peers.machines[0].json("status");
    assert!(
        status["lock"]["waiting"] == json!(["m2"]) && status["members"][1]["in_sync"] == false,
        "{status:#}"
    );
}

#[test]
fn single_peer_forms_a_group() {
    let mut peers = Peers::new(1);
    peers.start(0, "--no-recovery-key --rejoin");
    peers.expect_log(0, "is set up as m1");
    peers.machines[0].json("key create ec:p256 --label kept");
    peers.sign_at(0);
}

#[test]
fn options_that_form_a_group_restore_it_once() {
    let (mut old, mut peers) = (Member::bare(), Peers::new(3));
    old.set_up_new_group(ports::free_port(), "--label shop", "");
    old.json("key create ec:p256 --label kept");
    old.json("backup create in/keys.backup");
    assert_eq!(old.stop(), Some(0));
    let start = |peers: &mut Peers, at: usize, options: &str| {
        for name in ["in/keys.backup", "in/recovery.key", "in/recovery.pem"] {
            fs::copy(old.path(name), peers.machines[at].path(name)).expect("copies");
        }
        private(&peers.machines[at].path("in/pin"), &old.text_of("user-pin"));
        peers.start(at, &format!("--label shop --group-pin-file in/pin --rejoin --only-join {options}"));
    };
    let restore = "--restore in/keys.backup --recovery-key in/recovery.key";
    let expect_refusal = |peers: &mut Peers, at: usize, text: &str| {
        start(peers, at, restore);
        peers.expect_log(at, text);
        assert_eq!(peers.machines[at].child.take().expect("ran").wait().expect("ends").code(), Some(4));
        assert!(!peers.machines[at].path("data/identity").exists());
    };

    expect_refusal(&mut peers, 1, "only the first peer restores");
    start(&mut peers, 0, restore);
    start(&mut peers, 1, "--recovery-key in/recovery.pem");
    peers.expect_log(0, &format!("waits for its peers: {}", peers.addresses[2]));
    assert!(!peers.machines[0].path("data/identity").exists(), "a silent peer may have a group");
    start(&mut peers, 2, "--recovery-key in/recovery.pem");
    (0..3).for_each(|at| peers.expect_log(at, "is set up as"));
    (0..3).for_each(|at| peers.sign_at(at));
    assert!(!peers.machines[0].path("restored").exists(), "the peers' clients need no other keys");

    peers.machines[0].stop();
    start(&mut peers, 0, restore);
    peers.expect_log(0, "the member exists");
    peers.machines[1].wait_for_status(|status| status["members"][0]["answers"] == true);
    peers.machines[0].stop();
    peers.machines[0] = Peers::empty_machine();
    expect_refusal(&mut peers, 0, "has a group, so nothing was restored");
    assert_eq!(peers.machines[1].json("status")["members"].as_array().map(Vec::len), Some(3));
    start(&mut peers, 0, "--recovery-key in/recovery.pem");
    // A restore skips 1,000 member ids.
    peers.expect_log(0, "is set up as m1004");
    peers.sign_at(0);
}

#[test]
fn faulty_options_of_peers_write_nothing() {
    let (mut machine, port) = (Peers::empty_machine(), ports::free_port());
    private(&machine.path("in/short"), "too short");
    private(&machine.path("in/pin"), "1");
    let both = format!("127.0.0.1:{port},127.0.0.1:{} --join-secret-file", ports::free_port());
    for (options, code, text) in [
        (format!("{both} in/secret --serve"), 2, "needs the public --recovery-key"),
        (format!("{both} in/secret --no-recovery-key"), 2, "needs --serve"),
        (format!("{both} in/secret --new-group"), 2, "exclude each other"),
        (format!("{both} in/secret --restore in/backup --serve"), 2, "only the private recovery key"),
        (
            format!("{both} in/secret --no-recovery-key --serve --group-pin-file in/pin"),
            2,
            "--group-pin-file: ",
        ),
        (format!("{both} in/short --no-recovery-key --serve"), 3, "needs 32 to"),
        (
            "127.0.0.2,127.0.0.3 --join-secret-file in/secret --no-recovery-key --serve".into(),
            2,
            "lacks '127.0.0.1",
        ),
    ] {
        machine.set_up(port, &format!("--peers {options}"), code, text);
    }
}

#[test]
fn peers_that_need_a_request_create_one_group_for_it() {
    let (mut peers, options) = (Peers::new(2), "--no-recovery-key --create-on-request --create-before 1");
    let request =
        |machine: &Member| machine.setup_command("--create-now").output().expect("runs").status.code();
    (0..2).for_each(|at| peers.start(at, options));
    peers.expect_log(0, "keyraft setup --create-now");
    assert_eq!([1, 0].map(|at| request(&peers.machines[at])), [Some(4), Some(0)]);
    (0..2).for_each(|at| peers.expect_log(at, "The group has 2 members"));
    assert_eq!(request(&peers.machines[0]), Some(4));
    assert!(!peers.machines[0].path("setup-create-group").exists());

    for at in 0..2 {
        peers.machines[at].stop();
        peers.machines[at] = Peers::empty_machine();
    }
    (0..2).for_each(|at| peers.start(at, options));
    peers.expect_log(0, "keyraft setup --create-now");
    peers.machines[0].stop();
    peers.start(0, &format!("{options}0000000000"));
    peers.expect_log(0, "The group has 2 members");
}

#[test]
fn repeated_setup_applies_what_has_changed_and_refuses_another_group() {
    let (mut machine, metrics) = (Member::bare(), format!("127.0.0.1:{}", ports::free_port()));
    machine.json("recovery-key create --out first");
    machine.set_up(ports::free_port(), "--new-group --recovery-key first/recovery.pem", 0, "is set up");
    let config = format!("# mine\n{}", machine.text_of("keyraft.toml"));
    fs::write(machine.path("keyraft.toml"), &config).expect("writes");
    machine.json("recovery-key create --out in");
    private(&machine.path("in/other"), SECRET);
    let first_pin = machine.text_of("user-pin");
    // As on a machine that has joined, or was restored.
    fs::rename(machine.path("recovery.pem"), machine.path("in/own.pem")).expect("moves");
    let repeat = |options: &str| machine.setup_command(&format!("--json {options}")).output().expect("runs");
    for other in [
        "--label other",
        "--locked",
        "--recovery-key in/recovery.pem",
        "--restore in/backup",
        "--name b",
        "--domain-secret-file in/other",
    ] {
        let refused = repeat(&format!("{other} --metrics {metrics}"));
        assert_eq!(
            (refused.status.code(), machine.text_of("keyraft.toml")),
            (Some(4), config.clone()),
            "{refused:?}"
        );
    }
    for (key, code) in [("in/recovery.pem", 4), ("in/own.pem", 0)] {
        let pipe = format!("{key}.pipe");
        assert!(
            Command::new("mkfifo")
                .args(["-m", "644"])
                .arg(machine.path(&pipe))
                .status()
                .expect("runs")
                .success()
        );
        let (path, text) = (machine.path(&pipe), machine.text_of(key));
        std::thread::spawn(move || fs::write(path, text));
        assert_eq!(repeat(&format!("--recovery-key {pipe}")).status.code(), Some(code), "{key}");
    }
    assert_eq!(repeat("--log-format yaml").status.code(), Some(2));
    let changed = [
        "--new-group --recovery-key in/own.pem",
        "--log-format json --group-pin-file in/other",
        "--log-format json",
    ]
    .map(|options| {
        serde_json::from_slice::<Value>(&repeat(options).stdout).expect("is JSON")["changed"].clone()
    });
    assert_eq!(changed, [false, true, false]);
    assert_eq!(
        [machine.text_of("user-pin"), machine.text_of("user-pin.replaced-1")],
        [SECRET.into(), first_pin]
    );

    fs::copy(machine.path("in/own.pem"), machine.path("recovery.pem")).expect("copies");
    let old = machine.json("recovery-key list")["keys"][0]["fingerprint"].take();
    machine.json(&format!("recovery-key replace {} in/recovery.pem", old.as_str().expect("is text")));
    let codes = ["recovery", "own"].map(|key| repeat(&format!("--recovery-key in/{key}.pem")).status.code());
    assert_eq!(codes, [Some(0), Some(4)]);

    let with_metrics = format!("--serve --metrics {metrics}");
    for (options, has_metrics) in
        [(with_metrics.as_str(), true), ("--serve", true), ("--serve --new-group", false)]
    {
        machine.stop();
        machine.serve_with(machine.setup_command(options));
        assert_eq!(std::net::TcpStream::connect(&metrics).is_ok(), has_metrics, "{options}");
    }
    assert!(machine.text_of("keyraft.toml").starts_with(&config));
}

/// As in a pod: only the volume is writable, the user has no name, and volume and secret belong to root and a group.
#[test]
fn member_starts_again_with_a_read_only_root_and_files_of_its_group() {
    if !root("a mount namespace") {
        return;
    }
    let (mut machine, port) = (Peers::empty_machine(), ports::free_port());
    fs::create_dir(machine.path("data")).expect("creates a directory");
    let pod = |machine: &Member, secret_group: u32, secret_mode: u32| {
        let script = format!(
            "chgrp -hR 4242 .; chmod -R g+rwX .; chgrp {secret_group} in/secret; chmod {secret_mode:o} in/secret
            mkdir -p in/tmp; mount -t tmpfs -o ro none in/tmp; mount -t tmpfs -o ro none /dev/shm
            TMPDIR=$PWD/in/tmp exec setpriv --reuid 1000680000 --regid 0 --groups 4242 ./keyraft --config keyraft.toml \
                setup --serve --new-group --no-recovery-key --data data --advertise 127.0.0.1:{port} \
                --domain-secret-file in/secret"
        );
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", &script]).current_dir(machine.dir.path()).stdin(Stdio::null());
        command
    };
    for (group, mode) in [(4242, 0o444), (4243, 0o440)] {
        let refused = pod(&machine, group, mode).output().expect("runs");
        assert!(String::from_utf8_lossy(&refused.stderr).contains("can be read by others"), "{refused:?}");
    }
    for _ in 0..2 {
        machine.serve_with(pod(&machine, 4242, 0o440));
        machine.wait_for_status(|status| {
            status["can_change"] == true && !machine.path("setup-unfinished").exists()
        });
        machine.json("key create aes:256");
        assert_eq!(machine.stop(), Some(0));
    }
}

#[test]
fn peer_and_job_wait_for_approval() {
    let (mut peers, office) = (Peers::new(3), Peers::empty_machine());
    office.json("recovery-key create --out vault");
    let options = "--recovery-key in/recovery.pem --rejoin --enroll-operators ann,job";
    let start = |peers: &mut Peers, at: usize| {
        private(&peers.machines[at].path("in/recovery.pem"), &office.text_of("vault/recovery.pem"));
        peers.start(at, options);
    };
    (0..3).for_each(|at| start(&mut peers, at));
    (0..3).for_each(|at| peers.expect_log(at, "The group has 3 members"));
    peers.machines[1].json("key create ec:p256 --label kept");
    let enroll = format!("operator enroll --peers {} --join-secret-file in/secret", peers.addresses[0]);
    office.json(&format!("{enroll} ann --out ann"));
    office.expect_error(
        &format!("{enroll} ann --out less --backup-only --timeout 5"),
        4,
        "operator remove ann",
    );
    office.json("--operator ann approval set --required 1 --approvers ann");

    let job = format!("{enroll} job --out job --backup-only");
    office.expect_error(&job, 16, "request 1");
    assert_eq!(office.json("--operator ann approval approve 1")["requester"], "join-secret");
    office.json(&job);
    office.json("--operator job backup create keys.backup");
    office.expect_error("--operator job key sign kept --in in/secret", 4, "backups");

    peers.machines[2].stop();
    peers.machines[2] = Peers::empty_machine();
    start(&mut peers, 2);
    for (request, step) in [(2, "remove the member"), (3, "invitation"), (4, "p2-m4")] {
        peers.expect_log(2, &format!("approval show {request}"));
        let approved = office.json(&format!("--operator ann approval approve {request}"));
        assert!(approved["steps"].to_string().contains(step), "{approved}");
    }
    peers.expect_log(2, "is set up as m4");
    peers.sign_at(2);
}
