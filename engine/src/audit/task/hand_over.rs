//! A member that leaves hands its log to the primary, and every member copies the logs and heads of former members from
//! the others. So they outlast all members that have known their authors.
//!
//! The command lets the primary copy the log while its member still serves. In the removal itself, the member ends its log
//! with `member leave`, withholds the signatures that would need a later record, and sends its last head. The primary
//! copies the rest, and keeps the log once the removal is committed. A copy is thus either complete or dropped, and the
//! heads show whether it was changed since. A member that was not removed after all records `member stay`.

use super::fetch::{blocking, unexpected};
use crate::audit::chain::former;
use crate::audit::recording::callers::{MEMBER_LEAVE, MEMBER_STAY};
use crate::audit::{AuditLog, Holders, Record};
use crate::timer::next_tick;
use futures::future::join_all;
use keyraft_core::domain::{Feature, MemberId};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{AuditAnswer, AuditListing, AuditRequest, FormerAuditLogs};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tracing::{debug, warn};

/// How long one request copies, and how long one copy keeps others waiting.
const AUDIT_COPY_STEP: Duration = Duration::from_millis(500);
/// How long the removal of a member waits for its last records.
const AUDIT_LAST_RECORDS_WAIT: Duration = Duration::from_secs(5);
/// How long a member that has ended its log waits for its removal. The primary only relies on half of it.
const AUDIT_LEAVING_MAX: Duration = Duration::from_secs(30);
/// How often a member asks the others although nothing has changed, and how long it keeps a copy that makes no progress.
const AUDIT_FORMER_INTERVAL: Duration = Duration::from_secs(600);
/// The former members whose logs and heads are passed on. They are the newest.
const AUDIT_FORMER_LOGS_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct FormerLogs {
    /// When each unfinished copy was last continued, by its author and its source. It is locked while one is written.
    copies: tokio::sync::Mutex<BTreeMap<(MemberId, MemberId), Instant>>,
    /// The member whose ended log was copied, and when it was asked to end it.
    closed: Mutex<Option<(MemberId, Instant)>>,
    /// What the logs take, bytes.
    bytes: AtomicU64,
    /// False if they may exceed their space, or if copies may be left over.
    is_tidy: AtomicBool,
}

/// The members whose logs still have files.
pub(super) fn with_files(sizes: BTreeMap<MemberId, u64>) -> Vec<MemberId> {
    let logs = sizes.into_iter().rev().filter(|(_, bytes)| *bytes > 0);
    logs.map(|(of, _)| of).take(AUDIT_FORMER_LOGS_MAX).collect()
}

// The member that leaves.

impl AuditLog {
    /// False if some records cannot be written.
    pub(super) async fn close_for_removal(&self) -> bool {
        self.status.write().is_taken = false;
        self.status.write().leaving_since = Some(self.cx.clock.now());
        self.record_repeated_reads();
        self.record_own(Record::new(MEMBER_LEAVE));
        let is_written = self.write_waiting_records().await;
        self.publish_last_head().await;
        is_written
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.status.read().leaving_since.is_some()
    }

    pub(super) fn stay_if_not_removed(&self) {
        let since = self.status.read().leaving_since;
        let is_late = since.is_some_and(|since| self.cx.clock.now() >= since + AUDIT_LEAVING_MAX);
        if is_late && !self.has_removed(self.cx.me) {
            self.record_own(Record::new(MEMBER_STAY));
            self.status.write().leaving_since.take_if(|latest| Some(*latest) == since);
        }
    }
}

// The primary.

impl AuditLog {
    pub(super) async fn prepare_hand_over(&self, member: MemberId) -> io::Result<AuditAnswer> {
        if member == self.cx.me {
            return Err(io::Error::other("it is the primary"));
        }
        if self.has_removed(member) {
            let has_log = self.former_sizes().await?.contains_key(&member);
            let missing = || io::Error::other("the primary did not get its last records (event KR2607)");
            return has_log.then_some(AuditAnswer::HandedOver).ok_or_else(missing);
        }
        let until = self.cx.clock.now() + AUDIT_COPY_STEP;
        let is_closed = self.former.closed.lock().is_some_and(|(closed, _)| closed == member);
        let is_done = is_closed
            || self.copy(member, member, AuditRequest::Files(member), until).await?
                && self.inherit(vec![member], until).await.pop().map_or(Ok(true), |(_, result)| result)?;
        Ok(if is_done { AuditAnswer::HandedOver } else { AuditAnswer::Unfinished })
    }

    /// Copies the rest of the log of a member that is being removed. The removal goes on whatever happens here.
    pub async fn take_last_records(&self, member: MemberId, has_answered: bool) {
        let begun = self.cx.clock.now();
        let until = begun + AUDIT_LAST_RECORDS_WAIT;
        let take = async {
            let is_prepared = self.former.copies.lock().await.contains_key(&(member, member));
            if !self.cx.supports(Feature::FormerAuditLogs) || !(has_answered || is_prepared) {
                return Ok(());
            }
            *self.former.closed.lock() = None;
            if !self.copy(member, member, AuditRequest::Close, until).await? {
                return Err(io::ErrorKind::TimedOut.into());
            }
            *self.former.closed.lock() = Some((member, begun));
            self.ask(member, AuditRequest::Taken).await?;
            self.inherit(vec![member], until).await.into_iter().try_for_each(|(_, result)| result.map(drop))
        };
        let result: io::Result<()> =
            timeout(AUDIT_LAST_RECORDS_WAIT, take).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        result.unwrap_or_else(|error| self.report_not_copied(member, &error));
    }

    /// Keeps the log whose last records were taken, if its member was removed before it could continue that log.
    pub async fn keep_log_of_removed_member(&self) {
        let Some((member, since)) = *self.former.closed.lock() else { return };
        if self.cx.clock.now() < since + AUDIT_LEAVING_MAX / 2 {
            if !self.has_removed(member) {
                return;
            }
            self.finish_copy(member, member)
                .await
                .unwrap_or_else(|error| self.report_not_copied(member, &error));
        } else {
            self.report_not_copied(member, &io::Error::other("the member was not removed in time"));
        }
        self.former.closed.lock().take_if(|closed| *closed == (member, since));
    }

    fn report_not_copied(&self, member: MemberId, error: &io::Error) {
        if self.warnings.should_log(Event::AuditNotCopied, self.cx.clock.now()) {
            warn!(code = Event::AuditNotCopied.code(), %member, %error, "an audit log could not be copied");
        }
    }
}

// Every member.

impl AuditLog {
    /// The logs of former members take up to half of `audit_keep_mib`, and this member's log has the rest.
    pub(super) fn own_room(&self) -> u64 {
        let keep = self.keep_bytes();
        keep - self.former.bytes.load(Relaxed).min(keep / 2)
    }

    fn keep_bytes(&self) -> u64 {
        self.cx.state.read(|state| state.options().audit_keep_mib.bytes())
    }

    fn has_removed(&self, member: MemberId) -> bool {
        self.cx.state.read(|state| state.has_removed(member))
    }

    async fn former_sizes(&self) -> io::Result<BTreeMap<MemberId, u64>> {
        let dir = self.dir.clone();
        blocking(move || former::list(&dir)).await
    }

    pub(super) async fn list_former_logs(&self) -> io::Result<AuditAnswer> {
        let is_settled = self.former.closed.lock().is_none();
        let heads = self.with_head_file(|file| file.read()).await.map_err(io::Error::other)?;
        let heads = heads.into_iter().rev().filter(|(of, _)| self.has_removed(*of));
        let heads = heads.take(AUDIT_FORMER_LOGS_MAX).collect();
        let logs = with_files(self.former_sizes().await?);
        let is_taken = self.is_leaving() && self.status.read().is_taken;
        Ok(AuditAnswer::Former(FormerAuditLogs { logs, heads, is_settled, is_taken }))
    }

    /// Asks each other member once after each change of the members, so that an idle group sends next to nothing.
    pub(super) async fn keep_former_logs(&self) {
        let (mut asked, mut last) = (BTreeSet::new(), None);
        loop {
            next_tick(limits::AUDIT_HEAD_INTERVAL).await;
            self.keep_log_of_removed_member().await;
            // Until then, the option and the member list may be old.
            if !self.quorum.is_confirmed() || !self.cx.supports(Feature::FormerAuditLogs) {
                continue;
            }
            let (mut others, now) = (self.cx.other_members(), self.cx.clock.now());
            let next = self.cx.state.read(|state| state.next_member_id());
            let seen = (next, others.len(), self.keep_bytes());
            if last.is_none_or(|(before, again)| before != seen || now >= again) {
                last = Some((seen, now + AUDIT_FORMER_INTERVAL));
                asked.clear();
                self.former.is_tidy.store(false, Relaxed);
            }
            if !self.former.is_tidy.swap(true, Relaxed)
                && let Err(error) = self.tidy_former_logs().await
            {
                warn!(code = Event::AuditNotDeleted.code(), %error, "the audit log of a former member cannot be shortened");
            }
            let has_former = next.0 > others.len() as u64 + 2;
            others.retain(|member| has_former && !asked.contains(member));
            for (holder, result) in self.inherit(others, now + AUDIT_FORMER_INTERVAL).await {
                match result {
                    Ok(is_done) => asked.extend(is_done.then_some(holder)),
                    Err(error) => {
                        debug!(%holder, %error, "the audit logs of former members were not copied; trying again")
                    }
                }
            }
        }
    }

    async fn tidy_former_logs(&self) -> io::Result<()> {
        let (dir, now) = (self.dir.clone(), self.cx.clock.now());
        let mut copies = self.former.copies.lock().await;
        copies.retain(|_, continued| now < *continued + AUDIT_FORMER_INTERVAL);
        let in_use = Vec::from_iter(copies.keys().map(|(of, source)| former::unfinished(&dir, *of, *source)));
        blocking(move || former::delete_unfinished(&dir, &in_use)).await?;
        drop(copies);
        let (dir, room) = (self.dir.clone(), self.keep_bytes() / 2);
        self.former.bytes.store(blocking(move || former::trim(&dir, room)).await?, Relaxed);
        Ok(())
    }

    /// Copies the heads and logs of former members that this member lacks. True for a holder that has nothing more.
    async fn inherit(&self, holders: Vec<MemberId>, until: Instant) -> Vec<(MemberId, io::Result<bool>)> {
        let ask = |holder| async move {
            match self.ask(holder, AuditRequest::Former(holder)).await? {
                AuditAnswer::Former(offer) => Ok(offer),
                _ => Err(unexpected()),
            }
        };
        let offers: Vec<io::Result<FormerAuditLogs>> = join_all(holders.iter().copied().map(ask)).await;
        let mut heads = Vec::new();
        for offer in offers.iter().flatten() {
            heads.extend(offer.heads.iter().filter(|(of, _)| self.has_removed(*of)).cloned());
        }
        let has_heads =
            heads.is_empty() || self.with_head_file(move |file| file.inherit(heads)).await.is_ok();
        let mut results = Vec::new();
        for (holder, offer) in holders.into_iter().zip(offers) {
            let result = match offer {
                Ok(offer) => self.inherit_logs(holder, offer, until).await,
                Err(error) => Err(error),
            };
            results.push((holder, result.map(|is_done| is_done && has_heads)));
        }
        results
    }

    async fn inherit_logs(
        &self,
        holder: MemberId,
        offer: FormerAuditLogs,
        until: Instant,
    ) -> io::Result<bool> {
        let own = self.former_sizes().await?;
        for of in offer.logs {
            if own.contains_key(&of) || !self.has_removed(of) {
                continue;
            }
            let copied = self.copy(of, holder, AuditRequest::FormerFiles(holder, of), until).await;
            if !copied.inspect_err(|error| self.report_not_copied(of, error))? {
                return Ok(false);
            }
            match self.find_change(of, holder).await? {
                Some(why) => {
                    self.report_not_copied(of, &io::Error::other(format!("the copy of {holder}: {why}")))
                }
                None => self.finish_copy(of, holder).await?,
            }
        }
        Ok(offer.is_settled)
    }

    /// A copy is never replaced, so a changed one must not take the place of another holder's.
    async fn find_change(&self, of: MemberId, holder: MemberId) -> io::Result<Option<String>> {
        let held = self.with_head_file(move |file| file.get(of)).await.map_err(io::Error::other)?;
        let heads = Holders { of, answers: vec![(self.cx.me, Ok(held))] }.ends();
        let copy = former::unfinished(&self.dir, of, holder);
        let result = blocking(move || crate::audit::verify(&copy, &heads)).await?;
        Ok(result.problems.into_iter().next())
    }

    async fn finish_copy(&self, of: MemberId, source: MemberId) -> io::Result<()> {
        let (dir, mut copies) = (self.dir.clone(), self.former.copies.lock().await);
        blocking(move || former::finish(&dir, of, source)).await?;
        copies.retain(|(author, _), _| *author != of);
        self.former.is_tidy.store(false, Relaxed);
        Ok(())
    }

    /// Continues the copy of a log. True if it has all files that `list` has returned, and false if the time is up.
    async fn copy(
        &self,
        of: MemberId,
        source: MemberId,
        list: AuditRequest,
        until: Instant,
    ) -> io::Result<bool> {
        loop {
            let AuditAnswer::Files(listing) = self.ask(source, list.clone()).await? else {
                return Err(unexpected());
            };
            let is_done = self.copy_files(of, source, listing).await?;
            if is_done || self.cx.clock.now() >= until {
                return Ok(is_done);
            }
        }
    }

    /// False if the files have to be listed again, because the time is up or the source has deleted one.
    async fn copy_files(&self, of: MemberId, source: MemberId, listing: AuditListing) -> io::Result<bool> {
        let AuditListing { files, is_written } = listing;
        let bytes = files.iter().fold(0u64, |sum, (_, length)| sum.saturating_add(*length));
        if !is_written || files.is_empty() {
            return Err(io::Error::other(format!("{source} cannot write the log, or has none")));
        }
        if bytes.saturating_sub(limits::AUDIT_READ_MAX_BYTES) > self.keep_bytes() {
            return Err(io::Error::other(format!("its {} MiB exceed audit_keep_mib", bytes >> 20)));
        }
        let Ok(mut copies) = timeout(2 * AUDIT_COPY_STEP, self.former.copies.lock()).await else {
            return Ok(false);
        };
        let (copy, begun) = (former::unfinished(&self.dir, of, source), self.cx.clock.now());
        copies.insert((of, source), begun);
        let (dir, mut is_late) = (copy.clone(), false);
        let here = |error: io::Error| io::Error::other(format!("{} cannot store it: {error}", self.cx.me));
        for (name, mut part) in blocking(move || former::missing_parts(&dir, files)).await.map_err(here)? {
            while !part.is_empty() {
                if is_late {
                    return Ok(false);
                }
                let request = match of == source {
                    true => AuditRequest::Read(source, name.clone(), part.start),
                    false => AuditRequest::FormerRead(source, of, name.clone(), part.start),
                };
                let mut page = match self.ask(source, request).await? {
                    AuditAnswer::Page(page) if !page.is_empty() => page,
                    _ => return Ok(false),
                };
                page.truncate((part.end - part.start) as usize);
                let (dir, name, offset) = (copy.clone(), name.clone(), part.start);
                part.start += page.len() as u64;
                blocking(move || former::write(&dir, &name, offset, &page)).await.map_err(here)?;
                is_late = self.cx.clock.now() >= begun + AUDIT_COPY_STEP;
            }
        }
        Ok(true)
    }
}
