//! Finds what the logs of a group lack although nobody has changed them.

use crate::audit::recording::callers::{MEMBER_LEAVE, MEMBER_LIST, MEMBER_START, MEMBER_STAY, MEMBER_STOP};
use crate::audit::recording::uses;
use crate::audit::task::queue::RECORDS_LOST;
use crate::audit::{Record, sha256_hex, share};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ClusterEpoch, MemberId};
use keyraft_core::time_format::format_utc;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The former members that are named as gaps.
const AUDIT_FORMER_MEMBERS_MAX: usize = 65_536;

/// Why records are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GapKind {
    /// A member has not sent all its records.
    Unavailable,
    /// No quorum has confirmed the list of members.
    NoQuorum,
    /// No other member holds a head of the log.
    Unconfirmed,
    /// A member has left the group.
    Removed,
    /// The group was restored, or its quorum was forced.
    Epoch,
    /// Old records were deleted.
    Deleted,
    /// Records could not be written.
    Lost,
    /// A process has ended without its last records.
    Crash,
    /// Records have no hashes.
    OlderRelease,
    /// A key has signed while its uses were not recorded.
    NotRecorded,
    /// No member holds a head of a former member's log, and none ever will.
    Unverifiable,
    /// No member was asked for its heads.
    NotCompared,
    /// An export ends before the head of a former member's log.
    Incomplete,
    /// A key was generated elsewhere.
    Imported,
}

/// Records that are, or may be, missing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Gap {
    /// None if it is not known whose they are.
    pub member: Option<MemberId>,
    /// None if it lasts.
    pub until_ms: Option<u64>,
    pub kind: GapKind,
    /// None if they can be of any share.
    pub share: Option<String>,
}

impl Gap {
    /// A gap in all shares.
    pub fn new(kind: GapKind, member: Option<MemberId>, until_ms: Option<u64>) -> Self {
        Self { member, until_ms, kind, share: None }
    }

    /// True if a later attempt may find it closed.
    pub fn is_temporary(&self) -> bool {
        matches!(self.kind, GapKind::Unavailable | GapKind::NoQuorum | GapKind::Unconfirmed)
    }

    /// True if it reaches beyond this time.
    pub fn ends_after(&self, time_ms: u64) -> bool {
        self.until_ms.is_none_or(|until| until > time_ms)
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let member = self.member.map_or("a member".into(), |member| member.to_string());
        let of = self.share.as_ref().map_or(String::new(), |share| format!(" of '{share}'"));
        let until = self.until_ms.map_or("now".into(), |time| format_utc(UnixMillis(time)));
        match self.kind {
            GapKind::Unavailable => write!(f, "{member} has not sent all its records"),
            GapKind::NoQuorum => write!(f, "no quorum confirms that these are all members"),
            GapKind::Unconfirmed => write!(f, "the log of {member} may have been cut"),
            GapKind::Removed => write!(f, "{member} was a member before {until}, and its log is missing"),
            GapKind::Epoch => {
                write!(f, "the group was restored or forced before {until}, so logs may be missing")
            }
            GapKind::Deleted => write!(f, "{member} has deleted records{of} from before {until}"),
            GapKind::Lost => write!(f, "{member} could not write records{of} before {until}"),
            GapKind::Crash => {
                write!(f, "{member} ended abruptly before {until}, and may have lost its last records")
            }
            GapKind::OlderRelease => {
                write!(f, "{member} ran a release that records no hashes before {until}")
            }
            GapKind::NotRecorded => write!(f, "{member} has not recorded all signatures{of} before {until}"),
            GapKind::Unverifiable => write!(
                f,
                "the log of {member} may have been cut: no member holds its head, so the group cannot know"
            ),
            GapKind::NotCompared => {
                write!(f, "no member was asked what the copy of the log of {member} lacks")
            }
            GapKind::Incomplete => {
                write!(f, "{member} was a member before {until}, and the export lacks its last records")
            }
            GapKind::Imported if self.until_ms.is_none() => write!(
                f,
                "a key was imported at a time that these logs do not show, and the group cannot know what it had signed until then"
            ),
            GapKind::Imported => write!(
                f,
                "a key was imported before {until}, and the group cannot know what it had signed until then"
            ),
        }
    }
}

/// Reads the records of all logs, each log in its order.
#[derive(Default)]
pub struct GapSearch {
    logs: BTreeMap<MemberId, Log>,
    gaps: BTreeSet<Gap>,
    /// Each list of members, with the first time at which a member knew it.
    lists: BTreeMap<MemberList, u64>,
    /// The gaps that end when their member has left.
    of_members: BTreeSet<(MemberId, GapKind)>,
    /// The members whose logs end where an export does.
    exported: BTreeSet<MemberId>,
}

/// What the records of one log have shown so far.
#[derive(Default)]
struct Log {
    last: u64,
    is_stopped: bool,
    is_older_release: bool,
    shares: BTreeSet<String>,
    /// The hash of the last line of each share, if the log is merged from several copies.
    hashes: BTreeMap<String, String>,
    /// The end of the last gap of each kind that would otherwise be named again and again.
    ends: BTreeMap<(GapKind, Option<String>), u64>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MemberList {
    epoch: ClusterEpoch,
    next: MemberId,
    members: Vec<MemberId>,
}

impl MemberList {
    fn of(record: &Record) -> Option<Self> {
        let id = |text: &str| text.strip_prefix('m')?.parse().ok().map(MemberId);
        let details = (record.action == MEMBER_LIST).then_some(&record.details)?;
        Some(Self {
            epoch: ClusterEpoch(details.get("epoch")?.parse().ok()?),
            next: id(details.get("next_member")?)?,
            members: details.get("members")?.split(' ').map(id).collect::<Option<_>>()?,
        })
    }

    /// Only the first epoch has given out every id.
    fn past_and_present(&self) -> impl Iterator<Item = MemberId> {
        let end = if self.epoch.0 > 1 { 1 } else { self.next.0 };
        (1..end).rev().take(AUDIT_FORMER_MEMBERS_MAX).map(MemberId).chain(self.members.iter().copied())
    }
}

impl GapSearch {
    /// Takes the next record of a member.
    pub fn add(&mut self, member: MemberId, record: &Record) {
        self.add_doubtful(member, record);
        self.add_list(member, record);
    }

    /// The same for a record that may be forged, and so must not say when members have left.
    pub fn add_doubtful(&mut self, member: MemberId, record: &Record) {
        // What is missing can be from the same millisecond.
        let (log, time) = (self.logs.entry(member).or_default(), record.time_ms.saturating_add(1));
        let follows = log.last.checked_add(1) == Some(record.seq);
        let mut note = |kind, share: Option<&String>| {
            let end = log.ends.entry((kind, share.cloned())).or_default();
            *end = time.max(*end);
        };
        if log.last == 0 && !follows {
            note(GapKind::Deleted, None);
        }
        let continued = record.share.iter().filter(|_| record.share_prev.is_some());
        for share in continued.chain(record.share_heads.keys()).filter(|share| !log.shares.contains(*share)) {
            note(GapKind::Deleted, Some(share));
        }
        if record.action == RECORDS_LOST {
            note(GapKind::Lost, record.details.get("share"));
        }
        if log.is_older_release && record.group.is_some() {
            note(GapKind::OlderRelease, None);
        }
        if record.action == MEMBER_START && log.last > 0 && !(log.is_stopped && follows) {
            self.gaps.insert(Gap::new(GapKind::Crash, Some(member), Some(time)));
        }
        log.is_stopped = [MEMBER_STOP, MEMBER_LEAVE].contains(&record.action.as_str())
            || log.is_stopped && follows && ![MEMBER_START, MEMBER_STAY].contains(&record.action.as_str());
        (log.last, log.is_older_release) = (record.seq, record.group.is_none());
        log.shares.extend(record.share.clone());
    }

    /// Takes each line of a log that is merged from several copies. An old one can end before a newer one begins, and then
    /// the records between them are missing although each copy is intact.
    pub fn link(&mut self, member: MemberId, record: &Record, line: &[u8]) {
        let log = self.logs.entry(member).or_default();
        for (share, hash) in record.share.iter().zip(&record.share_prev).chain(&record.share_heads) {
            if log.hashes.get(share).is_some_and(|last| last != hash) {
                let end = log.ends.entry((GapKind::Deleted, Some(share.clone()))).or_default();
                *end = record.time_ms.saturating_add(1).max(*end);
            }
        }
        log.hashes.extend(record.share.clone().map(|share| (share, sha256_hex(line))));
    }

    /// Only exports have this member's log. If that lacks its end, the member need not have crashed.
    pub fn note_exported(&mut self, member: MemberId) {
        self.exported.insert(member);
    }

    /// Takes the gaps of a log that another member has searched, and the records that list members.
    pub fn add_searched(&mut self, member: MemberId, gaps: Vec<Gap>, lists: &[Record]) {
        self.logs.insert(member, Log { is_stopped: true, ..Log::default() });
        self.gaps.extend(gaps);
        lists.iter().for_each(|record| self.add_list(member, record));
    }

    /// A member's own log does not say when it has left.
    fn add_list(&mut self, author: MemberId, record: &Record) {
        if let Some(list) = MemberList::of(record).filter(|list| list.members.contains(&author)) {
            let time = record.time_ms.saturating_add(1);
            self.lists.entry(list).and_modify(|first| *first = time.min(*first)).or_insert(time);
        }
    }

    /// Adds a gap that lasts as long as its member does.
    pub fn add_gap(&mut self, member: MemberId, kind: GapKind) {
        self.of_members.insert((member, kind));
    }

    /// A time at which a former member had left.
    pub fn left(&self, member: MemberId) -> Option<u64> {
        self.first_time(|list| member < list.next && !list.members.contains(&member))
    }

    fn first_time(&self, shows: impl Fn(&MemberList) -> bool) -> Option<u64> {
        self.lists.iter().filter(|(list, _)| shows(list)).map(|(_, time)| *time).min()
    }

    /// The gaps of a group that now has these members.
    pub fn finish(mut self, epoch: ClusterEpoch, members: &[MemberId]) -> Vec<Gap> {
        if epoch.0 > 1 {
            let restored = self.first_time(|list| list.epoch == epoch);
            self.gaps.insert(Gap::new(GapKind::Epoch, None, restored));
        }
        let listed = self.lists.keys().flat_map(MemberList::past_and_present).chain(members.iter().copied());
        for member in BTreeSet::from_iter(listed.chain(self.logs.keys().copied())) {
            let is_present = members.contains(&member);
            let left = self.left(member).filter(|_| !is_present);
            let log = self.logs.remove(&member);
            let kind = match &log {
                None if is_present => Some(GapKind::Unavailable),
                None => Some(GapKind::Removed),
                Some(log) if log.is_older_release => Some(GapKind::OlderRelease),
                Some(log) if is_present || log.is_stopped => None,
                Some(_) if self.exported.contains(&member) => Some(GapKind::Incomplete),
                Some(_) => Some(GapKind::Crash),
            };
            let added = self.of_members.iter().filter(|(of, _)| *of == member).map(|(_, kind)| *kind);
            self.gaps.extend(added.chain(kind).map(|kind| Gap::new(kind, Some(member), left)));
            for ((kind, share), end) in log.into_iter().flat_map(|log| log.ends) {
                // A deleted note stood for all signatures of its day.
                let is_of_notes = kind == GapKind::Deleted && share.as_deref() == Some(share::KEYS);
                let end = if is_of_notes { uses::end_of_day(end) } else { end };
                self.gaps.insert(Gap { share, ..Gap::new(kind, Some(member), Some(end)) });
            }
        }
        self.gaps.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use GapKind::*;

    fn record(action: &str) -> Record {
        Record { group: Some("g".into()), ..Record::new(action) }
    }

    /// The logs of m1, m2 and so on, in a group that only has m1. A record's time is ten times its number.
    fn gaps(epoch: u32, logs: &[&[Record]]) -> Vec<(GapKind, Option<u64>)> {
        let mut search = GapSearch::default();
        for (member, log) in (1..).zip(logs) {
            for (seq, record) in (1..).zip(*log) {
                search.add(MemberId(member), &Record { seq, time_ms: 10 * seq, ..record.clone() });
            }
        }
        search
            .finish(ClusterEpoch(epoch), &[MemberId(1)])
            .iter()
            .map(|gap| (gap.kind, gap.until_ms))
            .collect()
    }

    #[test]
    fn only_an_unbroken_log_of_this_release_has_no_gap() {
        assert_eq!(gaps(1, &[&[MEMBER_START, MEMBER_STOP, "sign", MEMBER_START].map(record)]), []);
        assert_eq!(gaps(1, &[&[MEMBER_STOP, MEMBER_START, MEMBER_START].map(record)]), [(Crash, Some(31))]);
        assert_eq!(gaps(1, &[&[MEMBER_START, RECORDS_LOST, RECORDS_LOST].map(record)]), [(Lost, Some(31))]);
        assert_eq!(gaps(1, &[&[Record::new(MEMBER_STOP), record(MEMBER_START)]]), [(OlderRelease, Some(21))]);
        assert_eq!(gaps(1, &[&[Record::new(MEMBER_START)]]), [(OlderRelease, None)]);
        assert_eq!(gaps(1, &[]), [(Unavailable, None)]);
    }

    #[test]
    fn records_between_an_old_copy_and_a_new_one_are_a_gap() {
        let deleted = |numbers: &[u64]| {
            let mut search = GapSearch::default();
            for &seq in numbers {
                let share_prev = (seq > 1).then(|| sha256_hex((seq - 1).to_string().as_bytes()));
                let record =
                    Record { seq, time_ms: 10 * seq, share: Some("ca".into()), share_prev, ..record("sign") };
                search.link(MemberId(1), &record, seq.to_string().as_bytes());
                search.add(MemberId(1), &record);
            }
            let gaps = search.finish(ClusterEpoch(1), &[MemberId(1)]);
            Vec::from_iter(gaps.into_iter().map(|gap| (gap.kind, gap.share, gap.until_ms)))
        };
        assert_eq!(deleted(&[1, 2, 3]), []);
        assert_eq!(deleted(&[1, 2, 5, 6]), [(Deleted, Some("ca".into()), Some(51))]);
    }

    #[test]
    fn only_a_trusted_record_of_another_member_says_when_one_has_left() {
        let list = record(MEMBER_LIST).with("epoch", 1).with("members", "m1").with("next_member", "m3");
        let mut search = GapSearch::default();
        search.add(MemberId(2), &list);
        search.add_doubtful(MemberId(1), &list);
        assert_eq!(search.left(MemberId(2)), None);
        search.add(MemberId(1), &list);
        assert_eq!(search.left(MemberId(2)), Some(1));
    }

    #[test]
    fn former_members_are_gaps_unless_their_whole_logs_are_there() {
        let list = |epoch: u32| {
            [record(MEMBER_LIST).with("epoch", epoch).with("members", "m1").with("next_member", "m3")]
        };
        assert_eq!(gaps(1, &[&list(1)]), [(Removed, Some(11))]);
        assert_eq!(gaps(1, &[&list(1), &[record(MEMBER_START)]]), [(Crash, Some(11))]);
        assert_eq!(gaps(1, &[&list(1), &[MEMBER_START, MEMBER_STOP].map(record)]), []);
        assert_eq!(gaps(1, &[&list(1), &[MEMBER_LEAVE, "login"].map(record)]), []);
        assert_eq!(gaps(1, &[&list(1), &[MEMBER_LEAVE, MEMBER_STAY].map(record)]), [(Crash, Some(11))]);
        assert_eq!(gaps(2, &[&list(2)]), [(Epoch, Some(11))]);
        assert_eq!(gaps(3, &[&list(2)]), [(Epoch, None)]);
    }
}
