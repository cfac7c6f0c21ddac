//! The open requests for approval, the stored certificates that expire, and the key rings that are not rotated. None
//! needs a pass over the objects.

use crate::context::truncated;
use crate::diagnostics::Diagnostics;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{ApprovalId, ApprovalStatus, IsolatedService};
use keyraft_core::limits;
use keyraft_protocol::{ApprovalRow, ExpiringObject, OpenItems};

/// The items of each kind that are listed. The others are counted.
const LISTED_MAX: usize = 20;
/// The objects of a request whose labels are listed.
const LABELS_MAX: usize = 4;
/// The certificates that are counted, because a CA may keep all that it has ever issued.
const CERTIFICATES_COUNTED_MAX: usize = 1000;

impl Diagnostics {
    pub fn open_items(&self) -> OpenItems {
        let (state, now) = (self.cx.state.read(Clone::clone), self.cx.clock.unix());
        // An isolated member of a group with fencing says nothing about keys, and may have missed its caller's removal.
        let is_fenced =
            state.options().isolated_service == IsolatedService::Fence && !self.cx.has_primary_contact();
        let listed = if is_fenced { 0 } else { LISTED_MAX };
        let first = state.approval_after(ApprovalId(0), now);
        let mut open = std::iter::successors(first, |last| state.approval_after(last.request.id, now));
        let approvals = Vec::from_iter(open.by_ref().take(listed).map(|it| self.with_labels(it)));

        let soon = UnixMillis(now.0.saturating_add(limits::EXPIRY_WARNING.as_secs() * 1000));
        let mut ending = self.index.certificates(soon, CERTIFICATES_COUNTED_MAX);
        // An archive of old ones must not hide the one whose end can still be prevented.
        ending.sort_by_key(|found| (found.not_after < now, found.not_after.0.abs_diff(now.0)));
        let expired_count = ending.iter().filter(|found| found.not_after < now).count() as u64;
        let certificate_count = ending.len() as u64;
        let certificates = ending.into_iter().take(listed).filter_map(|found| {
            Some(ExpiringObject {
                object: found.object,
                partition: state.partitions().get(found.partition)?.name.clone(),
                label: found.label,
                subject: found.subject,
                expires: found.not_after,
            })
        });
        let overdue = Vec::from_iter(self.index.rings().all().filter_map(|((partition, name), ring)| {
            let is_overdue = ring.is_overdue(now) || state.is_version_used_up(ring.newest()?.0);
            let partition = state.partitions().get(*partition).filter(|_| is_overdue)?;
            Some((partition.name.clone(), name.clone()))
        }));
        OpenItems {
            overdue_ring_count: overdue.len() as u64,
            overdue_rings: overdue.into_iter().take(listed).collect(),
            approval_count: (approvals.len() + open.count()) as u64,
            approvals,
            certificates: certificates.collect(),
            certificate_count,
            expired_count,
        }
    }

    fn with_labels(&self, status: ApprovalStatus) -> ApprovalRow {
        let named = status.request.steps.iter().flat_map(|step| step.action.objects()).take(LABELS_MAX);
        let objects = named
            .filter_map(|id| self.index.entry(*id).map(|entry| (*id, entry.class, truncated(&entry.label))));
        ApprovalRow { objects: objects.collect(), status }
    }
}
