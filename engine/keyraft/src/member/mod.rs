//! A member in the process of the program.
//!
//! It is the same engine as that of `keyraft serve`, but it must use nothing of its host that it does not own. So members
//! run on a tokio runtime of the library: the program needs none, may block any of its own threads, and a burst of its
//! calls cannot delay Raft's heartbeats. On those threads, a filter keeps openraft's details out of the program's log.
//!
//! No systemd restarts this member when its token has to be opened anew or its disk was full, so a supervisor task does
//! that. Keys and groups therefore refer to a `LocalMember`, which forwards to the engine that runs at the moment. They may
//! outlive the member, and must not keep its data directory open, so stopping it also ends their requests.
//!
//! `MemberOptions` fills in the engine's settings. Whether the member comes from a new group, an invitation, its
//! peers or a backup, `ensure` brings it up, as it does for the commands. Every way to start takes its settings from
//! `MemberOptions::resolve`, which adds what follows from the peers' secret, and ends in `MemberOptions::run`.

#[doc(hidden)]
pub mod ensure; // brings up a member, also for the commands
pub(crate) mod force_quorum; // continues after the loss of a majority
pub(crate) mod handle; // `Member`, and its start
pub(crate) mod kmip_options;
pub(crate) mod local_member; // requests to the running engine
pub(crate) mod options;
pub(crate) mod peers; // a group that forms itself
pub(crate) mod recovery_key;
pub(crate) mod restore;
pub(crate) mod runtime; // the threads of members
mod second_group; // stops a member beside a second group
mod supervisor; // restarts the engine
mod token_pin; // the PIN of an embedded token that the program has given none
