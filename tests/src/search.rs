//! Searches for a secret in files, as plain bytes and in common encodings.

use data_encoding::{BASE32, BASE64, BASE64_NOPAD, BASE64URL_NOPAD, HEXLOWER, HEXUPPER};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The encodings of a value.
pub struct SecretPatterns(Vec<(&'static str, Vec<u8>)>);

impl SecretPatterns {
    /// All common encodings of a value.
    pub fn of(value: &[u8]) -> Self {
        let reversed: Vec<u8> = value.iter().rev().copied().collect();
        let spaced: Vec<String> = value.iter().map(|byte| format!("{byte:02x}")).collect();
        let decimal: Vec<String> = value.iter().map(u8::to_string).collect();
        let mut all = vec![
            ("raw", value.to_vec()),
            ("raw, reversed", reversed),
            ("hex", HEXLOWER.encode(value).into_bytes()),
            ("HEX", HEXUPPER.encode(value).into_bytes()),
            ("hex with colons", spaced.join(":").into_bytes()),
            ("base64", BASE64.encode(value).into_bytes()),
            ("base64url", BASE64URL_NOPAD.encode(value).into_bytes()),
            ("base32", BASE32.encode(value).into_bytes()),
            ("debug", decimal.join(", ").into_bytes()),
            ("json", decimal.join(",").into_bytes()),
        ];
        // Within a longer text, the base64 encoding depends on the offset modulo 3, and the ends depend on
        // the neighbouring bytes.
        for skip in [1, 2] {
            let inner = &value[3 - skip..];
            let whole = &inner[..inner.len() / 3 * 3];
            all.push(("base64 inside a text", BASE64_NOPAD.encode(whole).into_bytes()));
        }
        Self(all)
    }

    /// The encoding in which these bytes contain the value, if they do.
    pub fn find(&self, bytes: &[u8]) -> Option<&'static str> {
        // A single pass for all encodings, because the files are large.
        let mut firsts = [false; 256];
        self.0.iter().for_each(|(_, needle)| firsts[usize::from(needle[0])] = true);
        for (at, byte) in bytes.iter().enumerate() {
            if firsts[usize::from(*byte)] {
                let rest = &bytes[at..];
                if let Some((encoding, _)) = self.0.iter().find(|(_, needle)| rest.starts_with(needle)) {
                    return Some(encoding);
                }
            }
        }
        None
    }

    /// Searches all files in a directory. Also returns the number of files and bytes that were read.
    pub fn find_in_folder(&self, dir: &Path) -> Found {
        let mut found = Found::default();
        let mut directories = vec![dir.to_path_buf()];
        while let Some(dir) = directories.pop() {
            for entry in fs::read_dir(&dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display())) {
                let path = entry.expect("lists").path();
                let Some(metadata) = if_present(fs::symlink_metadata(&path), &path) else { continue };
                if metadata.is_dir() {
                    directories.push(path);
                } else if metadata.is_file() {
                    let Some(bytes) = if_present(fs::read(&path), &path) else { continue };
                    found.files += 1;
                    found.bytes += bytes.len();
                    if let Some(encoding) = self.find(&bytes) {
                        found.hits.push((path, encoding));
                    }
                }
            }
        }
        found
    }
}

/// None if the file is gone. A running member renames its temporary files at any time.
fn if_present<T>(result: std::io::Result<T>, path: &Path) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => panic!("{}: {error}", path.display()),
    }
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct Found {
    /// The number of files.
    pub files: usize,
    /// The number of bytes.
    pub bytes: usize,
    /// Files that contain the value, with the encoding.
    pub hits: Vec<(PathBuf, &'static str)>,
}
