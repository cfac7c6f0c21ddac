//! Reads data from a file or standard input, and writes results to a file or standard output.

use super::report::write_out_with;
use crate::encoding::Encoding;
use crate::exit::{CommandError, Result};
use crate::files::output_file::{self, Pieces, Secrecy};
use keyraft_core::{bounded_read, limits};
use std::fmt;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::path::Path;
use zeroize::Zeroizing;

/// Reads a signature or an encapsulated key from a file, or from standard input for `-` and None.
pub(crate) fn read(path: Option<&Path>) -> Result<Zeroizing<Vec<u8>>> {
    read_or_advise(path, limits::OPERATION_DATA_MAX_BYTES, "check that this is the right file")
}

pub(crate) const KEY_FILE_HELP: &str =
    "check that this is the file with the key. Split a large bundle of certificates";

/// The same for keys and certificates.
pub(crate) fn read_key_file(path: Option<&Path>, max: usize) -> Result<Zeroizing<Vec<u8>>> {
    read_or_advise(path, max, KEY_FILE_HELP)
}

/// `help` is for input that is too long.
pub(crate) fn read_or_advise(path: Option<&Path>, max: usize, help: &str) -> Result<Zeroizing<Vec<u8>>> {
    let (from, name) = open(path)?;
    read_opened(&from, &name, max, help)
}

/// The same for what [`open`] has returned.
pub(crate) fn read_opened(from: &File, name: &str, max: usize, help: &str) -> Result<Zeroizing<Vec<u8>>> {
    bounded_read::opened(from, max).map_err(|error| read_error(&error, name, max, help))
}

pub(crate) fn read_error(error: &io::Error, name: &str, max: usize, help: &str) -> CommandError {
    match error.kind() {
        io::ErrorKind::FileTooLarge => CommandError::usage(
            format!("{name} is longer than {max} bytes, the maximum for one operation"),
            help,
        ),
        _ => unreadable(name, error),
    }
}

/// Opens a file, or standard input for `-` and None. Also returns its name for messages.
pub(crate) fn open(path: Option<&Path>) -> Result<(File, String)> {
    let (opened, name) = match file(path) {
        Some(path) => (File::open(path), path.display().to_string()),
        None => (io::stdin().as_fd().try_clone_to_owned().map(File::from), "standard input".into()),
    };
    Ok((opened.map_err(|error| unreadable(&name, &error))?, name))
}

/// Reads this many bytes, or fewer at the end.
pub(crate) fn read_piece(from: impl Read, name: &str, bytes: usize) -> Result<Zeroizing<Vec<u8>>> {
    bounded_read::part(from, bytes).map_err(|error| unreadable(name, &error))
}

pub(crate) fn unreadable(name: &str, error: &io::Error) -> CommandError {
    CommandError::usage(format!("cannot read {name}: {error}"), "use a file that you can read")
}

/// The file that an argument names. None for `-`.
pub(crate) fn file(path: Option<&Path>) -> Option<&Path> {
    path.filter(|path| *path != Path::new("-"))
}

/// The file that `--out` names. None for standard output under any name: opening it again would truncate what the shell
/// appends to, and the command's own message would follow the result, or overwrite it.
pub(crate) fn out_file(path: Option<&Path>) -> Option<&Path> {
    file(path).filter(|path| !is_same_file(path, io::stdout()))
}

pub(crate) fn is_same_file(path: &Path, open: impl AsFd) -> bool {
    let both = rustix::fs::stat(path).and_then(|named| Ok((named, rustix::fs::fstat(open)?)));
    both.is_ok_and(|(named, open)| (named.st_dev, named.st_ino) == (open.st_dev, open.st_ino))
}

/// Raw bytes, as openssl reads them, unless they would be shown on a terminal.
pub(crate) fn default_encoding(path: Option<&Path>) -> Encoding {
    if out_file(path).is_none() && io::stdout().is_terminal() { Encoding::Base64 } else { Encoding::Raw }
}

/// Writes the result of an operation to a file or to standard output. With `--json`, the JSON takes the place of
/// standard output: the text for it is returned.
pub(crate) fn write_result(
    path: Option<&Path>,
    bytes: &[u8],
    encoding: Encoding,
    secrecy: Secrecy,
    json: bool,
) -> Result<Option<String>> {
    if json && out_file(path).is_none() {
        return Ok(Some(JsonText(bytes, encoding).to_string()));
    }
    write(path, bytes, encoding, secrecy).map(|()| None)
}

/// Bytes as a text in JSON, where base64 stands in for raw bytes. It is serialized in pieces.
pub(crate) struct JsonText<'a>(pub &'a [u8], pub Encoding);

impl fmt::Display for JsonText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encoding = if self.1 == Encoding::Raw { Encoding::Base64 } else { self.1 };
        encoding.encode_pieces(self.0).try_for_each(|piece| f.write_str(&String::from_utf8_lossy(&piece)))
    }
}

impl serde::Serialize for JsonText<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Comes before the use of a key, which cannot be taken back, and may use an approval up.
pub(crate) fn check_writable(path: Option<&Path>, secrecy: Secrecy) -> Result<()> {
    let Some(path) = out_file(path) else { return Ok(()) };
    output_file::check(path, secrecy).map_err(|error| unwritable(path, &error))
}

fn unwritable(path: &Path, error: &io::Error) -> CommandError {
    CommandError::usage(
        format!("cannot write {}: {error}", path.display()),
        "use a file of your own, in a directory that you can write to and that has free space",
    )
}

/// Writes to a file or to standard output. Encoded bytes end with a line break.
pub(crate) fn write(path: Option<&Path>, bytes: &[u8], encoding: Encoding, secrecy: Secrecy) -> Result<()> {
    let path = out_file(path);
    let ends_line = encoding != Encoding::Raw || path.is_none() && io::stdout().is_terminal();
    let pieces = encoding.encode_pieces(bytes).chain(ends_line.then(|| Zeroizing::new(vec![b'\n'])));
    match path {
        Some(path) => output_file::write(path, pieces, secrecy).map_err(|error| unwritable(path, &error)),
        None => write_out_with(|out| pieces.write_to(out)),
    }
}
