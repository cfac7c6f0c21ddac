//! Limits of partitions and grants.

use crate::domain::QuotaUsage;
use std::time::Duration;

/// Partitions of a group, including `default`.
pub const PARTITIONS_MAX: usize = 2048;
/// The highest number of a partition. Numbers are never used again, and have three bytes in a session object's name.
pub const PARTITION_ID_MAX: u32 = 0xff_ffff;
/// A partition's name, which is also its token's label in CK_TOKEN_INFO.
pub const PARTITION_NAME_MAX_BYTES: usize = 32;
/// The longest time for which a replaced PIN stays valid, seconds: a year.
pub const KEEP_OLD_PIN_MAX_SECONDS: u64 = 366 * 86_400;
/// How often the rest of that time is written to the log, seconds. A restart of the primary can add this much.
pub const OLD_PIN_COUNTDOWN_SECONDS: u64 = 600;
/// TLS keys that a client keeps beside its newest one. Each renewal, and each restore of the group, adds one.
pub const OLD_CLIENT_KEYS_MAX: usize = 8;
/// The subject of a client's certificate, bytes.
pub const CLIENT_SUBJECT_MAX_BYTES: usize = 1024;
/// Users of sockets whose grants were changed.
pub const GRANTED_USERS_MAX: usize = 4096;
/// Objects that one change moves, protects or purges.
pub const OBJECTS_PER_PARTITION_CHANGE_MAX: usize = 1024;
/// How long deleted objects are kept unless an operator sets another time, seconds: a week.
pub const KEEP_DELETED_DEFAULT_SECONDS: u64 = 7 * 86_400;
/// The longest time for which deleted objects are kept, seconds: ten years.
pub const KEEP_DELETED_MAX_SECONDS: u64 = 3650 * 86_400;

/// The deleted objects that are kept for one deleting client in one partition.
pub const KEPT_EACH_CLIENT_MAX: QuotaUsage = QuotaUsage { objects: 10_000, bytes: 16 << 20 };
/// Up to this, a client's share also grows in a partition or group that has used half of its bound.
pub const KEPT_EACH_CLIENT_MIN: QuotaUsage = QuotaUsage { objects: 100, bytes: 256 << 10 };
/// The deleted objects that a partition keeps.
pub const KEPT_EACH_PARTITION_MAX: QuotaUsage = QuotaUsage { objects: 50_000, bytes: 128 << 20 };
/// The deleted objects that a group keeps.
pub const KEPT_MAX: QuotaUsage = QuotaUsage { objects: 250_000, bytes: 512 << 20 };
/// How often a member checks whether kept objects have expired or were purged.
pub const KEPT_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often the primary records the time for which objects were kept. A restart of all members loses at most this.
pub const KEPT_AGING_INTERVAL: Duration = Duration::from_secs(60);
