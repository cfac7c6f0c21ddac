//! The folder that `keyraft operator add` writes: an operator's credentials, and the addresses of the members.

use crate::Credentials;
use keyraft_core::limits::MEMBERS_MAX;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{fs, io};
use zeroize::Zeroizing;

/// The file with the private key.
pub const KEY: &str = "key.pem";
/// The file with the certificate.
pub const CERTIFICATE: &str = "certificate.pem";
/// The file with the certificate of the group's CA.
pub const AUTHORITY: &str = "authority.pem";
/// The file with the addresses of the members, one `host:port` in each line.
pub const MEMBERS: &str = "members.txt";

/// The content of the folder.
#[derive(Clone, Debug)]
pub struct OperatorFolder {
    /// The addresses of the members, at least one.
    pub members: Vec<String>,
    /// The operator's certificate and key.
    pub credentials: Credentials,
}

impl OperatorFolder {
    /// Reads the folder.
    ///
    /// # Errors
    /// A file is missing or invalid, or other users may read the key.
    pub fn read(folder: &Path) -> Result<Self, String> {
        let shown = folder.display();
        let unreadable = |name: &str, error: io::Error| {
            format!("{shown}/{name} cannot be read ({error}): use a folder that 'keyraft operator add' wrote")
        };
        let read = |name: &str| fs::read(folder.join(name)).map_err(|e| unreadable(name, e));
        let members: Vec<String> =
            String::from_utf8_lossy(&read(MEMBERS)?).split_whitespace().map(str::to_string).collect();
        if !(1..=MEMBERS_MAX).contains(&members.len()) {
            return Err(format!("{shown}/{MEMBERS} must contain 1 to {MEMBERS_MAX} lines with HOST:PORT"));
        }
        if fs::metadata(folder.join(KEY)).map_err(|e| unreadable(KEY, e))?.permissions().mode() & 0o077 != 0 {
            return Err(format!("{shown}/{KEY} can be read by others: run chmod 600 on it"));
        }
        let key = Zeroizing::new(read(KEY)?);
        let credentials = Credentials::from_pem(&read(CERTIFICATE)?, &key, &read(AUTHORITY)?)
            .map_err(|why| format!("{shown}: {why}"))?;
        Ok(Self { members, credentials })
    }
}
