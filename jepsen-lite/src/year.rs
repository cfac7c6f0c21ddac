//! Simulates a year, and prints its availability.

use crate::terminal::print_line;
use keyraft_jepsen_lite::sim::{Incident, YearOptions, simulate_year};
use std::collections::BTreeSet;

/// Returns the exit code.
pub fn run(options: YearOptions) -> Result<u8, String> {
    let year = simulate_year(options)?;
    for (incident, (count, unavailable)) in &year.incidents {
        let name = match incident {
            Incident::MemberLost => "losses of a member",
            Incident::LeaderLost => "losses of the leader",
            Incident::Maintenance => "restarts of all members",
        };
        print_line(format_args!("{count} {name}: {:.1} s unavailable", unavailable.as_secs_f64()))?;
    }
    print_line(format_args!(
        "{} uses in {} simulated seconds, {} failed, the longest took {:.2} s",
        year.uses,
        year.simulated.as_secs(),
        year.errors.len(),
        year.longest_use.as_secs_f64()
    ))?;
    for error in BTreeSet::from_iter(&year.errors) {
        print_line(format_args!("       {error}"))?;
    }
    print_line(format_args!(
        "{} {}, {}: {:.1} s unavailable in {} days, {:.5} % available",
        if year.meets_objective() { "ok  " } else { "FAIL" },
        options.service_mode.name(),
        options.access.name(),
        year.unavailable.as_secs_f64(),
        year.period.as_secs() / 86_400,
        year.percent()
    ))?;
    Ok(u8::from(!year.meets_objective()))
}
