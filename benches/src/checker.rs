//! The linearizability checker of jepsen-lite and Porcupine, on the same histories. Each check is a process
//! that reads the file and prints its verdict. jepsen-lite is not a dependency of this crate, because it would
//! enable the test hooks in every build of the workspace.

use crate::goals::{Goal, Limit};
use crate::load::median;
use crate::members::{TempDirectory, write_private};
use crate::table::{self, print_progress};
use crate::{Options, programs};
use keyraft_core::clock::Clock;
use keyraft_node::exit::CommandError;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use tokio::process::Command;

/// The Go program that calls Porcupine. Its go.mod pins the version.
const PORCUPINE_FILES: [(&str, &str); 2] =
    [("go.mod", include_str!("../porcupine/go.mod")), ("main.go", include_str!("../porcupine/main.go"))];
const PORCUPINE_MODULE: &str = "github.com/anishathalye/porcupine";
/// The hardest history without an order in that module.
const HISTORY: &str = "test_data/kv/c50-bad.txt";
const VERDICT: &str = "not-linearizable";

/// The program that calls Porcupine, and the path of [`HISTORY`].
struct Porcupine {
    program: PathBuf,
    history: PathBuf,
}

/// Prints the table, and records the goal.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let jepsen_lite = programs::built_file("jepsen-lite", "keyraft-jepsen-lite")?;
    let dir = TempDirectory::new(&options.dir, "checker", options.log.is_some())?;
    print_progress("checker: building Porcupine");
    let porcupine = build_porcupine(dir.path()).await;
    let (seeds, rounds) = if options.quick { (1, 1) } else { (5, 9) };
    let measure = async |history: &Path| {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            ours.push(time_check(Command::new(&jepsen_lite).arg("check").arg(history)).await?);
            if let Ok(porcupine) = &porcupine {
                theirs.push(time_check(Command::new(&porcupine.program).arg(history)).await?);
            }
        }
        Ok::<_, CommandError>((median(ours), if theirs.is_empty() { f64::NAN } else { median(theirs) }))
    };
    let row = |history: String, (ours, theirs)| vec![history, format_millis(ours), format_millis(theirs)];
    let (ours, theirs) = match &porcupine {
        Ok(porcupine) => measure(&porcupine.history).await?,
        Err(_) => (f64::NAN, f64::NAN),
    };
    let mut rows = vec![row(format!("Porcupine's {HISTORY}"), (ours, theirs))];
    for seed in 1..=seeds {
        let history = generate_history(&jepsen_lite, dir.path(), seed).await?;
        rows.push(row(format!("generated, seed {seed}"), measure(&history).await?));
    }
    let heading = format!("Verdict on a history of 50 clients that is not linearizable, median of {rounds}");
    table::print(&heading, &["history", "jepsen-lite", "Porcupine"], &rows);
    Goal {
        what: "verdict on a history of 50 clients that has no order".into(),
        measured: format_millis(ours),
        other_side: match porcupine {
            Ok(_) => format!("Porcupine {}", format_millis(theirs)),
            Err(why) => format!("Porcupine not measured: {why}"),
        },
        goal: "faster than Porcupine",
        checks: vec![(ours / theirs, Limit::AtMost(1.0))],
    }
    .record();
    Ok(())
}

fn format_millis(millis: f64) -> String {
    if millis.is_nan() { "not measured".into() } else { format!("{millis:.1} ms") }
}

/// Downloads Porcupine and builds the program that calls it. The error is one line that says why that failed.
async fn build_porcupine(dir: &Path) -> Result<Porcupine, String> {
    for (name, text) in PORCUPINE_FILES {
        write_private(&dir.join(name), text).map_err(|error| error.message)?;
    }
    run_go(dir, &["build", "-mod=mod", "-buildvcs=false", "-o", "porcupine"]).await?;
    let module = run_go(dir, &["list", "-m", "-f", "{{.Dir}}", PORCUPINE_MODULE]).await?;
    let text =
        std::fs::read_to_string(Path::new(module.trim()).join(HISTORY)).map_err(|error| error.to_string())?;
    let (history, lines) =
        (dir.join("history.jsonl"), text.lines().map(convert_event).collect::<Option<String>>());
    write_private(&history, &lines.ok_or("its history has another format")?)
        .map_err(|error| error.message)?;
    Ok(Porcupine { program: dir.join("porcupine"), history })
}

/// Converts a line such as `{:process 0, :type :ok, :f :get, :key "4", :value "x 0 1 y"}` to one of jepsen-lite.
fn convert_event(line: &str) -> Option<String> {
    let values = line
        .trim_end_matches('}')
        .split(", ")
        .map(|field| Some(field.split_once(' ')?.1.trim_start_matches(':')));
    let [process, kind, op, name, text] = values.collect::<Option<Vec<_>>>()?[..] else { return None };
    let (event, body) = match (kind, op) {
        ("invoke", "get") => ("call", format!(r#"{{"op":"get-text","name":{name}}}"#)),
        ("invoke", _) => ("call", format!(r#"{{"op":"{op}-text","name":{name},"text":{text}}}"#)),
        (_, "get") => ("end", format!(r#"{{"text":{text}}}"#)),
        _ => ("end", r#""done""#.into()),
    };
    Some(format!("[0,{{\"{event}\":[{{\"client\":{process}}},{body}]}}]\n"))
}

/// Returns the output, or the error in one line.
async fn run_go(dir: &Path, arguments: &[&str]) -> Result<String, String> {
    let mut go = Command::new("go");
    // Its caches would be in the home directory, and those of modules read-only.
    go.env("GOCACHE", dir.join(".cache")).env("GOPATH", dir.join(".go")).env("GOFLAGS", "-modcacherw");
    let output = run_to_end(go.args(arguments).current_dir(dir)).await;
    let output = output.map_err(|e| format!("{} (apt-get install golang-go)", e.message))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("go {} failed: {}", arguments[0], stderr.split_whitespace().collect::<Vec<_>>().join(" ")))
}

async fn generate_history(jepsen_lite: &Path, dir: &Path, seed: u64) -> Result<PathBuf, CommandError> {
    let mut command = Command::new(jepsen_lite);
    let output = run_to_end(command.args(["generate", "--stale-reads", "--seed", &seed.to_string()])).await?;
    if !output.status.success() {
        return Err(unexpected_output(&command, "a history", &output));
    }
    let path = dir.join(format!("history-{seed}.jsonl"));
    write_private(&path, &String::from_utf8_lossy(&output.stdout))?;
    Ok(path)
}

/// The time of a check in milliseconds. A wrong verdict is an error.
async fn time_check(command: &mut Command) -> Result<f64, CommandError> {
    let start = Clock.now();
    let output = run_to_end(command).await?;
    let elapsed = Clock.now() - start;
    if String::from_utf8_lossy(&output.stdout).lines().last() != Some(VERDICT) {
        return Err(unexpected_output(command, VERDICT, &output));
    }
    Ok(elapsed.as_secs_f64() * 1000.0)
}

async fn run_to_end(command: &mut Command) -> Result<Output, CommandError> {
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    output.map_err(|e| CommandError::io(format!("starting {}", command.as_std().get_program().display()), &e))
}

fn unexpected_output(command: &Command, expected: &str, output: &Output) -> CommandError {
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    let what = format!("{:?} did not print {expected}: {stdout}{stderr}", command.as_std());
    CommandError::unexpected(what)
}
