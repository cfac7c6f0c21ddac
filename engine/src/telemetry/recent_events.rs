//! The latest log events, for the dashboard. Like the log, they belong to the process and not to a member. The
//! program that sets up the log records them.

use super::Ring;
use keyraft_core::limits;
use keyraft_protocol::LoggedEvent;
use std::sync::LazyLock;

static EVENTS: LazyLock<Ring<LoggedEvent>> = LazyLock::new(|| Ring::new(limits::RECENT_EVENTS_MAX));

/// Remembers an event. Long texts are truncated.
pub fn record_event(mut event: LoggedEvent) {
    for text in [&mut event.code, &mut event.message, &mut event.fields] {
        text.truncate(text.floor_char_boundary(limits::TEXT_MAX_BYTES));
    }
    EVENTS.push(event);
}

/// The remembered events, oldest first.
pub fn recent_events() -> Vec<LoggedEvent> {
    EVENTS.last(limits::RECENT_EVENTS_MAX, |_| true)
}
