//! `setup` without systemd: a new group gets partitions and clients, and is restored on a bare machine.

use super::{Member, ports, private, use_test_keys};
use serde_json::json;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// As root, setup needs the accounts of the package.
const NOBODY: u32 = 65_534;
const RESTORE: &str = "--restore in/keys.backup --recovery-key in/recovery.key";
const WEEK: u64 = 7 * 86_400;

fn succeed(command: &mut Command) {
    assert!(command.status().expect("runs").success(), "{command:?}");
}

impl Member {
    /// A machine with an empty directory `in`, and with the program where every user can run it.
    pub(super) fn bare() -> Self {
        let machine = Self { dir: tempfile::tempdir().expect("creates a directory"), child: None };
        fs::create_dir(machine.path("in")).expect("creates a directory");
        succeed(Command::new("cp").arg(env!("CARGO_BIN_EXE_keyraft")).arg(machine.path("keyraft")));
        machine
    }

    pub(super) fn setup_command(&self, options: &str) -> Command {
        let mut command = Command::new(self.path("keyraft"));
        command.args(format!("--config keyraft.toml setup --data data {options}").split(' '));
        // Serving a member that is set up creates no token, and would only use up the keys.
        if options != "--serve" {
            use_test_keys(&mut command);
        }
        self.without_root(command)
    }

    pub(super) fn without_root(&self, mut command: Command) -> Command {
        command.env("KEYRAFT_NAME", "a");
        command.current_dir(self.dir.path()).env_remove("KEYRAFT_SOCKET").env_remove("NOTIFY_SOCKET");
        if rustix::process::geteuid().is_root() {
            succeed(Command::new("chown").args(["-R", &NOBODY.to_string()]).arg(self.dir.path()));
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    /// Expects this exit code and text. Starts the member after a success.
    pub(super) fn set_up(&mut self, port: u16, options: &str, code: i32, expected: &str) {
        let options = format!("--listen 127.0.0.1:{port} --advertise 127.0.0.1:{port} {options}");
        let output = self.setup_command(&options).output().expect("runs");
        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{}: {text}", output.status);
        if code == 0 {
            self.serve_with(self.setup_command("--serve"));
        } else {
            assert!(
                ["keyraft.toml", "data", "setup-unfinished"].iter().all(|name| !self.path(name).exists())
            );
        }
    }

    /// Creates a group whose recovery key is in the directory `in`.
    pub(super) fn set_up_new_group(&mut self, port: u16, options: &str, expected: &str) {
        self.json("recovery-key create --out in");
        let options = format!("--new-group --recovery-key in/recovery.pem {options}");
        self.set_up(port, options.trim_end(), 0, expected);
    }

    pub(super) fn expect_text(&self, line: &str, expected: &str) {
        let text = String::from_utf8(self.run_ok(line, b"")).expect("prints text");
        assert!(text.contains(expected), "keyraft {line}: {text}");
    }

    /// Signs as the client in a folder.
    pub(super) fn sign_as(&self, folder: &str, pin: &str) -> Result<(), keyraft::Error> {
        let options = keyraft::ConnectOptions::from_file(self.path(folder).join("client.toml"))?;
        tokio::runtime::Runtime::new().expect("starts").block_on(async {
            let group = keyraft::Group::connect_with(options.pin(pin))?;
            group.find("kept").await?.sign("message").await.map(drop)
        })
    }
}

#[test]
fn setup_restores_partitions_and_clients_on_a_bare_machine() {
    let (mut old, mut new, port) = (Member::bare(), Member::bare(), ports::free_port());
    old.set_up_new_group(port, "--label a;b", "can be restored for 7 days");
    let pin = fs::read_to_string(old.path("user-pin")).expect("was written");
    check_partitions(&old);
    check_grants(&old);
    old.json("key create ec:p256 --label kept");
    old.json("operator add ann --out ann");
    old.json("client add db --kmip");
    let db = old.json("client show db");
    old.json("backup create keys.backup");
    let ca = old.json("partition show ca");
    assert_eq!(old.stop(), Some(0));

    let backup = fs::read(old.path("keys.backup")).expect("reads");
    fs::copy(old.path("in/recovery.key"), new.path("in/recovery.key")).expect("copies");
    fs::write(new.path("in/keys.backup"), &backup[..backup.len() - 1]).expect("writes");
    new.set_up(port, RESTORE, 4, "keys.backup");
    fs::write(new.path("in/keys.backup"), backup).expect("writes");
    new.set_up(port, "--restore in/keys.backup", 2, "--recovery-key");
    new.set_up(port, &format!("{RESTORE} --new-group"), 2, "exclude each other");
    for other in ["--label other", "--locked"] {
        new.set_up(port, &format!("{RESTORE} {other}"), 2, "a restored group keeps");
    }
    new.set_up(port, RESTORE, 0, "setup --join");
    assert_eq!(new.json("partition show ca"), ca);
    assert!(new.json("client show db") == db && !new.path("restored/client-db").exists());
    assert!(!new.path("recovery.key").exists() && !new.path("restored/client-a-m1").exists());
    new.sign_as("client", &pin).expect("the machine's applications sign");
    new.sign_as("restored/client-web", &pin).expect("the new folder works");
    old.sign_as("web", &pin).expect_err("the old folder is suspended");
    new.json("client resume web");
    old.sign_as("web", &pin).expect("the old folder works again");
    new.json("client resume --all");
    old.sign_as("client", &pin)
        .expect_err("the lost machine's client has ended, although the new one has its name");
    new.expect_text("status", "('a') knows the user PIN and the security officer's PIN");
    new.json("client set web --revoke-old-keys");
    old.sign_as("web", &pin).expect_err("the old key has ended");

    new.expect_error("client add web --out web", 4, "--replace");
    new.expect_error("client add wbe --replace --out web", 5, "wbe");
    new.json("--operator restored/operator-ann client add web --replace --out web");
    new.sign_as("web", &pin).expect("the newest folder works");
    new.sign_as("restored/client-web", &pin).expect_err("was replaced");
    new.expect_error("operator add ann --out ann", 4, "--replace");
    new.json("operator add ann --replace --out ann");
    assert_eq!(new.json("--operator ann partition show ca"), ca);
    for folder in [old.path("ann"), new.path("restored/operator-ann")] {
        let refused = new.run(&format!("--timeout 2 --operator {} key list", folder.display()), b"");
        assert!(String::from_utf8_lossy(&refused.stderr).contains("--replace"), "{refused:?}");
    }
}

#[test]
fn setup_restores_a_group_with_its_rule_and_leaves_no_folder_of_an_approver() {
    let (mut old, mut new, port) = (Member::bare(), Member::bare(), ports::free_port());
    old.set_up_new_group(port, "--label shop", "");
    let pin = fs::read_to_string(old.path("user-pin")).expect("was written");
    old.json("key create ec:p256 --label kept");
    old.json("client add web --out web");
    for name in ["ann", "bob", "job"] {
        old.json(&format!("operator add {name} --out {name}"));
    }
    old.json("approval set --required 2 --approvers ann,bob");
    old.json("backup create keys.backup");
    assert_eq!(old.stop(), Some(0));

    fs::copy(old.path("keys.backup"), new.path("in/keys.backup")).expect("copies");
    fs::copy(old.path("in/recovery.key"), new.path("in/recovery.key")).expect("copies");
    new.set_up(port, RESTORE, 0, "client resume");
    for folder in ["client", "restored/client-web"] {
        new.sign_as(folder, &pin).expect("the recovery key has approved the new folder");
    }
    let has_folder = |name| new.path(&format!("restored/operator-{name}")).exists();
    assert_eq!(["ann", "bob", "job"].map(has_folder), [false, false, true]);
    assert_eq!(new.json("approval list")["requests"], json!([]));
    assert_eq!(new.run("key delete kept", b"").status.code(), Some(16));
}

#[test]
fn restore_that_is_chosen_on_the_terminal_takes_the_private_key_from_the_option() {
    let (mut old, mut new, port) = (Member::bare(), Member::bare(), ports::free_port());
    old.set_up_new_group(port, "", "");
    old.json("key create ec:p256 --label kept");
    old.json("backup create in/keys.backup");
    assert_eq!(old.stop(), Some(0));
    for name in ["in/keys.backup", "in/recovery.key"] {
        fs::copy(old.path(name), new.path(name)).expect("copies");
    }
    fs::write(new.path("typed"), "restore\nin/keys.backup\n\n\n\n").expect("writes");
    let line = format!(
        "./keyraft --config keyraft.toml setup --data data --recovery-key in/recovery.key \
         --listen 127.0.0.1:{port} --advertise 127.0.0.1:{port}"
    );
    let mut script = new.without_root(Command::new("script"));
    succeed(
        script.args(["-qec", &line, "/dev/null"]).stdin(fs::File::open(new.path("typed")).expect("opens")),
    );
    new.serve_with(new.setup_command("--serve"));
    new.sign_as("client", &fs::read_to_string(old.path("user-pin")).expect("was written")).expect("signs");
}

fn check_partitions(member: &Member) {
    assert_eq!(member.json("partition show default")["uri"], "pkcs11:token=a%3Bb");
    private(&member.path("short"), "123");
    member.expect_error("partition create ca --pin-file so-pin --so-pin-file short", 2, "4 to 255");
    for time in ["30", "1ms", "11years"] {
        member.expect_error(&format!("partition create ca --keep-deleted {time}"), 2, "'off'");
    }
    member.expect_error("partition show ca", 5, "partition list");
    let ca = member.json("partition create ca --pin-file so-pin --objects 9");
    assert!(ca["has_user_pin"] == true && ca["has_so_pin"] == false && ca["slot"].is_u64(), "{ca}");
    assert_eq!(ca["keep_deleted_seconds"], WEEK);
    member.expect_error("partition create ca", 4, "already exists");
    member.expect_error("partition set ca", 2, "--keep-deleted");
    let changed = member.json("partition set ca --keep-deleted 90d --calls 500");
    assert_eq!(changed["quotas"], json!({"objects": 9, "bytes": null, "calls": 500}));
    member.expect_text("partition list", "90d");
    member.expect_text("partition create brief --keep-deleted off", "keyraft pin set");
    assert_eq!(member.json("partition list")["partitions"][2]["keep_deleted_seconds"], 0);
    member.json("partition delete brief");
    member.expect_error("client add signer --out signer --partition brief", 5, "no partition 'brief'");
}

fn check_grants(member: &Member) {
    member.expect_text("client add signer --out signer --partition ca", "pkcs11:token=ca;");
    member.expect_text("client add web --out web", "the client web was added. Copy web to its machine");
    member.expect_text("client grant web --partition ca --role officer", "still an officer of 'default'");
    member.json("client grant uid:33 --partition ca --role user");
    assert_eq!(member.json("client revoke uid:33 --partition default")["grants"], json!({"ca": "user"}));
    let list = member.json("client list");
    assert_eq!(list["clients"][1]["grants"], json!({"ca": "user"}));
    assert_eq!(list["clients"][2]["grants"], json!({"ca": "officer", "default": "officer"}));
    assert_eq!(list["socket_users"], json!([{"client": "uid:33", "grants": {"ca": "user"}}]));
    member.expect_text("client revoke web --partition default", "its oldest grant is now 'ca'");
    assert_eq!(member.json("client grant web --partition default --role user")["oldest_grant"], "ca");
    assert_eq!(member.json("client revoke web --partition ca")["oldest_grant"], "default");
    assert!(member.json("partition show default")["slot"].is_null());
}

#[test]
fn setup_restores_the_backups_of_all_releases() {
    let releases =
        fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/releases")).expect("lists");
    let archives = releases.map(|release| release.expect("lists").path().join("backup.tar.gz"));
    let archives: Vec<_> = archives.filter(|path| path.exists()).collect();
    assert!(!archives.is_empty(), "no backup is recorded");
    archives.iter().for_each(|archive| check_released_backup(archive));
}

fn check_released_backup(archive: &Path) {
    let mut machine = Member::bare();
    succeed(Command::new("tar").arg("-xf").arg(archive).current_dir(machine.path("in")));
    machine.set_up(ports::free_port(), RESTORE, 0, "the backup is intact");
    assert!(machine.json("status")["suspended_clients"].to_string().contains("client:web"));
    machine.json("client set web --login certificate");
    machine.sign_as("restored/client-web", "").expect("the new folder works");
    assert_eq!(machine.json("partition show default")["keep_deleted_seconds"], WEEK);
}

#[test]
fn join_names_an_outdated_pin_and_refuses_the_files_of_a_removed_member() {
    let (mut a, mut b) = (Member::bare(), Member::bare());
    a.set_up_new_group(ports::free_port(), "", "is set up");
    private(&a.path("in/pin"), "another-user-pin");
    a.json("pin set --role user --pin-file in/pin");
    fs::write(b.path("in/invitation"), a.run_ok("invite --with-secrets", b"")).expect("writes");
    let address = format!("127.0.0.1:{}", ports::free_port());
    let join = format!("--name b --join in/invitation --listen {address} --advertise {address}");
    let joined = b.setup_command(&join).output().expect("runs");
    assert!(String::from_utf8_lossy(&joined.stderr).contains("another user PIN"), "{joined:?}");

    b.child = Some(b.setup_command("--serve").spawn().expect("starts"));
    a.wait_for_status(|status| status["verdict"] == "ok");
    a.json("member remove b");
    b.wait_for_status(|status| status["summary"].to_string().contains("this member was removed"));
    b.stop();
    let again = b.setup_command(&join).output().expect("runs");
    let text = String::from_utf8_lossy(&again.stderr);
    assert!(again.status.code() == Some(4) && text.contains("was removed from its group"), "{again:?}");
}
