//! Rules that commands show, as scripts with recorded output. The commands are the program's own code, and the members are
//! simulated, so a script starts no member process and never waits.
//!
//! Each file `TOPIC/NAME.txt` is a script, and needs no compilation. `KEYRAFT_SCRIPT=WORD` selects the scripts with this word
//! in their path, and `KEYRAFT_UPDATE_SCRIPTS=1` rewrites their recordings. Read a new recording, because it accepts whatever
//! was printed. Exit codes and conditions are written by hand, and are never rewritten.
//!
//! | line | meaning |
//! | --- | --- |
//! | `a: key list` | runs a command on the machine `a`, `b`, `c` or `d`. It has to succeed |
//! | `a 5: key show none` | the same with another exit code |
//! | `a: key list \| text` | records the result |
//! | `a: status \| has WORDS` | asserts that the result has these words. `lacks` is the opposite |
//! | `a: key list \| /objects/*/label /quorum=true` | records a part of the JSON, and asserts the value of another one |
//! | `a: export > FILE` | writes the result to a file |
//! | `until a: status \| /verdict="ok"` | repeats a command until its exit code and its conditions hold |
//! | `take NAME POINTER` | sets `$NAME` to a part of the last command's JSON |
//! | `quote NAME BEFORE...AFTER` | sets it to what stands between these texts in the last command's error |
//! | `start a`, `stop a`, `kill a`, `isolate a`, `wait SECONDS` | what happens to a machine, and to the time |
//! | `file NAME TEXT` | writes a file with this text and the following lines that begin with `>` |
//! | `sh LINE` | runs a line of the shell, and records its output. It has the real `keyraft`, for work without a member |
//! | `define NAME` | makes the following lines that begin with `>` a directive, in which `$ARGS` is the rest of its line |
//!
//! In a pointer, `*` selects all elements of a list, and `[who=root,action=key create]` those with these fields. A list also
//! has `last` and `count`, and several JSON values are a list. The indented lines are the recording, which has all that
//! commands print on standard error, unless they succeed and their JSON is selected. Long numbers in hexadecimal are random, so
//! they appear as the variable that has them, or as `<hex1>`, `<hex2>` and so on. `common.txt` runs before every script.
//!
//! The simulated token has AES, HMAC and Ed25519 keys. A test needs real processes for other keys, for TLS, for standard input
//! and terminals, for the module and the library, which `value watch` uses, for an operator that ends its own
//! access, and for what the program prints around a command: the request that waits for approval, the warning of a list without
//! a quorum, and the errors of commands for stopped members.

mod recording; // selects what is recorded, and replaces what is random (pure)
mod runner; // executes the lines

use keyraft_jepsen_lite::sim::SimulatedSite;
use keyraft_jepsen_lite::sim::parts::in_simulation;
use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const UPDATE: &str = "KEYRAFT_UPDATE_SCRIPTS";
/// A process can run only one simulation, so the test starts itself again for each script. This names the directory with
/// the script, and with the files for the standard output and error of that process.
const DIRECTORY: &str = "KEYRAFT_SCRIPT_DIRECTORY";
/// Not 0, which a process also returns if it has run no test.
const PASSED: i32 = 42;
const SEED: u64 = 1;

#[test]
fn commands_print_what_is_recorded() {
    if let Some(dir) = env::var_os(DIRECTORY) {
        let result =
            in_simulation(SEED, |machines| runner::run(SimulatedSite::new(SEED, machines)?, dir.as_ref()));
        std::process::exit(result.inspect_err(|why| eprintln!("{why}")).map_or(1, |()| PASSED));
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios/scripts");
    let mut scripts =
        Vec::from_iter(list(&root).filter(|topic| topic.is_dir()).flat_map(|topic| list(&topic)));
    let word = env::var("KEYRAFT_SCRIPT").unwrap_or_default();
    scripts.retain(|path| path.strip_prefix(&root).is_ok_and(|name| name.to_string_lossy().contains(&word)));
    scripts.sort();
    assert!(!scripts.is_empty(), "no script is selected");
    let failures = Vec::from_iter(scripts.iter().filter_map(|script| {
        check(script, &root.join("common.txt")).err().map(|why| format!("{}: {why}", script.display()))
    }));
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

fn list(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).expect("lists").map(|entry| entry.expect("lists").path())
}

fn check(script: &Path, common: &Path) -> Result<(), String> {
    let dir = tempfile::tempdir().expect("is created");
    let path = |name: &str| dir.path().join(name);
    fs::copy(script, path("script")).and_then(|_| fs::copy(common, path("common"))).expect("is copied");
    let status = Command::new(env::current_exe().expect("is known"))
        .args(["--exact", std::thread::current().name().expect("is the name of the test"), "--nocapture"])
        .arg("--test-threads=1")
        .env(DIRECTORY, dir.path())
        .env_remove("KEYRAFT_OPERATOR")
        .env_remove("KEYRAFT_SOCKET")
        .stdin(Stdio::null())
        .stdout(File::create(path("stdout")).expect("is created"))
        .stderr(File::create(path("stderr")).expect("is created"))
        .status()
        .expect("starts");
    let read = |name: &str| fs::read_to_string(path(name)).unwrap_or_default();
    let (recorded, printed) = (read("script"), read("printed"));
    if status.code() != Some(PASSED) {
        let last = |text: &str| {
            Vec::from_iter(text.lines().skip(text.lines().count().saturating_sub(12))).join("\n")
        };
        return Err(format!("it has failed after\n{}\n---\n{}", last(&printed), last(&read("stderr"))));
    }
    if printed == recorded {
        return Ok(());
    }
    if env::var_os(UPDATE).is_some() {
        return fs::write(script, printed).map_err(|error| error.to_string());
    }
    let diff =
        Command::new("diff").arg("-u").args([path("script"), path("printed")]).output().expect("runs diff");
    Err(format!(
        "the output differs. If that is intended, set {UPDATE}=1:\n{}",
        String::from_utf8_lossy(&diff.stdout)
    ))
}
