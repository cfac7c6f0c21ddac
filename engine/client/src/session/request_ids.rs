//! Numbers the changes of a session.
//!
//! The group keeps the results of a client id from its oldest unfinished change on, and refuses all its changes, also that
//! one, once it has [`OUTCOMES_PER_CLIENT_MAX`]. Many callers get there while one of them pauses after a failover. So
//! they continue under another client id before that. They return to the first one as soon as they can, so a session has
//! at most one id more than it has had slow changes at the same time.

use keyraft_core::domain::{ClientId, RequestId};
use keyraft_core::limits::OUTCOMES_PER_CLIENT_MAX;
use keyraft_protocol::Change;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct RequestIds {
    /// The client ids for new changes, in the order of their first use.
    pub clients: Vec<ClientId>,
    last: u64,
    /// The changes in progress. The lowest sequence of a client id is its watermark.
    open: BTreeSet<RequestId>,
}

impl RequestIds {
    /// Numbers a change under the first client id that has room for its result, or else under `new`.
    pub fn open(&mut self, new: Option<ClientId>) -> Option<Change> {
        let sequence = self.last + 1;
        let watermark = |client| {
            let own = RequestId { client, sequence: 0 }..RequestId { client, sequence };
            self.open.range(own).next().map_or(sequence, |oldest| oldest.sequence)
        };
        let has_room = |client: &ClientId| sequence - watermark(*client) < OUTCOMES_PER_CLIENT_MAX as u64;
        let client = self.clients.iter().copied().find(has_room).or(new)?;
        let change = Change { request: RequestId { client, sequence }, watermark: watermark(client) };
        if !self.clients.contains(&client) {
            self.clients.push(client);
        }
        self.last = sequence;
        self.open.insert(change.request);
        Some(change)
    }

    /// The change is never repeated.
    pub fn close(&mut self, request: RequestId) {
        self.open.remove(&request);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::LogIndex;

    const ROOM: u64 = OUTCOMES_PER_CLIENT_MAX as u64;

    fn client(born: u64) -> ClientId {
        ClientId { born: LogIndex(born), nonce: 7 }
    }

    /// The client id, the sequence and the watermark of a change that ends at once.
    fn quick(ids: &mut RequestIds, new: Option<ClientId>) -> Option<(ClientId, u64, u64)> {
        let Change { request, watermark } = ids.open(new)?;
        ids.close(request);
        Some((request.client, request.sequence, watermark))
    }

    #[test]
    fn changes_overtake_a_slow_one_under_another_client_id_and_return() {
        let mut ids = RequestIds::default();
        assert_eq!(ids.open(None), None);
        let slow = ids.open(Some(client(1))).expect("has an id");
        for sequence in 2..=ROOM {
            assert_eq!(quick(&mut ids, None), Some((client(1), sequence, 1)));
        }
        assert_eq!(ids.open(None), None);
        assert_eq!(quick(&mut ids, Some(client(2))), Some((client(2), ROOM + 1, ROOM + 1)));
        // Another thread has asked for an id at the same time.
        assert_eq!(quick(&mut ids, Some(client(3))), Some((client(2), ROOM + 2, ROOM + 2)));
        ids.close(slow.request);
        assert_eq!(quick(&mut ids, None), Some((client(1), ROOM + 3, ROOM + 3)));
        assert_eq!(ids.clients, [client(1), client(2)]);
    }

    #[test]
    fn client_id_that_is_given_again_keeps_its_watermark() {
        let mut ids = RequestIds::default();
        ids.open(Some(client(1))).expect("has an id");
        ids.clients.clear();
        assert_eq!(quick(&mut ids, Some(client(1))), Some((client(1), 2, 1)));
    }
}
