//! The file by which a later command recognizes the directory of a lasting group.

use super::arguments::{Demo, Settings};
use super::group::Group;
use crate::command::prelude::*;
use crate::secret::shell_quote;
use crate::text_file::{Access, replace_file};
use keyraft_core::bounded_read;
use keyraft_core::limits::SYSTEM_FILE_MAX_BYTES;
use serde::{Deserialize, Serialize};
use std::fs;

const RECORD: &str = "demo.json";

#[derive(Serialize, Deserialize)]
struct Record {
    /// The configurations contain this path, so a copy of the directory would reach the original's members.
    dir: PathBuf,
    settings: Settings,
    /// False until all members have joined.
    is_formed: bool,
}

impl Record {
    fn read(dir: &Path) -> Result<Self> {
        let path = dir.join(RECORD);
        let bytes = bounded_read::file(&path, SYSTEM_FILE_MAX_BYTES).map_err(|e| match e.kind() {
            std::io::ErrorKind::NotFound => CommandError::new(
                Exit::NotFound,
                format!("{} has no group of 'keyraft demo'", dir.display()),
                "name the directory that you gave to 'keyraft demo --start'",
            ),
            _ => CommandError::io(format!("reading {}", path.display()), &e),
        })?;
        let record: Self = serde_json::from_slice(&bytes).map_err(|e| {
            CommandError::refused(format!("{} is damaged: {e}", path.display()), "use a new directory")
        })?;
        if fs::canonicalize(&record.dir).ok() != fs::canonicalize(dir).ok() {
            let what = format!("the group in {} was created in {}", dir.display(), record.dir.display());
            return Err(CommandError::refused(what, "move it back: its configurations contain that path"));
        }
        Ok(record)
    }
}

/// Marks the group's directory, so that `--start` and `--stop` accept it.
pub(super) fn record(group: &Group, options: &Demo, is_formed: bool) -> Result<()> {
    let record = Record { dir: group.dir().into(), settings: options.settings.clone(), is_formed };
    replace_file(&group.dir().join(RECORD), &output::to_json(record).to_string(), Access::PRIVATE)
}

/// The group that an earlier command has created in this directory, if there is one.
pub(super) fn existing(dir: &Path, options: &Demo) -> Result<Option<Group>> {
    if !dir.join(RECORD).exists() {
        return Ok(None);
    }
    let record = Record::read(dir)?;
    let group = Group::open(&record.dir)?;
    let stop = format!("'keyraft demo --stop {}'", shell_quote(dir));
    if !record.is_formed {
        let what = format!("the creation of the group in {} was interrupted", dir.display());
        return Err(CommandError::refused(what, format!("run {stop}, and delete the directory")));
    }
    if group.members.is_empty() {
        let what = format!("the directories of all members in {} were deleted", dir.display());
        return Err(CommandError::refused(what, "use a new directory"));
    }
    match options.contradiction(&record.settings) {
        Some(flag) => Err(CommandError::usage(
            format!("the group in {} exists, and was created with another {flag}", dir.display()),
            format!("leave out {flag}, or use a new directory"),
        )),
        None => Ok(Some(group)),
    }
}

/// The group in this directory, even if its creation was interrupted.
pub(super) fn open(dir: &Path) -> Result<Group> {
    Group::open(&Record::read(dir)?.dir)
}
