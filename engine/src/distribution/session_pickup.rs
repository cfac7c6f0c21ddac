//! Sends the entries of this member's source table to the others, one batch with each heartbeat. They never
//! enter the log: a lost entry only means that a source gets another member.

use super::{Distributor, PickupCursor, batch_bytes_max};
use crate::context::{calls, internal, ticks};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use keyraft_core::domain::MemberId;
use keyraft_core::{codec, limits};
use keyraft_protocol::{ApiError, ApiResult, FailureKind, MemberAnswer, SourceBatch};
use std::collections::BTreeMap;
use std::sync::Arc;
use tracing::debug;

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
