//! Command line of `audit`.

use super::MemberName;
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

/// The commands of `audit`.
#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Check that no record of this member's audit log was removed, reordered or edited. If the member is stopped, name
    /// another one with --socket or --operator
    Verify(AuditVerify),
    /// Print the records of this member's audit log, one on each line
    Export(AuditExport),
}

/// Options of `audit verify`.
#[derive(Debug, Args)]
pub struct AuditVerify {
    /// Directory with a copy of an audit log, instead of the one in the data directory
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Name or id of the member that wrote the copy. A removed member has only its id
    #[arg(long, value_name = "MEMBER", requires = "dir")]
    pub member: Option<MemberName>,
    /// Ask no member. This does not find a log whose ends were cut, or whose hashes were computed again
    #[arg(long, conflicts_with = "member")]
    pub offline: bool,
}

/// Options of `audit export`.
#[derive(Debug, Args)]
pub struct AuditExport {
    /// Directory with a copy of an audit log, instead of the one in the data directory
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Format of the lines
    #[arg(long, value_enum, default_value_t = AuditFormat::Json)]
    pub format: AuditFormat,
    /// Only the records after the one with this number
    #[arg(long, value_name = "SEQ", default_value_t = 0)]
    pub after: u64,
}

/// The formats of `audit export`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AuditFormat {
    /// JSON lines, as they are stored
    Json,
    /// Common Event Format
    Cef,
    /// Common Event Format in syslog messages (RFC 5424)
    Syslog,
}
