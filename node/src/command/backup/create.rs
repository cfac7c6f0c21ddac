//! `backup create`, of one file or of a series.

use super::file::{
    SummaryFields, backup_differences, describe_backup, finish_stdout, open_stdout, read_without_key,
};
use crate::command::prelude::*;
use crate::command::streams;
use keyraft::operations::Download;
use keyraft_core::domain::{Fingerprint, LogIndex};
use keyraft_core::staged_file::sync_directory_of;
use keyraft_custody::backup::{Header, Origin};
use keyraft_protocol::LeftOutObject;
use std::fs::{self, File};
use std::io::{self, Write};

/// A backup that was written completely.
pub(crate) struct Written {
    pub view: CommandOutput,
    /// True if the group counts it as its last one.
    pub is_recorded: bool,
    /// The error of the command if no quorum has confirmed it.
    pub unconfirmed: Option<CommandError>,
}

/// Writes a backup to a file, or for `-` to standard output. The result is then printed on standard error.
pub(crate) async fn create_backup(
    client: Requests<'_>,
    path: &Path,
    is_remote: bool,
    json: bool,
) -> Result<Written> {
    let file = streams::out_file(Some(path));
    let (mut backup, doubt, place) = match file {
        Some(path) => {
            let backup = client.download_backup_to_file(is_remote, path, CommandError::from).await?;
            (backup, None, path.display().to_string())
        }
        None => {
            let failed = |error: io::Error| CommandError::io("writing the backup to standard output", &error);
            let mut output = open_stdout()?;
            let backup =
                client.download_backup(is_remote, |bytes| output.write_all(bytes).map_err(failed)).await?;
            (backup, finish_stdout(&output, client.limit).map_err(failed)?, "standard output".into())
        }
    };
    let summary = backup.opened.summary;
    let text = format!("wrote {} to {place}", describe_backup(&summary));
    let mut view = CommandOutput::new(text, SummaryFields::new(&summary));
    backup.check_conflict(client).await;
    if let Some(report) = &backup.conflict {
        let heading = "This member's history conflicts with the group's:";
        backup_differences(&mut view, heading, report.as_deref().map_err(String::as_str));
    }
    // The file is a good backup even if the group does not learn of it.
    let unrecorded = match doubt {
        Some(doubt) => Some(doubt),
        None => backup.record(client).await.err().map(|failure| failure.message),
    };
    let warnings = backup.warnings(unrecorded.as_deref());
    add_fields(&mut view.json, Created::new(&backup, unrecorded.is_none()));
    if !warnings.is_empty() {
        add_fields(&mut view.json, output::Warnings { warnings: warnings.clone() });
    }
    // Scripts compare the line on standard output.
    if !json {
        for warning in warnings {
            eprintln!("warning: {}", printable(&warning));
        }
    }
    if file.is_none() {
        let view = std::mem::take(&mut view);
        eprintln!("{}", if json { format!("{:#}", view.json) } else { view.text });
    }
    let unconfirmed = backup.unconfirmed().map(|(what, help)| CommandError::new(Exit::TryAgain, what, help));
    Ok(Written { view, is_recorded: unrecorded.is_none(), unconfirmed })
}

fn left_out(backup: &Download) -> Vec<LeftOut> {
    let of_members = backup.opened.left_out.iter();
    of_members
        .flat_map(|(member, rows)| rows.iter().flatten().map(|row| LeftOut::new(*member, row)))
        .collect()
}

fields! {
    struct LeftOut(holder: MemberId, row: &LeftOutObject) {
        member: String = holder.to_string(),
        object: ObjectId = row.object,
        class: String = row.class.to_string(),
        label: String = row.label.clone(),
        member_only: bool = row.is_member_only,
    }
    struct Created(backup: &Download, is_recorded: bool) {
        quorum: bool = backup.opened.has_quorum,
        recorded: bool = is_recorded,
        left_out: Vec<LeftOut> = left_out(backup),
        not_asked: Vec<String> = backup.not_asked(),
    }
}

// `backup create --keep`: backups in a directory, of which the oldest are deleted.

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
