//! Sends the requests of a library call, which share one timeout.

use crate::link::Link;
use crate::operations::requests::SendLimited;
use crate::worker_pool::WorkerPool;
use cryptoki_sys::CKR_PIN_INCORRECT;
use keyraft_client::clock::Clock;
use keyraft_client::failover::{ClientOptions, GroupClient};
use keyraft_client::objects::SendRequest;
use keyraft_client::protocol::{
    Answer, ApiError, ClientRequest, FailureKind, InDoubt, RetryAdvice, SlotRequest, typed,
};
use keyraft_client::{limits, run_blocking};
use parking_lot::Mutex;
use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A longer timeout, such as `Duration::MAX`, could not be added to the present time.
const TIMEOUT_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

thread_local! {
    /// The library call that this thread executes. None if each request has a timeout of its own.
    static CURRENT: Cell<Option<Progress>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
struct Progress {
    began: Instant,
    has_changed: bool,
}

/// While it exists, the requests of this thread share one timeout. Within another call, it changes nothing.
#[must_use]
pub(crate) struct Call {
    is_outermost: bool,
    _stays_on_thread: PhantomData<*const ()>,
}

impl Call {
    /// The first line of a blocking function that may send several requests.
    pub fn begin() -> Self {
        Self::since(Clock.now())
    }

    /// The same for a call that has waited in a queue.
    pub fn since(began: Instant) -> Self {
        let outer = CURRENT.get();
        CURRENT.set(outer.or(Some(Progress { began, has_changed: false })));
        Self { is_outermost: outer.is_none(), _stays_on_thread: PhantomData }
    }

    /// Sleeps, without using up the timeout of the present call.
    pub fn pause(time: Duration) {
        std::thread::sleep(time);
        CURRENT.set(CURRENT.get().map(|progress| Progress { began: progress.began + time, ..progress }));
    }

    /// Gives each further request of the present call a timeout of its own.
    pub fn end_shared_timeout() {
        CURRENT.set(None);
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if self.is_outermost {
            CURRENT.set(None);
        }
    }
}

/// The way to a group. Its futures block the thread.
pub(crate) struct Requests {
    group: GroupClient<Link>,
    pub workers: Arc<WorkerPool>,
    /// Held during a login, and keeps the refusal of a wrong PIN. Simultaneous first calls would each try that PIN, and
    /// lock the client out.
    login: Mutex<Option<ApiError>>,
}

impl Requests {
    pub fn new(link: Link, options: ClientOptions) -> Self {
        Self { workers: link.workers(), group: GroupClient::new(link, options), login: Mutex::default() }
    }

    /// The timeout of a library call.
    pub fn timeout(&self) -> Duration {
        self.group.timeout().min(TIMEOUT_MAX)
    }

    /// [`SendRequest::send`] with a further limit.
    pub async fn send_within(&self, limit: Duration, request: ClientRequest) -> Result<Answer, ApiError> {
        let has_own_timeout = match &request {
            // A backup takes as long as its size and its writer need.
            ClientRequest::Backup(_) => true,
            // The default timeout is extended for the generation of a large key.
            _ => self.timeout() == limits::OVERALL && request.timeout(limits::OVERALL) > limits::OVERALL,
        };
        if has_own_timeout {
            CURRENT.set(None);
        }
        let (progress, is_change) = (CURRENT.get(), request.in_doubt() != InDoubt::Nothing);
        let began = progress.map_or_else(|| Clock.now(), |progress| progress.began);
        let left = || match progress {
            Some(_) => limit.min(self.timeout().saturating_sub(Clock.now().saturating_duration_since(began))),
            None => limit.min(TIMEOUT_MAX),
        };
        let is_without_pin = matches!(request, ClientRequest::Operator(_));
        let result = match &request {
            _ if request.needs_id() => self.send_with_id(left, request),
            ClientRequest::Slot(call) if matches!(call.request, SlotRequest::Login { .. }) => {
                self.log_in(left, request)
            }
            _ => self.send_in_time(left(), request),
        };
        if is_change && result.is_ok() {
            CURRENT.set(progress.map(|progress| Progress { has_changed: true, ..progress }));
        }
        result.map_err(|error| match progress {
            // `Unavailable` would promise that nothing was changed.
            Some(Progress { has_changed: true, .. }) if error.retry_advice() != RetryAdvice::Fail => {
                ApiError::new(FailureKind::Deadline, format!("only a part of the call was executed: {error}"))
            }
            _ if is_without_pin && error.kind == FailureKind::Forbidden => {
                let help = "An application logs in with ConnectOptions::pin. Without a PIN, the caller must be an operator";
                ApiError { message: format!("{error}. {help}"), ..error }
            }
            _ => error,
        })
    }

    /// The failover may repeat a request, which must not be executed again.
    fn send_with_id(&self, left: impl Fn() -> Duration, request: ClientRequest) -> Result<Answer, ApiError> {
        let status = self.send_in_time(left(), ClientRequest::Status).and_then(typed::status().read)?;
        let nonce = getrandom::u64().map_err(|error| ApiError::new(FailureKind::Internal, error))?;
        self.send_in_time(left(), request.with_new_id(status.applied, nonce))
    }

    fn log_in(&self, left: impl Fn() -> Duration, request: ClientRequest) -> Result<Answer, ApiError> {
        let mut refusal =
            self.login.try_lock_for(left().min(self.timeout())).ok_or_else(|| self.too_late())?;
        if let Some(refusal) = &*refusal {
            return Err(refusal.clone());
        }
        let result = self.send_in_time(left(), request);
        *refusal = result
            .as_ref()
            .err()
            .filter(|error| error.ckr() == CKR_PIN_INCORRECT && !error.is_unconfirmed())
            .cloned();
        result
    }

    fn send_in_time(&self, left: Duration, request: ClientRequest) -> Result<Answer, ApiError> {
        if left.is_zero() {
            return Err(self.too_late());
        }
        run_blocking(self.group.send_within(left, request))
    }

    fn too_late(&self) -> ApiError {
        let millis = self.timeout().as_millis();
        let text =
            format!("the call has used up its timeout of {millis} ms: try again, or set a longer timeout");
        ApiError::new(FailureKind::Busy, text)
    }
}

impl SendRequest for Requests {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        self.send_within(Duration::MAX, request).await
    }
}

impl SendLimited for Requests {
    async fn send_limited(&self, limit: Duration, request: ClientRequest) -> Result<Answer, ApiError> {
        self.send_within(limit, request).await
    }
}
