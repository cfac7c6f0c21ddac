//! Locks the group, and holds ceremonies.

use super::checks::rows;
use super::run::{Check, Checked, Life, RECOVERY_KEY};
use serde_json::Value;

impl Life<'_> {
    /// The fingerprint of the locked SMK, according to the last status on a machine.
    pub fn locked_smk(&self, at: usize) -> Option<String> {
        self.statuses.get(&at)?["lock"]["smk"].as_str().map(Into::into)
    }

    /// Begins a ceremony without the members that do not answer. Returns its file, and what the command has printed.
    pub fn request_ceremony(&mut self, at: usize, purpose: &str) -> Option<(String, Value)> {
        let file = self.new_file();
        let mut line = match purpose {
            "lock" => format!("lock --out {file}"),
            "rotate" => format!("ceremony request --rotate --out {file}"),
            _ => format!("ceremony request --out {file}"),
        };
        for row in rows(self.statuses.get(&at)?) {
            if row["answers"] == false {
                line += &format!(" --without {}", row["member"].as_str()?);
            } else if purpose == "lock" {
                line += &format!(" --accept-token {}", row["name"].as_str()?);
            }
        }
        let request = self.command(at, &format!("{line} --timeout {}", self.patience(10).as_secs())).ok()?;
        Some((file, request))
    }

    pub fn hold_ceremony(&mut self, at: usize, purpose: &str) -> Checked {
        let Some((file, request)) = self.request_ceremony(at, purpose) else { return Ok(()) };
        let receivers = request["receivers"].as_array().into_iter().flatten();
        let confirmed = Vec::from_iter(receivers.filter_map(|row| row["fingerprint"].as_str())).join(",");
        let out = self.new_file();
        let line = format!("ceremony answer {file} {RECOVERY_KEY} --out {out} --confirm {confirmed}");
        let answer = self.command(at, &line).or_else(|error| Check::Effects.fails(error))?;
        let line = format!("ceremony apply {out} --wait --timeout {}", self.patience(8).as_secs());
        match self.command(at, &line) {
            Ok(applied) if !answer["new_smk"].is_null() && applied["lock"]["smk"] != answer["new_smk"] => {
                Check::Effects.fails(format!("the locked SMK is not {}: {applied}", answer["new_smk"]))
            }
            _ => Ok(()),
        }
    }
}
