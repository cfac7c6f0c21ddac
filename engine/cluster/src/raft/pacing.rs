//! When the leader sends its next request to a follower. Each request costs both sides far more than an entry in it does.
//!
//! A request without entries only tells of a commit. After routine entries, it waits briefly for the next request, which
//! says the same and replaces it.
//!
//! No follower has to apply a change of values unless it has callers that read or watch. Such a follower is told at once.
//! The others are told later, and one that answers only after the quorum has committed gets its further entries in
//! batches. That ends as soon as the quorum needs it again, it has a caller, or a change waits for every member.

use futures::stream::{Stream, StreamExt};
use keyraft_core::domain::MemberId;
use keyraft_core::limits::{APPEND_ENTRIES_MAX, CALLERS_MEMORY, COMMIT_NOTICE_DELAY};
use keyraft_state::Command;
use keyraft_state::raft::{TypeConfig, command_of, is_routine};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// How much later a follower without callers may learn of a change of values.
const UNATTENDED_DELAY: Duration = Duration::from_millis(10);

/// What the requests to all followers share.
#[derive(Default)]
pub(super) struct Pacing {
    /// When each follower has last asked on behalf of a caller.
    asked: Mutex<BTreeMap<MemberId, Instant>>,
    /// When a change that waits for every member was last proposed.
    all_needed: Mutex<Option<Instant>>,
    /// Ends the waits, after one of these two has begun to matter.
    needed: Notify,
    /// The latest commit in a request to any follower.
    committed: AtomicU64,
    /// Only one follower pauses at a time, so that the others remain a quorum.
    pause: tokio::sync::Mutex<()>,
}

/// What follows a request with entries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    AtOnce,
    /// A notice of a commit waits briefly for further entries.
    NoticeWaits,
    /// It waits longer, unless the follower gets a caller.
    Unattended,
    /// Entries wait too, if the entry with this index was committed before the follower's answer.
    Batch(u64),
}

/// The creation of a key waits for every member.
fn creates_keys(command: &Command) -> bool {
    matches!(command, Command::Finalize { .. }) || !command.new_objects().is_empty()
}

/// `is_busy` is true if the request has closely followed another, which makes a further one likely.
fn next_after(request: &AppendEntriesRequest<TypeConfig>, is_busy: bool, has_callers: bool) -> Next {
    let entries = &request.entries;
    let commands = || entries.iter().filter_map(command_of);
    let is_watched = commands().any(Command::changes_values);
    let catches_up = entries.len() as u64 >= APPEND_ENTRIES_MAX / 2;
    match entries.first() {
        _ if !entries.iter().all(is_routine) || is_watched && has_callers && !is_busy => Next::AtOnce,
        _ if !is_watched || has_callers || commands().any(creates_keys) => Next::NoticeWaits,
        Some(first) if !catches_up => Next::Batch(first.log_id.index),
        _ => Next::Unattended,
    }
}

impl Pacing {
    pub fn note_caller_at(&self, member: MemberId) {
        let mut asked = self.asked.lock();
        if asked.insert(member, Instant::now()).is_none_or(|at| at.elapsed() >= CALLERS_MEMORY) {
            asked.retain(|_, at| at.elapsed() < CALLERS_MEMORY);
            self.needed.notify_waiters();
        }
    }

    pub fn note_proposal(&self, command: &Command) {
        if !command.is_routine() || creates_keys(command) {
            *self.all_needed.lock() = Some(Instant::now());
            self.needed.notify_waiters();
        }
    }

    /// A wait that begins after the proposal, but before its entry is sent, must end too.
    fn is_needed(&self, member: MemberId) -> bool {
        self.has_callers(member) || self.all_needed.lock().is_some_and(|at| at.elapsed() < UNATTENDED_DELAY)
    }

    fn has_callers(&self, member: MemberId) -> bool {
        self.asked.lock().get(&member).is_some_and(|at| at.elapsed() < CALLERS_MEMORY)
    }

    /// Waits for [`UNATTENDED_DELAY`], or until the follower is needed.
    async fn wait_unattended(&self, member: MemberId) {
        let attended = async {
            loop {
                let needed = self.needed.notified();
                if self.is_needed(member) {
                    return;
                }
                needed.await;
            }
        };
        let _ = timeout(UNATTENDED_DELAY, attended).await;
    }

    /// The requests to a follower, which openraft makes when they are asked for.
    pub fn pace<S>(self: Arc<Self>, to: MemberId, requests: S) -> impl Stream<Item = S::Item>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    {
        futures::stream::unfold(
            (self, requests.fuse(), Next::AtOnce),
            move |(pacing, mut requests, mut next)| async move {
                if let Next::Batch(first) = next {
                    next = Next::Unattended;
                    if first <= pacing.committed.load(Relaxed)
                        && let Ok(_only_one) = pacing.pause.try_lock()
                    {
                        pacing.wait_unattended(to).await;
                        next = Next::AtOnce;
                    }
                }
                let idle_since = Instant::now();
                let mut request = requests.next().await?;
                pacing.committed.store(request.leader_commit.map_or(0, |commit| commit.index), Relaxed);
                let is_busy = idle_since.elapsed() <= COMMIT_NOTICE_DELAY;
                if request.entries.is_empty() && next != Next::AtOnce {
                    tokio::select! {
                        biased;
                        later = requests.next() => request = later.unwrap_or(request),
                        () = sleep(COMMIT_NOTICE_DELAY), if next == Next::NoticeWaits => {}
                        () = pacing.wait_unattended(to), if next == Next::Unattended => {}
                    }
                }
                if !request.entries.is_empty() {
                    next = next_after(&request, is_busy, pacing.has_callers(to));
                }
                Some((request, (pacing, requests, next)))
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::UnixMillis;
    use keyraft_state::raft::{Entry, Vote};
    use openraft::EntryPayload;
    use openraft::testing::common::log_id;

    const FOLLOWER: MemberId = MemberId(2);

    fn change() -> Option<Command> {
        Some(Command::ExpireLeases(UnixMillis(0), Vec::new()))
    }

    /// Each request has the pause before it in ms, and its entry. Returns the positions of those that are sent, with the
    /// ms for which they have waited. `is_late` is true if other members have committed each entry before.
    async fn sent<const N: usize>(
        pacing: Arc<Pacing>,
        is_late: bool,
        requests: [(u64, Option<Command>); N],
    ) -> Vec<(u64, u128)> {
        let (sender, receiver) = futures::channel::mpsc::unbounded();
        let (start, mut arrivals) = (Instant::now(), Vec::new());
        let send = async {
            for (at, (pause, command)) in (0..).zip(requests) {
                if pause > 0 {
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                }
                let (id, commit) =
                    (log_id::<TypeConfig>(1, 1, at + u64::from(!is_late)), log_id::<TypeConfig>(1, 1, at));
                let entry =
                    command.map(|command| Entry { log_id: id, payload: EntryPayload::Normal(command) });
                let (vote, entries) = (Vote::new(1, 1), Vec::from_iter(entry));
                let request =
                    AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: Some(commit) };
                sender.unbounded_send(request).expect("is open");
                arrivals.push(start.elapsed());
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            sender.close_channel();
        };
        let merged = pacing.pace(FOLLOWER, receiver);
        let times = merged.map(|request| (request.leader_commit.expect("is set").index, start.elapsed()));
        let ((), times) = tokio::join!(send, times.collect::<Vec<_>>());
        times.into_iter().map(|(at, time)| (at, (time - arrivals[at as usize]).as_millis())).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn commit_notice_after_routine_entries_is_replaced_or_sent_after_a_delay() {
        let routine = || Some(Command::Finalize { finalizations: Vec::new() });
        let removal = Some(Command::RemoveMember { member: MemberId(2) });
        let requests = [(9, routine()), (0, None), (0, routine()), (0, None), (9, removal), (0, None)];
        assert_eq!(
            sent(Arc::default(), false, requests).await,
            [(0, 0), (2, 0), (3, COMMIT_NOTICE_DELAY.as_millis()), (4, 0), (5, 0)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_follower_with_callers_learns_at_once_of_a_change_of_values_that_comes_alone() {
        let requests =
            || [(9, change()), (0, None), (0, change()), (0, None), (0, change()), (9, change()), (0, None)];
        let pacing = Arc::<Pacing>::default();
        assert_eq!(sent(pacing.clone(), false, requests()).await, [(0, 0), (2, 0), (4, 0), (5, 0), (6, 10)]);
        pacing.note_caller_at(FOLLOWER);
        assert_eq!(sent(pacing, false, requests()).await, [(0, 0), (1, 0), (2, 0), (4, 0), (5, 0), (6, 0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn first_caller_of_a_follower_ends_its_wait() {
        for (is_late, second) in [(false, None), (true, change())] {
            let pacing = Arc::<Pacing>::default();
            let ask = async {
                sleep(Duration::from_millis(13)).await;
                pacing.note_caller_at(FOLLOWER);
            };
            let (sent, ()) = tokio::join!(sent(pacing.clone(), is_late, [(9, change()), (1, second)]), ask);
            assert_eq!(sent, [(0, 0), (1, 3)]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn change_that_waits_for_every_member_ends_a_pause() {
        let removal = || Command::RemoveMember { member: MemberId(3) };
        for (proposed, waited) in [(removal(), 3), (change().expect("is a command"), 9)] {
            let pacing = Arc::<Pacing>::default();
            let propose = async {
                sleep(Duration::from_millis(13)).await;
                pacing.note_proposal(&proposed);
            };
            let (sent, ()) =
                tokio::join!(sent(pacing.clone(), true, [(9, change()), (1, change())]), propose);
            assert_eq!(sent, [(0, 0), (1, waited)]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn follower_pauses_if_another_has_learned_of_the_commit_before_it_answers() {
        let request = |index: u64, command: Option<Command>| AppendEntriesRequest {
            vote: Vote::new(1, 1),
            prev_log_id: None,
            leader_commit: Some(log_id::<TypeConfig>(1, 1, index - u64::from(command.is_some()))),
            entries: Vec::from_iter(command.map(|command| Entry {
                log_id: log_id::<TypeConfig>(1, 1, index),
                payload: EntryPayload::Normal(command),
            })),
        };
        let pacing = Arc::<Pacing>::default();
        let requests =
            || futures::stream::iter([request(1, change()), request(1, None), request(2, change())]);
        let mut followers = [2, 3].map(|id| Box::pin(pacing.clone().pace(MemberId(id), requests())));
        let mut waited = Vec::new();
        for follower in [0, 1, 0, 1] {
            let start = Instant::now();
            followers[follower].next().await.expect("has a request");
            waited.push(start.elapsed());
        }
        assert_eq!(waited, [Duration::ZERO, Duration::ZERO, Duration::ZERO, UNATTENDED_DELAY]);
    }

    #[tokio::test(start_paused = true)]
    async fn one_follower_that_the_quorum_has_done_without_gets_its_entries_later() {
        let (requests, pacing) = (|| [(9, change()), (1, change())], Arc::<Pacing>::default());
        assert_eq!(sent(pacing.clone(), false, requests()).await, [(0, 0), (1, 0)]);
        assert_eq!(sent(pacing.clone(), true, requests()).await, [(0, 0), (1, 9)]);
        let _other_pauses = pacing.pause.lock().await;
        assert_eq!(sent(pacing.clone(), true, requests()).await, [(0, 0), (1, 0)]);
    }
}
