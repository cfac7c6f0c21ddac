//! Lists values, and reads the failures and positions of watches.

use crate::WatchPosition;
use keyraft_client::domain::Revision;
use keyraft_client::objects::{ObjectClient, SendRequest, ValueError};
use keyraft_client::protocol::{ApiError, Consistency, FailureKind, ListedValue, Position, RetryAdvice};

/// All values whose names begin with `prefix`, and the revision of the first page.
pub async fn list(
    objects: &ObjectClient<impl SendRequest>,
    prefix: &str,
    with_data: bool,
    consistency: Consistency,
) -> Result<(Vec<ListedValue>, Revision), ValueError> {
    let (mut values, mut after) = (Vec::new(), None);
    loop {
        let page = objects.list_values(prefix, after, with_data, consistency).await?;
        values.extend(page.values);
        after = page.next;
        if after.is_none() {
            return Ok((values, page.revision));
        }
    }
}

/// True if a read or a watch that has failed in this way may succeed later.
pub fn is_temporary(failure: &ApiError) -> bool {
    // A request is suspect if two members die while they hold it, which says nothing about one that only waits.
    failure.kind == FailureKind::Suspect
        || failure.may_have_happened()
        || failure.retry_advice() != RetryAdvice::Fail
}

/// The position as requests have it.
pub fn to_position(position: WatchPosition) -> Position {
    position.0
}

/// The position as users store it.
pub fn to_watch_position(position: Position) -> WatchPosition {
    WatchPosition(position)
}
