//! Limits of KMIP messages and connections.

/// One request or response, bytes. It has space for the data of one operation, with all its parameters.
pub const KMIP_MESSAGE_MAX_BYTES: usize = 2 * super::OPERATION_DATA_MAX_BYTES;
/// Operations in one request.
pub const KMIP_BATCH_MAX: usize = 64;
/// The destroyed objects that a partition remembers. It forgets the oldest first.
pub const KMIP_TOMBSTONES_MAX: usize = 256;
/// The same for all partitions together. The partition that remembers the most forgets first.
pub const KMIP_GROUP_TOMBSTONES_MAX: usize = 16_384;
/// The objects that a Locate with Maximum Items reads only to count them.
pub const KMIP_COUNTED_READS_MAX: usize = 64;
/// The Lease Time of all objects: how long a client should use its copy before it asks again.
pub const KMIP_LEASE_SECONDS: u32 = 3600;
