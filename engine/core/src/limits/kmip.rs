//! Limits of KMIP messages and connections.

use std::time::Duration;

/// One request or response, bytes. It has space for the data of one operation, with all its parameters.
pub const KMIP_MESSAGE_MAX_BYTES: usize = 2 * super::OPERATION_DATA_MAX_BYTES;
/// Structures within each other in one request.
pub const KMIP_DEPTH_MAX: usize = 16;
/// Items in one request, and in the stored attributes of one object.
pub const KMIP_ITEMS_MAX: usize = 4096;
/// Operations in one request.
pub const KMIP_BATCH_MAX: usize = 64;
/// The TLS handshake. Management controllers and busy JVMs need several seconds.
pub const KMIP_HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Host names in `kmip_names`.
pub const KMIP_NAMES_MAX: usize = 64;
/// How often a member looks whether the files of `kmip_certificate` and `kmip_key` have changed.
pub const KMIP_FILES_POLL: Duration = Duration::from_secs(1);
/// `status` announces the end of a certificate this long before, like the alert KeyraftCertificateExpires.
pub const EXPIRY_WARNING: Duration = Duration::from_secs(30 * 86_400);
/// A connection whose request takes longer than this is closed.
pub const KMIP_REQUEST_MAX: Duration = Duration::from_secs(120);
/// A connection without a request for this long is closed.
pub const KMIP_IDLE_MAX: Duration = Duration::from_secs(3600);
/// Attempts to change an object that other connections change too. One of them wins each round.
pub const KMIP_CHANGE_TRIES: u32 = 64;
/// How long a Get waits for the change of the attribute Fresh.
pub const KMIP_FRESH_WAIT: Duration = Duration::from_secs(2);
/// The destroyed objects that a partition remembers. It forgets the oldest first.
pub const KMIP_TOMBSTONES_MAX: usize = 256;
/// The same for all partitions together. The partition that remembers the most forgets first.
pub const KMIP_GROUP_TOMBSTONES_MAX: usize = 16_384;
/// The objects that a Locate with Maximum Items reads only to count them.
pub const KMIP_COUNTED_READS_MAX: usize = 64;
/// The Lease Time of all objects: how long a client should use its copy before it asks again.
pub const KMIP_LEASE_SECONDS: u32 = 3600;
