//! `backup create` and `backup restore`.

use super::{backup_stream, streams};
use crate::config::Config;
use crate::engine::{self, NewMember, RecoveryKey};
use crate::exit::{CommandError, Exit};
use crate::inputs::Inputs;
use crate::member_client::Requests;
use crate::output::{self, CommandOutput};
use crate::time_format::format_utc;
use keyraft_core::domain::FeatureLevel;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_engine::member::VerifiedBackup;
use keyraft_protocol::{
    BackupId, BackupRequest, BackupSummary, ClientRequest, FailureKind, OpenedBackup, typed,
};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Writes a backup to a file, or for `-` to standard output. The result is then printed on standard error.
pub(super) async fn create(
    client: Requests<'_>,
    path: &Path,
    is_remote: bool,
    json: bool,
) -> Result<Option<CommandOutput>, CommandError> {
    let file = streams::file(Some(path));
    let (opened, doubt, place) = match file {
        Some(path) => (write_file(client, path, is_remote).await?, None, path.display().to_string()),
        None => {
            let failed = |error: io::Error| CommandError::io("writing the backup to standard output", &error);
            let mut output = backup_stream::output()?;
            let opened = download(client, is_remote, |bytes| output.write_all(bytes).map_err(failed)).await?;
            (opened, backup_stream::finish(&output, client.limit).map_err(failed)?, "standard output".into())
        }
    };
    let summary = opened.summary;
    let text = format!("wrote {} to {place}", describe(&summary));
    let mut view = CommandOutput::line(text, summary_json(&summary));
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
    let warnings = output::backup_created(&mut view, &opened, recorded, is_in_conflict);
    // Scripts compare the line on standard output.
    if !json {
        for warning in warnings {
            eprintln!("warning: {}", output::printable(&warning));
        }
    }
    match file {
        Some(_) => return Ok(Some(view)),
        None if json => eprintln!("{:#}", view.json),
        None => eprintln!("{}", view.text),
    }
    Ok(None)
}

/// The file gets its name when it is complete and on disk.
async fn write_file(
    client: Requests<'_>,
    path: &Path,
    is_remote: bool,
) -> Result<OpenedBackup, CommandError> {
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
    write: impl FnMut(&[u8]) -> Result<(), CommandError>,
) -> Result<OpenedBackup, CommandError> {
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
    output::backup_differences(view, heading, report.as_deref().map_err(String::as_str));
    true
}

async fn open(client: Requests<'_>, is_remote: bool) -> Result<OpenedBackup, CommandError> {
    let group = client.status().await?;
    if group.feature_level < FeatureLevel::PARTITIONS {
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
    mut write: impl FnMut(&[u8]) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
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

/// Verifies the whole backup, and then creates the configured member from it. `so_pin` creates its token.
pub async fn restore(
    config: &Config,
    verify: impl FnOnce() -> Result<VerifiedBackup, CommandError>,
    so_pin: Option<&str>,
) -> Result<CommandOutput, CommandError> {
    let mut inputs = Inputs::default();
    let member = NewMember::read(config, so_pin, &mut inputs);
    inputs.check()?;
    let member = member.ok_or_else(|| CommandError::unexpected("the configuration cannot be read"))?;
    let report = member.restore(verify()?).await?;
    engine::clear_attempt(config)?;
    if let Some((object, reason)) = report.unsupported.first_key_value() {
        eprintln!(
            "warning: this token does not support {} of the keys (object {object}: {reason}). They can be used \
             when a member joins whose token does. 'keyraft coverage' lists them",
            report.unsupported.len()
        );
    }
    if let Some(object) = report.unsupported_kept.first() {
        eprintln!(
            "warning: this token does not support {} of the deleted keys that are kept, such as object {object}. \
             They can hold up rotations and new members: 'keyraft key purge' drops them",
            report.unsupported_kept.len()
        );
    }
    let text = format!(
        "restored {}. This member is {}, the only one of epoch {}: start it with 'keyraft serve', then add \
         others with 'keyraft invite'",
        describe(&report.backup),
        report.backup.member,
        report.epoch
    );
    let mut json = summary_json(&report.backup);
    json["epoch"] = report.epoch.0.into();
    json["unsupported"] = report.unsupported.keys().map(|object| object.0).collect();
    Ok(CommandOutput::line(text, json))
}

pub(crate) fn verify(file: &Path, recovery_key: &[PathBuf]) -> Result<VerifiedBackup, CommandError> {
    verify_with(file, crate::recovery_key::read_private(recovery_key)?)
}

pub(crate) fn verify_with(
    file: &Path,
    key: impl Into<Arc<RecoveryKey>>,
) -> Result<VerifiedBackup, CommandError> {
    let (path, file) = match streams::file(Some(file)) {
        Some(path) => (path.display().to_string(), File::open(path)),
        None => ("standard input".into(), backup_stream::input()),
    };
    let file = file.map_err(|error| {
        CommandError::usage(format!("cannot read {path}: {error}"), "use a file from 'keyraft backup create'")
    })?;
    VerifiedBackup::open(file, key).map_err(|error| {
        tracing::error!(code = Event::BackupRefused.code(), file = %path, "the backup is refused");
        CommandError::new(Exit::Refused, format!("{path}: {error}"), "")
    })
}

pub(crate) fn describe(backup: &BackupSummary) -> String {
    format!("{} objects of group {} as of {}", backup.objects, backup.group, format_utc(backup.created))
}

pub(super) fn summary_json(backup: &BackupSummary) -> Value {
    json!({
        "group": backup.group.to_string(),
        "member": backup.member.to_string(),
        "created": format_utc(backup.created),
        "index": backup.index.0,
        "objects": backup.objects,
    })
}
