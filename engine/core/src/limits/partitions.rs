//! Limits of partitions and grants.

/// Partitions of a group, including `default`.
pub const PARTITIONS_MAX: usize = 2048;
/// The highest number of a partition. Numbers are never used again, and have three bytes in a session object's name.
pub const PARTITION_ID_MAX: u32 = 0xff_ffff;
/// A partition's name, which is also its token's label in CK_TOKEN_INFO.
pub const PARTITION_NAME_MAX_BYTES: usize = 32;
/// Grants of all clients together.
pub const GRANTS_MAX: usize = 32_768;
/// Users of sockets whose grants were changed.
pub const GRANTED_USERS_MAX: usize = 4096;
/// Objects that one change moves, protects or purges.
pub const OBJECTS_PER_PARTITION_CHANGE_MAX: usize = 1024;
/// The longest time for which deleted objects are kept, seconds: ten years.
pub const KEEP_DELETED_MAX_SECONDS: u64 = 3650 * 86_400;
