//! Requests of `key adopt`. They concern the token of the member that receives them, and may be repeated.

use crate::declaration::{local_write, requests};
use crate::{Answer, RequestInfo};
use keyraft_core::domain::Feature::Base;
use keyraft_core::domain::{ForeignObject, KeyAlgorithm, ObjectClass, ObjectId, PartitionId};
use serde::{Deserialize, Serialize};

requests! {
    /// A request of `key adopt`. The order of the variants is the wire format.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    #[serde(remote = "Self")]
    pub enum KeyAdoptionRequest -> RequestInfo<'_>, within ClientRequest::KeyAdoption {
        /// Lists the objects in the token that keyraft did not create.
        List {
            /// Only those with this CKA_LABEL.
            label: Option<String>,
        } => local_write(Base).shown_as("key adopt"),
            fn foreign_objects -> Vec<ForeignObject> { Answer::KeyAdoption(KeyAdoptionAnswer::Listed(all)) => all };

        /// Takes one of them into a partition, if that is possible.
        Adopt(object: ForeignObject, partition: PartitionId) => local_write(Base)
            .in_partition(*partition)
            .with("handle", object.handle)
            .audited_by_fields("key adopt"),
            fn adopt_key -> AdoptionRow { Answer::KeyAdoption(KeyAdoptionAnswer::Adopted(row)) => row };
    }
}

/// An answer for `key adopt`. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum KeyAdoptionAnswer {
    /// The answer to List.
    Listed(Vec<ForeignObject>),
    /// The answer to Adopt.
    Adopted(AdoptionRow),
}

/// An object of the token, and what became of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptionRow {
    /// CKA_LABEL.
    pub label: String,
    /// CKA_ID.
    pub id: Vec<u8>,
    pub class: ObjectClass,
    /// Type and size of a key, if groups support it.
    pub algorithm: Option<KeyAlgorithm>,
    /// What became of it.
    pub outcome: AdoptionOutcome,
}

/// What became of an object. The original is unchanged in any case. The order of the variants is the wire
/// format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdoptionOutcome {
    /// The group has a copy now.
    Adopted,
    /// The group already has it, as this object.
    Present(ObjectId),
    /// The group cannot have it, for this reason. It can be used in the member's own slot.
    MemberOnly(String),
    /// It can only be used with the token's own library, for this reason.
    Skipped(String),
}
