//! Limits of approvals.

use std::ops::RangeInclusive;

/// How long a request can stay open, seconds: up to 30 days.
pub const APPROVAL_LIFE_SECONDS: RangeInclusive<u64> = 1..=30 * 86_400;
/// Open requests of one requester, so that none can keep the others from asking for its removal.
pub const APPROVAL_REQUESTS_EACH_MAX: usize = 32;
/// The encoded steps of one request.
pub const APPROVAL_STEPS_MAX_BYTES: usize = 16 * 1024;
/// How often the primary looks for expired requests.
pub const APPROVAL_EXPIRY_INTERVAL: std::time::Duration = std::time::Duration::from_secs(2);
