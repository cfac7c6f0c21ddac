//! Locks the group, and holds ceremonies.

use super::checks::rows;
use super::recovery_keys::{KeyNames, NAMES, fingerprint, key_option};
use super::run::{Check, Checked, Life};
use serde_json::Value;

impl Life<'_> {
    /// The fingerprint of the locked SMK, according to the last status on a machine.
    pub fn locked_smk(&self, at: usize) -> Option<String> {
        self.statuses.get(&at)?["lock"]["smk"].as_str().map(Into::into)
    }

    /// Begins a ceremony without the members that do not answer. Returns its file, and what the command has printed.
    pub fn request_ceremony(&mut self, at: usize, purpose: &str) -> Option<(String, Value)> {
        let command = match purpose {
            "lock" => "lock",
            "rotate" => "ceremony request --rotate",
            _ => "ceremony request",
        };
        self.begin_ceremony(at, command)
    }

    /// The same with any command that may begin one.
    pub fn begin_ceremony(&mut self, at: usize, command: &str) -> Option<(String, Value)> {
        let file = self.new_file();
        let mut line = format!("{command} --out {file}");
        for row in rows(self.statuses.get(&at)?) {
            if row["answers"] == false {
                line += &format!(" --without {}", row["member"].as_str()?);
            } else if command == "lock" {
                line += &format!(" --accept-token {}", row["name"].as_str()?);
            }
        }
        let request = self.command(at, &format!("{line} --timeout {}", self.patience(10).as_secs())).ok()?;
        Some((file, request))
    }

    pub fn hold_ceremony(&mut self, at: usize, purpose: &str) -> Checked {
        let Some((file, request)) = self.request_ceremony(at, purpose) else { return Ok(()) };
        self.finish_ceremony(at, &file, &request).map(drop)
    }

    /// Answers a request, and applies the answer. False if that may have had no effect.
    pub fn finish_ceremony(&mut self, at: usize, file: &str, request: &Value) -> Checked<bool> {
        let items = |field: &str| request[field].as_array().into_iter().flatten();
        let mut confirmed = Vec::from_iter(items("receivers").map(|row| &row["fingerprint"]));
        let able = KeyNames::from_iter(
            NAMES.into_iter().filter(|name| items("recovery_keys").any(|key| *key == fingerprint(name))),
        );
        if items("new_recovery_keys").count() > 0 {
            confirmed.extend(items("new_recovery_keys"));
        } else if able.len() > 1 && request["purpose"] != "deliver" {
            confirmed.extend(items("recovery_keys"));
        }
        let confirmed = Vec::from_iter(confirmed.into_iter().filter_map(Value::as_str)).join(",");
        let key = key_option("recovery-key", &able, at);
        let out = self.new_file();
        let line = format!("ceremony answer {file} {key} --out {out} --confirm {confirmed}");
        let answer = self.command(at, &line).or_else(|error| Check::Effects.fails(error))?;
        let line = format!("ceremony apply {out} --wait --timeout {}", self.patience(8).as_secs());
        match self.command(at, &line) {
            Ok(applied) if !answer["new_smk"].is_null() && applied["lock"]["smk"] != answer["new_smk"] => {
                Check::Effects.fails(format!("the locked SMK is not {}: {applied}", answer["new_smk"]))
            }
            applied => Ok(applied.is_ok()),
        }
    }
}
