//! `drill`: transfers the leadership under a small load, and reports its effect on the load.

use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use keyraft::operations::status::StatusReport;
use keyraft_client::objects::{NamedMechanism, NewObject};
use keyraft_core::domain::{AttributeType, Curve, KeyAlgorithm, ObjectClass, RuleScope, UseKind};
use keyraft_core::key_encoding::PublicKey;
use keyraft_protocol::Answer;
use zeroize::Zeroizing;

use crate::command::key::lookup::with_label;
use crate::command::key::operations::KeyOperation;
use crate::command::member_lookup::warn_if_last;
use crate::command::prelude::*;
use crate::demo::signature_check::is_valid_signature;
use crate::member_client::MemberClient;
use crate::process;
use crate::time_format::millis;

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
            check_healthy(&client.status_report(Default::default()).await?)?;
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

// The load of a drill: signatures with a temporary key, and the creation and deletion of others.

/// Pause between two operations of a caller.
const PAUSE: Duration = Duration::from_millis(5);

/// An operation that takes longer counts as late: it was lost once and retried.
const LATE: Duration = Duration::from_secs(1);

/// The signed data.
const DATA: &[u8] = b"data of keyraft drill";

/// The operations of one or several callers.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LoadStats {
    pub done: u64,
    pub late: u64,
    pub lost: u64,
    /// The longest time between two successful operations of the same caller.
    pub longest_pause: Duration,
    /// The error of the first failed operation.
    pub first_error: Option<String>,
    last: Instant,
}

impl LoadStats {
    pub fn new(at: Instant) -> Self {
        Self { done: 0, late: 0, lost: 0, longest_pause: Duration::ZERO, first_error: None, last: at }
    }

    fn record(&mut self, started: Instant, now: Instant, result: Result<(), String>) {
        match result {
            Ok(()) => {
                self.done += 1;
                self.late += u64::from(now.saturating_duration_since(started) > LATE);
                self.longest_pause = self.longest_pause.max(now.saturating_duration_since(self.last));
                self.last = now;
            }
            Err(error) => {
                self.lost += 1;
                self.first_error.get_or_insert(error);
            }
        }
    }

    pub fn merge(self, other: Self) -> Self {
        Self {
            done: self.done + other.done,
            late: self.late + other.late,
            lost: self.lost + other.lost,
            longest_pause: self.longest_pause.max(other.longest_pause),
            first_error: self.first_error.or(other.first_error),
            last: self.last.max(other.last),
        }
    }
}

/// A load that runs until its end, or until it is stopped.
struct Load<'a> {
    member: Requests<'a>,
    end: Instant,
    key: ObjectId,
    public: ObjectRow,
    stopped: AtomicBool,
    signed: AtomicU64,
    changed: AtomicU64,
}

impl<'a> Load<'a> {
    pub fn new(client: Requests<'a>, end: Instant, pair: &[ObjectRow]) -> Result<Self> {
        let object = |class| pair.iter().find(|row| row.class == class);
        let has_key =
            |row: &&ObjectRow| row.bytes(AttributeType::PUBLIC_KEY_INFO).and_then(PublicKey::parse).is_some();
        let public = object(ObjectClass::PublicKey).filter(has_key).cloned();
        let (Some(private), Some(public)) = (object(ObjectClass::PrivateKey), public) else {
            return Err(CommandError::unexpected("the drill's key was returned without its two objects"));
        };
        let (stopped, signed, changed) = Default::default();
        Ok(Self { member: client, end, key: private.object, public, stopped, signed, changed })
    }

    /// Stops the load early.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    pub fn is_running(&self) -> bool {
        Clock.now() < self.end && !self.stopped.load(Ordering::Relaxed)
    }

    /// The progress, as a message.
    pub fn progress(&self) -> String {
        let value = |count: &AtomicU64| count.load(Ordering::Relaxed);
        format!("{} signatures, {} keys created and deleted", value(&self.signed), value(&self.changed))
    }

    /// Signs repeatedly. Every signature is verified outside of the group.
    pub async fn sign(&self) -> LoadStats {
        let mut stats = LoadStats::new(Clock.now());
        while self.is_running() {
            let started = Clock.now();
            let result = self.sign_once().await;
            stats.record(started, Clock.now(), result);
            self.signed.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(PAUSE).await;
        }
        stats
    }

    async fn sign_once(&self) -> Result<(), String> {
        let operation = KeyOperation {
            object: self.key,
            kind: UseKind::Sign,
            mechanism: NamedMechanism::EcdsaSha256.mechanism(&[], &[]),
            data: Zeroizing::new(NamedMechanism::EcdsaSha256.token_input(DATA.to_vec())),
            at: None,
        };
        let (signature, by) = operation.run(self.member).await.map_err(|problem| problem.message)?;
        is_valid_signature(&self.public, NamedMechanism::EcdsaSha256, DATA, &signature)
            .then_some(())
            .ok_or_else(|| format!("a signature of {by} is wrong"))
    }

    /// Creates and deletes keys repeatedly.
    pub async fn change(&self, objects: &Objects<'_>, label: &str) -> LoadStats {
        let key = NewObject::Generated(KeyAlgorithm::Aes { bits: 256 });
        let mut stats = LoadStats::new(Clock.now());
        while self.is_running() {
            let started = Clock.now();
            let created = objects.create(&key, &with_label(label)).await.map_err(|failure| failure.message);
            stats.record(started, Clock.now(), created.as_ref().map(drop).map_err(Clone::clone));
            for row in created.iter().flatten() {
                let started = Clock.now();
                let deleted = objects.delete(row.object).await;
                stats.record(started, Clock.now(), deleted.map_err(|failure| failure.message));
            }
            self.changed.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(PAUSE).await;
        }
        stats
    }
}

// The result of a drill.

struct DrillReport {
    pub seconds: u64,
    pub signatures: LoadStats,
    pub changes: LoadStats,
    /// The time from the request of the transfer to its answer.
    pub transfer_time: Duration,
    /// How long no primary was known. None if no other member became the primary.
    pub without_primary: Option<Duration>,
    pub before: Option<MemberId>,
    pub after: Option<MemberId>,
    /// Keys of failed operations, which were deleted afterwards.
    pub leftover_keys: usize,
}

fn name(member: Option<MemberId>) -> String {
    member.map_or("none".into(), |m| m.to_string())
}

fn line(what: &str, stats: &LoadStats) -> String {
    format!(
        "  {what:<22} {:>6} done, {} late, {} lost; longest pause {} ms",
        stats.done,
        stats.late,
        stats.lost,
        stats.longest_pause.as_millis()
    )
}

impl DrillReport {
    fn lost(&self) -> u64 {
        self.signatures.lost + self.changes.lost
    }

    pub fn view(&self) -> CommandOutput {
        let summary = match (self.problem(), self.without_primary) {
            (None, Some(time)) => format!(
                "the primary changed from {} to {}: nothing was lost, {} late; {} ms without a primary",
                name(self.before),
                name(self.after),
                self.signatures.late + self.changes.late,
                time.as_millis()
            ),
            (problem, _) => problem.map(|problem| problem.message).unwrap_or_default(),
        };
        let transfer = format!(
            "  {:<22} {:>6} ms until it was answered",
            "the transfer",
            self.transfer_time.as_millis()
        );
        let lines = [
            summary,
            line("signatures", &self.signatures),
            line("keys created, deleted", &self.changes),
            transfer,
        ];
        CommandOutput::new(lines.join("\n"), DrillFields::new(self))
    }

    /// Why the drill failed. None if it passed.
    pub fn problem(&self) -> Option<CommandError> {
        if self.lost() > 0 {
            let why = self.signatures.first_error.as_ref().or(self.changes.first_error.as_ref());
            let why = why.map_or(String::new(), |why| format!(": the first error was '{why}'"));
            let what = format!("{} operations were lost in the drill{why}", self.lost());
            return Some(CommandError::new(
                Exit::CheckFailed,
                what,
                "see 'keyraft explain' and the members' logs",
            ));
        }
        if self.without_primary.is_none() {
            let what = format!("the primary did not change: it is still {}", name(self.before));
            return Some(CommandError::new(
                Exit::CheckFailed,
                what,
                "see 'keyraft status' and the members' logs",
            ));
        }
        if self.signatures.done == 0 || self.changes.done == 0 {
            return Some(CommandError::new(
                Exit::CheckFailed,
                "the drill sent no requests",
                "increase --duration",
            ));
        }
        None
    }
}

fields! {
    struct LoadFields(stats: &LoadStats) {
        done: u64 = stats.done,
        late: u64 = stats.late,
        lost: u64 = stats.lost,
        longest_pause_ms: u64 = millis(stats.longest_pause),
        first_loss: Option<String> = stats.first_error.clone(),
    }
    struct DrillFields(it: &DrillReport) {
        seconds: u64 = it.seconds,
        primary_before: Option<String> = it.before.map(|m| m.to_string()),
        primary: Option<String> = it.after.map(|m| m.to_string()),
        moved: bool = it.without_primary.is_some(),
        lost: u64 = it.lost(),
        late: u64 = it.signatures.late + it.changes.late,
        signatures: LoadFields = LoadFields::new(&it.signatures),
        changes: LoadFields = LoadFields::new(&it.changes),
        handed_over_ms: u64 = millis(it.transfer_time),
        without_primary_ms: Option<u64> = it.without_primary.map(millis),
        left_over: usize = it.leftover_keys,
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::clock::Clock;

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

    #[test]
    fn pause_is_measured_between_successful_calls() {
        let start = Clock.now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut one = LoadStats::new(start);
        one.record(at(0), at(100), Ok(()));
        one.record(at(100), at(900), Err("no quorum".into()));
        one.record(at(900), at(2_000), Ok(()));
        let both = one.merge(LoadStats::new(start));
        assert_eq!((both.done, both.late, both.lost), (2, 1, 1));
        assert_eq!(both.longest_pause, Duration::from_millis(1_900));
        assert_eq!(both.first_error.as_deref(), Some("no quorum"));
    }

    #[test]
    fn drill_with_a_lost_operation_fails() {
        let mut done = LoadStats::new(Clock.now());
        done.done = 9;
        let mut report = DrillReport {
            seconds: 3,
            signatures: done.clone(),
            changes: done.clone(),
            transfer_time: Duration::from_millis(30),
            without_primary: Some(Duration::from_millis(12)),
            before: Some(MemberId(1)),
            after: Some(MemberId(2)),
            leftover_keys: 0,
        };
        assert_eq!(report.problem(), None);
        let first = report.view().text.lines().next().unwrap_or_default().to_string();
        assert_eq!(
            first,
            "the primary changed from m1 to m2: nothing was lost, 0 late; 12 ms without a primary"
        );
        report.changes.lost = 1;
        report.changes.first_error = Some("no quorum".into());
        let problem = report.problem().expect("something was lost");
        assert_eq!(problem.exit, Exit::CheckFailed);
        assert!(problem.message.contains("'no quorum'"), "{problem}");
        report.changes = done;
        report.without_primary = None;
        assert!(report.problem().is_some(), "a drill without a new primary fails");
    }
}
