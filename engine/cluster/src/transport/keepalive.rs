//! Tells waiting applications that this member is alive, so that they can distinguish a long call from a dead
//! member. One task checks all calls in progress, and the threads that answer them need no extra work. Without
//! calls, the task has no timer, so that an idle member does not wake up.

use super::ConnectionId;
use super::reply::encode;
use super::slot_socket::SlotSocket;
use keyraft_core::clock::Clock;
use keyraft_core::limits;
use keyraft_protocol::frames::frame::ResponseFrame;
use keyraft_protocol::{ApiError, FailureKind, Response};
use parking_lot::{Mutex, MutexGuard};
use rustix::net::Shutdown;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The connections of all applications at one listener.
#[derive(Default)]
pub(super) struct ConnectionTable {
    connections: Mutex<HashMap<ConnectionId, Arc<Keepalive>>>,
    call_started: Arc<Notify>,
}

/// The connection of one application.
pub(super) struct Keepalive {
    /// The same socket that its thread uses for answers.
    stream: SlotSocket,
    call: Mutex<Option<Call>>,
    call_started: Arc<Notify>,
}

/// A call in progress.
pub(super) struct Call {
    id: u64,
    /// When the next keepalive has to be sent.
    next_at: Instant,
    /// The time after which its thread may be hanging in the token. None if another thread processes it.
    hang_deadline: Option<Instant>,
}

impl ConnectionTable {
    /// Adds a connection, until [`ConnectionTable::remove`].
    pub fn add(&self, connection: ConnectionId, stream: SlotSocket) -> Arc<Keepalive> {
        let call_started = self.call_started.clone();
        let keepalive = Arc::new(Keepalive { stream, call: Mutex::new(None), call_started });
        self.connections.lock().insert(connection, keepalive.clone());
        keepalive
    }

    /// The connection has ended.
    pub fn remove(&self, connection: ConnectionId) {
        self.connections.lock().remove(&connection);
    }

    /// Sends keepalives when they are due. Never returns. `is_hung` tells whether the token hangs.
    pub async fn send_keepalives(&self, is_hung: impl Fn() -> bool) {
        loop {
            sleep(limits::WORKING_CHECK_INTERVAL).await;
            let connections: Vec<_> = self.connections.lock().values().cloned().collect();
            let (now, hung) = (Clock.now(), is_hung());
            connections.iter().for_each(|keepalive| keepalive.send_if_due(now, hung));
            // The sockets of connections that end must not stay open while this task waits.
            if !connections.into_iter().any(|keepalive| keepalive.has_call()) {
                // This returns at once if a call has started since the last check. So a busy application does not
                // have to wake this task.
                self.call_started.notified().await;
            }
        }
    }
}

impl Keepalive {
    /// A call starts.
    pub fn begin(&self, id: u64) {
        let now = Clock.now();
        let hang_deadline = Some(now + limits::ATTEMPT + limits::TOKEN_HANG_CHECK_INTERVAL);
        *self.call.lock() = Some(Call { id, next_at: now + limits::WORKING_INTERVAL, hang_deadline });
        self.call_started.notify_one();
    }

    /// True if a call is in progress. It may be one if the lock is held.
    fn has_call(&self) -> bool {
        self.call.try_lock().is_none_or(|call| call.is_some())
    }

    /// The current call is not processed by its own thread any more: it may take longer than one attempt.
    pub fn allow_waiting(&self) {
        if let Some(call) = self.call.lock().as_mut() {
            call.hang_deadline = None;
        }
    }

    /// The call ends. Nothing else is written while the guard exists, so the answer can be sent.
    pub fn end(&self) -> MutexGuard<'_, Option<Call>> {
        let mut call = self.call.lock();
        *call = None;
        call
    }

    /// `hung` is true if no call returns from the token. A long call alone is not sufficient, because it may
    /// be waiting for others.
    fn send_if_due(&self, now: Instant, hung: bool) {
        // If it is locked, its answer is being written.
        let Some(mut current) = self.call.try_lock() else { return };
        if let Some(hung) = current
            .take_if(|call| hung && call.hang_deadline.is_some_and(|hang_deadline| now >= hang_deadline))
        {
            return self.give_up(hung.id);
        }
        let Some(call) = current.as_mut().filter(|call| now >= call.next_at) else { return };
        call.next_at = now + limits::WORKING_INTERVAL;
        self.stream.try_send(&encode(call.id, ResponseFrame::Working));
    }

    /// Answers instead of a thread that hangs in the token, and closes the connection, so that a later answer
    /// of the thread is not received.
    fn give_up(&self, id: u64) {
        let text = "the member's token did not answer in time";
        let failure = Response::Failed(ApiError::new(FailureKind::TokenFailed, text));
        let frame = encode(id, ResponseFrame::Response(failure));
        // If the application does not read, it will notice that the connection was closed.
        self.stream.try_send(&frame);
        self.stream.shut_down(Shutdown::Both);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_protocol::frames::blocking::FrameStream;
    use std::cell::Cell;
    use std::os::unix::net::UnixStream;

    #[test]
    fn working_is_sent_only_during_long_calls() {
        let (member, application) = UnixStream::pair().expect("a pair");
        application.set_read_timeout(Some(limits::WORKING_CHECK_INTERVAL)).expect("is a time");
        let connections = ConnectionTable::default();
        let keepalive = connections.add(ConnectionId(1), SlotSocket::new(member, None).expect("is a socket"));
        let mut reader = FrameStream::new(application);
        let mut receive = || reader.read::<ResponseFrame<Response>>(limits::FRAME_MAX_BYTES).ok().flatten();
        let now = Clock.now();
        keepalive.send_if_due(now + limits::OVERALL, true);
        assert!(receive().is_none(), "no call is in progress");
        keepalive.begin(7);
        keepalive.allow_waiting();
        let now = Clock.now();
        keepalive.send_if_due(now, true);
        assert!(receive().is_none(), "it has just begun");
        for round in 1..3 {
            keepalive
                .send_if_due(now + limits::WORKING_INTERVAL * round + limits::WORKING_CHECK_INTERVAL, true);
            assert!(matches!(receive(), Some((7, ResponseFrame::Working))));
        }
        let writing = keepalive.end();
        keepalive.send_if_due(now + limits::OVERALL, true);
        drop(writing);
        keepalive.send_if_due(now + limits::OVERALL, true);
        assert!(receive().is_none(), "the call has ended");
        connections.remove(ConnectionId(1));
        assert!(connections.connections.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn timer_runs_only_while_calls_are_in_progress() {
        let (member, _application) = UnixStream::pair().expect("a pair");
        let connections = ConnectionTable::default();
        let keepalive = connections.add(ConnectionId(1), SlotSocket::new(member, None).expect("is a socket"));
        let checks = Cell::new(0);
        let count_check = || {
            checks.set(checks.get() + 1);
            false
        };
        let checks_in_100_intervals = async || {
            sleep(limits::WORKING_CHECK_INTERVAL * 100).await;
            checks.take()
        };
        let test = async {
            assert_eq!(checks_in_100_intervals().await, 1);
            keepalive.begin(7);
            assert!(checks_in_100_intervals().await > 90);
            drop(keepalive.end());
            assert!(checks_in_100_intervals().await <= 2);
            assert_eq!(checks_in_100_intervals().await, 0);
        };
        tokio::select! {
            () = connections.send_keepalives(count_check) => {}
            () = test => {}
        }
    }

    #[test]
    fn call_of_a_hanging_thread_is_answered_with_an_error() {
        let (member, application) = UnixStream::pair().expect("a pair");
        let connections = ConnectionTable::default();
        let keepalive = connections.add(ConnectionId(1), SlotSocket::new(member, None).expect("is a socket"));
        let mut reader = FrameStream::new(application);
        let mut receive =
            || reader.read::<ResponseFrame<Response>>(limits::FRAME_MAX_BYTES).expect("a frame or the end");
        let now = Clock.now();
        keepalive.begin(7);
        keepalive.send_if_due(now + limits::ATTEMPT, true);
        assert!(matches!(receive(), Some((7, ResponseFrame::Working))));
        // A slow token is not a hanging one.
        keepalive.send_if_due(now + limits::ATTEMPT * 2, false);
        assert!(matches!(receive(), Some((7, ResponseFrame::Working))));
        keepalive.send_if_due(now + limits::ATTEMPT * 2, true);
        let answer = receive();
        let Some((7, ResponseFrame::Response(Response::Failed(failure)))) = answer else {
            panic!("{answer:?}")
        };
        assert_eq!(failure.kind, FailureKind::TokenFailed);
        assert!(receive().is_none(), "the connection has ended");
    }
}
