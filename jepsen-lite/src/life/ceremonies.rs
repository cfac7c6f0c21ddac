//! Locks the group, holds ceremonies, and changes the recovery keys.

use super::operator::rows;
use super::operator::{Check, Checked, Life};
use super::recovery_keys::{KeyNames, NAMES, fingerprint, key_option, of_group};
use serde_json::Value;

impl Life<'_> {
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

    /// Adds, replaces or removes a key, and checks the result with a backup of this number.
    pub fn change_recovery_keys(&mut self, at: usize, verb: &str, number: u32) -> Checked {
        let Some(before) = self.latest_status(at) else { return Ok(()) };
        let mut wanted = of_group(&before);
        let choose = |keys: KeyNames| keys.iter().copied().cycle().nth(number as usize);
        let (old, new) = (choose(wanted.clone()), choose(&KeyNames::from(NAMES) - &wanted));
        let mut line = format!("recovery-key {verb}");
        if let Some(old) = old.filter(|_| verb != "add") {
            line += &format!(" {}", fingerprint(old));
            wanted.remove(old);
        }
        if let Some(new) = new.filter(|_| verb != "remove") {
            line += &format!(" @{new}.pem");
            wanted.insert(new);
        }
        let Some((file, printed)) = self.begin_ceremony(at, &line) else { return Ok(()) };
        if !printed["ceremony"].is_null() && !self.finish_ceremony(at, &file, &printed)? {
            return Ok(());
        }
        let Some(after) = self.latest_status(at) else { return Ok(()) };
        if of_group(&after) != wanted || after.smk.current <= before.smk.current {
            return Check::Effects.fails(format!("{} is for {:?}", after.smk.current, of_group(&after)));
        }
        if self.back_up(at, number)? && self.backups[&number].recovery_keys != wanted {
            return Check::Effects.fails(format!("the next backup is not for {wanted:?}"));
        }
        self.count(if printed["ceremony"].is_null() {
            "recovery keys changed"
        } else {
            "recovery keys changed by a ceremony"
        });
        Ok(())
    }
}
