//! A MAC or AES-GCM that is streamed to one member, because it has more data than fits in one call.

use crate::group_client::BlockingGroupClient;
use crate::rv::{Result, Rv};
use crate::slot::Slot;
use crate::slot::object::Object;
use keyraft_client::domain::{Mechanism, UseKind};
use keyraft_client::health::CallClass;
use keyraft_client::limits::STREAM_PART_BYTES;
use keyraft_client::protocol::{SlotCall, SlotName, SlotRequest, StreamStep};
use keyraft_client::run_blocking;
use keyraft_client::session::CallResult;
use keyraft_client::stream::{SendStep, Stream};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// How long the module tries to tell a member that a stream has ended.
const STREAM_CLOSE_WAIT: Duration = Duration::from_millis(500);

/// Dropping it frees the stream at its member.
pub(crate) struct MemberStream {
    stream: Stream,
    group: Arc<BlockingGroupClient>,
    slot: SlotName,
    key: Object,
    kind: UseKind,
    mechanism: Mechanism,
    /// Short parts wait until they are worth a call.
    unsent: Zeroizing<Vec<u8>>,
    /// Ciphertext for which the application's buffers had no room.
    ready: VecDeque<u8>,
    /// The length of the data whose ciphertext the application does not have yet.
    pub outstanding: usize,
}

struct StepSender<'a>(&'a Slot, &'a Object, &'a Mechanism);

impl SendStep for StepSender<'_> {
    async fn send_step(&self, kind: UseKind, step: StreamStep) -> CallResult {
        self.send_step_with(kind, || step.clone()).await
    }

    async fn send_step_with(&self, kind: UseKind, step: impl Fn() -> StreamStep) -> CallResult {
        let Self(slot, key, mechanism) = *self;
        slot.with_key_refs(&[key], |keys| {
            run_blocking(slot.client.call(slot, CallClass::Heavy, || SlotRequest::Stream {
                key: keys[0].clone(),
                kind: kind.clone(),
                mechanism: mechanism.clone(),
                step: step(),
            }))
        })
    }
}

fn wait_for<T>(steps: impl Future<Output = CallResult<T>>) -> Result<T> {
    run_blocking(steps).map_err(|error| Rv::from(error).as_key_handle_error())
}

impl MemberStream {
    pub fn new(slot: &Slot, key: &Object, kind: UseKind, mechanism: &Mechanism) -> Self {
        Self {
            stream: Stream::new(kind.clone(), mechanism, slot.group.replay_bytes_max()),
            group: slot.group.clone(),
            slot: slot.name,
            key: key.clone(),
            kind,
            mechanism: mechanism.clone(),
            unsent: Zeroizing::default(),
            ready: VecDeque::new(),
            outstanding: 0,
        }
    }

    /// Continues a multi-part operation whose parts were collected so far.
    pub fn after(mut self, collected: &[u8]) -> Self {
        self.unsent.reserve(collected.len().max(STREAM_PART_BYTES));
        self.unsent.extend_from_slice(collected);
        self.outstanding = collected.len();
        self
    }

    /// A single-part operation.
    pub fn run(mut self, slot: &Slot, data: &[u8]) -> Result<Zeroizing<Vec<u8>>> {
        wait_for(self.stream.run(&StepSender(slot, &self.key, &self.mechanism), self.kind.clone(), data))
    }

    /// The most ciphertext that is available if this many bytes are added.
    pub fn update_length(&self, more: usize) -> usize {
        if self.unsent.len() + more < STREAM_PART_BYTES { self.ready.len() } else { self.outstanding + more }
    }

    /// Adds data. Returns as much ciphertext as there is `room` for.
    pub fn update(&mut self, slot: &Slot, part: &[u8], room: usize) -> Result<Zeroizing<Vec<u8>>> {
        match part.split_at_checked(STREAM_PART_BYTES.saturating_sub(self.unsent.len())) {
            None => self.unsent.extend_from_slice(part),
            Some((first, rest)) => {
                self.unsent.extend_from_slice(first);
                self.send(slot, rest)?;
            }
        }
        let output: Vec<u8> = self.ready.drain(..room.min(self.ready.len())).collect();
        self.outstanding = (self.outstanding + part.len()).saturating_sub(output.len());
        Ok(output.into())
    }

    /// The rest of the result. `kind` has the MAC of a verification.
    pub fn finish(&mut self, slot: &Slot, kind: UseKind) -> Result<Zeroizing<Vec<u8>>> {
        self.send(slot, &[])?;
        let mut output = Vec::from(std::mem::take(&mut self.ready));
        wait_for(self.stream.finish(&StepSender(slot, &self.key, &self.mechanism), kind, &mut output))?;
        Ok(output.into())
    }

    fn send(&mut self, slot: &Slot, more: &[u8]) -> Result<()> {
        let (sender, mut output) = (StepSender(slot, &self.key, &self.mechanism), Vec::new());
        for data in [self.unsent.as_slice(), more] {
            wait_for(self.stream.update(&sender, data, &mut output))?;
        }
        self.unsent.clear();
        self.ready.extend(output);
        Ok(())
    }
}

impl Drop for MemberStream {
    fn drop(&mut self) {
        let Some(id) = self.stream.id() else { return };
        let (key, kind, mechanism) = (self.key.key_ref(false), self.kind.clone(), self.mechanism.clone());
        let call = SlotCall::new(SlotRequest::Stream { key, kind, mechanism, step: StreamStep::Close(id) });
        // If this fails, the stream expires.
        let _ =
            self.group.call_within(STREAM_CLOSE_WAIT, SlotCall { slot: self.slot, ..call }, CallClass::Quick);
    }
}
