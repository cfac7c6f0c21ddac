//! Embedded tokens: kryoptic, which is linked into the program. Its state is global to the process, but
//! C_Initialize can be called repeatedly to add slots. Each call opens the databases of all slots again, and
//! fails completely if one of them cannot be opened. So each slot has its own symbolic link in a temporary
//! directory: while a slot is added, its link points to the token's directory, and all older links point to
//! an empty one. The links are removed afterwards. SQLite resolves links when it opens a database, so an open
//! token does not depend on them.
//!
//! A new token stores its storage key under an empty PIN until it has its own. On a disk, that would stay in the free
//! blocks. So a token is created in a slot whose database is in memory, and is copied when it is complete.

use super::sqlite_sync::open_durably;
use crate::backend::Module;
use crate::{Result, TokenError};
use cryptoki_sys::CKR_CRYPTOKI_ALREADY_INITIALIZED;
use keyraft_core::domain::pkcs11_names::return_value;
use keyraft_core::temporary::TemporaryPath;
use parking_lot::Mutex;
use std::fmt::Write as _;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The file name of the database in a token's directory.
pub(crate) const DATABASE: &str = "token.sql";

/// The slots that kryoptic knows.
struct Registry {
    module: &'static Module,
    /// The directory of the links, with a random name for each process.
    links: PathBuf,
    /// By slot number. A slot is never used for another database, and kryoptic remembers the kind even of one that failed.
    slots: Vec<Slot>,
    /// Those that are shards. All tokens of the process share them, because a slot cannot be removed.
    shards: Vec<u64>,
}

#[derive(PartialEq)]
enum Slot {
    /// A token's directory, and the identity of the open database file. If the file is replaced, it is another
    /// token.
    Directory {
        dir: PathBuf,
        file: Option<(u64, u64)>,
    },
    /// A directory that could not be opened. The next one takes its number.
    Failed,
    Memory,
}

static REGISTRY: Mutex<Option<Registry>> = Mutex::new(None);

/// The slot for the token in a directory, which must exist. Creates a new slot unless this process has one
/// for the same database file.
pub(crate) fn slot(dir: &Path) -> Result<(&'static Module, u64)> {
    with_registry(dir, |registry, dir| {
        let file = identity(dir);
        let wanted = Slot::Directory { dir: dir.into(), file };
        let slot = match registry.slots.iter().position(|slot| *slot == wanted && file.is_some()) {
            Some(slot) => slot,
            None => registry.add_directory(dir).map_err(dir_error(dir))?,
        };
        Ok((registry.module, slot as u64))
    })
}

/// Lets `initialize` set a blank token up in memory, and then writes its database to an empty directory.
pub(crate) fn create(dir: &Path, initialize: impl FnOnce(&'static Module, u64) -> Result<()>) -> Result<()> {
    with_registry(dir, |registry, dir| {
        let slot = registry.slots.len();
        registry.slots.push(Slot::Memory);
        registry.open_last(None).map_err(dir_error(dir))?;
        initialize(registry.module, slot as u64)?;
        let copy = || {
            let connection = rusqlite::Connection::open_in_memory()?;
            connection.execute("ATTACH ? AS token", [memory_database(slot)])?;
            // Unlike a copy of the pages, this leaves out what was deleted. A path need not be UTF-8.
            let path = dir.join(DATABASE);
            connection.execute("VACUUM token INTO CAST(? AS TEXT)", [path.as_os_str().as_encoded_bytes()])
        };
        copy().map(drop).map_err(|error| dir_error(dir)(format!("the new token cannot be written: {error}")))
    })
}

/// At least this many slots in memory for session objects. An embedded token is open.
pub(crate) fn shard_slots(count: usize) -> Result<Vec<u64>> {
    let mut registry = REGISTRY.lock();
    let registry = registry.as_mut().ok_or(TokenError::Closed)?;
    let new = registry.slots.len()..registry.slots.len() + count.saturating_sub(registry.shards.len());
    if !new.is_empty() {
        registry.slots.extend(new.clone().map(|_| Slot::Memory));
        registry.open_last(None).map_err(dir_error(&registry.links))?;
    }
    for slot in new {
        // Nobody logs in, and nothing is stored.
        registry.module.init_token(slot as u64, "protects nothing", "shard")?;
        registry.shards.push(slot as u64);
    }
    Ok(registry.shards.clone())
}

fn with_registry<T>(dir: &Path, work: impl FnOnce(&mut Registry, &Path) -> Result<T>) -> Result<T> {
    let dir = fs::canonicalize(dir).map_err(|e| dir_error(dir)(format!("{e}. 'keyraft init' creates it")))?;
    let mut registry = REGISTRY.lock();
    if registry.is_none() {
        *registry = Some(Registry::new(&dir).map_err(dir_error(&dir))?);
    }
    work(registry.as_mut().expect("created just now"), &dir)
}

fn dir_error(dir: &Path) -> impl Fn(String) -> TokenError {
    move |reason| TokenError::Folder { dir: dir.to_path_buf(), reason }
}

/// The connections of a process share a database in memory whose name begins with a slash.
fn memory_database(slot: usize) -> String {
    format!("file:/keyraft-slot{slot}?vfs=memdb")
}

/// Device and inode of the database in a directory.
fn identity(dir: &Path) -> Option<(u64, u64)> {
    let meta = fs::metadata(dir.join(DATABASE)).ok()?;
    Some((meta.dev(), meta.ino()))
}

impl Registry {
    fn new(first_token: &Path) -> Result<Self, String> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| format!("no random bytes: {error}"))?;
        let name = format!("keyraft-{}", data_encoding::HEXLOWER.encode(&random));
        let module = Box::leak(Box::new(Module::embedded()?));
        // A container with a read-only root may have no other writable directory than its volume. The token's own
        // directory will not do, because a new one is renamed.
        let is_usable = |links: &PathBuf| TemporaryPath::directory(links.clone()).is_ok();
        let links =
            [std::env::temp_dir(), "/dev/shm".into()].into_iter().map(|dir| dir.join(&name)).find(is_usable);
        Ok(Self {
            module,
            links: links.unwrap_or_else(|| first_token.with_file_name(name)),
            slots: Vec::new(),
            shards: Vec::new(),
        })
    }

    fn add_directory(&mut self, dir: &Path) -> Result<usize, String> {
        if self.slots.last() != Some(&Slot::Failed) {
            self.slots.push(Slot::Failed);
        }
        open_durably(|| self.open_last(Some(dir)))?;
        let slot = self.slots.len() - 1;
        self.slots[slot] = Slot::Directory { dir: dir.to_path_buf(), file: identity(dir) };
        Ok(slot)
    }

    /// Lets kryoptic open the last slot, which is in `dir` or in memory.
    fn open_last(&self, dir: Option<&Path>) -> Result<(), String> {
        let failed = |error: io::Error| format!("{}: {error}", self.links.display());
        let _links = TemporaryPath::directory(self.links.clone()).map_err(failed)?;
        let config = self.link(dir).map_err(failed)?;
        match self.module.initialize(Some(&format!("kryoptic_conf={}", config.display()))) {
            Ok(()) => Ok(()),
            Err(fault) if fault.code == CKR_CRYPTOKI_ALREADY_INITIALIZED => Ok(()),
            Err(fault) => Err(format!("the embedded token does not open it: {}", return_value(fault.code))),
        }
    }

    /// Creates the links, and the configuration that refers to them.
    fn link(&self, dir: Option<&Path>) -> io::Result<PathBuf> {
        let empty = self.links.join("nowhere");
        fs::DirBuilder::new().mode(0o700).create(&empty)?;
        let mut text = String::new();
        for (number, slot) in self.slots.iter().enumerate() {
            let database = if *slot == Slot::Memory {
                memory_database(number)
            } else {
                let link = self.links.join(format!("slot{number}"));
                symlink(dir.filter(|_| number + 1 == self.slots.len()).unwrap_or(&empty), &link)?;
                link.join(DATABASE).display().to_string()
            };
            writeln!(text, "[[slots]]\nslot = {number}\ndbtype = \"sqlite\"\ndbargs = {database:?}")
                .expect("writing to a String does not fail");
        }
        let config = self.links.join("slots.toml");
        fs::write(&config, text)?;
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_token_reaches_the_disk_only_when_it_is_complete() {
        let [damaged, new] = [(); 2].map(|()| tempfile::tempdir().expect("is created"));
        fs::write(damaged.path().join(DATABASE), [7; 8192]).expect("writes");
        assert!(slot(damaged.path()).is_err(), "this must not keep other tokens from being created");
        let created = create(new.path(), |module, slot| {
            module.init_token(slot, "the officer's PIN", "in memory")?;
            assert_eq!(fs::read_dir(new.path()).expect("lists").count(), 0);
            Ok(())
        });
        created.expect("is created");
        let (module, slot) = slot(new.path()).expect("opens");
        assert_eq!(module.token_info(slot).expect("answers").label, "in memory");
    }
}
