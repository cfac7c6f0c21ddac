//! The timeout of a call at one member, depending on the operation.

use super::Class;
use keyraft_core::domain::{UseKind, is_slow_signature};
use keyraft_core::limits;
use keyraft_protocol::{ClientRequest, CreateMethod, Persistence, SlotRequest};
use std::time::Duration;

/// The kind of a call, which determines how long one member may take before another one is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallClass {
    /// Symmetric work, verification, random bytes.
    Quick,
    /// An operation with a private key.
    Signing,
    /// An operation that takes long: with a large key, with SLH-DSA, or on much data.
    Heavy,
    /// Searches and reads. They stay at one member while it is healthy, unless they prefer the primary.
    Search,
    /// Changes. They may generate a key and wait for every member.
    Slow,
}

impl CallClass {
    /// The kind of a request, for callers that know nothing about the key.
    pub fn of(request: &ClientRequest) -> Self {
        match request {
            ClientRequest::Slot(call) => Self::of_slot(&call.request),
            ClientRequest::Operator(call) => Self::of_slot(&call.request),
            ClientRequest::Status => Self::Search,
            _ => Self::Slow,
        }
    }

    /// The same for a request to the virtual slot.
    pub fn of_slot(request: &SlotRequest) -> Self {
        match request {
            SlotRequest::Info
            | SlotRequest::Renew
            | SlotRequest::Partitions
            | SlotRequest::Find { .. }
            | SlotRequest::Read(_)
            | SlotRequest::ReadValue(_)
            | SlotRequest::ReadAhead { .. } => Self::Search,
            SlotRequest::Use { kind, mechanism, .. } if is_slow_signature(kind, mechanism) => Self::Heavy,
            // A call that waits for a change says nothing about its member's speed.
            SlotRequest::Values(call) if !call.is_write() && call.wait().is_zero() => Self::Search,
            SlotRequest::Stream { .. } => Self::Heavy,
            SlotRequest::Create { keep: Persistence::Session, by, .. } => match **by {
                CreateMethod::Encapsulate { .. } | CreateMethod::Decapsulate { .. } => Self::Signing,
                _ => Self::Slow,
            },
            SlotRequest::Use { kind: UseKind::Sign | UseKind::Decrypt, .. } => Self::Signing,
            SlotRequest::Use { .. }
            | SlotRequest::Wrap { .. }
            | SlotRequest::Reseal { .. }
            | SlotRequest::Random { .. } => Self::Quick,
            _ => Self::Slow,
        }
    }

    /// The work that it causes at a token.
    pub fn class(self) -> Class {
        match self {
            Self::Quick => Class::Quick,
            Self::Signing => Class::Signing,
            Self::Heavy | Self::Slow => Class::Long,
            Self::Search => Class::Search,
        }
    }

    /// The timeout at one member while another one could be tried.
    pub fn attempt(self) -> Duration {
        match self {
            Self::Quick | Self::Signing | Self::Search => limits::ATTEMPT,
            Self::Heavy => limits::GENERATE_ATTEMPT,
            Self::Slow => limits::GENERATE_ATTEMPT + limits::IMPORT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cryptoki_sys::{CKM_ML_DSA, CKM_SLH_DSA};
    use keyraft_core::domain::{Mechanism, ObjectId};
    use keyraft_protocol::{KeyRef, SecretBytes, SlotCall};

    #[test]
    fn signing_with_slh_dsa_is_heavy() {
        let class = |kind, number| {
            let (key, data) = (KeyRef::Object(ObjectId(1)), SecretBytes(Vec::new().into()));
            let request = SlotRequest::Use { key, kind, mechanism: Mechanism::plain(number), data };
            CallClass::of(&ClientRequest::Slot(Box::new(SlotCall::new(request))))
        };
        assert_eq!(class(UseKind::Sign, CKM_SLH_DSA), CallClass::Heavy);
        assert_eq!(class(UseKind::Verify(Vec::new()), CKM_SLH_DSA), CallClass::Quick);
        assert_eq!(class(UseKind::Sign, CKM_ML_DSA), CallClass::Signing);
    }
}
