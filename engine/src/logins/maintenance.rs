//! What the primary does with PINs by itself.

use super::Logins;
use super::pins::refused;
use crate::telemetry::LogThrottle;
use crate::timer::next_tick;
use crate::virtual_slot::pin::PinVerifier;
use keyraft_core::domain::{Generation, LogIndex, Principal};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{Answer, ApiResult, FailureKind};
use keyraft_state::{PinChange, PinHash, PinId, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use tracing::warn;

impl Logins {
    /// While this member is the primary, moves the hashes of the PINs to the current generation.
    pub async fn reencrypt_pins_loop(self: Arc<Self>) {
        let warnings = LogThrottle::default();
        // No hash is stored under an older generation, so a finished one needs no further search.
        let mut finished = None;
        loop {
            next_tick(limits::MEMBER_HEARTBEAT).await;
            // A member without the new envelope key could not check any login.
            let target = self
                .cx
                .state
                .read(|state| state.writable_generation().filter(|_| state.is_generation_distributed()));
            let Some(target) = target.filter(|_| target != finished && self.cx.leads()) else { continue };
            let outdated = self.cx.state.read(|state| outdated_hashes(state, target));
            finished = outdated.is_empty().then_some(target);
            for (id @ (partition, role), version, hash) in outdated {
                let Err(error) = self.reencrypt_pin(id, version, &hash, target).await else { continue };
                // Other errors come from elections and concurrent changes, and end by themselves.
                if error.kind == FailureKind::Internal && warnings.should_log(role, self.cx.clock.now()) {
                    let partition = self.cx.state.read(|state| state.partitions().shown(partition));
                    warn!(code = Event::PinNotReencrypted.code(), %role, partition, %error, "a PIN delays the rotation");
                }
                if !self.cx.leads() || self.cx.state.read(State::writable_generation) != Some(target) {
                    break;
                }
            }
        }
    }

    async fn reencrypt_pin(
        &self,
        id: PinId,
        version: u32,
        hash: &PinHash,
        target: Generation,
    ) -> ApiResult<Answer> {
        let verifier = PinVerifier::open(&self.keys, id, hash).map_err(refused)?;
        let hash = self.seal_pin(id, &verifier, target)?;
        self.put_pin(&Principal::operator(), id, PinChange::Reencrypt(version, hash)).await
    }

    /// Counts down the time of old PINs with the monotonic clock, so that no wrong date ends one early or keeps it.
    /// Every member measures, so that a new primary does not begin again.
    pub async fn expire_old_pins_loop(self: Arc<Self>) {
        let mut first_seen = BTreeMap::<LogIndex, Instant>::new();
        loop {
            next_tick(limits::MEMBER_HEARTBEAT).await;
            let kept: Vec<_> = self
                .cx
                .state
                .read(|state| state.old_pins().map(|(id, old)| (id, old.since, old.seconds_left)).collect());
            let (now, earlier) = (self.cx.clock.now(), std::mem::take(&mut first_seen));
            for (id, since, seconds_left) in kept {
                let seen = earlier.get(&since).copied().unwrap_or(now);
                first_seen.insert(since, seen);
                let passed = self.cx.clock.now().saturating_duration_since(seen).as_secs();
                if passed >= seconds_left.min(limits::OLD_PIN_COUNTDOWN_SECONDS) && self.cx.leads() {
                    // After an error, the next round or the next primary tries again.
                    let _ =
                        self.put_pin(&Principal::operator(), id, PinChange::CountDown(since, passed)).await;
                }
            }
        }
    }
}

/// The hashes under other generations, with the versions of their PINs.
fn outdated_hashes(state: &State, target: Generation) -> Vec<(PinId, u32, PinHash)> {
    let hashes = state.all_pins().filter_map(|(id, pin)| Some((id, pin.version, pin.hash.as_ref()?)));
    hashes
        .filter(|(.., hash)| hash.generation != target)
        .map(|(id, version, hash)| (id, version, hash.clone()))
        .collect()
}
