//! What one call costs in instructions, allocations and system calls: one caller uses the module over TLS, with three
//! embedded members. Unlike times, these counts show a small gain on a noisy machine.
//!
//! Valgrind slows down the calls but not the timers, which would get too large a share. So the configurable timers are
//! long, and what a process does in an idle period of the same length is subtracted.

mod callgrind; // processes under valgrind
mod group; // the members and the application
pub mod locks; // what the threads of a process share
mod parse; // valgrind's output

use crate::application::Call;
use crate::load::median;
use crate::members::TempDirectory;
use crate::table::{self, print_progress};
use crate::{Fallible, Options};
use callgrind::Period;
use group::{CountedGroup, is_disturbed};
use parse::{Counter, Counts};

const IDLE_PERIODS: usize = 3;
/// Each call with the name of its profiles, and its number in a round.
const CALLS: [(Call, &str, usize); 4] = [
    (Call::HMAC, "hmac", 1_000),
    (Call::GCM, "gcm", 1_000),
    (Call::ECDSA, "ecdsa", 500),
    (Call::Create, "create", 50),
];
const COUNTERS: [(Counter, &str); 6] = [
    (Counter::Instructions, "instructions outside the token"),
    (Counter::TokenInstructions, "inside"),
    (Counter::Allocations, "allocations outside the token"),
    (Counter::TokenAllocations, "inside"),
    (Counter::SystemCalls, "system calls"),
    (Counter::Syncs, "syncs"),
];

/// One round in the application or in all members, divided by its calls.
#[derive(Default)]
struct PerCall {
    counts: Counts,
    /// The instructions of the idle period that were subtracted.
    background: f64,
}

/// Prints the table.
pub async fn run(options: &Options) -> Fallible<()> {
    print_progress("counts: starting three members under valgrind");
    let dir = TempDirectory::new(&options.dir, "counts", options.log.is_some())?;
    let mut group = CountedGroup::start(options, dir.path(), &CALLS.map(|(call, ..)| call)).await?;
    let (rounds, mut idle, mut rows) = (if options.quick { 3 } else { 7 }, Vec::new(), Vec::new());
    for _ in 0..IDLE_PERIODS {
        idle.push(group.count("idle", None).await?);
    }
    // A disturbance only adds work.
    let rate = |(counts, time): &Period| counts.get(&Counter::Instructions) / time.as_secs_f64();
    let idle = idle.iter().min_by_key(|all| all.iter().map(rate).sum::<f64>() as u64).expect("has rounds");
    let mut disturbed = usize::from(is_disturbed(idle));
    for (call, name, calls) in CALLS {
        print_progress(format!("{}: {rounds} rounds of {calls} calls", call.name()));
        let (mut caller, mut members) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            let busy = group.count(&format!("{name}-{calls}"), Some((call, calls))).await?;
            disturbed += usize::from(is_disturbed(&busy));
            caller.push(subtract_idle(&busy[..1], &idle[..1], calls));
            members.push(subtract_idle(&busy[1..], &idle[1..], calls));
        }
        if members[0].counts.get(&Counter::TokenInstructions) <= 0.0 {
            return Err(
                "the profiles have no function of the token: count a program that is not stripped".into()
            );
        }
        rows.extend([row(call, "application", &caller), row(call, "members", &members)]);
    }
    let last = ["range of the instructions outside", "idle instructions subtracted", "system calls by name"];
    let columns = [&["call", "where"][..], &COUNTERS.map(|(_, name)| name), &last].concat();
    table::print(&format!("Counts of one call: medians of {rounds} rounds"), &columns, &rows);
    if disturbed > 0 {
        println!("\n**Rounds that include TLS handshakes: {disturbed}.** Count again on an idle machine.");
    }
    Ok(())
}

fn subtract_idle(busy: &[Period], idle: &[Period], calls: usize) -> PerCall {
    let mut sum = PerCall::default();
    for ((busy, busy_time), (idle, idle_time)) in busy.iter().zip(idle) {
        let idle_factor = busy_time.div_duration_f64(*idle_time) / calls as f64;
        sum.counts.add_scaled(busy, 1.0 / calls as f64);
        sum.counts.add_scaled(idle, -idle_factor);
        sum.background += idle.get(&Counter::Instructions) * idle_factor;
    }
    sum
}

fn row(call: Call, place: &str, rounds: &[PerCall]) -> Vec<String> {
    let each = |counter: &Counter| rounds.iter().map(|round| round.counts.get(counter)).collect::<Vec<_>>();
    // The subtraction can leave a little less than nothing.
    let of = |counter: &Counter| median(each(counter)).max(0.0);
    let [least, most] =
        [f64::min, f64::max].map(|pick| each(&Counter::Instructions).into_iter().fold(f64::NAN, pick));
    let by_name = rounds[0].counts.0.keys().filter_map(|counter| match (counter, of(counter)) {
        (Counter::SystemCall(name), count @ 0.2..) => Some(format!("{count:.1} {name}")),
        _ => None,
    });
    let mut cells = vec![call.name(), place.into()];
    cells.extend(COUNTERS.map(|(counter, _)| table::rate(of(&counter))));
    cells.push(format!("{:.1} %", 100.0 * (most - least) / of(&Counter::Instructions)));
    cells.push(format!("{:.0}", median(rounds.iter().map(|round| round.background).collect())));
    cells.push(by_name.collect::<Vec<_>>().join(", "));
    cells
}
