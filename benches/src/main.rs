//! Benchmarks: keys compared with OpenBao, values compared with etcd, many keys on embedded tokens, two thousand on
//! SoftHSM, and others. All sides are measured in one run on the same machine. The result is Markdown on
//! standard output, the progress is printed to standard error.

mod application; // a process whose threads repeat a call
mod audit; // the cost of recorded uses
mod bulk; // many keys
mod certificate; // for the servers of etcd and OpenBao
mod checker; // the linearizability checker, and Porcupine
mod commands; // complete commands of pkcs11-tool
mod counts; // instructions, allocations and system calls of one call
mod embedded_token; // what keys cost in the embedded token alone
mod etcd; // a group of etcd members
mod etcd_tls; // mutual TLS for etcd
mod failover; // the time without a leader
mod goals; // the goals, and whether they are met
mod large; // a million keys
mod load; // callers and their latencies
mod locked; // the cost of a locked group
mod members; // a group of members
mod neighbours; // signatures beside a busy client of another partition
mod on_demand; // the cost of a hot key in a small token
mod openbao; // the comparisons with OpenBao
mod overwrites; // the disk that one value takes
mod partitions; // the cost of many partitions
mod pauses; // pauses when a member is lost
mod pkcs11; // the limit of a token
mod programs; // the paths of what is measured
mod scale; // status, dashboard and login in a large group
mod scrub; // the cost of a scrub in the background
mod shares; // the benefit of more members
mod slot; // the module, SoftHSM and p11-kit
mod slow_tokens; // tokens that take milliseconds for each call
mod table; // Markdown tables
mod uses; // uses over TLS, and large data
mod values; // values and locks, and etcd's
mod wide; // every feature through every interface

use clap::{Parser, ValueEnum};
use keyraft_node::exit::{CommandError, Exit};
use keyraft_node::process;
use std::path::PathBuf;
use std::process::ExitCode;

type Fallible<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "keyraft-bench",
    about = "Measures a keyraft group, compared with OpenBao and etcd, on this machine"
)]
struct Options {
    /// A short run to test the benchmarks. Its results are not meaningful
    #[arg(long)]
    quick: bool,
    /// Run only this benchmark (repeatable)
    #[arg(long, value_name = "NAME")]
    only: Vec<Bench>,
    /// Directory with the keyraft and libkeyraft_pkcs11.so to measure [default: that of 'make bench-programs']
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Path of OpenBao's program, which 'make deps-bench' installs
    #[arg(long, default_value_os_t = programs::tool("python/bin/bao"))]
    bao: PathBuf,
    /// Path of etcd 3.5 or later, which 'make deps-bench' installs
    #[arg(long, env = "KEYRAFT_BENCH_ETCD", default_value_os_t = programs::tool("etcd/usr/bin/etcd"))]
    etcd: PathBuf,
    /// Path of SoftHSM's library
    #[arg(long, default_value = "/usr/lib/softhsm/libsofthsm2.so")]
    softhsm: PathBuf,
    /// Number of keys in the benchmarks openbao, embedded, large and search, and of values at the start of values
    #[arg(long)]
    keys: Option<usize>,
    /// Number of overwrites of a value of 1 KiB in the benchmark overwrites [default: 1000000]
    #[arg(long, value_name = "N")]
    small_overwrites: Option<usize>,
    /// The same for a value of 64 KiB [default: 20000]
    #[arg(long, value_name = "N")]
    large_overwrites: Option<usize>,
    /// Directory for the data of the run. Its file system determines the cost of a sync
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Addition to the members' log.filter, such as debug. Keeps their logs, and callgrind's profiles
    #[arg(long)]
    log: Option<String>,
    /// Internal: measure the unwraps of the token in SOFTHSM2_CONF
    #[arg(long, hide = true)]
    token_limit: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Bench {
    /// Uses, creates, pauses and memory, compared with OpenBao's transit engine
    Openbao,
    /// Signatures, encryptions, reads and writes at the HTTP port, compared with the same requests to OpenBao
    Http,
    /// Every feature through the module, KMIP, HTTP, the library and the command line, small and large
    Wide,
    /// Instructions, allocations, system calls and syncs of one call, counted by valgrind
    Counts,
    /// The locks and atomic words that the threads of two callers share, counted by single steps
    Locks,
    /// Puts, gets, transactions, locks and watches through the library, compared with etcd
    Values,
    /// The size of the data directories while one value is overwritten, compared with its bound
    Overwrites,
    /// 57,000 key pairs on embedded tokens
    Embedded,
    /// A million key pairs compared with a thousand. Needs 20 GiB of memory, and runs only if it is named
    Large,
    /// Two thousand keys on SoftHSM
    Softhsm,
    /// The PKCS#11 module compared with SoftHSM in the same process, and with p11-kit remoting
    Module,
    /// Uses over TLS, compared with the token's own time and a bare round trip
    Tls,
    /// AES on 1 MiB and an HMAC of 1 GiB, compared with SoftHSM in the same process
    LargeData,
    /// Complete commands of pkcs11-tool, compared with SoftHSM
    Commands,
    /// Signing with and without recorded uses
    Audit,
    /// Signing with and without a scrub in the background
    Scrub,
    /// Signing with one key, resident compared with residency "on-demand"
    OnDemand,
    /// Signing in a group with 1,000 partitions, compared with one
    Partitions,
    /// Signing while a client of another partition asks for slow work
    Neighbours,
    /// Status, dashboard and login with 10,000 keys, 100 partitions and 1,000 processes, compared with a tenth
    Scale,
    /// A refresh of the dashboard and a search with 100,000 key pairs, compared with 1,000
    Search,
    /// Signatures and creates in a locked group on SoftHSM, compared with an ordinary one
    Locked,
    /// The benefit of more members, and the cost of a slow one
    Shares,
    /// Calls, creates and catching up with tokens that take 5 ms for each call
    SlowTokens,
    /// How long operations pause when a member is lost
    Pauses,
    /// The time without a leader after a failure and during a transfer, compared with etcd
    Failover,
    /// The linearizability checker of jepsen-lite, compared with Porcupine
    Checker,
}

impl Options {
    fn is_selected(&self, bench: Bench) -> bool {
        self.only.is_empty() || self.only.contains(&bench)
    }
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(error.exit.code())
        }
    }
}

fn run(options: &Options) -> Result<(), CommandError> {
    options.programs.as_deref().map_or(Ok(()), programs::select)?;
    if let Some(count) = options.token_limit {
        println!("{}", pkcs11::unwraps_per_second(&options.softhsm, count)?);
        return Ok(());
    }
    if let Some(rates_file) = std::env::var_os(slot::MODULES) {
        return slot::measure(options, rates_file.as_ref());
    }
    if let Ok(side) = std::env::var(application::SIDE) {
        return application::serve(&side).map_err(CommandError::unexpected);
    }
    if let Ok(task) = std::env::var(shares::TASK) {
        return shares::measure(&task);
    }
    if std::env::var_os(scale::APPLICATION).is_some() {
        return scale::run_application().map_err(CommandError::unexpected);
    }
    if let Ok(work) = std::env::var(neighbours::WORK) {
        return neighbours::work(&work).map_err(CommandError::unexpected);
    }
    if std::env::var_os(partitions::SIGNER).is_some() {
        return partitions::measure().map_err(CommandError::unexpected);
    }
    if let Ok(setup) = std::env::var(wide::SETUP) {
        return wide::measure(&setup).map_err(CommandError::unexpected);
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| CommandError::io("starting", &e))?;
    if let Ok(task) = std::env::var(slow_tokens::TASK) {
        return runtime.block_on(slow_tokens::measure(&task));
    }
    programs::check()?;
    let result = runtime.block_on(async {
        tokio::select! {
            result = benches(options) => result,
            signal = process::stop_signal() => Err(CommandError::new(Exit::Interrupted, signal, "")),
        }
    });
    // Also after a failure, so that the earlier measurements of a long run are not lost.
    goals::print();
    result
}

async fn benches(options: &Options) -> Result<(), CommandError> {
    if options.is_selected(Bench::Openbao) {
        openbao::run(options).await.map_err(CommandError::unexpected)?;
    }
    if options.is_selected(Bench::Http) {
        openbao::run_http(options).await.map_err(CommandError::unexpected)?;
    }
    if options.is_selected(Bench::Counts) {
        counts::run(options).await.map_err(CommandError::unexpected)?;
    }
    if options.is_selected(Bench::Locks) {
        counts::locks::run(options).await.map_err(CommandError::unexpected)?;
    }
    if options.is_selected(Bench::Values) {
        values::run(options).await?;
    }
    if options.is_selected(Bench::Overwrites) {
        overwrites::run(options).await?;
    }
    if options.is_selected(Bench::Failover) {
        failover::run(options).await?;
    }
    if options.is_selected(Bench::Embedded) {
        let count = options.keys.unwrap_or(if options.quick { 500 } else { 57_000 });
        bulk::run(options, "embedded", count).await?;
    }
    if options.only.contains(&Bench::Large) {
        large::run(options, options.keys.unwrap_or(1_000_000)).await?;
    }
    if options.is_selected(Bench::Module) {
        slot::run(options).await?;
    }
    if options.is_selected(Bench::Tls) {
        uses::run_tls(options).await.map_err(CommandError::unexpected)?;
    }
    if options.is_selected(Bench::LargeData) {
        uses::run_large_data(options).await.map_err(CommandError::unexpected)?;
    }
    if options.is_selected(Bench::Commands) {
        commands::run(options).await?;
    }
    if options.is_selected(Bench::Audit) {
        audit::run(options).await?;
    }
    if options.is_selected(Bench::Scrub) {
        scrub::run(options).await?;
    }
    if options.is_selected(Bench::OnDemand) {
        on_demand::run(options).await?;
    }
    if options.is_selected(Bench::Partitions) {
        partitions::run(options).await?;
    }
    if options.is_selected(Bench::Neighbours) {
        neighbours::run(options).await?;
    }
    further_benches(options).await
}

async fn further_benches(options: &Options) -> Result<(), CommandError> {
    if options.is_selected(Bench::Wide) {
        wide::run(options).await.map_err(CommandError::unexpected)?;
    }
    if options.is_selected(Bench::Scale) {
        scale::run(options).await?;
    }
    if options.is_selected(Bench::Search) {
        scale::run_search(options).await?;
    }
    if options.is_selected(Bench::Locked) {
        locked::run(options).await?;
    }
    if options.is_selected(Bench::Shares) {
        shares::run(options).await?;
    }
    if options.is_selected(Bench::SlowTokens) {
        slow_tokens::run(options).await?;
    }
    if options.is_selected(Bench::Pauses) {
        pauses::run(options).await?;
    }
    if options.is_selected(Bench::Checker) {
        checker::run(options).await?;
    }
    if options.is_selected(Bench::Softhsm) {
        let module = options.softhsm.display().to_string();
        bulk::run(options, &module, if options.quick { 100 } else { 2_000 }).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[ignore = "needs etcd in KEYRAFT_BENCH_ETCD, and the programs in KEYRAFT_BENCH_PROGRAMS"]
    async fn quick_comparison_of_values_gets_only_right_answers() {
        let options = Options::parse_from(["keyraft-bench", "--quick"]);
        values::run(&options).await.expect("runs");
    }
}
