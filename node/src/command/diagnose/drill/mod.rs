//! `drill`: transfers the leadership under a small load, and reports its effect on the load.

mod load; // the load
mod report; // the result

use crate::command::key::lookup::with_label;
use crate::command::member_lookup::warn_if_last;
use crate::command::prelude::*;
use crate::member_client::MemberClient;
use crate::process;
use keyraft::operations::status::StatusReport;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{Curve, KeyAlgorithm, ObjectClass, RuleScope};
use keyraft_protocol::Answer;
use load::{Load, LoadStats};
use report::DrillReport;
use std::io::IsTerminal;
use std::time::Instant;

/// Test a failover: make another member the primary under a small load, and show how the calls were affected
#[derive(Debug, Args)]
pub struct Drill {
    /// Duration of the load. The primary changes after a third of it
    #[arg(long = "duration", value_name = "DURATION", default_value_t = 10,
        value_parser = values::seconds::<u64>(2..=600))]
    pub seconds: u64,
    /// Proceed even if members are down
    #[arg(long)]
    pub force: bool,
}

impl Action for Drill {
    const TASK: Task = Task::Diagnose(5);
    const EXAMPLES: &[&str] = &["drill --duration 30s"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let before = client.status().await?;
        if !self.force {
            check_healthy(&client.status_report().await?)?;
        }
        let rules =
            client.request_if_allowed(&before, typed::approval_rules()).await?.unwrap_or_default().active;
        if rules.contains_key(&RuleScope::Group)
            || rules.contains_key(&RuleScope::Partition(global.partition()))
        {
            let what = "a drill uses and deletes keys in the partition 'default', and each of these would need approval";
            return Err(CommandError::refused(
                what,
                "run 'keyraft step-down' while an application is working",
            ));
        }
        if let Some(primary) = before.primary {
            // It keeps serving during the drill, which therefore does not show this part of its loss.
            warn_if_last(client, &before, primary).await;
        }
        let objects = client.objects()?;
        let label = format!("keyraft-drill-{:016x}", objects.nonce());
        let pair = NewObject::Generated(KeyAlgorithm::Ec(Curve::P256));
        let key = objects.create(&pair, &with_label(&label)).await?;
        let result = drill(client, self, global.json, &before, (&objects, &label), &key).await;
        // The keys of the test are deleted in any case.
        let leftover_keys = delete_test_keys(&objects, &label).await;
        let report = DrillReport { leftover_keys: leftover_keys?, ..result? };
        with_problem(report.view(), report.problem(), global.json)
    }
}

/// Concurrent callers that sign.
const SIGNERS: usize = 4;

/// Interval in which the current primary is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// An error if the group is in a state in which a transfer could cause an outage.
fn check_healthy(report: &StatusReport) -> Result<()> {
    let status = &report.facts.status;
    let absent = report.facts.members.iter().filter(|row| !row.serves()).map(|row| {
        let state = if row.member.in_sync { "does not serve" } else { "is out of sync" };
        format!("{} {state}", row.member.member)
    });
    let absent = Vec::from_iter(absent);
    let why = if status.primary.is_none() {
        "it has no primary".to_string()
    } else if !absent.is_empty() {
        absent.join(", ")
    } else if status.members.iter().filter(|m| m.voter).count() < 2 {
        "there is no other voter that can take over as primary".to_string()
    } else {
        return Ok(());
    };
    let what = format!("the group is not healthy: {why}. Nothing was done");
    Err(CommandError::refused(what, "see 'keyraft status', or use --force"))
}

/// Deletes and purges objects with the label of the test. Returns how many were left beside its signing key.
async fn delete_test_keys(objects: &Objects<'_>, label: &str) -> Result<usize> {
    let (rows, _) = objects.list(&with_label(label), usize::MAX).await?;
    for row in &rows {
        objects.delete(row.object).await?;
    }
    let kept = objects.deleted().await?;
    let ids = Vec::from_iter(kept.iter().filter(|row| row.record.label() == label).map(|row| row.object));
    // While a member is away, they stay among the deleted keys, which expire.
    objects
        .purge(&ids)
        .await
        .or_else(|failure| if failure.is_not_final() { Ok(()) } else { Err(failure) })?;
    Ok(rows.iter().filter(|row| row.class == ObjectClass::SecretKey).count())
}

/// Runs the load, and transfers the leadership in the meantime.
async fn drill(
    client: Requests<'_>,
    options: &Drill,
    json: bool,
    before: &GroupStatus,
    (objects, label): (&Objects<'_>, &str),
    key: &[ObjectRow],
) -> Result<DrillReport> {
    let start = Clock.now();
    let duration = Duration::from_secs(options.seconds);
    let load = Load::new(client, start + duration, key)?;
    let bar = progress_bar(options.seconds, json);
    let signers = futures::future::join_all((0..SIGNERS).map(|_| load.sign()));
    let changes = load.change(objects, label);
    let primaries = record_primaries(client.member, start + duration, &load, &bar, start);
    let transfer = transfer_leadership(client, start + duration / 3, &load);
    let stop = async {
        tokio::select! {
            signal = process::stop_signal() => {
                load.stop();
                Some(signal)
            }
            () = tokio::time::sleep(duration) => None,
        }
    };
    let (signs, changes, primaries, transferred, signal) =
        futures::join!(signers, changes, primaries, transfer, stop);
    bar.finish_and_clear();
    if let Some(signal) = signal {
        return Err(CommandError::new(Exit::Interrupted, format!("the drill was stopped by {signal}"), ""));
    }
    let (requested, answered) = transferred?;
    let after = client.status().await?;
    Ok(DrillReport {
        seconds: options.seconds,
        signatures: signs.into_iter().fold(LoadStats::new(start), LoadStats::merge),
        changes,
        transfer_time: answered.saturating_duration_since(requested),
        without_primary: without_primary(&primaries, before.primary),
        before: before.primary,
        after: after.primary,
        leftover_keys: 0,
    })
}

fn progress_bar(seconds: u64, json: bool) -> indicatif::ProgressBar {
    if json || !std::io::stderr().is_terminal() {
        return indicatif::ProgressBar::hidden();
    }
    let bar = indicatif::ProgressBar::new(seconds);
    if let Ok(style) = indicatif::ProgressStyle::with_template("{bar:30} {pos}/{len} s  {msg}") {
        bar.set_style(style);
    }
    bar
}

/// Transfers the leadership. Returns the times of the request and of its answer.
async fn transfer_leadership(
    client: Requests<'_>,
    at: Instant,
    load: &Load<'_>,
) -> Result<(Instant, Instant)> {
    while Clock.now() < at {
        if !load.is_running() {
            let what = "the drill was stopped before it changed the primary";
            return Err(CommandError::new(Exit::Interrupted, what, ""));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    let requested = Clock.now();
    client.change(ClientRequest::StepDown { to: None }).await?;
    Ok((requested, Clock.now()))
}

/// Records the current primary until the end.
async fn record_primaries(
    client: &MemberClient,
    end: Instant,
    load: &Load<'_>,
    bar: &indicatif::ProgressBar,
    start: Instant,
) -> Vec<(Instant, Option<MemberId>)> {
    let mut primaries = Vec::new();
    while load.is_running() {
        let now = Clock.now();
        if let Ok(Answer::Status(status)) = client.call(ClientRequest::Status, end - now.min(end)).await
            && primaries.last().is_none_or(|(_, primary)| *primary != status.primary)
        {
            primaries.push((Clock.now(), status.primary));
        }
        bar.set_position(Clock.now().saturating_duration_since(start).as_secs());
        bar.set_message(load.progress());
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    primaries
}

/// How long no primary was known during the transfer. None if the primary did not change. `primaries` contains all
/// changes.
fn without_primary(primaries: &[(Instant, Option<MemberId>)], before: Option<MemberId>) -> Option<Duration> {
    let changed = primaries.iter().position(|(_, primary)| primary.is_some() && *primary != before)?;
    let (elected, _) = primaries[changed];
    let lost = primaries[..changed].iter().rev().take_while(|(_, primary)| primary.is_none()).last();
    Some(lost.map_or(Duration::ZERO, |(at, _)| elected.saturating_duration_since(*at)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_without_a_primary_ends_with_the_next_primary() {
        let start = Clock.now();
        let at =
            |millis, primary: Option<u64>| (start + Duration::from_millis(millis), primary.map(MemberId));
        let one = Some(MemberId(1));
        let primaries = [at(0, Some(1)), at(100, None), at(140, Some(2))];
        assert_eq!(without_primary(&primaries, one), Some(Duration::from_millis(40)));
        assert_eq!(without_primary(&[at(0, Some(1)), at(9, Some(2))], one), Some(Duration::ZERO));
        assert_eq!(without_primary(&primaries[..2], one), None, "there is no next primary");
        assert_eq!(without_primary(&[at(0, Some(1)), at(9, None), at(12, Some(1))], one), None);
    }
}
