//! Keeps the newest topology of an application: in the user's cache directory for later processes, and in
//! memory for forked children and for a module that is initialized again.

use super::signature::check_limits;
use arc_swap::ArcSwapOption;
use keyraft_core::domain::{Fingerprint, Name};
use keyraft_core::{atomic_file, limits};
use keyraft_protocol::Topology;
use rustix::process::{getegid, geteuid, getgid, getuid};
use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The topologies of this process by their keys. There is no lock, because a fork could leave it locked.
static IN_MEMORY: ArcSwapOption<BTreeMap<String, Topology>> = ArcSwapOption::const_empty();

/// Where one application's topology is kept.
#[derive(Clone, Debug)]
pub struct TopologyCache {
    key: String,
    dir: Option<PathBuf>,
}

impl TopologyCache {
    /// The cache for an application's certificate (DER) and the host configuration that it requests. Without a
    /// directory, the topology is kept in memory only.
    pub fn new(dir: Option<PathBuf>, certificate: &[u8], host_config: Option<&Name>) -> Self {
        let name = host_config.map(Name::to_string).unwrap_or_default();
        let digest = Fingerprint::of(&[certificate, name.as_bytes()].concat()).0;
        Self { key: digest.iter().take(16).map(|byte| format!("{byte:02x}")).collect(), dir }
    }

    /// `$XDG_CACHE_HOME/keyraft`, or else `$HOME/.cache/keyraft`. None in a setuid or setgid program, which must
    /// not use the environment of its caller, and if it would be in a home directory that does not exist.
    pub fn user_dir() -> Option<PathBuf> {
        let is_setuid = getuid() != geteuid() || getgid() != getegid();
        let path = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        cache_dir(path("XDG_CACHE_HOME"), path("HOME")).filter(|_| !is_setuid)
    }

    /// The newest topology that is kept.
    pub(crate) fn load(&self) -> Option<Topology> {
        let in_memory = IN_MEMORY.load().as_ref().and_then(|all| all.get(&self.key).cloned());
        let candidates = in_memory.into_iter().chain(self.read_file());
        // A child that runs as another user cannot read the file.
        candidates.max_by_key(|topology| topology.version).inspect(|newest| self.keep_in_memory(newest))
    }

    /// Keeps a verified topology, unless a newer one is kept. After an error it is in memory only.
    pub(crate) fn store(&self, topology: &Topology) -> io::Result<()> {
        self.keep_in_memory(topology);
        let Some(dir) = &self.dir else { return Ok(()) };
        if !is_owned(dir) {
            return Err(io::Error::other(format!("{} belongs to another user", dir.display())));
        }
        create_dir(dir)?;
        let path = dir.join(&self.key);
        let lock = File::create(path.with_extension("lock"))?;
        match lock.try_lock() {
            Ok(()) => {}
            // Another process of the application is storing it. It may be stopped, so no call waits for it.
            Err(TryLockError::WouldBlock) => return Ok(()),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        let written = match self.read_file() {
            Some(stored) if stored.version >= topology.version => Ok(()),
            _ => atomic_file::write(&path, topology, limits::TOPOLOGY_MAX_BYTES).map_err(io::Error::other),
        };
        // Closing the file would not release the lock if the process has forked meanwhile.
        written.and(lock.unlock())
    }

    fn keep_in_memory(&self, topology: &Topology) {
        IN_MEMORY.rcu(|all| {
            let mut all = all.as_deref().cloned().unwrap_or_default();
            if all.get(&self.key).is_none_or(|kept| kept.version < topology.version) {
                all.insert(self.key.clone(), topology.clone());
            }
            Some(Arc::new(all))
        });
    }

    /// A damaged file counts as missing, so the next fetch replaces it. The file is trusted because only this user
    /// can write it: the member that signed its content may be unknown to the application's own files.
    fn read_file(&self) -> Option<Topology> {
        let path = self.dir.as_ref().filter(|dir| is_owned(dir))?.join(&self.key);
        if !is_owned(&path) {
            return None;
        }
        check_limits(atomic_file::read(&path, limits::TOPOLOGY_MAX_BYTES).ok()??).ok()
    }
}

/// Accounts of services have a home that is missing on purpose, and root could create it.
fn cache_dir(cache_home: Option<PathBuf>, home: Option<PathBuf>) -> Option<PathBuf> {
    let dir = cache_home.or_else(|| Some(home.as_ref()?.join(".cache")))?.join("keyraft");
    let is_in_missing_home = home.is_some_and(|home| dir.starts_with(&home) && !home.is_dir());
    (!is_in_missing_home).then_some(dir)
}

/// Creates the directory and its parent, such as `.cache`. What is above them may be a home directory.
fn create_dir(dir: &Path) -> io::Result<()> {
    for path in dir.parent().into_iter().chain([dir]) {
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Err(error) if !path.is_dir() => {
                return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display())));
            }
            _ => {}
        }
    }
    Ok(())
}

/// True if this user owns the path, or the directory in which it would be created. Another owner could put its
/// own topology there, or a link to a file that would then be overwritten.
fn is_owned(dir: &Path) -> bool {
    let existing = dir.ancestors().find_map(|path| fs::symlink_metadata(path).ok());
    existing.is_some_and(|metadata| metadata.uid() == geteuid().as_raw())
}

#[cfg(test)]
impl TopologyCache {
    /// For tests: forgets what a new process would not know.
    pub(crate) fn clear_memory(&self) {
        IN_MEMORY.rcu(|all| {
            let mut all = all.as_deref().cloned().unwrap_or_default();
            all.remove(&self.key);
            Some(Arc::new(all))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_home_directory_is_not_created() {
        let root = tempfile::tempdir().expect("creates a directory");
        let (home, other) = (root.path().join("home"), root.path().join("other"));
        let dir = home.join(".cache/keyraft");
        for cache_home in [None, Some(home.clone()), Some(home.join(".cache"))] {
            assert_eq!(cache_dir(cache_home, Some(home.clone())), None);
        }
        assert_eq!(cache_dir(Some(other.clone()), Some(home.clone())), Some(other.join("keyraft")));
        assert_eq!(create_dir(&dir).map_err(|error| error.kind()), Err(io::ErrorKind::NotFound));
        assert!(!home.exists());

        fs::create_dir(&home).expect("is created");
        assert_eq!(cache_dir(None, Some(home)), Some(dir.clone()));
        for _ in 0..2 {
            create_dir(&dir).expect("has a home");
        }
        assert_eq!(dir.metadata().expect("exists").mode() & 0o777, 0o700);
    }
}
