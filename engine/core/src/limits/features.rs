//! The limits of single features that several crates share.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::CIPHER_OVERHEAD_MAX_BYTES;
use crate::domain::QuotaUsage;

// Limits of approvals.

/// How long a request can stay open, seconds: up to 30 days.
pub const APPROVAL_LIFE_SECONDS: RangeInclusive<u64> = 1..=30 * 86_400;
/// Open requests of one requester, so that none can keep the others from asking for its removal.
pub const APPROVAL_REQUESTS_EACH_MAX: usize = 32;
/// The encoded steps of one request.
pub const APPROVAL_STEPS_MAX_BYTES: usize = 16 * 1024;
/// How often the primary looks for expired requests.
pub const APPROVAL_EXPIRY_INTERVAL: std::time::Duration = std::time::Duration::from_secs(2);

// Limits of access tokens and JWT bindings.

/// The access tokens of a group.
pub const ACCESS_TOKENS_MAX: usize = 131_072;
/// Those of one client.
pub const ACCESS_TOKENS_EACH_MAX: usize = 16_384;
/// The lifetime of an access token with all its renewals, seconds.
pub const ACCESS_TOKEN_LIFE_MAX_SECONDS: u32 = 366 * 86_400;
/// The JWT bindings of a group.
pub const JWT_BINDINGS_MAX: usize = 4096;
/// Those of one client.
pub const JWT_BINDINGS_EACH_MAX: usize = 16;
/// An encoded binding with its keys. It fits into a request for approval.
pub const JWT_BINDING_MAX_BYTES: usize = 12 * 1024;

// Limits of the audit log.

/// Records that wait for the disk.
pub const AUDIT_QUEUE_MAX: usize = 65_536;
/// Records that are synced together.
pub const AUDIT_BATCH_MAX: usize = 2048;
/// How long records are collected while no request waits for them.
pub const AUDIT_BATCH_DELAY: Duration = Duration::from_millis(100);
/// How long the second record of a change of values waits for a request whose sync it can share.
pub const AUDIT_RESULT_DELAY: Duration = Duration::from_millis(2);
/// The last records in which a member that starts looks for changes without a second record.
pub const AUDIT_OPEN_RECORDS_MAX: usize = 16_384;
/// A disk that takes longer for a batch counts as failed until it has finished.
pub const AUDIT_SYNC_MAX: Duration = Duration::from_secs(2);
/// Length of a label, detail or error in a record, bytes.
pub const AUDIT_TEXT_MAX_BYTES: usize = 512;
/// Files are smaller if fewer than this number would be kept.
pub const AUDIT_FILES_MIN: u64 = 8;
/// What is read of a file, bytes. More than a full file and the largest batch.
pub const AUDIT_READ_MAX_BYTES: u64 = 64 << 20;
/// How often a head that has changed is sent to the other members.
pub const AUDIT_HEAD_INTERVAL: Duration = Duration::from_secs(1);
/// Problems, and notes, that `audit verify` lists.
pub const AUDIT_FINDINGS_MAX: usize = 100;
/// Records that each share may add to a nearly full queue, for each batch that is written.
pub const AUDIT_SHARE_RESERVE: usize = 256;
/// The shares that a log tells apart, including those of deleted partitions.
pub const AUDIT_SHARES_MAX: usize = 2 * super::PARTITIONS_MAX;
/// A line of an export, bytes. The longest record has the heads of all shares.
pub const AUDIT_LINE_MAX_BYTES: usize = 4 << 20;
/// The part of a file that one request fetches, bytes.
pub const AUDIT_PAGE_BYTES: u64 = 512 << 10;
/// How long a member waits for another one's list of files, or for a page.
pub const AUDIT_FETCH_WAIT: Duration = Duration::from_secs(6);
/// The keys of which a member remembers the fingerprint, and that they have signed today.
pub const AUDIT_KEYS_MAX: usize = 100_000;
/// Repeated reads of a value are counted for this long.
pub const AUDIT_READ_PERIOD: Duration = Duration::from_secs(600);
/// The pairs of a caller and a value whose reads are counted. One more ends the period early.
pub const AUDIT_READS_MAX: usize = 16_384;
/// The revisions of one value whose first read by a caller gets a record in one period.
pub const AUDIT_READ_REVISIONS_MAX: usize = 10;
/// The writes of the transactions that one member has begun to record. Further transactions wait.
pub const AUDIT_WRITES_MAX: usize = AUDIT_QUEUE_MAX / 4;
/// The same for one partition.
pub const AUDIT_SHARE_WRITES_MAX: usize = 4 * TRANSACTION_STEPS_MAX;
/// A shorter MAC gets no hash in its record, because trying all values would find it, bytes.
pub const AUDIT_SIGNATURE_MIN_BYTES: usize = 16;

// Limits of backups, of the ids after a restore, of fingerprints, and of the adoption of a token's keys.

/// By how much a stored date, such as that of the last backup, may be ahead of a clock, because clocks differ.
pub const DATE_AHEAD_MAX: Duration = Duration::from_secs(600);
/// Keys and values that are in no backup need attention once the last backup is older than this.
pub const BACKUP_AGE_MAX: Duration = Duration::from_secs(86_400);
/// A page of a backup ends with the record that reaches this length.
pub const BACKUP_PAGE_BYTES: usize = 256 * 1024;
/// One record of a backup file: an envelope, or a part of the replicated state.
pub const BACKUP_RECORD_MAX_BYTES: usize = super::ENVELOPE_MAX_BYTES + 1024;
/// The object ids that a new epoch skips at most after that. Thousands of epochs stay below 2^53, up to which all readers
/// of JSON are exact, and far below the bits that mark session objects and those of a member's own slot.
pub const WIDE_GAP_MAX: u64 = 1 << 40;
/// Objects whose fingerprints one request asks for.
pub const FINGERPRINTS_PER_REQUEST_MAX: usize = 256;
/// The recovery keys of a group.
pub const RECOVERY_KEYS_MAX: usize = 2;
/// The earlier recovery keys that a group remembers.
pub const FORMER_RECOVERY_KEYS_MAX: usize = 64;
/// For this time after a restore, members look for the former members at their addresses.
pub const FORMER_MEMBERS_WATCH: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// The pause between two such searches.
pub const FORMER_MEMBERS_INTERVAL: Duration = Duration::from_secs(5);
/// The suspended clients that the status names.
pub const SUSPENDED_NAMED_MAX: usize = 20;
/// Where the revisions of a new group begin: above those of earlier releases, and below the microseconds of 2005, so that
/// a restore can continue with the time.
pub const FIRST_REVISIONS: std::ops::Range<u64> = 1 << 46..1 << 50;

// Limits of the dashboard, and of what members remember for it.

/// The end of a certificate needs attention this long before.
pub const EXPIRY_WARNING: Duration = Duration::from_secs(30 * 86_400);
/// For how long after its start a member that no primary has confirmed counts as starting, and not as cut off.
pub const STARTING_MAX: Duration = Duration::from_secs(10);
/// Log events that a member remembers.
pub const RECENT_EVENTS_MAX: usize = 50;
/// Clients whose operations a member counts. The one that was idle for longest is forgotten first.
pub const ACTIVE_CLIENTS_MAX: usize = 64;
/// Different errors that are remembered for each of them.
pub const CLIENT_ERRORS_MAX: usize = 3;
/// The age of the operations that show where a member's load is executed.
pub const LOAD_WINDOW: Duration = Duration::from_secs(3);
/// Objects in one answer to a search by name, or about those that are not on every member.
pub const FOUND_OBJECTS_MAX: usize = 50;
/// Rows in the list of what depends on some of the members.
pub const DEPENDENCIES_MAX: usize = 32;
/// Keys or mechanisms that the text of such a row names.
pub const DEPENDENCY_EXAMPLES_MAX: usize = 3;
/// How long the dashboard's link can be opened.
pub const DASHBOARD_LINK_LIFE: Duration = Duration::from_secs(600);
/// How long the dashboard answers with the same data before it asks the member again.
pub const DASHBOARD_CACHE_LIFE: Duration = Duration::from_secs(1);

// Limits for members that move, and for copies of members.

/// Copies that a member reports.
pub const COPIES_MAX: usize = 32;
/// How long a refused connection shows that the other member still refuses this one. It spans several attempts.
pub const REFUSAL_LIFETIME: Duration = Duration::from_secs(10);
/// How often a member compares its history with that of the members that refuse it.
pub const REFUSED_COMPARISON_INTERVAL: Duration = Duration::from_secs(1);

// Limits of a member's use of its disk. The space that is *available* to a store is the free space and its reserve.

/// The file whose space the store uses once nothing else is free.
pub const DISK_RESERVE_BYTES: u64 = 16 << 20;
/// With less than this available beside the next checkpoint, a disk counts as full.
pub const DISK_FULL_BYTES: u64 = DISK_RESERVE_BYTES + (16 << 20);
/// With less than this, a follower also refuses the data that its primary has accepted. The rest is for elections.
pub const DISK_EXHAUSTED_BYTES: u64 = DISK_RESERVE_BYTES / 2;
/// What a checkpoint or the copy of a file leaves available, because those can wait and the log cannot.
pub const DISK_SPARE_BYTES: u64 = 1 << 20;
/// The size of the log at which a checkpoint is due, unless the group is large or the disk is small.
pub const CHECKPOINT_LOG_BYTES: u64 = 32 << 20;
/// The same on a full disk.
pub const CHECKPOINT_LOG_MIN_BYTES: u64 = 1 << 20;
/// What an object takes on disk in addition to its ciphertext, at most: a record's header, and its rows in a checkpoint.
pub const OBJECT_OVERHEAD_BYTES: u64 = 256;
/// How long a write waits while space is being freed. Less than [`APPEND`](super::APPEND).
pub const DISK_RECLAIM_WAIT: Duration = Duration::from_millis(500);
/// How long a purge of the log waits for a member that still receives those entries.
pub const PURGE_PATIENCE: Duration = Duration::from_secs(1);

// Limits of the files that are read into memory.

/// A file with keys, certificates or an invitation, and each file in the folder of a client or an operator, bytes.
pub const CREDENTIALS_FILE_MAX_BYTES: usize = 1024 * 1024;
/// A file with a PIN, a password or another secret, bytes.
pub const SECRET_FILE_MAX_BYTES: usize = 4096;
/// A file of the system, such as /etc/passwd or one in /proc, and a file of the demo, bytes.
pub const SYSTEM_FILE_MAX_BYTES: usize = 64 * 1024 * 1024;
/// A file that keyraft has written into a data directory and reads as a whole, such as a checkpoint, bytes.
pub const STORED_FILE_MAX_BYTES: usize = 2 * super::SNAPSHOT_STATE_MAX_BYTES;
/// The answer to a question on the terminal, bytes.
pub const TYPED_LINE_MAX_BYTES: usize = 64 * 1024;
/// A member's configuration, and client.toml, bytes.
pub const CONFIG_FILE_MAX_BYTES: usize = 1024 * 1024;
/// The file of `keyraft apply`, bytes.
pub const DECLARED_FILE_MAX_BYTES: usize = 16 * 1024 * 1024;

// Limits for comparing the histories of members.

/// The last entries whose digests the state keeps. A member that is further behind is compared by the marks.
pub const HISTORY_DIGESTS_MAX: usize = 4096;
/// The marks that the state keeps. Each primary leaves two.
pub const HISTORY_MARKS_MAX: usize = 4096;
/// The differences between two histories that are listed.
pub const CONFLICT_ROWS_MAX: usize = 1000;

// Limits of KMIP messages and connections.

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

// Limits of partitions and grants.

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
/// The keys, rings and prefixes that one grant names.
pub const SCOPE_ENTRIES_MAX: usize = 64;
/// Its entries as a text, with a name and all operations in each, bytes.
pub const SCOPE_TEXT_MAX_BYTES: usize = SCOPE_ENTRIES_MAX * (VALUE_NAME_MAX_BYTES + 80);
/// The scopes of all grants together, bytes. They are listed in one answer.
pub const SCOPES_MAX_BYTES: usize = 1024 * 1024;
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

// Limits of the rotation of the SMK.

/// With this many live generations, only the removal of a member starts another rotation. The rest of
/// [`GENERATIONS_MAX`](super::GENERATIONS_MAX) is reserved for that, because changes wait for it.
pub const GENERATIONS_UNFORCED_MAX: usize = 8;
/// The same for ceremonies. Only another one retires the generations that an interrupted one has left.
pub const GENERATIONS_CEREMONY_MAX: usize = super::GENERATIONS_MAX - 2;
/// Retired generations that a process keeps in memory for the session objects of applications.
pub const RETIRED_GENERATIONS_MAX: usize = 8;
/// Objects that one log entry rewraps.
pub const REWRAP_BATCH: usize = 64;
/// The shortest time between two runs of a rotation task that no request waits for.
pub const ROTATION_TASK_PAUSE: Duration = Duration::from_millis(200);
/// The longest time between two runs of a rotation task, and its pause after an error.
pub const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time after which a ceremony expires, unless the operator sets another.
pub const CEREMONY_LIFE_DEFAULT: Duration = Duration::from_secs(4 * 3600);
/// The longest such time.
pub const CEREMONY_LIFE_MAX: Duration = Duration::from_secs(7 * 86_400);
/// Locked SMKs in one ceremony, or in the report of one token.
pub const LOCKED_SMKS_MAX: usize = 64;
/// The encryptions after which an envelope key or the version of a key ring is replaced. Random nonces are safe for twice
/// as many (NIST SP 800-38D, 8.3), which leaves room for the error of the estimate and for delays.
pub const GCM_USES_MAX: u64 = 1 << 31;
/// Members count one random encryption in this many, as this many. The estimate of [`GCM_USES_MAX`] then has a standard
/// deviation of 2 %.
pub const GCM_USES_PER_SAMPLE: u64 = 1 << 20;
/// The versions of key rings whose counts a member keeps until the primary has them.
pub const COUNTED_VERSIONS_MAX: usize = 4096;
/// The pause after a member has sent counts to the primary, or has failed to.
pub const USE_REPORT_PAUSE: Duration = Duration::from_secs(1);

// Limits of key rings.

/// The length of a ring's name.
pub const RING_NAME_MAX_BYTES: usize = 128;
/// The versions of a ring that are not retired.
pub const RING_VERSIONS_MAX: usize = 10_000;
/// The period after which a ring rotates by itself, seconds: an hour to a hundred years.
pub const RING_ROTATION_SECONDS: RangeInclusive<u64> = 3600..=36_500 * 86_400;
/// For how long a verifier may keep a published JWKS.
pub const JWKS_CACHE_LIFE: Duration = Duration::from_secs(300);
/// For how long a new version is in a published JWKS before it signs. Many verifiers keep a JWKS for ten minutes, whatever
/// they are told.
pub const JWKS_LEAD_TIME: Duration = Duration::from_secs(900);

// Limits of the scrub, which verifies a member's envelopes and the copies in its token.

/// The time from the end of a scrub to the beginning of the next one.
pub const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// How often a member checks whether a scrub is due, retries repairs, and saves its position. Also the pause after a start.
pub const SCRUB_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The same at most, if retrying the repairs takes long.
pub const SCRUB_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// In the background, a scrub pauses this many times as long as it has worked: it takes 0.5 % of the time.
pub const SCRUB_PAUSE_FACTOR: u32 = 199;
/// It works at least this long before it pauses, so that it rarely wakes an idle member.
pub const SCRUB_STEP: Duration = Duration::from_millis(2);
/// The objects of one such step, at most.
pub const SCRUB_STEP_OBJECTS_MAX: usize = 64;
/// Its shortest pause.
pub const SCRUB_PAUSE_MIN: Duration = Duration::from_millis(100);
/// The repaired and the unrepaired findings that a member lists. It counts the others.
pub const SCRUB_FINDINGS_MAX: usize = 256;
/// The reports of scrubs that a member keeps for those who wait for them.
pub const SCRUB_REPORTS_MAX: usize = 8;
/// The size of the file with the position and the findings, bytes.
pub const SCRUB_FILE_MAX_BYTES: usize = 1024 * 1024;

// Limits of operations that are streamed to a member.

/// The data, or the output, of one step of a stream, bytes.
pub const STREAM_PART_BYTES: usize = 256 * 1024;
/// A message that has to be in memory as a whole, such as a plaintext until its tag is checked, bytes.
pub const WHOLE_MESSAGE_MAX_BYTES: usize = 128 * 1024 * 1024;
/// The ciphertext of such a message, bytes. Also the sum of those that a member holds for one client.
pub const WHOLE_CIPHERTEXT_MAX_BYTES: usize = WHOLE_MESSAGE_MAX_BYTES + CIPHER_OVERHEAD_MAX_BYTES;
/// The streams at one member.
pub const STREAMS_MAX: usize = 128;
/// How much of the data of a signature or MAC the command line reads at a time, and keeps for a replay, bytes.
pub const MAC_INPUT_PIECE_BYTES: usize = 2 * 1024 * 1024;
/// The highest `replay_bytes_max`.
pub const REPLAY_MAX_BYTES: usize = 256 * 1024 * 1024;

// Limits of values.

/// A value's name, bytes. It is a CKA_LABEL.
pub const VALUE_NAME_MAX_BYTES: usize = super::TEXT_MAX_BYTES;
/// A value, bytes.
pub const VALUE_MAX_BYTES: usize = super::ATTRIBUTE_MAX_BYTES;
/// The conditions of a transaction, and also its writes.
pub const TRANSACTION_STEPS_MAX: usize = 128;
/// The names and contents that a transaction writes, bytes.
pub const TRANSACTION_MAX_BYTES: usize = 512 * 1024;
/// The contents that a value keeps, with its present one.
pub const VALUE_VERSIONS_MAX: usize = 10;
/// The earlier versions in a partition that are deleted or have a time of deletion. They never give way.
pub const DELETED_VERSIONS_MAX: QuotaUsage = QuotaUsage { objects: 20_000, bytes: 64 << 20 };
/// The versions that one edit names.
pub const EDITED_VERSIONS_MAX: usize = 1000;
/// The keys in the custom metadata of a value.
pub const CUSTOM_METADATA_KEYS_MAX: usize = 64;
/// One of those keys, bytes.
pub const CUSTOM_METADATA_KEY_MAX_BYTES: usize = 128;
/// The text of one of those keys, bytes.
pub const CUSTOM_METADATA_TEXT_MAX_BYTES: usize = 512;
/// The objects within each other that a patch merges.
pub const PATCH_NESTING_MAX: usize = 64;
/// The lifetime of a value or a lock.
pub const VALUE_LIFE: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(3650 * 24 * 3600);
/// The time from a renewal of a lease to its end. Nobody can find a lease without values, so it must end soon by itself.
pub const VALUE_LEASE_LIFE_MAX: Duration = Duration::from_secs(24 * 3600);
/// The leases of one client in one partition, apart from lifetimes and locks.
pub const VALUE_LEASES_EACH_MAX: usize = 10_000;
/// The longest lifetime of a lock that an operator releases without approval.
pub const UNGUARDED_LOCK_LIFE_MAX_MS: u64 = 10 * 60 * 1000;
/// The values that belong to one lease. One entry deletes them.
pub const LEASED_VALUES_MAX: usize = 1000;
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
