//! Recognizes the data directories of commit b75852a, which only `keyraft migrate` reads.

use keyraft_core::atomic_file;
use keyraft_core::domain::{ClusterEpoch, Generation, GroupId, MemberId};
use keyraft_protocol::Roster;
use serde::Deserialize;
use std::path::Path;
use zeroize::Zeroizing;

const IDENTITY_FILE: &str = "identity";
const FILE_MAX_BYTES: usize = 1024 * 1024;

/// The subdirectory in which the complete files of a migration wait. Its identity is moved out first.
pub const STAGING_DIR: &str = "migration";

/// The identity of a member of b75852a.
#[derive(Deserialize)]
pub struct OldIdentity {
    /// Its group.
    pub group: GroupId,
    pub epoch: ClusterEpoch,
    /// Its id.
    pub member: MemberId,
    /// Its certificate, DER.
    pub certificate: Vec<u8>,
    _authority: Vec<u8>,
    /// Its TLS key, PKCS#8.
    pub tls_key: Zeroizing<Vec<u8>>,
    _roster: Roster,
    /// Its SMK generation: the number, the SMK wrapped by itself, and the encrypted envelope key.
    pub generations: Vec<(Generation, Vec<u8>, Vec<u8>)>,
}

/// The identity in a data directory, if it has the old format.
pub fn identity(dir: &Path) -> Option<OldIdentity> {
    atomic_file::read(&dir.join(IDENTITY_FILE), FILE_MAX_BYTES).ok()?
}

/// True if a migration has replaced the identity, but not yet all other files.
pub fn is_migration_unfinished(dir: &Path) -> bool {
    let staging = dir.join(STAGING_DIR);
    staging.exists() && !staging.join(IDENTITY_FILE).exists() && identity(dir).is_none()
}
