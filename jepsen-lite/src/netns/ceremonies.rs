//! The ceremonies of real members, by an operator's commands and files.

use super::cluster::Cluster;
use super::member_client::MemberClient;
use crate::limits;
use crate::nemesis::ceremonies::LockedGroup;
use keyraft_core::clock::Clock;
use keyraft_core::domain::CeremonyPurpose;
use keyraft_protocol::{LockStatus, typed};
use std::fs;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

impl Cluster {
    fn run_step(&self, at: usize, line: &str, limit: Duration) -> Result<String, String> {
        self.run_within(at, &line.split(' ').collect::<Vec<_>>(), &AtomicBool::new(false), limit)
    }

    /// Only a member's own process sees its session objects, so the shim counts them at its next call.
    fn count_in_token(&self, index: usize) -> Result<usize, String> {
        let (file, end) =
            (self.path(&format!("m{index}/rules.count")), Clock.now() + limits::CEREMONY_STEP_TIMEOUT);
        // It need not exist.
        let _ = fs::remove_file(&file);
        self.set_token_faults(index, "* count times 1\n")?;
        while Clock.now() < end {
            if let Ok(count) = fs::read_to_string(&file).unwrap_or_default().parse() {
                return self.set_token_faults(index, "").map(|()| count);
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Err(format!("the token of member {index} was not inspected"))
    }
}

impl LockedGroup for Cluster {
    /// The name of its file.
    type Answer = String;

    fn statuses(&mut self) -> Vec<Result<LockStatus, String>> {
        let status = |index| {
            let typed = typed::lock_status();
            let answer =
                MemberClient::new(self.socket(index)).request(&typed.request, limits::OBSERVATION_TIMEOUT);
            answer
                .and_then(typed.read)
                .map(Option::unwrap_or_default)
                .map_err(|why| format!("member {index}: {why}"))
        };
        (0..self.count()).map(status).collect()
    }

    fn request(&mut self, at: usize, purpose: CeremonyPurpose, life_seconds: u32) -> Result<String, String> {
        let command = match purpose {
            CeremonyPurpose::Lock => "lock",
            CeremonyPurpose::Rotate => "ceremony request --rotate",
            _ => "ceremony request",
        };
        let mut names = (1..u32::MAX).map(|number| format!("request-{number}"));
        let file = names.find(|name| !self.path(name).exists()).unwrap_or_default();
        let line = format!("--json {command} --life {life_seconds}s --out {file}");
        let printed = self.run_step(at, &line, limits::CEREMONY_STEP_TIMEOUT)?;
        let printed: serde_json::Value =
            serde_json::from_str(&printed).map_err(|e| format!("{command}: {e}"))?;
        let receivers = printed["receivers"].as_array().into_iter().flatten();
        let confirmed = receivers.filter_map(|row| row["fingerprint"].as_str()).collect::<Vec<_>>().join(",");
        let line = format!(
            "ceremony answer {file} --recovery-key offline/recovery.key --confirm {confirmed} --out {file}.answer"
        );
        self.run_step(at, &line, limits::COMMAND_TIMEOUT).map(|_| format!("{file}.answer"))
    }

    fn apply(&mut self, at: usize, answer: &String, limit: Duration) -> Result<(), String> {
        self.run_step(at, &format!("ceremony apply {answer}"), limit).map(drop)
    }

    fn cancel(&mut self, at: usize) -> Result<(), String> {
        self.run_step(at, "ceremony cancel", limits::CEREMONY_STEP_TIMEOUT).map(drop)
    }

    fn count_ceremony_keys(&mut self) -> Result<usize, String> {
        (0..self.count()).map(|index| self.count_in_token(index)).sum()
    }
}
