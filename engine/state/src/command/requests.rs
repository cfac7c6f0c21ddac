//! The request table: the results of each client's requests, so that a repeated request is executed once.

use crate::{Rejection, RequestContext, RequestState};
use imbl::OrdMap;
use keyraft_core::domain::{ClientId, Generation, LogIndex, RequestId};
use keyraft_core::limits::{CLIENTS_MAX, OUTCOMES_PER_CLIENT_MAX};
use keyraft_core::mutant;
use keyraft_core::mutant::Mutant;
use serde::{Deserialize, Serialize};

/// Results by client and sequence. The number of clients and of results per client is limited. A result that
/// is still pending is never dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestTable {
    #[serde(deserialize_with = "crate::shared::map")]
    clients: OrdMap<ClientId, ClientRow>,
    /// The latest `born` among dropped clients. An unknown client with the same or an earlier value may be
    /// one of them.
    forgotten: Option<LogIndex>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ClientRow {
    watermark: u64,
    last: LogIndex,
    /// Results that wait to be finalized.
    pending: u64,
    #[serde(deserialize_with = "crate::shared::map")]
    outcomes: OrdMap<u64, Row>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Row {
    parameters: [u8; 16],
    generation: Generation,
    state: RequestState,
}

impl RequestTable {
    /// The clients that have results in the table.
    pub(crate) fn clients(&self) -> Vec<ClientId> {
        self.clients.keys().copied().collect()
    }

    /// The state of a request, if its result is still in the table.
    pub fn get(&self, id: RequestId) -> Option<RequestState> {
        let row = self.clients.get(&id.client)?.outcomes.get(&id.sequence)?;
        Some(row.state.clone())
    }

    /// The state of a request that is in the table. [`Rejection::ParametersDiffer`] if it had other
    /// parameters.
    pub(crate) fn known(&self, request: &RequestContext) -> Result<Option<RequestState>, Rejection> {
        let client = self.clients.get(&request.id.client);
        match client.and_then(|row| row.outcomes.get(&request.id.sequence)) {
            None => Ok(None),
            Some(_) if mutant::is_on(Mutant::ApplyTwice) => Ok(None),
            Some(row) if row.parameters == request.parameters => Ok(Some(row.state.clone())),
            // The request was repeated across a rotation. Refusing it would hide that it was executed.
            Some(row) if row.generation != request.generation => Ok(Some(row.state.clone())),
            Some(_) => Err(Rejection::ParametersDiffer),
        }
    }

    /// Checks whether a request is new (None), has a result, or must be rejected. Changes nothing.
    pub(crate) fn check(
        &self,
        request: &RequestContext,
        index: LogIndex,
    ) -> Result<Option<RequestState>, Rejection> {
        let RequestId { client, sequence } = request.id;
        let Some(row) = self.clients.get(&client) else {
            return self.check_new_client(request, index);
        };
        if let Some(outcome) = self.known(request)? {
            return Ok(Some(outcome));
        }
        let watermark = row.watermark.max(request.watermark);
        if sequence < watermark {
            return Err(Rejection::Expired);
        }
        let full = row.outcomes.len() >= OUTCOMES_PER_CLIENT_MAX;
        if full && row.outcomes.len() - row.droppable(watermark).count() >= OUTCOMES_PER_CLIENT_MAX {
            return Err(Rejection::TooManyRequests);
        }
        Ok(None)
    }

    fn check_new_client(
        &self,
        request: &RequestContext,
        index: LogIndex,
    ) -> Result<Option<RequestState>, Rejection> {
        let RequestId { client, sequence } = request.id;
        // If a client with a `born` in the future were dropped, all clients born before that would be
        // refused.
        if client.born >= index {
            return Err(Rejection::Malformed("the client's first request is later than the log".into()));
        }
        if sequence < request.watermark || self.forgotten.is_some_and(|forgotten| client.born <= forgotten) {
            return Err(Rejection::Expired);
        }
        if self.clients.len() >= CLIENTS_MAX && self.longest_idle().is_none() {
            return Err(Rejection::TooManyRequests);
        }
        Ok(None)
    }

    /// Stores the result of a new request, raises the client's watermark, and drops results below it.
    pub(crate) fn record(&mut self, request: &RequestContext, index: LogIndex, state: RequestState) {
        let RequestId { client, sequence } = request.id;
        if !self.clients.contains_key(&client) && self.clients.len() >= CLIENTS_MAX {
            self.drop_idle_client();
        }
        let row = self.clients.entry(client).or_default();
        row.watermark = row.watermark.max(request.watermark);
        let dropped: Vec<u64> = row.droppable(row.watermark).collect();
        for sequence in dropped {
            row.outcomes.remove(&sequence);
        }
        row.last = index;
        row.pending += u64::from(is_pending(&state));
        row.outcomes
            .insert(sequence, Row { parameters: request.parameters, generation: request.generation, state });
    }

    /// Finalizes a pending request.
    pub(crate) fn finish(&mut self, id: RequestId, index: LogIndex, state: RequestState) {
        let Some(client) = self.clients.get_mut(&id.client) else { return };
        let Some(row) = client.outcomes.get_mut(&id.sequence) else { return };
        client.pending -= u64::from(is_pending(&row.state));
        row.state = state;
        client.last = index;
    }

    fn longest_idle(&self) -> Option<ClientId> {
        let idle = self.clients.iter().filter(|(_, row)| row.pending == 0);
        idle.min_by_key(|(client, row)| (row.last, **client)).map(|(client, _)| *client)
    }

    fn drop_idle_client(&mut self) {
        if let Some(client) = self.longest_idle() {
            self.clients.remove(&client);
            self.forgotten = self.forgotten.max(Some(client.born));
        }
    }

    /// All pending requests, for tests.
    #[cfg(test)]
    pub(crate) fn pending(&self) -> impl Iterator<Item = RequestId> {
        self.clients.iter().flat_map(|(client, row)| {
            let pending = row.outcomes.iter().filter(|(_, row)| is_pending(&row.state));
            pending.map(|(sequence, _)| RequestId { client: *client, sequence: *sequence })
        })
    }
}

impl ClientRow {
    fn droppable(&self, watermark: u64) -> impl Iterator<Item = u64> {
        self.outcomes
            .range(..watermark)
            .filter(|(_, row)| !is_pending(&row.state))
            .map(|(sequence, _)| *sequence)
    }
}

fn is_pending(state: &RequestState) -> bool {
    matches!(state, RequestState::Creating(_) | RequestState::Removing(_))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::request_context as request;
    use keyraft_core::domain::ObjectId;

    #[test]
    fn full_table_drops_the_longest_idle_client() {
        let mut table = RequestTable::default();
        let created = |n| RequestState::Created(vec![ObjectId(n)]);
        table.record(&request(1, 0, 1, 0), LogIndex(10), RequestState::Creating(vec![ObjectId(1)]));
        for nonce in 1..CLIENTS_MAX as u64 {
            table.record(&request(2, nonce, 1, 0), LogIndex(10 + nonce), created(nonce));
        }
        let new_client = request(9000, 1, 1, 0);
        assert_eq!(table.check(&new_client, LogIndex(9001)), Ok(None));
        table.record(&new_client, LogIndex(9001), created(5));
        assert_eq!(table.get(request(1, 0, 1, 0).id), Some(RequestState::Creating(vec![ObjectId(1)])));
        assert_eq!(table.get(request(2, 1, 1, 0).id), None);
        assert_eq!(table.check(&request(2, 1, 1, 0), LogIndex(9002)), Err(Rejection::Expired));
        assert_eq!(table.check(&request(2, 77_777, 1, 0), LogIndex(9002)), Err(Rejection::Expired));
        assert_eq!(table.check(&request(3, 77_777, 1, 0), LogIndex(9002)), Ok(None));
        assert_eq!(table.check(&request(2, 2, 1, 0), LogIndex(9002)), Ok(Some(created(2))));
    }

    #[test]
    fn table_full_of_pending_requests_refuses_new_clients() {
        let mut table = RequestTable::default();
        for nonce in 0..CLIENTS_MAX as u64 {
            table.record(
                &request(1, nonce, 1, 0),
                LogIndex(2),
                RequestState::Creating(vec![ObjectId(nonce)]),
            );
        }
        assert_eq!(table.check(&request(1, 99_999, 1, 0), LogIndex(3)), Err(Rejection::TooManyRequests));
    }

    #[test]
    fn stored_results_per_client_are_limited() {
        let mut table = RequestTable::default();
        for sequence in 1..=OUTCOMES_PER_CLIENT_MAX as u64 {
            let next = request(1, 1, sequence, 0);
            assert_eq!(table.check(&next, LogIndex(2)), Ok(None));
            let state = match sequence {
                1 => RequestState::Removing(vec![]),
                _ => RequestState::Removed(vec![]),
            };
            table.record(&next, LogIndex(2), state);
        }
        let next = OUTCOMES_PER_CLIENT_MAX as u64 + 1;
        assert_eq!(table.check(&request(1, 1, next, 0), LogIndex(3)), Err(Rejection::TooManyRequests));
        // Sequence 1 is still pending: raising the watermark to 2 drops nothing.
        assert_eq!(table.check(&request(1, 1, next, 2), LogIndex(3)), Err(Rejection::TooManyRequests));
        assert_eq!(table.check(&request(1, 1, next, 3), LogIndex(3)), Ok(None));
        table.record(&request(1, 1, next, 3), LogIndex(3), RequestState::Removed(vec![]));
        assert_eq!(table.get(request(1, 1, 1, 0).id), Some(RequestState::Removing(vec![])));
        assert_eq!(table.get(request(1, 1, 2, 0).id), None);
        assert_eq!(table.check(&request(1, 1, 2, 0), LogIndex(4)), Err(Rejection::Expired));
    }

    #[test]
    fn client_id_ahead_of_the_log_is_refused() {
        let refused = RequestTable::default().check(&request(7, 1, 1, 0), LogIndex(7));
        assert!(matches!(refused, Err(Rejection::Malformed(_))));
    }
}
