//! The streams of a member: whose they are, how many there may be, and when they end. Pure.

use crate::transport::ConnectionId;
use keyraft_core::domain::{Mechanism, PartitionId, Principal};
use keyraft_core::limits;
use keyraft_protocol::{KeyRef, StreamId};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The ciphertexts that a member holds for all clients, bytes.
const HELD_CIPHERTEXTS_MAX_BYTES: usize = 2 * limits::WHOLE_CIPHERTEXT_MAX_BYTES;
/// Those of one client.
const STREAMS_PER_CLIENT_MAX: usize = 64;
/// How long a stream waits for an application's next data.
const STREAM_IDLE_MAX: Duration = Duration::from_secs(3600);
/// How long it waits for a step that its client sends without a pause, and after its connection was closed.
const STREAM_ABANDONED: Duration = Duration::from_secs(60);
/// After this idle time, a stream without a connection gives up its place if a new one needs it.
const STREAM_EVICTABLE: Duration = Duration::from_secs(5);

/// What all steps of a stream have in common, so that the checks of each step apply to the whole stream.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct StreamUse {
    pub who: Principal,
    pub partition: PartitionId,
    /// Without the encrypted form of a session object.
    pub key: KeyRef,
    /// CKF_
    pub function: u64,
    pub mechanism: Mechanism,
}

struct Entry<S> {
    stream: S,
    of: StreamUse,
    ciphertext_bytes: usize,
    /// None if it was closed, or if other members pass the steps on.
    connection: Option<ConnectionId>,
    used: Instant,
    expires: Instant,
}

#[derive(derive_new::new)]
pub(super) struct StreamTable<S> {
    #[new(default)]
    entries: BTreeMap<StreamId, Entry<S>>,
}

impl<S: Clone> StreamTable<S> {
    /// Adds a stream. False if there is no room for it.
    pub fn insert(
        &mut self,
        id: StreamId,
        stream: S,
        of: StreamUse,
        ciphertext_bytes: usize,
        now: Instant,
    ) -> bool {
        let bytes = ciphertext_bytes;
        let has_room = self.make_room(Some(&of.who), bytes, now) && self.make_room(None, bytes, now);
        if has_room {
            let expires = now + STREAM_ABANDONED;
            self.entries
                .insert(id, Entry { stream, of, ciphertext_bytes, connection: None, used: now, expires });
        }
        has_room
    }

    /// Within the limits of a client, or else of the member.
    fn make_room(&mut self, client: Option<&Principal>, bytes: usize, now: Instant) -> bool {
        let (count_max, bytes_max) = match client {
            Some(_) => (STREAMS_PER_CLIENT_MAX, limits::WHOLE_CIPHERTEXT_MAX_BYTES),
            None => (limits::STREAMS_MAX, HELD_CIPHERTEXTS_MAX_BYTES),
        };
        loop {
            let counted =
                self.entries.iter().filter(|(_, entry)| client.is_none_or(|who| entry.of.who == *who));
            let has_place = counted.clone().count() < count_max;
            let held: usize = counted.clone().map(|(_, entry)| entry.ciphertext_bytes).sum();
            if has_place && held + bytes <= bytes_max {
                return true;
            }
            let evictable = counted
                .filter(|(_, entry)| entry.connection.is_none() && now >= entry.used + STREAM_EVICTABLE)
                .filter(|(_, entry)| !has_place || entry.ciphertext_bytes > 0);
            let Some((&id, _)) = evictable.min_by_key(|(_, entry)| entry.expires) else { return false };
            self.entries.remove(&id);
        }
    }

    /// The stream for a step, which extends its life.
    pub fn get(&mut self, id: StreamId, of: &StreamUse, now: Instant) -> Option<S> {
        let entry = self.entries.get_mut(&id).filter(|entry| entry.of == *of)?;
        // A client begins a decryption when it has all data.
        let idle = if entry.ciphertext_bytes > 0 { STREAM_ABANDONED } else { STREAM_IDLE_MAX };
        (entry.used, entry.expires) = (now, now + idle);
        Some(entry.stream.clone())
    }

    pub fn remove(&mut self, id: StreamId, who: &Principal) {
        self.entries.retain(|other, entry| (*other, &entry.of.who) != (id, who));
    }

    pub fn record_connection(&mut self, id: StreamId, connection: ConnectionId) {
        self.entries.entry(id).and_modify(|entry| entry.connection = Some(connection));
    }

    pub fn disconnect(&mut self, connection: ConnectionId, now: Instant) {
        for entry in self.entries.values_mut().filter(|entry| entry.connection == Some(connection)) {
            entry.connection = None;
            // Living clients close the connections that were idle for longer.
            if now < entry.used + STREAM_ABANDONED {
                entry.expires = now + STREAM_ABANDONED;
            }
        }
    }

    /// Removes the streams that have expired or lost their key. False if none is left.
    pub fn expire(&mut self, now: Instant, has_key: impl Fn(&StreamUse) -> bool) -> bool {
        self.entries.retain(|_, entry| now < entry.expires && has_key(&entry.of));
        !self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::Clock;
    use keyraft_core::domain::{MemberId, ObjectId};

    fn id(number: usize) -> StreamId {
        StreamId { member: MemberId(1), name: (number as u128).to_be_bytes() }
    }

    fn by(user: u32) -> StreamUse {
        let (who, key) = (Principal::of_user(user), KeyRef::Object(ObjectId(1)));
        StreamUse { who, partition: PartitionId::DEFAULT, key, function: 1, mechanism: Mechanism::plain(1) }
    }

    #[test]
    fn places_and_memory_are_limited_for_each_client_and_in_total() {
        for (bytes, each) in [(0, STREAMS_PER_CLIENT_MAX), (limits::WHOLE_CIPHERTEXT_MAX_BYTES, 1)] {
            let (mut table, now) = (StreamTable::new(), Clock.now());
            let admitted = [0, 1, 2].map(|user| {
                (0..100)
                    .filter(|n| table.insert(id(100 * user as usize + n), (), by(user), bytes, now))
                    .count()
            });
            assert_eq!(admitted, [each, each, 0]);
            (0..200).for_each(|n| table.record_connection(id(n), ConnectionId(n as u64)));
            let later = now + STREAM_EVICTABLE;
            assert!(!table.insert(id(300), (), by(2), bytes, later));
            table.disconnect(ConnectionId(0), now);
            assert!(
                !table.insert(id(300), (), by(1), bytes, later)
                    && table.insert(id(300), (), by(2), bytes, later)
            );
        }
    }

    #[test]
    fn stream_waits_for_its_own_client_while_that_is_connected_and_the_key_exists() {
        let (mut table, now) = (StreamTable::new(), Clock.now());
        for n in 0..2 {
            assert!(table.insert(id(n), (), by(1), 0, now));
            table.record_connection(id(n), ConnectionId(n as u64));
            table.remove(id(n), &by(2).who);
            assert_eq!([1, 2].map(|user| table.get(id(n), &by(user), now)), [Some(()), None]);
        }
        table.disconnect(ConnectionId(1), now);
        table.expire(now + STREAM_ABANDONED, |_| true);
        assert_eq!([0, 1].map(|n| table.get(id(n), &by(1), now)), [Some(()), None]);
        assert!(!table.expire(now, |_| false));
    }
}
