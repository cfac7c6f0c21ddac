//! The vendors' libraries in this process. Each is loaded once, and never unloaded. A token in one of them is opened
//! only once.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use cryptoki_sys::CKR_CRYPTOKI_ALREADY_INITIALIZED;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use crate::backend::Module;
use crate::error::Fault;
use crate::{Result, TokenError};

struct Library {
    module: &'static Module,
    /// False if another part of the program has initialised it, and so decides when it is finalised.
    is_ours: bool,
    initialize_args: Option<String>,
}

static LIBRARIES: Mutex<BTreeMap<PathBuf, Library>> = Mutex::new(BTreeMap::new());
static CALLS_WITHOUT_SLOT: RwLock<()> = RwLock::new(());

/// Keeps [`reconnect`] away while a library is called without a [`SlotLock`].
pub(crate) fn hold() -> RwLockReadGuard<'static, ()> {
    CALLS_WITHOUT_SLOT.read_recursive()
}

/// Loads and initialises a library, unless this process has done that.
pub(crate) fn load(path: &Path, initialize_args: Option<&str>) -> Result<&'static Module> {
    let module_error = |reason: String| TokenError::Module { path: path.to_path_buf(), reason };
    let canonical = std::fs::canonicalize(path).map_err(|error| module_error(error.to_string()))?;
    let mut libraries = LIBRARIES.lock();
    if let Some(library) = libraries.get(&canonical) {
        if library.is_ours && library.initialize_args.as_deref() != initialize_args {
            return Err(module_error("this process has initialised it with other initialize_args".into()));
        }
        return Ok(library.module);
    }
    let module = Module::load(&canonical).map_err(module_error)?;
    let is_ours = match module.initialize(initialize_args) {
        Ok(()) => true,
        Err(Fault { code: CKR_CRYPTOKI_ALREADY_INITIALIZED, .. }) => false,
        Err(Fault { code, .. }) => return Err(TokenError::NotInitialized { path: path.to_path_buf(), code }),
    };
    let module: &'static Module = Box::leak(Box::new(module));
    libraries
        .insert(canonical, Library { module, is_ours, initialize_args: initialize_args.map(String::from) });
    Ok(module)
}

/// Finalises and initialises a library, because many connect to their device only then. For programs that cannot
/// start a new process instead. Does nothing while one of its tokens is open, or if the program itself has
/// initialised it. Blocks.
pub fn reconnect(source: &ModuleSource) {
    let ModuleSource::Library { path } = source else { return };
    let (Ok(path), Some(_alone)) = (std::fs::canonicalize(path), CALLS_WITHOUT_SLOT.try_write()) else {
        return;
    };
    let libraries = LIBRARIES.lock();
    if let Some(Library { module, is_ours: true, initialize_args }) = libraries.get(&path)
        && !SlotLock::is_any_taken(module)
    {
        // If these fail, so does the next call, and its caller reconnects again.
        let _ = module.finalize();
        let _ = module.initialize(initialize_args.as_deref());
    }
}

static USED_SLOTS: Mutex<BTreeSet<(usize, u64)>> = Mutex::new(BTreeSet::new());

/// The exclusive use of a slot by one handle. A login, the lock and the search apply to the whole process.
pub(crate) struct SlotLock(usize, u64);

impl SlotLock {
    /// True if a handle of this process uses a slot of this library.
    pub fn is_any_taken(module: &Module) -> bool {
        USED_SLOTS.lock().iter().any(|(used, _)| *used == std::ptr::from_ref(module).addr())
    }

    /// Fails if another handle of this process uses the slot.
    pub fn take(module: &'static Module, slot: u64) -> Result<Self> {
        let slot_id = (std::ptr::from_ref(module).addr(), slot);
        if USED_SLOTS.lock().insert(slot_id) {
            Ok(Self(slot_id.0, slot_id.1))
        } else {
            Err(TokenError::InUse)
        }
    }
}

impl Drop for SlotLock {
    fn drop(&mut self) {
        USED_SLOTS.lock().remove(&(self.0, self.1));
    }
}

// Which library and which of its tokens a configuration names.

#[cfg(feature = "test-hooks")]
use crate::ModelToken;

/// The source of the PKCS#11 function list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ModuleSource {
    /// The embedded token, with its database in this directory.
    Embedded {
        /// The directory, which contains one token.
        dir: PathBuf,
    },
    Library {
        /// The shared object.
        path: PathBuf,
    },
    /// A simulated token, which needs no threads.
    #[cfg(feature = "test-hooks")]
    Model(std::sync::Arc<ModelToken>),
}

impl ModuleSource {
    /// The token for the work of one command: an embedded one in this directory, or in a simulation a simulated one.
    pub fn temporary(dir: PathBuf) -> Self {
        #[cfg(feature = "test-hooks")]
        if keyraft_core::simulation::is_on() {
            return Self::Model(ModelToken::new(0));
        }
        Self::Embedded { dir }
    }
}

/// Selects one of a library's tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SlotChoice {
    /// The only initialised one.
    #[default]
    Only,
    /// The one with this label.
    Label(String),
    /// The one with this serial number.
    Serial(String),
    /// The one in the slot with this number.
    Number(u64),
}
