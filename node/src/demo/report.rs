//! The output of the demo: its steps with times, and the number of successful checks.

use crate::exit::{CommandError, Exit, Result};
use keyraft_core::clock::Clock;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Write;
use std::time::{Duration, Instant};

pub struct DemoReport {
    started: Instant,
    /// Where the steps are printed, if anywhere.
    stream: Option<Stream>,
    checks: Vec<String>,
    summary_lines: Vec<(String, String)>,
    /// Signatures that were verified outside of the tokens.
    pub verified: usize,
}

pub enum Stream {
    Output,
    /// Standard error, which leaves standard output to the JSON.
    Error,
}

pub fn format_time(time: Duration) -> String {
    if time < Duration::from_secs(1) {
        format!("{} ms", time.as_millis())
    } else {
        format!("{:.2} s", time.as_secs_f64())
    }
}

impl DemoReport {
    pub fn new(stream: Option<Stream>) -> Self {
        Self { started: Clock.now(), stream, checks: Vec::new(), summary_lines: Vec::new(), verified: 0 }
    }

    pub fn print_step(&self, line: impl Display) {
        let since = Clock.now().saturating_duration_since(self.started).as_secs_f64();
        self.print_line(&format!("{since:7.2} s  {line}"));
    }

    pub fn print_line(&self, line: &str) {
        let line = keyraft_core::escape::lines(line);
        // If the reader has closed its end (`| head`), the demo must still end its processes.
        let _ = match self.stream {
            Some(Stream::Output) => writeln!(std::io::stdout(), "{line}"),
            Some(Stream::Error) => writeln!(std::io::stderr(), "{line}"),
            None => Ok(()),
        };
    }

    /// Checks a condition. The demo ends if it is false.
    pub fn check(&mut self, is_ok: bool, description: impl Display) -> Result<()> {
        if is_ok {
            self.print_line(&format!("           ok  {description}"));
            self.checks.push(description.to_string());
            return Ok(());
        }
        self.print_line(&format!("       FAILED  {description}"));
        let remedy = "run it again with --keep or --dir to keep its directory with the logs";
        Err(CommandError::new(Exit::CheckFailed, format!("a check failed: {description}"), remedy))
    }

    pub fn add_summary_line(&mut self, name: impl Display, value: impl Display) {
        self.summary_lines.push((name.to_string(), value.to_string()));
    }

    /// The summary after all checks have succeeded.
    pub fn summary(&self) -> Value {
        self.print_line("\nWhat was checked");
        let width = self.summary_lines.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
        for (name, value) in &self.summary_lines {
            self.print_line(&format!("  {name:width$}  {value}"));
        }
        let count = self.checks.len();
        self.print_line(&format!("\n{count} of {count} checks passed"));
        let facts = self.summary_lines.iter().cloned().collect();
        crate::output::to_json(Summary { passed: count, failed: 0, checks: self.checks.clone(), facts })
    }
}

fields! {
    struct Summary { passed: usize, failed: usize, checks: Vec<String>, facts: BTreeMap<String, String> }
}
