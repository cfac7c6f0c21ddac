//! `synchronize`: every member compares the replicated state with its token, and reports for each object what
//! it did, or why it failed. A failure at one object or member does not stop the others.

use std::sync::Arc;

use keyraft_core::domain::{DirectChanges, LogIndex, MemberId, ObjectId, PartitionId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Adoption, Answer, ApiError, ApiResult, Change, ClientRequest, Compared, Comparison, ComparisonRow,
    ComparisonTotals, FailureKind, SlotRequest,
};
use tokio::sync::oneshot;
use tracing::info;

use super::OwnSlot;
use crate::context::{calls, token_failure, truncated};
use crate::local_changes::{LocalChangeList, MemberObject};
use crate::objects::by_operator;
use crate::timer::next_tick;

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

// `synchronize` for changes to a single member's own slot: undoes them, or applies them to the group.

impl OwnSlot {
    /// Undoes or applies the changes to all members' own slots. Returns what could not be completed.
    pub(super) async fn resolve_local_changes_everywhere(&self) -> Vec<(MemberId, String)> {
        let members = self.cx.members();
        let requests = members.into_iter().map(async |member| {
            self.resolve_local_changes_of(member)
                .await
                .into_iter()
                .map(|finding| (member, finding))
                .collect::<Vec<_>>()
        });
        futures::future::join_all(requests).await.concat()
    }

    async fn resolve_local_changes_of(&self, member: MemberId) -> Vec<String> {
        if member == self.cx.me {
            return self.resolve_local_changes().await;
        }
        let resolved = self.cx.call_member(member, calls::resolve_local_changes(), self.cx.timeouts.generate);
        let reason = match resolved.await {
            Ok(findings) => return findings,
            Err(failure) => failure.message,
        };
        let member = self.cx.named(member);
        vec![format!(
            "changes in the own slot of {member} may not be undone or adopted yet: {reason}. Run 'keyraft \
             synchronize' again"
        )]
    }

    /// The same for this member.
    pub async fn resolve_local_changes(&self) -> Vec<String> {
        let _turn = self.local_changes.lock().await;
        let list = self.local_changes.list();
        let Some(summary) = list.summary() else { return Vec::new() };
        let me = self.cx.named(self.cx.me);
        // The option at the read index, which is the same for all members.
        let result = match self.quorum.wait_read_index().await {
            Err(failure) => Err(failure),
            Ok(_) => match self.cx.state.read(|state| state.options().direct_changes) {
                DirectChanges::Undo => self.undo(&list).await,
                DirectChanges::Adopt => Ok(self.adopt_all(&list).await),
            },
        };
        match result {
            Ok(findings) => {
                info!(
                    code = Event::LocalChangesResolved.code(),
                    changes = summary,
                    left = findings.len(),
                    "the local changes of this member are undone or adopted"
                );
                findings.into_iter().map(|finding| format!("{me}: {finding}")).collect()
            }
            Err(failure) => vec![format!("{me}: {summary}. These changes remain: {failure}")],
        }
    }

    async fn undo(&self, old: &Arc<LocalChangeList>) -> ApiResult<Vec<String>> {
        let mut list = LocalChangeList::clone(old);
        old.created().for_each(|local_object| list.discard(local_object.content.object));
        old.deleted().for_each(|object| list.restore(object));
        self.local_changes.replace(old, list).await?;
        for local_object in old.created() {
            self.objects.session_objects.forget_member_object(local_object.content).await;
        }
        self.compare_soon();
        let deadline = self.cx.clock.now() + self.cx.timeouts.change();
        loop {
            let missing: Vec<ObjectId> = old.deleted().filter(|object| self.is_missing(*object)).collect();
            if missing.is_empty() {
                return Ok(Vec::new());
            }
            if self.cx.clock.now() >= deadline {
                return Ok(missing
                    .iter()
                    .map(|id| format!("object {id} is not imported again yet"))
                    .collect());
            }
            tokio::time::sleep(limits::RETRY_PAUSE).await;
        }
    }

    /// Undoes the deletion of keys that have since been protected or moved, which this slot may not delete.
    pub async fn undo_overruled_deletions_loop(self: Arc<Self>) {
        loop {
            next_tick(limits::MEMBER_HEARTBEAT).await;
            let is_overruled = |object: &ObjectId| {
                let at = self.cx.state.read(|state| state.partitions().placement(*object));
                at.protected || !at.partition.is_default()
            };
            let overruled: Vec<ObjectId> = self.local_changes.list().deleted().filter(is_overruled).collect();
            if overruled.is_empty() {
                continue;
            }
            let _turn = self.local_changes.lock().await;
            let before = self.local_changes.list();
            let mut list = LocalChangeList::clone(&before);
            overruled.into_iter().for_each(|object| list.restore(object));
            // After an error the next round tries again, and `check` still shows the deletion.
            if self.local_changes.replace(&before, list).await.is_ok() {
                self.compare_soon();
            }
        }
    }

    /// True if the token should have an object but does not.
    fn is_missing(&self, object: ObjectId) -> bool {
        let is_expected =
            self.cx.state.read(|state| state.object(object).is_some_and(|row| row.is_held_by(self.cx.me)));
        is_expected && self.token.imported_version(object).is_none()
    }

    async fn adopt_all(&self, old: &LocalChangeList) -> Vec<String> {
        let mut findings = Vec::new();
        for local_object in old.created() {
            if let Err(failure) = self.adopt_object(local_object).await {
                findings.push(format!(
                    "object {} still exists on this member only: {failure}",
                    local_object.content.object
                ));
            }
        }
        for object in old.deleted() {
            if let Err(failure) = self.delete_in_group(object).await {
                findings.push(format!("object {object} is still deleted on this member only: {failure}"));
            }
        }
        findings
    }

    async fn adopt_object(&self, local_object: &MemberObject) -> ApiResult<()> {
        let object = local_object.content.object;
        let request = match local_object.adoption {
            Some(request) => request,
            None => {
                // Stored first, so that the group creates the object only once whatever happens.
                let request = self.cx.own_request()?;
                let before = self.local_changes.list();
                let mut list = LocalChangeList::clone(&before);
                list.begin_adoption(object, request);
                self.local_changes.replace(&before, list).await?;
                request
            }
        };
        let adoption =
            Adoption { request, content: local_object.content, envelope: local_object.envelope.clone() };
        let request = ClientRequest::Adopt(Box::new(adoption), PartitionId::DEFAULT);
        if let Err(failure) = self.objects.change_at_primary(request, limits::OVERALL).await {
            // The group refuses this id forever, so the next attempt needs a new one.
            if failure.kind == FailureKind::Refused {
                let before = self.local_changes.list();
                let mut list = LocalChangeList::clone(&before);
                list.end_adoption(object);
                self.local_changes.replace(&before, list).await?;
            }
            return Err(failure);
        }
        let before = self.local_changes.list();
        let mut list = LocalChangeList::clone(&before);
        list.discard(object);
        self.local_changes.replace(&before, list).await?;
        self.objects.session_objects.forget_member_object(local_object.content).await;
        Ok(())
    }

    async fn delete_in_group(&self, object: ObjectId) -> ApiResult<()> {
        let request = self.cx.own_request()?;
        let destroy = SlotRequest::Destroy { change: Change { request, watermark: 0 }, object };
        match self
            .objects
            .change_at_primary(
                ClientRequest::Slot(Box::new(by_operator(PartitionId::DEFAULT, destroy))),
                limits::OVERALL,
            )
            .await
        {
            Ok(_) => {}
            // The key returns to this member if it was moved or protected in the meantime.
            Err(failure)
                if failure.is_not_found() || failure.ckr() == cryptoki_sys::CKR_ACTION_PROHIBITED => {}
            Err(failure) => return Err(failure),
        }
        let before = self.local_changes.list();
        let mut list = LocalChangeList::clone(&before);
        list.restore(object);
        self.local_changes.replace(&before, list).await
    }

    /// Deletes this member's copies of an object of the group, and prevents further imports.
    pub(super) async fn drop_directly(&self, object: ObjectId) -> ApiResult<()> {
        // The reconciler undoes an import that is in progress, and completes the deletion if the caller
        // disappears.
        self.compare_soon();
        let dropped = self.token.drop_object(object).await;
        dropped.map_err(|error| token_failure(self.cx.me, &error))
    }
}
