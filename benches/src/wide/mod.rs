//! Every feature through every interface, with small and large inputs, and in a small and a large group. Each row is
//! written once in `rows`, as calls that an interface translates, so all columns have the same work and the same checks.
//!
//! A second process measures, because the module takes its configuration from the environment.

mod call; // what an interface is asked
mod command; // the command line
mod http; // OpenBao's interface
mod kmip; // KMIP 2.0
mod library; // the crate keyraft
mod module; // PKCS#11
mod operator; // the rows that only commands have
mod rows; // the rows that interfaces share

use crate::members::Group;
use crate::table::{self, print_progress};
use crate::{Fallible, Options};
use call::{Call, Interface, Lacking, PORT_CLIENT};
use command::CommandLine;
use keyraft_launcher::free_port;
use rows::{Meter, Row};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// The environment variable of the measuring process, with its [`Setup`].
pub const SETUP: &str = "KEYRAFT_BENCH_WIDE";
const MEMBERS: usize = 3;
const COLUMNS: [&str; 7] = ["feature", "size", "module", "KMIP", "HTTP", "library", "command line"];

/// How the measuring process reaches the group.
#[derive(Serialize, Deserialize)]
struct Setup {
    is_quick: bool,
    /// The directory of a follower, which has the files of the run too. Most callers of a group are at a follower.
    home: PathBuf,
    http_port: u16,
    kmip_port: u16,
    /// The configuration of the module and the library.
    application: PathBuf,
    /// The folder of the client of both ports.
    port_client: PathBuf,
}

/// Forms the group, and lets the measuring process print the tables.
pub async fn run(options: &Options) -> Fallible<()> {
    print_progress("wide: starting three members");
    let mut group = Group::empty(options, "embedded")?;
    [group.http_ports, group.kmip_ports] = [(); 2].map(|()| (0..MEMBERS).map(|_| free_port()).collect());
    let recovery_key = group.create_recovery_key().await?;
    group.start_members(MEMBERS, &["--recovery-key", &recovery_key]).await?;
    for index in 0..MEMBERS {
        group.wait_in_sync(index).await?;
    }
    let follower = (group.primary().await? + 1) % MEMBERS;
    let setup = Setup {
        is_quick: options.quick,
        home: group.home(follower).into(),
        http_port: group.http_ports[follower],
        kmip_port: group.kmip_ports[follower],
        application: group.add_application().await?,
        port_client: group.home(follower).join(PORT_CLIENT),
    };
    let status = tokio::process::Command::new(keyraft_node::process::own_path()?)
        .env(SETUP, serde_json::to_string(&setup)?)
        .env("KEYRAFT_CONFIG", &setup.application)
        .env("XDG_CACHE_HOME", setup.home.join("cache"))
        .kill_on_drop(true)
        .status()
        .await?;
    if status.success() { Ok(()) } else { Err(format!("the measuring process has failed: {status}").into()) }
}

/// The time of one call, or why there is none. None if the interface lacks the feature.
type Cell = Option<Result<Duration, String>>;
/// A row with its name, its size, and a cell for each interface.
type Measured = (String, String, [Cell; 5]);

/// The measuring process. A failure is reported at the end, so that it costs no other cell.
pub fn measure(setup: &str) -> Fallible<()> {
    let setup: Setup = serde_json::from_str(setup)?;
    let commands = CommandLine::new(&setup.home);
    operator::prepare(&commands)?;
    let mut interfaces: [Box<dyn Interface>; 5] = [
        Box::new(module::Module::open()?),
        Box::new(kmip::Kmip::open(&setup)?),
        Box::new(http::Http::open(&setup)?),
        Box::new(library::Library::open(&setup)?),
        Box::new(CommandLine::new(&setup.home)),
    ];
    let mut measure = |row: Row, size: String| -> Measured {
        print_progress(format!("wide: {} {size}", row.name()));
        let cells = interfaces.each_mut().map(|interface| {
            let cell = to_cell(Meter::new(interface.as_mut(), &commands, setup.is_quick).measure(row));
            if matches!(cell, Some(Err(_))) {
                // The failure may have closed the connection. If this fails too, the next row says why.
                let _ = interface.call(Call::LogIn);
            }
            cell
        });
        (row.name(), size, cells)
    };
    let mut measured = Vec::new();
    for row in rows::by_input() {
        measured.push(measure(row, row.input()));
    }
    let mut stages = Vec::new();
    for count in [10, if setup.is_quick { 100 } else { 2_000 }] {
        let mut stage = operator::fill(&commands, count);
        for row in rows::by_group(count) {
            stage.push(measure(row, format!("group of {count}")));
        }
        stage.extend(operator::measure(&commands, setup.is_quick, count));
        stages.push(stage);
    }
    measured
        .extend(stages[0].iter().zip(&stages[1]).flat_map(|(small, large)| [small.clone(), large.clone()]));
    table::print(
        "Every interface: ms for a call, and times the interface's fastest",
        &COLUMNS,
        &cells(&measured),
    );
    let failures = failures(&measured);
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n").into()) }
}

fn to_cell(time: Fallible<Duration>) -> Cell {
    match time {
        Ok(time) => Some(Ok(time)),
        Err(error) if error.is::<Lacking>() => None,
        Err(error) => {
            print_progress(format!("failed: {error}"));
            Some(Err(error.to_string()))
        }
    }
}

fn failures(measured: &[Measured]) -> Vec<String> {
    let mut failures = Vec::new();
    for (name, size, cells) in measured {
        for (cell, column) in cells.iter().zip(&COLUMNS[2..]) {
            if let Some(Err(error)) = cell {
                failures.push(format!("{name} {size}, {column}: {error}"));
            }
        }
    }
    failures
}

fn cells(measured: &[Measured]) -> Vec<Vec<String>> {
    let cell = |(column, cell): (usize, &Cell)| match cell {
        None => String::new(),
        Some(Err(_)) => "failed".into(),
        Some(Ok(time)) => {
            let times = measured.iter().filter_map(|(.., cells)| cells[column].clone()?.ok());
            let (millis, fastest) = (time.as_secs_f64() * 1e3, times.fold(*time, Duration::min));
            let decimals = if millis < 10.0 { 2 } else { 0 };
            format!("{millis:.decimals$} ({:.0})", time.div_duration_f64(fastest))
        }
    };
    let row = |(name, size, times): &Measured| {
        [name.clone(), size.clone()].into_iter().chain(times.iter().enumerate().map(cell)).collect()
    };
    measured.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_time_is_compared_with_the_fastest_of_its_column() {
        let row = |first, last: Option<u64>| {
            let times =
                [Some(first), None, None, None, last].map(|time| time.map(Duration::from_micros).map(Ok));
            (String::new(), String::new(), times)
        };
        let cells = cells(&[row(50, None), row(2_000, Some(12_300))]);
        assert_eq!(cells[0][2..], ["0.05 (1)", "", "", "", ""]);
        assert_eq!(cells[1][2..], ["2.00 (40)", "", "", "", "12 (1)"]);
    }

    #[test]
    fn failure_costs_only_its_own_cell() {
        let time = Ok(Duration::from_millis(20));
        let times: [Fallible<Duration>; 5] =
            [time, Err("refused".into()), Err(Lacking.into()), Err(Lacking.into()), Err(Lacking.into())];
        let measured = [(String::from("sign"), String::from("32 B"), times.map(to_cell))];
        assert_eq!(cells(&measured)[0][2..], ["20 (1)", "failed", "", "", ""]);
        assert_eq!(failures(&measured), ["sign 32 B, KMIP: refused"]);
    }
}
