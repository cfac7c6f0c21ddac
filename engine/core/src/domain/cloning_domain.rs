//! The public description of a cloning domain.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// Identifies a cloning domain without revealing its secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{name} ({:04x})", u16::from_be_bytes(*check))]
pub struct DomainId {
    /// Its name.
    pub name: String,
    /// A check value of its secret. It reveals a mistyped secret, and is too short to confirm a guessed one.
    pub check: [u8; 2],
}
