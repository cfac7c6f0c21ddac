//! The values of the options for the audit log.

use serde::{Deserialize, Serialize};

/// The default of the option `audit_keep_mib`.
const AUDIT_KEEP_DEFAULT_MIB: u32 = 1024;

/// What a member does while it cannot write its audit log. The order of the variants is the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditFull {
    /// It serves, and reports the problem.
    #[default]
    Continue,
    /// It refuses the requests that it would have to record.
    Stop,
}

impl AuditFull {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Self::Continue => "continue",
            Self::Stop => "stop",
        }
    }
}

/// How much of its audit log a member keeps, MiB. With 0, it keeps everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditKeep(pub u32);

impl AuditKeep {
    /// The limit in bytes.
    pub fn bytes(self) -> u64 {
        if self.0 == 0 { u64::MAX } else { u64::from(self.0) << 20 }
    }
}

impl Default for AuditKeep {
    fn default() -> Self {
        Self(AUDIT_KEEP_DEFAULT_MIB)
    }
}

/// Whose uses the audit log records. The order of the variants is the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordedScope {
    /// All keys and session objects of a partition.
    Partition,
    /// These keys, and the copies that are made of them from now on.
    Keys(Vec<super::ObjectId>),
}
