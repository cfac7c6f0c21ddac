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
/// A connection whose request takes longer than this is closed.
pub const KMIP_REQUEST_MAX: Duration = Duration::from_secs(120);
/// A connection without a request for this long is closed.
pub const KMIP_IDLE_MAX: Duration = Duration::from_secs(3600);
