//! Verifies and searches a log for an operator that is limited to partitions, and so may not read it. A member runs one
//! search at a time, which outlasts the requests that wait for it.

use crate::audit::chain::former;
use crate::audit::recording::callers::MEMBER_LIST;
use crate::audit::{AuditLog, Excerpt, GapKind, GapSearch, Holders, LogFiles, Record, Search};
use crate::blocking::{BlockingTask, spawn_blocking};
use keyraft_core::domain::{ClusterEpoch, MemberId, ObjectClass, ObjectId, PartitionId};
use keyraft_protocol::{ApiError, ApiResult, AuditAnswer, AuditSearch, FailureKind};
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::timeout;

/// How long a request waits for its turn, and for the search that runs.
const AUDIT_SEARCH_STEP: Duration = Duration::from_millis(500);
/// The results that wait for their requests.
const AUDIT_RESULTS_MAX: usize = 16;
/// The newest gaps, and the newest lists of members, that an excerpt has.
const AUDIT_EXCERPT_ROWS_MAX: usize = 1000;

/// A caller that guesses another's nonce must still be allowed to ask about the key.
type SearchId = (u64, MemberId, PartitionId, ObjectId);

#[derive(Default)]
pub(crate) struct Searches {
    running: Option<(SearchId, BlockingTask<io::Result<AuditAnswer>>)>,
    results: VecDeque<(SearchId, io::Result<AuditAnswer>)>,
}

impl AuditLog {
    /// The policy has only checked the partition. Anybody can import the public key of another partition's key, which has
    /// the same fingerprint.
    pub(super) async fn check_searched_key(&self, search: &AuditSearch) -> ApiResult<()> {
        self.quorum.wait_read_index_with_retry().await?;
        let text = format!("the partition has no private or secret key {}", search.key);
        let class = self.searched_class(search).filter(|class| class.is_resident());
        class.map(drop).ok_or_else(|| ApiError::new(FailureKind::Refused, text))
    }

    fn searched_class(&self, &AuditSearch { partition, key, .. }: &AuditSearch) -> Option<ObjectClass> {
        self.cx.state.read(|state| match state.content_in(partition, key) {
            Some(_) => state.object(key).map(|row| row.class),
            None => state.deleted().kept_in(partition, key).ok().map(|row| row.class),
        })
    }

    pub(super) async fn search(&self, request: &AuditSearch) -> io::Result<AuditAnswer> {
        let Ok(mut searches) = timeout(AUDIT_SEARCH_STEP, self.searches.lock()).await else {
            return Ok(AuditAnswer::Unfinished);
        };
        let id = (request.nonce, request.of, request.partition, request.key);
        let Searches { running, results } = &mut *searches;
        if running.is_none() && results.iter().all(|(of, _)| *of != id) {
            let job = self.prepare_search(request).await?;
            *running = Some((id, spawn_blocking(move || job.run())));
        }
        if let Some((of, task)) = running.as_mut()
            && let Ok(result) = timeout(AUDIT_SEARCH_STEP, task).await
        {
            results.truncate(AUDIT_RESULTS_MAX - 1);
            results.push_front((*of, result.flatten()));
            *running = None;
        }
        let result = results.iter().position(|(of, _)| *of == id).and_then(|at| results.remove(at));
        result.map_or(Ok(AuditAnswer::Unfinished), |(_, result)| result)
    }

    async fn prepare_search(&self, request: &AuditSearch) -> io::Result<Job> {
        let AuditSearch { of, key, .. } = *request;
        let is_own = of == self.cx.me;
        let log = if is_own { self.dir.clone() } else { former::directory(&self.dir, of) };
        let listed = log.clone();
        let first = super::fetch::blocking(move || Ok(LogFiles::list(&listed)?.first())).await?;
        // The heads come before the files, so that a growing log contains all of them.
        let holders = Holders { of, answers: self.audit_heads(of).await };
        let is_written = !is_own || self.write_waiting_records().await;
        if self.fingerprints.needs_token(key) {
            Box::pin(self.fingerprints.compute_in_token(key)).await;
        }
        let mut search = Search::new(request.signatures.clone(), request.data.clone());
        (search.key, search.fingerprint) = (Some(key), self.fingerprints.get(key));
        search.label = self.index.entry(key).map(|entry| entry.label.to_string());
        let (dir, partition) = (self.dir.clone(), self.shown_partition(request.partition));
        let (epoch, members) = (self.cx.epoch, self.cx.members().into_iter().collect());
        let is_private = self.searched_class(request) == Some(ObjectClass::PrivateKey);
        Ok(Job { dir, log, first, holders, is_written, is_private, search, partition, epoch, members })
    }
}

struct Job {
    /// The directory of this member's log.
    dir: PathBuf,
    /// That of the searched log, and its first record before the heads were read.
    log: PathBuf,
    first: Option<u64>,
    holders: Holders,
    is_written: bool,
    /// False for a secret key. No gap changes the answer about a MAC, and without a fingerprint all keys would count.
    is_private: bool,
    search: Search,
    partition: Option<String>,
    epoch: ClusterEpoch,
    members: Vec<MemberId>,
}

impl Job {
    /// The search has to be repeated if a file was deleted under it. Blocks.
    fn run(self) -> io::Result<AuditAnswer> {
        let (log, first) = (self.log.clone(), self.first);
        match self.excerpt() {
            Ok(excerpt) if excerpt.is_intact => Ok(excerpt),
            _ if LogFiles::list(&log)?.first() != first => return Ok(AuditAnswer::Unfinished),
            result => result,
        }
        .and_then(|excerpt| Ok(AuditAnswer::Excerpt(serde_json::to_string(&excerpt)?)))
    }

    fn excerpt(mut self) -> io::Result<Excerpt> {
        let (files, of) = (LogFiles::list(&self.log)?, self.holders.of);
        let heads = if self.log == self.dir { self.holders.heads() } else { self.holders.ends() };
        let mut result = files.verify(&heads)?;
        let is_confirmed = !self.holders.add_to(&mut result).is_empty();
        let (mut gaps, mut lists) = (GapSearch::default(), VecDeque::<Record>::new());
        let (mut is_intact, author) = (result.problems.is_empty(), of.to_string());
        for line in files.lines(0) {
            let Some(record) = line?.record else { continue };
            is_intact &= record.member == author;
            gaps.add(of, &record);
            self.search.add(of, &record);
            if record.action == MEMBER_LIST && lists.front().is_none_or(|last| last.details != record.details)
            {
                let Record { time_ms, action, details, .. } = record;
                lists.truncate(AUDIT_EXCERPT_ROWS_MAX - 1);
                lists.push_front(Record { time_ms, action, details, ..Default::default() });
            }
        }
        let mut gaps = gaps.finish(self.epoch, &self.members);
        gaps.retain(|gap| gap.member == Some(of));
        self.search.select_gaps(&mut gaps);
        gaps.retain(|gap| self.is_private || gap.share.is_none());
        gaps.sort_by_key(|gap| Reverse(gap.until_ms.unwrap_or(u64::MAX)));
        gaps.truncate(AUDIT_EXCERPT_ROWS_MAX);
        Ok(Excerpt {
            evidence: self.search.restrict(self.partition.as_deref(), &mut gaps),
            gaps,
            open_gap: if self.is_written { self.holders.gap() } else { Some(GapKind::Unavailable) },
            lists: lists.into(),
            is_intact,
            is_confirmed,
            former: super::hand_over::with_files(former::list(&self.dir)?),
        })
    }
}
