//! Limits for comparing the histories of members.

/// The last entries whose digests the state keeps. A member that is further behind is compared by the marks.
pub const HISTORY_DIGESTS_MAX: usize = 4096;
/// The marks that the state keeps. Each primary leaves two.
pub const HISTORY_MARKS_MAX: usize = 4096;
/// The differences between two histories that are listed.
pub const CONFLICT_ROWS_MAX: usize = 1000;
