//! Which library and which of its tokens a configuration names.

#[cfg(feature = "test-hooks")]
use crate::ModelToken;
use std::path::PathBuf;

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
