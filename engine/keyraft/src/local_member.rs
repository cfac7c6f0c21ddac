//! Requests to the member in this process.

use crate::runtime::block_on;
use keyraft_client::protocol::{Answer, ApiError, ClientRequest, FailureKind};
use keyraft_engine::member::Service;
use std::sync::{Arc, PoisonError, RwLock};

/// The member in this process, until it is stopped. Keys refer to it, and must not keep its data directory open.
#[derive(Clone)]
pub(crate) struct LocalMember(Arc<RwLock<State>>);

#[derive(Clone)]
enum State {
    Running(Service),
    Restarting,
    Stopped,
}

impl LocalMember {
    pub fn new(service: Service) -> Self {
        Self(Arc::new(RwLock::new(State::Running(service))))
    }

    /// Executes a request. An error if the member does not run.
    pub async fn call(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        let state = self.0.read().unwrap_or_else(PoisonError::into_inner).clone();
        match state {
            State::Running(service) => service.call(request).await,
            State::Restarting => {
                Err(ApiError::new(FailureKind::Busy, "the member in this process opens its token anew"))
            }
            State::Stopped => {
                Err(ApiError::new(FailureKind::Refused, "the member in this process was stopped"))
            }
        }
    }

    /// Sets where requests go, unless the member was stopped. None while it restarts.
    pub fn replace(&self, service: Option<Service>) {
        let mut state = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if !matches!(*state, State::Stopped) {
            *state = service.map_or(State::Restarting, State::Running);
        }
    }

    /// The same for a thread that may block.
    pub fn call_blocking(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        let member = self.clone();
        block_on(async move { member.call(request).await })
    }

    /// Later requests fail.
    pub fn stop(&self) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = State::Stopped;
    }
}
