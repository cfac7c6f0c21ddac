//! The tokens of the demo's members.

use crate::exit::{CommandError, Exit, Result};
use std::path::{Path, PathBuf};

/// The type of the members' tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// The embedded token.
    Embedded,
    /// SoftHSM or another library, with a separate SOFTHSM2_CONF for each member.
    Library(PathBuf),
}

/// The directories in which distributions install PKCS#11 libraries.
const LIBRARY_DIRS: &[&str] = &[
    "/usr/lib/softhsm",
    "/usr/lib/x86_64-linux-gnu/softhsm",
    "/usr/lib/aarch64-linux-gnu/softhsm",
    "/usr/lib64/softhsm",
    "/usr/lib64/pkcs11",
    "/usr/lib/pkcs11",
    "/usr/local/lib/softhsm",
    "/opt/homebrew/lib/softhsm",
];

impl TokenKind {
    /// Finds a library by its path or name.
    pub fn find(name: &str) -> Result<Self> {
        Self::find_in(name, LIBRARY_DIRS)
    }

    fn find_in(name: &str, dirs: &[&str]) -> Result<Self> {
        if name == "embedded" {
            return Ok(Self::Embedded);
        }
        let path = Path::new(name);
        if path.is_file() {
            let path = std::path::absolute(path)
                .map_err(|e| CommandError::io("finding the working directory", &e))?;
            return Ok(Self::Library(path));
        }
        let found = dirs.iter().map(|dir| Path::new(dir).join(name)).find(|path| path.is_file());
        match found {
            Some(path) if !name.contains('/') => Ok(Self::Library(path)),
            _ => Err(CommandError::new(
                Exit::NotFound,
                format!("there is no PKCS#11 library '{name}' (looked in {})", dirs.join(", ")),
                "install SoftHSM with: apt-get install softhsm2   (or use the full path of the library)",
            )),
        }
    }

    /// The value of `token.module`.
    pub fn module(&self) -> String {
        match self {
            Self::Embedded => "embedded".into(),
            Self::Library(path) => path.display().to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_library_is_found_by_name_or_path() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let path = dir.path().join("libx.so");
        std::fs::write(&path, "").expect("writes");
        let dir_text = dir.path().display().to_string();
        let shown = path.display().to_string();
        assert_eq!(TokenKind::find_in("embedded", &[]), Ok(TokenKind::Embedded));
        assert_eq!(TokenKind::find_in("libx.so", &[&dir_text]), Ok(TokenKind::Library(path.clone())));
        assert_eq!(TokenKind::find_in(&shown, &[]), Ok(TokenKind::Library(path)));
        let problem = TokenKind::find_in("liby.so", &[&dir_text]).expect_err("is missing");
        assert!(problem.help.contains("apt-get install softhsm2"), "{problem}");
    }
}
