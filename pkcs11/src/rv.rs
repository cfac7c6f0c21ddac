//! Return values for C callers, and the conversion of members' errors.

use cryptoki_sys::{
    CK_RV, CKR_DEVICE_REMOVED, CKR_KEY_HANDLE_INVALID, CKR_OBJECT_HANDLE_INVALID, CKR_TOKEN_NOT_PRESENT,
};
use keyraft_client::protocol::ApiError;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A CKR_ constant other than CKR_OK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rv(pub CK_RV);

/// The result of a function of the module.
pub(crate) type Result<T> = std::result::Result<T, Rv>;

impl From<&ApiError> for Rv {
    fn from(failure: &ApiError) -> Self {
        Self(failure.ckr())
    }
}

impl Rv {
    /// The same error for a function with a session, for which PKCS#11 does not list CKR_TOKEN_NOT_PRESENT.
    pub fn in_session(self) -> Self {
        if self.0 == CKR_TOKEN_NOT_PRESENT { Self(CKR_DEVICE_REMOVED) } else { self }
    }

    /// The same error for a call in which the object is a key.
    pub fn as_key_handle_error(self) -> Self {
        if self.0 == CKR_OBJECT_HANDLE_INVALID { Self(CKR_KEY_HANDLE_INVALID) } else { self }
    }
}

/// True if KEYRAFT_DEBUG was set when it was read, in this process or in the one that it was forked from.
static DEBUG: AtomicBool = AtomicBool::new(false);

/// Reads KEYRAFT_DEBUG.
pub(crate) fn enable_debug() {
    DEBUG.fetch_or(std::env::var_os("KEYRAFT_DEBUG").is_some(), Ordering::Relaxed);
}

/// Prints why a function failed if KEYRAFT_DEBUG is set, because C callers only receive a number. Never
/// prints a secret.
pub(crate) fn debug_log(message: &dyn std::fmt::Display) {
    if DEBUG.load(Ordering::Relaxed) {
        print_message(&keyraft_client::escape::line(&message.to_string()));
    }
}

/// Writes to standard error. `eprintln!` would panic if that fails, and takes a lock that a fork can leave locked.
pub(crate) fn print_message(message: &dyn std::fmt::Display) {
    let _ = rustix::io::write(std::io::stderr(), format!("keyraft-pkcs11: {message}\n").as_bytes());
}

/// Identifies the file that was standard error during C_Initialize.
static STANDARD_ERROR: [AtomicU64; 2] = [const { AtomicU64::new(0) }; 2];

fn standard_error() -> [u64; 2] {
    rustix::fs::fstat(std::io::stderr()).map_or([0; 2], |file| [file.st_dev, file.st_ino])
}

/// For [`print_unasked`].
pub(crate) fn note_standard_error() {
    STANDARD_ERROR.iter().zip(standard_error()).for_each(|(noted, now)| noted.store(now, Ordering::Relaxed));
}

/// Like [`print_message`], unless descriptor 2 has become another file since C_Initialize: a daemon may have a socket there.
pub(crate) fn print_unasked(message: &dyn std::fmt::Display) {
    if STANDARD_ERROR.each_ref().map(|noted| noted.load(Ordering::Relaxed)) == standard_error() {
        print_message(message);
    } else {
        debug_log(message);
    }
}
