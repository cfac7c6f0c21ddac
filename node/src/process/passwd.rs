//! The entries of /etc/passwd and /etc/group, whose first three fields are the same.

use keyraft_core::{bounded_read, limits};
use std::io;
use zeroize::Zeroizing;

/// The file with the users.
pub(crate) const USERS: &str = "/etc/passwd";
/// The file with the groups.
pub(crate) const GROUPS: &str = "/etc/group";

/// A user or a group.
pub(crate) struct Entry<'a> {
    pub name: &'a str,
    pub id: u32,
    /// For a user: the id of the primary group.
    pub group: Option<u32>,
}

/// The content of one of the files.
pub(crate) fn read(file: &str) -> io::Result<Zeroizing<String>> {
    bounded_read::text(file, limits::SYSTEM_FILE_MAX_BYTES)
}

/// The valid lines of one of the files.
pub(crate) fn entries(text: &str) -> impl Iterator<Item = Entry<'_>> {
    text.lines().filter_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let id = fields.nth(1)?.parse().ok()?;
        Some(Entry { name, id, group: fields.next().and_then(|group| group.parse().ok()) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_groups_are_parsed_and_other_lines_are_skipped() {
        let text = "keyraft:x:998:997::/var/lib/keyraft:/usr/sbin/nologin\n\n+::::::\nusers:x:100:a,b\n";
        let found: Vec<_> = entries(text).map(|entry| (entry.name, entry.id, entry.group)).collect();
        assert_eq!(found, [("keyraft", 998, Some(997)), ("users", 100, None)]);
    }
}
