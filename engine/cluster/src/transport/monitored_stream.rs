//! Reads and writes frames on a stream, and records when the peer was last heard.

use keyraft_core::codec::wipe;
use keyraft_core::limits;
use keyraft_protocol::frames::frame;
use keyraft_protocol::frames::frame::{Frame, FrameError, HEADER_BYTES};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use zeroize::Zeroizing;

/// Frames are collected up to this size before a write, bytes.
const WRITE_BATCH_BYTES: usize = 64 * 1024;
/// Memory for a body is allocated in steps of this size as its bytes arrive, bytes.
const READ_STEP_BYTES: usize = 64 * 1024;

/// The time when the peer was last heard. Every byte counts, so a long frame on a slow connection is not
/// silence.
#[derive(Clone)]
pub(super) struct ActivityMonitor(Arc<Mutex<Instant>>);

impl ActivityMonitor {
    /// How long the peer has been silent.
    pub(super) fn silence(&self) -> Duration {
        self.0.lock().elapsed()
    }
}

/// The reading half of a stream, which records when data arrives.
pub(super) struct MonitoredStream<R> {
    inner: R,
    activity: ActivityMonitor,
}

/// Adds a buffer to a reading half, and returns the time when it was last heard.
pub(super) fn monitor<R: AsyncRead + Unpin>(inner: R) -> (BufReader<MonitoredStream<R>>, ActivityMonitor) {
    let activity = ActivityMonitor(Arc::new(Mutex::new(Instant::now())));
    (
        BufReader::with_capacity(READ_STEP_BYTES, MonitoredStream { inner, activity: activity.clone() }),
        activity,
    )
}

impl<R: AsyncRead + Unpin> AsyncRead for MonitoredStream<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.inner).poll_read(context, buffer));
        if buffer.filled().len() > before {
            *self.activity.0.lock() = Instant::now();
        }
        Poll::Ready(read)
    }
}

/// Reads a frame of at most `limit` bytes. None if the stream ended between two frames. There is no timeout
/// for the start of a frame, but once it has started it must be complete within [`limits::FRAME_TIME_MAX`],
/// because it occupies memory.
pub(super) async fn read<B, R>(reader: &mut R, limit: usize) -> Result<Option<(u64, B)>, FrameError>
where
    B: DeserializeOwned,
    R: AsyncRead + Unpin,
{
    let mut first = [0; 1];
    if reader.read(&mut first).await? == 0 {
        return Ok(None);
    }
    let rest = timeout(limits::FRAME_TIME_MAX, read_rest(reader, first[0], limit));
    rest.await.map_err(|_| frame::frame_timeout())?.map(Some)
}

async fn read_rest<B, R>(reader: &mut R, first: u8, limit: usize) -> Result<(u64, B), FrameError>
where
    B: DeserializeOwned,
    R: AsyncRead + Unpin,
{
    let mut header = [first; HEADER_BYTES];
    reader.read_exact(&mut header[1..]).await?;
    let length = frame::body_length(header, limit)?;
    let mut body = Zeroizing::new(Vec::new());
    while body.len() < length {
        let missing = length - body.len();
        body.reserve(missing.min(READ_STEP_BYTES));
        if (&mut *reader).take(missing as u64).read_buf(&mut *body).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    }
    let decoded = frame::decode(&body);
    wipe(&mut body);
    decoded
}

/// Writes queued frames, several in one write, until the queue ends. Then closes the writing half.
pub(super) async fn write<W: AsyncWrite + Unpin>(
    mut writer: W,
    mut queue: mpsc::Receiver<Frame>,
) -> io::Result<()> {
    let mut batch = Zeroizing::new(Vec::with_capacity(2 * WRITE_BATCH_BYTES));
    while let Some(mut first) = queue.recv().await {
        batch.clear();
        batch.extend_from_slice(&first);
        wipe(&mut first);
        while batch.len() < WRITE_BATCH_BYTES {
            let Ok(mut next) = queue.try_recv() else { break };
            batch.extend_from_slice(&next);
            wipe(&mut next);
        }
        let written = async {
            writer.write_all(&batch).await?;
            writer.flush().await
        };
        with_timeout(written).await?;
        // A rare long frame must not occupy memory for the lifetime of the connection.
        batch.shrink_to(2 * WRITE_BATCH_BYTES);
    }
    with_timeout(writer.shutdown()).await
}

async fn with_timeout(written: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    timeout(limits::WRITE_MAX, written)
        .await
        .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "the peer does not read")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use proptest::prelude::*;

    fn read_all(mut bytes: &[u8]) -> (Vec<(u64, String)>, bool) {
        let mut frames = Vec::new();
        loop {
            match read(&mut bytes, 1000).now_or_never().expect("memory never waits") {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => return (frames, true),
                Err(_) => return (frames, false),
            }
        }
    }

    #[tokio::test]
    async fn batched_frames_are_read_back_in_order() {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let (sender, queue) = mpsc::channel(10);
        for id in 0..10u64 {
            let frame = frame::encode(id, &"x".repeat(usize::try_from(id).expect("small")), 1000);
            sender.send(frame.expect("encodes")).await.expect("queued");
        }
        drop(sender);
        write(near, queue).await.expect("written");
        let mut bytes = Vec::new();
        far.read_to_end(&mut bytes).await.expect("read");
        let (frames, clean) = read_all(&bytes);
        assert!(clean);
        assert_eq!(frames.len(), 10);
        assert_eq!(frames[3], (3, "xxx".into()));
        // If the stream is cut within a frame, the result is an error.
        assert!(!read_all(&bytes[..bytes.len() - 1]).1);
        assert!(!read_all(&bytes[..2]).1);
    }

    #[tokio::test(start_paused = true)]
    async fn frame_may_start_late_but_must_arrive_quickly() {
        let (mut near, mut far) = tokio::io::duplex(1 << 10);
        let sent = frame::encode(1, &"x", 1000).expect("encodes");
        let sending = async {
            tokio::time::sleep(limits::FRAME_TIME_MAX * 100).await;
            near.write_all(&sent).await.expect("written");
            // A frame that arrives too slowly is refused.
            for byte in &frame::encode(2, &"x".repeat(900), 1000).expect("encodes")[..900] {
                tokio::time::sleep(Duration::from_secs(1)).await;
                if near.write_all(&[*byte]).await.is_err() {
                    break;
                }
            }
        };
        let reading = async {
            assert_eq!(read(&mut far, 1000).await.expect("reads"), Some((1, "x".to_string())));
            let begun = Instant::now();
            assert!(read::<String, _>(&mut far, 1000).await.is_err());
            assert!(begun.elapsed() < limits::FRAME_TIME_MAX * 2);
            drop(far);
        };
        tokio::join!(sending, reading);
    }

    proptest! {
        #[test]
        fn reading_any_stream_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..4096)) {
            // The timeout of a frame needs a clock.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
            let _inside = runtime.enter();
            let _ = read_all(&bytes);
        }
    }
}
