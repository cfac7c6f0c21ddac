//! The number of the group's members, in a file of its own in the data directory. What helps after damage depends on
//! it, and the damaged store cannot be asked.

use crate::atomic_file::{self, AtomicFileError};
use std::path::Path;

const FILE: &str = "group-size";
const FILE_MAX_BYTES: usize = 64;

/// The number that the member in this data directory has last seen. None if that is not known.
pub fn load(dir: &Path) -> Option<usize> {
    atomic_file::read(&dir.join(FILE), FILE_MAX_BYTES).ok().flatten()
}

/// Stores the number.
pub fn save(dir: &Path, members: usize) -> Result<(), AtomicFileError> {
    atomic_file::write(&dir.join(FILE), &members, FILE_MAX_BYTES)
}

/// What to do if this data directory is damaged.
pub fn damage_advice(dir: &Path) -> String {
    advice(load(dir))
}

fn advice(members: Option<usize>) -> String {
    let restore = "move the data directory away (keep it), and run 'keyraft backup restore' with the newest backup and \
                   a new token";
    let join = "move the data directory away (keep it, but put the directory 'token' of an embedded token back), then \
                run 'keyraft join' here. If the tokens of all members are lost, run 'keyraft force-restore \
                --recovery-key' with another member's data directory, or 'keyraft backup restore'";
    let remove = "run 'keyraft member remove mN' on another member";
    match members {
        Some(1) => format!(
            "This is the group's only member, so only a backup brings its keys back: {restore}. Further members can \
             then be added with 'keyraft join'"
        ),
        // A removal needs a quorum, which one of two does not have.
        Some(2) => format!(
            "Let this member join as a new one: stop the other member, run 'keyraft force-quorum' there and start it \
             again, {join}"
        ),
        Some(_) => format!("Let this member join as a new one: {remove}, {join}"),
        None => format!("If this is the group's only member, {restore}. Otherwise {remove}, {join}"),
    }
}
