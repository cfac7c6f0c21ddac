//! The size of the members' data directories while one value is overwritten, compared with the bound in the manual.

use crate::goals::{Goal, Limit};
use crate::members::{Group, PIN};
use crate::table::{self, print_progress};
use crate::{Options, load};
use keyraft::ConnectOptions;
use keyraft_core::limits::OBJECT_OVERHEAD_BYTES;
use keyraft_node::exit::CommandError;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

const MIB: f64 = (1 << 20) as f64;
/// The bound in docs/how-to/operate.md: a multiple of the live data, and a constant.
const DISK_USE_FACTOR: u64 = 3;
const DISK_USE_BASE_BYTES: u64 = 192 << 20;
const CALLERS: usize = 8;
/// How often the directories are measured.
const INTERVAL: Duration = Duration::from_millis(50);
/// The members' `audit_keep_mib`. The million overwrites reach it several times.
const AUDIT_MIB: u64 = 128;

/// Prints the table. An error if a directory has exceeded the bound.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let (small, large) = if options.quick { (5_000, 1_000) } else { (1_000_000, 20_000) };
    let cases =
        [(1, options.small_overwrites.unwrap_or(small)), (64, options.large_overwrites.unwrap_or(large))];
    let (mut rows, mut is_within) = (Vec::new(), true);
    for (kib, count) in cases {
        let what = format!("{count} overwrites of {kib} KiB");
        print_progress(format!("overwrites: {what}"));
        let (rate, [store, whole]) = overwrite(options, kib << 10, count).await?;
        let bound = DISK_USE_FACTOR * (((kib as u64) << 10) + OBJECT_OVERHEAD_BYTES) + DISK_USE_BASE_BYTES;
        let sizes = [(store, bound), (whole, bound + (AUDIT_MIB << 20))];
        let [of_store, of_whole] =
            sizes.map(|(size, bound)| format!("{:.0} of {:.0} MiB", size as f64 / MIB, bound as f64 / MIB));
        is_within &= sizes.iter().all(|(size, bound)| size <= bound);
        rows.push(vec![what.clone(), table::rate(rate), of_store.clone(), of_whole]);
        let checks = sizes.map(|(size, bound)| (size as f64, Limit::AtMost(bound as f64))).into();
        Goal { what, measured: of_store, other_side: String::new(), goal: "within the bound", checks }
            .record();
    }
    table::print(
        "Overwrites of one value: the largest data directory of three members at any time",
        &["what", "puts/s", "without the audit log", "with it"],
        &rows,
    );
    is_within.then_some(()).ok_or_else(|| CommandError::unexpected("a data directory has exceeded its bound"))
}

/// Returns the rate, and the largest sizes without and with the audit log.
async fn overwrite(options: &Options, bytes: usize, count: usize) -> Result<(f64, [u64; 2]), CommandError> {
    let group = Group::form(options, "embedded", 3).await?;
    group.run(0, &["option", "set", "audit_keep_mib", &AUDIT_MIB.to_string(), "--yes"]).await?;
    let connect =
        ConnectOptions::from_file(group.add_application().await?).map_err(CommandError::unexpected)?;
    let values = keyraft::Group::connect_with(connect.pin(PIN)).map_err(CommandError::unexpected)?.values();
    let (values, data) = (&values, &vec![7; bytes]);
    let caller = |_| async move || values.put("hot", data).await.map(drop).map_err(CommandError::unexpected);
    let mut puts = std::pin::pin!(load::for_count(count, (0..CALLERS).map(caller).collect()));
    let mut largest = [0; 2];
    loop {
        let ended = tokio::time::timeout(INTERVAL, &mut puts).await;
        for data in (0..group.len()).map(|member| group.home(member).join("data")) {
            let [store, audit] = [allocated(&data, "audit"), allocated(&data.join("audit"), "")];
            largest = [largest[0].max(store), largest[1].max(store + audit)];
        }
        if largest[0] == 0 {
            return Err(CommandError::unexpected("the members' data directories were not found"));
        }
        if let Ok(round) = ended {
            return Ok((round?.rate(), largest));
        }
    }
}

/// The disk space of the files in a directory, without the entry `skipped`. Files may vanish meanwhile.
fn allocated(dir: &Path, skipped: &str) -> u64 {
    let entries =
        std::fs::read_dir(dir).into_iter().flatten().flatten().filter(|entry| entry.file_name() != skipped);
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => allocated(&entry.path(), ""),
        found => found.map_or(0, |file| file.blocks() * 512),
    };
    entries.map(size).sum()
}
