//! Finds a SoftHSM token, and reads its files. Nothing is written, not even a lock.

use crate::command::prelude::*;
use crate::command::streams;
use keyraft_key_file::softhsm::Token;
use std::fs;
use zeroize::Zeroizing;

const TOKEN_FILE: &str = "token.object";
const DATABASE: &str = "sqlite3.db";
/// Each object also has a lock file.
const ENTRIES_MAX: usize = 200_000;
/// The size of all files of a token, bytes.
const TOKEN_MAX_BYTES: usize = 256 << 20;

/// The contents of a token's object files, by their paths. An error says why a file cannot be read.
pub(super) type Files = BTreeMap<PathBuf, Result<Zeroizing<Vec<u8>>, String>>;

pub(super) struct Directory {
    path: PathBuf,
    pub token: Token,
}

impl Directory {
    /// `path` is that of a token, or of several. `name` is a label or a serial number.
    pub fn find(path: &Path, name: Option<&str>) -> Result<Self> {
        let mut all = Vec::from_iter(Self::open(path)?);
        if all.is_empty() {
            for inner in list(path)?.iter().filter(|it| it.is_dir() && !it.ends_with("lost+found")) {
                all.extend(Self::open(inner).map_err(|problem| CommandError {
                    help: format!(
                        "{}. To import another token, name that token's own directory",
                        problem.help
                    ),
                    ..problem
                })?);
            }
        }
        let names = Vec::from_iter(all.iter().map(Self::describe)).join(", ");
        all.retain(|it| name.is_none_or(|name| name == it.token.label || name == it.token.serial));
        match all.pop() {
            Some(only) if all.is_empty() => Ok(only),
            _ if names.is_empty() => Err(CommandError::usage(
                format!("{} is a directory without a SoftHSM 2 token", shown(path)),
                "name a key's file, or the directory that softhsm2.conf has as directories.tokendir",
            )),
            _ => Err(CommandError::usage(
                format!("{} has these tokens: {names}", shown(path)),
                "choose one with --token, by its label or its serial number",
            )),
        }
    }

    /// None if nothing in the directory belongs to a token.
    fn open(path: &Path) -> Result<Option<Self>> {
        let entries = list(path)?;
        if entries.iter().any(|entry| has_extension(entry, "object")) {
            let file = path.join(TOKEN_FILE);
            let token =
                Token::parse(&read(&file, TOKEN_MAX_BYTES)?).map_err(|error| in_file(&file, error))?;
            return Ok(Some(Self { path: path.into(), token }));
        }
        let Some(database) = entries.iter().find(|entry| entry.ends_with(DATABASE)) else { return Ok(None) };
        Err(CommandError::usage(
            format!("{} is a token of SoftHSM's SQLite back end, which cannot be imported", shown(database)),
            "use it as a member's token, and run 'keyraft key adopt', which copies the extractable keys",
        ))
    }

    pub fn describe(&self) -> String {
        printable(&format!("'{}' (serial number {})", self.token.label, self.token.serial))
    }

    pub fn token_file(&self) -> PathBuf {
        self.path.join(TOKEN_FILE)
    }

    pub fn read_objects(&self) -> Result<Files> {
        let (mut files, mut room) = (Files::new(), TOKEN_MAX_BYTES);
        for path in list(&self.path)? {
            if has_extension(&path, "object") && !path.ends_with(TOKEN_FILE) {
                let is_too_long = path.metadata().is_ok_and(|found| found.len() > room as u64);
                let content = match read(&path, room) {
                    Err(problem) if is_too_long => return Err(problem),
                    content => content.map_err(|problem| format!("{}: {}", problem.message, problem.help)),
                };
                room -= content.as_ref().map_or(0, |content| content.len());
                files.insert(path, content);
            }
        }
        Ok(files)
    }

    /// A token has no list of its objects, so a lock file is the only trace of a lost one.
    pub fn missing_files(&self) -> Result<Vec<String>> {
        let locks = list(&self.path)?.into_iter().filter(|path| has_extension(path, "lock"));
        let missing = locks.map(|lock| lock.with_extension("object")).filter(|object| !object.exists());
        let warning = |path: PathBuf| {
            format!("{} was deleted or lost: restore it, or remove its .lock file", path.display())
        };
        Ok(missing.map(warning).collect())
    }
}

/// Names the file in an error.
pub(super) fn in_file(path: &Path, error: impl Into<CommandError>) -> CommandError {
    error.into().about(shown(path))
}

fn shown(path: &Path) -> String {
    printable(&path.to_string_lossy())
}

/// Archives from macOS have a hidden `._NAME` beside each file.
fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|own| own == extension)
        && !path.file_name().unwrap_or_default().as_encoded_bytes().starts_with(b"._")
}

fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries: std::io::Result<Vec<_>> = fs::read_dir(directory)
        .and_then(|entries| entries.take(ENTRIES_MAX + 1).map(|entry| Ok(entry?.path())).collect());
    let help = "run the command as root, or as the token's owner";
    let mut paths = entries.map_err(|error| in_file(directory, CommandError::usage(error, help)))?;
    if paths.len() > ENTRIES_MAX {
        let what = format!("{} has more than {ENTRIES_MAX} files", shown(directory));
        return Err(CommandError::usage(what, SPLIT));
    }
    paths.sort();
    Ok(paths)
}

const SPLIT: &str = "import the token in parts, from directories that each have a copy of token.object";

fn read(path: &Path, max: usize) -> Result<Zeroizing<Vec<u8>>> {
    // Opening a pipe would wait for ever.
    if !path.is_file() {
        let what = format!("{} is missing, or is no regular file", shown(path));
        return Err(CommandError::usage(what, "copy the token's whole directory again"));
    }
    streams::read_or_advise(Some(path), max, SPLIT)
}
