//! Reads the records of a log, from its directory or from a copy, and merges several logs.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;

use keyraft_protocol::AuditFileName;

use super::files::{AuditFile, FileContent, list_files, unless_deleted};
use super::kept;
use crate::audit::Record;

// Reads the records of a log in their order, and merges several logs. Only one file of each sequence is in memory.

pub struct Line {
    /// Its bytes, with the line break.
    pub bytes: Vec<u8>,
    /// None if it is not a record.
    pub record: Option<Record>,
    /// The position of the first of the [merged copies](merge_copies) that has it.
    pub copy: usize,
}

/// [`LogFiles::lines`] of the log in a directory.
pub fn read_log(dir: &Path, after: u64) -> io::Result<impl Iterator<Item = io::Result<Line>> + use<>> {
    Ok(LogFiles::list(dir)?.lines(after))
}

impl LogFiles {
    /// The lines that follow a record: first the kept ones, then the chain.
    pub fn lines(&self, after: u64) -> impl Iterator<Item = io::Result<Line>> + use<> {
        let first = self.first().unwrap_or(u64::MAX);
        let later = |files: &[AuditFile]| Vec::from(AuditFile::starting_at(files, after));
        let shares = self.shares.values().filter(|_| after < first);
        let shares = shares.map(|files| read_kept(later(files), first)).collect();
        let chain = later(&self.chain).into_iter().flat_map(|file| lines_of(file.read()));
        let all = merge(shares, |record| record.seq).map(|(_, line)| line).chain(chain);
        all.filter(move |line| record_of(line).is_none_or(|record| record.seq > after))
    }
}

/// The lines of a share before the chain's first record. Later ones are copies from a file that is being deleted.
pub(crate) fn read_kept(files: Vec<AuditFile>, before: u64) -> impl Iterator<Item = io::Result<Line>> {
    let contents = files.into_iter().filter_map(|file| unless_deleted(file.read()).transpose());
    contents.flat_map(lines_of).filter(move |line| record_of(line).is_none_or(|record| record.seq < before))
}

/// Each line with the position of its log. A log keeps its order, even if its member's clock was set back.
pub fn merge_by_time<L: Iterator<Item = io::Result<Line>>>(
    logs: Vec<L>,
) -> impl Iterator<Item = (usize, io::Result<Line>)> {
    merge(logs, |record| record.time_ms)
}

/// The lines of several copies of one log. A line that several have comes once.
pub fn merge_copies<L: Iterator<Item = io::Result<Line>>>(
    copies: Vec<L>,
) -> impl Iterator<Item = io::Result<Line>> {
    let mut last = Vec::new();
    let lines = merge(copies, |record| record.seq).map(|(copy, line)| line.map(|line| Line { copy, ..line }));
    lines.filter(move |line| {
        let Ok(line) = line else { return true };
        let is_new = line.bytes != last;
        last.clone_from(&line.bytes);
        is_new
    })
}

fn merge<L: Iterator<Item = io::Result<Line>>>(
    mut sources: Vec<L>,
    key: fn(&Record) -> u64,
) -> impl Iterator<Item = (usize, io::Result<Line>)> {
    let (mut heads, mut taken) = (BTreeMap::new(), 0..sources.len());
    std::iter::from_fn(move || {
        for source in &mut taken {
            heads.extend(sources[source].next().map(|line| ((record_of(&line).map(key), source), line)));
        }
        let ((_, source), line) = heads.pop_first()?;
        taken = source..source + 1;
        Some((source, line))
    })
}

fn lines_of(content: io::Result<FileContent>) -> impl Iterator<Item = io::Result<Line>> {
    let lines: Vec<io::Result<Vec<u8>>> = match content {
        Ok(content) => content.lines().map(|line| Ok(line.to_vec())).collect(),
        Err(error) => vec![Err(error)],
    };
    lines.into_iter().map(|line| line.map(|bytes| Line { record: Record::parse(&bytes), bytes, copy: 0 }))
}

fn record_of(line: &io::Result<Line>) -> Option<&Record> {
    line.as_ref().ok()?.record.as_ref()
}

// All files of one audit log, from its directory or as a copy.

/// The files of the chain and of each share, oldest first.
#[derive(Default)]
pub struct LogFiles {
    pub(crate) chain: Vec<AuditFile>,
    pub(crate) shares: BTreeMap<String, Vec<AuditFile>>,
}

impl LogFiles {
    /// The chain comes first, because the records of a file that is deleted meanwhile move to the kept ones.
    pub fn list(dir: &Path) -> io::Result<Self> {
        Ok(Self { chain: list_files(dir)?, shares: kept::list_shares(dir)? })
    }

    /// Adds the copy of a file, whose content is appended to `storage`. So a copied log needs only one file, which needs
    /// no name.
    pub fn add_copy(&mut self, name: &AuditFileName, content: &[u8], storage: &Arc<File>) -> io::Result<()> {
        let path = kept::path_of("audit".as_ref(), name)?;
        let mut writer = &**storage;
        let start = writer.seek(SeekFrom::End(0))?;
        writer.write_all(content)?;
        let files = match &name.share {
            Some(share) => self.shares.entry(share.clone()).or_default(),
            None => &mut self.chain,
        };
        let copy = Some((storage.clone(), start..start + content.len() as u64));
        let position = files.partition_point(|file| file.first < name.first);
        files.insert(position, AuditFile { first: name.first, path, copy, is_whole: true });
        Ok(())
    }

    /// The name and the length of each file in a directory. The chain comes last.
    pub(crate) fn lengths(&self) -> io::Result<Vec<(AuditFileName, u64)>> {
        let shares = self.shares.iter().map(|(share, files)| (Some(share), files));
        let files = shares.chain([(None, &self.chain)]).flat_map(|(share, files)| {
            files.iter().map(move |file| {
                Ok((AuditFileName { share: share.cloned(), first: file.first }, file.length()?))
            })
        });
        files.collect()
    }

    /// The number of the record with which the chain begins, according to the name of its file.
    pub fn first(&self) -> Option<u64> {
        self.chain.first().map(|file| file.first)
    }
}
