//! Splits the output of `audit export` into the logs of its members, in temporary files without names. Only one line is
//! in memory.

use super::files::AuditFile;
use super::reader::LogFiles;
use super::record::Record;
use keyraft_core::domain::MemberId;
use keyraft_core::limits;
use keyraft_core::text::EncodingError;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::sync::Arc;

/// The lines of a log that are read at once, bytes.
const AUDIT_PART_BYTES: u64 = 4 << 20;
/// The logs in one export. Each needs an open file.
const AUDIT_EXPORTED_LOGS_MAX: usize = 512;

/// The records of one member in an export.
pub struct ExportedLog {
    pub member: MemberId,
    pub files: LogFiles,
    /// The number of its last record.
    pub last: u64,
    /// True if a program has converted the text, and it has characters that a wrong code page would have changed.
    pub may_be_garbled: bool,
}

struct Splitter {
    log: ExportedLog,
    storage: Arc<File>,
    writer: BufWriter<Arc<File>>,
    length: u64,
    /// The first record of each part, and where that begins.
    parts: Vec<(u64, u64)>,
    /// The parts before this one have the kept records.
    chain: usize,
    /// True if records are missing since the chain's supposed beginning.
    has_hole: bool,
}

impl Splitter {
    fn new(member: MemberId, storage: File) -> Self {
        let log = ExportedLog { member, files: LogFiles::default(), last: 0, may_be_garbled: false };
        let storage = Arc::new(storage);
        let writer = BufWriter::new(storage.clone());
        Self { log, storage, writer, length: 0, parts: Vec::new(), chain: 0, has_hole: false }
    }

    /// The numbers of kept records have holes, and the chain begins with the heads of the shares. A record that somebody
    /// has removed from the chain makes those before it count as kept, and is then missed in its share.
    fn add(&mut self, record: &Record, line: &[u8]) -> io::Result<()> {
        self.has_hole |= self.length > 0 && self.log.last.checked_add(1) != Some(record.seq);
        let begins_chain = self.has_hole && !record.share_heads.is_empty();
        if begins_chain {
            (self.chain, self.has_hole) = (self.parts.len(), false);
        }
        if begins_chain || self.parts.last().is_none_or(|(_, start)| self.length - start >= AUDIT_PART_BYTES)
        {
            self.parts.push((record.seq, self.length));
        }
        (self.log.last, self.length) = (record.seq, self.length + line.len() as u64);
        self.writer.write_all(line)
    }

    fn finish(mut self, name: &Path) -> io::Result<ExportedLog> {
        self.writer.flush()?;
        let ends = self.parts.iter().skip(1).map(|(_, start)| *start).chain([self.length]);
        let mut kept = Vec::from_iter(self.parts.iter().zip(ends).map(|((first, start), end)| AuditFile {
            first: *first,
            path: name.into(),
            copy: Some((self.storage.clone(), *start..end)),
            is_whole: false,
        }));
        let chain = kept.split_off(self.chain);
        Ok(ExportedLog { files: LogFiles { chain, shares: [(String::new(), kept)].into() }, ..self.log })
    }
}

/// Reads an export as shells and editors save it. A member has several logs if its numbers begin again, as they do after a
/// restore, or if several exports are in one file. An error of the kind `InvalidData` says what is wrong with the text.
pub fn read_export(
    text: impl Read,
    name: &Path,
    temporary_file: impl Fn() -> io::Result<File>,
) -> io::Result<Vec<ExportedLog>> {
    let mut lines = Lines::new(text)?;
    let mut logs = BTreeMap::<MemberId, Vec<Splitter>>::new();
    let mut count = 0;
    while let Some(line) = lines.next_line()? {
        let record = Record::parse(&line).ok_or_else(|| lines.refuse(&line))?;
        let member = record.member.strip_prefix('m').and_then(|number| number.parse().ok()).map(MemberId);
        let member = member.ok_or_else(|| lines.refuse(&line))?;
        let of_member = logs.entry(member).or_default();
        if of_member.last().is_none_or(|splitter| record.seq <= splitter.log.last) {
            count += 1;
            if count > AUDIT_EXPORTED_LOGS_MAX {
                let text =
                    format!("it has more than {AUDIT_EXPORTED_LOGS_MAX} logs, or its lines were sorted");
                return Err(invalid(text));
            }
            of_member.push(Splitter::new(member, temporary_file()?));
        }
        let splitter = of_member.last_mut().expect("was just added");
        splitter.log.may_be_garbled |= lines.is_converted && !line.is_ascii();
        splitter.add(&record, &line)?;
    }
    if logs.is_empty() {
        return Err(invalid("it has no records".into()));
    }
    logs.into_values().flatten().map(|splitter| splitter.finish(name)).collect()
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

struct Lines<R> {
    text: BufReader<R>,
    /// The order of the bytes, if the text is in UTF-16.
    utf16: Option<fn([u8; 2]) -> u16>,
    number: u64,
    is_converted: bool,
}

impl<R: Read> Lines<R> {
    fn new(text: R) -> io::Result<Self> {
        let mut text = BufReader::new(text);
        let utf16: Option<fn([u8; 2]) -> u16> = match text.fill_buf()? {
            [0xFF, 0xFE, ..] => Some(u16::from_le_bytes),
            [0xFE, 0xFF, ..] => Some(u16::from_be_bytes),
            _ => None,
        };
        Ok(Self { text, utf16, number: 0, is_converted: false })
    }

    /// The next line that is not empty, with the bytes that its member has hashed.
    fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            let line = self.decode_line()?;
            if line.is_empty() {
                return Ok(None);
            }
            self.number += 1;
            let content = keyraft_core::text::without_mark(&line).trim_ascii();
            self.is_converted |= line.len() > content.len() + 1;
            if !content.is_empty() {
                return Ok(Some([content, b"\n"].concat()));
            }
        }
    }

    fn decode_line(&mut self) -> io::Result<Vec<u8>> {
        let Some(order) = self.utf16 else {
            let mut line = Vec::new();
            self.text.by_ref().take(limits::AUDIT_LINE_MAX_BYTES as u64).read_until(b'\n', &mut line)?;
            return Ok(line);
        };
        let (mut units, mut unit) = (Vec::new(), [0; 2]);
        while units.last() != Some(&u16::from(b'\n')) && units.len() < limits::AUDIT_LINE_MAX_BYTES {
            match self.text.read_exact(&mut unit) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                result => result.map(|()| units.push(order(unit)))?,
            }
        }
        Ok(String::from_utf16_lossy(&units).into_bytes())
    }

    /// The line is not quoted, because the file may be any other.
    fn refuse(&self, line: &[u8]) -> io::Error {
        let why = if line.contains(&0) && line.trim_ascii_start().iter().take(2).any(|byte| *byte == b'{') {
            EncodingError.to_string()
        } else if line.starts_with(b"CEF:") || line.starts_with(b"<1") {
            "only the format 'json' can be verified".into()
        } else if std::str::from_utf8(line).is_err() {
            "it is neither UTF-8 nor UTF-16".into()
        } else if line.starts_with(b"{") {
            "it was cut off, wrapped or reformatted".into()
        } else {
            "the file must have the standard output of 'keyraft audit export', and nothing else".into()
        };
        invalid(format!("line {} is not a record: {why}", self.number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::chain::kept;
    use crate::audit::{Writer, read_log};

    /// A log whose oldest records are kept or deleted.
    fn exported() -> String {
        let dir = tempfile::tempdir().expect("a directory");
        let mut writer = Writer::open(dir.path()).expect("opens");
        for share in ["ca", "web", "ca"].into_iter().chain(["web"; 60]) {
            let (member, label) = ("m2".into(), Some("schlüssel 🔑".into()));
            let record = Record { member, label, share: Some(share.into()), ..Record::new("sign") };
            writer.append(&mut [record], 8000).expect("writes");
        }
        while kept::delete_oldest(dir.path(), 55, 8000).expect("deletes") {}
        let lines = read_log(dir.path(), 0).expect("lists").flat_map(|line| line.expect("reads").bytes);
        String::from_utf8(lines.collect()).expect("is text")
    }

    fn read(text: &[u8]) -> io::Result<Vec<ExportedLog>> {
        read_export(text, "export".as_ref(), tempfile::tempfile)
    }

    fn problems(text: &[u8]) -> Vec<String> {
        let logs = read(text).expect("reads");
        logs.iter().flat_map(|log| log.files.verify(&[]).expect("reads").problems).collect()
    }

    #[test]
    fn export_has_the_same_lines_however_it_was_saved() {
        let text = exported();
        assert!(text.lines().count() < 60);
        let windows = format!("\u{FEFF}{}\r\n", text.replace('\n', "\r\n"));
        let utf16 = |order: fn(u16) -> [u8; 2]| Vec::from_iter(windows.encode_utf16().flat_map(order));
        let forms = [
            text.trim_end().into(),
            windows.clone().into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ];
        for (position, form) in forms.iter().enumerate() {
            let logs = read(form).expect("reads");
            let lines = logs[0].files.lines(0).flat_map(|line| line.expect("reads").bytes);
            assert_eq!((logs.len(), Vec::from_iter(lines)), (1, text.clone().into_bytes()));
            assert_eq!((problems(form), logs[0].may_be_garbled), (vec![], position > 0));
        }
        assert_eq!(read(text.repeat(2).as_bytes()).expect("reads").len(), 2);
    }

    #[test]
    fn edited_and_removed_lines_are_found() {
        let text = exported();
        let lines = Vec::from_iter(text.split_inclusive('\n'));
        for at in 0..lines.len() - 1 {
            let with = |line: &str| [&lines[..at].concat(), line, &lines[at + 1..].concat()].concat();
            assert_ne!(problems(with(&lines[at].replace("sign", "login")).as_bytes()).len(), 0, "{at}");
            // The oldest record of each of the two shares can also have been deleted by its member.
            assert!([0, 2].contains(&at) || !problems(with("").as_bytes()).is_empty(), "{at}");
        }
    }

    #[test]
    fn other_text_is_refused_with_its_cause() {
        let text = exported();
        for (file, cause) in [
            (Vec::new(), "no records"),
            (text.encode_utf16().flat_map(u16::to_le_bytes).collect(), "UTF-16 without a byte order mark"),
            (b"CEF:0|keyraft".to_vec(), "format 'json'"),
            (text.as_bytes()[..30].to_vec(), "line 1 is not a record: it was cut off"),
            (format!("{text}OK: the logs have no gaps").into_bytes(), "nothing else"),
        ] {
            let error = read(&file).err().expect("is refused").to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
