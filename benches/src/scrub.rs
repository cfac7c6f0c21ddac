//! The rate of signatures through the module with and without a scrub in the background, in alternating rounds.

use crate::goals::{Goal, Limit};
use crate::members::{Group, KeyCreator, PIN};
use crate::shares::{Task, run_measurement};
use crate::table::{self, print_progress};
use crate::{Options, load};
use keyraft_node::exit::CommandError;

/// Enough that no scrub ends within a round.
const KEYS: usize = 300;

/// Prints the table.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let (rounds, seconds) = if options.quick { (3, 1) } else { (31, 2) };
    let group = Group::form(options, "embedded", 3).await?;
    group.set_pin(0, PIN).await?;
    let socket = group.connect(0);
    let mut creator = KeyCreator::new(&socket, "scrub".into())?;
    for _ in 0..KEYS {
        creator.create().await?;
    }
    let mut rows = Vec::new();
    for callers in [1, 8] {
        print_progress(format!("scrub: {callers} callers"));
        let (task, mut pairs) = (Task { callers, seconds }, Vec::new());
        for round in 0..rounds {
            let mut rates = [0.0; 2];
            for side in [round % 2, 1 - round % 2] {
                rates[side] = measure(&group, &task, side == 1).await?;
            }
            pairs.push(rates);
        }
        let ratios: Vec<f64> = pairs.iter().map(|[without, with]| with / without).collect();
        let [without, with] =
            [0, 1].map(|side| table::rate(load::median(pairs.iter().map(|it| it[side]).collect())));
        Goal {
            what: format!("signatures while all members scrub, {callers} callers"),
            measured: format!("{with} /s"),
            other_side: format!("without a scrub: {without} /s"),
            goal: "at least 0.98 of it",
            checks: vec![(load::median(ratios.clone()), Limit::AtLeast(0.98))],
        }
        .record();
        rows.push(vec![callers.to_string(), without, with, load::median_with_interval(ratios)]);
    }
    let heading =
        format!("Scrub: signatures per second, three members, medians of {rounds} alternating rounds");
    table::print(&heading, &["callers", "no scrub", "all members scrub", "ratio (goal: 0.98)"], &rows);
    Ok(())
}

/// Both sides begin with a complete scrub, which ends the one of the round before.
async fn measure(group: &Group, task: &Task, scrubs: bool) -> Result<f64, CommandError> {
    for member in 0..group.len() {
        group.run(member, &["check", "--deep"]).await?;
    }
    for member in (0..group.len()).filter(|_| scrubs) {
        group.run(member, &["check", "--deep", "--background"]).await?;
    }
    let rate = run_measurement(group, task, async || Ok(())).await?.mean_rate();
    let status = group.run(0, &["status"]).await?;
    let is_as_intended = |member: usize| status["members"][member]["scrub"]["running"].is_object() == scrubs;
    match (0..group.len()).all(is_as_intended) {
        true => Ok(rate),
        false => Err(CommandError::unexpected("a scrub has begun or ended within a round")),
    }
}
