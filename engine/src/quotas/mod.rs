//! Enforces the quotas of clients. Connections and calls are counted by the member that the client is connected
//! to. Objects and bytes are counted in the replicated state, and checked here first, so that a refused request
//! writes nothing to the log.

use super::Core;
use super::authorization::local_user;
use super::call_rates::CallRates;
use super::delete::rejection_failure;
use crate::telemetry::LogThrottle;
use crate::transport::{Caller, is_operator};
use keyraft_core::domain::{Principal, QuotaUsage, Resource, UNLIMITED};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ClientRequest, FailureKind, QuotaRow, Request};
use keyraft_state::{NewObject, Rejection};
use parking_lot::Mutex;
use std::fmt::Display;
use tracing::warn;

/// What a member remembers to limit its clients.
#[derive(Default)]
pub struct ClientLimiter {
    rates: Mutex<CallRates>,
    warnings: LogThrottle<(Event, Principal)>,
}

/// The name under which a caller's quotas are kept. None for callers that have none.
fn client_of(caller: &Caller) -> Option<Principal> {
    match caller {
        Caller::Application(name) => Some(Principal::of_application(name)),
        Caller::Local { uid, .. } => Some(local_user(*uid)),
        _ => None,
    }
}

impl Core {
    /// The number of connections that a caller may have as an application.
    pub(super) fn connection_quota(&self, caller: &Caller) -> Option<usize> {
        let client = client_of(caller)?;
        self.state.read(|state| state.quotas().quota(&client, Resource::Connections)).try_into().ok()
    }

    /// A client's calls per second, if they are limited.
    pub(super) fn call_quota(&self, client: &Principal) -> Option<u64> {
        Some(self.state.read(|state| state.quotas().quota(client, Resource::Calls)))
            .filter(|quota| *quota != UNLIMITED)
    }

    /// Delays a request until it fits into its client's quota of calls, or refuses it if that takes too long.
    pub(super) async fn limit_call_rate(
        &self,
        caller: &Caller,
        request: &mut Request,
    ) -> Result<(), ApiError> {
        let (Some(client), Request::Client(request)) = (client_of(caller), request) else { return Ok(()) };
        let Some(quota) = self.call_quota(&client) else { return Ok(()) };
        // A program that an operator runs on the virtual slot counts as an application. Commands do not.
        if matches!(caller, Caller::Local { uid, .. } if is_operator(*uid))
            && !matches!(request, ClientRequest::Slot(_))
        {
            return Ok(());
        }
        let delay_max = limits::QUOTA_DELAY_MAX.min(request.time_left());
        let delay =
            self.client_limiter.rates.lock().schedule_call(&client, quota, self.clock.now(), delay_max);
        if delay.is_some_and(|delay| delay.is_zero()) {
            return Ok(());
        }
        let text = format!(
            "{client} exceeds its quota of {quota} calls per second: raise it with 'keyraft client quota set \
             {client} --calls N'"
        );
        self.warn_about_client(Event::QuotaReached, &client, &text);
        // A refusal is delayed too, or a client that retries at once would keep this member busy.
        tokio::time::sleep(delay.unwrap_or(delay_max / 2)).await;
        let delay = delay.ok_or_else(|| ApiError::new(FailureKind::Busy, text))?;
        request.set_time_left(request.time_left().saturating_sub(delay));
        Ok(())
    }

    /// Refuses new objects over the owner's quota before a token generates them.
    pub(super) fn check_object_quota(&self, owner: Option<&Principal>, objects: u64) -> Result<(), ApiError> {
        let Some(owner) = owner else { return Ok(()) };
        let checked =
            self.state.read(|state| state.quotas().check_growth(owner, QuotaUsage { objects, bytes: 0 }));
        checked.map_err(|rejection| self.refuse_over_quota(owner, &rejection))
    }

    /// Makes a client the owner of new objects or versions, if they fit into its quotas.
    pub(super) fn assign_owner(
        &self,
        objects: &mut [NewObject],
        owner: Option<&Principal>,
    ) -> Result<(), ApiError> {
        let Some(owner) = owner else { return Ok(()) };
        objects.iter_mut().for_each(|object| object.owner = Some(owner.clone()));
        let checked = self.state.read(|state| state.quotas().check_objects(objects));
        checked.map_err(|rejection| self.refuse_over_quota(owner, &rejection))
    }

    fn refuse_over_quota(&self, client: &Principal, rejection: &Rejection) -> ApiError {
        self.warn_about_client(Event::QuotaReached, client, rejection);
        rejection_failure(rejection)
    }

    /// Logs an event that a client can cause at will, at most once in a while.
    pub(super) fn warn_about_client(&self, event: Event, client: &Principal, text: &dyn Display) {
        if self.client_limiter.warnings.should_log((event, client.clone()), self.clock.now()) {
            warn!(code = event.code(), %client, "{text}");
        }
    }

    /// The defaults, and every client that has a certificate, objects, or quotas of its own.
    pub(super) async fn list_quotas(&self) -> Result<Answer, ApiError> {
        self.wait_read_index_with_retry().await?;
        Ok(Answer::Quotas(self.state.read(|state| {
            let all = state.quotas();
            let mut clients = all.clients();
            clients.extend(state.applications().all().map(|(name, _)| Principal::of_application(name)));
            let rows = clients.iter().map(|client| QuotaRow {
                client: Some((client.clone(), all.usage(client))),
                quotas: Resource::ALL.map(|resource| (resource, all.quota(client, resource))).into(),
            });
            let defaults = Resource::ALL.map(|resource| (resource, all.default_quota(resource)));
            std::iter::once(QuotaRow { client: None, quotas: defaults.into() }).chain(rows).collect()
        })))
    }
}
