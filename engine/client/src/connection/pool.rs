//! The connections to one member. Each is used by one call at a time. Idle connections are kept for a while
//! and reused.

use super::permits::Permits;
use super::wait::Deadlines;
use super::{
    Connection, Connector, MemberAddress, PendingConnect, PendingRequest, Received, handshake_deadlines,
    look_up, run_blocking,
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
/// Idle connections per member, unless the minimum of the pool is higher.
const IDLE_MAX: usize = 64;
/// A connection that was idle for this long is closed: it is not needed any more, and may be broken.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest wait after a hedged request has failed. It reads what has arrived in the meantime.
const WAIT_AFTER_HEDGE_MIN: Duration = Duration::from_millis(1);

/// The connections to one member.
pub(super) struct ConnectionPool {
    /// The member's address.
    pub address: MemberAddress,
    /// The number of its connections.
    pub size: PoolSize,
    permits: Permits,
    /// Not used for a socket.
    connector: Connector,
    /// Idle connections with the time since they are idle, most recently used last.
    idle: Mutex<Vec<(Instant, Connection)>>,
    /// A connection attempt to a member that was down.
    pending_connect: Mutex<Option<PendingConnect>>,
}

impl ConnectionPool {
    pub fn new(address: MemberAddress, size: PoolSize) -> Self {
        Self {
            connector: Connector::new(address.to_string(), look_up),
            address,
            size,
            permits: Permits::new(size.max.into()),
            idle: Mutex::default(),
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
    fn connect_or_hedge(&self, attempt: &mut Attempt<'_>) -> Result<Option<Connection>, CallError> {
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
        if run_blocking(hedge.attempt) {
            return Ok(None);
        }
        self.connect_within(attempt.deadline, limits::MEMBER_DEAD - hedge.delay, false).map(Some)
    }

    /// Continues or starts a connection attempt without waiting. None if it is not complete yet. Waits at
    /// most `limit`, as [`PendingConnect::poll`] does.
    pub fn poll_connect(&self, limit: Duration) -> Result<Option<Connection>, CallError> {
        let pending = self.pending_connect.lock().take();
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
        let wait = attempt.deadline.saturating_duration_since(Clock.now()).min(attempt.silence_max);
        let Some(_permit) = self.permits.acquire(wait) else {
            let text = format!("all {} connections are in use: raise --connections-max", self.size.max);
            let error = io::Error::new(io::ErrorKind::ResourceBusy, text);
            return AttemptResult::done(Err(CallError::Unreachable(error)));
        };
        // A call that needs a new connection closes an idle one, so that the maximum holds.
        let idle = self.take_idle().filter(|_| attempt.may_resend);
        let first_member = idle.as_ref().and_then(|connection| connection.member);
        let mut member_was_lost = None;
        if let Some(mut connection) = idle
            && connection.is_open()
        {
            let result = self.call_on(connection, attempt);
            if !matches!(&result.end, AttemptEnd::Done(Err(error)) if is_broken(error)) {
                return result;
            }
            // The connection may have been broken since its last use, and the other idle ones are as old. So
            // a new one is tried immediately.
            self.close_idle();
            member_was_lost = Some(result.member_lost);
            // The failover has to count a loss before the request goes to another member.
            attempt.hedge.take_if(|_| result.member_lost);
        }
        let mut result = match self.connect_or_hedge(attempt) {
            Ok(None) => AttemptResult::superseded(false),
            // A load balancer or a virtual address leads to another member now. The call may have crashed the first
            // one, so the failover has to count that before it is sent again.
            Ok(Some(connection)) if member_was_lost == Some(true) && connection.member != first_member => {
                let text = "the member behind this address was lost during a call";
                AttemptResult::done(Err(ApiError::new(FailureKind::MemberLost, text).into()))
            }
            // The member is alive. Only the connection was broken.
            Ok(Some(connection)) => self.call_on(connection, attempt),
            Err(error) => AttemptResult {
                member_lost: member_was_lost == Some(true),
                ..AttemptResult::done(Err(error))
            },
        };
        result.answer_lost |= member_was_lost.is_some();
        if matches!(result.end, AttemptEnd::Done(Ok(_))) {
            self.grow(attempt.deadline);
        }
        result
    }

    /// Opens the rest of a step after a call needed a new connection, or more to reach the minimum.
    fn grow(&self, deadline: Instant) {
        // The caller still has its permit, although its connection is idle again.
        let open = || self.idle.lock().len() + self.permits.in_use() - 1;
        let [max, min, step] = [self.size.max, self.size.min, self.size.step].map(usize::from);
        let before = open();
        let wanted = (before + step).saturating_sub(1).max(min).min(max);
        for _ in (before..wanted).take_while(|_| open() < wanted) {
            // The call has its answer. The next one finds out what is wrong with the member.
            let Ok(connection) = self.connect(deadline, false) else { return };
            self.keep_idle(connection);
        }
    }

    /// Sends a request on a connection, which is kept if it can be reused.
    fn call_on(&self, mut connection: Connection, attempt: &mut Attempt<'_>) -> AttemptResult {
        let mut pending = match connection.send(attempt.request, attempt.deadline, attempt.silence_max) {
            Ok(pending) => pending,
            Err(error) => return AttemptResult::done(Err(error)),
        };
        loop {
            let Some(received) = receive_or_hedge(&mut connection, &mut pending, attempt) else {
                return AttemptResult::superseded(true);
            };
            match received {
                Ok(Received::Working) if (attempt.keep_waiting)() => {}
                // The answer may arrive later on this connection, so it cannot be reused.
                Ok(Received::Working) => return AttemptResult::abandoned(),
                Ok(Received::Answer(answer)) => {
                    self.keep_idle(connection);
                    return AttemptResult::done(Ok(answer));
                }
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
                    return AttemptResult { member_lost, ..AttemptResult::done(Err(error)) };
                }
            }
        }
    }

    /// The idle connection that was used last.
    fn take_idle(&self) -> Option<Connection> {
        let now = Clock.now();
        let mut idle = self.idle.lock();
        let (since, connection) = idle.pop()?;
        if self.size.min == 0 && is_expired(since, now) {
            // The others are older.
            let expired = std::mem::take(&mut *idle);
            drop(idle);
            drop(expired);
            return None;
        }
        Some(connection)
    }

    /// Closes the idle connections, because the member has ended.
    pub fn close_idle(&self) {
        // The lock is released first, because closing may take a moment.
        let idle = std::mem::take(&mut *self.idle.lock());
        drop(idle);
    }

    /// Closes the idle connections that a forked child has inherited, unless another thread was using the
    /// list at the time of the fork.
    pub fn close_idle_in_child(&self) {
        let idle = self.idle.try_lock().map(|mut idle| std::mem::take(&mut *idle));
        idle.into_iter().flatten().for_each(|(_, connection)| connection.close_in_child());
    }

    /// Keeps a connection for the next call.
    pub fn keep_idle(&self, connection: Connection) {
        let now = Clock.now();
        let mut idle = self.idle.lock();
        let expired = idle.partition_point(|(since, _)| is_expired(*since, now));
        let (min, max) = (usize::from(self.size.min), usize::from(self.size.max));
        let above_min = (idle.len() + 1).saturating_sub(min);
        let expired: Vec<_> = idle.drain(..expired.min(above_min)).collect();
        if idle.len() < IDLE_MAX.max(min).min(max) {
            idle.push((now, connection));
        }
        drop(idle);
        drop(expired);
    }
}

#[cfg(test)]
impl ConnectionPool {
    /// For tests: makes the idle connections look old.
    pub fn backdate_idle(&self) {
        for (since, _) in &mut *self.idle.lock() {
            *since = since.checked_sub(IDLE_TIMEOUT).expect("the machine runs for longer");
        }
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

fn is_expired(since: Instant, now: Instant) -> bool {
    now.saturating_duration_since(since) >= IDLE_TIMEOUT
}

/// True if a connection cannot be used any more although the member may be alive, so that a new one may work.
fn is_broken(error: &CallError) -> bool {
    matches!(error, CallError::Lost(_)) && !error.is_timeout() && !error.is_local()
}
