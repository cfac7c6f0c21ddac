//! A process can run only one simulation, so a test starts itself again for each scenario and seed.

use super::group::{Group, PAUSE_DIR};
use super::operator::secret;
use keyraft_core::mutant::{Mutant, MutantGuard};
use keyraft_engine::member::InitGroup;
use keyraft_jepsen_lite::sim::parts::{PIN, in_simulation};
use std::cell::Cell;
use std::process::Command;

/// Tells the new process which scenario of its test to run, and the seed.
const SELECTED: &str = "KEYRAFT_SCENARIO";
/// Not 0, which a process also returns if it has run no scenario.
const PASSED: i32 = 42;

thread_local! {
    /// The scenarios that the test on this thread has begun.
    static BEGUN: Cell<u32> = const { Cell::new(0) };
}

/// Runs a script with a group whose members are all in sync. Member 0 is the primary. With 0 members, the script
/// adds the machines.
pub fn scenario(members: usize, script: impl FnOnce(&mut Group) + Send) {
    scenario_with(members, default_group(), script);
}

/// A group with the default options and the user PIN [`PIN`].
pub fn default_group() -> InitGroup {
    InitGroup { label: "keys".into(), user_pin: Some(secret(PIN)), ..InitGroup::default() }
}

/// Like [`scenario`], for another kind of group.
pub fn scenario_with(members: usize, init: InitGroup, script: impl FnOnce(&mut Group) + Send) {
    for result in run_seeds(members, init, script) {
        result.unwrap_or_else(|output| panic!("{output}"));
    }
}

/// Runs a script that must pass, and that must fail with the message of each defect once that is put back.
pub fn regression(members: usize, defects: &[(Mutant, &str)], script: fn(&mut Group)) {
    scenario(members, script);
    for &(defect, message) in defects {
        let with_defect = |group: &mut Group| {
            let _defect = MutantGuard::begin(defect);
            script(group);
        };
        for result in run_seeds(members, default_group(), with_defect) {
            let output = result.expect_err("the script does not reach its defect");
            assert!(output.contains(message), "{output}");
        }
    }
}

/// The result of each seed. An error has the members' log and the panic. Empty in the process of another scenario.
fn run_seeds(
    members: usize,
    init: InitGroup,
    script: impl FnOnce(&mut Group) + Send,
) -> Vec<Result<(), String>> {
    let number = BEGUN.replace(BEGUN.get() + 1);
    let Ok(selected) = std::env::var(SELECTED) else {
        let seeds =
            std::env::var("KEYRAFT_SCENARIO_SEEDS").map_or(1, |count| count.parse().expect("is a number"));
        return (1..=seeds).map(|seed| run_process(number, seed)).collect();
    };
    let Some(seed) = selected.strip_prefix(&format!("{number} ")) else { return Vec::new() };
    let seed = seed.parse().expect("is a seed");
    let result = in_simulation(seed, |dir| {
        let mut group = Group::form(members, init, seed, dir)?;
        script(&mut group);
        assert_eq!(group.simulation.exits, [], "members have exited by themselves");
        Ok(())
    });
    std::process::exit(result.inspect_err(|why| eprintln!("{why}")).map_or(1, |()| PASSED))
}

fn run_process(number: u32, seed: u64) -> Result<(), String> {
    let (thread, dir) = (std::thread::current(), tempfile::tempdir().expect("is created"));
    let output = Command::new(std::env::current_exe().expect("is known"))
        .args(["--exact", thread.name().expect("is the name of the test")])
        .args(["--include-ignored", "--nocapture", "--test-threads=1"])
        .env(SELECTED, format!("{number} {seed}"))
        .env(PAUSE_DIR, dir.path())
        .env("KEYRAFT_LOG", std::env::var("KEYRAFT_LOG").unwrap_or("info,openraft=off".into()))
        .output()
        .expect("starts");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    print!("{stdout}");
    if output.status.code() == Some(PASSED) {
        return Ok(());
    }
    let log = std::fs::read_to_string(dir.path().join("members.log")).unwrap_or_default();
    Err(format!("{log}\nscenario {number} of this test fails with seed {seed}:{stderr}"))
}
