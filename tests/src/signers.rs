//! An application whose threads sign through the module while a test causes faults.

use crate::group::write_private;
use crate::test_application::{TestApplication, client_command_with_config};
use crate::{POLL_INTERVAL, STEP_LIMIT};
use keyraft_core::clock::Clock;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// A running application. It is killed when this is dropped.
pub struct Signers(TestApplication);

impl Signers {
    /// Starts the application with a command for [`crate::test_application::program`]. It logs in, creates a key, and
    /// signs with it. Each thread pauses before each signature, which leaves processor time for the group.
    pub fn start(command: Command, config: &Path, threads: usize) -> Self {
        Self::start_load(Self::with_key(command, config), threads, "start-signing")
    }

    /// The same without pauses, so that the rate is that of the group.
    pub fn start_unpaced(command: Command, config: &Path, threads: usize) -> Self {
        Self::start_load(Self::with_key(command, config), threads, "start-unpaced-signing")
    }

    /// Starts an application for each configuration. All log in before any signs, because a new process waits only a
    /// few seconds for its first answer.
    pub fn start_all<const N: usize>(program: &Path, configs: [PathBuf; N], threads: usize) -> [Self; N] {
        let ready = configs.map(|config| Self::with_key(Command::new(program), &config));
        ready.map(|ready| Self::start_load(ready, threads, "start-signing"))
    }

    fn start_load((mut application, key): (TestApplication, String), threads: usize, load: &str) -> Self {
        application.request_ok(&format!("{load} {threads} {key}"));
        Self(application)
    }

    fn with_key(mut command: Command, config: &Path) -> (TestApplication, String) {
        command.env("XDG_CACHE_HOME", config.with_file_name("cache"));
        let mut application = TestApplication::start(client_command_with_config(command, config, "commands"));
        let session = application.login();
        let key = application.request_ok(&format!("ec {session} token signs"));
        (application, key)
    }

    /// The number of signatures of each thread.
    pub fn signatures(&mut self) -> Vec<u64> {
        let counts = self.0.request_ok("load-signatures");
        counts.split(' ').map(|count| count.parse().expect("is a number")).collect()
    }

    /// Waits until every thread has begun and completed another signature.
    pub async fn wait_for_signatures(&mut self) {
        let (before, end) = (self.signatures(), Clock.now() + STEP_LIMIT);
        while self.signatures().iter().zip(&before).any(|(now, before)| *now < before + 2) {
            assert!(Clock.now() < end, "a thread does not sign: {}", self.0.request_ok("stop-load"));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The longest time without a signature in any thread, since the last query.
    pub fn longest_pause(&mut self) -> Duration {
        let pauses = self.0.request_ok("load-pauses");
        Duration::from_millis(pauses.split(' ').next().and_then(|ms| ms.parse().ok()).expect("is a number"))
    }

    /// Ends the threads, and returns the number of signatures. Panics if a call has failed.
    pub fn finish(mut self) -> u64 {
        let report = self.0.request_ok("stop-load");
        let counts: Vec<u64> = report.split(' ').map_while(|word| word.parse().ok()).collect();
        assert!(counts[0] > 0 && counts[2] == 0, "signatures, changes, failures: {report}");
        counts[0]
    }
}

/// Replaces the addresses in a file that `keyraft client add` has written. The application uses no others.
pub fn set_members(config: &Path, addresses: &[&str]) {
    let text = std::fs::read_to_string(config).expect("was written");
    let members = text.lines().find(|line| line.starts_with("members = [")).expect("has members");
    let fixed = if text.contains("\nfixed_members") { "" } else { "\nfixed_members = true" };
    write_private(config, &text.replace(members, &format!("members = {addresses:?}{fixed}")));
}
