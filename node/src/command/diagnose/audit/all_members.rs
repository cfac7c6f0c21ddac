//! Copies the logs of all members into temporary files without names, verifies them there, and reads them as one.

use super::{Holders, Verified, add_holders, existing_files, heads_of, read_error};
use crate::command::prelude::*;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::ClusterEpoch;
use keyraft_engine::audit::{self, Gap, GapKind, GapSearch, LogFiles, Record, Verification};
use keyraft_protocol::{AuditAnswer, AuditFileName, AuditListing, AuditRequest};
use std::fs::File;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

/// Options of the commands that read the logs of all members.
#[derive(Debug, Args)]
pub struct Sources {
    /// The time from which the logs matter, in UTC, such as 2027-01-31 or 2027-01-31T14:00:00Z. Earlier gaps are ignored
    #[arg(long, value_name = "DATE", value_parser = parse_time)]
    pub since: Option<u64>,
    /// A copy of the directory 'audit' of a removed or stopped member, such as m2=m2-audit (repeatable)
    #[arg(long, value_name = "ID=DIR", value_parser = parse_copy)]
    pub copy: Vec<(MemberId, PathBuf)>,
}

fn parse_time(text: &str) -> Result<u64, &'static str> {
    let time = humantime::parse_rfc3339_weak(text)
        .or_else(|_| humantime::parse_rfc3339(&format!("{text}T00:00:00Z")));
    let time = time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let millis =
        time.ok_or("expected a time in UTC, such as 2027-01-31 or 2027-01-31T14:00:00Z")?.as_millis() as u64;
    if millis > Clock.unix().0 { Err("this time is in the future: give it in UTC") } else { Ok(millis) }
}

fn parse_copy(text: &str) -> Result<(MemberId, PathBuf), &'static str> {
    match text.split_once('=').map(|(member, dir)| (member.parse::<MemberName>(), dir)) {
        Some((Ok(MemberName::Id(member)), dir)) => Ok((member, dir.into())),
        _ => Err("expected a member's id and a directory, such as m2=m2-audit"),
    }
}

struct Log {
    member: MemberId,
    /// Where its files are, for messages.
    dir: PathBuf,
    files: LogFiles,
    result: Verification,
    held_by: Vec<(MemberId, u64)>,
    /// True for the log that a member with this id wrote before the group was restored.
    is_replaced: bool,
}

/// What is known about the logs apart from their records.
#[derive(Default)]
pub(super) struct Findings {
    logs: Vec<Log>,
    pub gaps: Vec<Gap>,
    /// Why members could not be read.
    pub failures: Vec<String>,
}

impl Sources {
    /// Passes the records of all members to `visit`, ordered by time, each with its line.
    pub(super) async fn read(
        &self,
        client: Requests<'_>,
        mut visit: impl FnMut(MemberId, &Record, &[u8]) -> Result<()>,
    ) -> Result<Findings> {
        let mut found = Findings::default();
        let brief = client.within(limits::AUDIT_FETCH_WAIT);
        let group = match brief.request(typed::status_at_read_index()).await {
            Ok(group) => group,
            Err(failure) if failure.kind == FailureKind::Forbidden => return Err(failure.into()),
            Err(_) => {
                found.gaps.push(Gap::new(GapKind::NoQuorum, None, None));
                client.status().await?
            }
        };
        let members = Vec::from_iter(group.members.iter().map(|row| row.member));
        self.collect(client, &members, group.epoch, &mut found).await?;
        let readers = Vec::from_iter(found.logs.iter().map(|log| log.files.lines(0)));
        let (mut search, id) = (GapSearch::default(), group.group.to_string());
        for (position, line) in audit::merge_by_time(readers) {
            let Log { member, dir, result, is_replaced, .. } = &mut found.logs[position];
            let line = line.map_err(read_error(dir))?;
            // The verification has reported a line that is no record.
            let Some(record) = line.record else { continue };
            let is_foreign =
                record.member != member.to_string() || record.group.as_ref().is_some_and(|of| *of != id);
            if is_foreign && result.problems.is_empty() {
                result.problems.push(format!("record {} is of another member or group", record.seq));
            }
            // The gap of the epoch covers all that such a log lacks.
            if !*is_replaced {
                search.add(*member, &record);
            }
            visit(*member, &record, &line.bytes)?;
        }
        found.gaps.extend(search.finish(group.epoch, &members));
        found.gaps.retain(|gap| gap.ends_after(self.since.unwrap_or(0)));
        found.gaps.sort();
        found.gaps.dedup();
        Ok(found)
    }

    async fn collect(
        &self,
        client: Requests<'_>,
        members: &[MemberId],
        epoch: ClusterEpoch,
        found: &mut Findings,
    ) -> Result<()> {
        let mut copies = Vec::new();
        for (member, dir) in &self.copy {
            if members.contains(member) && last_epoch(dir)?.is_some_and(|last| last < epoch) {
                let files = LogFiles::list(dir).map_err(read_error(dir))?;
                let result = files.verify(&[]).map_err(read_error(dir))?;
                found.logs.push(Log {
                    member: *member,
                    dir: dir.clone(),
                    files,
                    result,
                    held_by: Vec::new(),
                    is_replaced: true,
                });
            } else {
                copies.push((*member, Some(dir)));
            }
        }
        for (member, copy) in BTreeMap::from_iter(members.iter().map(|member| (*member, None)).chain(copies))
        {
            let dir = copy.cloned().unwrap_or_else(std::env::temp_dir);
            // The heads come first, so that a growing log contains all of them.
            let holders: Holders = client.request(typed::audit_heads(member)).await?;
            let fetched = match copy {
                Some(dir) => existing_files(dir)
                    .and_then(|_| LogFiles::list(dir).map_err(read_error(dir)))
                    .map(|files| (files, !members.contains(&member)))
                    .map_err(|error| CommandError::usage(error.message, "check --copy")),
                None => Download::new(client, member)?.run().await,
            };
            let (files, is_complete) = match fetched {
                Ok(fetched) => fetched,
                Err(error) if error.exit == Exit::TryAgain => {
                    found.failures.push(format!("{member} could not be read: {}", error.message));
                    continue;
                }
                Err(error) => return Err(error),
            };
            if !is_complete {
                found.gaps.push(Gap::new(GapKind::Unavailable, Some(member), None));
            }
            let mut heads = heads_of(&holders);
            if files.first().is_some_and(|first| first > 1) {
                // The member may have deleted files meanwhile.
                let later = BTreeMap::from_iter(heads_of(&client.request(typed::audit_heads(member)).await?));
                for (holder, head) in &mut heads {
                    head.kept_from = later.get(holder).map_or(head.kept_from, |later| later.kept_from);
                }
            }
            let mut result = files.verify(&heads).map_err(read_error(&dir))?;
            let held_by = add_holders(&mut result, &holders, member);
            // No later attempt brings the heads of an earlier epoch back, and that epoch has a gap of its own.
            let is_earlier = copy.is_some() && last_epoch(&dir)?.is_some_and(|last| last < epoch);
            if held_by.is_empty() && !is_earlier && holders.iter().any(|(holder, _)| *holder != member) {
                found.gaps.push(Gap::new(GapKind::Unconfirmed, Some(member), None));
            }
            found.logs.push(Log { member, dir, files, result, held_by, is_replaced: false });
        }
        Ok(())
    }
}

/// A restored member has the id of an earlier one, but a new log. So the heads do not fit the earlier one's log.
fn last_epoch(dir: &Path) -> Result<Option<ClusterEpoch>> {
    let lines = audit::read_log(dir, 0).map_err(read_error(dir))?;
    Ok(lines.filter_map(|line| line.ok()?.record?.details.get("epoch")?.parse().ok()).max().map(ClusterEpoch))
}

struct Download<'a> {
    client: Requests<'a>,
    member: MemberId,
    files: LogFiles,
    storage: Arc<File>,
}

impl<'a> Download<'a> {
    fn new(client: Requests<'a>, member: MemberId) -> Result<Self> {
        let storage = Arc::new(tempfile::tempfile().map_err(write_error)?);
        Ok(Self { client, member, files: LogFiles::default(), storage })
    }

    /// The copy, and false if the member has further records that it cannot write. The chain comes first, because the
    /// records of a file that is deleted meanwhile move to the kept ones.
    async fn run(mut self) -> Result<(LogFiles, bool)> {
        let AuditListing { files, is_written } = self.list().await?;
        let has_chain =
            self.save(&Vec::from_iter(files.into_iter().filter(|(name, _)| name.share.is_none()))).await?;
        if !has_chain {
            return Err(CommandError::new(
                Exit::TryAgain,
                "it deletes its files faster than they are copied",
                "",
            ));
        }
        let files = self.list().await?.files;
        for share in files.chunk_by(|a, b| a.0.share == b.0.share).filter(|files| files[0].0.share.is_some())
        {
            self.save(share).await?;
        }
        Ok((self.files, is_written))
    }

    /// Saves the files of one sequence, from the newest back to one that is deleted. False if that is the newest.
    async fn save(&mut self, files: &[(AuditFileName, u64)]) -> Result<bool> {
        for (saved, (name, length)) in files.iter().rev().enumerate() {
            let Some(bytes) = self.fetch(name, limits::AUDIT_READ_MAX_BYTES.min(*length)).await? else {
                return Ok(saved > 0);
            };
            self.files.add_copy(name, &bytes, &self.storage).map_err(write_error)?;
        }
        Ok(true)
    }

    async fn fetch(&self, name: &AuditFileName, length: u64) -> Result<Option<Vec<u8>>> {
        let mut bytes = Vec::new();
        loop {
            let request = AuditRequest::Read(self.member, name.clone(), bytes.len() as u64);
            let AuditAnswer::Page(page) = self.ask(request).await? else { return Ok(None) };
            bytes.extend_from_slice(&page);
            if page.is_empty() || bytes.len() as u64 >= length {
                bytes.truncate(length as usize);
                return Ok(Some(bytes));
            }
        }
    }

    async fn list(&self) -> Result<AuditListing> {
        match self.ask(AuditRequest::Files(self.member)).await? {
            AuditAnswer::Files(listing) => Ok(listing),
            _ => Err(ApiError::unexpected_answer().into()),
        }
    }

    async fn ask(&self, request: AuditRequest) -> Result<AuditAnswer> {
        match self.client.request(typed::audit(request)).await? {
            AuditAnswer::Unavailable(why) => Err(CommandError::new(Exit::TryAgain, why, "")),
            answer => Ok(answer),
        }
    }
}

fn write_error(error: std::io::Error) -> CommandError {
    let help = "set TMPDIR to a directory with room for the logs of all members".into();
    CommandError { help, ..CommandError::io("copying the audit logs", &error) }
}

impl Findings {
    /// The signs that logs were changed.
    pub fn problems(&self) -> Vec<String> {
        let all = self
            .logs
            .iter()
            .flat_map(|log| log.result.problems.iter().map(|text| format!("{}: {text}", log.member)));
        all.collect()
    }

    pub fn is_intact(&self, member: MemberId) -> bool {
        self.logs.iter().all(|log| log.member != member || log.result.problems.is_empty())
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
        let unconfirmed = self.logs.iter().filter(|log| log.held_by.is_empty());
        let unconfirmed = unconfirmed.map(|log| {
            format!("no other member confirms the log of {}, so a cut end goes unnoticed", log.member)
        });
        self.failures.iter().cloned().chain(unconfirmed).collect()
    }

    /// The result of `--all`, and its error. Gaps that no later attempt can close are none, or a job would fail for ever.
    pub fn report(&self) -> (CommandOutput, Option<CommandError>) {
        let intact = self.logs.iter().filter(|log| log.result.problems.is_empty()).map(
            |Log { member, result, is_replaced, .. }| {
                let earlier = if *is_replaced { " before the restore" } else { "" };
                format!(
                    "{member}{earlier}: records {} to {} form a chain, head {}",
                    result.first.unwrap_or(0),
                    result.last,
                    hex(&result.hash)
                )
            },
        );
        let problem = if self.problems().is_empty() {
            let help = "try again when all members run this release and can write their logs";
            self.gaps
                .iter()
                .find(|gap| gap.is_temporary())
                .map(|gap| CommandError::new(Exit::TryAgain, gap, help))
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
