//! Entry points to the decoders of stored data, for fuzz targets only. Each decodes the bytes as the content
//! of the file, and again as the body after a valid checksum, because random bytes never have one. Returns
//! whether the body was accepted.

use crate::log::files::StoredEntry;
use crate::log::{vote_store, watermarks};
use crate::{checkpoint, envelope_files, record};
use keyraft_state::domain::ContentKey;

/// A log entry, after the committed log id.
pub fn entry(index: u64, bytes: &[u8]) -> bool {
    is_accepted(bytes, |record| StoredEntry::parse(record, index).is_ok())
}

pub fn vote(bytes: &[u8]) -> bool {
    is_accepted(bytes, |record| vote_store::decode(record).is_ok())
}

/// An envelope, with and without its key.
pub fn content(key: ContentKey, bytes: &[u8]) -> bool {
    let decodes = |record: &[u8]| envelope_files::decode(record, key).is_ok();
    is_accepted(bytes, decodes) | is_accepted(&[&envelope_files::encode_key(key), bytes].concat(), decodes)
}

/// A slot of the file `marks`.
pub fn marks(bytes: &[u8]) -> bool {
    is_accepted(bytes, |slot| watermarks::decode_slot(slot).is_some())
}

fn is_accepted(bytes: &[u8], decodes: impl Fn(&[u8]) -> bool) -> bool {
    decodes(bytes);
    record::with_header(bytes).is_some_and(|record| decodes(&record))
}

/// The file `checkpoint`.
pub fn checkpoint(bytes: &[u8]) -> bool {
    let _ = checkpoint::decode(bytes);
    checkpoint::decode(&checkpoint::framed(bytes)).is_ok()
}
