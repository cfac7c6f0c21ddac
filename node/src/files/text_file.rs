//! Writes configurations, certificates and secrets, so that no reader sees a part of a file.

use crate::exit::{CommandError, Result};
use keyraft_core::staged_file::StagedFile;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// The owner and the mode of a file. None leaves what a new file gets.
#[derive(Clone, Copy)]
pub(crate) struct Access {
    pub user: Option<u32>,
    pub group: Option<u32>,
    pub mode: u32,
}

impl Access {
    /// For a file without secrets.
    pub const PUBLIC: Self = Self { user: None, group: None, mode: 0o644 };
    /// For a file that only its owner may read.
    pub const PRIVATE: Self = Self { mode: 0o600, ..Self::PUBLIC };
}

/// Creates or replaces a file atomically. It follows no link at `path`, whose directory another user may own.
/// Other processes may replace the same file at the same time.
pub(crate) fn replace_file(path: &Path, text: &str, access: Access) -> Result<()> {
    let replace = || {
        let staged = StagedFile::new(path, 0o600)?.with(text.as_bytes())?;
        if access.user.is_some() || access.group.is_some() {
            fchown(staged.file(), access.user, access.group)?;
        }
        staged.file().set_permissions(Permissions::from_mode(access.mode))?;
        staged.replace().map(drop)
    };
    replace().map_err(|e: io::Error| CommandError::io(format_args!("writing {}", path.display()), &e))
}

/// An error if [`create_file`] would fail, for commands that have an effect before they write.
pub(crate) fn check_creatable(path: &Path) -> Result<()> {
    let result = match path.symlink_metadata() {
        Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
        Err(_) if path.as_os_str().as_encoded_bytes().ends_with(b"/") => {
            Err(io::ErrorKind::IsADirectory.into())
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Err(_) => StagedFile::new(path, 0o600).map(drop),
    };
    result.map_err(|error| creation_error(path, &error))
}

/// Creates a file with mode 600 atomically, and never in the place of another.
pub(crate) fn create_file(path: &Path, text: &str) -> Result<()> {
    let created = StagedFile::new(path, 0o600).and_then(|file| file.with(text.as_bytes())?.create());
    created.map(drop).map_err(|error| creation_error(path, &error))
}

fn creation_error(path: &Path, error: &io::Error) -> CommandError {
    let what = match error.kind() {
        io::ErrorKind::AlreadyExists => format!("{} exists, and is not replaced", path.display()),
        _ => format!("cannot write {}: {error}", path.display()),
    };
    CommandError::usage(what, "use another --out")
}

/// A path that is valid in every working directory.
pub(crate) fn absolute(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(|e| CommandError::io("finding the working directory", &e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn link_is_replaced_and_its_target_is_unchanged() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let (link, target) = (dir.path().join("link"), dir.path().join("target"));
        fs::write(&target, "old").expect("writes");
        std::os::unix::fs::symlink(&target, &link).expect("links");
        replace_file(&link, "new", Access { mode: 0o640, ..Access::PUBLIC }).expect("replaces");
        assert_eq!(fs::read_to_string(&target).expect("reads"), "old");
        assert_eq!(fs::read_to_string(&link).expect("reads"), "new");
        assert_eq!(fs::symlink_metadata(&link).expect("exists").permissions().mode() & 0o777, 0o640);
    }
}
