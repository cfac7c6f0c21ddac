//! Where a client comes from. Whoever adds a client chooses its name, so the name proves nothing.

use crate::domain::{ClientDetails, Fingerprint, MemberId, Principal};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Who has listed a TLS key for a client, and may therefore have the private key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyIssuer {
    /// Its name in the audit log.
    pub who: Principal,
    /// True if it was an operator of only some partitions.
    pub was_limited: bool,
}

/// The origin of a client. Earlier releases have recorded neither who added a client nor who listed its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientOrigin {
    /// Who has added it.
    pub added_by: Option<Principal>,
    /// The member to whose machine it belongs. It ends with that member.
    pub machine: Option<MemberId>,
    /// The issuers of its listed TLS keys.
    pub issuers: BTreeMap<Fingerprint, KeyIssuer>,
}

/// What a group knows about a client beside its newest TLS key, its grants and its quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRecord {
    /// Its settings and its certificate.
    pub details: ClientDetails,
    /// Where it comes from.
    pub origin: ClientOrigin,
    /// The TLS keys that are listed beside its newest one. Their overlaps may have ended.
    pub old_keys: Vec<Fingerprint>,
}

impl From<ClientDetails> for ClientRecord {
    fn from(details: ClientDetails) -> Self {
        Self {
            old_keys: details.overlaps.keys().copied().collect(),
            details,
            origin: ClientOrigin::default(),
        }
    }
}
