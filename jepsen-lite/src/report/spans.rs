//! The background of the reports: the duration of faults, and the states of the members.

use crate::history::{ActiveFault, Event, History, Process, Record, events};
use crate::op::Ending;

/// How long a status that the primary reported is drawn, ns. Members are observed five times per second.
const STATUS_NS: u64 = 1_000_000_000;

/// The duration of a fault.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FaultSpan {
    /// Its start, ns.
    pub begin: u64,
    /// Its end, ns.
    pub end: u64,
    /// When every member reported that all are in sync again, if that was in time, ns. Otherwise the end of
    /// the history.
    pub recovered: u64,
    /// Its name and the affected members.
    pub name: String,
    /// Bands in the same row do not overlap.
    pub row: usize,
}

/// All faults in order.
pub(super) fn fault_spans(history: &History) -> Vec<FaultSpan> {
    // The end of the last band in each row.
    let mut row_ends: Vec<u64> = Vec::new();
    let band = |(at, active): (usize, &ActiveFault)| {
        let (begin, end) = (history.time(at), history.time(history.end_of_fault(at, active.fault)));
        let recovered = history.time(history.recovery_after(at)).max(end);
        let row = row_ends.iter().position(|until| *until <= begin).unwrap_or(row_ends.len());
        row_ends.resize(row_ends.len().max(row + 1), 0);
        row_ends[row] = end;
        FaultSpan { begin, end, recovered, name: format!("{} {}", active.fault.name(), active.shape), row }
    };
    events!(history, Event::FaultBegin(active) => active).map(band).collect()
}

/// The calls of the clients.
pub(super) fn operations(history: &History) -> Vec<Record> {
    let mut records = history.records().unwrap_or_default();
    records.retain(|record| matches!(record.process, Process::Client(_)));
    records
}

/// How the reports show an ending: 0 for an answer, 1 for a failure, 2 for an unknown outcome.
pub(super) fn outcome(ending: &Ending) -> usize {
    usize::from(!ending.is_answered()) + usize::from(ending.is_unknown())
}

/// The state of a member according to the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberState {
    /// It is the primary.
    Primary,
    /// It is in sync.
    InSync,
    /// It is not in sync.
    Behind,
}

/// A period in which a member's state did not change.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StateSpan {
    /// The index of the member.
    pub member: usize,
    /// Its start, ns.
    pub from: u64,
    /// Its end, ns.
    pub to: u64,
    pub state: MemberState,
}

/// The states of the members. They are unknown while there is no primary.
pub(super) fn state_spans(history: &History, members: usize) -> Vec<StateSpan> {
    let reports = events!(history, Event::Status(status) if status.leads() => status);
    let reports = Vec::from_iter(reports.map(|(at, status)| (history.time(at), status)));
    let mut spans = Vec::new();
    for member in 0..members {
        let mut open: Option<StateSpan> = None;
        for (at, (from, status)) in reports.iter().enumerate() {
            let next = reports.get(at + 1).map_or_else(|| history_end(history), |(next, _)| *next);
            let to = next.min(from.saturating_add(STATUS_NS));
            let sync_state = match status.in_sync.contains(&member) {
                _ if status.member == member => MemberState::Primary,
                true => MemberState::InSync,
                false => MemberState::Behind,
            };
            match &mut open {
                Some(one) if one.to == *from && one.state == sync_state => one.to = to,
                _ => spans.extend(open.replace(StateSpan { member, from: *from, to, state: sync_state })),
            }
        }
        spans.extend(open);
    }
    spans
}

/// The time of the last event, ns.
pub(super) fn history_end(history: &History) -> u64 {
    history.time(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Status;
    use crate::nemesis::Fault::{self, Kill, Loss, Pause};

    #[test]
    fn overlapping_faults_have_separate_rows() {
        let begin = |fault: Fault| {
            let (members, cut, weak) = Default::default();
            Event::FaultBegin(ActiveFault { fault, shape: "one".into(), members, cut, weak, quorum: true })
        };
        let end = |fault| Event::FaultEnd { fault, weak: [].into() };
        let spans = |in_time: bool| {
            let recovery =
                Event::Recovery { took: Default::default(), failure: (!in_time).then(String::new) };
            let events = [
                begin(Kill),
                begin(Loss),
                end(Kill),
                begin(Pause),
                end(Loss),
                end(Pause),
                recovery,
                begin(Kill),
            ];
            fault_spans(&History([1, 2, 3, 4, 5, 6, 8, 9].into_iter().zip(events).collect()))
        };
        let rows = |bands: Vec<FaultSpan>| -> Vec<(String, u64, u64, u64, usize)> {
            bands.into_iter().map(|b| (b.name, b.begin, b.end, b.recovered, b.row)).collect()
        };
        let row = |name: &str, begin, end, recovery, row| (name.to_string(), begin, end, recovery, row);
        let last = row("kill one", 9, 9, 9, 0);
        let healed = [
            row("kill one", 1, 3, 8, 0),
            row("loss one", 2, 5, 8, 1),
            row("pause one", 4, 6, 8, 0),
            last.clone(),
        ];
        assert_eq!(rows(spans(true)), healed);
        // If the group did not recover in time, it does not count as healthy.
        assert!(rows(spans(false)).iter().all(|(_, _, _, recovery, _)| *recovery == 9));
    }

    #[test]
    fn member_state_follows_recent_reports_of_the_primary() {
        let reports =
            [(0, 0, Some(0)), (100, 1, None), (200, 0, Some(0)), (5_000, 1, Some(1)), (5_100, 0, None)];
        let events = reports.map(|(ms, member, primary): (u64, usize, _)| {
            (
                ms * 1_000_000,
                Event::Status(Status { member, primary, in_sync: vec![member, 1], ..Status::default() }),
            )
        });
        let spans = state_spans(&History(events.into()), 2);
        let ms: Vec<_> =
            spans.iter().map(|s| (s.member, s.from / 1_000_000, s.to / 1_000_000, s.state)).collect();
        assert_eq!(
            ms,
            [
                (0, 0, 1_200, MemberState::Primary),
                (0, 5_000, 5_100, MemberState::Behind),
                (1, 0, 1_200, MemberState::InSync),
                (1, 5_000, 5_100, MemberState::Primary)
            ]
        );
    }
}
