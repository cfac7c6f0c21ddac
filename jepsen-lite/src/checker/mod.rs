//! The checkers. Each is a pure function from a history to a finding. A checker without relevant events reports that, and
//! does not pass.

mod analysis; // what all checkers derive from a history, and their findings
mod coverage; // a run has tested enough
mod excuses; // when a member may answer from an old state, or lose a session key
#[cfg(test)]
mod history_builder; // small histories for the tests
mod keys; // no key is lost, invented, doubled or revived
mod known_writes; // what the answers show about the writes of values
mod leases; // values expire in time, and a lock has one holder
mod linear; // linearizability of each label and register
mod members; // elections, recovery, exits, addresses and host configurations
mod tenants; // nothing crosses between tenants, and only a restore revives a key
mod tokens; // what tokens, disks and the traffic hold
mod transactions; // the conditions of transactions hold in the order of their revisions
mod uses; // where and when keys can be used and read
mod values; // values, their revisions, listings and watches

pub use analysis::{Finding, NOTHING_CHECKED};
pub use coverage::{Counts, missing_in_all_seeds};
pub use linear::{LinearizabilityResult, check_linearizability};

use crate::history::History;
use crate::op::Op;
use analysis::Analysis;

/// The results of all checkers.
#[derive(Clone, Debug)]
pub struct Findings {
    pub linearizability: LinearizabilityResult,
    pub all: Vec<Finding>,
    pub counts: Counts,
}

impl Findings {
    pub fn pass(&self) -> bool {
        self.all.iter().all(Finding::passes)
    }
}

/// Runs all checkers on the history of a run. An error says why it is inconsistent.
pub fn check_all(history: &History, budget: u64) -> Result<Findings, String> {
    let run = &Analysis::of(history)?;
    let (workload, demands) = (run.group.config.workload, &run.group.demands);
    let [deletes, finds, reads] = [Op::Delete, Op::Find, Op::Read].map(|op| workload.key_ops().contains(&op));
    let (linearizability, counts) = (linear::search(run, budget)?, Counts::of(run));
    let findings = [
        Some(linearizability.finding(budget)),
        Some(keys::lost_creates(run)),
        deletes.then(|| keys::undone_deletes(run)),
        Some(keys::phantoms(run)),
        Some(keys::duplicates(run)),
        Some(keys::unique_ids(run)),
        finds.then(|| keys::set_full(run)),
        Some(uses::in_sync(run)),
        Some(members::one_primary(run)),
        Some(members::isolated_elections(run)),
        deletes.then(|| uses::after_delete(run)),
        reads.then(|| uses::stale_attributes(run)),
        Some(keys::equal_keys(run)),
        tokens::leftovers(run),
        tokens::premature_destruction(run),
        Some(members::recovery(run)),
        Some(members::exits(run)),
        uses::sessions(run),
        demands.in_clear.then(|| tokens::keys_in_clear(run)),
        tokens::ceremonies(run),
        demands.addresses.then(|| members::one_holder(run)),
        demands.host_config.then(|| members::host_configs(run)),
        workload.has_tenants().then(|| tenants::access(run)),
        workload.has_tenants().then(|| tenants::restores(run)),
    ];
    let of_values = workload.has_values().then(|| values::check(run, budget)).into_iter().flatten();
    let all =
        findings.into_iter().flatten().chain(of_values).chain([coverage::check(run, &counts)]).collect();
    Ok(Findings { linearizability, all, counts })
}

#[cfg(test)]
mod tests {
    use super::history_builder::{correct_run, serve};
    use super::*;

    #[test]
    fn correct_history_passes_every_checker() {
        let findings = check_all(&correct_run().build(), 1000).expect("is checked");
        assert!(findings.pass(), "{findings:#?}");
    }

    #[test]
    fn empty_run_fails_the_checkers() {
        let findings = check_all(&serve().find(&[]).build(), 1000).expect("is checked");
        let empty = findings.all.iter().filter(|finding| !finding.passes()).count();
        assert!(empty >= 6 && !findings.pass(), "{findings:#?}");
    }
}
