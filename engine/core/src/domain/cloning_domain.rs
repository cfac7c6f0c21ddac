//! The public description of a cloning domain.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Identifies a cloning domain without revealing its secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DomainId {
    /// Its name.
    pub name: String,
    /// A check value of its secret. It reveals a mistyped secret, and is too short to confirm a guessed one.
    pub check: [u8; 2],
}

impl fmt::Display for DomainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:04x})", self.name, u16::from_be_bytes(self.check))
    }
}
