//! When the leader sends its next request to a follower. Each request costs both sides far more than an entry in it does.
//!
//! A request without entries only tells of a commit. After routine entries, it waits briefly for the next request, which
//! says the same and replaces it.
//!
//! No follower has to apply a change of values unless it has callers that read or watch. Such a follower is told at once.
//! The others are told later, and one that the quorum has done without gets its further entries in batches. That ends as
//! soon as the quorum needs it again, or it has a caller.

use futures::stream::{Stream, StreamExt};
use keyraft_core::domain::MemberId;
use keyraft_core::limits::{APPEND_ENTRIES_MAX, COMMIT_NOTICE_DELAY};
use keyraft_state::Command;
use keyraft_state::raft::{TypeConfig, command_of, is_routine};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// How much later a follower without callers may learn of a change of values.
const UNATTENDED_DELAY: Duration = Duration::from_millis(10);
/// For this long after a caller's request, a follower counts as having callers. An idle watch asks more often.
const CALLERS_MEMORY: Duration = Duration::from_secs(3);

/// What the requests to all followers share.
#[derive(Default)]
pub(super) struct Pacing {
    /// When each follower has last asked on behalf of a caller.
    asked: Mutex<BTreeMap<MemberId, Instant>>,
    first_caller: Notify,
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
    /// Entries wait too.
    Batch,
}

/// `is_busy` is true if the request has closely followed another, which makes a further one likely.
fn next_after(request: &AppendEntriesRequest<TypeConfig>, is_busy: bool, has_callers: bool) -> Next {
    let AppendEntriesRequest { entries, leader_commit, .. } = request;
    let commands = || entries.iter().filter_map(command_of);
    let is_watched = commands().any(Command::changes_values);
    // The creation of a key waits for every member.
    let has_keys =
        commands().any(|it| matches!(it, Command::Finalize { .. }) || !it.new_objects().is_empty());
    let was_dispensable = entries
        .first()
        .zip(leader_commit.as_ref())
        .is_some_and(|(first, commit)| first.log_id.index <= commit.index);
    let catches_up = entries.len() as u64 >= APPEND_ENTRIES_MAX / 2;
    match () {
        () if !entries.iter().all(is_routine) || is_watched && has_callers && !is_busy => Next::AtOnce,
        () if !is_watched || has_callers || has_keys => Next::NoticeWaits,
        () if was_dispensable && !catches_up => Next::Batch,
        () => Next::Unattended,
    }
}

impl Pacing {
    pub fn note_caller_at(&self, member: MemberId) {
        let mut asked = self.asked.lock();
        if asked.insert(member, Instant::now()).is_none_or(|at| at.elapsed() >= CALLERS_MEMORY) {
            asked.retain(|_, at| at.elapsed() < CALLERS_MEMORY);
            self.first_caller.notify_waiters();
        }
    }

    fn has_callers(&self, member: MemberId) -> bool {
        self.asked.lock().get(&member).is_some_and(|at| at.elapsed() < CALLERS_MEMORY)
    }

    /// Waits for [`UNATTENDED_DELAY`], or until the follower has a caller.
    async fn wait_unattended(&self, member: MemberId) {
        let attended = async {
            loop {
                let first_caller = self.first_caller.notified();
                if self.has_callers(member) {
                    return;
                }
                first_caller.await;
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
                if next == Next::Batch {
                    next = Next::Unattended;
                    if let Ok(_only_one) = pacing.pause.try_lock() {
                        pacing.wait_unattended(to).await;
                        next = Next::AtOnce;
                    }
                }
                let idle_since = Instant::now();
                let mut request = requests.next().await?;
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
    async fn one_follower_that_the_quorum_has_done_without_gets_its_entries_later() {
        let (requests, pacing) = (|| [(9, change()), (1, change())], Arc::<Pacing>::default());
        assert_eq!(sent(pacing.clone(), false, requests()).await, [(0, 0), (1, 0)]);
        assert_eq!(sent(pacing.clone(), true, requests()).await, [(0, 0), (1, 9)]);
        let _other_pauses = pacing.pause.lock().await;
        assert_eq!(sent(pacing.clone(), true, requests()).await, [(0, 0), (1, 0)]);
    }
}
