//! The heads of the other members' audit logs. They are kept outside of the Raft log, so that they need no quorum.

use keyraft_core::atomic_file::{self, AtomicFileError};
use keyraft_core::domain::MemberId;
use keyraft_protocol::{ApiResult, AuditHead, AuditHeadUpdate, HeldAuditHeads};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Heads that a member's log did not continue, and that another member keeps.
const AUDIT_ABANDONED_MAX: usize = 8;
/// Size of the file with the heads of all present and former members, bytes.
const AUDIT_HEADS_MAX_BYTES: usize = 4 << 20;

/// The file with the heads, including those of removed members. All its functions block.
pub struct HeadFile(PathBuf);

impl HeadFile {
    pub fn new(data: &Path) -> Self {
        Self(data.join("audit-heads"))
    }

    pub fn get(&self, member: MemberId) -> Result<HeldAuditHeads, AtomicFileError> {
        Ok(self.read()?.remove(&member).unwrap_or_default())
    }

    /// Stores a member's head if the update names the previous one. Returns what is on disk afterwards.
    pub fn update(
        &mut self,
        member: MemberId,
        update: AuditHeadUpdate,
    ) -> Result<HeldAuditHeads, AtomicFileError> {
        let mut all = self.read()?;
        let mut held = all.remove(&member).unwrap_or_default();
        if held.latest != update.previous || held.latest == Some(update.head) {
            return Ok(held);
        }
        // The first ones stay, so that they cannot be displaced by causing more.
        if held.abandoned.len() < AUDIT_ABANDONED_MAX {
            held.abandoned.extend(held.latest.filter(|old| !update.continues || update.head.seq <= old.seq));
        }
        held.latest = Some(update.head);
        all.insert(member, held.clone());
        atomic_file::write(&self.0, &all, AUDIT_HEADS_MAX_BYTES)?;
        Ok(held)
    }

    /// Adds the heads of former members of which it has none. No other member can replace what this one has witnessed.
    pub fn inherit(&mut self, mut offered: Vec<(MemberId, HeldAuditHeads)>) -> Result<(), AtomicFileError> {
        let mut all = self.read()?;
        offered.retain(|(member, _)| !all.contains_key(member));
        if offered.is_empty() {
            return Ok(());
        }
        // The last one of each member stays.
        offered.sort_by_key(|(_, held)| (!held.abandoned.is_empty(), held.latest.map(|head| head.seq)));
        for (member, mut held) in offered {
            held.abandoned.truncate(AUDIT_ABANDONED_MAX);
            all.insert(member, held);
        }
        atomic_file::write(&self.0, &all, AUDIT_HEADS_MAX_BYTES)
    }

    pub(crate) fn read(&self) -> Result<BTreeMap<MemberId, HeldAuditHeads>, AtomicFileError> {
        Ok(atomic_file::read(&self.0, AUDIT_HEADS_MAX_BYTES)?.unwrap_or_default())
    }
}

/// What a head still says about the log of `author`, after the deletions that another member has witnessed. None if its own
/// record may be deleted. A member that has seen the log change is no witness.
pub(crate) fn without_deleted(
    head: AuditHead,
    author: MemberId,
    holders: &[(MemberId, ApiResult<HeldAuditHeads>)],
) -> Option<AuditHead> {
    let others =
        holders.iter().filter(|(holder, _)| *holder != author).filter_map(|(_, held)| held.as_ref().ok());
    let witnessed = others.filter(|held| held.abandoned.is_empty()).filter_map(|held| held.latest);
    let kept_from = witnessed.map(|head| head.kept_from).fold(head.kept_from, u64::max);
    (kept_from == head.kept_from || head.seq >= kept_from).then_some(AuditHead { kept_from, ..head })
}
