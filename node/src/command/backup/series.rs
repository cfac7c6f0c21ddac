//! `backup create --keep`: backups in a directory, of which the oldest are deleted.

use super::create::create_backup;
use super::file::read_without_key;
use crate::command::prelude::*;
use crate::command::streams;
use std::fs;

const SUFFIX: &str = "Z.backup";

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
    let name = format!("{prefix}{}{SUFFIX}", format_utc(Clock.unix()).replace(['-', ':', 'Z'], ""));
    let path = dir.join(&name);
    let (mut view, is_recorded) =
        create_backup(client, &path, global.operator.is_some(), global.json).await?;
    let checked = read_without_key(&path)?.origin.is_some();
    if !checked && !global.json {
        eprintln!(
            "warning: the file was not checked, because backups are signed only when all members are upgraded"
        );
    }
    let mut pruned = Vec::new();
    if is_recorded {
        let entries =
            fs::read_dir(dir).map_err(|e| CommandError::io(format!("reading {}", dir.display()), &e))?;
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        for old in outdated(names.collect(), &prefix, &name, keep).iter().map(|old| dir.join(old)) {
            fs::remove_file(&old).map_err(|e| CommandError::io(format!("deleting {}", old.display()), &e))?;
            pruned.push(old.display().to_string());
        }
        view.text.extend(pruned.iter().map(|old| format!("\ndeleted {old}")));
    } else {
        view.text += "\nno earlier backup was deleted, because the group has not confirmed this one";
    }
    Ok(view.with(Series { file: path.display().to_string(), checked, pruned }))
}

/// The files to delete. The new one stays whatever the clock says.
fn outdated(mut names: Vec<String>, prefix: &str, new: &str, keep: u16) -> Vec<String> {
    let is_time = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit() || b"T.".contains(&byte));
    names.retain(|name| {
        let time = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(SUFFIX));
        name != new && name.len() == new.len() && time.is_some_and(is_time)
    });
    names.sort();
    names.truncate((names.len() + 1).saturating_sub(keep.into()));
    names
}

fields! {
    struct Series { file: String, checked: bool, pruned: Vec<String> }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_files_of_the_series_go_and_never_the_new_one() {
        let names = ["a-7", "a-3", "a-5", "a-1", "b-2", "a-x", "a-00"].map(|name| format!("{name}{SUFFIX}"));
        let outdated = |keep| outdated(names.to_vec(), "a-", &names[3], keep).join(" ").replace(SUFFIX, "");
        assert_eq!([1, 3, 4, 9].map(outdated), ["a-3 a-5 a-7", "a-3", "", ""]);
    }
}
