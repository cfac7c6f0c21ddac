//! Limits how many members one request can crash.

use keyraft_core::limits::MEMBERS_LOST_PER_REQUEST;

/// Counts the members that were lost after they had received the request completely. The sender that repeats the
/// request counts them. After the first loss, the request is only sent to members that have just answered
/// another request, so that each counted loss is a different member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::From)]
pub struct LostMembers(u8);

impl LostMembers {
    /// Counts a loss.
    pub fn record(&mut self) {
        self.0 = self.0.saturating_add(1);
    }

    /// How many members were lost.
    pub fn count(self) -> u8 {
        self.0
    }

    /// True if at least one member was lost.
    pub fn is_any(self) -> bool {
        self.0 > 0
    }

    /// True if the request must not be sent to another member.
    pub fn is_exhausted(self) -> bool {
        self.0 >= MEMBERS_LOST_PER_REQUEST
    }
}
