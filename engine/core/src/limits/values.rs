//! Limits of values.

use std::time::Duration;

/// A value's name, bytes. It is a CKA_LABEL.
pub const VALUE_NAME_MAX_BYTES: usize = super::TEXT_MAX_BYTES;
/// A value, bytes.
pub const VALUE_MAX_BYTES: usize = super::ATTRIBUTE_MAX_BYTES;
/// The values or changes in one page.
pub const VALUE_PAGE_MAX: usize = 256;
/// A page ends before its names and values exceed this size. It has room for several of the largest.
pub const VALUE_PAGE_MAX_BYTES: usize = 512 * 1024;
/// How long a member waits for a change before it answers that there is none.
pub const VALUE_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long it keeps a change, and with it a value that was replaced or deleted since.
pub const VALUE_HISTORY_MAX_AGE: Duration = Duration::from_secs(3600);
/// The envelopes of current values that a member keeps in memory. It reads the others from its store.
pub const VALUE_CACHE_MAX_BYTES: usize = 64 << 20;
/// Names are hashed to this many buckets. Writes within one bucket happen one after another.
pub const VALUE_BUCKETS: u16 = 4096;
