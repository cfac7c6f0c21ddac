//! Listens on the wire for members that answer for an address. It asks at each member's own port, so it also hears
//! members that are cut off from the others.

use crate::eventually;
use crate::network::Network;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};

/// A running listener. It ends when this is dropped.
pub struct AddressListener {
    process: Child,
    heard: Arc<Mutex<Heard>>,
}

#[derive(Default)]
struct Heard {
    rounds: u64,
    /// The members that answered for each address in the last round.
    holders: BTreeMap<String, BTreeSet<usize>>,
    conflicts: BTreeSet<String>,
}

impl Heard {
    /// Every member is asked twice in a round. If a member answers before and after another one, both hold the
    /// address. One after the other is a takeover during the round.
    fn record_round(&mut self, line: &str) {
        let mut answers: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for claim in line.split_whitespace() {
            let (address, member) = claim.split_once('=').expect("has two parts");
            answers.entry(address).or_default().push(member.parse().expect("is a number"));
        }
        self.rounds += 1;
        self.holders.clear();
        for (address, mut members) in answers {
            members.dedup();
            let distinct: BTreeSet<usize> = members.iter().copied().collect();
            if distinct.len() < members.len() {
                self.conflicts.insert(format!("members {distinct:?} answered for {address}"));
            }
            self.holders.insert(address.into(), distinct);
        }
    }
}

impl AddressListener {
    /// Starts to ask for these IPv4 and IPv6 addresses, 50 times a second.
    pub fn start(network: &Network, addresses: &[&str]) -> Self {
        let mut command = network.command(Path::new("/usr/bin/python3"));
        command.args(["-c", include_str!("address_listener.py"), &network.members().to_string()]);
        let mut process = command.args(addresses).stdout(Stdio::piped()).spawn().expect("starts");
        let lines = BufReader::new(process.stdout.take().expect("is piped")).lines();
        let heard = Arc::new(Mutex::new(Heard::default()));
        let shared = heard.clone();
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                shared.lock().expect("is not poisoned").record_round(&line);
            }
        });
        Self { process, heard }
    }

    /// The members that answered for an address in the last round.
    pub fn holders(&self, address: &str) -> Vec<usize> {
        self.heard().holders.get(address).into_iter().flatten().copied().collect()
    }

    /// Waits for a new round in which only this member answers for an address, or none.
    pub async fn wait_for(&self, address: &str, holder: Option<usize>) {
        let round_in_progress = self.heard().rounds + 1;
        eventually(async || {
            let is_new = self.heard().rounds > round_in_progress;
            let holders = self.holders(address);
            if is_new && holders == holder.as_slice() {
                return Ok(());
            }
            Err(format!("members {holders:?} answer for {address}, expected {holder:?}"))
        })
        .await;
    }

    /// Describes the members that have answered for the same address at the same time.
    pub fn conflicts(&self) -> Vec<String> {
        self.heard().conflicts.iter().cloned().collect()
    }

    /// Ends the listener. Panics if two members have answered for one address.
    pub fn finish(mut self) {
        assert_eq!(self.process.try_wait().expect("can be waited for"), None, "the listener has ended early");
        let conflicts = self.conflicts();
        assert!(conflicts.is_empty(), "{}", conflicts.join("; "));
    }

    fn heard(&self) -> MutexGuard<'_, Heard> {
        self.heard.lock().expect("is not poisoned")
    }
}

impl Drop for AddressListener {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takeover_during_a_round_is_no_conflict() {
        let mut heard = Heard::default();
        heard.record_round("a=0 a=0 b=1 a=2 b=1");
        assert!(heard.conflicts.is_empty());
        heard.record_round("a=0 a=2 a=0");
        assert_eq!(Vec::from_iter(heard.conflicts), ["members {0, 2} answered for a"]);
    }
}
