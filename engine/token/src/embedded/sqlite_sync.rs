//! Makes the embedded token's writes durable. SQLite commits by deleting its journal, and only the synchronous
//! mode EXTRA syncs that deletion: in the default mode, a power failure rolls the last write back. kryoptic has
//! no setting for the mode, so an automatic extension sets it while kryoptic opens its databases. Other
//! databases of the program keep theirs.
//!
//! A lost write could be the SMK that a member has already confirmed. The `unsafe` code only passes SQLite's own
//! arguments on to rusqlite.

#![allow(unsafe_code, reason = "SQLite calls an extension as a C function")]

use rusqlite::auto_extension::{init_auto_extension, register_auto_extension};
use rusqlite::{Connection, ffi};
use std::cell::Cell;
use std::ffi::{c_char, c_int};

thread_local! {
    /// Inside [`open_durably`]: whether a database file has got the mode.
    static HAS_SET_MODE: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Gives the mode EXTRA to the databases that `open` opens on this thread. It is an error if there is none,
/// because they were then opened in another way.
pub(crate) fn open_durably<T>(open: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    // SAFETY: the extension opens and closes no database, and registers nothing. SQLite ignores a repeated
    // registration.
    unsafe { register_auto_extension(extension) }
        .map_err(|error| format!("its SQLite cannot be configured: {error}"))?;
    HAS_SET_MODE.set(Some(false));
    let opened = open();
    let has_set_mode = HAS_SET_MODE.take() == Some(true);
    let opened = opened?;
    has_set_mode.then_some(opened).ok_or_else(|| "its SQLite did not get the synchronous mode EXTRA".into())
}

unsafe extern "C" fn extension(
    database: *mut ffi::sqlite3,
    error: *mut *mut c_char,
    _: *const ffi::sqlite3_api_routines,
) -> c_int {
    // SAFETY: SQLite passes the connection that it opens, and the place for a message.
    unsafe { init_auto_extension(database, error, set_mode) }
}

fn set_mode(connection: Connection) -> rusqlite::Result<()> {
    if HAS_SET_MODE.get().is_some() && connection.path().is_some_and(|path| !path.is_empty()) {
        connection.execute_batch("PRAGMA synchronous = EXTRA")?;
        HAS_SET_MODE.set(Some(true));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_databases_of_the_token_get_the_mode_extra() {
        let dir = tempfile::tempdir().expect("is created");
        let mode = |name: &str| {
            let connection = Connection::open(dir.path().join(name)).expect("opens");
            connection.query_row("PRAGMA synchronous", [], |row| row.get::<_, u8>(0)).expect("is read")
        };
        let default = mode("before");
        assert_eq!(open_durably(|| Ok(mode("token"))), Ok(3));
        assert_eq!((default, mode("after")), (2, 2), "the build must not set the mode");
        assert!(open_durably(|| Ok(())).is_err());
    }
}
