//! The backups that are being read from this member or through it, and when they end. Pure.

use crate::transport::ConnectionId;
use keyraft_core::domain::LogIndex;
use keyraft_core::limits;
use keyraft_protocol::BackupId;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Backups that one member sends at the same time. Another one replaces the oldest.
const BACKUPS_OPEN_MAX: usize = 4;
/// How long a member keeps the state of a backup that is not finished.
const BACKUP_OPEN_TIME: Duration = Duration::from_secs(3600);
/// How long a backup outlasts the connection of its reader, which may continue on another one.
const BACKUP_RECONNECT_TIME: Duration = Duration::from_secs(10);
/// A backup that nobody has read for this long is closed if an erasure waits for it.
const BACKUP_STALLED_TIME: Duration = Duration::from_secs(30);

/// Both lists have their oldest entry first.
pub(super) struct OpenBackups<W> {
    own: VecDeque<OpenBackup<W>>,
    readers: VecDeque<Reader>,
}

struct OpenBackup<W> {
    id: BackupId,
    writer: W,
    /// The last entry of its state.
    index: LogIndex,
    opened: Instant,
    last_read: Instant,
}

/// The connection on which a backup was last read.
struct Reader {
    of: BackupId,
    connection: ConnectionId,
    closed: Option<Instant>,
}

impl<W> Default for OpenBackups<W> {
    fn default() -> Self {
        Self { own: VecDeque::new(), readers: VecDeque::new() }
    }
}

impl<W: Clone> OpenBackups<W> {
    pub fn open(&mut self, id: BackupId, writer: W, index: LogIndex, now: Instant) {
        if self.own.len() >= BACKUPS_OPEN_MAX {
            self.own.pop_front();
        }
        self.own.push_back(OpenBackup { id, writer, index, opened: now, last_read: now });
    }

    pub fn read(&mut self, id: BackupId, now: Instant) -> Option<W> {
        let backup = self.own.iter_mut().find(|backup| backup.id == id)?;
        backup.last_read = now;
        Some(backup.writer.clone())
    }

    pub fn close(&mut self, id: BackupId) {
        self.own.retain(|backup| backup.id != id);
        self.readers.retain(|reader| reader.of != id);
    }

    pub fn note_reader(&mut self, id: BackupId, connection: ConnectionId) {
        self.readers.retain(|reader| reader.of != id);
        if self.readers.len() >= BACKUPS_OPEN_MAX * limits::MEMBERS_MAX {
            self.readers.pop_front();
        }
        self.readers.push_back(Reader { of: id, connection, closed: None });
    }

    pub fn disconnect(&mut self, connection: ConnectionId, now: Instant) {
        for reader in self.readers.iter_mut().filter(|reader| reader.connection == connection) {
            reader.closed = Some(now);
        }
    }

    /// Closes the backups that nobody will finish. Returns those whose connection has ended. A state before `erasure`
    /// holds that up.
    pub fn expire(&mut self, erasure: LogIndex, now: Instant) -> Vec<BackupId> {
        let is_gone = |reader: &&Reader| reader.closed.is_some_and(|at| now >= at + BACKUP_RECONNECT_TIME);
        let abandoned = Vec::from_iter(self.readers.iter().filter(is_gone).map(|reader| reader.of));
        abandoned.iter().for_each(|id| self.close(*id));
        self.own.retain(|backup| {
            let is_in_the_way = backup.index < erasure && now >= backup.last_read + BACKUP_STALLED_TIME;
            !is_in_the_way && now < backup.opened + BACKUP_OPEN_TIME
        });
        abandoned
    }

    pub fn is_empty(&self) -> bool {
        self.own.is_empty() && self.readers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::clock::Clock;
    use keyraft_core::domain::MemberId;

    const ID: BackupId = BackupId { member: MemberId(1), nonce: 7 };

    fn opened(now: Instant) -> OpenBackups<()> {
        let mut backups = OpenBackups::default();
        backups.open(ID, (), LogIndex(5), now);
        backups.note_reader(ID, ConnectionId(1));
        backups
    }

    #[test]
    fn backup_ends_with_the_last_connection_that_has_read_it() {
        let now = Clock.now();
        let (mut backups, later) = (opened(now), now + BACKUP_RECONNECT_TIME);
        backups.disconnect(ConnectionId(1), now);
        assert_eq!(backups.expire(LogIndex(0), now), []);
        backups.note_reader(ID, ConnectionId(2));
        assert_eq!(backups.expire(LogIndex(0), later), []);
        backups.disconnect(ConnectionId(2), now);
        assert_eq!(backups.expire(LogIndex(0), later), [ID]);
        assert!(backups.is_empty());
    }

    #[test]
    fn stalled_backup_gives_way_only_to_an_erasure() {
        let now = Clock.now();
        let survives = |erasure, time| {
            let mut backups = opened(now);
            backups.expire(LogIndex(erasure), now + time);
            backups.read(ID, now).is_some()
        };
        assert!(survives(5, BACKUP_STALLED_TIME) && survives(6, BACKUP_STALLED_TIME / 2));
        assert!(!survives(6, BACKUP_STALLED_TIME) && !survives(5, BACKUP_OPEN_TIME));
    }
}
