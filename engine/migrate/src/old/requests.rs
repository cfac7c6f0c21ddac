//! The request table, which decides whether a repeated command takes effect.

use keyraft_core::domain::{ClientId, LogIndex, ObjectId, RequestId};
use keyraft_state::Refusal;
use serde::Deserialize;
use std::collections::BTreeMap;

const CLIENTS_MAX: usize = 4096;
const OUTCOMES_PER_CLIENT_MAX: usize = 1024;

#[derive(Deserialize)]
pub(crate) struct Request {
    pub id: RequestId,
    watermark: u64,
    parameters: [u8; 16],
}

#[derive(Clone, Deserialize)]
#[expect(dead_code, reason = "bincode has no field names, so unused fields have to be decoded too")]
pub(crate) enum Outcome {
    Creating(Vec<ObjectId>),
    Removing(Vec<ObjectId>),
    Created(Vec<ObjectId>),
    Removed(Vec<ObjectId>),
    Aborted(Refusal),
    /// The number of the variant `NoSuchObject`, the only rejection that was recorded, and its object.
    Rejected(u32, ObjectId),
    Replaced(ObjectId),
    Differs(ObjectId),
}

impl Outcome {
    fn is_open(&self) -> bool {
        matches!(self, Self::Creating(_) | Self::Removing(_))
    }
}

#[derive(Default, Deserialize)]
pub(crate) struct RequestTable {
    clients: BTreeMap<ClientId, Client>,
    forgotten: Option<LogIndex>,
}

#[derive(Default, Deserialize)]
struct Client {
    watermark: u64,
    last: LogIndex,
    open: u64,
    outcomes: BTreeMap<u64, ([u8; 16], Outcome)>,
}

impl RequestTable {
    pub fn get(&self, id: RequestId) -> Option<&Outcome> {
        Some(&self.clients.get(&id.client)?.outcomes.get(&id.sequence)?.1)
    }

    /// True if the request is new, has not expired, and fits into the table.
    pub fn accepts(&self, request: &Request, index: LogIndex) -> bool {
        let RequestId { client, sequence } = request.id;
        if sequence < request.watermark.max(1) {
            return false;
        }
        let Some(row) = self.clients.get(&client) else {
            let has_room = self.clients.len() < CLIENTS_MAX || self.longest_idle().is_some();
            return client.born < index && self.forgotten < Some(client.born) && has_room;
        };
        let watermark = row.watermark.max(request.watermark);
        let kept = row.outcomes.iter().filter(|(at, (_, outcome))| **at >= watermark || outcome.is_open());
        !row.outcomes.contains_key(&sequence)
            && sequence >= watermark
            && kept.count() < OUTCOMES_PER_CLIENT_MAX
    }

    pub fn record(&mut self, request: &Request, index: LogIndex, outcome: Outcome) {
        let RequestId { client, sequence } = request.id;
        if !self.clients.contains_key(&client)
            && self.clients.len() >= CLIENTS_MAX
            && let Some(idle) = self.longest_idle()
        {
            self.clients.remove(&idle);
            self.forgotten = self.forgotten.max(Some(idle.born));
        }
        let row = self.clients.entry(client).or_default();
        let watermark = row.watermark.max(request.watermark);
        row.outcomes.retain(|at, (_, outcome)| *at >= watermark || outcome.is_open());
        (row.watermark, row.last) = (watermark, index);
        row.open += u64::from(outcome.is_open());
        row.outcomes.insert(sequence, (request.parameters, outcome));
    }

    /// Ends an open request.
    pub fn finish(&mut self, id: RequestId, index: LogIndex, outcome: Outcome) {
        let Some(client) = self.clients.get_mut(&id.client) else { return };
        let Some(row) = client.outcomes.get_mut(&id.sequence) else { return };
        row.1 = outcome;
        client.open = client.open.saturating_sub(1);
        client.last = index;
    }

    fn longest_idle(&self) -> Option<ClientId> {
        let idle = self.clients.iter().filter(|(_, row)| row.open == 0);
        idle.min_by_key(|(client, row)| (row.last, **client)).map(|(client, _)| *client)
    }
}
