//! Accepts connections and counts them, so that no kind of caller can take those of the others. Also tells
//! when a connection is no longer worth its place.

use super::Server;
use crate::timer::ticks;
use crate::transport::Caller;
use crate::transport::connection_limits::{CallerLimits, ConnectionLimits, ConnectionSlot, Origin};
use crate::transport::listener::{Listener, accept_until};
use crate::transport::monitored_stream::ActivityMonitor;
use futures::future::BoxFuture;
use keyraft_core::limits;
use keyraft_protocol::{ApiError, ApiResult, Channel, FailureKind};
use std::sync::Arc;
use tokio::time::sleep;

pub(super) async fn accept_all<L: Listener>(
    server: Arc<Server>,
    listener: L,
    serve: impl Fn(Arc<Server>, L::Stream, Origin, ConnectionSlot) -> BoxFuture<'static, ()> + Sync,
) {
    let CallerLimits { unidentified, descriptors, .. } = &server.caller_limits;
    let serve_counted = |stream, origin: Origin| {
        let slot = server.count_unauthenticated(unidentified, &origin);
        serve(server.clone(), stream, origin, slot)
    };
    let shutdown = server.shutdown.child_token();
    let mut connections = accept_until(&listener, descriptors, shutdown.cancelled(), serve_counted).await;
    // Each connection also reacts to the shutdown. It ends within CLOSE_GRACE plus the timeout of one write.
    while connections.join_next().await.is_some() {}
}

impl Server {
    /// Counts a connection of an unauthenticated caller. If the limit is reached, the oldest one is closed.
    fn count_unauthenticated(&self, limits: &ConnectionLimits, origin: &Origin) -> ConnectionSlot {
        let (slot, evicted) = limits.take_from_oldest(origin.clone());
        if let Some(busiest) = evicted {
            self.refusals.log_too_many_callers(&busiest);
        }
        slot
    }

    /// The result of a handshake. None if the connection has given way to a newer one, or the listener stops.
    pub(super) async fn finish_handshake<T>(
        &self,
        unidentified: &ConnectionSlot,
        handshake: impl Future<Output = T>,
    ) -> Option<T> {
        let stopping = self.shutdown.child_token();
        tokio::select! {
            result = handshake => Some(result),
            () = unidentified.evicted() => None,
            () = stopping.cancelled() => None,
        }
    }

    /// Counts the connection among those of the caller's kind.
    pub(super) fn count(
        &self,
        caller: &Caller,
        origin: &Origin,
        channel: Channel,
    ) -> ApiResult<ConnectionSlot> {
        let quota = self.handler.connection_quota(caller);
        let CallerLimits { unauthenticated, members, applications, operators, .. } = &self.caller_limits;
        let slot = match caller {
            Caller::Unproven | Caller::Recovering(_) => {
                Ok(self.count_unauthenticated(unauthenticated, origin))
            }
            Caller::Member(member) => members.take(Origin::Member(*member)),
            Caller::Application(name) | Caller::Kmip(name) => {
                applications.take_within(Origin::Application(name.clone()), quota)
            }
            Caller::Operator(name, _) => Ok(operators.take_from_oldest(Origin::Operator(name.clone())).0),
            // A program that an operator runs on the virtual slot counts as an application.
            Caller::Local { uid, is_operator: true, .. } if channel != Channel::Slot => {
                Ok(operators.take_from_oldest(Origin::User(*uid)).0)
            }
            Caller::Local { uid, .. } => applications.take_within(Origin::User(*uid), quota),
            Caller::Program(_) | Caller::AnyOperator | Caller::SlotUser => {
                Err("this caller has no connection".into())
            }
        };
        slot.map_err(|why| ApiError::new(FailureKind::Busy, why))
    }

    /// Returns when the peer is silent for too long, or has exceeded the lifetime of its connection.
    pub(super) async fn wait_until_stale(
        &self,
        caller: &Caller,
        activity: Option<ActivityMonitor>,
    ) -> &'static str {
        // An application may be idle. If its machine fails, the kernel's keepalive probes detect that.
        let sends_pings = !matches!(caller, Caller::Application(_) | Caller::Operator(..));
        let Some(activity) = activity.filter(|_| sends_pings) else { return std::future::pending().await };
        let lifetime = async {
            match caller {
                Caller::Unproven if !self.handler.expects_joiners() => {
                    sleep(limits::UNAUTHENTICATED_LIFE_UNINVITED).await;
                }
                Caller::Unproven | Caller::Recovering(_) => sleep(limits::UNAUTHENTICATED_LIFE).await,
                _ => std::future::pending().await,
            }
        };
        let silence = async {
            let mut tick = ticks(limits::PING_EVERY);
            while activity.silence() <= limits::SILENCE_MAX {
                tick.tick().await;
            }
        };
        tokio::select! {
            () = lifetime => "it has not joined in time",
            () = silence => "it is silent",
        }
    }
}
