//! Empties the data directory of a removed member, so that it can join again. Its files move into a subdirectory, because
//! they have its audit log, and after a conflict of histories perhaps the last copy of a key.

use super::{DataDirError, IDENTITY_FILE, Identity, io_error, prepare};
use std::path::{Path, PathBuf};
use std::{fs, io};

const PREFIX: &str = "removed-";
/// What belongs to one membership. A sealed PIN, the record of refused PINs and the operator's own files stay.
const PARTS: &str = "log envelopes store marks snapshots audit audit-heads attempt direct domains force-quorum group-size \
    history-conflict member-addresses refused-copy scrub token/token.sql token/token.sql-journal token/token.sql-wal \
    token/token.sql-shm audit-unwritten lease";

/// Where the files of this member go. If it exists, an earlier attempt has begun to move them.
pub fn destination(dir: &Path, identity: &Identity) -> PathBuf {
    dir.join(format!("{PREFIX}{}-{}", identity.member, identity.group))
}

/// Moves the files. The member must not be running.
pub fn set_aside(dir: &Path, identity: &Identity) -> Result<(), DataDirError> {
    let aside = destination(dir, identity);
    let sync = || {
        let all = [aside.join("token"), aside.clone(), dir.join("token"), dir.into()];
        all.iter().try_for_each(|dir| unless_missing(fs::File::open(dir).and_then(|dir| dir.sync_all()), dir))
    };
    prepare(&aside.join("token"))?;
    // The identity goes last, so that an interrupted attempt is continued.
    for names in [PARTS, IDENTITY_FILE] {
        sync()?;
        for name in names.split(' ') {
            unless_missing(fs::rename(dir.join(name), aside.join(name)), &dir.join(name))?;
        }
    }
    sync()
}

/// True if the directory has had a member.
pub fn exists(dir: &Path) -> Result<bool, DataDirError> {
    let entries =
        fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(io_error(dir))?;
    Ok(entries.iter().any(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX)))
}

fn unless_missing(result: io::Result<()>, path: &Path) -> Result<(), DataDirError> {
    result.or_else(
        |error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(io_error(path)(error)) },
    )
}
