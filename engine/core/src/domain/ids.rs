//! Identifiers and counters. Each has its own type, so that they cannot be confused.

use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

number!(
    /// A member's id, assigned by the log and never reused within a group. The first is 1.
    MemberId(u64), "m"
);
number!(
    /// An object's id, which is also its PKCS#11 object handle in every process. Never reused. The first is
    /// 1.
    ObjectId(u64), ""
);
number!(
    /// A version of an object's content, from 1. Changed attributes create a new version.
    Version(u32), "v"
);
number!(
    /// A generation of the SMK and the envelope key, from 1.
    Generation(u32), "g"
);
number!(
    /// An index of the Raft log.
    LogIndex(u64), "#"
);
number!(
    /// The cluster epoch, from 1. It changes only when a member starts a new cluster from its own data, as
    /// `force-quorum` does.
    ClusterEpoch(u32), ""
);

impl ObjectId {
    /// The next id.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A group's id, chosen at random by `init`.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{:016x}", u64::from_be_bytes(*_0))]
pub struct GroupId(pub [u8; 8]);

impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// SHA-256 of the SubjectPublicKeyInfo of a certificate or token key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Fingerprint(pub [u8; 32]);

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// One run of a client program. `born` is an applied index that the client received when it connected. When
/// the request table drops old clients, it only needs to remember the latest `born` among them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClientId {
    /// The applied index when the client first connected.
    pub born: LogIndex,
    /// A random number that distinguishes clients with the same `born`.
    pub nonce: u64,
}

/// Identifies a change requested by a client. The client repeats the request until it is answered, and it is
/// executed once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{:016x}.{sequence}", client.nonce)]
pub struct RequestId {
    pub client: ClientId,
    /// Increasing, from 1.
    pub sequence: u64,
}
