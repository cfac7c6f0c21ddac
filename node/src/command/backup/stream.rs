//! Backups on standard input and standard output.

use crate::exit::{CommandError, Result};
use keyraft_core::bounded_read;
use keyraft_core::clock::Clock;
use keyraft_core::limits::BACKUP_RECORD_MAX_BYTES;
use keyraft_custody::backup::Header;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::time::Duration;

/// The longest backup that is copied from a pipe to a temporary file.
const PIPED_MAX_BYTES: u64 = 4 << 30;

/// How often a pipe is checked for unread bytes.
const UNREAD_CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 10_000_000 };

/// Standard output, without a buffer. Unlike for text, a reader that has closed it is an error.
pub(crate) fn output() -> Result<File> {
    if io::stdout().is_terminal() {
        let help = "name a file, or redirect it: keyraft backup create - > FILE";
        return Err(CommandError::usage("a backup is not written to a terminal", help));
    }
    let output = io::stdout().as_fd().try_clone_to_owned();
    output.map(File::from).map_err(|error| CommandError::io("opening standard output", &error))
}

/// Waits until the bytes are on disk, or the reader of a pipe has taken them, at most for `limit`. Returns why they may
/// be kept nowhere, or an error if they are known to be lost.
pub(crate) fn finish(output: &File, limit: Duration) -> io::Result<Option<String>> {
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
pub(crate) fn input() -> io::Result<File> {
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
