//! Enforces the quotas of clients. Connections and calls are counted by the member that the client is connected
//! to. Objects and bytes are counted in the replicated state, and checked here first, so that a refused request
//! writes nothing to the log.

mod call_rates; // the calls per second of each client (pure)

use crate::context::{Context, rejection_failure};
use crate::quorum::Quorum;
use crate::telemetry::LogThrottle;
use crate::transport::{Caller, is_operator};
use call_rates::CallRates;
use keyraft_core::domain::{Principal, QuotaUsage, Resource, UNLIMITED};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiError, ApiResult, ClientRequest, FailureKind, QuotaRow, Request};
use keyraft_state::{NewObject, Rejection};
use parking_lot::Mutex;
use std::fmt::Display;
use std::sync::Arc;
use tracing::warn;

/// The name under which a caller's quotas are kept. None for callers that have none.
fn client_of(caller: &Caller) -> Option<Principal> {
    match caller {
        Caller::Application(name) => Some(Principal::of_application(name)),
        Caller::Local { uid, .. } => Some(Principal::of_user(*uid)),
        _ => None,
    }
}

/// What a member remembers to limit its clients.
#[derive(derive_new::new)]
pub(crate) struct Quotas {
    cx: Arc<Context>,
    quorum: Arc<Quorum>,
    #[new(default)]
    rates: Mutex<CallRates>,
    #[new(default)]
    warnings: LogThrottle<(Event, Principal)>,
}

impl Quotas {
    /// The number of connections that a caller may have as an application.
    pub fn connection_quota(&self, caller: &Caller) -> Option<usize> {
        let client = client_of(caller)?;
        self.cx.state.read(|state| state.quotas().quota(&client, Resource::Connections)).try_into().ok()
    }

    /// A client's calls per second, if they are limited.
    pub fn call_quota(&self, client: &Principal) -> Option<u64> {
        Some(self.cx.state.read(|state| state.quotas().quota(client, Resource::Calls)))
            .filter(|quota| *quota != UNLIMITED)
    }

    /// Delays a request until it fits into its client's quota of calls, or refuses it if that takes too long.
    pub async fn limit_call_rate(&self, caller: &Caller, request: &mut Request) -> ApiResult<()> {
        let (Some(client), Request::Client(request)) = (client_of(caller), request) else { return Ok(()) };
        let Some(quota) = self.call_quota(&client) else { return Ok(()) };
        // A program that an operator runs on the virtual slot counts as an application. Commands do not.
        if matches!(caller, Caller::Local { uid, .. } if is_operator(*uid))
            && !matches!(request, ClientRequest::Slot(_))
        {
            return Ok(());
        }
        let delay_max = limits::QUOTA_DELAY_MAX.min(request.time_left());
        let delay = self.rates.lock().schedule_call(&client, quota, self.cx.clock.now(), delay_max);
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
    pub fn check_object_quota(&self, owner: Option<&Principal>, objects: u64) -> ApiResult<()> {
        let Some(owner) = owner else { return Ok(()) };
        let checked =
            self.cx.state.read(|state| state.quotas().check_growth(owner, QuotaUsage { objects, bytes: 0 }));
        checked.map_err(|rejection| self.refuse_over_quota(owner, &rejection))
    }

    /// Makes a client the owner of new objects or versions, if they fit into its quotas.
    pub fn assign_owner(&self, objects: &mut [NewObject], owner: Option<&Principal>) -> ApiResult<()> {
        let Some(owner) = owner else { return Ok(()) };
        objects.iter_mut().for_each(|object| object.owner = Some(owner.clone()));
        let checked = self.cx.state.read(|state| state.quotas().check_objects(objects));
        checked.map_err(|rejection| self.refuse_over_quota(owner, &rejection))
    }

    fn refuse_over_quota(&self, client: &Principal, rejection: &Rejection) -> ApiError {
        self.warn_about_client(Event::QuotaReached, client, rejection);
        rejection_failure(rejection)
    }

    /// Logs an event that a client can cause at will, at most once in a while.
    pub fn warn_about_client(&self, event: Event, client: &Principal, text: &dyn Display) {
        if self.warnings.should_log((event, client.clone()), self.cx.clock.now()) {
            warn!(code = event.code(), %client, "{text}");
        }
    }

    /// The defaults, and every client that has a certificate, objects, or quotas of its own.
    pub async fn list_quotas(&self) -> ApiResult<Answer> {
        self.quorum.wait_read_index_with_retry().await?;
        Ok(Answer::Quotas(self.cx.state.read(|state| {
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
