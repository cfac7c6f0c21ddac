//! Checks that the files form one chain, and that it contains the heads that members hold.

use super::files::{AuditFile, FileContent, list_files};
use super::reader;
use super::record::{Record, hash_line, sha256_hex};
use crate::audit::task::queue::RECORDS_LOST;
use crate::audit::{GapKind, LogFiles};
use data_encoding::HEXLOWER;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_protocol::{ApiResult, AuditHead, HeldAuditHeads};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

#[derive(Debug, Default)]
pub struct Verification {
    /// The number of the first record. None if there is no record.
    pub first: Option<u64>,
    pub last: u64,
    /// Its hash.
    pub hash: [u8; 32],
    /// The first signs that the log was changed.
    pub problems: Vec<String>,
    /// The first traces of crashes and full disks.
    pub notes: Vec<String>,
    /// The hashes of the records that precede the first one in each share.
    share_heads: BTreeMap<String, String>,
}

/// What each present member holds about the log of one member.
pub struct Holders {
    pub of: MemberId,
    pub answers: Vec<(MemberId, ApiResult<HeldAuditHeads>)>,
}

impl Holders {
    /// Each with the member that holds it.
    pub fn heads(&self) -> Vec<(MemberId, AuditHead)> {
        let answers = self.answers.iter();
        answers.filter_map(|(holder, held)| Some((*holder, held.as_ref().ok()?.latest?))).collect()
    }

    /// The heads for a log that may lack older records than its member did. [`GapKind::Deleted`] names those.
    pub fn ends(&self) -> Vec<(MemberId, AuditHead)> {
        let end = |(holder, head): (MemberId, AuditHead)| (holder, AuditHead { kept_from: u64::MAX, ..head });
        self.heads().into_iter().map(end).collect()
    }

    /// Adds what the other members say. Returns the record whose hash each holds.
    pub fn add_to(&self, result: &mut Verification) -> Vec<(MemberId, u64)> {
        let mut held_by = Vec::new();
        for (holder, answer) in self.answers.iter().filter(|(holder, _)| *holder != self.of) {
            match answer {
                Ok(HeldAuditHeads { latest: Some(latest), abandoned }) => {
                    // A head says nothing about a chain that begins after it.
                    if result.first.is_none_or(|first| first <= latest.seq) {
                        held_by.push((*holder, latest.seq));
                    }
                    result.problems.extend(abandoned.iter().map(|head| {
                        format!(
                            "the log was cut or edited after {holder} had received record {}, and then continued",
                            head.seq
                        )
                    }));
                }
                Ok(_) => result.notes.push(format!("{holder} holds no head of this log")),
                Err(failure) => result.notes.push(format!("{holder} could not be asked: {failure}")),
            }
        }
        held_by
    }

    /// The gap of a log whose head no other member holds. Only a present member still sends its head.
    pub fn gap(&self) -> Option<GapKind> {
        let others = Vec::from_iter(self.answers.iter().filter(|(holder, _)| *holder != self.of));
        if others.is_empty() || self.heads().iter().any(|(holder, _)| *holder != self.of) {
            return None;
        }
        let may_come = others.len() < self.answers.len() || others.iter().any(|(_, held)| held.is_err());
        Some(if may_come { GapKind::Unconfirmed } else { GapKind::Unverifiable })
    }
}

/// [`LogFiles::verify`] for the log in a directory.
pub fn verify(dir: &Path, heads: &[(MemberId, AuditHead)]) -> io::Result<Verification> {
    LogFiles::list(dir)?.verify(heads)
}

impl LogFiles {
    /// Checks the log against heads, each with the member that holds it.
    pub fn verify(&self, heads: &[(MemberId, AuditHead)]) -> io::Result<Verification> {
        let mut result = check_chain(&self.chain, heads)?;
        for (share, files) in &self.shares {
            result.check_kept(share, files.clone())?;
        }
        for (holder, AuditHead { kept_from, .. }) in heads {
            if let Some(first) = result.first.filter(|first| first > kept_from) {
                result.add_problem(format!(
                    "the beginning was cut: the log begins with record {first}, but according to {holder} with {kept_from}"
                ));
            }
        }
        Ok(result)
    }
}

/// True if the chain leads from the head that a member holds to a newer one, and still has its oldest file.
pub fn continues(dir: &Path, holder: MemberId, held: AuditHead, newer: AuditHead) -> io::Result<bool> {
    let files = list_files(dir)?;
    let result = check_chain(AuditFile::starting_at(&files, held.seq), &[(holder, held), (holder, newer)])?;
    // The name alone would not show that the file has lost its first lines.
    let oldest = AuditFile::starting_at(&files, held.kept_from).first().map(AuditFile::read).transpose()?;
    let first = oldest.and_then(|content| Record::parse(content.lines().next()?));
    Ok(result.problems.is_empty()
        && result.first.is_some_and(|first| first <= held.seq)
        && first.is_some_and(|first| first.seq <= held.kept_from))
}

fn check_chain(files: &[AuditFile], heads: &[(MemberId, AuditHead)]) -> io::Result<Verification> {
    let mut result = Verification::default();
    for file in files {
        result.check_file(file, &file.read()?, heads);
    }
    let last = result.last;
    for (holder, head) in heads.iter().filter(|(_, head)| head.seq > last) {
        result.add_problem(format!(
            "the end was cut: the log ends with record {last}, but {holder} holds the hash of record {}",
            head.seq
        ));
    }
    Ok(result)
}

impl Verification {
    /// The kept records of each share must lead to the hash with which the chain begins. An export has all shares in one
    /// sequence.
    fn check_kept(&mut self, name: &str, files: Vec<AuditFile>) -> io::Result<()> {
        let mut last = BTreeMap::new();
        for line in reader::read_kept(files, self.first.unwrap_or(u64::MAX)) {
            let line = line?;
            let Some(Record { seq, share, share_prev, .. }) = line.record else {
                self.add_problem(format!("kept/{name} has a line that is not a record"));
                continue;
            };
            let share = share.unwrap_or_default();
            let before = last.insert(share.clone(), sha256_hex(&line.bytes));
            if before.is_some() && share_prev != before {
                self.add_problem(format!("kept/{share}: records up to {seq} were removed or edited"));
            }
        }
        for (share, hash) in last {
            if self.share_heads.get(&share) != Some(&hash) {
                self.add_problem(format!(
                    "kept/{share} does not lead to the chain: its records were cut or edited"
                ));
            }
        }
        Ok(())
    }

    fn check_file(&mut self, file: &AuditFile, content: &FileContent, heads: &[(MemberId, AuditHead)]) {
        let name = file.path.display();
        for (index, line) in content.lines().enumerate() {
            if let Err(problem) = self.check_line(line, heads) {
                // The lines of a part of an export have other numbers in their file.
                let number = if file.is_whole { format!(":{}", index + 1) } else { String::new() };
                self.add_problem(format!("{name}{number}: {problem}"));
            } else if index == 0 && self.last != file.first {
                self.add_problem(format!("{name} was cut or renamed: it begins with record {}", self.last));
            }
        }
        if content.incomplete_bytes > 0 {
            let bytes = content.incomplete_bytes;
            self.add_note(format!(
                "{name} ends with {bytes} bytes of an unfinished write, which are ignored"
            ));
        }
    }

    /// Continues from this line also if it does not fit, so that later problems are found too.
    fn check_line(&mut self, line: &[u8], heads: &[(MemberId, AuditHead)]) -> Result<(), String> {
        let Record { seq, prev, action, share_heads, .. } =
            Record::parse(line).ok_or("this line is not a record")?;
        let (is_first, last, last_hash) = (self.first.is_none(), self.last, self.hash);
        self.first.get_or_insert(seq);
        if is_first {
            self.share_heads = share_heads;
        }
        (self.last, self.hash) = (seq, hash_line(line));
        if action == RECORDS_LOST {
            self.add_note(format!("record {seq} counts records that could not be written"));
        }
        if !is_first && last.checked_add(1) != Some(seq) {
            return Err(format!("record {seq} follows record {last}: records were removed or reordered"));
        }
        if !is_first && prev != HEXLOWER.encode(&last_hash) {
            return Err(format!(
                "record {seq} does not have the hash of record {last}: one of them was edited"
            ));
        }
        match heads.iter().find(|(_, head)| head.seq == seq && head.hash != self.hash) {
            Some((holder, _)) => {
                Err(format!("{holder} holds another hash of record {seq}: it or an earlier one was edited"))
            }
            None => Ok(()),
        }
    }

    fn add_problem(&mut self, text: String) {
        if self.problems.len() < limits::AUDIT_FINDINGS_MAX {
            self.problems.push(text);
        }
    }

    fn add_note(&mut self, text: String) {
        if self.notes.len() < limits::AUDIT_FINDINGS_MAX {
            self.notes.push(text);
        }
    }
}
