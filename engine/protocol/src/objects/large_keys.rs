//! Recognizes the requests that may take minutes.

use crate::{BatchPart, ClientRequest, CreateMethod, SlotRequest};
use cryptoki_sys::CKM_SLH_DSA_KEY_PAIR_GEN;
use keyraft_core::domain::{
    AttributeType, AttributeValue, Attributes, KeyAlgorithm, Mechanism, is_slow_signature,
};
use keyraft_core::limits;
use std::time::Duration;

impl SlotRequest {
    /// The calls as which it counts against a quota: about one for each tenth of a second that a token works on it.
    pub fn cost(&self) -> u32 {
        let generation =
            |mechanism: &Mechanism, public: &Attributes| match public.get(&AttributeType::MODULUS_BITS) {
                Some(AttributeValue::Number(0..=2048)) => 2,
                Some(AttributeValue::Number(2049..=4096)) => 20,
                Some(_) => 200,
                None if mechanism.number == CKM_SLH_DSA_KEY_PAIR_GEN => 2,
                None => 1,
            };
        let of_part = |part: &BatchPart| match part {
            BatchPart::GeneratePair { mechanism, public, .. } => generation(mechanism, public) - 1,
            _ => 0,
        };
        match self {
            Self::Use { kind, mechanism, .. } if is_slow_signature(kind, mechanism) => 10,
            Self::Create { by, .. } => match &**by {
                CreateMethod::GeneratePair { mechanism, public, .. } => generation(mechanism, public),
                CreateMethod::Batch(batch) => batch.parts.iter().map(of_part).fold(1, u32::saturating_add),
                _ => 1,
            },
            _ => 1,
        }
    }

    /// True if it generates a key for which [`KeyAlgorithm::is_large_rsa`] holds.
    pub fn generates_large_key(&self) -> bool {
        let Self::Create { by, .. } = self else { return false };
        match &**by {
            CreateMethod::GeneratePair { public, .. } => is_large(public),
            CreateMethod::Batch(batch) => batch
                .parts
                .iter()
                .any(|part| matches!(part, BatchPart::GeneratePair { public, .. } if is_large(public))),
            _ => false,
        }
    }
}

impl ClientRequest {
    /// The time for this request, if others have `usual`.
    pub fn timeout(&self, usual: Duration) -> Duration {
        if self.generates_large_key() { usual.max(limits::CALLER_WAITS_MAX) } else { usual }
    }

    fn generates_large_key(&self) -> bool {
        match self {
            Self::Slot(call) => call.request.generates_large_key(),
            Self::Operator(call) => call.request.generates_large_key(),
            _ => false,
        }
    }
}

fn is_large(public: &Attributes) -> bool {
    let Some(AttributeValue::Number(bits)) = public.get(&AttributeType::MODULUS_BITS) else { return false };
    KeyAlgorithm::of_rsa(*bits).is_some_and(KeyAlgorithm::is_large_rsa)
}
