//! The fault tolerance of a group: whether keys can be changed, and what the loss of another member would
//! prevent.

use super::member_row::MemberRow;
use keyraft_client::domain::IsolatedService;
use keyraft_client::protocol::GroupStatus;

/// Whether keys can be changed, and how many more voters may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    voters: usize,
    reachable: usize,
    pub needed: usize,
}

impl Quorum {
    pub fn of(rows: &[MemberRow]) -> Self {
        let voters: Vec<&MemberRow> = rows.iter().filter(|row| row.member.voter).collect();
        let reachable = voters.iter().filter(|row| !row.is_lost()).count();
        Self { voters: voters.len(), reachable, needed: voters.len() / 2 + 1 }
    }

    /// The number of voters that may still be lost.
    pub fn expendable_voters(self) -> usize {
        self.reachable.saturating_sub(self.needed)
    }

    /// Why keys cannot be changed. None if they can. A primary without contact to a majority has lost its
    /// quorum, even if it has not noticed it yet.
    pub fn missing_reason(self, status: &GroupStatus) -> Option<String> {
        let Self { voters, reachable, needed } = self;
        if reachable < needed {
            return Some(format!("{reachable} of {voters} voters answer, {needed} are needed"));
        }
        status.primary.is_none().then(|| "there is no primary".to_string())
    }
}

/// What the loss of any further member would prevent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextLoss {
    Nothing,
    Changes,
    Everything,
}

impl NextLoss {
    pub fn of(status: &GroupStatus, rows: &[MemberRow]) -> Self {
        // Without a quorum there are no leases, and with fencing no key is used without a lease.
        let fenced = status.options.isolated_service == IsolatedService::Fence;
        match (serving(rows), Quorum::of(rows).expendable_voters()) {
            (0 | 1, _) => Self::Everything,
            (_, 0) if fenced => Self::Everything,
            (_, 0) => Self::Changes,
            _ => Self::Nothing,
        }
    }

    /// What happens after the next loss. None if the group tolerates it.
    pub fn effect(self) -> Option<&'static str> {
        match self {
            Self::Nothing => None,
            Self::Changes => Some("keys cannot be changed"),
            Self::Everything => Some("no key can be used or changed"),
        }
    }
}

/// The members that can use keys, including standby members, which serve if no active one does.
pub fn serving(rows: &[MemberRow]) -> usize {
    rows.iter().filter(|row| row.serves()).count()
}
