//! `backup create`.

use super::file::{SummaryFields, backup_differences, describe_backup};
use super::stream;
use crate::command::prelude::*;
use crate::command::streams;
use keyraft_core::domain::Feature;
use keyraft_protocol::{BackupId, BackupRequest, OpenedBackup};
use std::fs::File;
use std::io::{self, Write};

/// Writes a backup to a file, or for `-` to standard output. The result is then printed on standard error.
pub(crate) async fn create_backup(
    client: Requests<'_>,
    path: &Path,
    is_remote: bool,
    json: bool,
) -> Result<CommandOutput> {
    let file = streams::file(Some(path));
    let (opened, doubt, place) = match file {
        Some(path) => (write_file(client, path, is_remote).await?, None, path.display().to_string()),
        None => {
            let failed = |error: io::Error| CommandError::io("writing the backup to standard output", &error);
            let mut output = stream::output()?;
            let opened = download(client, is_remote, |bytes| output.write_all(bytes).map_err(failed)).await?;
            (opened, stream::finish(&output, client.limit).map_err(failed)?, "standard output".into())
        }
    };
    let summary = opened.summary;
    let text = format!("wrote {} to {place}", describe_backup(&summary));
    let mut view = CommandOutput::new(text, SummaryFields::new(&summary));
    // Below feature level 4, the answer does not say whether there is a quorum.
    let is_in_conflict =
        (!opened.has_quorum || opened.point.is_none()) && add_conflict(client, &mut view).await;
    // The file is a good backup even if the group does not learn of it.
    let recorded = match (doubt, opened.point.clone()) {
        (Some(doubt), _) => Err(doubt),
        (None, _) if is_in_conflict => Err("it has another history than the group".into()),
        (None, Some(_)) if !opened.has_quorum => Err("there is no quorum".into()),
        (None, Some(point)) => {
            client.change(ClientRequest::RecordBackup(point)).await.map_err(|error| error.message)
        }
        (None, None) => Err("not all members are upgraded".into()),
    };
    let warnings = backup_created(&mut view, &opened, recorded, is_in_conflict);
    // Scripts compare the line on standard output.
    if !json {
        for warning in warnings {
            eprintln!("warning: {}", printable(&warning));
        }
    }
    match file {
        Some(_) => return Ok(view),
        None if json => eprintln!("{:#}", view.json),
        None => eprintln!("{}", view.text),
    }
    Ok(CommandOutput::default())
}

/// The file gets its name when it is complete and on disk.
async fn write_file(client: Requests<'_>, path: &Path, is_remote: bool) -> Result<OpenedBackup> {
    if path.exists() {
        let what = format!("{} exists, and a backup never replaces a file", path.display());
        return Err(CommandError::usage(
            what,
            "use another name, for example with the date, or - for standard output",
        ));
    }
    let failed = |error: io::Error| CommandError::io(format!("writing {}", path.display()), &error);
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = tempfile::Builder::new().prefix(".keyraft-backup.").tempfile_in(dir).map_err(failed)?;
    let opened = download(client, is_remote, |bytes| file.write_all(bytes).map_err(failed)).await?;
    file.as_file().sync_all().map_err(failed)?;
    file.persist_noclobber(path).map_err(|error| failed(error.error))?;
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)?;
    Ok(opened)
}

async fn download(
    client: Requests<'_>,
    is_remote: bool,
    write: impl FnMut(&[u8]) -> Result<()>,
) -> Result<OpenedBackup> {
    let opened = open(client, is_remote).await?;
    let copied = copy_pages(client, opened.id, write).await;
    // If this is lost, the member closes the backup by itself later.
    let _ = client.member.call(ClientRequest::Backup(BackupRequest::End(opened.id)), limits::ATTEMPT).await;
    copied.map(|()| opened)
}

/// True if the member is in conflict. The file is complete, so nothing here fails the command.
async fn add_conflict(client: Requests<'_>, view: &mut CommandOutput) -> bool {
    let report = match client.request(typed::conflict_report()).await {
        Ok(Some(report)) => Ok(report),
        Err(failure) if failure.kind == FailureKind::Refused => Err(failure.message),
        Ok(None) | Err(_) => return false,
    };
    let heading = "This member's history conflicts with the group's:";
    backup_differences(view, heading, report.as_deref().map_err(String::as_str));
    true
}

async fn open(client: Requests<'_>, is_remote: bool) -> Result<OpenedBackup> {
    let group = client.status().await?;
    if !group.supports(Feature::BackupRecords) {
        let (id, summary) = client.request(typed::begin_backup()).await?;
        let left_out = group.members.iter().map(|row| (row.member, None)).collect();
        return Ok(OpenedBackup { id, summary, has_quorum: true, point: None, left_out });
    }
    // The first member that answers may be cut off while the others have a quorum.
    let briefly = Requests { limit: client.limit.min(limits::QUORUM_WAIT + limits::ATTEMPT), ..client };
    if is_remote && let Ok(opened) = briefly.request(typed::open_backup(true)).await {
        return Ok(opened);
    }
    Ok(client.request(typed::open_backup(false)).await?)
}

async fn copy_pages(
    client: Requests<'_>,
    id: BackupId,
    mut write: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let mut next = Some(0);
    while let Some(from) = next {
        let page = client.request(typed::backup_page(id, from)).await?;
        if page.next.is_some_and(|next| next <= from) {
            return Err(keyraft_protocol::ApiError::unexpected_answer().into());
        }
        write(&page.bytes)?;
        next = page.next;
    }
    Ok(())
}

/// Adds what a new backup lacks to the JSON, and returns it as warnings. `recorded` has the reason if the group has not
/// learnt of it.
fn backup_created(
    view: &mut CommandOutput,
    opened: &OpenedBackup,
    recorded: Result<(), String>,
    is_in_conflict: bool,
) -> Vec<String> {
    let (mut warnings, mut left_out, mut not_asked) = (Vec::new(), Vec::new(), Vec::new());
    if !opened.has_quorum && !is_in_conflict {
        warnings.push(format!(
            "{} has no quorum, so the backup may lack the latest changes, including deletions. Create another one when \
             the quorum is back",
            opened.summary.member
        ));
    }
    for (member, objects) in &opened.left_out {
        not_asked.extend(objects.is_none().then(|| member.to_string()));
        for row in objects.iter().flatten() {
            let why = if row.is_member_only { "cannot leave the token" } else { "is only in the own slot" };
            warnings.push(format!("left out: '{}' ({}), which {why} of {member}", row.label, row.class));
            let (object, class, label) = (row.object, row.class.to_string(), row.label.clone());
            left_out.push(LeftOut {
                member: member.to_string(),
                object,
                class,
                label,
                member_only: row.is_member_only,
            });
        }
    }
    if opened.point.is_none() {
        warnings.push(format!(
            "keys that exist only at one member are left out, and a group below feature level {} cannot name them",
            Feature::BackupRecords.level()
        ));
    } else if !not_asked.is_empty() {
        warnings.push(format!(
            "{} could not be asked: keys that exist only there are left out",
            not_asked.join(", ")
        ));
    }
    add_fields(
        &mut view.json,
        Created { quorum: opened.has_quorum, recorded: recorded.is_ok(), left_out, not_asked },
    );
    warnings.extend(recorded.err().map(|why| format!("'keyraft status' does not count this backup: {why}")));
    if !warnings.is_empty() {
        add_fields(&mut view.json, output::Warnings { warnings: warnings.clone() });
    }
    warnings
}

fields! {
    struct LeftOut { member: String, object: ObjectId, class: String, label: String, member_only: bool }
    struct Created { quorum: bool, recorded: bool, left_out: Vec<LeftOut>, not_asked: Vec<String> }
}
