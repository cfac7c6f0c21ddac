//! Copies the logs of all members into temporary files without names, verifies them there, and reads them as one.

use super::download::{Download, ask, write_error};
use super::findings::{Findings, Log, Place};
use super::{existing_files, holders_of, read_error, refuse_removed_member};
use crate::command::prelude::*;
use keyraft_core::domain::{ClusterEpoch, Feature};
use keyraft_engine::audit::{self, Gap, GapKind, GapSearch, Holders, LogFiles, Record};
use keyraft_protocol::{AuditAnswer, AuditRequest};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::time::UNIX_EPOCH;

/// Options of the commands that read the logs of all members.
#[derive(Debug, Args)]
pub struct Sources {
    /// The time from which the logs matter, in UTC, such as 2027-01-31 or 2027-01-31T14:00:00Z. Earlier gaps are ignored
    #[arg(long, value_name = "DATE", value_parser = parse_time)]
    pub since: Option<u64>,
    /// A file with the output of 'audit export --all', or a copy of the directory 'audit' of a removed or stopped member,
    /// such as m2=m2-audit (repeatable)
    #[arg(long, value_name = "FILE|ID=DIR", value_parser = parse_copy)]
    pub copy: Vec<(Option<MemberId>, PathBuf)>,
}

fn parse_time(text: &str) -> Result<u64, &'static str> {
    let time = humantime::parse_rfc3339_weak(text)
        .or_else(|_| humantime::parse_rfc3339(&format!("{text}T00:00:00Z")));
    let time = time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let millis =
        time.ok_or("expected a time in UTC, such as 2027-01-31 or 2027-01-31T14:00:00Z")?.as_millis() as u64;
    if millis > Clock.unix().0 { Err("this time is in the future: give it in UTC") } else { Ok(millis) }
}

fn parse_copy(text: &str) -> Result<(Option<MemberId>, PathBuf), &'static str> {
    match text.split_once('=').map(|(member, path)| (member.parse::<MemberName>(), path)) {
        Some((Ok(MemberName::Id(member)), path)) => Ok((Some(member), path.into())),
        _ if Path::new(text).exists() && !Path::new(text).is_dir() => Ok((None, text.into())),
        Some(_) => Err("expected a member's id and a directory, such as m2=m2-audit"),
        None if Path::new(text).is_dir() => Err("a directory needs its member's id, such as m2=m2-audit"),
        None => Ok((None, text.into())),
    }
}

/// A log that `--copy` names.
struct Given {
    member: MemberId,
    place: Place,
    files: LogFiles,
    /// The last record of an export, which may be older than the heads.
    last: Option<u64>,
    may_be_garbled: bool,
}

/// The status of the group, and the gap of a list of members that no quorum confirms.
pub(super) async fn begin(client: Requests<'_>) -> Result<(GroupStatus, Findings)> {
    let mut found = Findings::default();
    let group = match client.within(limits::AUDIT_FETCH_WAIT).request(typed::status_at_read_index()).await {
        Ok(group) => group,
        Err(failure) if failure.kind == FailureKind::Forbidden => return Err(failure.into()),
        Err(_) => {
            found.gaps.push(Gap::new(GapKind::NoQuorum, None, None));
            client.status().await?
        }
    };
    refuse_removed_member(&group).map(|()| (group, found))
}

impl Sources {
    /// Passes the records of all members to `visit`, ordered by time, each once and with its line. The flag is false for a
    /// record that only a copy has, and that no member confirms.
    pub(super) async fn read(
        &self,
        client: Requests<'_>,
        mut visit: impl FnMut(MemberId, &Record, &[u8], bool) -> Result<()>,
    ) -> Result<Findings> {
        let (group, found) = begin(client).await?;
        let mut all =
            Collection { client, group: &group, found, files: Vec::new(), search: GapSearch::default() };
        all.collect(self.open_copies()?).await?;
        let Collection { mut found, files, mut search, .. } = all;
        // The positions of the copies of each log.
        let mut copies = BTreeMap::<_, Vec<usize>>::new();
        for (position, log) in found.logs.iter().enumerate().filter(|(_, log)| !log.is_unread) {
            copies.entry((log.member, log.is_replaced.then_some(position))).or_default().push(position);
        }
        let copies = Vec::from_iter(copies.into_values());
        let read =
            |copies: &Vec<usize>| audit::merge_copies(copies.iter().map(|at| files[*at].lines(0)).collect());
        let (mut numbers, id) = (vec![0u64; copies.len()], group.group.to_string());
        for (position, line) in audit::merge_by_time(copies.iter().map(read).collect()) {
            // The verification has reported a line that is no record.
            let line = line.map_err(|error| CommandError::io("reading the audit logs", &error))?;
            let Some(record) = line.record else { continue };
            let (copies, before) = (&copies[position], std::mem::replace(&mut numbers[position], record.seq));
            let is_intact = copies.iter().all(|at| found.logs[*at].result.problems.is_empty());
            // The copies that the caller has named come last.
            let Log { member, result, .. } = &mut found.logs[copies[copies.len() - 1]];
            let is_foreign =
                record.member != member.to_string() || record.group.as_ref().is_some_and(|of| *of != id);
            if is_foreign && is_intact {
                result.problems.push(format!("record {} is of another member or group", record.seq));
            } else if record.seq == before && is_intact {
                result.problems.push(format!("record {before} is another one in another copy of this log"));
            }
            let log = &found.logs[copies[line.copy]];
            let is_confirmed = record.seq <= log.confirmed_to;
            // The gap of the epoch covers all that such a log lacks.
            if !log.is_replaced {
                if copies.len() > 1 {
                    search.link(log.member, &record, &line.bytes);
                }
                match is_confirmed && log.result.problems.is_empty() {
                    true => search.add(log.member, &record),
                    false => search.add_doubtful(log.member, &record),
                }
            }
            visit(log.member, &record, &line.bytes, is_confirmed)?;
        }
        found.add_gaps(search, &group, self.since.unwrap_or(0));
        Ok(found)
    }

    /// Checks the chains of the copies, and asks no member.
    pub(super) fn verify_offline(&self) -> Result<Findings> {
        let mut found = Findings::default();
        for copy in self.open_copies()? {
            let log = copy.verify(None, &mut found)?;
            found.gaps.push(Gap::new(GapKind::NotCompared, Some(log.member), None));
            found.logs.push(log);
        }
        found.keep_gaps_after(0);
        Ok(found)
    }

    fn open_copies(&self) -> Result<Vec<Given>> {
        let mut copies = Vec::new();
        let wrong = |error: CommandError| CommandError::usage(error.message, "check --copy");
        for (member, path) in &self.copy {
            if let Some(member) = member.filter(|_| path.is_dir()) {
                let files = existing_files(path).and_then(|_| LogFiles::list(path).map_err(read_error(path)));
                let (place, files) = (Place::Directory(path.clone()), files.map_err(wrong)?);
                copies.push(Given { member, place, files, last: None, may_be_garbled: false });
                continue;
            }
            let file = File::open(path).map_err(read_error(path)).map_err(wrong)?;
            let mut logs =
                audit::read_export(file, path, tempfile::tempfile).map_err(|error| match error.kind() {
                    ErrorKind::InvalidData => CommandError::usage(
                        format!("{} is no export of audit logs: {error}", path.display()),
                        "write it with 'keyraft audit export --all > FILE'",
                    ),
                    _ => write_error(error),
                })?;
            logs.retain(|log| member.is_none_or(|member| log.member == member));
            if let Some(member) = member.filter(|_| logs.is_empty()) {
                return Err(CommandError::usage(
                    format!("{} has no records of {member}", path.display()),
                    "check --copy",
                ));
            }
            copies.extend(logs.into_iter().map(|log| Given {
                member: log.member,
                place: Place::Export(path.clone()),
                files: log.files,
                last: Some(log.last),
                may_be_garbled: log.may_be_garbled,
            }));
        }
        Ok(copies)
    }
}

impl Given {
    fn verify(&self, holders: Option<&Holders>, found: &mut Findings) -> Result<Log> {
        let heads = match (holders, self.last) {
            (None, _) => Vec::new(),
            (Some(holders), None) => holders.heads(),
            (Some(holders), Some(last)) => {
                holders.ends().into_iter().filter(|(_, head)| head.seq <= last).collect()
            }
        };
        let mut log = verify(self.member, self.place.clone(), &self.files, &heads, holders)?;
        log.held_by.retain(|(_, seq)| self.last.is_none_or(|last| *seq <= last));
        log.is_confirmed = !log.held_by.is_empty();
        log.confirmed_to = log.held_by.iter().map(|(_, seq)| *seq).max().unwrap_or(0);
        let (first, last) = (log.result.first.unwrap_or(u64::MAX), log.result.last);
        for own in found.logs.iter().filter(|own| {
            holders.is_some() && own.member == self.member && !own.place.is_copy() && !own.is_unread
        }) {
            // The lines that both have are compared when they are merged.
            let common = last.min(own.result.last).min(own.confirmed_to);
            if first.max(own.result.first.unwrap_or(u64::MAX)) <= common {
                (log.is_confirmed, log.confirmed_to) =
                    (log.is_confirmed || own.is_confirmed, log.confirmed_to.max(common));
            }
            if own.place == Place::Author && self.last.is_some_and(|last| last > own.result.last) {
                log.result.problems.push(format!(
                    "it has record {last}, but its member's log ends with {}",
                    own.result.last
                ));
            }
        }
        if self.may_be_garbled && !log.result.problems.is_empty() {
            found.remarks.push(format!(
                "the export of {} was converted when it was saved, as PowerShell does. That changes characters beyond \
                 ASCII, unless [Console]::OutputEncoding is UTF-8",
                self.member
            ));
        }
        Ok(log)
    }
}

fn verify(
    member: MemberId,
    place: Place,
    files: &LogFiles,
    heads: &[(MemberId, keyraft_protocol::AuditHead)],
    holders: Option<&Holders>,
) -> Result<Log> {
    let result =
        files.verify(heads).map_err(|error| CommandError::io(format!("reading the log of {member}"), &error));
    let mut log = Log::new(member, place, result?);
    log.held_by = holders.map(|holders| holders.add_to(&mut log.result)).unwrap_or_default();
    log.is_confirmed = !log.held_by.is_empty();
    if log.is_confirmed || log.place == Place::Author {
        log.confirmed_to = u64::MAX;
    }
    Ok(log)
}

/// The logs that were verified so far.
struct Collection<'a> {
    client: Requests<'a>,
    group: &'a GroupStatus,
    found: Findings,
    /// Those of each log in the findings.
    files: Vec<LogFiles>,
    search: GapSearch,
}

impl Collection<'_> {
    async fn collect(&mut self, copies: Vec<Given>) -> Result<()> {
        // The heads come before the files, so that a growing log contains all of them.
        let mut heads = BTreeMap::new();
        let mut kept_by = BTreeMap::<MemberId, Vec<MemberId>>::new();
        let members = BTreeSet::from_iter(self.group.members.iter().map(|row| row.member));
        for &member in &members {
            let holders = holders_of(self.client, member).await?;
            match self.add_present(&holders).await? {
                Some(former) => former.into_iter().for_each(|of| kept_by.entry(of).or_default().push(member)),
                None => self.search.add_gap(member, GapKind::Unavailable),
            }
            heads.insert(member, holders);
        }
        for member in
            BTreeSet::from_iter(kept_by.keys().copied().chain(copies.iter().map(|copy| copy.member)))
        {
            if !members.contains(&member) {
                let holders = holders_of(self.client, member).await?;
                self.add_former(&holders, kept_by.get(&member).map_or(&[], Vec::as_slice)).await?;
                heads.insert(member, holders);
            }
        }
        let mut of_earlier_epoch = BTreeSet::new();
        for copy in copies {
            let (is_earlier, is_replaced) = self.compare_epochs(&copy, members.contains(&copy.member));
            of_earlier_epoch.extend((is_earlier && !is_replaced).then_some(copy.member));
            let log = copy.verify(heads.get(&copy.member).filter(|_| !is_replaced), &mut self.found)?;
            self.add(Log { is_replaced, ..log }, copy.files);
        }
        for (member, holders) in heads {
            let logs = || self.found.logs.iter().filter(|log| log.member == member && !log.is_replaced);
            let Some(last) = logs().map(|log| log.result.last).max() else { continue };
            let is_former = !members.contains(&member);
            let is_exported = is_former && logs().all(|log| matches!(log.place, Place::Export(_)));
            let is_behind = is_exported && holders.heads().iter().any(|(_, head)| head.seq > last);
            // Heads that lie before a log's chain confirm nothing.
            let lacks_heads = is_former && !is_behind && logs().all(|log| !log.is_confirmed);
            let unconfirmed = holders.gap().or(lacks_heads.then_some(GapKind::Unverifiable));
            // An earlier epoch has a gap of its own.
            let unconfirmed = unconfirmed.filter(|_| !of_earlier_epoch.contains(&member));
            if is_exported {
                self.search.note_exported(member);
            }
            for kind in unconfirmed.into_iter().chain(is_behind.then_some(GapKind::Incomplete)) {
                self.search.add_gap(member, kind);
            }
        }
        Ok(())
    }

    /// Whether a copy is of an earlier epoch, and whether its member has another log now. A restored member has the id of an
    /// earlier one, but a new log, which the heads are about. The survivor of a forced quorum continues its log.
    fn compare_epochs(&self, copy: &Given, is_present: bool) -> (bool, bool) {
        if self.group.epoch.0 == 1 {
            return (false, false);
        }
        let last = epochs(&copy.files).max();
        let is_earlier = last.is_some_and(|last| last < self.group.epoch);
        let mut logs = self.found.logs.iter().zip(&self.files);
        let own = logs.find(|(log, files)| {
            log.member == copy.member && !log.place.is_copy() && files.first().is_some()
        });
        let begin = |files: &LogFiles| records(files).next().map(|record| (record.seq, record.time_ms));
        let is_replaced = match (own, last) {
            (None, _) => is_earlier && is_present,
            (Some((_, own)), Some(last)) => is_earlier && epochs(own).next().is_none_or(|first| first > last),
            // An export with --since may name no epoch.
            (Some((_, own)), None) => {
                matches!((begin(own), begin(&copy.files)), (Some((1, began)), Some((_, time))) if time < began)
            }
        };
        (is_earlier, is_replaced)
    }

    fn add(&mut self, log: Log, files: LogFiles) {
        self.found.logs.push(log);
        self.files.push(files);
    }

    /// Returns the former members whose logs this member keeps. None if it does not answer.
    async fn add_present(&mut self, holders: &Holders) -> Result<Option<Vec<MemberId>>> {
        let member = holders.of;
        let fetched = Download::new(self.client, member, member)?.run().await;
        let Some((files, is_written)) = self.found.unless_unavailable(member, fetched)? else {
            return Ok(None);
        };
        if !is_written {
            self.search.add_gap(member, GapKind::Unavailable);
        }
        let mut heads = holders.heads();
        if files.first().is_some_and(|first| first > 1) {
            // The member may have deleted files meanwhile.
            let later = BTreeMap::from_iter(holders_of(self.client, member).await?.heads());
            for (holder, head) in &mut heads {
                head.kept_from = later.get(holder).map_or(head.kept_from, |later| later.kept_from);
            }
        }
        self.add(verify(member, Place::Author, &files, &heads, Some(holders))?, files);
        if !self.group.supports(Feature::FormerAuditLogs) {
            return Ok(Some(Vec::new()));
        }
        let answer = ask(self.client, AuditRequest::Former(member)).await;
        match self.found.unless_unavailable(member, answer)? {
            Some(AuditAnswer::Former(former)) => Ok(Some(former.logs)),
            Some(_) => Err(ApiError::unexpected_answer().into()),
            None => Ok(None),
        }
    }

    /// Verifies every copy of a former member's log. Only one intact copy is read, and each changed one is reported.
    async fn add_former(&mut self, holders: &Holders, kept_by: &[MemberId]) -> Result<()> {
        let (of, mut has_intact, mut changed) = (holders.of, false, Vec::new());
        for &holder in kept_by {
            let fetched = Download::new(self.client, holder, of)?.run().await;
            let Some((files, _)) = self.found.unless_unavailable(holder, fetched)? else {
                self.search.add_gap(holder, GapKind::Unavailable);
                continue;
            };
            let log = verify(of, Place::Holder(holder), &files, &holders.ends(), Some(holders))?;
            if !log.result.problems.is_empty() {
                changed.push((log, files));
            } else if !std::mem::replace(&mut has_intact, true) {
                self.add(log, files);
            }
        }
        for (log, files) in changed {
            self.add(
                Log { is_unread: has_intact, ..log },
                if has_intact { LogFiles::default() } else { files },
            );
        }
        Ok(())
    }
}

fn records(files: &LogFiles) -> impl Iterator<Item = Record> {
    files.lines(0).filter_map(|line| line.ok()?.record)
}

fn epochs(files: &LogFiles) -> impl Iterator<Item = ClusterEpoch> {
    records(files).filter_map(|record| record.details.get("epoch")?.parse().ok().map(ClusterEpoch))
}
