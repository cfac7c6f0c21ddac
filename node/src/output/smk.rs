//! `smk show`, and the line about the SMK in `status`.

use super::{CommandOutput, table};
use crate::time_format::format_utc;
use keyraft::operations::status::SmkFields;
use keyraft_core::domain::Replication;
use keyraft_protocol::{GenerationStatus, SmkStatus};

/// `smk show`.
pub fn smk(status: &SmkStatus) -> CommandOutput {
    let rows = status.generations.iter().map(|row| {
        vec![row.generation.to_string(), row.objects.to_string(), members(row).join(" "), state(status, row)]
    });
    let text =
        format!("{}\n\n{}", smk_summary(status), table(&["GENERATION", "OBJECTS", "MEMBERS", "STATE"], rows));

    let json = SmkFields::new(status);
    CommandOutput::new(text, json)
}

/// The current generation, and the dates of the last and the next rotation.
pub(crate) fn smk_summary(status: &SmkStatus) -> String {
    let progress = if status.is_rotating() { " (rotation in progress)" } else { "" };
    let last = status.last.map_or("never".into(), |(at, reason)| format!("{} ({reason})", format_utc(at)));
    let next = status.next.map_or("not scheduled".into(), format_utc);
    let name = match status.replication {
        Replication::Smk => "SMK",
        Replication::Cloning => "cloning without an SMK, generation",
    };
    format!("{name} {}{progress}, last rotation {last}, next {next}", status.current)
}

fn members(row: &GenerationStatus) -> Vec<String> {
    row.members.iter().map(ToString::to_string).collect()
}

fn state(status: &SmkStatus, row: &GenerationStatus) -> String {
    match row.generation == status.current {
        true if status.exposed => "known to a removed member: changes wait for the next one".into(),
        true => "current".into(),
        false if row.objects > 0 => "its objects are being rewrapped".into(),
        false if row.members.is_empty() => "being retired".into(),
        false => {
            format!("waits for {} to import {}, or to be removed", members(row).join(", "), status.current)
        }
    }
}
