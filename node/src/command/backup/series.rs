//! `backup create --keep`: backups in a directory, of which the oldest are deleted.

use super::create::{Written, create_backup};
use super::file::read_without_key;
use crate::command::prelude::*;
use crate::command::streams;
use keyraft_core::domain::{Fingerprint, LogIndex};
use keyraft_core::staged_file::sync_directory_of;
use keyraft_custody::backup::{Header, Origin};
use std::fs::{self, File};

const SUFFIX: &str = "Z.backup";
/// Whoever takes the newest `*.backup` gets a confirmed one.
const UNCONFIRMED_SUFFIX: &str = "Z.unconfirmed";

/// An earlier backup of this group.
struct Earlier {
    name: String,
    /// The last log entry in it. None if it is not signed.
    index: Option<LogIndex>,
    is_unconfirmed: bool,
}

pub(crate) async fn create_in(
    client: Requests<'_>,
    dir: &Path,
    keep: u16,
    global: &Global,
) -> Result<CommandOutput> {
    if !streams::file(Some(dir)).is_some_and(Path::is_dir) {
        let what = format!("{} is not a directory, which --keep needs", dir.display());
        return Err(CommandError::usage(what, "create it, or leave out --keep to write one file"));
    }
    let group = client.status().await?;
    // The backups of another epoch may have the last copies of keys that a restore has lost.
    let prefix = format!("keyraft-{}-{}-", group.group, group.epoch.0);
    let stem = format!("{prefix}{}", format_utc(Clock.unix()).replace(['-', ':', 'Z'], ""));
    let name = format!("{stem}{SUFFIX}");
    let mut path = dir.join(&name);
    let Written { mut view, is_recorded, unconfirmed } =
        create_backup(client, &path, global.operator.is_some(), global.json).await?;
    if unconfirmed.is_some() {
        let marked = dir.join(format!("{stem}{UNCONFIRMED_SUFFIX}"));
        fs::rename(&path, &marked)
            .and_then(|()| sync_directory_of(&marked))
            .map_err(|e| CommandError::io(format!("renaming {}", path.display()), &e))?;
        view.text = view.text.replace(SUFFIX, UNCONFIRMED_SUFFIX);
        path = marked;
    }
    let checked = read_without_key(&path)?.origin.is_some();
    if !checked && !global.json {
        eprintln!(
            "warning: the file was not checked, because backups are signed only when all members are upgraded"
        );
    }
    let mut pruned = Vec::new();
    if is_recorded {
        let signers = if checked { client.request(typed::backup_keys()).await?.signers } else { Vec::new() };
        // Two restores of one backup have the same id and epoch, so only the members' keys tell their files apart.
        let is_own = |Origin { summary, signer, .. }: &Origin| {
            summary.group == group.group && signers.contains(&(summary.member, Fingerprint::of(signer)))
        };
        let (earlier, foreign) = read_series(dir, &prefix, &name, is_own)?;
        if foreign > 0 {
            view.text += &format!(
                "\n{foreign} files are kept, because no present member has signed them, or they are damaged"
            );
        }
        for old in outdated(earlier, &name, keep).iter().map(|old| dir.join(old)) {
            fs::remove_file(&old).map_err(|e| CommandError::io(format!("deleting {}", old.display()), &e))?;
            pruned.push(old.display().to_string());
        }
        view.text.extend(pruned.iter().map(|old| format!("\ndeleted {old}")));
    } else {
        view.text += "\nno earlier backup was deleted, because the group has not confirmed this one";
    }
    with_problem(
        view.with(Series { file: path.display().to_string(), checked, pruned }),
        unconfirmed,
        global.json,
    )
}

/// The group's other backups with names of the series, and the number of further files with such names.
fn read_series(
    dir: &Path,
    prefix: &str,
    new: &str,
    is_own: impl Fn(&Origin) -> bool,
) -> Result<(Vec<Earlier>, usize)> {
    let entries =
        fs::read_dir(dir).map_err(|e| CommandError::io(format!("reading {}", dir.display()), &e))?;
    let is_time = |text: &str| {
        prefix.len() + text.len() + SUFFIX.len() == new.len()
            && text.bytes().all(|byte| byte.is_ascii_digit() || b"T.".contains(&byte))
    };
    let (mut earlier, mut foreign) = (Vec::new(), 0);
    for name in entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()) {
        let rest = name.strip_prefix(prefix).filter(|_| name != new).unwrap_or_default();
        if !rest.strip_suffix(SUFFIX).or(rest.strip_suffix(UNCONFIRMED_SUFFIX)).is_some_and(is_time) {
            continue;
        }
        let header = File::open(dir.join(&name)).ok().and_then(|mut file| Header::read(&mut file).ok());
        match header.filter(|header| header.origin.as_ref().is_none_or(&is_own)) {
            Some(Header { origin, is_unconfirmed, .. }) => {
                earlier.push(Earlier {
                    name,
                    index: origin.map(|origin| origin.summary.index),
                    is_unconfirmed,
                });
            }
            None => foreign += 1,
        }
    }
    Ok((earlier, foreign))
}

/// The files to delete. Their age is their place in the log, which no clock can falsify. Only a file without a signature
/// is judged by its date, unless that lies in the future. Unconfirmed backups are counted apart, so they displace no other.
fn outdated(mut earlier: Vec<Earlier>, new: &str, keep: u16) -> Vec<String> {
    earlier.retain(|file| file.index.is_some() || file.name.as_str() < new);
    earlier.sort_by(|a, b| (b.index, &b.name).cmp(&(a.index, &a.name)));
    let (unconfirmed, confirmed): (Vec<_>, Vec<_>) =
        earlier.into_iter().partition(|file| file.is_unconfirmed);
    let keep = usize::from(keep);
    let old = confirmed.into_iter().skip(keep.saturating_sub(1)).chain(unconfirmed.into_iter().skip(keep));
    old.map(|file| file.name).rev().collect()
}

fields! {
    struct Series { file: String, checked: bool, pruned: Vec<String> }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_go_in_the_order_of_the_log_whatever_their_dates() {
        let earlier = || {
            let signed = [("9-future", Some(1)), ("2", Some(2)), ("0-past", Some(3))];
            let unsigned = [("1-unsigned", None), ("8-unsigned", None)];
            let files = signed
                .into_iter()
                .chain(unsigned)
                .chain([("3-unconfirmed", Some(4)), ("4-unconfirmed", Some(4))]);
            Vec::from_iter(files.map(|(name, index)| Earlier {
                name: name.into(),
                index: index.map(LogIndex),
                is_unconfirmed: name.ends_with("unconfirmed"),
            }))
        };
        assert_eq!(
            [1, 2, 4, 5].map(|keep| outdated(earlier(), "5", keep).join(" ")),
            ["3-unconfirmed 1-unsigned 9-future 2 0-past", "1-unsigned 9-future 2", "1-unsigned", ""]
        );
    }
}
