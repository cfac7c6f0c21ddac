//! Starts a new cluster epoch with one survivor, on the store of a member that is not running. The Raft state
//! of the lost majority (voters and leader) is discarded. All entries in this member's log are kept.

use super::ConsensusError;
use super::snapshot_store::blocking;
use futures::future::BoxFuture;
use keyraft_core::clock::Clock;
use keyraft_core::domain::{ContentKey, Envelope, LogIndex, MemberId, MemberInfo};
use keyraft_core::limits::FORCED_GAP;
use keyraft_state::State;
use keyraft_state::log::RaftLog;
use keyraft_state::raft::{LeaderId, LogId, Membership, Vote};
use keyraft_state::store::{Checkpoint, Store};
use openraft::storage::RaftLogStorage;
use openraft::{EmptyNode, EntryPayload, RaftLogReader};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What a member's disk still has of the group.
pub struct SurvivingLog {
    /// The state after every entry in the log, including entries that may not have been committed.
    pub state: State,
    /// The voters according to the last membership entry.
    pub voters: BTreeSet<MemberId>,
    /// The number of entries that this member did not know to be committed.
    pub uncertain: u64,
    last: Option<LogId>,
    is_restored: bool,
    /// True if the member may be on another machine than before.
    is_from_backup: bool,
    vote: Option<Vote>,
    /// The envelopes in the log, which the store may lack.
    pub contents: Vec<(ContentKey, Envelope)>,
}

/// Refuses a log that does not continue the checkpoint without a gap. The missing entries would be lost
/// unnoticed, because the log's reader starts at the first existing entry.
pub(super) async fn check_no_gap(log: &mut RaftLog, checkpoint: Option<LogId>) -> Result<(), ConsensusError> {
    let next_index = |last: Option<LogId>| last.map_or(0, |last| last.index + 1);
    let first = next_index(log.get_log_state().await?.last_purged_log_id);
    if first <= next_index(checkpoint) {
        return Ok(());
    }
    let checkpoint = match checkpoint {
        Some(last) => format!("a checkpoint that ends at entry {}", last.index),
        None => "no checkpoint".to_string(),
    };
    Err(ConsensusError::Gap { first, checkpoint })
}

/// Reads the log and the checkpoint. Changes nothing.
pub fn read_surviving_log<'a>(
    log: &'a mut RaftLog,
    store: &'a Arc<dyn Store>,
) -> BoxFuture<'a, Result<SurvivingLog, ConsensusError>> {
    Box::pin(async move {
        let checkpoint_store = store.clone();
        let checkpoint = blocking(move || checkpoint_store.load_checkpoint()).await?.unwrap_or_default();
        let Checkpoint { mut last, mut membership, mut state } = checkpoint;
        check_no_gap(log, last).await?;
        let mut contents = Vec::new();
        let committed = log.read_committed().await?;
        let log_state = log.get_log_state().await?;
        let end = log_state.last_log_id.map_or(0, |last| last.index + 1);
        let mut next = last.map_or(0, |last| last.index + 1);
        let committed_end = committed.max(last).map_or(0, |id| id.index + 1);
        let uncertain = end.saturating_sub(committed_end);
        let mut reader = log.get_log_reader().await;
        let vote = reader.read_vote().await?;
        while next < end {
            let entries = reader.limited_get_log_entries(next, end).await?;
            if entries.first().is_none_or(|entry| entry.log_id.index != next) {
                return Err(ConsensusError::stopped(format!("log entry {next} is missing")));
            }
            for entry in entries {
                next = entry.log_id.index + 1;
                last = Some(entry.log_id);
                match entry.payload {
                    EntryPayload::Blank => {}
                    EntryPayload::Membership(voters) => {
                        membership = Membership::new(Some(entry.log_id), voters);
                    }
                    EntryPayload::Normal(command) => {
                        contents.extend(state.apply(LogIndex(entry.log_id.index), command).contents);
                    }
                }
                state.skip(LogIndex(entry.log_id.index));
            }
        }
        let voters = membership.membership().voter_ids().map(MemberId).collect();
        Ok(SurvivingLog {
            state,
            voters,
            uncertain,
            last,
            is_restored: false,
            is_from_backup: false,
            vote,
            contents,
        })
    })
}

impl SurvivingLog {
    /// A checkpoint without a log. Its envelopes must already be in the store.
    pub fn of_checkpoint(checkpoint: Checkpoint) -> Self {
        let Checkpoint { last, membership, state } = checkpoint;
        let voters = membership.membership().voter_ids().map(MemberId).collect();
        Self {
            state,
            voters,
            uncertain: 0,
            last,
            is_restored: false,
            is_from_backup: false,
            vote: None,
            contents: Vec::new(),
        }
    }

    /// The same for the checkpoint of a backup, whose writer's machine counts as lost.
    pub fn of_backup(checkpoint: Checkpoint) -> Self {
        Self { is_from_backup: true, ..Self::of_checkpoint(checkpoint) }
    }

    /// Makes the new epoch that of a restored group, which suspends its clients.
    pub fn mark_as_restored(&mut self) {
        self.is_restored = true;
    }

    /// Replaces the old epoch by a new one whose only member and voter is `me`, with the data in `info`. If
    /// this is interrupted at any point, the store contains the old epoch or the new one, and repeating it
    /// completes the change.
    pub async fn force_new_cluster(
        self,
        me: MemberId,
        info: MemberInfo,
        log: &mut RaftLog,
        store: &Arc<dyn Store>,
    ) -> Result<(), ConsensusError> {
        let last_term = self.last.map_or(0, |last| last.leader_id.term);
        let term = self.vote.map_or(0, |vote| vote.leader_id.term).max(last_term) + 1;
        let index = self.last.map_or(0, |last| last.index) + FORCED_GAP;
        let last = LogId::new(LeaderId { term }, index);
        let mut state =
            self.state.survived_by(me, info, LogIndex(index)).ok_or(ConsensusError::NotAMember(me))?;
        let now = Clock.unix();
        if self.is_restored {
            state.begin_as_restored(&self.state, now);
        }
        state.retire_lost_machines(&self.state, self.is_from_backup);
        let no_random = |error| ConsensusError::stopped(format!("the system has no random bytes: {error}"));
        state.skip_random_ids(
            now,
            getrandom::u64().map_err(no_random)?,
            getrandom::u32().map_err(no_random)?,
        );
        let nodes = BTreeMap::from([(me.0, EmptyNode {})]);
        let voters = openraft::Membership::new(vec![BTreeSet::from([me.0])], nodes)
            .map_err(|error| ConsensusError::Settings(error.to_string()))?;
        let membership = Membership::new(Some(last), voters);
        let checkpoint = Checkpoint { last: Some(last), membership, state };
        // The vote is written first, because a log must not contain a term later than the vote's.
        log.save_vote(&Vote::new(term, me.0)).await?;
        let (store, contents) = (store.clone(), self.contents);
        blocking(move || {
            store.put_contents(&contents)?;
            store.save_checkpoint(&checkpoint)
        })
        .await?;
        log.purge(last).await?;
        Ok(())
    }
}
