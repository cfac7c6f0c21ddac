//! Reads data from a file or standard input, and writes results to a file or standard output.

use super::report::write_out;
use crate::encoding::Encoding;
use crate::exit::{CommandError, Result};
use crate::output_file::{self, Secrecy};
use keyraft_core::{bounded_read, limits};
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::path::Path;
use zeroize::Zeroizing;

/// Reads a file, or standard input for `-` and None. An error if it is longer than an operation permits.
pub(crate) fn read(path: Option<&Path>) -> Result<Zeroizing<Vec<u8>>> {
    read_up_to(path, limits::OPERATION_DATA_MAX_BYTES)
}

/// The same with a limit of `max` bytes.
pub(crate) fn read_up_to(path: Option<&Path>, max: usize) -> Result<Zeroizing<Vec<u8>>> {
    let help = "to sign, use a digest of the data. To encrypt, encrypt the data with a new key of your own, and \
                only that key with this one";
    read_or_advise(path, max, help)
}

/// The same for `key import`.
pub(crate) fn read_key_file(path: Option<&Path>, max: usize) -> Result<Zeroizing<Vec<u8>>> {
    read_or_advise(
        path,
        max,
        "check that this is the file with the key. Split a large bundle of certificates",
    )
}

/// `help` is for input that is too long.
pub(crate) fn read_or_advise(path: Option<&Path>, max: usize, help: &str) -> Result<Zeroizing<Vec<u8>>> {
    let (from, name) = open(path)?;
    bounded_read::opened(&from, max).map_err(|error| match error.kind() {
        io::ErrorKind::FileTooLarge => CommandError::usage(
            format!("{name} is longer than {max} bytes, the maximum for one operation"),
            help,
        ),
        _ => unreadable(&name, &error),
    })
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

fn unreadable(name: &str, error: &io::Error) -> CommandError {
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
        let encoding = if encoding == Encoding::Raw { Encoding::Base64 } else { encoding };
        return Ok(Some(String::from_utf8_lossy(&encoding.encode(bytes)).into_owned()));
    }
    let encoded = Zeroizing::new(encoding.encode(bytes));
    write(path, &encoded, encoding != Encoding::Raw, secrecy)?;
    Ok(None)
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

/// Writes to a file or to standard output. Text ends with a line break.
pub(crate) fn write(path: Option<&Path>, bytes: &[u8], text: bool, secrecy: Secrecy) -> Result<()> {
    let mut bytes = Zeroizing::new(bytes.to_vec());
    match out_file(path) {
        Some(path) => {
            if text {
                bytes.push(b'\n');
            }
            output_file::write(path, &bytes, secrecy).map_err(|error| unwritable(path, &error))
        }
        None => {
            if text || io::stdout().is_terminal() {
                bytes.push(b'\n');
            }
            write_out(&bytes)
        }
    }
}
