//! Creates the reports of a run from its history: results.json, timeline.html, rate.svg and latency.svg.

mod plots; // rate.svg and latency.svg
mod spans; // the duration of faults, and the states of members
mod timeline; // timeline.html

use crate::checker::Findings;
use crate::history::History;
use crate::limits;
use serde_json::{Map, Value, json};
use std::fs::File;
use std::io::BufWriter;
use std::path::Path;

/// The file from which all others are created.
pub const HISTORY: &str = "history.jsonl";

fn error_at(path: &Path) -> impl Fn(std::io::Error) -> String + '_ {
    move |error| format!("{}: {error}", path.display())
}

fn create(path: &Path) -> Result<BufWriter<File>, String> {
    File::create(path).map(BufWriter::new).map_err(error_at(path))
}

/// The files of a run, in addition to the members' logs.
const REPORT_FILES: [&str; 6] =
    [HISTORY, "results.json", "timeline.html", "rate.svg", "latency.svg", "members.log"];

/// Creates the directory of a run, and removes the files of an earlier run.
///
/// # Errors
/// The directory cannot be created or written.
pub fn prepare_folder(dir: &Path) -> Result<(), String> {
    std::fs::create_dir_all(dir).map_err(error_at(dir))?;
    // Detects a directory that cannot be written before the run starts.
    drop(create(&dir.join(HISTORY))?);
    let entries = std::fs::read_dir(dir).map_err(error_at(dir))?;
    for entry in entries {
        let entry = entry.map_err(error_at(dir))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if REPORT_FILES.contains(&name.as_str()) || (name.starts_with("member-") && name.ends_with(".log")) {
            std::fs::remove_file(entry.path()).map_err(error_at(&entry.path()))?;
        }
    }
    Ok(())
}

/// Writes the history of a run.
pub fn save_history(dir: &Path, history: &History) -> Result<(), String> {
    std::fs::create_dir_all(dir).map_err(error_at(dir))?;
    let path = dir.join(HISTORY);
    history.write(create(&path)?).map_err(error_at(&path))
}

/// Runs all checkers on a history, and writes the reports.
///
/// # Errors
/// The history is inconsistent, or a file cannot be written.
pub fn create_reports(dir: &Path, history: &History) -> Result<Findings, String> {
    let findings = crate::checker::check_all(history, limits::STEPS_MAX)?;
    let path = dir.join("results.json");
    let text =
        serde_json::to_string_pretty(&results(history, &findings)).map_err(|error| error.to_string())?;
    std::fs::write(&path, text + "\n").map_err(error_at(&path))?;
    let path = dir.join("timeline.html");
    std::fs::write(&path, timeline::page(history, &findings)).map_err(error_at(&path))?;
    plots::rate(&dir.join("rate.svg"), history)?;
    plots::latency(&dir.join("latency.svg"), history)?;
    Ok(findings)
}

/// The verdict, the findings of all checkers, and the command that repeats the run.
fn results(history: &History, findings: &Findings) -> Value {
    let checkers = findings.all.iter().map(|finding| {
        let numbers =
            Map::from_iter(finding.numbers.iter().map(|(name, number)| (name.to_string(), json!(number))));
        let result = json!({
            "passes": finding.passes(), "looked": finding.checked, "wrong": finding.violations,
            "complaints": finding.complaints, "numbers": numbers,
        });
        (finding.name.to_string(), result)
    });
    let linearizability = &findings.linearizability;
    let window = linearizability.counterexample.as_ref().map(|record| {
        json!({"key": record.name, "from-event": record.called, "to-event": record.answered, "call": record.to_string()})
    });
    json!({
        "passes": findings.pass(),
        "verdict": linearizability.verdict.to_string(),
        "operations": linearizability.operations,
        "judged": linearizability.checked,
        "steps": linearizability.steps,
        "window": window,
        "checkers": Map::from_iter(checkers),
        "group": history.group(),
        "reproduce": history.group().map(|group| &group.command),
    })
}
