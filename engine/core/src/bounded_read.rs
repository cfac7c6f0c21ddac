//! Reads files, devices and pipes up to a limit. Shipped code reads them into memory only through this module, so a
//! wrong or endless file is refused before it fills the memory. No copy is left behind, because any of them may have
//! a secret.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;
use zeroize::Zeroizing;

/// Input of unknown length is read in pieces that grow from the first size to the second, bytes.
const PIECE_BYTES: (usize, usize) = (4096, 1024 * 1024);
/// Room for an IV and a tag, so that a long file can be encrypted without being moved, bytes.
const SPARE_BYTES: usize = 64;

/// The content of a file.
///
/// # Errors
/// It cannot be read, or it is longer than `max_bytes`, which gives [`io::ErrorKind::FileTooLarge`].
pub fn file(path: impl AsRef<Path>, max_bytes: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    opened(&File::open(path)?, max_bytes)
}

/// The same for a file that is open.
///
/// # Errors
/// Those of [`file()`].
pub fn opened(file: &File, max_bytes: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    // Devices, pipes and the files of /proc have the length 0.
    let length = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
    if length > max_bytes && file.metadata()?.is_file() {
        return Err(too_long(max_bytes));
    }
    let first_bytes = if length == 0 { PIECE_BYTES.0 } else { length.saturating_add(1) };
    within(read_pieces(file, max_bytes.saturating_add(1), first_bytes)?, max_bytes)
}

/// The content of a file in UTF-8.
///
/// # Errors
/// Those of [`file()`], or it is not UTF-8.
pub fn text(path: impl AsRef<Path>, max_bytes: usize) -> io::Result<Zeroizing<String>> {
    to_text(&file(path, max_bytes)?)
}

/// Everything that a reader has.
///
/// # Errors
/// Those of [`file()`].
pub fn all(from: impl Read, max_bytes: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    within(read_pieces(from, max_bytes.saturating_add(1), PIECE_BYTES.0)?, max_bytes)
}

/// The next `bytes` of a reader, or fewer at its end.
///
/// # Errors
/// It cannot be read.
pub fn part(from: impl Read, bytes: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    read_pieces(from, bytes, PIECE_BYTES.0).map(join)
}

/// The next line with its line break. It is empty at the end of the input.
///
/// # Errors
/// Those of [`text`].
pub fn line(from: impl BufRead, max_bytes: usize) -> io::Result<Zeroizing<String>> {
    let mut line = Zeroizing::new(Vec::with_capacity(max_bytes + 1));
    if from.take(max_bytes as u64 + 1).read_until(b'\n', &mut line)? > max_bytes {
        return Err(too_long(max_bytes));
    }
    to_text(&line)
}

/// The error for input beyond its limit.
pub fn too_long(max_bytes: usize) -> io::Error {
    let text = format!("it is longer than {max_bytes} bytes, which is the limit for such input");
    io::Error::new(io::ErrorKind::FileTooLarge, text)
}

fn to_text(bytes: &[u8]) -> io::Result<Zeroizing<String>> {
    let text = str::from_utf8(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(Zeroizing::new(text.into()))
}

/// A single buffer would have to grow, which leaves its earlier content in freed memory.
fn read_pieces(mut from: impl Read, bytes: usize, first_bytes: usize) -> io::Result<Vec<Zeroizing<Vec<u8>>>> {
    let (mut pieces, mut left, mut wanted) = (Vec::new(), bytes, first_bytes);
    loop {
        wanted = wanted.min(left);
        let mut piece = Zeroizing::new(Vec::new());
        piece.try_reserve_exact(wanted.saturating_add(SPARE_BYTES))?;
        let read = from.by_ref().take(wanted as u64).read_to_end(&mut piece)?;
        pieces.push(piece);
        left -= read;
        if read < wanted || left == 0 {
            return Ok(pieces);
        }
        wanted = wanted.saturating_mul(2).min(PIECE_BYTES.1);
    }
}

fn within(pieces: Vec<Zeroizing<Vec<u8>>>, max_bytes: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    let bytes: usize = pieces.iter().map(|piece| piece.len()).sum();
    if bytes > max_bytes { Err(too_long(max_bytes)) } else { Ok(join(pieces)) }
}

fn join(mut pieces: Vec<Zeroizing<Vec<u8>>>) -> Zeroizing<Vec<u8>> {
    if pieces.len() == 1 {
        return pieces.remove(0);
    }
    let bytes: usize = pieces.iter().map(|piece| piece.len()).sum();
    let mut whole = Zeroizing::new(Vec::with_capacity(bytes + SPARE_BYTES));
    pieces.into_iter().for_each(|piece| whole.extend_from_slice(&piece));
    whole
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_too_long<T>(result: io::Result<T>) -> bool {
        result.is_err_and(|error| error.kind() == io::ErrorKind::FileTooLarge)
    }

    #[test]
    fn the_limit_is_read_and_one_byte_more_is_refused() {
        let path = tempfile::NamedTempFile::new().expect("creates a file");
        for length in [1, 4095, 4096, 4097, 3 * 4096, 100_000] {
            let content: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            std::fs::write(&path, &content).expect("writes");
            assert_eq!(*file(&path, length).expect("reads"), content);
            assert_eq!(*all(&content[..], length).expect("reads"), content);
            assert_eq!(*part(&content[..], length - 1).expect("reads"), content[..length - 1]);
            assert!(is_too_long(file(&path, length - 1)) && is_too_long(all(&content[..], length - 1)));
        }
    }

    #[test]
    fn endless_input_is_refused() {
        assert!(is_too_long(file("/dev/zero", 10_000)) && is_too_long(all(io::repeat(0), 10_000)));
        assert!(is_too_long(line(io::BufReader::new(io::repeat(b'y')), 10)));
        assert_eq!(*line(&b"yes\nno\n"[..], 4).expect("reads"), "yes\n");
    }
}
