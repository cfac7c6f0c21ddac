//! Limits of the dashboard, and of what members remember for it.

use std::time::Duration;

/// Log events that a member remembers.
pub const RECENT_EVENTS_MAX: usize = 50;
/// Clients whose operations a member counts. The one that was idle for longest is forgotten first.
pub const ACTIVE_CLIENTS_MAX: usize = 64;
/// Different errors that are remembered for each of them.
pub const CLIENT_ERRORS_MAX: usize = 3;
/// The age of the operations that show where a member's load is executed.
pub const LOAD_WINDOW: Duration = Duration::from_secs(3);
/// Objects in one answer about those that are not on every member.
pub const COVERAGE_GAPS_MAX: usize = 50;
/// Rows in the list of what depends on some of the members.
pub const DEPENDENCIES_MAX: usize = 32;
/// Keys or mechanisms that the text of such a row names.
pub const DEPENDENCY_EXAMPLES_MAX: usize = 3;
/// How long the dashboard's link can be opened.
pub const DASHBOARD_LINK_LIFE: Duration = Duration::from_secs(600);
/// How long the dashboard answers with the same data before it asks the member again.
pub const DASHBOARD_CACHE_LIFE: Duration = Duration::from_secs(1);
