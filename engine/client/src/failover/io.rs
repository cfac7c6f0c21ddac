//! How requests reach members. The failover decides which member receives a request, and when. An implementation of
//! [`Io`] only transports requests and answers: over blocking sockets, inside a process, or over the
//! simulated network of the tests.

use crate::CallError;
use crate::topology::ServerList;
use keyraft_protocol::{Answer, ClientRequest};
use std::fmt;
use std::pin::Pin;
use std::time::{Duration, Instant};

/// The transport between a client and the members of its group. Members are identified by their index in the
/// client's configuration.
pub trait Io: Send + Sync + Sized {
    /// Makes one attempt at a member.
    fn attempt(&self, attempt: Attempt<'_>) -> impl Future<Output = AttemptResult> + Send;

    /// Checks with a small message whether a member that was down is back. True if it answered, false if the
    /// check continues in the background and a later call returns its result. `may_wait` is true if no member is
    /// healthy, so that there is nothing better to do than to wait for this one, for at most `limit`.
    ///
    /// # Errors
    /// The member is still down, or refuses this client.
    fn probe(
        &self,
        member: usize,
        limit: Duration,
        may_wait: bool,
    ) -> impl Future<Output = Result<bool, CallError>> + Send;

    /// Waits for this time.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send;

    /// A transport to the servers of a host configuration, which replaces this one. None if this transport
    /// cannot reach other servers.
    fn for_servers(&self, _servers: &ServerList) -> Option<Self> {
        None
    }

    /// A transport to the same members, followed by those at `addresses`. It continues with the connections that
    /// `current` has to these. None if this transport cannot reach other servers.
    fn with_listed(&self, _addresses: &[&str], _current: &Self) -> Option<Self> {
        None
    }

    /// A member does not respond: closes the connections to it, including those that are being opened.
    fn close(&self, _member: usize) {}

    /// Reports why a member could not be used, for debug messages.
    fn report_problem(&self, _member: usize, _problem: &dyn fmt::Display) {}

    /// Why members could not be used, for errors. None if that is unknown.
    fn problems(&self) -> Option<String> {
        None
    }

    /// A member has answered after a problem.
    fn clear_problem(&self, _member: usize) {}
}

/// One attempt to have a request executed by a member.
pub struct Attempt<'a> {
    pub member: usize,
    pub request: &'a ClientRequest,
    /// The end of the whole call.
    pub deadline: Instant,
    /// How long the member may send nothing, not even that it is still working.
    pub silence_max: Duration,
    /// True if the request may be sent again on a new connection if an idle one turns out to be broken.
    pub may_resend: bool,
    /// Called each time the member reports that it is still working on the request. If it returns false, the
    /// attempt ends with [`AttemptEnd::Abandoned`].
    pub keep_waiting: &'a mut (dyn FnMut() -> bool + Send),
    /// Set if the request may be sent to a second member while this one is silent. A transport may ignore it.
    pub hedge: Option<Hedge<'a>>,
}

/// A hedged request: a second attempt that is made while the first one is still open.
pub struct Hedge<'a> {
    /// The silence after which the transport awaits `attempt`.
    pub delay: Duration,
    /// If it returns true, the first attempt ends with [`AttemptEnd::Superseded`]. Otherwise it continues.
    pub attempt: Pin<&'a mut (dyn Future<Output = bool> + Send)>,
}

#[derive(Debug)]
pub struct AttemptResult {
    /// How it ended.
    pub end: AttemptEnd,
    /// True if an answer was lost, so that the request may have been executed.
    pub answer_lost: bool,
    /// True if the member was lost: its connection broke after the request had been sent completely, and it
    /// has not responded since.
    pub member_lost: bool,
}

/// How an attempt ended.
#[derive(Debug)]
pub enum AttemptEnd {
    /// The member answered or refused the request, or the attempt failed.
    Done(Result<Answer, CallError>),
    /// The client stopped waiting for a member that is alive.
    Abandoned,
    /// The call's deadline passed while the member was working on it. The failover derives this from a timeout.
    Unfinished,
    /// Another member has answered the hedged request.
    Superseded,
}

impl AttemptResult {
    /// An attempt in which nothing was lost.
    pub fn done(result: Result<Answer, CallError>) -> Self {
        Self { end: AttemptEnd::Done(result), answer_lost: false, member_lost: false }
    }

    /// An attempt at a member that was still working when the client stopped waiting.
    pub fn abandoned() -> Self {
        Self { end: AttemptEnd::Abandoned, answer_lost: true, member_lost: false }
    }

    /// An attempt whose hedged request was answered. `was_sent` is true if this member may execute it as well.
    pub fn superseded(was_sent: bool) -> Self {
        Self { end: AttemptEnd::Superseded, answer_lost: was_sent, member_lost: false }
    }
}
