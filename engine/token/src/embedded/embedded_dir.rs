//! The directory of an embedded token, which exists completely or not at all.

use crate::{Result, TokenError};
use keyraft_core::events::Event;
use keyraft_core::temporary::TemporaryPath;
use std::path::Path;

/// Digits after the name of a token that is being created.
const TEMPORARY_DIR_HEX_DIGITS: usize = 16;

fn temporary_dir_prefix(name: &std::ffi::OsStr) -> String {
    format!(".{}.", name.to_string_lossy())
}

/// Removes partly created tokens of killed processes, which never contained a key. Changes nothing else.
pub(crate) fn remove_unfinished_tokens(dir: &Path) {
    let (Some(name), Some(parent)) = (dir.file_name(), dir.parent()) else { return };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    let Ok(entries) = std::fs::read_dir(parent) else { return };
    let prefix = temporary_dir_prefix(name);
    for entry in entries.flatten() {
        let path = entry.path();
        let is_temporary_name =
            entry.file_name().to_str().and_then(|text| text.strip_prefix(&prefix)).is_some_and(|hex| {
                hex.len() == TEMPORARY_DIR_HEX_DIGITS
                    && data_encoding::HEXLOWER.decode(hex.as_bytes()).is_ok()
            });
        let is_unfinished_token = is_temporary_name
            && std::fs::read_dir(&path).is_ok_and(|mut files| {
                files.all(|file| {
                    file.is_ok_and(|file| file.file_name().to_string_lossy().starts_with("token.sql"))
                })
            });
        if is_unfinished_token {
            tracing::warn!(
                code = Event::UnfinishedTokenRemoved.code(), dir = %path.display(),
                "removing a token whose initialization was not completed"
            );
            if let Err(error) = std::fs::remove_dir_all(&path) {
                tracing::warn!(code = Event::UnfinishedTokenNotRemoved.code(), dir = %path.display(), %error, "it cannot be removed");
            }
        }
    }
}

/// A token is unusable if the process is killed while creating it. So it is created in a temporary directory,
/// which is renamed when it is complete.
pub(crate) fn create(dir: &Path, initialize: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let dir_error = |reason: String| TokenError::Folder { dir: dir.to_path_buf(), reason };
    remove_unfinished_tokens(dir);
    let mut random = [0; TEMPORARY_DIR_HEX_DIGITS / 2];
    getrandom::fill(&mut random).map_err(|error| dir_error(format!("no random bytes: {error}")))?;
    let name = dir.file_name().ok_or_else(|| dir_error("it has no name".to_string()))?;
    let parent = match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let temporary_dir =
        parent.join(format!("{}{}", temporary_dir_prefix(name), data_encoding::HEXLOWER.encode(&random)));
    let io_error = |error: std::io::Error| dir_error(error.to_string());
    let temporary_dir = TemporaryPath::directory(temporary_dir).map_err(io_error)?;
    initialize(temporary_dir.path())?;
    let sync = |path: &Path| std::fs::File::open(path).and_then(|file| file.sync_all());
    sync(&temporary_dir.path().join("token.sql")).map_err(io_error)?;
    sync(temporary_dir.path()).map_err(io_error)?;
    temporary_dir.keep(|from| std::fs::rename(from, dir)).map_err(io_error)?;
    sync(parent).map_err(io_error)
}
