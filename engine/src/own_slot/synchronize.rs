//! `synchronize`: every member compares the replicated state with its token, and reports for each object what
//! it did, or why it failed. A failure at one object or member does not stop the others.

use super::OwnSlot;
use crate::context::{calls, truncated};
use keyraft_core::domain::{LogIndex, MemberId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, Compared, Comparison, ComparisonRow, ComparisonTotals, FailureKind,
};
use tokio::sync::oneshot;
use tracing::info;

impl OwnSlot {
    pub async fn synchronize(&self) -> ApiResult<Answer> {
        let barrier = tokio::time::timeout(limits::ATTEMPT, self.quorum.wait_read_index_with_retry()).await;
        // Without a quorum, each member compares with the state that it has.
        let (index, read_error) = match barrier {
            Ok(Ok(index)) => (index, None),
            Ok(Err(failure)) => (LogIndex(0), Some(failure.message)),
            Err(_) => (LogIndex(0), Some("no quorum of members is reachable".to_string())),
        };
        // Changes to members' own slots are undone or applied first, so that the comparison only sees the
        // group's objects.
        let unresolved_changes = self.resolve_local_changes_everywhere().await;
        let members = self.cx.members();
        let requests = members.iter().map(|member| self.comparison_of(*member, index));
        let answers = futures::future::join_all(requests).await;
        let mut all = Vec::new();
        let mut totals = Vec::new();
        let mut more = false;
        if let Some(error) = read_error {
            let reason = format!("the group's latest changes could not be read: {error}");
            all.push(member_row(self.cx.me, reason));
        }
        all.extend(unresolved_changes.into_iter().map(|(member, reason)| member_row(member, reason)));
        for (member, answer) in members.into_iter().zip(answers) {
            match answer {
                Ok(comparison) => {
                    more |= comparison.more;
                    let row = |(object, action)| ComparisonRow {
                        member,
                        object: Some(object),
                        label: self.index.entry(object).map(|e| truncated(&e.label)).unwrap_or_default(),
                        action,
                    };
                    totals.push((member, comparison.totals));
                    all.extend(comparison.rows.into_iter().map(row));
                }
                Err(failure) => {
                    totals.push((member, ComparisonTotals { cannot: 1, ..ComparisonTotals::default() }));
                    all.push(member_row(member, failure.message));
                }
            }
        }
        all.sort_by_key(|row| row.action.urgency());
        let mut bytes = 0;
        let count = all.iter().take(limits::ROWS_MAX).take_while(|row| fits(&mut bytes, row)).count();
        more |= all.len() > count;
        let cannot = all.iter().filter(|row| matches!(row.action, Compared::Cannot { .. })).count();
        info!(
            code = Event::SynchronizeDone.code(),
            index = index.0,
            cannot,
            "compared the group's state with this member's token"
        );
        all.truncate(count);
        Ok(Answer::Synchronized { rows: all, totals, more })
    }

    async fn comparison_of(&self, member: MemberId, index: LogIndex) -> ApiResult<Comparison> {
        if member == self.cx.me {
            return self.compare_here(index).await;
        }
        self.cx.call_member(member, calls::compare(index), limits::COMPARISON).await
    }

    /// Requests a full comparison without waiting for the result. A comparison that is already requested and
    /// has not started has the same effect.
    pub(super) fn compare_soon(&self) {
        let _ = self.comparisons.try_send(oneshot::channel().0);
    }

    /// Compares everything at this member, with a state of at least this index.
    pub async fn compare_here(&self, index: LogIndex) -> ApiResult<Comparison> {
        self.cx.wait_applied(index, limits::ATTEMPT).await?;
        let (sender, answer) = oneshot::channel();
        self.comparisons.try_send(sender).map_err(|_| {
            let text =
                format!("{} already runs comparisons for others: try again", self.cx.named(self.cx.me));
            ApiError::new(FailureKind::Busy, text)
        })?;
        match tokio::time::timeout(limits::COMPARISON, answer).await {
            Ok(Ok(comparison)) => Ok(comparison),
            Ok(Err(_)) => Err(ApiError::new(FailureKind::Stopping, "the member is stopping")),
            Err(_) => {
                let text =
                    format!("{} is still importing keys: see 'keyraft coverage'", self.cx.named(self.cx.me));
                Err(ApiError::new(FailureKind::Deadline, text))
            }
        }
    }
}

/// A row that is about the whole member, and not about one object.
fn member_row(member: MemberId, reason: String) -> ComparisonRow {
    let action = Compared::Cannot { why: truncated(&reason) };
    ComparisonRow { member, object: None, label: String::new(), action }
}

/// Adds the length of a row. False once the answer would be too long.
fn fits(bytes: &mut usize, row: &ComparisonRow) -> bool {
    *bytes += row.label.len() + row.action.bytes();
    *bytes <= limits::COMPARISON_MAX_BYTES
}
