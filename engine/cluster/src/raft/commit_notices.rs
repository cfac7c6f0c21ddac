//! A request without entries only tells a follower of a commit. After routine entries, it waits briefly for the next
//! request, which says the same and replaces it.
//!
//! Watches at the follower wait for that notice. So after a change of values it only waits if that change has closely
//! followed another request, which makes a further one likely.

use futures::stream::{Stream, StreamExt};
use keyraft_core::limits::COMMIT_NOTICE_DELAY;
use keyraft_state::Command;
use keyraft_state::raft::{TypeConfig, command_of, is_routine};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout};

pub(super) fn merge_commit_notices<S>(requests: S) -> impl Stream<Item = S::Item>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    futures::stream::unfold((requests.fuse(), false), async |(mut requests, mut may_wait)| {
        let idle_since = Instant::now();
        let mut request = requests.next().await?;
        let is_busy = idle_since.elapsed() <= COMMIT_NOTICE_DELAY;
        if may_wait
            && request.entries.is_empty()
            && let Ok(Some(next)) = timeout(COMMIT_NOTICE_DELAY, requests.next()).await
        {
            request = next;
        }
        if !request.entries.is_empty() {
            let is_watched = request.entries.iter().filter_map(command_of).any(Command::changes_values);
            may_wait = request.entries.iter().all(is_routine) && (is_busy || !is_watched);
        }
        Some((request, (requests, may_wait)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::UnixMillis;
    use keyraft_core::domain::MemberId;
    use keyraft_state::raft::{Entry, Vote};
    use openraft::EntryPayload;
    use openraft::testing::common::log_id;
    use std::time::Duration;

    /// Each request has the pause before it in ms, and its entry. Returns the positions of those that are sent, with the
    /// ms for which they have waited.
    async fn sent<const N: usize>(requests: [(u64, Option<Command>); N]) -> Vec<(u64, u128)> {
        let (sender, receiver) = futures::channel::mpsc::unbounded();
        let (start, mut arrivals) = (Instant::now(), Vec::new());
        let send = async {
            for (at, (pause, command)) in (0..).zip(requests) {
                if pause > 0 {
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                }
                let id = log_id::<TypeConfig>(1, 1, at);
                let entry =
                    command.map(|command| Entry { log_id: id, payload: EntryPayload::Normal(command) });
                let (vote, entries) = (Vote::new(1, 1), Vec::from_iter(entry));
                let request =
                    AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: Some(id) };
                sender.unbounded_send(request).expect("is open");
                arrivals.push(start.elapsed());
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            sender.close_channel();
        };
        let merged = merge_commit_notices(receiver);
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
            sent(requests).await,
            [(0, 0), (2, 0), (3, COMMIT_NOTICE_DELAY.as_millis()), (4, 0), (5, 0)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn followers_learn_at_once_of_a_change_of_values_that_comes_alone() {
        let change = || Some(Command::ExpireLeases(UnixMillis(0), Vec::new()));
        let requests =
            [(9, change()), (0, None), (0, change()), (0, None), (0, change()), (9, change()), (0, None)];
        assert_eq!(sent(requests).await, [(0, 0), (1, 0), (2, 0), (4, 0), (5, 0), (6, 0)]);
    }
}
