//! The pipe on which the member's process tells its supervisor which exit code it has chosen. The exit status
//! alone does not show that, because a token's library can pass any number to exit().

use crate::exit::{CommandError, Result};
use keyraft_core::limits;
use rustix::fs::OFlags;
use rustix::io::FdFlags;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};

/// The supervisor's end.
pub struct ExitReceiver(PipeReader);

impl ExitReceiver {
    /// Creates a pipe. A new process inherits its other end.
    pub fn new() -> io::Result<(Self, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        rustix::io::fcntl_setfd(&writer, FdFlags::empty())?;
        // A process that the token's library has started may keep the pipe open.
        rustix::fs::fcntl_setfl(&reader, OFlags::NONBLOCK)?;
        Ok((Self(reader), writer))
    }

    /// The code that a process has chosen before it ended, and its error message.
    pub fn receive(mut self) -> Option<(u8, String)> {
        let mut bytes = [0; limits::RESTART_REASON_MAX_BYTES];
        let length = self.0.read(&mut bytes).ok()?;
        let (code, message) = bytes[..length].split_first()?;
        Some((*code, String::from_utf8_lossy(message).into_owned()))
    }
}

/// The end of the member's process.
pub struct ExitSender(File);

impl ExitSender {
    /// Opens the inherited descriptor.
    pub fn open(descriptor: u32) -> Result<Self> {
        let file = File::options().write(true).open(format!("/proc/self/fd/{descriptor}"));
        file.map(Self).map_err(|e| CommandError::io("opening the pipe to the supervisor", &e))
    }

    /// Tells the supervisor the exit code and the error message.
    pub fn send(mut self, code: u8, message: &str) {
        let bytes: Vec<u8> =
            [code].into_iter().chain(message.bytes()).take(limits::RESTART_REASON_MAX_BYTES).collect();
        // Without the code, the supervisor restarts the member.
        let _ = self.0.write_all(&bytes);
    }
}
