//! The rotation of the SMK: the request that begins it, its status, and the steps between members. A locked group
//! replaces its SMK in a ceremony, whose request and answer an operator carries to the holder of the recovery key.

pub(crate) mod ceremony; // locked groups

use crate::Sealed;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AttributeRecord, Generation, MemberId, Recipient, Replication, RotationReason, SessionObjectId,
    WrappedKey,
};
use serde::{Deserialize, Serialize};

macro_rules! client_requests { ($($others:tt)*) => { collect_requests! { $($others)*
    /// Installs the next generation of the SMK.
    RotateSmk {
        /// The generation to replace. If it was replaced already, nothing happens, so this can be repeated.
        after: Generation,
    } = 29 => write(Base).with("generation", after).audited("smk rotate", format!("after {after}"));

    /// The status or a ceremony of a locked group.
    Lock(request: LockRequest) = 48 => request.info();
}}}
pub(crate) use client_requests;

/// The generations of the SMK, as one member knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SmkStatus {
    /// With cloning, a generation has an envelope key but no SMK.
    pub replication: Replication,
    pub current: Generation,
    /// True if a former member knows it, so that changes wait for the next one.
    pub exposed: bool,
    /// The live generations, oldest first.
    pub generations: Vec<GenerationStatus>,
    /// When and why the current generation was installed. None for the first one.
    pub last: Option<(UnixMillis, RotationReason)>,
    /// The time of the next scheduled rotation.
    pub next: Option<UnixMillis>,
}

impl SmkStatus {
    /// True until only one generation is left, which no former member knows.
    pub fn is_rotating(&self) -> bool {
        self.exposed || self.generations.len() > 1
    }
}

/// A live generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenerationStatus {
    pub generation: Generation,
    /// The objects that are encrypted under it.
    pub objects: u64,
    /// The members that have confirmed no newer one.
    pub members: Vec<MemberId>,
}

/// A request between members. The order of the variants is the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RotationRequest {
    /// Tells the primary that the sender has a generation on disk.
    Confirm {
        generation: Generation,
        /// The sender's keys for the next one.
        recipient: Recipient,
    },
    /// Rewraps a key that the sender's token cannot rewrap.
    Rewrap {
        /// The generation that wraps it now.
        from: Generation,
        /// The generation that is to wrap it.
        to: Generation,
        record: AttributeRecord,
        key: WrappedKey,
    },
    /// Reseals a session object of a retired generation that the sender no longer has.
    Reseal {
        name: SessionObjectId,
        /// The object.
        sealed: Sealed,
    },
}

/// The answer to a [`RotationRequest`]. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum RotationAnswer {
    /// The answer to Confirm.
    Confirmed,
    /// The answer to Rewrap.
    Rewrapped(WrappedKey),
    /// The answer to Reseal.
    Resealed(Sealed),
}
