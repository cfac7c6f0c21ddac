//! Group commit: proposals that arrive while others are being committed are passed to Raft together, so that they share
//! their syncs and requests on all members.

use super::state_machine::StateMachine;
use keyraft_core::limits::{EXPECTED_PROPOSAL_WAIT, PROPOSAL_DELAY_MAX, RAFT_QUEUE_MAX};
use keyraft_state::Command;
use keyraft_state::raft::{LeaderId, TypeConfig};
use openraft::Raft;
use openraft::type_config::alias::WriteResponderOf;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

/// A command for the log.
pub(super) struct Proposal {
    pub command: Command,
    /// If it is set, the command is refused in any other term.
    pub term: Option<u64>,
    pub responder: WriteResponderOf<TypeConfig>,
    /// Closed when the proposer has its result, or has stopped waiting.
    pub answered: oneshot::Receiver<()>,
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

/// The queue of proposals. Its task ends when this is dropped.
pub(super) struct Proposals {
    pub queue: mpsc::Sender<Proposal>,
    expected: watch::Sender<usize>,
}

impl Proposals {
    pub(super) fn start(raft: Raft<TypeConfig, StateMachine>) -> Self {
        let (queue, proposals) = mpsc::channel(RAFT_QUEUE_MAX as usize);
        let expected = watch::Sender::new(0);
        tokio::spawn(submit_in_batches(raft, proposals, expected.subscribe()));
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
) {
    let (mut batch, mut previous) = (Vec::new(), None);
    while let Some(first) = proposals.recv().await {
        batch.push(first);
        // Whether these waits end in time changes only the size of the batch.
        if let Some(previous) = previous.take() {
            let _ = timeout(PROPOSAL_DELAY_MAX, previous).await;
        }
        let _ = timeout(EXPECTED_PROPOSAL_WAIT, expected.wait_for(|count| *count == 0)).await;
        batch.extend(std::iter::from_fn(|| proposals.try_recv().ok()).take(RAFT_QUEUE_MAX as usize));
        for Proposal { command, term, responder, answered } in batch.drain(..) {
            let write = raft.write(command).responder(responder);
            let write = match term {
                Some(term) => write.with_leader(LeaderId { term }),
                None => write,
            };
            if write.await.is_err() {
                // Raft has stopped. The proposers learn it because their responders are dropped.
                return;
            }
            previous = Some(answered);
        }
    }
}
