//! Which member executes the use of a key, if the group's service mode decides that and not the application.
//!
//! By default, each process selects members by itself, and nothing here runs. In the mode `active-passive`, a member
//! relays a use to the member that serves. In the mode `distributed`, it selects a member by one round of the failover
//! that applications use, with the connections between members in place of sockets. So health checks and load balancing
//! exist once. A KMIP client cannot select members, so its member does that in its place. A relayed call is not
//! distributed again.
//!
//! If the selected member fails, the relaying member reports that to the application, and does not try the next one.
//! The application must count the failed members itself: if the call also crashed the relaying member, that member's
//! count would be lost.
//!
//! With distribution by source, a table keeps each source at its member. The members copy their entries to each other
//! with their heartbeats, and not through the log. A use must not need a quorum, and a lost entry only means that a
//! source gets another member.
//!
//! A source is one process of a client, and not an IP address, because the applications behind a load balancer would
//! all have the same one. A member remembers up to 100,000 sources, each for 10 minutes after its last call. Beyond
//! that, the client with the most sources loses its least recently used one. Entries are copied only with the option
//! `session_pickup`, at no more than 1 MB/s, so a source that is older than 30 s keeps its member.
//!
//! In the mode `active-passive`, a former primary serves until it hears its successor. A member that hears no
//! primary, while an earlier one in election order still does, begins to serve after 2.7 s.

mod relay; // one attempt of a relayed call
mod source_table; // the member of each source, and its copies at other members
#[cfg(test)]
mod tests;

pub use source_table::{PickupCursor, Source, SourceTable, batch_bytes_max};

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use keyraft_client::CallError;
use keyraft_client::balance::Ranking;
use keyraft_client::failover::{AttemptEnd, ClientOptions, GroupClient};
use keyraft_client::health::{CallClass, HealthState};
use keyraft_core::domain::{Distribution, MemberId, ServiceMode, ServingRole};
use keyraft_core::{codec, limits};
use keyraft_policy::Caller;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, FailureKind, MemberAnswer, RetryAdvice, SlotCall, SourceBatch,
};
use keyraft_state::{State, SyncState};
use parking_lot::Mutex;
use tracing::debug;

use crate::context::{Context, calls, internal, link_failure, ticks};
use crate::diagnostics::operation_log::OperationLog;
use crate::objects::Objects;
use crate::quorum::Quorum;
use crate::router::{Losses, Router};
use crate::serving::Serving;
use crate::transport::LinkError;
use relay::PeerIo;

/// What a member needs to distribute calls.
#[derive(derive_new::new)]
pub(crate) struct Distributor {
    cx: Arc<Context>,
    quorum: Arc<Quorum>,
    serving: Arc<Serving>,
    router: Arc<Router>,
    operation_log: Arc<OperationLog>,
    objects: Arc<Objects>,
    this: Weak<Self>,
    #[new(default)]
    pool: Mutex<Option<Arc<Pool>>>,
    #[new(default)]
    sources: Mutex<SourceTable>,
    /// Held by the use of a KMIP client that this member takes itself.
    #[new(default)]
    own_turn: Arc<tokio::sync::Mutex<()>>,
}

// Sends an application's use of a key where the service mode wants it: in mode `distributed` to a member that
// the failover of `keyraft_client` selects, and in mode `active-passive` to the member that serves.

/// The members that get calls, with their health and load.
struct Pool {
    algorithm: Distribution,
    weights: Vec<(MemberId, u32)>,
    client: GroupClient<PeerIo>,
}

impl Pool {
    fn index_if_healthy(&self, member: MemberId) -> Option<usize> {
        let index = self.weights.iter().position(|(other, weight)| *other == member && *weight > 0)?;
        matches!(self.client.health_states()[index], HealthState::Healthy(_)).then_some(index)
    }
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
        let mut own_turn = None;
        let first = match pool.algorithm {
            Distribution::Source if !is_kmip => self.member_of_source(&pool, &call),
            // All processes of a KMIP client would be one source. The way to another member takes longer than most uses, so
            // it pays only while this member has one in progress.
            Distribution::Source => {
                own_turn = self.own_turn.clone().try_lock_owned().ok();
                own_turn.as_ref().and_then(|_| pool.index_if_healthy(self.cx.me))
            }
            Distribution::FewestConnections | Distribution::RoundRobin => None,
        };
        // In a task of its own, because a call that is dropped would count as in progress for ever.
        let relayed = tokio::spawn(async move {
            // The calls of different applications are not comparable: a slow answer must not eject a member.
            let (last, result) = pool.client.relay(call, CallClass::Heavy, first).await;
            drop(own_turn);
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

// Sends the entries of this member's source table to the others, one batch with each heartbeat. They never
// enter the log: a lost entry only means that a source gets another member.

impl Distributor {
    fn pickup_receivers(&self) -> Vec<MemberId> {
        let has_entries = self.sources.lock().has_own_entries();
        self.cx.state.read(|state| {
            if !has_entries || !state.options().session_pickup {
                return Vec::new();
            }
            state.members().map(|(member, _)| member).filter(|member| *member != self.cx.me).collect()
        })
    }

    /// An empty batch is sent too, because the answer shows whether the member has restarted.
    async fn send_sources(&self, to: MemberId, cursor: &mut PickupCursor, bytes_max: usize) -> ApiResult<()> {
        let batch = self.sources.lock().batch(*cursor, bytes_max, self.cx.clock.now());
        let (batch, next) = batch.map_err(internal)?;
        cursor.confirm(next, self.cx.call_member(to, calls::sources(batch), limits::ATTEMPT).await?);
        Ok(())
    }

    /// Stores the entries that another member has sent.
    pub fn store_sources(&self, batch: &SourceBatch) -> ApiResult<MemberAnswer> {
        // Calls wait while the table is locked.
        let bytes: Result<usize, _> = batch.iter().map(codec::encoded_len).sum();
        if !bytes.is_ok_and(|bytes| bytes <= limits::PICKUP_BATCH_MAX_BYTES) {
            let text = format!("a batch of sources has more than {} bytes", limits::PICKUP_BATCH_MAX_BYTES);
            return Err(ApiError::new(FailureKind::BadRequest, text));
        }
        self.sources.lock().merge(batch, self.cx.clock.now());
        Ok(MemberAnswer::SourcesStored { started: self.operation_log.started() })
    }

    /// Removes sources and callers that have ended, and sends batches while `session_pickup` is on.
    pub async fn maintain_process_tables(self: Arc<Self>) {
        let mut tick = ticks(limits::MEMBER_HEARTBEAT);
        // A cursor is None while a batch is on its way, so that a silent member has one request at a time.
        let mut cursors: BTreeMap<MemberId, Option<PickupCursor>> = BTreeMap::new();
        let mut sending = FuturesUnordered::new();
        let distributor = &*self;
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                Some((member, cursor)) = sending.next() => {
                    cursors.insert(member, Some(cursor));
                    continue;
                }
            }
            self.sources.lock().expire(self.cx.clock.now());
            self.operation_log.expire_callers();
            let receivers = self.pickup_receivers();
            cursors.retain(|member, cursor| cursor.is_none() || receivers.contains(member));
            let bytes_max = batch_bytes_max(receivers.len());
            for member in receivers {
                let Some(mut cursor) = cursors.entry(member).or_insert(Some(PickupCursor::default())).take()
                else {
                    continue;
                };
                sending.push(async move {
                    if let Err(failure) = distributor.send_sources(member, &mut cursor, bytes_max).await {
                        debug!(%member, %failure, "entries of the source table are sent again with the next heartbeat");
                    }
                    (member, cursor)
                });
            }
        }
    }
}
