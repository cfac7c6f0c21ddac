//! Sends an application's use of a key where the service mode wants it: in mode `distributed` to a member that
//! the failover of `keyraft_client` selects, and in mode `active-passive` to the member that serves.

use super::relay::PeerIo;
use super::{Distributor, Source};
use crate::context::{internal, link_failure};
use crate::router::Losses;
use crate::transport::LinkError;
use futures::FutureExt;
use keyraft_client::CallError;
use keyraft_client::balance::Ranking;
use keyraft_client::failover::{AttemptEnd, ClientOptions, GroupClient};
use keyraft_client::health::{CallClass, HealthState};
use keyraft_core::domain::{Distribution, MemberId, ServiceMode, ServingRole};
use keyraft_core::limits;
use keyraft_policy::Caller;
use keyraft_protocol::{Answer, ApiResult, FailureKind, RetryAdvice, SlotCall};
use keyraft_state::{State, SyncState};
use std::sync::Arc;

/// The members that get calls, with their health and load.
pub(super) struct Pool {
    algorithm: Distribution,
    weights: Vec<(MemberId, u32)>,
    client: GroupClient<PeerIo>,
}

impl Distributor {
    /// Executes a call that changes nothing. `by` is set to the member that executed it.
    pub async fn execute_by_service_mode(&self, call: SlotCall, by: &mut MemberId) -> ApiResult<Answer> {
        let caller = Caller::of_call(&call);
        // Trying the members beyond a cut takes seconds. An application on another machine reaches them sooner by its
        // list, its load balancer or its virtual address.
        let is_remote_use = call.is_use_by_application() && caller.application().is_some();
        if is_remote_use
            && let Err(failure) = self.serving.check_lease()
            && !self.cx.has_primary_contact()
        {
            return Err(failure);
        }
        let is_passive =
            || self.serving.check_may_use_keys().is_err_and(|failure| failure.kind == FailureKind::Standby);
        // A sender that knows other members is refused once, so that it avoids the detour from then on.
        let tries_others = call.ranked && call.tries == 1;
        let is_kmip = matches!(caller, Caller::Kmip(_));
        match self.cx.state.read(|state| state.options().service_mode) {
            mode if call.is_distributed_in(mode) => self.distribute(call, is_kmip, by).boxed().await,
            // A KMIP client cannot select members, so this one does it in its place.
            ServiceMode::Balanced if is_kmip && call.is_distributed_in(ServiceMode::Distributed) => {
                self.distribute(call, is_kmip, by).boxed().await
            }
            ServiceMode::ActivePassive if call.is_use_by_application() && !tries_others && is_passive() => {
                self.relay_to_serving_member(&call, by).boxed().await
            }
            _ => self.objects.execute_or_forward(call, by).await,
        }
    }

    async fn distribute(&self, call: SlotCall, is_kmip: bool, by: &mut MemberId) -> ApiResult<Answer> {
        let pool = self.cx.state.read(|state| self.pool(state));
        let first = match pool.algorithm {
            // All processes of a KMIP client would be one source.
            Distribution::Source if !is_kmip => self.member_of_source(&pool, &call),
            Distribution::Source | Distribution::FewestConnections | Distribution::RoundRobin => None,
        };
        // In a task of its own, because a call that is dropped would count as in progress for ever.
        let relayed = tokio::spawn(async move {
            // The calls of different applications are not comparable: a slow answer must not eject a member.
            let (last, result) = pool.client.relay(call, CallClass::Heavy, first).await;
            (last.map(|index| pool.weights[index].0), result)
        });
        let (last, result) = relayed
            .await
            .map_err(|error| internal(format!("{} could not distribute the call: {error}", self.cx.me)))?;
        *by = last.unwrap_or(self.cx.me);
        Ok(result?)
    }

    /// The index of the member that the source table names. None while that member is suspected: the call goes to
    /// another one, but the source keeps its entry until the member has failed.
    fn member_of_source(&self, pool: &Pool, call: &SlotCall) -> Option<usize> {
        let health = pool.client.health_states();
        let if_available = |((member, weight), health): (&(MemberId, u32), &HealthState)| {
            (
                *member,
                if matches!(health, HealthState::Healthy(_) | HealthState::Suspect) { *weight } else { 0 },
            )
        };
        let weights: Vec<_> = pool.weights.iter().zip(&health).map(if_available).collect();
        let source = Source::new(&call.who, call.process);
        let assigned = self.sources.lock().assign(source, &weights, self.cx.clock.now())?;
        let index = weights.iter().position(|(member, _)| *member == assigned)?;
        (health[index] != HealthState::Suspect).then_some(index)
    }

    async fn relay_to_serving_member(&self, call: &SlotCall, by: &mut MemberId) -> ApiResult<Answer> {
        let until = self.cx.clock.now() + call.time_left();
        let send = |member, _| async move {
            let attempt = self.relay_to(member, call, until, &mut || true).await;
            match attempt.end {
                _ if attempt.member_lost => Err(link_failure(&self.cx.named(member), &LinkError::Lost)),
                AttemptEnd::Done(Ok(answer)) => Ok(Some(answer)),
                AttemptEnd::Done(Err(CallError::Failed(failure))) => Err(failure),
                _ => Ok(None),
            }
        };
        let accept = |member, result: ApiResult<Option<Answer>>| {
            *by = member;
            result.transpose().filter(|result| {
                !result.as_ref().is_err_and(|failure| failure.retry_advice() == RetryAdvice::RetryElsewhere)
            })
        };
        if let Some(result) =
            Losses::of_call(call).try_in_turn(self.serving.probably_serving(), send, accept).await?
        {
            return result;
        }
        // This member may have taken over in the meantime.
        self.objects.execute_or_delegate(&self.router.next_attempt(call, call.members_lost, until), by).await
    }

    /// The pool for this state. It is replaced when the in-sync set, a weight or the algorithm changes.
    fn pool(&self, state: &State) -> Arc<Pool> {
        let algorithm = state.options().distribution;
        let in_sync = state.members().filter(|(_, row)| row.sync_state == SyncState::InSync);
        let weights: Vec<_> = in_sync
            .map(|(member, row)| match row.serving_role {
                ServingRole::Active => (member, state.access().weight(member)),
                ServingRole::Standby => (member, 0),
            })
            .collect();
        let mut current = self.pool.lock();
        if let Some(pool) =
            current.as_ref().filter(|pool| pool.algorithm == algorithm && pool.weights == weights)
        {
            return pool.clone();
        }
        let options = ClientOptions {
            ranking: match algorithm {
                Distribution::RoundRobin => Ranking::RoundRobin,
                // By source, this orders the members that follow if the source's own fails.
                Distribution::Source | Distribution::FewestConnections => Ranking::FewestCalls,
            },
            weights: weights.iter().map(|(_, weight)| *weight).collect(),
            ..ClientOptions::new(weights.len(), limits::CALLER_WAITS_MAX)
        };
        let io = PeerIo::new(self.this.clone(), weights.iter().map(|(member, _)| *member).collect());
        current.insert(Arc::new(Pool { algorithm, weights, client: GroupClient::new(io, options) })).clone()
    }
}
