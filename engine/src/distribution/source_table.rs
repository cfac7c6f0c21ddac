//! Distribution by source: a new source gets a member by weighted round robin, and keeps it.
//!
//! For session pickup, the entries that this member uses are numbered in the order of their changes. Each other
//! member has a cursor in that order, so a slow or restarted member needs no queue of its own.

use crate::telemetry::process_table::ProcessTable;
use keyraft_client::balance::WeightedRoundRobin;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{Fingerprint, MemberId, Principal};
use keyraft_core::{codec, limits};
use keyraft_protocol::{SourceBatch, SourceEntry};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often an entry that is in use is sent to the other members again.
const PICKUP_REFRESH: Duration = Duration::from_secs(60);
/// What a member sends for session pickup to all others together, bytes per second.
const PICKUP_BYTES_PER_SECOND: usize = 1_000_000;
/// The unit of the times in a [`SourceEntry`].
const TENTH: Duration = Duration::from_millis(100);
/// A client's hash and the number of its entries in a batch.
const CLIENT_HEADER_BYTES: usize = 4 + 3;

/// A process of a client. Short hashes keep session pickup small. Sources with equal hashes share a member,
/// which is harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    client: u32,
    process: u32,
}

impl Source {
    /// The source of a call. The number of a process is random already.
    pub fn new(client: &Principal, process: u64) -> Self {
        let hash = Fingerprint::of(client.0.as_bytes()).0;
        let client = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
        Self { client, process: (process ^ (process >> 32)) as u32 }
    }
}

#[derive(Clone, Copy)]
struct Entry {
    member: MemberId,
    first_call: Instant,
    /// The number and the time of its last change. None for a copy that this member has not used.
    change: Option<(u64, Instant)>,
}

pub struct SourceTable {
    entries: ProcessTable<u32, u32, Entry>,
    rotation: WeightedRoundRobin,
    changes: BTreeMap<u64, Source>,
    next_change: u64,
}

impl Default for SourceTable {
    fn default() -> Self {
        Self {
            entries: ProcessTable::new(limits::SOURCES_MAX, limits::SOURCE_LIFE),
            rotation: WeightedRoundRobin::default(),
            changes: BTreeMap::new(),
            next_change: 0,
        }
    }
}

impl SourceTable {
    /// The member for a call. `weights` has the weight of each member, or 0 if it is not available. None if all
    /// are 0.
    pub fn assign(&mut self, source: Source, weights: &[(MemberId, u32)], now: Instant) -> Option<MemberId> {
        let known = self.entries.get(&source.client, source.process, now).map(|(_, entry)| *entry);
        let kept = known.filter(|entry| {
            let is_valid = entry.change.is_some() || now > entry.first_call + limits::PICKUP_AGE;
            is_valid && weights.iter().any(|(member, weight)| *member == entry.member && *weight > 0)
        });
        let member = match kept {
            Some(entry) => entry.member,
            None => {
                let numbers: Vec<u32> = weights.iter().map(|(_, weight)| *weight).collect();
                weights[self.rotation.select(&numbers)?].0
            }
        };
        // An entry in use is sent again from time to time, because its copies would end otherwise.
        let recent = kept.and_then(|entry| entry.change).filter(|(_, at)| now < *at + PICKUP_REFRESH);
        let change = recent.unwrap_or_else(|| {
            self.next_change += 1;
            (self.next_change - 1, now)
        });
        let first_call = known.map_or(now, |entry| entry.first_call);
        self.store(source, now, Entry { member, first_call, change: Some(change) });
        Some(member)
    }

    /// Removes the entries that have ended.
    pub fn expire(&mut self, now: Instant) {
        for (number, _) in self.entries.expire(now).into_iter().filter_map(|entry| entry.change) {
            self.changes.remove(&number);
        }
    }

    /// True if this member has distributed calls by an entry that still exists.
    pub fn has_own_entries(&self) -> bool {
        !self.changes.is_empty()
    }

    /// The next entries for another member, and the number to confirm when it has received them.
    ///
    /// # Errors
    /// An entry cannot be encoded.
    pub fn batch(
        &self,
        cursor: PickupCursor,
        bytes_max: usize,
        now: Instant,
    ) -> Result<(SourceBatch, u64), codec::CodecError> {
        let tenths_since = |time| {
            let tenths = now.saturating_duration_since(time).as_millis() / TENTH.as_millis();
            u16::try_from(tenths).unwrap_or(u16::MAX)
        };
        let mut clients: BTreeMap<[u8; 4], Vec<SourceEntry>> = BTreeMap::new();
        let (mut bytes, mut next) = (0, cursor.next);
        for (number, source) in self.changes.range(cursor.next..) {
            let Some((used, entry)) = self.entries.get(&source.client, source.process, now) else { continue };
            let client = source.client.to_be_bytes();
            let entry = SourceEntry {
                process: source.process.to_be_bytes(),
                member: entry.member,
                age: tenths_since(entry.first_call),
                idle: tenths_since(*used),
            };
            bytes += codec::encoded_len(&entry)?;
            bytes += if clients.contains_key(&client) { 0 } else { CLIENT_HEADER_BYTES };
            if bytes > bytes_max {
                break;
            }
            clients.entry(client).or_default().push(entry);
            next = number + 1;
        }
        Ok((clients.into_iter().collect(), next))
    }

    /// Stores copies of another member's entries. Of two entries for a source, the one that was used last is kept.
    pub fn merge(&mut self, batch: &SourceBatch, now: Instant) {
        let ago = |tenths: u16| now.checked_sub(TENTH * u32::from(tenths)).unwrap_or(now);
        for (client, copies) in batch {
            for copy in copies {
                let source =
                    Source { client: u32::from_be_bytes(*client), process: u32::from_be_bytes(copy.process) };
                let used = ago(copy.idle);
                let is_kept = |(known_use, known): &(Instant, Entry)| match known.change {
                    // Behind a load balancer, two members that get calls of one source would replace each
                    // other's entries for ever.
                    Some(_) => *known_use + PICKUP_REFRESH > used,
                    None => *known_use > used,
                };
                if !self.entries.get(&source.client, source.process, now).is_some_and(is_kept) {
                    self.store(
                        source,
                        used,
                        Entry { member: copy.member, first_call: ago(copy.age), change: None },
                    );
                }
            }
        }
    }

    fn store(&mut self, source: Source, used: Instant, entry: Entry) {
        let dropped = self.entries.insert(&source.client, source.process, used, entry);
        let dropped_change = dropped.and_then(|dropped| dropped.change);
        if dropped_change == entry.change {
            return;
        }
        if let Some((number, _)) = dropped_change {
            self.changes.remove(&number);
        }
        if let Some((number, _)) = entry.change {
            self.changes.insert(number, source);
        }
    }
}

/// Which entries another member has received.
#[derive(Clone, Copy, Debug, Default)]
pub struct PickupCursor {
    next: u64,
    /// The start of the process that has received them.
    started: Option<UnixMillis>,
}

impl PickupCursor {
    /// The member has received a batch. If it has restarted, it needs all entries again.
    pub fn confirm(&mut self, next: u64, started: UnixMillis) {
        let has_restarted = self.started.replace(started).is_some_and(|before| before != started);
        self.next = if has_restarted { 0 } else { next };
    }
}

/// The size of the entries that each of the other members may get with one heartbeat.
pub fn batch_bytes_max(other_members: usize) -> usize {
    let per_heartbeat = PICKUP_BYTES_PER_SECOND as f64 * limits::MEMBER_HEARTBEAT.as_secs_f64();
    // A tenth is left for frames, TLS and TCP.
    ((per_heartbeat * 0.9) as usize / other_members.max(1)).min(limits::PICKUP_BATCH_MAX_BYTES)
}
