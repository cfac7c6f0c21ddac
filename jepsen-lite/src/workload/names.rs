//! The names of keys, the content of their CKA_ID, and the values of imported keys.

use crate::op::Ending;
use crate::rng::Rng;

/// The separator between the tag and the value in CKA_ID.
const SEPARATOR: char = '|';
/// The first character in the tags of imported keys.
const IMPORTED: char = 'v';
/// Length of an AES key, bytes.
const VALUE_BYTES: usize = 32;
/// The first half of the value is the same for all imported keys of a run, so that a single search finds all
/// of them.
pub const MARK_BYTES: usize = 16;

/// The content of CKA_ID: the tag, which never changes, and the value.
pub fn join_id(tag: &str, value: &str) -> String {
    format!("{tag}{SEPARATOR}{value}")
}

/// Splits a CKA_ID into the tag and the value.
pub fn split_id(id: &str) -> (String, String) {
    id.split_once(SEPARATOR)
        .map_or_else(|| (id.into(), String::new()), |(tag, value)| (tag.into(), value.into()))
}

/// The ending of a call that has read this CKA_ID.
pub fn read_id(id: &[u8]) -> Ending {
    let (tag, text) = split_id(&String::from_utf8_lossy(id));
    Ending::Id { tag, text }
}

/// True if the key with this tag was imported.
pub fn is_imported(tag: &str) -> bool {
    tag.starts_with(IMPORTED)
}

/// The tag of a process's creation with this number.
pub(super) fn tag(process: u64, number: u64, imported: bool) -> String {
    format!("{}{process}.{number}", if imported { IMPORTED.to_string() } else { String::new() })
}

/// The first half of the values of all imported keys in a run. Where it appears on a disk or in traffic,
/// there is a plaintext key.
pub fn mark(seed: u64) -> [u8; MARK_BYTES] {
    bytes(seed, "mark")
}

/// The value of the imported key with this tag. All values differ, and start with the run's [`mark`].
pub fn value_of(seed: u64, tag: &str) -> [u8; VALUE_BYTES] {
    let mut value = bytes(seed, tag);
    value[..MARK_BYTES].copy_from_slice(&mark(seed));
    value
}

fn bytes<const COUNT: usize>(seed: u64, of: &str) -> [u8; COUNT] {
    // FNV-1a with another initial value.
    let begin = of.bytes().fold(seed ^ 0x6b65_7972_6166_7421, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    let mut rng = Rng::new(begin);
    std::array::from_fn(|_| u8::try_from(rng.below(256)).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_and_values_round_trip() {
        assert_eq!(split_id(&join_id("3.1", "7")), ("3.1".into(), "7".into()));
        assert_eq!(split_id("3.1"), ("3.1".into(), String::new()));
        assert!(is_imported(&tag(3, 1, true)) && !is_imported(&tag(3, 1, false)));
    }

    #[test]
    fn every_key_has_a_unique_reproducible_value() {
        assert_eq!(value_of(1, "v3.1"), value_of(1, "v3.1"));
        assert_ne!(value_of(1, "v3.1"), value_of(1, "v3.2"));
        assert_eq!(value_of(1, "v3.1")[..MARK_BYTES], mark(1));
        assert_ne!(mark(1), mark(2));
    }
}
