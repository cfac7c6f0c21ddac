//! Reads a backup from the group, says what it lacks, and records it as the last one.

use crate::calls::Requests;
use keyraft_client::domain::{ClusterEpoch, ConflictReport};
use keyraft_client::limits;
use keyraft_client::protocol::{
    ApiError, BackupId, BackupRequest, ClientRequest, FailureKind, OpenedBackup, typed,
};

/// A backup whose pages were all written.
#[derive(Debug)]
pub struct Download {
    /// What its member has said about it.
    pub opened: OpenedBackup,
    /// Tells its group from those that are restored from it.
    pub epoch: ClusterEpoch,
    /// If its member is in conflict: what only that member knows, or why that is unknown.
    pub conflict: Option<Result<Box<ConflictReport>, String>>,
}

/// Passes a new backup to `write`, page by page. With `has_failover`, a member with a quorum is preferred.
pub async fn download<E: From<ApiError>>(
    group: Requests<'_>,
    has_failover: bool,
    write: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<Download, E> {
    let status = group.request(typed::status()).await?;
    let opened = open(group, has_failover).await?;
    let copied = copy_pages(group, opened.id, write).await;
    // If this is lost, the member closes the backup by itself later.
    let _ = group.within(limits::ATTEMPT).change(ClientRequest::Backup(BackupRequest::End(opened.id))).await;
    copied.map(|()| Download { opened, epoch: status.epoch, conflict: None })
}

async fn open(group: Requests<'_>, has_failover: bool) -> Result<OpenedBackup, ApiError> {
    // The first member that answers may be cut off while the others have a quorum.
    let (confirmed, limit) = (typed::open_backup(true), limits::QUORUM_WAIT + limits::ATTEMPT);
    if has_failover && let Ok(opened) = group.within(limit).request(confirmed).await {
        return Ok(opened);
    }
    group.request(typed::open_backup(false)).await
}

async fn copy_pages<E: From<ApiError>>(
    group: Requests<'_>,
    id: BackupId,
    mut write: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut next = Some(0);
    while let Some(from) = next {
        let page = group.request(typed::backup_page(id, from)).await?;
        if page.next.is_some_and(|next| next <= from) {
            return Err(ApiError::unexpected_answer().into());
        }
        write(&page.bytes)?;
        next = page.next;
    }
    Ok(())
}

impl Download {
    /// Finds out whether its member is in conflict. The backup is complete, so nothing here is an error.
    pub async fn check_conflict(&mut self, group: Requests<'_>) {
        if !self.opened.has_quorum {
            self.conflict = match group.request(typed::conflict_report()).await {
                Ok(report) => report.map(Ok),
                Err(failure) => (failure.kind == FailureKind::Refused).then_some(Err(failure.message)),
            };
        }
    }

    /// Makes it the group's last backup. The caller has stored it.
    pub async fn record(&self, group: Requests<'_>) -> Result<(), ApiError> {
        let why = match self.opened.point.clone() {
            _ if self.conflict.is_some() => "it has another history than the group",
            Some(_) if !self.opened.has_quorum => "there is no quorum",
            Some(point) => return group.request(typed::change(ClientRequest::RecordBackup(point))).await,
            None => return Err(ApiError::unexpected_answer()),
        };
        Err(ApiError::new(FailureKind::Refused, why))
    }

    /// Why the backup must not be taken for the group's present state, and what helps. None if a quorum has confirmed it.
    pub fn unconfirmed(&self) -> Option<(String, &'static str)> {
        let (cause, help) = match self.conflict {
            Some(_) => (
                "has another history than the group",
                "keep the file for the keys that only this member has, and create a backup of the group at another member",
            ),
            None if !self.opened.has_quorum => {
                ("has no quorum", "keep the file, and create another backup when the quorum is back")
            }
            None => return None,
        };
        let member = self.opened.summary.member;
        Some((
            format!(
                "the backup was written, but is unconfirmed: {member} {cause}, so keys and revocations may be missing"
            ),
            help,
        ))
    }

    /// The members whose own objects are unknown.
    pub fn not_asked(&self) -> Vec<String> {
        let silent = self.opened.left_out.iter().filter(|(_, objects)| objects.is_none());
        silent.map(|(member, _)| member.to_string()).collect()
    }

    /// What it lacks. `unrecorded` is the reason if the group has not learnt of it.
    pub fn warnings(&self, unrecorded: Option<&str>) -> Vec<String> {
        let (opened, not_asked, mut warnings) = (&self.opened, self.not_asked(), Vec::new());
        for (member, objects) in &opened.left_out {
            for row in objects.iter().flatten() {
                let why =
                    if row.is_member_only { "cannot leave the token" } else { "is only in the own slot" };
                warnings.push(format!("left out: '{}' ({}), which {why} of {member}", row.label, row.class));
            }
        }
        if !not_asked.is_empty() {
            warnings.push(format!(
                "{} could not be asked: keys that exist only there are left out",
                not_asked.join(", ")
            ));
        }
        warnings.extend(unrecorded.map(|why| format!("'keyraft status' does not count this backup: {why}")));
        warnings
    }
}
