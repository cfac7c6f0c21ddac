//! How far the audit log is on disk, and which requests wait for more.

use keyraft_protocol::AuditHead;
use tokio::sync::oneshot;

#[derive(Default)]
pub(super) struct WriteStatus {
    /// The number of records that were synced since the start.
    pub synced: u64,
    /// The last of them.
    pub head: Option<AuditHead>,
    /// Why the next ones are not.
    pub problem: Option<String>,
    /// True when the member writes its last records.
    pub is_closed: bool,
    /// The positions of the records that requests wait for. Empty while there is a problem.
    waiting: Vec<(u64, oneshot::Sender<()>)>,
}

impl WriteStatus {
    /// The receiver gets a value when the record is synced, and is closed if there is a problem before that.
    pub fn wait_for(&mut self, position: u64) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        if position <= self.synced {
            let _ = sender.send(());
        } else if self.problem.is_none() {
            self.waiting.push((position, sender));
        }
        receiver
    }

    pub fn is_awaited(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the requests that waited for these records, to be woken outside of the lock.
    pub fn add_synced(&mut self, count: usize, head: AuditHead) -> Vec<oneshot::Sender<()>> {
        let synced = self.synced + count as u64;
        (self.synced, self.head) = (synced, Some(head));
        self.waiting.extract_if(.., |(position, _)| *position <= synced).map(|(_, sender)| sender).collect()
    }

    pub fn set_problem(&mut self, problem: String) {
        self.problem = Some(problem);
        self.waiting.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use oneshot::error::TryRecvError::{Closed, Empty};

    #[test]
    fn request_waits_until_its_own_record_is_synced_or_there_is_a_problem() {
        let mut status = WriteStatus::default();
        let [mut third, mut second] = [3, 2].map(|position| status.wait_for(position));
        for sender in status.add_synced(2, AuditHead { kept_from: 1, seq: 2, hash: [0; 32] }) {
            sender.send(()).expect("is awaited");
        }
        assert_eq!((second.try_recv(), third.try_recv(), status.is_awaited()), (Ok(()), Err(Empty), true));
        status.set_problem("the disk is full".into());
        assert_eq!(third.try_recv(), Err(Closed));
        assert_eq!([2, 3].map(|position| status.wait_for(position).try_recv()), [Ok(()), Err(Closed)]);
        assert!(!status.is_awaited());
    }
}
