//! Deliberate defects in the engine, which are enabled one after another in all simulated members. The
//! designated checker must detect each within a limited number of seeds. See the table in
//! jepsen-lite/README.md.

use keyraft_core::mutant::Mutant;
use keyraft_jepsen_lite::checker::NOTHING_CHECKED;
use keyraft_jepsen_lite::sim::{Plan, SeedRange, SeedTotals, simulate_seeds};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

/// A defect, and the runs that should detect it.
struct MutantTest {
    mutant: Mutant,
    mode: &'static str,
    access: &'static str,
    workload: &'static str,
    nemesis: &'static str,
    /// Seconds of simulated time.
    time: &'static str,
    /// The maximum number of seeds.
    seeds: u64,
    /// The checker that detects it.
    checker: &'static str,
}

const fn mutant_test(
    mutant: Mutant,
    (mode, nemesis, time): (&'static str, &'static str, &'static str),
    seeds: u64,
    checker: &'static str,
) -> MutantTest {
    MutantTest { mutant, mode, access: "list", workload: "lives", nemesis, time, seeds, checker }
}

const fn tenant_test(mutant: Mutant, checker: &'static str) -> MutantTest {
    MutantTest { workload: "tenants", ..mutant_test(mutant, ("fence", "kill", "8"), 8, checker) }
}

const fn value_test(mutant: Mutant, nemesis: &'static str, checker: &'static str) -> MutantTest {
    MutantTest { workload: "values", ..mutant_test(mutant, ("serve", nemesis, "8"), 8, checker) }
}

const MUTANT_TESTS: &[MutantTest] = &[
    mutant_test(Mutant::AcknowledgeBeforeFsync, ("serve", "power", "10"), 6, "recovered in time"),
    mutant_test(Mutant::ForgetLastPurged, ("serve", "snapshot,kill", "12"), 6, "processes"),
    mutant_test(
        Mutant::PreVoteGrants,
        ("serve", "partition,pause,kill", "12"),
        12,
        "no elections by isolated members",
    ),
    mutant_test(Mutant::SkipReadBarrier, ("fence", "delay", "10"), 4, "in-sync guarantee"),
    mutant_test(Mutant::ApplyTwice, ("serve", "kill,loss", "10"), 6, "linearizable"),
    mutant_test(Mutant::ReuseAnId, ("serve", "kill", "10"), 6, "linearizable"),
    mutant_test(Mutant::ReuseAReservedBlock, ("serve", "kill", "10"), 6, "linearizable"),
    mutant_test(Mutant::FinalizeBeforeAllHaveKey, ("serve", "token-slow", "8"), 8, "in-sync guarantee"),
    mutant_test(Mutant::AcknowledgeBeforeFinalize, ("serve", "token-slow", "8"), 6, "linearizable"),
    mutant_test(
        Mutant::CountEnteringMemberAsInSync,
        ("serve", "partition,token-slow", "14"),
        6,
        "in-sync guarantee",
    ),
    // Every deletion makes the members sync their state, which hides this defect.
    MutantTest {
        workload: "set",
        ..mutant_test(
            Mutant::DestroyOnUnconfirmedState,
            ("serve", "power,hung-disk", "10"),
            12,
            "no premature destruction",
        )
    },
    mutant_test(Mutant::KeepStaleCopy, ("serve", "kill", "6"), 3, "no leftover objects"),
    mutant_test(Mutant::ServeWithoutALease, ("fence", "partition", "12"), 8, "no use after delete"),
    // openraft stops a member that would lead a term of its own log again, before a checker sees two primaries.
    mutant_test(Mutant::ForgetTheVote, ("serve", "kill", "12"), 6, "simulation"),
    tenant_test(Mutant::ShowForeignKeys, "tenants are separate"),
    tenant_test(Mutant::IgnoreRevocation, "tenants are separate"),
    tenant_test(Mutant::ReviveKeptKey, "only restores revive"),
    value_test(Mutant::AcknowledgePutEarly, "kill", "revisions"),
    value_test(Mutant::GetWithoutReadIndex, "partition", "values are linearizable"),
    value_test(Mutant::ListWithoutReadIndex, "partition", "no stale values"),
    value_test(Mutant::IgnorePutCondition, "kill", "values are linearizable"),
    value_test(Mutant::IgnoreDeleteCondition, "kill", "values are linearizable"),
    value_test(Mutant::KeepDeletedValue, "kill", "values are linearizable"),
    value_test(Mutant::OmitListedValue, "kill", "listings are states"),
    value_test(Mutant::SkipWatchedChange, "kill", "watches"),
    value_test(Mutant::RepeatWatchedChange, "kill", "watches"),
    value_test(Mutant::CommitPartOfTransaction, "kill", "listings are states"),
    value_test(Mutant::IgnoreOtherConditions, "kill", "transactions are serializable"),
    value_test(Mutant::ListNewerPages, "kill", "listings are states"),
    value_test(Mutant::ExpireByWallClock, "clock", "leases"),
    value_test(Mutant::IgnoreRenewal, "pause", "leases"),
    value_test(Mutant::GrantHeldLock, "pause", "locks"),
    MutantTest {
        access: "address",
        ..mutant_test(Mutant::GrantAddressEarly, ("serve", "pause", "10"), 6, "one holder per address")
    },
];

/// Defects that only rare seeds find, or other faults than these. Each has a scenario or a life.
const IN_SCENARIOS: [Mutant; 14] = [
    Mutant::ResumeNothing,
    Mutant::CountUnpreparedMember,
    Mutant::AcknowledgeBeforeAllStore,
    Mutant::TakeSilenceForEmpty,
    Mutant::ServeWhileForming,
    Mutant::VoteTwice,
    Mutant::TrustLastRefusal,
    Mutant::SkipWarmUp,
    Mutant::TrustLogIds,
    Mutant::TrustOwnState,
    Mutant::KeepOldRecoveryCopies,
    Mutant::ReuseApproval,
    Mutant::ConfirmForSilentMember,
    Mutant::TrustObjectIds,
];

/// Runs one seed with or without the defect.
fn run_seed(test: &MutantTest, seed: u64, has_defect: bool, out: &Path) -> SeedTotals {
    let mutant = has_defect.then(|| test.mutant.name());
    let mut arguments = vec![
        ["--rung", "sim"],
        // With session keys, a creation is rarely pending, so it would not reach the defects of its second entry.
        ["--residency", "token"],
        ["--workload", test.workload],
        ["--mode", test.mode],
        ["--access", test.access],
        ["--nemesis", test.nemesis],
        ["--time", test.time],
    ];
    arguments.extend(mutant.map(|name| ["--mutant", name]));
    let plan = Plan {
        seeds: SeedRange { first: seed, last: seed },
        jobs: 1,
        program: env!("CARGO_BIN_EXE_jepsen-lite").into(),
        arguments: arguments.concat().into_iter().map(str::to_string).collect(),
        environment: mutant.map(|name| ("KEYRAFT_MUTANT".into(), name.into())).into_iter().collect(),
        out: out.join(test.mutant.name()),
        first_failure: true,
        timeout: Duration::from_secs(600),
    };
    simulate_seeds(&plan, &AtomicBool::new(false), &mut |_, _| {}).expect("seeds are run")
}

/// Runs seeds until the designated checker detects the defect, then the same seed without the defect. Other checkers may
/// complain before: for example, a member whose vote was lost may stop itself.
fn check_detected(test: &MutantTest, out: &Path) -> Result<(), String> {
    let name = test.mutant.name();
    let is_detected =
        |complaint: &String| complaint.starts_with(test.checker) && !complaint.ends_with(NOTHING_CHECKED);
    let mut complaints = Vec::new();
    for seed in 1..=test.seeds {
        let totals = run_seed(test, seed, true, out);
        let found: Vec<String> = totals.failed.into_iter().flat_map(|result| result.complaints).collect();
        if !found.iter().any(is_detected) {
            complaints.extend(found);
            continue;
        }
        eprintln!("{name}: seed {seed} of {}, by '{}'", test.seeds, test.checker);
        let control = run_seed(test, seed, false, out);
        if control.blind.contains_key(test.checker) {
            return Err(format!("{name}: without it '{}' has nothing to check in seed {seed}", test.checker));
        }
        return match control.failed.is_empty() {
            true => Ok(()),
            false => Err(format!("{name}: seed {seed} fails without it: {:?}", control.failed)),
        };
    }
    Err(format!("{name}: not found by '{}' in {} seeds: {complaints:#?}", test.checker, test.seeds))
}

#[test]
fn every_deliberate_defect_is_detected() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (next, missed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    // Several defects are tested in parallel.
    let run_tests = || {
        while let Some(test) = MUTANT_TESTS.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Err(why) = check_detected(test, dir.path()) {
                missed.lock().expect("nobody panicked").push(why);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(run_tests);
        }
    });
    let missed = missed.into_inner().expect("nobody panicked");
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

#[test]
fn every_deliberate_defect_is_tested_and_documented() {
    let tested: BTreeSet<&str> =
        MUTANT_TESTS.iter().map(|test| test.mutant).chain(IN_SCENARIOS).map(Mutant::name).collect();
    let all: BTreeSet<&str> = Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
    assert_eq!(tested, all);
    assert_eq!(MUTANT_TESTS.len() + IN_SCENARIOS.len(), Mutant::ALL.len());
    let table = include_str!("../../README.md");
    for test in MUTANT_TESTS {
        let row = format!("| `{}` |", test.mutant.name());
        let line = table.lines().find(|line| line.starts_with(&row));
        assert!(line.is_some_and(|line| line.contains(test.checker)), "jepsen-lite/README.md: {row}");
    }
}
