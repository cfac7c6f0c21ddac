//! A member's data directory: its identity. One file, replaced atomically, that only its owner may read. The envelope
//! keys in it are encrypted to a key in the token, so the data directory is useless without the token.
//!
//! The identity is what a member needs before it can read its store or reach its group: who it is, its TLS key, the
//! addresses of the others, and its generations of the SMK. It also has the highest feature level that the member has
//! seen, so that a release that cannot read the store refuses it before it opens anything. Several tasks change the
//! file, each its own fields, so they use [`update`].

pub mod old_data_dir; // recognizes data directories that need a migration
pub mod removed; // sets the files of a removed member aside

use keyraft_core::atomic_file;
use keyraft_core::atomic_file::AtomicFileError;
use keyraft_core::codec::CodecError;
use keyraft_core::domain::{
    ClusterEpoch, FeatureLevel, Generation, GroupId, MemberId, Release, UnsupportedLevel,
};
use keyraft_core::limits;
use keyraft_protocol::Roster;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs, io};
use zeroize::Zeroizing;

const IDENTITY_FILE: &str = "identity";
const FORCE_NOTICE_FILE: &str = "force-quorum";
const LEASE_FILE: &str = "lease";
const FILE_MAX_BYTES: usize = 1024 * 1024;

/// What a member stores about one SMK generation.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockedGeneration {
    /// Its number.
    pub generation: Generation,
    /// The SMK wrapped by itself. It proves that the token holds the right SMK.
    pub self_blob: Vec<u8>,
    /// The envelope key, encrypted to the token's unlock key (RSA-OAEP).
    pub locked_envelope_key: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The highest feature level of the group that this member has seen.
    pub level: FeatureLevel,
    /// Its group.
    pub group: GroupId,
    pub epoch: ClusterEpoch,
    /// Its id.
    pub member: MemberId,
    /// The certificate from its admission, DER. Renewed ones are kept in memory.
    pub certificate: Vec<u8>,
    /// Its TLS key, PKCS#8.
    pub tls_key: Zeroizing<Vec<u8>>,
    /// The addresses of the members when it joined, used until it has the replicated member list.
    pub roster: Roster,
    /// The SMK generations that it has received and not retired.
    pub generations: Vec<LockedGeneration>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({} of {})", self.member, self.group)
    }
}

/// Why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// It contains no member.
    #[error("{} does not contain a member's data: create a group with 'keyraft init', or join one with \
             'keyraft join'", .0.display())]
    Empty(PathBuf),
    /// It already contains a member.
    #[error("{} already contains a member's data: use another data directory, or start that member with \
             'keyraft serve'", .0.display())]
    Occupied(PathBuf),
    /// The identity file is damaged or has another version.
    #[error("{} cannot be read: {source}. {}", path.display(),
        keyraft_core::group_size::damage_advice(path.parent().unwrap_or(path)))]
    Damaged { path: PathBuf, source: CodecError },
    /// This release cannot read the store.
    #[error("{} cannot be used: {source}. Nothing was changed", dir.display())]
    Release {
        /// The data directory.
        dir: PathBuf,
        /// The release and the level.
        source: UnsupportedLevel,
    },
    /// Other users may read it.
    #[error("{} can be read by others (mode {mode:o}): run chmod 600 on it", path.display())]
    Open { path: PathBuf, mode: u32 },
    /// The operating system refused.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// Its error.
        source: io::Error,
    },
    /// It has the format of commit b75852a, or its migration is not finished.
    #[error("{} was written by a build from before 0.1.0, and is not migrated yet: run 'keyraft migrate'. For a \
             group of several members, see docs/reference/compatibility.md first. Nothing was changed", .0.display())]
    NeedsMigration(PathBuf),
}

impl From<AtomicFileError> for DataDirError {
    fn from(error: AtomicFileError) -> Self {
        match error {
            AtomicFileError::Damaged { path, source } => Self::Damaged { path, source },
            AtomicFileError::Open { path, mode } => Self::Open { path, mode },
            AtomicFileError::Io { path, source } => Self::Io { path, source },
        }
    }
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> DataDirError + '_ {
    move |source| DataDirError::Io { path: path.to_path_buf(), source }
}

/// Creates the data directory with access for its owner only.
pub fn prepare(dir: &Path) -> Result<(), DataDirError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(io_error(dir))
}

/// Refuses a data directory that already contains a member.
pub fn check_vacant(dir: &Path) -> Result<(), DataDirError> {
    let path = dir.join(IDENTITY_FILE);
    match path.try_exists().map_err(io_error(&path))? {
        true => Err(DataDirError::Occupied(dir.to_path_buf())),
        false => Ok(()),
    }
}

/// Reads the identity in a data directory. Refuses one whose feature level this release does not support.
pub fn load(dir: &Path) -> Result<Identity, DataDirError> {
    let identity = atomic_file::read::<Identity>(&dir.join(IDENTITY_FILE), FILE_MAX_BYTES);
    if identity.is_err() && old_data_dir::identity(dir).is_some()
        || old_data_dir::is_migration_unfinished(dir)
    {
        return Err(DataDirError::NeedsMigration(dir.to_path_buf()));
    }
    let identity = identity?.ok_or_else(|| DataDirError::Empty(dir.to_path_buf()))?;
    let supported = Release::current().check_level(identity.level);
    supported.map_err(|source| DataDirError::Release { dir: dir.to_path_buf(), source })?;
    Ok(identity)
}

/// The user id of the member in a data directory: the directory's owner, or that of the identity if the
/// directory belongs to root. None if there is neither.
pub fn owner_uid(dir: &Path) -> Option<u32> {
    let of_dir = fs::metadata(dir).ok().map(|metadata| metadata.uid()).filter(|uid| *uid != 0);
    of_dir.or_else(|| fs::symlink_metadata(dir.join(IDENTITY_FILE)).ok().map(|metadata| metadata.uid()))
}

/// Replaces the identity atomically. It is on disk when this returns.
pub fn save(dir: &Path, identity: &Identity) -> Result<(), DataDirError> {
    Ok(atomic_file::write(&dir.join(IDENTITY_FILE), identity, FILE_MAX_BYTES)?)
}

/// Changes the identity of a running member. It is on disk when this returns.
pub fn update(dir: &Path, change: impl FnOnce(&mut Identity)) -> Result<(), DataDirError> {
    // Several tasks change the file, each its own fields.
    static UPDATING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _updating = UPDATING.lock();
    let mut identity = load(dir)?;
    change(&mut identity);
    save(dir, &identity)
}

/// Records the lease that this member is about to promise to its leaders. After a start, Raft refuses votes only for this
/// lease, so this first waits for the rest of a longer one that the previous process may have promised.
pub(crate) async fn change_lease(dir: &Path, lease: Duration) -> Result<(), DataDirError> {
    let path = dir.join(LEASE_FILE);
    let recorded = atomic_file::read(&path, FILE_MAX_BYTES).unwrap_or(Some(limits::LEADER_LEASE_MAX));
    let previous = recorded.unwrap_or(limits::ELECTION_MAX);
    if previous == lease {
        return Ok(());
    }
    if previous > lease {
        let rest = previous - lease;
        tracing::info!(?rest, "the election timeout was shortened, so the earlier lease has to end first");
        tokio::time::sleep(rest).await;
    }
    Ok(atomic_file::write(&path, &lease, FILE_MAX_BYTES)?)
}

/// Leaves a note about a `force-quorum` for the log of the next start.
pub fn save_force_notice(dir: &Path, notice: &str) -> Result<(), DataDirError> {
    Ok(atomic_file::write(&dir.join(FORCE_NOTICE_FILE), &notice, FILE_MAX_BYTES)?)
}

/// The note that [`save_force_notice`] left, if there is one.
pub fn force_notice(dir: &Path) -> Result<Option<String>, DataDirError> {
    Ok(atomic_file::read(&dir.join(FORCE_NOTICE_FILE), FILE_MAX_BYTES)?)
}

/// Removes the note after it was logged.
pub fn clear_force_notice(dir: &Path) -> Result<(), DataDirError> {
    let path = dir.join(FORCE_NOTICE_FILE);
    fs::remove_file(&path).map_err(io_error(&path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn identity() -> Identity {
        Identity {
            level: FeatureLevel::default(),
            group: GroupId([7; 8]),
            epoch: ClusterEpoch(1),
            member: MemberId(3),
            certificate: vec![1],
            tls_key: Zeroizing::new(vec![3]),
            roster: Roster::default(),
            generations: vec![],
        }
    }

    #[test]
    fn force_notice_is_kept_until_logged() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path();
        assert_eq!(force_notice(path).expect("read"), None);
        save_force_notice(path, "m1 continues").expect("saved");
        assert_eq!(force_notice(path).expect("read").as_deref(), Some("m1 continues"));
        clear_force_notice(path).expect("removed");
        assert_eq!(force_notice(path).expect("read"), None);
    }

    #[test]
    fn identity_round_trips_and_bad_files_are_refused() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path();
        assert!(matches!(load(path), Err(DataDirError::Empty(_))));
        check_vacant(path).expect("empty");
        save(path, &identity()).expect("saved");
        assert_eq!(load(path).expect("loaded"), identity());
        assert!(matches!(check_vacant(path), Err(DataDirError::Occupied(_))));

        let file = path.join(IDENTITY_FILE);
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).expect("chmod");
        assert!(matches!(load(path), Err(DataDirError::Open { mode: 0o644, .. })));
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("chmod");
        let mut bytes = fs::read(&file).expect("read");
        bytes[9] ^= 1;
        fs::write(&file, bytes).expect("write");
        assert!(matches!(load(path), Err(DataDirError::Damaged { .. })));
    }

    #[tokio::test(start_paused = true)]
    async fn start_with_a_shorter_lease_waits_for_the_rest_of_the_earlier_one() {
        let dir = tempfile::tempdir().expect("creates a directory");
        for (lease, waited) in [(300, 0), (20_000, 0), (1200, 18_800), (1200, 0), (300, 900)] {
            let start = tokio::time::Instant::now();
            change_lease(dir.path(), Duration::from_millis(lease)).await.expect("is recorded");
            assert_eq!(start.elapsed(), Duration::from_millis(waited), "{lease}");
        }
    }
}
