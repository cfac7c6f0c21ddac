//! The checkers. Each is a pure function from a history to a finding. A checker without relevant events
//! reports that, and does not pass.

mod analysis; // data that the checkers derive from a history
mod ceremonies; // ceremonies are completed, and leave no key behind
pub(crate) mod coverage; // a run has tested enough
mod duplicates; // one creation creates one key
mod equal_keys; // all members have the same keys at the end
mod host_configs; // applications follow their host configuration
mod in_sync; // every in-sync member has a new key
mod isolated_elections; // isolated members start no elections
mod leftover_objects; // tokens contain no deleted keys
mod linear; // linearizability of each key
mod lost_create; // no created key is lost
mod one_holder; // one holder per virtual address
mod one_primary; // one primary per term
mod phantom; // no key is found that was never created
mod plaintext_keys; // no plaintext keys on disks or in the traffic
mod premature_deletes; // tokens delete keys only after a request
mod recovery; // the group recovers in time
mod restores; // only a restore brings a deleted key back
mod sessions; // session keys exist as long as their session
mod set_full; // searches return all keys
mod stale_read; // attributes are up to date
mod tenant_access; // nothing crosses from one tenant to another
mod undone_delete; // deleted keys stay deleted
mod unexpected_exits; // processes exit only if their disk or token fails
mod unique_ids; // no id is used twice
mod use_after_delete; // deleted keys cannot be used
mod values; // values, their revisions, listings and watches

#[cfg(test)]
mod history_builder; // small histories for the tests

pub use analysis::Analysis;

use crate::history::{Function, History, HistoryError};
use crate::linearizability::LinearizabilityResult;
use serde_json::{Map, Value as Json, json};

/// Complaints that are listed in a finding. Further ones are only counted.
pub const COMPLAINTS_MAX: usize = 20;

/// The end of the complaint of a checker that found no violation, but had nothing to check.
pub const NOTHING_CHECKED: &str = "nothing was checked";

/// The result of a checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The checker's name.
    pub name: &'static str,
    /// A description of what was checked.
    pub checked: String,
    /// The first [`COMPLAINTS_MAX`] violations.
    pub complaints: Vec<String>,
    /// The number of violations.
    pub violations: usize,
    /// Further numbers with their names.
    pub numbers: Vec<(&'static str, i64)>,
}

impl Finding {
    /// A finding with these complaints.
    pub fn new(name: &'static str, checked: String, complaints: Vec<String>) -> Self {
        let violations = complaints.len();
        let complaints = complaints.into_iter().take(COMPLAINTS_MAX).collect();
        Self { name, checked, complaints, violations, numbers: Vec::new() }
    }

    /// A finding that also complains if there was nothing to check.
    pub fn requiring_events(
        name: &'static str,
        count: usize,
        what: &str,
        mut complaints: Vec<String>,
    ) -> Self {
        if count == 0 {
            complaints.push(format!("no {what} in the history: {NOTHING_CHECKED}"));
        }
        Self::new(name, format!("{count} {what}"), complaints)
    }

    /// The same for rare calls: a single run only complains if it requires every kind of call. If there are
    /// many seeds, this is required of all of them together.
    pub fn requiring_calls(
        analysis: &Analysis<'_>,
        name: &'static str,
        count: usize,
        what: &str,
        complaints: Vec<String>,
    ) -> Self {
        match analysis.requires_every_call() {
            true => Self::requiring_events(name, count, what, complaints),
            false => Self::new(name, format!("{count} {what}"), complaints),
        }
    }

    /// True if there is no complaint.
    pub fn passes(&self) -> bool {
        self.violations == 0
    }

    /// The finding in results.json.
    pub fn to_json(&self) -> Json {
        let numbers: Map<String, Json> =
            self.numbers.iter().map(|(name, number)| ((*name).to_string(), json!(number))).collect();
        json!({
            "passes": self.passes(), "looked": self.checked, "wrong": self.violations,
            "complaints": self.complaints, "numbers": numbers,
        })
    }
}

/// The results of all checkers.
#[derive(Clone, Debug)]
pub struct Findings {
    /// The result for linearizability.
    pub linearizability: LinearizabilityResult,
    /// One finding per checker.
    pub all: Vec<Finding>,
}

impl Findings {
    /// True if all checkers pass.
    pub fn pass(&self) -> bool {
        self.all.iter().all(Finding::passes)
    }
}

/// Runs all checkers on the history of a run.
///
/// # Errors
/// The history is inconsistent.
pub fn check_all(history: &History, budget: u64) -> Result<Findings, HistoryError> {
    let analysis = Analysis::of(history)?;
    let (linearizability, linear) = linear::check(history, budget)?;
    let deletes = analysis.uses_function(&Function::Delete);
    let mut all = vec![linear, lost_create::check(&analysis)];
    all.extend(deletes.then(|| undone_delete::check(&analysis)));
    all.extend([phantom::check(&analysis), duplicates::check(&analysis), unique_ids::check(&analysis)]);
    all.extend(analysis.uses_function(&Function::Find).then(|| set_full::check(&analysis)));
    all.extend([
        in_sync::check(&analysis),
        one_primary::check(&analysis),
        isolated_elections::check(&analysis),
    ]);
    all.extend(deletes.then(|| use_after_delete::check(&analysis)));
    all.extend(analysis.uses_function(&Function::ReadAttribute).then(|| stale_read::check(&analysis)));
    all.push(equal_keys::check(&analysis));
    all.extend(leftover_objects::check(&analysis));
    all.extend(premature_deletes::check(&analysis));
    all.extend([recovery::check(&analysis), unexpected_exits::check(&analysis)]);
    all.extend(sessions::check(&analysis));
    all.extend(plaintext_keys::check(&analysis));
    all.extend(ceremonies::check(&analysis));
    all.extend(one_holder::check(&analysis));
    all.extend(host_configs::check(&analysis));
    if analysis.has_tenants() {
        all.extend([tenant_access::check(&analysis), restores::check(&analysis)]);
    }
    if analysis.has_values() {
        all.extend(values::check(&analysis, budget));
    }
    all.push(coverage::check(&analysis));
    Ok(Findings { linearizability, all })
}
