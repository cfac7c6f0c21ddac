//! Reads the records of a log in their order, and merges several logs. Only one file of each sequence is in memory.

use super::files::{AuditFile, FileContent, unless_deleted};
use crate::audit::{LogFiles, Record};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

pub struct Line {
    /// Its bytes, with the line break.
    pub bytes: Vec<u8>,
    /// None if it is not a record.
    pub record: Option<Record>,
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
    lines.into_iter().map(|line| line.map(|bytes| Line { record: Record::parse(&bytes), bytes }))
}

fn record_of(line: &io::Result<Line>) -> Option<&Record> {
    line.as_ref().ok()?.record.as_ref()
}
