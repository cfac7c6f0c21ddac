//! The memory and the processor time of idle servers. A member's figures include its supervisor.

use super::Systems;
use crate::goals::{Goal, Limit};
use crate::members::{memory, processor_time};
use crate::table::print_progress;
use crate::{Fallible, Options};
use keyraft_node::exit::CommandError;
use std::time::Duration;

/// Anonymous memory leaves out the mapped program and database, whose pages the kernel can share.
pub const COLUMNS: [&str; 5] = ["system", "keys created", "resident MiB", "anonymous MiB", "% of a core"];

/// Returns a row for each system.
pub async fn measure(options: &Options, systems: &Systems, keys: usize) -> Fallible<Vec<Vec<String>>> {
    print_progress("both systems are idle");
    let time = Duration::from_secs(if options.quick { 4 } else { 30 });
    // Work that the last calls have left behind is not idle load.
    tokio::time::sleep(time / 3).await;
    let servers = [systems.group.processes(), systems.cluster.processes()].concat();
    let read = |figure: &dyn Fn(u32) -> Result<f64, CommandError>| -> Result<Vec<f64>, CommandError> {
        servers.iter().map(|ids| ids.iter().copied().map(figure).sum()).collect()
    };
    let percent = |id| Ok(100.0 * processor_time(id)?.div_duration_f64(time));
    let before = read(&percent)?;
    tokio::time::sleep(time).await;
    let used: Vec<f64> = read(&percent)?.iter().zip(before).map(|(after, before)| after - before).collect();
    let mib = |field| read(&|id| Ok(memory(id, field)? as f64 / 1024.0));
    let figures = [(&mib("VmRSS:")?, 0), (&mib("RssAnon:")?, 0), (&used, 2)];
    if keys == 0 {
        let [keyraft, openbao] = [&used[..3], &used[3..]].map(|each| each.iter().sum::<f64>() / 3.0);
        Goal {
            what: "an idle member".into(),
            measured: format!("{keyraft:.2} % of a core"),
            other_side: format!("OpenBao: {openbao:.2} %"),
            goal: "no more than OpenBao, at most 0.5 %",
            checks: vec![(keyraft, Limit::AtMost(openbao)), (keyraft, Limit::AtMost(0.5))],
        }
        .record();
    }
    let row = |name: &str, first: usize| {
        let ranges = figures.map(|(all, decimals)| {
            let [least, most] =
                [f64::min, f64::max].map(|pick| all[first..][..3].iter().copied().fold(f64::NAN, pick));
            format!("{least:.decimals$} to {most:.decimals$}")
        });
        [&[name.into(), keys.to_string()][..], &ranges].concat()
    };
    Ok(vec![row("keyraft", 0), row("OpenBao", 3)])
}
