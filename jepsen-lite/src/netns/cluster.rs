//! The processes, directories and secrets of the members. They are removed when this is dropped.

use super::disk::TestDisk;
use super::exit_reasons;
use super::leaks::TrafficScanner;
use super::member_client::MemberClient;
use super::net::Net;
use super::switch::LinkQuality;
use crate::limits;
use crate::workload::mark;
use keyraft_core::clock::Clock;
use keyraft_launcher::{self as launcher, MemberFiles, MemberProcess, SOFTHSM, TokenLibrary, free_port};
use keyraft_protocol::GroupStatus;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tempfile::TempDir;

/// The user's PIN of every token and of the group.
pub const PIN: &str = "user-pin-1234";
/// The group's label.
pub const LABEL: &str = "jepsen";
/// Size of a member's data directory if its disk is subject to faults, MiB.
const DISK_MIB: u64 = 96;
/// The path in Debian of the library that changes a process's clock.
const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// What the scheduled faults require.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultRequirements {
    /// A network namespace for each member. Otherwise all use the loopback interface.
    pub networks: bool,
    /// A disk for each member.
    pub disks: bool,
    /// SoftHSM tokens with this library, which simulates faults.
    pub shim: Option<PathBuf>,
    /// A separate clock for each member.
    pub clocks: bool,
    /// A recovery key, with which the group is locked.
    pub ceremonies: bool,
}

/// One member.
#[derive(Debug, Default)]
struct Member {
    child: Option<MemberProcess>,
    disk: Option<TestDisk>,
    /// The length of its log that was already processed, bytes.
    log_offset: u64,
    /// Why its process has exited by itself since the last call.
    exit_reasons: Vec<String>,
    /// True if the exit of the current process is already recorded.
    exit_recorded: bool,
}

/// All members.
#[derive(Debug)]
pub struct Cluster {
    program: PathBuf,
    members: Vec<Member>,
    /// The network between them, unless they use the loopback interface.
    net: Option<Net>,
    /// The address of each member.
    addresses: Vec<String>,
    requirements: FaultRequirements,
    dir: TempDir,
}

fn write_private(path: &Path, text: &str) -> Result<(), String> {
    launcher::write_private(path, text).map_err(|error| error.to_string())
}

impl Cluster {
    /// Creates directories, networks and configurations. Starts nothing.
    pub fn prepare(
        program: &Path,
        count: usize,
        requirements: FaultRequirements,
        seed: u64,
    ) -> Result<Self, String> {
        let require_file = |path: &str, package: &str| match Path::new(path).is_file() {
            true => Ok(()),
            false => Err(format!("{path} is missing: apt-get install {package}")),
        };
        requirements.shim.as_ref().map_or(Ok(()), |_| require_file(SOFTHSM, "softhsm2"))?;
        if requirements.clocks {
            require_file(FAKETIME, "libfaketime")?;
        }
        // The path of a socket must be short, whatever TMPDIR contains.
        let prefix = format!("kj{}-", std::process::id());
        let dir = tempfile::Builder::new().prefix(&prefix).tempdir_in("/tmp").map_err(|e| e.to_string())?;
        let net = match requirements.networks {
            true => Some(Net::new(count, seed, TrafficScanner::new(mark(seed)))?),
            false => None,
        };
        let addresses = match requirements.networks {
            true => (0..count).map(|index| format!("{}:7400", Net::address(index))).collect(),
            false => (0..count).map(|_| format!("127.0.0.1:{}", free_port())).collect(),
        };
        let program = program.into();
        let mut cluster = Self { program, members: Vec::new(), net, addresses, requirements, dir };
        write_private(&cluster.path("domain-secret"), "a secret of the fault tests, long enough")?;
        write_private(&cluster.path("so-pin"), "so-pin-5678")?;
        write_private(&cluster.path("user-pin"), PIN)?;
        for index in 0..count {
            let disk = cluster.prepare_member(index)?;
            cluster.members.push(Member { disk, ..Member::default() });
        }
        write_private(&cluster.path("client.toml"), &cluster.client_config())?;
        Ok(cluster)
    }

    /// Creates a member's directory and configuration, and its disk if necessary.
    fn prepare_member(&self, index: usize) -> Result<Option<TestDisk>, String> {
        let dir = self.dir_of(index);
        let data = dir.join("data");
        let library = match &self.requirements.shim {
            Some(shim) => TokenLibrary::Shim { shim, library: SOFTHSM },
            None => TokenLibrary::Embedded,
        };
        let files = MemberFiles {
            name: &format!("m{index}"),
            listen: self.addresses.get(index).map_or("", String::as_str),
            library,
            pin: PIN,
            domain: "jepsen",
            domain_secret: &self.path("domain-secret"),
            sections: "",
        };
        files
            .write(&dir)
            .and_then(|()| launcher::create_private_dir(&data))
            .map_err(|error| error.to_string())?;
        let disk = match self.requirements.disks {
            true => Some(TestDisk::mount(&data, &dir.join("image"), DISK_MIB)?),
            false => None,
        };
        self.set_token_faults(index, "")?;
        self.set_clock(index, 0)?;
        Ok(disk)
    }

    /// The directory of a member.
    fn dir_of(&self, index: usize) -> PathBuf {
        self.path(&format!("m{index}"))
    }

    /// The directory of a member's SoftHSM token.
    fn token_folder(&self, index: usize) -> PathBuf {
        self.path(&format!("m{index}/softhsm"))
    }

    /// Sets the faults of a member's token: rules for the shim, or none.
    pub fn set_token_faults(&self, index: usize, rules: &str) -> Result<(), String> {
        launcher::set_token_faults(&self.dir_of(index), rules).map_err(|error| error.to_string())
    }

    /// Changes a member's clock by this number of seconds.
    pub fn set_clock(&self, index: usize, seconds: i64) -> Result<(), String> {
        launcher::replace_private(&self.dir_of(index).join("clock"), &format!("{seconds:+}s\n"))
            .map_err(|error| error.to_string())
    }

    /// Slot 0 uses any member, slot 1 only the first one, and so on.
    fn client_config(&self) -> String {
        let sockets: Vec<String> =
            (0..self.count()).map(|index| format!("{:?}", self.socket(index))).collect();
        let slot = |sockets: &str| {
            format!("[[group]]\nsockets = [{sockets}]\ntimeout_ms = {}\n", limits::CALL_TIMEOUT_MS)
        };
        let single_slots: String = sockets.iter().map(|socket| slot(socket)).collect();
        format!("{}{single_slots}", slot(&sockets.join(", ")))
    }

    /// The number of members.
    pub fn count(&self) -> usize {
        self.members.len()
    }

    /// A path in the common directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The socket of a member.
    pub fn socket(&self, index: usize) -> PathBuf {
        self.path(&format!("m{index}/sock"))
    }

    pub fn sockets(&self) -> Vec<PathBuf> {
        (0..self.count()).map(|index| self.socket(index)).collect()
    }

    /// The last snapshot of a member, if there is one.
    pub fn snapshot(&self, index: usize) -> PathBuf {
        self.path(&format!("m{index}/data/snapshots/checkpoint"))
    }

    /// The log of a member.
    pub fn log(&self, index: usize) -> PathBuf {
        self.path(&format!("m{index}/log"))
    }

    /// Copies the logs of all members into a directory.
    pub fn keep_logs(&self, dir: &Path) {
        for index in 0..self.count() {
            // The run is valid without its logs.
            let _ = fs::create_dir_all(dir);
            let _ = fs::copy(self.log(index), dir.join(format!("member-{index}.log")));
        }
    }

    fn command(&self, index: usize) -> Result<Command, String> {
        let mut command = match &self.net {
            Some(net) => {
                let namespace = net.namespace(index).ok_or_else(|| format!("there is no member {index}"))?;
                // "ip netns exec" would create a separate mount namespace for the process, which would keep
                // an unmounted disk in use.
                let mut command = Command::new("nsenter");
                command.arg(format!("--net=/run/netns/{namespace}")).arg(&self.program);
                command
            }
            None => Command::new(&self.program),
        };
        launcher::select_member(&mut command, &self.dir_of(index));
        // Earlier releases would refuse the option of `init`, and ignore its variable.
        command.env("KEYRAFT_NO_RECOVERY_KEY", "true");
        if self.requirements.clocks {
            // The monotonic clock is not changed, because waiting threads would never wake up.
            command
                .env("LD_PRELOAD", FAKETIME)
                .env("FAKETIME_TIMESTAMP_FILE", self.path(&format!("m{index}/clock")));
            for name in ["FAKETIME_DONT_FAKE_MONOTONIC", "FAKETIME_NO_CACHE", "NO_FAKE_STAT"] {
                command.env(name, "1");
            }
        }
        // This program handles Ctrl-C and ends the members.
        command.current_dir(self.dir.path()).process_group(0);
        Ok(command)
    }

    /// Executes a command of a member, and returns its output.
    pub fn run_keyraft(&self, index: usize, arguments: &[&str], stop: &AtomicBool) -> Result<String, String> {
        self.run_within(index, arguments, stop, limits::COMMAND_TIMEOUT)
    }

    /// The same, but the command is killed after `limit`.
    pub fn run_within(
        &self,
        index: usize,
        arguments: &[&str],
        stop: &AtomicBool,
        limit: Duration,
    ) -> Result<String, String> {
        let command_line = arguments.join(" ");
        let mut child = self
            .command(index)?
            .args(arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("'keyraft {command_line}': {error}"))?;
        let end = Clock.now() + limit;
        while child.try_wait().map_err(|error| error.to_string())?.is_none() {
            if stop.load(Ordering::Relaxed) || Clock.now() > end {
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("'keyraft {command_line}' was killed: it was stopped, or took too long"));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let output = child.wait_with_output().map_err(|error| error.to_string())?;
        if !output.status.success() {
            return Err(format!(
                "'keyraft {command_line}': {}",
                String::from_utf8_lossy(&output.stderr).trim()
            ));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Creates the group: the first member, then the others join one by one.
    pub fn form(&mut self, stop: &AtomicBool, mut report_progress: impl FnMut(&str)) -> Result<(), String> {
        let so_pin = self.path("so-pin").display().to_string();
        report_progress("member 0 creates the group");
        let mut init = vec!["init", "--label", LABEL, "--create-token", "--token-so-pin-file", &so_pin];
        if self.requirements.ceremonies {
            self.run_keyraft(0, &["recovery-key", "create", "--out", "offline"], stop)?;
            init.extend(["--recovery-key", "offline/recovery.pem"]);
        }
        self.run_keyraft(0, &init, stop)?;
        self.start(0)?;
        self.wait_ready(0, stop)?;
        for index in 1..self.count() {
            report_progress(&format!("member {index} joins"));
            self.join(index, 0, stop)?;
        }
        let pin = self.path("user-pin").display().to_string();
        self.run_keyraft(0, &["pin", "set", "--role", "user", "--pin-file", &pin], stop)?;
        Ok(())
    }

    /// Lets a member join with an invitation from another one, and waits until it answers.
    pub fn join(&mut self, index: usize, sponsor: usize, stop: &AtomicBool) -> Result<(), String> {
        let output = self.run_keyraft(sponsor, &["--json", "invite"], stop)?;
        let json: serde_json::Value = serde_json::from_str(&output).map_err(|e| format!("invite: {e}"))?;
        let text = json["invitation"].as_str().ok_or("'keyraft invite' printed no invitation")?;
        write_private(&self.path("invitation"), text)?;
        let (path, so_pin) = (self.path("invitation"), self.path("so-pin"));
        let (path, so_pin) = (path.display().to_string(), so_pin.display().to_string());
        self.run_keyraft(index, &["join", &path, "--create-token", "--token-so-pin-file", &so_pin], stop)?;
        self.start(index)?;
        self.wait_ready(index, stop)
    }

    /// Restarts a member with an empty SoftHSM token.
    pub fn replace_token(&mut self, index: usize, stop: &AtomicBool) -> Result<(), String> {
        self.kill(index);
        let dir = self.token_folder(index);
        fs::remove_dir_all(&dir)
            .and_then(|()| fs::create_dir(&dir))
            .map_err(|e| format!("{}: {e}", dir.display()))?;
        self.run_keyraft(index, &["recover", "--create-token", "--token-so-pin-file", "so-pin"], stop)?;
        self.start(index)
    }

    /// Ends a member, and deletes its data and its token.
    pub fn wipe_member(&mut self, index: usize) -> Result<(), String> {
        self.kill(index);
        for dir in [self.path(&format!("m{index}/data")), self.token_folder(index)] {
            let file_error = |error: std::io::Error| format!("{}: {error}", dir.display());
            // The directory itself may be the mount point of a disk, which contains another directory.
            for entry in fs::read_dir(&dir).map_err(file_error)? {
                let path = entry.map_err(file_error)?.path();
                match path.is_dir() {
                    true if path.ends_with("lost+found") => {}
                    true => fs::remove_dir_all(&path).map_err(file_error)?,
                    false => fs::remove_file(&path).map_err(file_error)?,
                }
            }
        }
        Ok(())
    }

    /// Waits until a member answers and reports that all are in sync, so that the next one can join.
    fn wait_ready(&mut self, index: usize, stop: &AtomicBool) -> Result<(), String> {
        let mut client = MemberClient::new(self.socket(index));
        let end = Clock.now() + limits::COMMAND_TIMEOUT;
        let may_await_ceremony = self.requirements.ceremonies;
        let is_ready = |status: GroupStatus| {
            status.primary.is_some()
                && status.members.iter().all(|member| member.in_sync || may_await_ceremony)
        };
        while !client.status(limits::OBSERVATION_TIMEOUT).is_ok_and(is_ready) {
            if stop.load(Ordering::Relaxed) {
                return Err("stopped".into());
            }
            if Clock.now() > end || self.has_exited(index) {
                let log = fs::read_to_string(self.log(index)).unwrap_or_default();
                let last: Vec<&str> = log.lines().rev().take(3).collect();
                return Err(format!("member {index} does not answer: {}", last.join(" | ")));
            }
            std::thread::sleep(Duration::from_millis(25));
        }
        Ok(())
    }

    /// Starts a member's process unless it is running.
    pub fn start(&mut self, index: usize) -> Result<(), String> {
        let (command, dir) = (self.command(index)?, self.dir_of(index));
        let member = self.members.get_mut(index).ok_or_else(|| format!("there is no member {index}"))?;
        if member.child.is_none() {
            member.exit_recorded = false;
            member.child = Some(MemberProcess::start(command, &dir).map_err(|error| error.to_string())?);
        }
        Ok(())
    }

    /// True if a member's process has exited by itself.
    pub fn has_exited(&mut self, index: usize) -> bool {
        let child = self.members.get_mut(index).and_then(|member| member.child.as_mut());
        child.is_some_and(|child| child.exit_status().is_some())
    }

    /// The members whose processes have exited by themselves since the last call, with the reason.
    pub fn take_exit_reasons(&mut self) -> Vec<(usize, String)> {
        for index in 0..self.count() {
            self.record_exit(index);
        }
        let members = self.members.iter_mut().enumerate();
        members
            .flat_map(|(index, member)| member.exit_reasons.drain(..).map(move |why| (index, why)))
            .collect()
    }

    /// Records how a member's process has exited by itself.
    fn record_exit(&mut self, index: usize) {
        let log = self.log(index);
        let Some(member) = self.members.get_mut(index) else { return };
        member.exit_reasons.extend(exit_reasons::new_restart_reasons(&log, &mut member.log_offset));
        let status = member.child.as_mut().and_then(MemberProcess::exit_status);
        if let Some(status) = status.filter(|_| !member.exit_recorded) {
            member.exit_recorded = true;
            let text = fs::read_to_string(&log).unwrap_or_default();
            member.exit_reasons.push(exit_reasons::exit_reason(status, &text));
        }
    }

    /// Starts a member's process again if it has exited by itself.
    pub fn restart_if_exited(&mut self, index: usize) -> Result<(), String> {
        if self.has_exited(index) {
            self.kill(index);
        }
        self.start(index)
    }

    /// Kills a member with SIGKILL, and waits for its end.
    pub fn kill(&mut self, index: usize) {
        self.record_exit(index);
        drop(self.members.get_mut(index).and_then(|member| member.child.take()));
    }

    /// Stops a member with SIGSTOP, or continues it with SIGCONT.
    pub fn pause(&self, index: usize, pause: bool) -> Result<(), String> {
        let signal = if pause { Signal::STOP } else { Signal::CONT };
        let child = self.members.get(index).and_then(|member| member.child.as_ref());
        child.map_or(Ok(()), |child| {
            child
                .signal(signal)
                .and_then(|()| child.signal_supervisor(signal))
                .map_err(|error| format!("member {index}: {error}"))
        })
    }

    /// Sets the interrupted links, each from the first member to the second.
    pub fn set_cut_links(&self, cut: BTreeSet<(usize, usize)>) {
        self.net.iter().for_each(|net| net.switch.set_cut_links(cut.clone()));
    }

    /// Changes the quality of a member's links.
    pub fn change_link_quality(&self, member: usize, change: impl Fn(&mut LinkQuality)) {
        self.net.iter().for_each(|net| net.switch.change_quality(member, &change));
    }

    /// Removes the network. Returns the result of the search in its traffic.
    pub fn stop_network(&mut self) -> Result<TrafficScanner, String> {
        let scanner = self.net.as_mut().and_then(|net| net.switch.end());
        scanner.ok_or_else(|| "the switch between the members has exited by itself".into())
    }

    /// A member's disk, if it has one.
    pub fn disk(&mut self, index: usize) -> Result<&mut TestDisk, String> {
        let disk = self.members.get_mut(index).and_then(|member| member.disk.as_mut());
        disk.ok_or_else(|| format!("member {index} has no separate disk"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A process cannot exit while it waits for a hanging disk.
        for disk in self.members.iter_mut().filter_map(|member| member.disk.as_mut()) {
            disk.clear_faults();
        }
        for index in 0..self.members.len() {
            self.kill(index);
        }
    }
}
