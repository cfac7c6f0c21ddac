//! Reads and writes the files of ceremonies.

use crate::exit::{CommandError, Result};
use crate::files::text_file::create_file;
use crate::secret::read_limited;
use keyraft_custody::ceremony_file::{FILE_MAX_BYTES, FileContent, decode, encode};
use std::path::Path;
use zeroize::Zeroizing;

/// Reads the bytes of a request or an answer.
pub(crate) fn read_bytes(path: &Path) -> Result<Zeroizing<Vec<u8>>> {
    let unreadable = |error| CommandError::usage(format!("cannot read {}: {error}", path.display()), "");
    read_limited(path, "ceremony", FILE_MAX_BYTES, unreadable)
        .map_err(|problem| CommandError::usage(problem.message, "name the file that --out has written"))
}

/// Reads a request or an answer.
pub fn read<T: FileContent>(path: &Path) -> Result<T> {
    decode(&read_bytes(path)?).map_err(|problem| CommandError::from(problem).about(path.display()))
}

/// Writes a request or an answer to a new file.
pub fn write<T: FileContent>(path: &Path, value: &T) -> Result<()> {
    create_file(path, &encode(value)?)
}
