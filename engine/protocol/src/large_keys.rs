//! Recognizes the requests that may take minutes.

use super::{BatchPart, ClientRequest, CreateMethod, SlotRequest};
use keyraft_core::domain::{AttributeType, AttributeValue, Attributes, KeyAlgorithm};
use keyraft_core::limits;
use std::time::Duration;

impl SlotRequest {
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
