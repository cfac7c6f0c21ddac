//! Inspects and alters the stores of members.

use crate::Group;
use keyraft_state::store::{Checkpoint, Store};
use keyraft_storage::Storage;

/// Lets every member write a checkpoint, as it does to confirm fencing.
pub async fn write_checkpoints(group: &Group) {
    for value in ["fence", "serve"] {
        group.json(0, &["option", "set", "isolated_service", value]).await;
    }
}

/// The store of a stopped member, with the checkpoint that it wrote when it destroyed a generation.
pub fn open_store(group: &Group, member: usize) -> (Storage, Checkpoint) {
    let storage = Storage::open(&group.members[member].data()).expect("opens");
    let checkpoint = storage.store.load_checkpoint().expect("is read").expect("exists");
    (storage, checkpoint)
}

/// The same checkpoint, with one bit changed in the middle of every occurrence of these bytes.
pub fn altered(checkpoint: &Checkpoint, part: &[u8]) -> Checkpoint {
    let mut bytes = keyraft_core::codec::encode(checkpoint).expect("encodes");
    while let Some(at) = bytes.windows(part.len()).position(|window| window == part) {
        bytes[at + part.len() / 2] ^= 1;
    }
    keyraft_core::codec::decode(&bytes, bytes.len()).expect("decodes")
}
