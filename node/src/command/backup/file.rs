//! Opens the file of a backup, and describes it.

use crate::command::install::new_member::CreateToken;
use crate::command::prelude::*;
use crate::command::streams;
use crate::secret::fill_random;
use keyraft_core::bounded_read;
use keyraft_core::domain::{ConflictReport, ConflictingObject, unlisted_differences};
use keyraft_core::events::Event;
use keyraft_core::limits::BACKUP_RECORD_MAX_BYTES;
use keyraft_core::temporary::TemporaryPath;
use keyraft_custody::backup::{Header, check_signature};
use keyraft_engine::member::VerifiedBackup;
use keyraft_protocol::BackupSummary;
use keyraft_token::RecoveryKey;
use keyraft_token::{ModuleSource, Pin, SlotChoice, Token, TokenConfig, TokenSettings};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader, IsTerminal, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::sync::Arc;

/// Options of `backup verify` and `backup list`.
#[derive(Debug, Args)]
pub struct BackupFile {
    /// File written by 'keyraft backup create', or - for standard input
    pub file: StreamPath,
    /// The private recovery key: a file (mode 600) or a pkcs11: URI. For a split key, repeat the option with the file
    /// of each share. Without it, the command sees no objects
    #[arg(long, value_name = "KEY")]
    pub recovery_key: Vec<PathBuf>,
}

/// Options of `backup restore`.
#[derive(Debug, Args)]
pub struct BackupRestore {
    /// File written by 'keyraft backup create', or - for standard input
    pub file: StreamPath,
    /// The private recovery key: a file (mode 600) or a pkcs11: URI. For a split key, repeat the option with the file
    /// of each share
    #[arg(long, value_name = "KEY", required = true)]
    pub recovery_key: Vec<PathBuf>,
    /// With --key: a private recovery key of the running group, if the group no longer has that of the backup
    #[arg(long, value_name = "KEY", requires = "keys")]
    pub current_recovery_key: Vec<PathBuf>,
    /// In a locked group: accept this member's token even if keys can be taken from it. NAME is the member's name
    #[arg(long, value_name = "NAME", conflicts_with = "keys")]
    pub accept_token: Option<String>,
    /// Restore the group even from a backup that no quorum has confirmed, which may lack keys and revocations
    #[arg(long, conflicts_with = "keys")]
    pub accept_unconfirmed: bool,
    /// With --key: the fingerprint of the group's current locked SMK. Required if the locked SMK was rotated after
    /// the backup
    #[arg(long, value_name = "FINGERPRINT", requires = "keys")]
    pub confirm: Option<String>,
    #[command(flatten)]
    pub token: CreateToken,
}

pub(crate) fn verify_backup(file: &Path, recovery_key: &[PathBuf]) -> Result<VerifiedBackup> {
    verify_with(file, crate::recovery_key::read_private(recovery_key)?)
}

pub(crate) fn verify_with(file: &Path, key: impl Into<Arc<RecoveryKey>>) -> Result<VerifiedBackup> {
    read_with(file, |file| VerifiedBackup::open(file, key))
}

/// The header of a backup, after its signature was checked if it has one.
pub(crate) fn read_without_key(file: &Path) -> Result<Header> {
    read_with(file, |file| check_signature(BufReader::new(file)))
}

fn read_with<T, E: Display>(file: &Path, read: impl FnOnce(File) -> Result<T, E>) -> Result<T> {
    let (path, file) = match streams::file(Some(file)) {
        Some(path) => (path.display().to_string(), File::open(path)),
        None => ("standard input".into(), stdin_as_file()),
    };
    let file = file.map_err(|error| {
        CommandError::usage(format!("cannot read {path}: {error}"), "use a file from 'keyraft backup create'")
    })?;
    read(file).map_err(|error| {
        tracing::error!(code = Event::BackupRefused.code(), file = %path, "the backup is refused");
        CommandError::refused(format!("{path}: {error}"), "")
    })
}

pub(crate) fn describe_backup(backup: &BackupSummary) -> String {
    format!("{} objects of group {} as of {}", backup.objects, backup.group, format_utc(backup.created))
}

/// An embedded token that has only session objects, so no key reaches its directory, which is returned too.
pub(crate) fn temporary_token() -> Result<(TemporaryPath, Token)> {
    let dir = TemporaryPath::directory_in(&std::env::temp_dir())
        .map_err(|e| CommandError::io("creating a temporary directory", &e))?;
    let mut random = [0; 16];
    fill_random(&mut random)?;
    let (source, pin) = (ModuleSource::temporary(dir.path().join("token")), Pin::new(hex(&random)));
    let opened = keyraft_token::initialize(&source, "restore", &pin, &pin).and_then(|()| {
        let (slot, settings) = (SlotChoice::Only, TokenSettings::default());
        Token::open_throwaway(
            TokenConfig { source, slot, pin: Some(pin), residency: None, fips: None, settings },
            false,
        )
    });
    opened.map(|token| (dir, token)).map_err(|error| {
        CommandError::refused(format!("a temporary embedded token cannot be created: {error}"), "")
    })
}

/// Adds to the backup of a member in conflict what only that member knows. `report` has the reason if that is unknown.
pub(crate) fn backup_differences(
    view: &mut CommandOutput,
    heading: &str,
    report: Result<&ConflictReport, &str>,
) {
    let lines = report.map_or_else(|why| vec![unlisted_differences(why)], ConflictReport::sentences);
    view.text += &format!("\n{heading}");
    view.text.extend(lines.iter().map(|line| format!("\n  - {}", printable(line))));
    view.text += "\nRestore the missing keys with 'keyraft backup restore FILE --key id:N' at another member, and repeat \
                  the deletions and revocations there.";
    let objects = report.ok().map(|report| report.objects.iter().map(Difference::new).collect());
    let complete = report.is_ok_and(|report| report.is_exact && report.left_out == 0);
    add_fields(&mut view.json, InConflict { conflict: Conflict { objects, complete, findings: lines } });
}

fields! {
    pub(crate) struct SummaryFields(backup: &BackupSummary) {
        group: String = backup.group.to_string(),
        member: String = backup.member.to_string(),
        created: String = format_utc(backup.created),
        index: u64 = backup.index.0,
        objects: u64 = backup.objects,
    }
    struct Difference(row: &ConflictingObject) {
        difference: String = row.difference.to_string(),
        object: u64 = row.object.0,
        class: String = row.class.to_string(),
        partition: Name = row.partition.clone(),
        label: Option<String> = row.label.clone(),
    }
    struct InConflict { conflict: Conflict }
    struct Conflict { objects: Option<Vec<Difference>>, complete: bool, findings: Vec<String> }
}

// Backups on standard input and standard output.

/// The longest backup that is copied from a pipe to a temporary file.
const PIPED_MAX_BYTES: u64 = 4 << 30;

/// How often a pipe is checked for unread bytes.
const UNREAD_CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 10_000_000 };

/// Standard output, without a buffer. Unlike for text, a reader that has closed it is an error.
pub(crate) fn open_stdout() -> Result<File> {
    if io::stdout().is_terminal() {
        let help = "name a file, or redirect it: keyraft backup create - > FILE";
        return Err(CommandError::usage("a backup is not written to a terminal", help));
    }
    let output = io::stdout().as_fd().try_clone_to_owned();
    output.map(File::from).map_err(|error| CommandError::io("opening standard output", &error))
}

/// Waits until the bytes are on disk, or the reader of a pipe has taken them, at most for `limit`. Returns why they may
/// be kept nowhere, or an error if they are known to be lost.
pub(crate) fn finish_stdout(output: &File, limit: Duration) -> io::Result<Option<String>> {
    let metadata = output.metadata()?;
    let kind = metadata.file_type();
    if kind.is_file() || kind.is_block_device() {
        output.sync_all()?;
    }
    // A program also gets this device in place of a standard output that is closed.
    if kind.is_char_device()
        && std::fs::metadata("/dev/null").is_ok_and(|null| null.rdev() == metadata.rdev())
    {
        return Ok(Some("standard output is /dev/null".into()));
    }
    // A small backup fits into the buffer of a pipe whose reader then fails.
    let (deadline, mut is_closed) = (Clock.now() + limit, false);
    while kind.is_fifo() && rustix::io::ioctl_fionread(output)? > 0 {
        if is_closed {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if Clock.now() >= deadline {
            return Ok(Some(format!("its reader has not taken all of it within {} s", limit.as_secs())));
        }
        let mut pipe = [PollFd::new(output, PollFlags::empty())];
        is_closed = poll(&mut pipe, Some(&UNREAD_CHECK_INTERVAL)).is_ok_and(|ready| ready > 0);
    }
    Ok(None)
}

/// Standard input as a file. A backup is read more than once, so a pipe is copied to a file without a name.
fn stdin_as_file() -> io::Result<File> {
    if io::stdin().is_terminal() {
        return Err(io::Error::other("it is a terminal"));
    }
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    if input.metadata()?.is_file() {
        return Ok(input);
    }
    let mut copy = tempfile::tempfile()
        .map_err(|error| io::Error::other(format!("no temporary file can be created in $TMPDIR: {error}")))?;
    let start = bounded_read::part(&mut input, 2 * BACKUP_RECORD_MAX_BYTES)?;
    // The reader of the copy says why this is no backup, so the rest need not fill the disk.
    let rest_bytes = if Header::read(&mut &start[..]).is_ok() { PIPED_MAX_BYTES } else { 0 };
    if io::copy(&mut Read::chain(&start[..], input.take(rest_bytes)), &mut copy)? > PIPED_MAX_BYTES {
        return Err(io::Error::other(format!("a pipe may have at most {} GiB", PIPED_MAX_BYTES >> 30)));
    }
    copy.rewind()?;
    Ok(copy)
}
