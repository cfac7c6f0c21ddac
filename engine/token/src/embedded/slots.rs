//! Embedded tokens: kryoptic, which is linked into the program. Its state is global to the process, but
//! C_Initialize can be called repeatedly to add slots. Each call opens the databases of all slots again, and
//! fails completely if one of them cannot be opened. So each slot has its own symbolic link in a temporary
//! directory: while a slot is added, its link points to the token's directory, and all older links point to
//! an empty one. The links are removed afterwards. SQLite resolves links when it opens a database, so an open
//! token does not depend on them.

use super::sqlite_sync::open_durably;
use crate::backend::Module;
use crate::{Result, TokenError};
use cryptoki_sys::CKR_CRYPTOKI_ALREADY_INITIALIZED;
use keyraft_core::domain::pkcs11_names::return_value;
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
    /// The directory of each slot, by slot number. A slot is never used for another directory.
    slots: Vec<TokenDirectory>,
}

/// A token's directory, and the identity of the open database file. If the file is replaced, it is another
/// token.
struct TokenDirectory {
    dir: PathBuf,
    file: Option<(u64, u64)>,
}

static REGISTRY: Mutex<Option<Registry>> = Mutex::new(None);

/// The slot for the token in a directory, which must exist. Creates a new slot unless this process has one
/// for the same database file. If there is no database, an uninitialised token is created.
pub(crate) fn slot(dir: &Path) -> Result<(&'static Module, u64)> {
    let dir_error = |reason: String| TokenError::Folder { dir: dir.to_path_buf(), reason };
    let dir = fs::canonicalize(dir).map_err(|e| dir_error(format!("{e}. 'keyraft init' creates it")))?;
    let mut registry = REGISTRY.lock();
    if registry.is_none() {
        *registry = Some(Registry::new(&dir).map_err(dir_error)?);
    }
    let registry = registry.as_mut().expect("created just now");
    let file = identity(&dir);
    let existing =
        registry.slots.iter().position(|slot| slot.dir == dir && slot.file == file && file.is_some());
    let slot = match existing {
        Some(slot) => slot,
        None => registry.add(&dir).map_err(dir_error)?,
    };
    Ok((registry.module, slot as u64))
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
        let is_usable = |links: &PathBuf| fs::create_dir(links).and_then(|()| fs::remove_dir(links)).is_ok();
        let links =
            [std::env::temp_dir(), "/dev/shm".into()].into_iter().map(|dir| dir.join(&name)).find(is_usable);
        Ok(Self {
            module,
            links: links.unwrap_or_else(|| first_token.with_file_name(name)),
            slots: Vec::new(),
        })
    }

    fn add(&mut self, dir: &Path) -> Result<usize, String> {
        let result = self.link_and_initialize(dir);
        let removed = fs::remove_dir_all(&self.links);
        result?;
        removed.map_err(|error| format!("cannot remove {}: {error}", self.links.display()))?;
        self.slots.push(TokenDirectory { dir: dir.to_path_buf(), file: identity(dir) });
        Ok(self.slots.len() - 1)
    }

    fn link_and_initialize(&self, dir: &Path) -> Result<(), String> {
        let config = self.link(dir).map_err(|error| format!("{}: {error}", self.links.display()))?;
        let reserved = format!("kryoptic_conf={}", config.display());
        open_durably(|| match self.module.initialize(Some(&reserved)) {
            Ok(()) => Ok(()),
            Err(fault) if fault.code == CKR_CRYPTOKI_ALREADY_INITIALIZED => Ok(()),
            Err(fault) => Err(format!("the embedded token does not open it: {}", return_value(fault.code))),
        })
    }

    /// Creates the links, and the configuration that refers to them.
    fn link(&self, dir: &Path) -> io::Result<PathBuf> {
        fs::DirBuilder::new().mode(0o700).create(&self.links)?;
        let empty = self.links.join("nowhere");
        fs::DirBuilder::new().mode(0o700).create(&empty)?;
        let mut text = String::new();
        for slot in 0..=self.slots.len() {
            let link = self.links.join(format!("slot{slot}"));
            let target = if slot == self.slots.len() { dir } else { &empty };
            symlink(target, &link)?;
            let database = link.join(DATABASE);
            writeln!(
                text,
                "[[slots]]\nslot = {slot}\ndbtype = \"sqlite\"\ndbargs = {:?}",
                database.display().to_string()
            )
            .expect("writing to a String does not fail");
        }
        let config = self.links.join("slots.toml");
        fs::write(&config, text)?;
        Ok(config)
    }
}
