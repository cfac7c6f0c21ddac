//! The result of a drill.

use super::load::LoadStats;
use crate::command::prelude::*;
use crate::time_format::millis;

pub(super) struct DrillReport {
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
    use super::*;
    use keyraft_core::clock::Clock;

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
