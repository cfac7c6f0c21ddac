//! The connections to one member. Each is used by one call at a time. Idle connections are kept for a while
//! and reused.

use super::connector::look_up;
use super::queue::{ConnectionQueue, Turn};
use super::socket::Deadlines;
use super::{
    Connection, Connector, MemberAddress, PendingConnect, PendingRequest, Received, handshake_deadlines,
    run_blocking,
};
use crate::CallError;
use crate::failover::{Attempt, AttemptEnd, AttemptResult};
use keyraft_core::clock::Clock;
use keyraft_core::domain::PoolSize;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ClientRequest, FailureKind};
use parking_lot::Mutex;
use std::io;
use std::time::{Duration, Instant};

/// The size of a pool without a host configuration.
pub(super) const UNLIMITED: PoolSize = PoolSize { max: u16::MAX, min: 0, step: 1 };
/// The shortest wait after a hedged request has failed. It reads what has arrived in the meantime.
const WAIT_AFTER_HEDGE_MIN: Duration = Duration::from_millis(1);

/// The connections to one member.
pub(super) struct ConnectionPool {
    pub address: MemberAddress,
    /// The number of its connections.
    pub size: PoolSize,
    queue: ConnectionQueue,
    /// Not used for a socket.
    connector: Connector,
    /// A connection attempt to a member that was down.
    pending_connect: Mutex<Option<PendingConnect>>,
}

impl ConnectionPool {
    pub fn new(address: MemberAddress, size: PoolSize) -> Self {
        Self {
            connector: Connector::new(address.to_string(), look_up),
            address,
            size,
            queue: ConnectionQueue::new(size),
            pending_connect: Mutex::default(),
        }
    }

    /// Opens a new connection by `deadline`. `none_healthy` is true if no member is healthy.
    pub fn connect(&self, deadline: Instant, none_healthy: bool) -> Result<Connection, CallError> {
        self.connect_within(deadline, limits::MEMBER_DEAD, none_healthy)
    }

    /// The same, with at most `byte_timeout` between two bytes.
    fn connect_within(
        &self,
        deadline: Instant,
        byte_timeout: Duration,
        none_healthy: bool,
    ) -> Result<Connection, CallError> {
        let time_left = || deadline.saturating_duration_since(Clock.now());
        let deadlines = || Deadlines { byte_timeout, ..handshake_deadlines(time_left()) };
        match &self.address {
            MemberAddress::Socket(path) => Connection::connect_local(path, deadlines()),
            MemberAddress::HostPort(_, credentials) => {
                let addresses = self.connector.addresses(none_healthy).map_err(CallError::Unreachable)?;
                let failed = |address| self.connector.record_failure(address);
                Connection::connect_remote(&addresses, credentials, deadlines(), failed)
            }
        }
    }

    /// Opens a connection for an attempt. None if the member was silent, and another one has answered the call.
    fn connect_or_hedge(
        &self,
        turn: &mut Turn<'_>,
        attempt: &mut Attempt<'_>,
    ) -> Result<Option<Connection>, CallError> {
        let Some(hedge) = attempt.hedge.take_if(|hedge| hedge.delay < limits::MEMBER_DEAD) else {
            return self.connect(attempt.deadline, false).map(Some);
        };
        match self.connect_within(attempt.deadline, hedge.delay, false) {
            Err(error) if error.is_timeout() && Clock.now() < attempt.deadline => {}
            result => {
                attempt.hedge = Some(hedge);
                return result.map(Some);
            }
        }
        // The hedged request may have to wait for a turn, whose holder may be hedging at this member.
        self.queue.dismiss_waiting();
        turn.finish_opening();
        if run_blocking(hedge.attempt) {
            return Ok(None);
        }
        self.connect_within(attempt.deadline, limits::MEMBER_DEAD - hedge.delay, false).map(Some)
    }

    /// Continues or starts a connection attempt without waiting. None if it is not complete yet. Waits at
    /// most `limit`, as [`PendingConnect::poll`] does.
    pub fn poll_connect(&self, limit: Duration) -> Result<Option<Connection>, CallError> {
        let pending = self.pending_connect.lock().take().filter(PendingConnect::is_owned);
        let start = || match &self.address {
            MemberAddress::Socket(path) => PendingConnect::to_socket(path),
            MemberAddress::HostPort(_, credentials) => {
                let addresses = self.connector.addresses(false).map_err(CallError::Unreachable)?;
                PendingConnect::to_addresses(addresses, credentials)
            }
        };
        let mut pending_connect = pending.map_or_else(start, Ok)?;
        let connection = pending_connect.poll(limit)?;
        if connection.is_none() {
            *self.pending_connect.lock() = Some(pending_connect);
        }
        Ok(connection)
    }

    /// Cancels the connection attempt.
    pub fn cancel_connect(&self) {
        // The lock is released first, because closing may take a moment.
        let pending_connect = self.pending_connect.lock().take();
        drop(pending_connect);
    }

    /// Sends a request, and waits for the answer.
    pub fn call(&self, attempt: &mut Attempt<'_>) -> AttemptResult {
        let until = attempt.deadline.min(Clock.now() + attempt.silence_max);
        // Set once a kept connection has broken during the call: the member at its other end.
        let mut lost_at = None;
        let mut refusal = None;
        let unsent = |error, lost_at: Option<_>| AttemptResult {
            member_lost: lost_at.is_some(),
            ..AttemptResult::done(Err(error))
        };
        let mut result = loop {
            let needs_new = !attempt.may_resend || lost_at.is_some();
            let Some((mut turn, idle)) = self.queue.take(needs_new, until) else {
                break unsent(refusal.unwrap_or_else(|| self.all_in_use()), lost_at);
            };
            let is_new = idle.is_none();
            let opened =
                idle.map_or_else(|| self.connect_or_hedge(&mut turn, attempt), |idle| Ok(Some(idle)));
            let mut connection = match opened {
                Ok(Some(connection)) => connection,
                Ok(None) => break AttemptResult::superseded(false),
                Err(error) if spares_open_connections(&error) => {
                    drop(turn);
                    if !self.queue.pause_opening() {
                        break unsent(error, lost_at);
                    }
                    refusal = Some(error);
                    continue;
                }
                Err(error) => {
                    self.queue.dismiss_waiting();
                    break unsent(error, lost_at);
                }
            };
            // A load balancer or a virtual address leads to another member now. The call may have crashed the first
            // one, so the failover has to count that before it is sent again.
            if lost_at.is_some_and(|member| member != connection.member) {
                let text = "the member behind this address was lost during a call";
                break AttemptResult::done(Err(ApiError::new(FailureKind::MemberLost, text).into()));
            }
            if is_new {
                turn.finish_opening();
                if needs_new {
                    self.queue.close_replaced();
                }
                let result = self.call_on(connection, attempt).unwrap_or_else(|error| unsent(error, None));
                drop(turn);
                if matches!(result.end, AttemptEnd::Done(Ok(_))) {
                    self.grow(attempt.deadline);
                }
                break result;
            }
            let member = connection.member;
            match connection.is_open().then(|| self.call_on(connection, attempt)) {
                // The connection may have been broken since its last use, and the other idle ones are as old. So a new
                // one is tried immediately.
                Some(Ok(result)) if result.member_lost && !needs_new => {
                    self.close_idle();
                    lost_at = Some(member);
                    // The failover has to count a loss before the request goes to another member.
                    attempt.hedge = None;
                }
                Some(Ok(result)) => break result,
                // The member may have closed it for a newer one. If each were replaced at once, that would never end.
                None | Some(Err(_)) => {
                    drop(turn);
                    self.queue.pause_opening();
                }
            }
        };
        result.answer_lost |= lost_at.is_some();
        result
    }

    fn all_in_use(&self) -> CallError {
        let text = match self.size {
            UNLIMITED => "all connections to it are in use".into(),
            PoolSize { max, .. } => format!("all {max} connections are in use: raise --connections-max"),
        };
        CallError::Unreachable(io::Error::new(io::ErrorKind::ResourceBusy, text))
    }

    /// Opens the rest of a step after a call needed a new connection, or more to reach the minimum.
    fn grow(&self, deadline: Instant) {
        let [max, min, step] = [self.size.max, self.size.min, self.size.step].map(usize::from);
        let before = self.queue.count();
        let wanted = (before + step).saturating_sub(1).max(min).min(max);
        for _ in (before..wanted).take_while(|_| self.queue.count() < wanted) {
            // The call has its answer. The next one finds out what is wrong with the member.
            let Ok(connection) = self.connect(deadline, false) else { return };
            self.keep_idle(connection);
        }
    }

    /// Sends a request on a connection, which is kept if it can be reused. An error if the member had closed the
    /// connection, and has not executed the request.
    fn call_on(
        &self,
        mut connection: Connection,
        attempt: &mut Attempt<'_>,
    ) -> Result<AttemptResult, CallError> {
        let mut pending = match connection.send(attempt.request, attempt.deadline, attempt.silence_max) {
            Ok(pending) => pending,
            Err(error) if is_broken(&error) => return Err(error),
            Err(error) => return Ok(AttemptResult::done(Err(error))),
        };
        loop {
            let Some(received) = receive_or_hedge(&mut connection, &mut pending, attempt) else {
                return Ok(AttemptResult::superseded(true));
            };
            match received {
                Ok(Received::Working) if (attempt.keep_waiting)() => {}
                // The answer may arrive later on this connection, so it cannot be reused.
                Ok(Received::Working) => return Ok(AttemptResult::abandoned()),
                Ok(Received::Answer(answer)) => {
                    self.keep_idle(connection);
                    return Ok(AttemptResult::done(Ok(answer)));
                }
                Err(error) if connection.was_evicted => return Err(error),
                Err(error) => {
                    let member_lost = is_broken(&error);
                    match &error {
                        CallError::Failed(failure)
                            if needs_other_member(&self.address, attempt.request, failure) =>
                        {
                            self.close_idle()
                        }
                        // A member whose token hangs closes the connection after this answer.
                        CallError::Failed(failure) if failure.kind != FailureKind::TokenFailed => {
                            self.keep_idle(connection)
                        }
                        _ => {}
                    }
                    return Ok(AttemptResult { member_lost, ..AttemptResult::done(Err(error)) });
                }
            }
        }
    }

    /// Closes the idle connections, because the member has ended.
    pub fn close_idle(&self) {
        self.queue.close_idle();
    }

    /// Closes the connections that a forked child has inherited, except those that another thread was using.
    pub fn close_idle_in_child(&self) {
        self.queue.close_idle_in_child();
        drop(self.pending_connect.try_lock().and_then(|mut pending| pending.take()));
    }

    /// Keeps a connection for the next call.
    pub fn keep_idle(&self, connection: Connection) {
        self.queue.keep_idle(connection);
    }

    /// For tests: makes the idle connections look old.
    #[cfg(test)]
    pub fn backdate_idle(&self) {
        self.queue.backdate_idle();
    }
}

/// Waits for the answer or a sign of life. None if the member was silent, and another one has answered the call.
fn receive_or_hedge(
    connection: &mut Connection,
    pending: &mut PendingRequest,
    attempt: &mut Attempt<'_>,
) -> Option<Result<Received, CallError>> {
    let silence = attempt.hedge.as_ref().map_or(attempt.silence_max, |hedge| hedge.delay);
    let received = connection.receive(pending, attempt.deadline, silence);
    let is_silent = received.as_ref().is_err_and(CallError::is_timeout) && Clock.now() < attempt.deadline;
    let Some(hedge) = attempt.hedge.take_if(|_| is_silent) else { return Some(received) };
    let dead_at = Clock.now() + attempt.silence_max.saturating_sub(silence);
    if run_blocking(hedge.attempt) {
        return None;
    }
    let silence_left = dead_at.saturating_duration_since(Clock.now()).max(WAIT_AFTER_HEDGE_MIN);
    Some(connection.receive(pending, attempt.deadline, silence_left))
}

/// True if the member at a client's only address can neither execute nor forward a repeated call. If the address is a
/// load balancer, only a new connection leads to another member.
fn needs_other_member(address: &MemberAddress, request: &ClientRequest, failure: &ApiError) -> bool {
    use FailureKind::{NoQuorum, NotInSync, NotPrimary, Standby};
    matches!(address, MemberAddress::HostPort(..))
        && matches!(request, ClientRequest::Slot(call) if !call.ranked && call.tries > 1)
        && matches!(failure.kind, NotInSync | Standby | NoQuorum | NotPrimary { .. })
}

/// True if the open connections may still work although no new one can be opened: the client has used its quota, or the
/// process has no descriptor left, or has entered a chroot.
fn spares_open_connections(error: &CallError) -> bool {
    match error {
        CallError::Failed(failure) => failure.kind == FailureKind::Busy,
        CallError::Unreachable(cause) => cause.kind() == io::ErrorKind::NotFound || error.is_local(),
        CallError::Lost(_) => false,
    }
}

/// True if a connection cannot be used any more although the member may be alive, so that a new one may work.
fn is_broken(error: &CallError) -> bool {
    matches!(error, CallError::Lost(_)) && !error.is_timeout() && !error.is_local()
}
