//! Reads data from a file or standard input, and writes results to a file or standard output.

use crate::exit::CommandError;
use keyraft_core::limits;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use zeroize::Zeroizing;

/// Reads a file, or standard input for `-` and None. An error if it is longer than an operation permits.
pub(crate) fn read(path: Option<&Path>) -> Result<Zeroizing<Vec<u8>>, CommandError> {
    match path {
        None => read_limited(io::stdin().lock(), "standard input"),
        Some(path) if path == Path::new("-") => read_limited(io::stdin().lock(), "standard input"),
        Some(path) => {
            let file = File::open(path).map_err(|e| {
                CommandError::usage(
                    format!("cannot read {}: {e}", path.display()),
                    "use a file that you can read",
                )
            })?;
            read_limited(file, &path.display().to_string())
        }
    }
}

fn read_limited(from: impl Read, name: &str) -> Result<Zeroizing<Vec<u8>>, CommandError> {
    let max = limits::OPERATION_DATA_MAX_BYTES;
    let mut data = Zeroizing::new(Vec::new());
    from.take(max as u64 + 1).read_to_end(&mut data).map_err(|e| {
        CommandError::usage(format!("cannot read {name}: {e}"), "use a file that you can read")
    })?;
    if data.len() > max {
        return Err(CommandError::usage(
            format!("{name} is longer than {max} bytes, the maximum for one operation"),
            "to sign, use a digest of the data. To encrypt, encrypt the data with a new key of your own, and \
             only that key with this one",
        ));
    }
    Ok(data)
}

/// The file that `--out` names. None for standard output.
pub(crate) fn file(path: Option<&Path>) -> Option<&Path> {
    path.filter(|path| *path != Path::new("-"))
}

/// Writes to a new file, which only its owner can read, or to standard output. Text ends with a line break.
pub(crate) fn write(path: Option<&Path>, bytes: &[u8], text: bool) -> Result<(), CommandError> {
    let mut bytes = Zeroizing::new(bytes.to_vec());
    match file(path) {
        Some(path) => {
            if text {
                bytes.push(b'\n');
            }
            let write = || -> io::Result<()> {
                use std::io::Write;
                use std::os::unix::fs::OpenOptionsExt;
                let mut options = File::options();
                options.write(true).create(true).truncate(true).mode(0o600);
                options.open(path)?.write_all(&bytes)
            };
            write().map_err(|e| {
                CommandError::usage(
                    format!("cannot write {}: {e}", path.display()),
                    "use a file that you can write to",
                )
            })
        }
        None => {
            if text || io::stdout().is_terminal() {
                bytes.push(b'\n');
            }
            super::write_out(&bytes)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_long_input_is_refused() {
        let long = vec![0; limits::OPERATION_DATA_MAX_BYTES + 1];
        assert!(read_limited(&long[..], "x").expect_err("is refused").message.contains("x is longer"));
        assert_eq!(read_limited(&long[1..], "x").map(|d| d.len()), Ok(limits::OPERATION_DATA_MAX_BYTES));
    }
}
