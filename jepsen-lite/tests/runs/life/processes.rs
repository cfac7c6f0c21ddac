//! Lives of real members with embedded tokens. Every command is a run of the program.

use futures::future::{LocalBoxFuture, join_all};
use keyraft_core::clock::Clock;
use keyraft_core::domain::Release;
use keyraft_jepsen_lite::life::coverage::{Coverage, commands};
use keyraft_jepsen_lite::life::{Action, Counts, MACHINES, Progress, Script, Site, Steps, live};
use keyraft_node::engine::SocketClient;
use keyraft_node::exit::{CommandError, Exit};
use keyraft_node::member_client::MemberClient;
use keyraft_tests::group::write_private;
use keyraft_tests::{Group, POLL_INTERVAL, STEP_LIMIT, TokenKind, copy_folder, number_from_env};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

struct Processes {
    group: Group,
    runtime: Runtime,
    started: Instant,
    has_next_release: [bool; MACHINES],
}

impl Processes {
    fn new() -> Self {
        let group = Group::prepare(&[TokenKind::Embedded; MACHINES]);
        fs::create_dir(group.path("operator")).expect("creates a directory");
        let runtime = Builder::new_current_thread().enable_all().build().expect("creates a runtime");
        Self { group, runtime, started: Clock.now(), has_next_release: [false; MACHINES] }
    }

    fn select_release(&mut self, machine: usize) {
        let next = self.has_next_release[machine].then(|| ("KEYRAFT_NEXT_RELEASE".into(), "1".into()));
        self.group.environment = next.into_iter().collect();
    }

    fn set_peers(&self, machine: usize, secret: Option<u32>) {
        let read =
            |at: usize| fs::read_to_string(self.group.members[at].dir.join("keyraft.toml")).expect("reads");
        let address = |at| read(at).lines().find_map(|line| line.strip_prefix("listen = ").map(String::from));
        let (dir, mut config) = (&self.group.members[machine].dir, read(machine));
        config.truncate(config.find("\n[formation]").unwrap_or(config.len()));
        if let Some(number) = secret {
            let peers = Vec::from_iter((0..MACHINES).filter_map(address)).join(", ");
            config +=
                &format!("\n[formation]\npeers = [{peers}]\nsecret_file = \"join-secret\"\nrejoin = true\n");
            write_private(&dir.join("join-secret"), &format!("{number:032}"));
        }
        write_private(&dir.join("keyraft.toml"), &config);
    }

    fn answers(&self, machine: usize) -> bool {
        self.runtime.block_on(self.group.members[machine].socket.connect()).is_ok()
    }

    /// A member may refuse to start, so this also returns when its log has an error.
    fn start(&mut self, machine: usize) {
        let (end, logged) = (Clock.now() + STEP_LIMIT, self.group.members[machine].log().len());
        self.select_release(machine);
        self.group.spawn(machine);
        while !self.answers(machine) && !self.group.members[machine].log()[logged..].contains("error: ") {
            assert!(Clock.now() < end, "m{machine} does not start");
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Site for Processes {
    fn is_simulated(&self) -> bool {
        false
    }

    fn dir(&self) -> PathBuf {
        self.group.path("operator")
    }

    fn name(&self, machine: usize) -> String {
        self.group.members[machine].name.clone()
    }

    fn uid(&self) -> u32 {
        rustix::process::geteuid().as_raw()
    }

    fn now(&self) -> Duration {
        Clock.now() - self.started
    }

    fn socket(&self, machine: usize) -> MemberClient {
        MemberClient::clone(&SocketClient::new(self.group.members[machine].socket.path().to_path_buf()))
    }

    fn socket_paths(&self) -> Vec<PathBuf> {
        self.group.members.iter().map(|member| member.socket.path().to_path_buf()).collect()
    }

    fn run(&mut self, task: LocalBoxFuture<'_, ()>) {
        self.runtime.block_on(task);
    }

    fn command(&mut self, machine: usize, arguments: &[String]) -> Result<Value, CommandError> {
        self.select_release(machine);
        let arguments = Vec::from_iter(std::iter::once("--json").chain(arguments.iter().map(String::as_str)));
        let output = self.runtime.block_on(self.group.run(machine, &arguments));
        let exit = Exit::ALL.iter().find(|exit| i32::from(exit.code()) == output.code);
        match exit.unwrap_or_else(|| panic!("{output:?}")) {
            Exit::Done => Ok(serde_json::from_str(&output.stdout).expect("is JSON")),
            exit => Err(CommandError::new(*exit, output.stderr.trim(), "")),
        }
    }

    fn statuses(&mut self, machines: &[usize], limit: Duration) -> Vec<Option<Value>> {
        let seconds = limit.as_secs().to_string();
        let arguments = ["--json", "status", "--timeout", &seconds];
        let outputs =
            self.runtime.block_on(join_all(machines.iter().map(|at| self.group.run(*at, &arguments))));
        outputs.iter().map(|output| serde_json::from_str(&output.stdout).ok()).collect()
    }

    fn act(&mut self, machine: usize, action: Action<'_>) {
        let member = &self.group.members[machine];
        let (data, token) = (member.data(), member.token(TokenKind::Embedded));
        let saved = |name: &str| member.dir.join(format!("snapshot-{name}"));
        let remove = |dir: &PathBuf| dir.exists().then(|| fs::remove_dir_all(dir).expect("is removed"));
        match action {
            Action::Install(level) => self.has_next_release[machine] = level > Release::BUILT.newest_level,
            Action::SetPeers(secret) => self.set_peers(machine, secret),
            Action::Start => self.start(machine),
            Action::Stop if self.answers(machine) => self.runtime.block_on(self.group.stop(machine)),
            Action::Stop | Action::Kill => self.group.kill(machine),
            // All files have to be those of one moment.
            Action::Save(name) if member.process().is_some() => {
                self.group.pause(machine);
                copy_folder(&data, &saved(name));
                self.group.resume(machine);
            }
            Action::Save(name) => copy_folder(&data, &saved(name)),
            Action::RollBack { snapshot, with_token } => {
                let aside = member.dir.join("token-aside");
                let keeps_token = !with_token && fs::rename(&token, &aside).is_ok();
                remove(&data);
                copy_folder(&saved(snapshot), &data);
                if keeps_token {
                    remove(&token);
                    fs::rename(&aside, &token).expect("is moved");
                }
            }
            Action::LoseToken => drop(remove(&token)),
            Action::Erase => drop(remove(&data)),
            Action::KillAfter(_)
            | Action::CutPower
            | Action::Isolate(_)
            | Action::Compact
            | Action::UseSessionKeys
            | Action::ExpectGroup { .. } => {
                panic!("{action:?} is only simulated")
            }
        }
    }

    fn take_exits(&mut self) -> Vec<(usize, String)> {
        let panic = |at: usize| {
            self.group.members[at].log().lines().find(|line| line.contains("panicked")).map(Into::into)
        };
        (0..MACHINES).filter_map(|machine| Some((machine, panic(machine)?))).collect()
    }
}

fn assert_passes(seed: u64, steps: &Steps<'_>) -> Counts {
    let (mut counts, mut site, mut script) =
        (Counts::new(), Processes::new(), Script { seed, steps: Vec::new() });
    let result = live(&mut site, steps, &mut counts, &mut |progress| match progress {
        Progress::Step(step) => {
            println!("> {step}");
            script.steps.push(step.clone());
        }
        Progress::Detail(text) => println!("    {text}"),
    });
    result.unwrap_or_else(|violation| panic!("{violation}\n{script}"));
    counts
}

#[test]
fn key_ring_decrypts_exactly_with_the_versions_that_exist() {
    let script: Script = include_str!("key-ring.life").parse().expect("is a script");
    let counts = assert_passes(script.seed, &Steps::Given(&script.steps));
    for name in [
        "ciphertexts decrypted",
        "ciphertexts below the minimum",
        "ciphertexts without their version",
        "keyraft key restore",
        "keyraft key-ring create",
        "keyraft key-ring retire",
        "keyraft key-ring rotate",
        "keyraft key-ring set",
        "keys got back",
    ] {
        assert!(counts.contains_key(name), "no '{name}' in {counts:?}");
    }
    assert!(
        commands(Coverage::DrawnIfReal).all(|name| counts.contains_key(&format!("keyraft {name}"))),
        "{counts:?}"
    );
}

#[test]
fn mac_in_parts_outlives_its_member_but_not_its_key() {
    let script: Script = include_str!("macs.life").parse().expect("is a script");
    let counts = assert_passes(script.seed, &Steps::Given(&script.steps));
    assert_eq!(["MACs finished", "MACs without their key"].map(|name| counts[name]), [4, 1]);
}

#[test]
fn peers_return_after_a_removal_and_after_the_loss_of_a_disk() {
    let script: Script = include_str!("peers.life").parse().expect("is a script");
    let counts = assert_passes(script.seed, &Steps::Given(&script.steps));
    assert_eq!(
        ["removed members that have returned", "members replaced by peers"].map(|name| counts[name]),
        [2, 1]
    );
}

#[test]
fn drawn_life_passes() {
    let first = number_from_env("KEYRAFT_LIFE_SEED", 1);
    for seed in (first..).take(number_from_env("KEYRAFT_LIFE_SEEDS", 1)) {
        let counts =
            assert_passes(seed, &Steps::Drawn { seed, count: number_from_env("KEYRAFT_LIFE_STEPS", 12) });
        assert!(counts["checks with OK"] > 1, "{counts:?}");
    }
}
