//! What is known about the logs of a group apart from their records, and how it is reported.

use super::Verified;
use crate::command::prelude::*;
use keyraft_core::clock::UnixMillis;
use keyraft_engine::audit::{Gap, GapKind, GapSearch, Verification};

/// What helps against a gap that [`Gap::is_temporary`].
pub(super) const WHILE_MEMBERS_ARE_MISSING: &str = "try again when 'keyraft status' shows that all members run and \
    can write their logs. If a member is lost for good, remove it";

/// Where a log was read.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Place {
    /// At the member that writes it.
    Author,
    /// At this member, which keeps it for a former one.
    Holder(MemberId),
    Directory(PathBuf),
    Export(PathBuf),
}

impl Place {
    /// True for what the caller has named with `--copy`.
    pub fn is_copy(&self) -> bool {
        matches!(self, Self::Directory(_) | Self::Export(_))
    }
}

/// One copy of a member's log.
pub(super) struct Log {
    pub member: MemberId,
    pub place: Place,
    pub result: Verification,
    pub held_by: Vec<(MemberId, u64)>,
    /// True if another member holds the hash of one of its records.
    pub is_confirmed: bool,
    /// The last record that a member has, or confirms with a head.
    pub confirmed_to: u64,
    /// True for a changed copy of a log of which the group also keeps an intact one.
    pub is_unread: bool,
    /// True for the log that a member with this id wrote before the group was restored.
    pub is_replaced: bool,
    /// True if the group keeps it for a member that had left before `--since`. Its errors would otherwise last for ever.
    pub is_past: bool,
}

impl Log {
    pub fn new(member: MemberId, place: Place, result: Verification) -> Self {
        let held_by = Vec::new();
        Self {
            member,
            place,
            result,
            held_by,
            is_confirmed: false,
            confirmed_to: 0,
            is_unread: false,
            is_replaced: false,
            is_past: false,
        }
    }

    fn name(&self) -> String {
        let earlier = if self.is_replaced { " before the restore" } else { "" };
        match &self.place {
            Place::Author | Place::Directory(_) => format!("{}{earlier}", self.member),
            Place::Holder(holder) => format!("{}, kept by {holder}", self.member),
            Place::Export(path) => format!("{}{earlier} in {}", self.member, path.display()),
        }
    }
}

#[derive(Default)]
pub(super) struct Findings {
    pub logs: Vec<Log>,
    pub gaps: Vec<Gap>,
    /// Such as why members could not be read.
    pub remarks: Vec<String>,
}

impl Findings {
    /// None if the member could not be read now, which is noted.
    pub fn unless_unavailable<T>(&mut self, member: MemberId, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if error.exit == Exit::TryAgain => {
                self.remarks.push(format!("{member} could not be read: {}", error.message));
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Adds the gaps that the records of all logs have shown.
    pub fn add_gaps(&mut self, search: GapSearch, group: &GroupStatus, since: u64) {
        for log in self.logs.iter_mut().filter(|log| matches!(log.place, Place::Holder(_))) {
            log.is_past = search.left(log.member).is_some_and(|left| left <= since);
        }
        let members = Vec::from_iter(group.members.iter().map(|row| row.member));
        self.gaps.extend(search.finish(group.epoch, &members));
        self.keep_gaps_after(since);
    }

    pub fn keep_gaps_after(&mut self, since: u64) {
        self.gaps.retain(|gap| gap.ends_after(since));
        self.gaps.sort();
        self.gaps.dedup();
    }

    /// The signs that logs were changed.
    pub fn problems(&self) -> Vec<String> {
        let logs = self.logs.iter().filter(|log| !log.is_past);
        let all =
            logs.flat_map(|log| log.result.problems.iter().map(|text| format!("{}: {text}", log.name())));
        all.collect()
    }

    pub fn is_intact(&self, member: MemberId) -> bool {
        self.logs.iter().all(|log| log.member != member || log.is_unread || log.result.problems.is_empty())
    }

    /// The lines about errors and gaps.
    pub fn lines(&self) -> Vec<String> {
        let problems = self.problems().into_iter().map(|text| format!("error: {text}"));
        let gaps = self.gaps.iter().take(limits::AUDIT_FINDINGS_MAX).map(|gap| format!("gap: {gap}"));
        let more = self
            .gaps
            .get(limits::AUDIT_FINDINGS_MAX)
            .map(|_| format!("note: --json lists all {} gaps", self.gaps.len()));
        let notes = self.notes().into_iter().map(|text| format!("note: {text}"));
        problems.chain(gaps).chain(more).chain(notes).map(|line| printable(&line)).collect()
    }

    fn notes(&self) -> Vec<String> {
        let unconfirmed = self.logs.iter().filter(|log| !log.is_confirmed).map(|log| {
            format!("no other member confirms the log of {}, so a cut end goes unnoticed", log.name())
        });
        let past = self.logs.iter().filter(|log| log.is_past && !log.result.problems.is_empty());
        let past = past.map(|log| format!("the log of {} was changed, but ends before --since", log.member));
        self.remarks.iter().cloned().chain(unconfirmed).chain(past).collect()
    }

    /// The result of `--all`, and its error. Gaps that no later attempt can close are none, or a job would fail for ever.
    pub fn report(&self) -> (CommandOutput, Option<CommandError>) {
        let intact = self.logs.iter().filter(|log| log.result.problems.is_empty()).map(|log| {
            let Verification { first, last, hash, .. } = &log.result;
            let (name, first) = (printable(&log.name()), first.unwrap_or(0));
            format!("{name}: records {first} to {last} form a chain, head {}", hex(hash))
        });
        let problem = if self.problems().is_empty() {
            self.gaps
                .iter()
                .find(|gap| gap.is_temporary())
                .map(|gap| CommandError::new(Exit::TryAgain, gap, WHILE_MEMBERS_ARE_MISSING))
        } else {
            Some(CommandError::new(
                Exit::CheckFailed,
                "an audit log was changed",
                "see docs/security/audit-log.md",
            ))
        };
        let verdict =
            (problem.is_none() && self.gaps.is_empty()).then(|| "OK: the logs have no gaps".to_string());
        let members = self.logs.iter().map(|log| MemberFields {
            member: log.member.to_string(),
            log: Verified::new(&log.result, &log.held_by),
        });
        let text = Vec::from_iter(intact.chain(self.lines()).chain(verdict)).join("\n");
        (
            CommandOutput::new(text, FindingFields::new(self)).with(Members { members: members.collect() }),
            problem,
        )
    }
}

fields! {
    pub(super) struct FindingFields(found: &Findings) {
        gaps: Vec<GapFields> = found.gaps.iter().map(GapFields::new).collect(),
        errors: Vec<String> = found.problems(),
        notes: Vec<String> = found.notes(),
    }
    pub(super) struct GapFields(gap: &Gap) {
        kind: GapKind = gap.kind,
        member: Option<String> = gap.member.map(|member| member.to_string()),
        share: Option<String> = gap.share.clone(),
        until: Option<String> = gap.until_ms.map(|time| format_utc(UnixMillis(time))),
        text: String = gap.to_string(),
    }
    struct Members { members: Vec<MemberFields> }
    struct MemberFields { member: String, #[serde(flatten)] log: Verified }
}
