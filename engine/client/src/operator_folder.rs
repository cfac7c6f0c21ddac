//! The folder that `keyraft operator add` writes: an operator's credentials, and the members that it trusts.

use crate::Credentials;
use crate::trust::{KnownMembers, parse_fingerprint};
use keyraft_core::atomic_file::is_open_to_others;
use keyraft_core::bounded_read;
use keyraft_core::domain::Fingerprint;
use keyraft_core::limits::{CREDENTIALS_FILE_MAX_BYTES, MEMBERS_MAX};
use keyraft_protocol::{GroupSettings, Topology};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

/// The file with the private key.
pub const KEY: &str = "key.pem";
/// The file with the certificate.
pub const CERTIFICATE: &str = "certificate.pem";
/// The file with the certificate of the group's CA and the keys of its members.
pub const AUTHORITY: &str = "authority.pem";
/// The file with one line for each member: its `host:port` and the fingerprint of its key. Only these keys are
/// trusted, because former members have had access to the CA's key.
pub const MEMBERS: &str = "members.txt";

/// The content of the folder.
#[derive(Clone, Debug)]
pub struct OperatorFolder {
    /// The addresses of the members, at least one.
    pub members: Vec<String>,
    /// The operator's certificate and key.
    pub credentials: Credentials,
    /// What a renewal compares.
    pub stored: StoredMembers,
}

/// What the folder says about the group.
#[derive(Clone, Debug)]
pub struct StoredMembers {
    lines: Vec<(String, Fingerprint)>,
    authority: Arc<KnownMembers>,
}

impl StoredMembers {
    /// True if a topology is newer, and has other members, another CA or another renewal period.
    pub fn is_outdated_by(&self, topology: &Topology) -> bool {
        let (old, new) = (&*self.authority, KnownMembers::from(topology));
        let is_due = old.version.is_none_or(|version| version.period != topology.version.period);
        old.version < new.version && (is_due || old.keys != new.keys || old.authority != new.authority)
    }

    /// The new content of [`MEMBERS`]. Known members keep their addresses, which the operator may have edited.
    pub fn format_updated(&self, topology: &Topology) -> String {
        let lines = topology.members.iter().map(|member| {
            let known = self.lines.iter().find(|(_, key)| *key == member.tls);
            format!("{} {}\n", known.map_or(&member.address, |(address, _)| address), member.tls)
        });
        lines.collect()
    }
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
        let read = |name: &str| {
            bounded_read::file(folder.join(name), CREDENTIALS_FILE_MAX_BYTES).map_err(|e| unreadable(name, e))
        };
        let lines = parse_members(&keyraft_core::text::normalize(&read(MEMBERS)?)).ok_or_else(|| {
            format!(
                "{shown}/{MEMBERS} must contain 1 to {MEMBERS_MAX} lines of the form HOST:PORT FINGERPRINT"
            )
        })?;
        let (members, keys) = lines.iter().cloned().unzip();
        if is_open_to_others(&fs::metadata(folder.join(KEY)).map_err(|e| unreadable(KEY, e))?) {
            return Err(format!("{shown}/{KEY} can be read by others: run chmod 600 on it"));
        }
        let key = read(KEY)?;
        let credentials = Credentials::from_pem(&read(CERTIFICATE)?, &key, &read(AUTHORITY)?)
            .map_err(|why| format!("{shown}: {why}"))?;
        let stored = StoredMembers { lines, authority: credentials.trust().known() };
        Ok(Self { members, credentials: credentials.trusting(keys), stored })
    }
}

/// The content of the file [`MEMBERS`] for a group.
pub fn format_members(group: &GroupSettings) -> String {
    group.members.values().map(|member| format_member(&member.address, member.tls)).collect()
}

/// One line of [`MEMBERS`].
pub fn format_member(address: &str, tls: Fingerprint) -> String {
    format!("{address} {tls}\n")
}

fn parse_members(text: &str) -> Option<Vec<(String, Fingerprint)>> {
    let parse_line = |line: &str| {
        let (address, key) = line.split_once(' ')?;
        Some((address.to_string(), parse_fingerprint(key)?))
    };
    let members: Vec<_> =
        text.lines().map(str::trim).filter(|line| !line.is_empty()).map(parse_line).collect::<Option<_>>()?;
    (1..=MEMBERS_MAX).contains(&members.len()).then_some(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_needs_an_address_and_a_key() {
        let key = Fingerprint([0xab; 32]);
        let line = format!("a:1  {key}\n\n");
        assert_eq!(parse_members(&line), Some(vec![("a:1".into(), key)]));
        for invalid in ["", "a:1 abab", &format!("{line}b:1"), &line.repeat(MEMBERS_MAX + 1)] {
            assert_eq!(parse_members(invalid), None, "{invalid}");
        }
    }
}
