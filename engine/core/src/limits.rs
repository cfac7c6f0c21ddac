//! The limits that several files share: queues, retries, buffers, timeouts and counts. One that a single file uses
//! belongs in that file.

mod availability;
mod features;

pub use availability::*;
pub use features::*;

use std::time::Duration;

/// Members in a group.
pub const MEMBERS_MAX: usize = 32;
/// Voters among them. The other members are learners.
pub const VOTERS_MAX: usize = 7;
/// Object ids that one log entry reserves.
pub const ID_BLOCK_COUNT: u64 = 256;
/// Reserved but unused object ids that are kept for one primary. Older ones expire.
pub const RESERVED_IDS_MAX: usize = 1024;
/// Mechanisms that a member may announce.
pub const TOKEN_MECHANISMS_MAX: usize = 1024;
/// Objects that one request may create (a key pair is two).
pub const OBJECTS_PER_REQUEST_MAX: usize = 2;
/// Objects that a batch creates together, such as those of one imported file. Their ids come from one block.
pub const OBJECTS_PER_BATCH_MAX: usize = ID_BLOCK_COUNT as usize;
/// How often a caller searches again because another one has just created an object with its names.
pub const CONDITION_TRIES: usize = 32;
/// Certificates that an import reads to find those of its key which lack CKA_PUBLIC_KEY_INFO.
pub const IMPORT_CERTIFICATES_READ_MAX: usize = 1000;
/// Objects that one log entry may finalize.
pub const FINALIZATIONS_PER_ENTRY_MAX: usize = 256;
/// Clients whose results the request table keeps.
pub const CLIENTS_MAX: usize = 4096;
/// Results kept for one client above its watermark.
pub const OUTCOMES_PER_CLIENT_MAX: usize = 1024;
/// Applications that may have a certificate.
pub const APPLICATIONS_MAX: usize = 10_000;
/// The records of clients in one answer. The longest record has less than 3 KiB.
pub const CLIENT_RECORDS_PAGE_MAX: u16 = 1000;
/// Length of an application's name, bytes.
pub const APPLICATION_NAME_MAX_BYTES: usize = 64;
/// Invitations that may be open at once.
pub const INVITES_MAX: usize = 64;
/// Lifetime of an invitation unless `invite` sets one, seconds.
pub const INVITE_LIFE_SECONDS: u64 = 3600;

/// Minimum length of a cloning domain's secret, bytes.
pub const DOMAIN_SECRET_MIN_BYTES: usize = 16;
/// Maximum length of a cloning domain's secret, bytes.
pub const DOMAIN_SECRET_MAX_BYTES: usize = 4096;
/// A token key's SubjectPublicKeyInfo (RSA-3072 takes 422), bytes.
pub const PUBLIC_KEY_MAX_BYTES: usize = 1024;
/// SMK generations that exist at the same time.
pub const GENERATIONS_MAX: usize = 16;
/// Addresses in one invitation.
pub const INVITATION_ADDRESSES_MAX: usize = 8;
/// A certificate or an encrypted key of the group's CA, bytes.
pub const CERTIFICATE_MAX_BYTES: usize = 2048;
/// The validity of the certificates of members, applications and operators.
pub const CERTIFICATE_LIFE: Duration = Duration::from_secs(180 * 24 * 60 * 60);
/// They are renewed once in each period of this length.
pub const CERTIFICATE_RENEWAL_PERIOD: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// Cloning domains of a member.
pub const DOMAINS_MAX: usize = 3;
/// The file with a member's added cloning domains, bytes.
pub const DOMAINS_FILE_MAX_BYTES: usize = 64 * 1024;

/// Length of a label, name or reason, bytes.
pub const TEXT_MAX_BYTES: usize = 256;
/// Length of an attribute value, bytes.
pub const ATTRIBUTE_MAX_BYTES: usize = 64 * 1024;
/// Attributes of one object.
pub const ATTRIBUTES_MAX: usize = 128;
/// Objects in a group.
pub const OBJECTS_MAX: usize = 2_500_000;
/// Clients that have quotas of their own.
pub const QUOTA_CLIENTS_MAX: usize = APPLICATIONS_MAX + GRANTED_USERS_MAX;
/// Length of a wrapped key, bytes (an RSA-8192 private key takes about 4,700).
pub const WRAPPED_KEY_MAX_BYTES: usize = 16 * 1024;
/// Length of an envelope, bytes.
pub const ENVELOPE_MAX_BYTES: usize = 256 * 1024;
/// Length of a generic secret, bytes.
pub const SECRET_MAX_BYTES: usize = 4096;
/// Data passed to one single-part operation, bytes.
pub const OPERATION_DATA_MAX_BYTES: usize = 1024 * 1024;
/// The most that a mode of AES adds to that much data, as a tag or as padding, bytes.
pub const CIPHER_OVERHEAD_MAX_BYTES: usize = 16;
/// Data passed to one decryption, bytes: whatever an encryption can return.
pub const CIPHERTEXT_MAX_BYTES: usize = OPERATION_DATA_MAX_BYTES + CIPHER_OVERHEAD_MAX_BYTES;
/// Invalid certificate objects that one `keyraft check` names.
pub const CHECK_CERTIFICATES_MAX: usize = 1000;
/// One byte string in a mechanism's parameter (additional data, salt, label), bytes.
pub const PARAMETER_MAX_BYTES: usize = 64 * 1024;
/// Salt of an RSA-PSS signature, bytes. A longer one does not fit in an 8,192-bit modulus.
pub const PSS_SALT_MAX_BYTES: u64 = 1024;
/// The initialisation vector of AES-GCM, bytes.
pub const GCM_IV_MAX_BYTES: usize = 128;
/// The context of a signature (RFC 8032, FIPS 204, FIPS 205), bytes.
pub const SIGNATURE_CONTEXT_MAX_BYTES: usize = 255;
/// The other party's public point of an ECDH derivation, bytes (P-521 in DER takes 136).
pub const PEER_POINT_MAX_BYTES: usize = 256;

/// Random bytes that one call returns.
pub const RANDOM_MAX_BYTES: usize = 64 * 1024;
/// Wrong PINs of one client before the PIN is locked for that client.
pub const PIN_TRIES_MAX: u32 = 10;
/// Clients whose wrong PINs are counted at the same time. A new one replaces the entry that has been idle
/// longest and is not locked.
pub const PIN_CLIENTS_MAX: usize = APPLICATIONS_MAX + GRANTED_USERS_MAX;
/// Wrong PINs of one client that a member without a quorum checks before that client logs in successfully.
pub const PIN_TRIES_ISOLATED_MAX: u32 = 3;
/// Delay of the answer to the first wrong PIN. It doubles with each further one.
pub const PIN_DELAY_MIN: Duration = Duration::from_millis(100);
/// Maximum delay of the answer to a wrong PIN.
pub const PIN_DELAY_MAX: Duration = Duration::from_secs(3);
/// How long a member that lost its primary looks for a quorum before it answers logins and searches alone.
pub const QUORUM_WAIT: Duration = Duration::from_secs(3);
/// How often the login ticket of an active application is renewed.
pub const TICKET_RENEWAL: Duration = Duration::from_secs(24 * 3600);
/// How long a renewal waits until its member knows the latest PIN: half of an attempt.
pub const RENEWAL_WAIT: Duration = Duration::from_secs(1);
/// Minimum length of a PIN, bytes.
pub const PIN_MIN_BYTES: usize = 4;
/// Maximum length of a PIN, bytes.
pub const PIN_MAX_BYTES: usize = 255;
/// How long a search waits for a quorum before a member that may serve alone answers from its own state.
pub const FIND_WAIT: Duration = Duration::from_secs(1);
/// How often a client searches if it needs a confirmed result. Together, these searches wait for [`QUORUM_WAIT`].
pub const SEARCH_TRIES: u128 = QUORUM_WAIT.as_millis().div_ceil(FIND_WAIT.as_millis());
/// How long a call waits for a member that has not yet applied what its application has already seen. After
/// that, the next member is asked.
pub const SEEN_WAIT: Duration = Duration::from_millis(200);
/// Handles in one answer to a search.
pub const FOUND_MAX: usize = 10_000;
/// Objects whose attributes are sent along with the first object that is read during a search.
pub const READ_AHEAD_MAX: usize = 64;
/// Attributes in one such answer, bytes. The requested object is always included.
pub const READ_AHEAD_MAX_BYTES: usize = 256 * 1024;
/// How long attributes that were sent ahead may answer further reads in the same search.
pub const READ_AHEAD_LIFE: Duration = Duration::from_secs(1);
/// Session objects that a member keeps unwrapped in its token. The least recently used one is dropped first.
pub const SESSION_OBJECTS_MAX: usize = 1024;
/// Keys in a token with `residency = on-demand`, by default. With the member's own, they fit into 100 objects.
pub const ON_DEMAND_KEYS_DEFAULT: u16 = 64;
/// The smallest such setting: C_WrapKey needs two keys at once.
pub const ON_DEMAND_KEYS_MIN: u16 = 2;

/// One frame on a connection including its header, bytes.
pub const FRAME_MAX_BYTES: usize = 4 * 1024 * 1024;
/// One frame from a caller that has not authenticated, bytes.
pub const FRAME_UNPROVEN_MAX_BYTES: usize = 64 * 1024;
/// Requests in flight on one connection.
pub const IN_FLIGHT_MAX: usize = 1024;
/// Requests in flight on one connection of an application. The module sends one at a time on each connection.
/// The limit keeps an application that opens every connection it may have from filling the token's queue
/// ([`TOKEN_QUEUE_MAX`]).
pub const IN_FLIGHT_APPLICATION_MAX: usize = 3;
/// File descriptors that a member wants. With fewer, it accepts fewer connections than the following limits say.
pub const OPEN_FILES: u64 = 9216;
/// Time for a request to arrive at an HTTP or gRPC port, and for its answer to leave, before the connection counts as idle.
pub const HTTP_IDLE_AFTER: Duration = Duration::from_millis(100);
/// Open connections from one user of this machine, or from one client certificate.
pub const CONNECTIONS_EACH_APPLICATION_MAX: usize = 256;
/// Open connections from operators: root and the member's own user, except for their requests to the virtual
/// slot. A new connection replaces an idle one, or else the oldest one.
/// Enough for 64 `status` commands, each of which sends five requests at once, on one connection each.
pub const CONNECTIONS_OPERATORS_MAX: usize = 64 * 5;
/// Open connections on one listener whose callers have not identified themselves yet. A new connection
/// replaces the oldest one.
pub const CONNECTIONS_UNIDENTIFIED_MAX: usize = 128;
/// Open connections from unauthenticated callers at one address.
pub const CONNECTIONS_EACH_UNAUTHENTICATED_MAX: usize = 8;
/// Frames that wait to be written on one connection.
pub const FRAME_QUEUE_MAX: usize = 64;
/// One chunk of a snapshot, bytes.
pub const SNAPSHOT_CHUNK_MAX_BYTES: usize = 512 * 1024;
/// The state in a snapshot (everything except envelopes), bytes.
pub const SNAPSHOT_STATE_MAX_BYTES: usize = 1024 * 1024 * 1024;
/// Rows in one answer of `list` or `coverage`.
pub const ROWS_MAX: usize = 10_000;

/// Entries in one AppendEntries request.
pub const APPEND_ENTRIES_MAX: u64 = 128;
/// Encoded entries in one AppendEntries request, bytes. No single entry may be larger.
pub const APPEND_MAX_BYTES: usize = 3 * 1024 * 1024;
/// Timeout of an AppendEntries request with entries: the follower has to write them to disk.
pub const APPEND: Duration = Duration::from_secs(1);
/// Timeout of one snapshot chunk.
pub const SNAPSHOT_CHUNK: Duration = Duration::from_secs(5);
/// Changed objects that are listed for the reconciler one by one. If there are more, it compares everything.
pub const DIRTY_MAX: usize = 65_536;
/// Entries that a learner may lag behind when it is promoted to voter.
pub const PROMOTE_LAG_MAX_ENTRIES: u64 = 256;
/// How far ahead of a member's term a message may be. There cannot be this many elections in 20 years. Terms
/// end at 2^64, so without this limit one forged message could use them up.
pub const TERMS_BEHIND_MAX: u64 = 1 << 32;
/// Calls that wait for the Raft core.
pub const RAFT_QUEUE_MAX: u64 = 4096;

/// How long a proposal waits for the commit of earlier ones, to be written together with those that arrive meanwhile.
pub const PROPOSAL_DELAY_MAX: Duration = Duration::from_millis(2);
/// How long it then waits for keys that are being generated.
pub const EXPECTED_PROPOSAL_WAIT: Duration = Duration::from_millis(1);
/// How long the leader waits for further entries that can tell the followers of a commit.
pub const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(1);
/// For this long after a follower's request for a caller, the leader tells it of changes of values at once.
pub const CALLERS_MEMORY: Duration = Duration::from_secs(3);
/// Applied entries between two snapshots, at least.
pub const SNAPSHOT_EVERY_ENTRIES: u64 = 20_000;

/// Tasks that wait for a token's worker threads.
pub const TOKEN_QUEUE_MAX: usize = 1024;
/// Worker threads of one token. Each owns a session.
pub const TOKEN_THREADS: usize = 4;

/// Timeout of one attempt of an operation at one member.
pub const ATTEMPT: Duration = Duration::from_secs(2);
/// Timeout of one attempt to generate a key.
pub const GENERATE_ATTEMPT: Duration = Duration::from_secs(15);
/// How long a member may take to import one object before it counts as unreachable or its token as failed.
pub const IMPORT: Duration = Duration::from_secs(5);
/// Total timeout of a request, unless the caller sets one.
pub const OVERALL: Duration = Duration::from_secs(20);
/// Longest time that a member works on one request. Some tokens need a minute for an RSA key.
pub const CALLER_WAITS_MAX: Duration = Duration::from_secs(300);
/// Members that may fail while they process a request. After that, the request is not sent to another member:
/// it may be the cause.
pub const MEMBERS_LOST_PER_REQUEST: u8 = 2;
/// How long C_GetTokenInfo waits for a member. Programs query every token, including those that they do not
/// use.
pub const TOKEN_INFO: Duration = Duration::from_secs(2);
/// How long the module reuses that information, unless the application logs in or changes something. Programs ask for
/// it several times while they start.
pub const TOKEN_INFO_REUSE: Duration = Duration::from_millis(50);
/// How far a member's wall clock may differ from the others' before `status` and `check` report it.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(30);
/// Timeout of a new connection, including the TLS handshake.
pub const CONNECT: Duration = Duration::from_secs(2);
/// How often an idle connection is pinged, and the peer's permission to use it is checked again.
pub const PING_EVERY: Duration = Duration::from_millis(500);
/// A TCP connection without any data for this long is closed: the peer's process hangs.
pub const SILENCE_MAX: Duration = Duration::from_secs(5);
/// A TCP connection whose peer acknowledges nothing for this long is closed: the peer's machine or the
/// network is down.
pub const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(2);
/// Timeout of one write of a batch of frames. A peer that reads more slowly loses its connection.
pub const WRITE_MAX: Duration = Duration::from_secs(10);
/// Timeout from a frame's first byte to its last. A peer that sends more slowly loses its connection. Earlier
/// frames may still be in transit, so this is longer than [`WRITE_MAX`].
pub const FRAME_TIME_MAX: Duration = Duration::from_secs(30);
/// Pause after the first failed connection attempt. It doubles with each further one.
pub const RECONNECT_MIN: Duration = Duration::from_millis(50);
/// Maximum pause between two connection attempts.
pub const RECONNECT_MAX: Duration = Duration::from_millis(500);
/// Lifetime of an unauthenticated connection: long enough to join.
pub const UNAUTHENTICATED_LIFE: Duration = Duration::from_secs(60);
/// The same while no invitation is open: long enough to report that.
pub const UNAUTHENTICATED_LIFE_UNINVITED: Duration = Duration::from_secs(3);
/// Minimum time between two reports of a repeated event about the same subject.
pub const REPEATED_EVENT_PAUSE: Duration = Duration::from_secs(60);
/// Subjects whose repeated events are reported within that time.
pub const REPEATED_EVENTS_MAX: usize = 64;
/// How long a listener that stops waits for requests in progress.
pub const CLOSE_GRACE: Duration = Duration::from_secs(1);
/// Pause of a listener that cannot accept a connection because no file descriptor is left.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Interval of Raft's heartbeats.
pub const RAFT_HEARTBEAT: Duration = Duration::from_millis(50);
/// Minimum of Raft's election timeout.
pub const ELECTION_MIN: Duration = Duration::from_millis(150);
/// Maximum of Raft's election timeout.
pub const ELECTION_MAX: Duration = Duration::from_millis(300);
/// The longest time for which a leader relies on a voter's answer. A voter's start may be delayed by as much.
pub const LEADER_LEASE_MAX: Duration = Duration::from_secs(30);
/// Interval of a token's health checks.
pub const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a health check. After it the token counts as failed.
pub const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member without a leader waits after its start before it serves keys from its own state.
pub const ISOLATION_GRACE: Duration = Duration::from_secs(3);
/// How often members report their status to the primary.
pub const MEMBER_HEARTBEAT: Duration = Duration::from_millis(300);
/// A member that is silent for this long counts as unreachable: three heartbeats.
pub const MEMBER_DEAD: Duration = Duration::from_millis(900);
/// Objects that one task of the token's worker threads imports.
pub const IMPORT_BATCH: usize = 64;
/// How long the primary waits for the members to import a new key before its entry. After that, the creation takes two.
pub const PREPARATION: Duration = Duration::from_millis(300);
/// Objects that a member holds before their entries are applied.
pub const PREPARED_OBJECTS_MAX: usize = 256;
/// Objects that the reconciler adds to the index under one lock.
pub const INDEX_BATCH: usize = 256;
/// How long an operation that names a member waits for a token that was just opened. Shorter than any
/// caller's attempt.
pub const WARM_UP_WAIT: Duration = Duration::from_millis(600);
/// Pause between two attempts of a change that may be retried.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Joins in progress at the same time.
pub const JOINS_MAX: usize = 16;
/// How often it is checked whether the in-sync members hold a changed object.
pub const REPLACED_PAUSE: Duration = Duration::from_millis(5);
/// Attempts of a change that fail because other changes were committed first.
pub const SUPERSEDED_TRIES: u32 = 8;

// Host configurations and operators.

/// Host configurations of a group. All of them fit into one answer.
pub const HOST_CONFIGS_MAX: usize = 128;
/// Clusters in a host configuration.
pub const HOST_CLUSTERS_MAX: usize = 32;
/// Servers in all clusters of a host configuration together, and also its servers without a cluster.
pub const HOST_SERVERS_MAX: usize = 32;
/// The shortest request timeout of a host configuration. A working member is silent for [`WORKING_INTERVAL`].
pub const HOST_REQUEST_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The longest deadline of a host configuration.
pub const HOST_DEADLINE_MAX: Duration = CALLER_WAITS_MAX;
/// The longest failback delay of a host configuration.
pub const HOST_FAILBACK_DELAY_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Former members whose places stay vacant. Beyond that, those of the earliest removal are dropped.
pub const FORMER_MEMBERS_MAX: usize = 2 * MEMBERS_MAX;
/// Operators with a certificate.
pub const REMOTE_OPERATORS_MAX: usize = 256;

// Changes to one member's own slot.

/// Objects that exist on one member only, created in its own slot, until the next `synchronize`.
pub const DIRECT_OBJECTS_MAX: usize = 256;
/// Objects of the group that one member has deleted in its own slot, until the next `synchronize`.
pub const DIRECT_DELETED_MAX: usize = 1024;
/// Deletions in a member's own slot that are remembered so that a repeated request gets the same answer.
pub const DIRECT_ENDED_MAX: usize = 256;
/// Length of the file that lists these changes, bytes.
pub const DIRECT_LIST_MAX_BYTES: usize = 16 * 1024 * 1024;

// Diagnostics of a member.

/// Operations in one answer to `explain`.
pub const EXPLAIN_ROWS_MAX: u32 = 1_000;
/// Removed members that a member remembers for `status`.
pub const REMOVED_MEMBERS_MAX: usize = 8;
/// How long each member may take when all are asked for their status.
pub const HEALTH_REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a member checks its own metrics and the in-sync set.
pub const SELF_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Open connections to the port for monitoring, or to the dashboard.
pub const MONITORS_MAX: usize = 64;
/// Lifetime of such a connection. The next scrape opens a new one.
pub const MONITOR_LIFE: Duration = Duration::from_secs(30);

// The member's process.

/// Timeout of opening a token: C_Initialize, the search for the token, the login and the capability probe.
pub const TOKEN_OPEN: Duration = Duration::from_secs(120);
