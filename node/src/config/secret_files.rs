//! The files with secrets of the group that may lie beside a member's configuration. `setup` writes them, and the member
//! reports them to the group.

use keyraft_core::domain::Role;
use keyraft_engine::member::SecretFiles;
use std::path::{Path, PathBuf};

pub(crate) const USER_PIN: &str = "user-pin";
pub(crate) const SO_PIN: &str = "so-pin";
/// The private recovery key, also in the folder of `recovery-key create`.
pub(crate) const PRIVATE: &str = "recovery.key";

pub(crate) fn beside(config: &Path) -> SecretFiles {
    let pins = [(Role::User, USER_PIN), (Role::SecurityOfficer, SO_PIN)];
    SecretFiles {
        recovery_key: recovery_key_beside(config),
        pins: pins.map(|(role, name)| (role, config.with_file_name(name))),
    }
}

/// Where the `setup` of earlier releases has left the private key.
pub(crate) fn recovery_key_beside(config: &Path) -> PathBuf {
    config.with_file_name(PRIVATE)
}
