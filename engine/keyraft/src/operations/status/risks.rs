//! What a member reports about the group besides its members and their health.

use keyraft_client::domain::{MemberId, Places};
use keyraft_client::protocol::{Dependencies, DependentApplication};

/// What endangers applications although all members may be in sync.
#[derive(Clone, Default)]
pub struct Risks {
    /// The host configurations, address orders and vacant places.
    pub places: Places,
    /// The connected applications that could use no other member.
    pub dependents: Vec<DependentApplication>,
    /// The keys and mechanisms that only some members have.
    pub dependencies: Dependencies,
    /// One line for each copy of a member that is running.
    pub copies: Vec<String>,
    /// True if the process that has answered is such a copy.
    pub is_copy: bool,
    /// The approval rules.
    pub approval_rules: keyraft_client::domain::ApprovalRules,
    /// The last backup. It does not change the verdict.
    pub backup: Option<keyraft_client::protocol::BackupStatus>,
    /// The certificates of KMIP ports and clients.
    pub certificates: Option<keyraft_client::protocol::CertificateReport>,
    /// None for an ordinary group.
    pub lock: Option<keyraft_client::protocol::LockStatus>,
    /// The names of members that others cannot look up.
    pub failed_lookups: Vec<keyraft_client::protocol::FailedLookup>,
    /// What a primary has just confirmed. None if the member's release cannot tell.
    pub standing: Option<keyraft_client::protocol::Standing>,
    /// The scrubs of the members that could be asked.
    pub scrubs: Vec<(MemberId, Option<keyraft_client::protocol::ScrubStatus>)>,
}
