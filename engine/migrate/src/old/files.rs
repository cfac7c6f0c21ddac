//! Reads the checkpoint, the marks, the list of the own slot, and the log and the envelopes in sled.

use super::apply::Envelopes;
use super::types::{Command, Group, OwnSlot, State};
use crate::error::MigrateError;
use keyraft_core::bounded_read;
use keyraft_core::domain::{ContentKey, Envelope, LogIndex};
use keyraft_core::limits::STORED_FILE_MAX_BYTES;
use keyraft_core::{atomic_file, codec};
use keyraft_engine::member::old_data_dir::OldIdentity;
use keyraft_state::raft::{LogId, Membership, Vote};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

const LOG_PREFIX: u8 = 1;
const ENVELOPE_PREFIX: u8 = 4;
const RECORD_VERSION: u8 = 2;
const RECORD_MAX_BYTES: usize = 16 * 1024 * 1024;
const CHECKPOINT_MAX_BYTES: usize = 1024 * 1024 * 1024;
const MARKS_SLOT_BYTES: usize = 4096;
const CACHE_BYTES: u64 = 16 * 1024 * 1024;

#[derive(Deserialize)]
#[expect(dead_code, reason = "bincode has no field names, so unused fields have to be decoded too")]
enum Payload {
    Blank,
    Normal(Box<Command>),
    Membership(Vec<BTreeSet<u64>>, BTreeMap<u64, ()>),
}

/// The range of the log that was acknowledged.
#[derive(Deserialize)]
struct Marks {
    _purged: Option<LogId>,
    first: u64,
    end: u64,
    _vote: Option<Vote>,
}

/// The content of an old data directory.
pub(crate) struct Directory {
    pub identity: OldIdentity,
    pub group: Group,
    /// The state after every entry, because each may have been committed.
    pub state: State,
    /// The last entry.
    pub last: LogId,
    pub own_slot: Option<OwnSlot>,
    envelopes_in_log: Envelopes,
    db: sled::Db,
}

impl Directory {
    /// `store` is a copy of sled's directory.
    pub fn read(dir: &Path, store: &Path, identity: OldIdentity) -> Result<Self, MigrateError> {
        let marks = read_marks(&dir.join("marks"))?;
        let (mut last, mut state) = read_checkpoint(&dir.join("snapshots/checkpoint"))?;
        let config = sled::Config::new().path(store).flush_every_ms(None).cache_capacity(CACHE_BYTES);
        let db = call_sled(|| config.open())?;
        let mut next = last.map_or(0, |last| last.index + 1);
        if marks.first > next {
            return Err(MigrateError::damaged(
                "snapshots/checkpoint",
                "it is missing, or older than the log",
            ));
        }
        let mut envelopes_in_log = Envelopes::new();
        // As in b75852a, the log ends before the first entry that is not complete.
        while let Some((id, payload)) =
            read_record::<(LogId, Payload)>(&db, &[&[LOG_PREFIX][..], &next.to_be_bytes()].concat())?
        {
            if let Payload::Normal(command) = payload {
                state.apply(LogIndex(next), *command, &mut envelopes_in_log);
            }
            (last, next) = (Some(id), next + 1);
        }
        if next < marks.end {
            return Err(MigrateError::damaged(
                format!("log entry {next}"),
                "it was acknowledged, but is lost",
            ));
        }
        let group = state.group.clone().filter(|_| state.members.contains_key(&identity.member));
        let (group, last) = group.zip(last).ok_or(MigrateError::NotInGroup(identity.member))?;
        if group.id != identity.group {
            return Err(MigrateError::damaged("identity", "it belongs to another group than the store"));
        }
        let own_slot = atomic_file::read::<OwnSlot>(&dir.join("direct"), RECORD_MAX_BYTES)
            .map_err(|error| MigrateError::Damaged(error.to_string()))?
            .filter(|list| (list.group, list.member) == (identity.group, identity.member));
        Ok(Self { identity, group, state, last, own_slot, envelopes_in_log, db })
    }

    pub fn envelope(&self, content: ContentKey) -> Result<Envelope, MigrateError> {
        if let Some(envelope) = self.envelopes_in_log.get(&content) {
            return Ok(envelope.clone());
        }
        let ContentKey { object, version, generation } = content;
        let key = [
            &[ENVELOPE_PREFIX][..],
            &object.0.to_be_bytes(),
            &version.0.to_be_bytes(),
            &generation.0.to_be_bytes(),
        ];
        read_record(&self.db, &key.concat())?
            .ok_or_else(|| MigrateError::damaged(format!("object {object}"), "its envelope is lost"))
    }
}

/// sled panics on some kinds of damage.
fn call_sled<T>(call: impl FnOnce() -> sled::Result<T>) -> Result<T, MigrateError> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(sled::Error::Io(source))) => {
            Err(MigrateError::Io { path: "the copy of store/".into(), source })
        }
        Ok(Err(error)) => Err(MigrateError::damaged("store", error)),
        Err(_) => Err(MigrateError::damaged("store", "sled cannot read it")),
    }
}

/// A record is split into values whose keys end in a number. None if it is missing or incomplete.
fn read_record<T: DeserializeOwned>(db: &sled::Db, key: &[u8]) -> Result<Option<T>, MigrateError> {
    let parts: Vec<sled::IVec> = call_sled(|| db.scan_prefix(key).values().collect())?;
    let bytes: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
    let Some(body) = bytes.strip_prefix(&[RECORD_VERSION]).and_then(|rest| checked_body(key, rest)) else {
        return Ok(None);
    };
    codec::decode(body, RECORD_MAX_BYTES).map(Some).map_err(|error| MigrateError::damaged("store", error))
}

/// The body after a checksum and a length. The checksum also covers `key`.
fn checked_body<'a>(key: &[u8], bytes: &'a [u8]) -> Option<&'a [u8]> {
    let (checksum, rest) = bytes.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let body = rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
    (crc32fast::hash(&[key, body].concat()) == u32::from_be_bytes(*checksum)).then_some(body)
}

/// The newest of the file's slots.
fn read_marks(path: &Path) -> Result<Marks, MigrateError> {
    let bytes = bounded_read::file(path, STORED_FILE_MAX_BYTES).map_err(MigrateError::io(path))?;
    let bodies = bytes.chunks(MARKS_SLOT_BYTES).filter_map(|slot| checked_body(&[], slot));
    let slots = bodies.filter_map(|body| codec::decode::<(u64, Marks)>(body, MARKS_SLOT_BYTES).ok());
    let newest = slots.max_by_key(|(sequence, _)| *sequence);
    Ok(newest.ok_or_else(|| MigrateError::damaged("marks", "it cannot be read"))?.1)
}

fn read_checkpoint(path: &Path) -> Result<(Option<LogId>, State), MigrateError> {
    let bytes = match bounded_read::file(path, STORED_FILE_MAX_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((None, State::default())),
        other => other.map_err(MigrateError::io(path))?,
    };
    let body = || {
        let (checksum, rest) = bytes.strip_prefix(b"KRCHECK2")?.split_first_chunk()?;
        let (_length, body) = rest.split_first_chunk::<8>()?;
        (crc32fast::hash(body) == u32::from_be_bytes(*checksum)).then_some(body)
    };
    let name = "snapshots/checkpoint";
    let body = body().ok_or_else(|| MigrateError::damaged(name, "its version or its checksum differs"))?;
    let (last, _, state): (Option<LogId>, Membership, State) =
        codec::decode(body, CHECKPOINT_MAX_BYTES).map_err(|error| MigrateError::damaged(name, error))?;
    Ok((last, state))
}
