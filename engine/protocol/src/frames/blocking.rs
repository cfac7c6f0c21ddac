//! Frames on a blocking stream, for the module and for the member's threads that serve it. A short frame
//! takes one system call in each direction.

use super::frame::{self, Frame, FrameError, HEADER_BYTES};
use keyraft_core::clock::Clock;
use keyraft_core::{codec, limits};
use rustix::net::{SendFlags, send};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use zeroize::{Zeroize, Zeroizing};

/// Bytes that are read ahead in one call. The frames of a signature are much shorter.
const READ_AHEAD_BYTES: usize = 4096;
/// The largest buffer that is kept between frames, and the step in which a larger one is used, bytes.
const READ_STEP_BYTES: usize = 64 * 1024;
/// Longer data is sent from where it is, without a copy, bytes.
const WRITE_BUFFER_BYTES: usize = 32 * 1024;

/// A blocking byte stream.
pub trait Pipe {
    /// Writes all bytes. A closed connection is an error and not a SIGPIPE, because the process may belong to
    /// an application.
    fn send_all(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Reads the available bytes, at least one. Returns 0 at the end of the stream. The caller repeats it after
    /// [`io::ErrorKind::Interrupted`].
    fn receive(&mut self, bytes: &mut [u8]) -> io::Result<usize>;
}

impl Pipe for UnixStream {
    fn send_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match send(&*self, bytes, SendFlags::NOSIGNAL) {
                Ok(sent) => bytes = bytes.get(sent..).unwrap_or_default(),
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn receive(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.read(bytes)
    }
}

/// A stream with a read buffer.
#[derive(Debug)]
pub struct FrameStream<S> {
    stream: S,
    buffer: ReadBuffer,
    /// Room for a short frame. It is wiped after each one.
    short_frame: Vec<u8>,
}

/// Wiped on drop. `Zeroizing` would also write to its spare capacity, which would then occupy memory.
#[derive(Default)]
struct ReadBuffer {
    bytes: Vec<u8>,
    /// The number of bytes that were read and not used yet. The rest are zeros.
    filled: usize,
}

impl ReadBuffer {
    /// Moves the bytes after the first `used` to a new allocation, and wipes the old one.
    fn reallocate(&mut self, used: usize, capacity: usize) {
        let mut bytes = Vec::with_capacity(capacity);
        bytes.extend_from_slice(&self.bytes[used..self.filled]);
        *self = Self { filled: bytes.len(), bytes };
    }

    /// Room for the next bytes before `end`. Memory is used as they arrive, whatever length a header claims.
    fn room(&mut self, end: usize, limit: usize) -> &mut [u8] {
        let end = end.min((self.filled / READ_STEP_BYTES + 1) * READ_STEP_BYTES);
        if end > self.bytes.capacity() {
            // A long frame is moved only once, and the allocator can give the next one the same pages.
            self.reallocate(0, if end > READ_STEP_BYTES { limit } else { end });
        }
        self.bytes.resize(end.max(self.bytes.len()), 0);
        &mut self.bytes[self.filled..]
    }

    fn consume(&mut self, used: usize) {
        if self.bytes.len() > READ_STEP_BYTES {
            return self.reallocate(used, READ_STEP_BYTES);
        }
        self.bytes.copy_within(used..self.filled, 0);
        self.bytes[self.filled - used..self.filled].zeroize();
        self.filled -= used;
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        self.bytes.as_mut_slice().zeroize();
    }
}

impl std::fmt::Debug for ReadBuffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ReadBuffer({})", self.filled)
    }
}

impl<S: Pipe> FrameStream<S> {
    /// Wraps a blocking stream.
    pub fn new(stream: S) -> Self {
        Self { stream, buffer: ReadBuffer::default(), short_frame: Vec::with_capacity(READ_AHEAD_BYTES) }
    }

    pub fn get_ref(&self) -> &S {
        &self.stream
    }

    /// The stream, to set its timeouts.
    pub fn stream(&mut self) -> &mut S {
        &mut self.stream
    }

    pub fn write(&mut self, frame: &Frame) -> io::Result<()> {
        self.stream.send_all(frame)
    }

    /// Encodes and writes a frame of at most `limit` bytes. Only after [`FrameError::Stream`] may a part have been sent.
    pub fn send<B: Serialize>(&mut self, id: u64, body: &B, limit: usize) -> Result<(), FrameError> {
        let sent = self.send_unwiped(&(id, body), limit);
        self.short_frame.as_mut_slice().zeroize();
        sent
    }

    fn send_unwiped(&mut self, value: &impl Serialize, limit: usize) -> Result<(), FrameError> {
        self.short_frame.resize(HEADER_BYTES, 0);
        let len = codec::encode_within(value, &mut self.short_frame)?;
        let header = frame::header(len, limit)?;
        if len == self.short_frame.len() {
            self.short_frame[..HEADER_BYTES].copy_from_slice(&header);
            return Ok(self.stream.send_all(&self.short_frame)?);
        }
        let mut buffer = Zeroizing::new(Vec::with_capacity(len.min(WRITE_BUFFER_BYTES)));
        buffer.extend_from_slice(&header);
        Ok(codec::write(value, &mut buffer, &mut |bytes| self.stream.send_all(bytes))?)
    }

    /// True if no part of the next frame was received.
    pub fn is_between_frames(&self) -> bool {
        self.buffer.filled == 0
    }

    /// Reads a frame of at most `limit` bytes. None if the stream ended between two frames. A frame that has
    /// started must be complete within [`limits::FRAME_TIME_MAX`], because it occupies memory.
    pub fn read<B: DeserializeOwned>(&mut self, limit: usize) -> Result<Option<(u64, B)>, FrameError> {
        let mut deadline = None;
        loop {
            let received = &self.buffer.bytes[..self.buffer.filled];
            let end = match received.first_chunk() {
                Some(header) => HEADER_BYTES + frame::body_length(*header, limit)?,
                None => READ_AHEAD_BYTES,
            };
            if let Some(body) = received.get(HEADER_BYTES..end) {
                let decoded = frame::decode(body);
                self.buffer.consume(end);
                return decoded.map(Some);
            }
            if !received.is_empty() {
                let now = Clock.now();
                if now >= *deadline.get_or_insert(now + limits::FRAME_TIME_MAX) {
                    return Err(frame::frame_timeout().into());
                }
            }
            match self.stream.receive(self.buffer.room(end, limit)) {
                Ok(0) if self.is_between_frames() => return Ok(None),
                Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                Ok(count) => self.buffer.filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::limits::FRAME_MAX_BYTES;
    use std::time::Duration;

    #[test]
    fn frames_round_trip_however_the_stream_is_split() {
        let (local, remote) = UnixStream::pair().expect("a pair");
        let (mut writer, mut reader) = (FrameStream::new(local), FrameStream::new(remote));
        let bodies = [vec![1u8; 3], vec![2u8; 20_000], vec![4u8; 300_000], vec![3u8; 1]];
        let sent = bodies.clone();
        let sending = std::thread::spawn(move || {
            let mut all = Zeroizing::new(Vec::new());
            for (id, body) in (1..).zip(&sent) {
                all.extend_from_slice(&frame::encode(id, body, FRAME_MAX_BYTES).expect("encodes"));
            }
            for piece in all.chunks(777) {
                writer.write(&Zeroizing::new(piece.to_vec())).expect("writes");
            }
        });
        for (id, body) in (1..).zip(&bodies) {
            assert_eq!(reader.read::<Vec<u8>>(FRAME_MAX_BYTES).expect("reads"), Some((id, body.clone())));
            let ReadBuffer { bytes, filled } = &reader.buffer;
            assert!(bytes.capacity() <= READ_STEP_BYTES && bytes[*filled..].iter().all(|byte| *byte == 0));
        }
        sending.join().expect("sends");
        assert!(reader.read::<Vec<u8>>(FRAME_MAX_BYTES).expect("the end").is_none());
    }

    #[test]
    fn timeout_between_frames_differs_from_one_within_a_frame() {
        let (mut local, remote) = UnixStream::pair().expect("a pair");
        remote.set_read_timeout(Some(Duration::from_millis(10))).expect("is set");
        let mut reader = FrameStream::new(remote);
        let mut read = || reader.read::<Vec<u8>>(FRAME_MAX_BYTES).expect_err("nothing comes").is_timeout();
        assert!(read() && read());
        local.send_all(&[0, 0]).expect("writes");
        assert!(read() && !reader.is_between_frames());
    }

    /// Records each write.
    impl Pipe for Vec<Vec<u8>> {
        fn send_all(&mut self, bytes: &[u8]) -> io::Result<()> {
            self.push(bytes.to_vec());
            Ok(())
        }

        fn receive(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Ok(0)
        }
    }

    #[test]
    fn short_frame_is_one_write_and_long_data_is_another() {
        for (length, writes) in [(1024, 1), (20_000, 1), (1 << 20, 3), (FRAME_MAX_BYTES, 0)] {
            let body = (crate::SecretBytes(vec![7; length].into()), "end");
            let mut frames = FrameStream::new(Vec::<Vec<u8>>::new());
            assert_eq!(frames.send(1, &body, FRAME_MAX_BYTES).is_ok(), writes > 0);
            assert_eq!(frames.stream.len(), writes);
            assert!(frames.short_frame.iter().all(|byte| *byte == 0));
            assert!(frames.stream.concat() == *frame::encode(1, &body, FRAME_MAX_BYTES).unwrap_or_default());
        }
    }

    #[test]
    fn header_alone_reserves_little_memory() {
        let (mut local, remote) = UnixStream::pair().expect("a pair");
        local.send_all(&4_000_000u32.to_be_bytes()).expect("writes");
        drop(local);
        let mut reader = FrameStream::new(remote);
        assert!(reader.read::<Vec<u8>>(FRAME_MAX_BYTES).is_err());
        assert_eq!(reader.buffer.bytes.capacity(), READ_STEP_BYTES);
    }

    #[test]
    fn truncated_and_too_long_frames_are_errors() {
        let (local, remote) = UnixStream::pair().expect("a pair");
        let (mut writer, mut reader) = (FrameStream::new(local), FrameStream::new(remote));
        writer.write(&Zeroizing::new(vec![0, 0, 0, 9, 1])).expect("writes");
        drop(writer);
        assert!(matches!(reader.read::<Vec<u8>>(FRAME_MAX_BYTES), Err(FrameError::Stream(_))));
        let (local, remote) = UnixStream::pair().expect("a pair");
        let (mut writer, mut reader) = (FrameStream::new(local), FrameStream::new(remote));
        writer.write(&Zeroizing::new(vec![0xFF; 8])).expect("writes");
        assert!(matches!(reader.read::<Vec<u8>>(FRAME_MAX_BYTES), Err(FrameError::TooLong { .. })));
    }
}
