//! Raft: the log that gives every change of a group one order.
//!
//! [`Consensus`] is the Raft node of a member. It applies committed entries to the state that [`AppliedState`]
//! publishes, stores envelopes and checkpoints in a [`keyraft_state::store::Store`], and reaches other members through
//! [`RaftTransport`]. A proposed command is applied on every member in the same order, or on none. The error of a failed
//! call says which of these is certain, or that neither is. Raft's leader is the group's primary.
//!
//! # openraft
//!
//! A group needs a new primary within a second, and writing Raft would cost more than the rest of this project. openraft
//! is asynchronous, runs in production elsewhere, and is tested by its authors with a simulation and a Jepsen suite. Its
//! line 0.9 lacks most of the features below. Versions before 0.10.2 delay the answer to a heartbeat until the follower's
//! disk has synced, and let a restarted follower forget the lease that it has granted. A scenario tests for each.
//!
//! - **Pre-vote.** A member that was isolated asks the others before it increases the term, so its return does not
//!   disturb the group. We implement the request ourselves, because the library's default assumes that all agree.
//! - **Check-quorum.** A leader that has not heard from a quorum for the length of its lease refuses proposals, which
//!   then were certainly not carried out. It also pauses its heartbeats from time to time, so that members which still
//!   receive them, and which form a quorum, can elect another leader.
//! - **Leadership transfer** goes only to a voter that has the complete log. The library accepts any member, and stops
//!   leading even if that member cannot take over.
//! - **Lease reads,** with a read index when the lease has expired. They rely on clocks that run at nearly the same rate.
//!   The library takes the lease from the leader's own settings, but what protects a read is the voters' refusal to elect
//!   another leader. So every answer names its sender's lease, at most 30 s, and the leader uses the shortest. Members of
//!   0.3.0 name none, so each read asks a quorum until the group is upgraded. A member records its lease in the file
//!   `lease`. If it starts with a shorter one, it first waits for the difference. A restarted follower votes for no
//!   other leader during one lease, which delays the first election when all members start together.
//! - **An election after every restart.** The library would let a restarted leader begin a new term at once, without a
//!   pre-vote, which would depose its successor.
//! - **A deadline on every call.** An append with entries may take a second, because a disk under load cannot always
//!   sync within a heartbeat interval. The detection of failed members does not depend on appends. Appends are limited
//!   by bytes as well as by count, because one entry may contain two envelopes of 256 KiB.
//!
//! The library assumes that a voter keeps everything that it has acknowledged. So a voter whose log was rolled back must
//! not return under its old id, and `rollback_detector` looks for such voters.
//!
//! Messages between members have our own types. The log's entries, the vote and the membership have openraft's, and are
//! on users' disks, so `tests/format.rs` and the recorded releases check that their bytes stay the same.
//!
//! # One thread
//!
//! An entry passes through about ten tasks on each member, of which only one can work at a time. A runtime with several
//! threads wakes an idle one for most of these steps, which costs more than the steps do. So openraft's tasks and the
//! connections that carry its messages have a [runtime](runtime_builder) of their own, with one thread. Requests are
//! decoded, checked and encrypted elsewhere, and no use of a key needs that thread. It also sends and answers the
//! heartbeats, so it never waits for a sync, and another thread takes over while an entry is applied that may take long.
//!
//! # Checkpoints
//!
//! The state is kept in memory as persistent maps, whose clone shares the structure and costs nothing. A checkpoint is
//! such a clone in encoded form, with the log id up to which it is valid, so writing one does not stop writes. Its file
//! is replaced atomically. A member that starts loads it, and applies the later entries with the code that first applied
//! them. A store with one record for each object would be wrong: `apply` decides from several records, and if some were
//! newer than a replayed entry, the replay could decide differently than the first execution.
//!
//! Envelopes are not part of the checkpoint, so memory holds only an index entry for each object. An envelope is
//! identified by its object, version and generation, and never changes. It is stored when its entry is applied, and
//! deleted once neither the checkpoint, nor the current state, nor a snapshot that is being sent refers to it.
//!
//! Each checkpoint encodes all index entries, so one is due only every 20,000 entries, or after a sixteenth of the number
//! of objects if that is more. A start replays at most that many. Entries can be large, so one is also due by bytes
//! (`disk_budget`): when the log and the deleted objects reach 32 MiB, or a quarter of the live data if that is more, or
//! an eighth of the space that is left if that is less. The log then keeps a quarter of this limit. Writes wait, and are
//! then repeated, while the log has twice the limit. This gives the bound in docs/how-to/operate.md: the envelopes take
//! twice the live data, the log and the envelopes that it has replaced each take twice the limit, and 64 MiB are for the
//! reserve and the copy of one file.
//!
//! A member that still receives purged entries after a second gets a snapshot instead, in chunks of 512 KiB: first the
//! state, then the envelopes that it refers to. A member receives one snapshot at a time, its length is limited, and
//! nothing becomes visible before all of it is on disk.
//!
//! # Histories
//!
//! Raft assumes that two entries with the same term and index are equal. That is wrong after a majority of the machines
//! was restored from snapshots of their disks, and has written new entries under terms and indexes that were already
//! used. A member that was not restored would count as up to date, although it has different keys. `history_check`
//! prevents that.
//!
//! **The digest is a hash chain over the entries, not a hash of the state,** so it covers the whole state, and its cost
//! does not grow with the number of keys. The digests are part of the state, so checkpoints and snapshots have them. The
//! chain of an upgraded group begins with a hash of its objects, members, clients, PINs and SMKs, so members that had
//! diverged before are found too. It is SHA-256, cut to 128 bits, and detects accidents, but not a malicious member.
//!
//! **Members compare with every request.** A periodic check would find the conflict after the member had applied the
//! other history's entries on top of its own. A member's *position* is the point in the log that it has reached, with its
//! digest there. A follower applies nothing from a leader until that leader has found the follower's position in its own
//! history. Votes carry the positions too, so a new leader needs no further round trip.
//!
//! **Marks identify members that are far behind.** The state keeps the digests of the last 4,096 entries. Each primary
//! also begins its term with a random entry, a *mark*, and the state keeps the digests of the marks of the last 2,048
//! terms. Two members that have applied the same mark have followed the same primary process in that term.
//!
//! **Members that refuse each other still compare.** If the lost entries contain a rotation or a join, the two sides
//! cannot authenticate each other, and no Raft request gets through. The primary, and any member without a primary, then
//! open a connection that can only compare positions. There the caller proves its TLS key, but not that it has a token
//! of the group, so only the caller acts on the result. A caller that is not in the member list learns the position only
//! if it knows the digest with which the history began. It cannot delay a rotation, because it may be a removed member.
//!
//! **The side with a quorum is the group.** Both histories may have acknowledged keys, and merging them automatically
//! could undo a revocation. So a person merges them, with the help of a backup.
//!
//! The comparison has these limits:
//!
//! - A primary that resumes from a snapshot of its memory continues its term, and writes no new mark. A member that
//!   returns more than 4,096 entries later is then not recognized as diverged, nor is one that was away for 2,048 terms.
//! - Someone who has a copy of a member's disk, and answers at its address, can claim a conflict. Rotations then wait
//!   until that member is removed.
//! - An entry that a member has stored, but did not know to be committed, is not protected, and Raft may replace it.
//!   After a crash this can even be the last entry that the member had applied, because a commit is recorded on disk only
//!   with the next entry, or a moment later.

mod applied_state; // the applied state, and what has changed in it
mod conflicts; // what the comparison of histories has found
mod disk_budget; // when space is freed, and when data is refused
mod disk_keeper; // keeps the use of the disk within its bound
mod error; // errors, and whether a retry helps
mod force_new_cluster; // a new cluster epoch after a lost majority
mod history_check; // compares the histories of members
mod leader_transfers; // announced leadership transfers
mod leadership; // who leads
mod membership; // voters, transfers and elections after a crash
mod message; // Raft messages
#[cfg(feature = "test-hooks")]
pub mod model_disk; // a simulated disk
mod node; // the Raft node of a member
mod pacing; // when followers get their next request
mod proposals; // group commit
mod rollback_detector; // detects members with outdated data
mod rpc_client; // sends Raft requests
mod rpc_server; // handles Raft requests
#[cfg(any(test, feature = "test-hooks"))]
pub mod samples; // commands and states for tests
mod settings; // openraft's configuration
mod snapshot_store; // checkpoints and envelopes on disk
mod state_machine; // openraft's state machine
#[cfg(test)]
mod tests;
mod voter_leases; // how long the leader may rely on its voters

pub use applied_state::{AppliedState, ChangeSet, DataEntry, DataJournal};
pub use error::ConsensusError;
pub use force_new_cluster::{SurvivingLog, read_surviving_log};
pub use leader_transfers::LeaderTransfer;
pub use leadership::Leadership;
#[cfg(feature = "test-hooks")]
pub use message::accepts;
pub use node::Consensus;
pub use rpc_client::{LinkFailure, RaftTransport};
pub use settings::{Timings, TimingsError, check_timings, runtime_builder};
pub use voter_leases::promised_lease;
