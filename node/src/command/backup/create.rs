//! `backup create`.

use super::file::{SummaryFields, backup_differences, describe_backup};
use super::stream;
use crate::command::prelude::*;
use crate::command::streams;
use keyraft::operations::Download;
use keyraft_protocol::LeftOutObject;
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
            let mut output = stream::output()?;
            let backup =
                client.download_backup(is_remote, |bytes| output.write_all(bytes).map_err(failed)).await?;
            (backup, stream::finish(&output, client.limit).map_err(failed)?, "standard output".into())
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
