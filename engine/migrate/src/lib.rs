//! `keyraft migrate`: converts a data directory of commit b75852a. The member becomes the only one of a new cluster
//! epoch, as after `force-quorum`. Objects, envelopes and the token's keys have the same format as then, so only the
//! state, the store, the identity and the list of the own slot are written anew.
//!
//! The last entries of an old log may never have been committed, and the members' logs differ in length. Converted one
//! by one, they would diverge. So one member is converted, and the others join it again. Among a majority of the
//! voters, the one with the highest epoch, term and index has every acknowledged change, and [`Summary`] shows these.
//! The migration is refused while another member runs, because that one may still accept changes.
//!
//! `old` is a frozen copy of the formats and of the state machine of that commit, because today's would decide some of
//! its entries differently. `convert` writes the result in today's format beside the old files, and `staging` puts it
//! in place so that a crash leaves either the old member or the new one.

#![cfg_attr(not(test), deny(clippy::panic, clippy::unreachable, clippy::unwrap_used))]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod convert; // writes the files of today's format
mod error; // errors, and what to do
mod old; // the formats and the state machine of b75852a
mod staging; // replaces the old files

pub use error::MigrateError;
pub use staging::finish_interrupted;

use keyraft_core::domain::{ClusterEpoch, GroupId, MemberId, ServingRole};
use keyraft_engine::member::{MemberConfig, StartError, data_dir, old_data_dir};
use keyraft_engine::transport::JoinClient;
use keyraft_token::ModuleSource;
use staging::Staging;
use std::path::Path;

/// What an old data directory contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub group: GroupId,
    pub member: MemberId,
    pub epoch: ClusterEpoch,
    /// The term of the last entry of its log.
    pub term: u64,
    /// The index of that entry. Among a majority of the voters, the log with the highest epoch, term and index has
    /// every acknowledged change.
    pub index: u64,
    pub objects: usize,
    /// Objects that were created or deleted in this member's own slot. No other member has these changes.
    pub own_slot_changes: usize,
    /// The members that have to join again.
    pub others: Vec<OtherMember>,
}

/// A member that a migration removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherMember {
    pub member: MemberId,
    pub name: String,
    pub address: String,
    pub serving_role: ServingRole,
    pub priority: u8,
}

/// An old data directory that was read and is locked. Dropping this leaves it as it was.
pub struct Migration {
    // The copy of the store closes before its directory is removed.
    old: old::Directory,
    staging: Staging,
}

impl Migration {
    /// Reads a data directory. None if it has today's format. Needs no token.
    pub fn examine(dir: &Path) -> Result<Option<Self>, MigrateError> {
        finish_interrupted(dir)?;
        let is_current = || match old_data_dir::identity(dir) {
            Some(_) => Ok(false),
            None => data_dir::load(dir).map(|_| true).map_err(StartError::from),
        };
        if is_current()? {
            return Ok(None);
        }
        let staging = Staging::begin(dir)?;
        // Another run may have finished before the lock was taken.
        let Some(identity) = old_data_dir::identity(dir) else { return Ok(None) };
        // sled writes to a store that it opens.
        let store = staging.copy(&dir.join("store"), "old-store")?;
        Ok(Some(Self { old: old::Directory::read(dir, &store, identity)?, staging }))
    }

    /// What the directory contains.
    pub fn summary(&self) -> Summary {
        let old = &self.old;
        let others = old.state.members.iter().filter(|(id, _)| **id != old.identity.member);
        let other = |(id, row): (&MemberId, &old::Member)| OtherMember {
            member: *id,
            name: row.card.name.clone(),
            address: row.card.address.clone(),
            serving_role: row.serving_role,
            priority: row.priority,
        };
        Summary {
            group: old.identity.group,
            member: old.identity.member,
            epoch: old.group.epoch,
            term: old.last.leader_id.term,
            index: old.last.index,
            objects: old.state.kept_objects().count(),
            own_slot_changes: old.own_slot.as_ref().map_or(0, |list| list.objects.len() + list.deleted.len()),
            others: others.map(other).collect(),
        }
    }

    /// Converts the directory. Refused while another member runs, because it may still accept changes.
    pub async fn run(self, config: &MemberConfig) -> Result<(), MigrateError> {
        let others = self.old.state.members.iter().filter(|(id, _)| **id != self.old.identity.member);
        for (member, row) in others {
            if JoinClient::is_listening(&row.card.address, row.card.tls).await {
                return Err(MigrateError::OtherMemberRuns {
                    member: *member,
                    address: row.card.address.clone(),
                });
            }
        }
        // A login writes to the embedded token, so a copy is used. If another token refuses the PIN, that has to be
        // recorded in the real directory: repeated migrations would lock it.
        let mut login = config.clone();
        if let ModuleSource::Embedded { dir } = &mut login.token.source {
            *dir = self.staging.copy(dir, "old-token")?;
            login.dir = self.staging.path();
        }
        let staged = MemberConfig { dir: self.staging.path(), ..config.clone() };
        convert::write(&self.old, &staged, &login).await?;
        drop(self.old);
        self.staging.commit()
    }
}
