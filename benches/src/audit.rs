//! The rate of signatures through the module with and without recorded uses, in alternating rounds.

use crate::members::{Group, PIN};
use crate::shares::{Task, run_measurement};
use crate::table::{self, print_progress};
use crate::{Options, load};
use keyraft_node::exit::CommandError;

/// Prints the table.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let (rounds, seconds) = if options.quick { (1, 1) } else { (9, 2) };
    let group = Group::form(options, "embedded", 3).await?;
    group.set_pin(0, PIN).await?;
    // A member that lost records would look faster than it is.
    group.set_option("audit_full", "stop").await?;
    let mut rows = Vec::new();
    // With the smaller limit, the members also sort the records of old files into their shares, and delete them.
    for (callers, keep_mib) in [(1, "1024"), (8, "1024"), (8, "8")] {
        group.run(0, &["option", "set", "audit_keep_mib", keep_mib, "--yes"]).await?;
        print_progress(format!("audit: {callers} callers"));
        let (mut plain, mut recorded) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            for (value, rates) in [("false", &mut plain), ("true", &mut recorded)] {
                group.run(0, &["audit", "set", "--uses", value]).await?;
                let task = Task { callers, seconds };
                rates.push(run_measurement(&group, &task, async || Ok(())).await?.mean_rate());
            }
        }
        let ratio = load::median(recorded.iter().zip(&plain).map(|(with, without)| with / without).collect());
        let [plain, recorded] = [plain, recorded].map(|rates| table::rate(load::median(rates)));
        rows.push(vec![callers.to_string(), keep_mib.into(), plain, recorded, format!("{ratio:.2}")]);
    }
    let heading = format!(
        "Recorded uses: signatures per second, three members, medians of {rounds} alternating rounds"
    );
    table::print(
        &heading,
        &["callers", "audit_keep_mib", "not recorded", "recorded", "ratio (goal: 0.9)"],
        &rows,
    );
    Ok(())
}
