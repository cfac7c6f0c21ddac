//! Helpers: distinguishable log entries, and waiting for an append.

use futures::executor::block_on;
use keyraft_state::domain::{
    ClientId, ContentKey, Envelope, Generation, LogIndex, ObjectClass, ObjectId, RequestId, Version,
};
use keyraft_state::raft::{Entry, LogId, TypeConfig};
use keyraft_state::{Authorship, ObjectChange};
use keyraft_state::{Command, NewObject, RequestContext};
use keyraft_storage::RaftLog;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::OneshotReceiverOf;
use std::io;

/// Receives the result of an append.
pub type Later = OneshotReceiverOf<TypeConfig, io::Result<()>>;

/// A log id of member 1.
pub fn id(term: u64, index: u64) -> LogId {
    openraft::testing::common::log_id::<TypeConfig>(term, 1, index)
}

/// An entry that is identified by `tag` and takes about `bytes`.
pub fn entry(term: u64, index: u64, tag: u64, bytes: usize) -> Entry {
    let client = ClientId { born: LogIndex(0), nonce: 0 };
    let request = RequestContext {
        id: RequestId { client, sequence: 1 },
        watermark: tag,
        parameters: [tag as u8; 16],
        generation: Generation(1),
    };
    let object = NewObject {
        content: content(tag),
        class: ObjectClass::SecretKey,
        not_approved: None,
        envelope: envelope(tag, bytes),
        excluded: Default::default(),
        owner: None,
    };
    Entry {
        log_id: id(term, index),
        payload: EntryPayload::Normal(Command::ChangeObjects {
            request,
            author: Authorship::Unchecked(None),
            record: None,
            change: ObjectChange::Create { objects: vec![object], protected: false },
        }),
    }
}

/// The key of the envelope with this tag.
pub fn content(tag: u64) -> ContentKey {
    ContentKey { object: ObjectId(tag), version: Version(1), generation: Generation(1) }
}

/// An envelope of `bytes` with content that depends on the tag.
pub fn envelope(tag: u64, bytes: usize) -> Envelope {
    Envelope { nonce: [tag as u8; 12], sealed: (0..bytes as u64).map(|i| (i ^ tag) as u8).collect() }
}

/// Appends entries, and waits until they are durable.
pub fn append(log: &mut RaftLog, entries: Vec<Entry>) -> io::Result<()> {
    block_on(log.blocking_append(entries)).map_err(io::Error::other)
}

/// Appends entries. The result is sent to the receiver.
pub fn append_later(log: &mut RaftLog, entries: Vec<Entry>) -> io::Result<Later> {
    let (tx, rx) = TypeConfig::oneshot();
    block_on(log.append(entries, IOFlushed::signal(tx)))?;
    Ok(rx)
}
