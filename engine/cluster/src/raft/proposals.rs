//! Group commit: proposals that arrive while others are being committed are passed to Raft together, so that they share
//! their syncs and requests on all members.

use super::applied_state::AppliedState;
use super::leadership::Leadership;
use super::state_machine::StateMachine;
use futures::future::BoxFuture;
use keyraft_core::limits::{EXPECTED_PROPOSAL_WAIT, MEMBER_DEAD, PROPOSAL_DELAY_MAX, RAFT_QUEUE_MAX};
use keyraft_state::Command;
use keyraft_state::raft::{LeaderId, TypeConfig};
use openraft::Raft;
use openraft::type_config::alias::WriteResponderOf;
use std::sync::Weak;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

/// A command for the log.
pub(super) struct Proposal {
    pub command: Command,
    /// If it is set, the command is refused in any other term.
    pub term: Option<u64>,
    pub responder: WriteResponderOf<TypeConfig>,
    /// Ends when the next batch need not wait for this proposal any more.
    pub settled: BoxFuture<'static, ()>,
}

/// Counts a proposal that is about to be made, until it is dropped.
pub struct ExpectedProposal(watch::Sender<usize>);

impl Drop for ExpectedProposal {
    fn drop(&mut self) {
        self.0.send_if_modified(|count| {
            *count -= 1;
            *count == 0
        });
    }
}

/// Begins each term of this member with a random entry, by which its history can be told from another with the same term.
#[derive(derive_new::new)]
pub(super) struct TermMarker {
    /// The task ends after the node, and must not keep its store open.
    state: Weak<AppliedState>,
    leadership: watch::Receiver<Leadership>,
    /// The term and the time of the last proposal, which Raft may have refused.
    #[new(default)]
    proposed: Option<(u64, Instant)>,
}

impl TermMarker {
    /// Nobody waits for the entry, so it is committed together with the proposals that follow.
    async fn mark_if_due(&mut self, raft: &Raft<TypeConfig, StateMachine>) {
        let Leadership { term, ready, .. } = *self.leadership.borrow_and_update();
        let is_under_way = self.proposed.is_some_and(|(of, at)| of == term && at.elapsed() < MEMBER_DEAD);
        let mut random = [0; 16];
        if ready
            && !is_under_way
            && self
                .state
                .upgrade()
                .is_some_and(|state| state.read(|state| state.history().lacks_mark_of(term)))
            && getrandom::fill(&mut random).is_ok()
            && raft.write(Command::MarkTerm(random)).with_leader(LeaderId { term }).await.is_ok()
        {
            self.proposed = Some((term, Instant::now()));
        }
    }
}

/// The queue of proposals. Its task ends when this is dropped.
pub(super) struct Proposals {
    pub queue: mpsc::Sender<Proposal>,
    expected: watch::Sender<usize>,
}

impl Proposals {
    pub(super) fn start(raft: Raft<TypeConfig, StateMachine>, marker: TermMarker) -> Self {
        let (queue, proposals) = mpsc::channel(RAFT_QUEUE_MAX as usize);
        let expected = watch::Sender::new(0);
        tokio::spawn(submit_in_batches(raft, proposals, expected.subscribe(), marker));
        Self { queue, expected }
    }

    pub(super) fn expect(&self) -> ExpectedProposal {
        self.expected.send_if_modified(|count| {
            *count += 1;
            false
        });
        ExpectedProposal(self.expected.clone())
    }
}

async fn submit_in_batches(
    raft: Raft<TypeConfig, StateMachine>,
    mut proposals: mpsc::Receiver<Proposal>,
    mut expected: watch::Receiver<usize>,
    mut marker: TermMarker,
) {
    let (mut batch, mut previous) = (Vec::new(), None);
    loop {
        tokio::select! {
            first = proposals.recv() => match first {
                Some(first) => batch.push(first),
                None => return,
            },
            Ok(()) = marker.leadership.changed() => {}
        }
        marker.mark_if_due(&raft).await;
        if batch.is_empty() {
            continue;
        }
        // Whether these waits end in time changes only the size of the batch.
        if let Some(previous) = previous.take() {
            let _ = timeout(PROPOSAL_DELAY_MAX, previous).await;
        }
        let _ = timeout(EXPECTED_PROPOSAL_WAIT, expected.wait_for(|count| *count == 0)).await;
        batch.extend(std::iter::from_fn(|| proposals.try_recv().ok()).take(RAFT_QUEUE_MAX as usize));
        for Proposal { command, term, responder, settled } in batch.drain(..) {
            let write = raft.write(command).responder(responder);
            let write = match term {
                Some(term) => write.with_leader(LeaderId { term }),
                None => write,
            };
            if write.await.is_err() {
                // Raft has stopped. The proposers learn it because their responders are dropped.
                return;
            }
            previous = Some(settled);
        }
    }
}
