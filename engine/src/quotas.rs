//! Enforces the quotas of clients. Connections and calls are counted by the member that the client is connected to.
//! Objects and bytes are counted in the replicated state, and checked here first, so that a refused request writes
//! nothing to the log.
//!
//! The quotas keep one client from making the calls of the others fail. A call over its rate is delayed until it fits,
//! and is refused only if that takes too long. The refusal is delayed too, or a client that retries at once would keep
//! the member busy. An event that a client can cause at will is logged only once in a while, for the same reason.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keyraft_core::domain::{Name, PartitionId, Principal, QuotaUsage, Resource, UNLIMITED};
use keyraft_core::events::Event;
use keyraft_policy::Caller;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, ClientRequest, FailureKind, QuotaRow, Request, SlotCall,
};
use keyraft_state::{Author, NewObject, Rejection};
use parking_lot::Mutex;
use tracing::warn;

use crate::context::{Context, rejection_failure};
use crate::quorum::Quorum;
use crate::telemetry::LogThrottle;

/// How long a call over its client's quota is delayed at most: half of an attempt.
const QUOTA_DELAY_MAX: Duration = Duration::from_secs(1);

/// The name under which a caller's quotas are kept. None for callers that have none.
fn client_of(caller: &Caller) -> Option<Principal> {
    matches!(caller, Caller::Application(_) | Caller::Kmip(_) | Caller::Local { .. })
        .then(|| caller.principal())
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
    fn call_quota(&self, client: &Principal) -> Option<u64> {
        Some(self.cx.state.read(|state| state.quotas().quota(client, Resource::Calls)))
            .filter(|quota| *quota != UNLIMITED)
    }

    /// The name of a partition and its calls per second, if they are limited. Strangers do not use them up.
    fn partition_call_quota(&self, client: &Principal, partition: PartitionId) -> Option<(Name, u64)> {
        self.cx.state.read(|state| {
            let row = state.partitions().get(partition)?;
            let quota = *row.quotas.get(&Resource::Calls)?;
            state.role_in(client, partition).map(|_| (row.name.clone(), quota))
        })
    }

    /// True if a call may have to wait.
    pub fn has_call_quota(&self, call: &SlotCall) -> bool {
        self.call_quota(&call.who).is_some()
            || self.partition_call_quota(&call.who, call.partition()).is_some()
    }

    /// Delays a request until it fits into the quotas of calls of its client and its partition, or refuses it if that
    /// takes too long.
    pub async fn limit_call_rate(&self, caller: &Caller, request: &mut Request) -> ApiResult<()> {
        let (Some(client), Request::Client(request)) = (client_of(caller), request) else { return Ok(()) };
        let of_partition = match request {
            ClientRequest::Slot(call) => self.partition_call_quota(&client, call.partition()),
            // A program that an operator runs on the virtual slot counts as an application. Commands do not.
            _ if matches!(caller, Caller::Local { is_operator: true, .. }) => return Ok(()),
            _ => None,
        };
        if let Some(quota) = self.call_quota(&client) {
            self.delay_call(&client, quota, &format!("client quota set {client}"), request).await?;
        }
        let Some((name, quota)) = of_partition else { return Ok(()) };
        self.delay_call(
            &Principal(format!("partition:{name}")),
            quota,
            &format!("partition set {name}"),
            request,
        )
        .await
    }

    /// `command` is the one that sets this quota.
    async fn delay_call(
        &self,
        client: &Principal,
        quota: u64,
        command: &str,
        request: &mut ClientRequest,
    ) -> ApiResult<()> {
        let delay_max = QUOTA_DELAY_MAX.min(request.time_left());
        let cost = if let ClientRequest::Slot(call) = request { call.request.cost() } else { 1 };
        let delay = self.rates.lock().schedule_call(client, quota, cost, self.cx.clock.now(), delay_max);
        if delay.is_some_and(|delay| delay.is_zero()) {
            return Ok(());
        }
        let text = format!(
            "{client} exceeds its quota of {quota} calls per second: raise it with 'keyraft {command} --calls N'"
        );
        self.warn_about_client(Event::QuotaReached, client, &text);
        // A refusal is delayed too, or a client that retries at once would keep this member busy.
        tokio::time::sleep(delay.unwrap_or(delay_max / 2)).await;
        let delay = delay.ok_or_else(|| ApiError::new(FailureKind::Busy, text))?;
        request.set_time_left(request.time_left().saturating_sub(delay));
        Ok(())
    }

    /// Refuses new objects over a quota before a token generates them.
    pub fn check_object_quota(&self, author: &Author, objects: u64) -> ApiResult<()> {
        let added = QuotaUsage { objects, bytes: 0 };
        let checked = self.cx.state.read(|state| {
            author.owner().map_or(Ok(()), |owner| state.quotas().check_growth(owner, added))?;
            state.check_partition_growth(author.partition, added)
        });
        checked.map_err(|rejection| self.refuse_over_quota(&author.who, &rejection))
    }

    /// Makes a client the owner of new objects or versions, if they fit into the quotas.
    pub fn assign_owner(&self, objects: &mut [NewObject], author: &Author) -> ApiResult<()> {
        objects.iter_mut().for_each(|object| object.owner = author.owner().cloned());
        self.check_room(objects, author)
    }

    /// Checks the quotas for objects that have their owners.
    pub fn check_room(&self, objects: &[NewObject], author: &Author) -> ApiResult<()> {
        let checked = self.cx.state.read(|state| state.check_quotas(author, objects));
        checked.map_err(|rejection| self.refuse_over_quota(&author.who, &rejection))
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

// Limits the calls per second of each client with the generic cell rate algorithm, a form of token bucket. Pure.

/// A client that was idle may make the calls of this time at once.
const QUOTA_BURST: Duration = Duration::from_secs(1);

/// For each client: when its calls so far would end if it had made them at exactly its rate.
#[derive(Default)]
struct CallRates(BTreeMap<Principal, Instant>);

impl CallRates {
    /// Counts a call, and returns how long it has to wait. A call that would wait longer than `delay_max` is not
    /// counted, and gets None. What it costs beyond one call delays the following ones.
    pub fn schedule_call(
        &mut self,
        client: &Principal,
        per_second: u64,
        cost: u32,
        now: Instant,
        delay_max: Duration,
    ) -> Option<Duration> {
        if !self.0.contains_key(client) {
            self.0.retain(|_, end| *end > now);
        }
        let end = self.0.entry(client.clone()).or_insert(now);
        let interval = Duration::from_secs(1).checked_div(u32::try_from(per_second).unwrap_or(u32::MAX))?;
        let next_end = now.max(*end) + interval;
        let delay = next_end.saturating_duration_since(now + QUOTA_BURST);
        if delay > delay_max {
            return None;
        }
        *end = next_end + interval * cost.saturating_sub(1);
        Some(delay)
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::clock::Clock;

    use super::*;

    #[test]
    fn calls_over_the_quota_are_delayed_and_then_refused() {
        let (mut rates, start) = (CallRates::default(), Clock.now());
        let mut call = |client: &str, at_ms| {
            let now = start + Duration::from_millis(at_ms);
            let delay = rates.schedule_call(&Principal(client.into()), 2, 1, now, Duration::from_secs(1));
            delay.map(|delay| delay.as_millis())
        };
        assert_eq!([0; 6].map(|at| call("a", at)), [Some(0), Some(0), Some(500), Some(1000), None, None]);
        assert_eq!(call("b", 0), Some(0));
        assert_eq!(call("a", 500), Some(1000), "refused calls are not counted");
        assert_eq!([60_000; 3].map(|at| call("a", at)), [Some(0), Some(0), Some(500)], "one burst is saved");
        assert_eq!(call("c", 120_000), Some(0));
        assert_eq!(rates.0.len(), 1, "idle clients are dropped");
    }

    #[test]
    fn slow_call_runs_at_once_and_delays_the_following_ones() {
        let (mut rates, start) = (CallRates::default(), Clock.now());
        let mut call = |cost, at| {
            rates.schedule_call(
                &Principal("a".into()),
                5,
                cost,
                start + Duration::from_secs(at),
                Duration::ZERO,
            )
        };
        assert_eq!(
            [call(200, 0), call(1, 38), call(1, 40)].map(|delay| delay.is_some()),
            [true, false, true]
        );
    }
}
