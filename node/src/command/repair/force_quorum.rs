//! `force-quorum`: shows what will be lost, asks for confirmation, and starts a new cluster epoch with one
//! survivor.

use crate::config::Config;
use crate::engine::{self, RecoveryCheck};
use crate::exit::{CommandError, Exit};
use crate::output::CommandOutput;
use serde_json::{Value, json};
use std::io::BufRead;

/// Works with the store of the configured member, which must not be running.
pub async fn run(config: &Config, is_confirmed: bool) -> Result<CommandOutput, CommandError> {
    let survivor = engine::examine_survivor(config).await?;
    let check = survivor.check().clone();
    if is_confirmed {
        eprint!("{check}");
    } else {
        eprint!("If you continue, {check}");
        confirm(&check.group.to_string(), std::io::stdin().lock())?;
    }
    let result = engine::force_new_cluster(survivor, config).await?;
    let text = format!(
        "{} is now the only member of group {} (epoch {}). Start it with 'keyraft serve'. To use the other \
         machines again, empty their data directories and let them join with new invitations",
        result.member, result.group, result.next
    );
    let lost: Vec<_> = result
        .lost
        .iter()
        .map(|(id, name, address, answers)| {
            json!({"member": id.to_string(), "name": name, "address": address, "answers": answers})
        })
        .collect();
    Ok(new_epoch_output(&result, text, &json!(lost)))
}

/// The output of a command that has started a new cluster epoch. `lost` are the members that it has removed.
pub(super) fn new_epoch_output(result: &RecoveryCheck, text: String, lost: &Value) -> CommandOutput {
    let json = json!({
        "group": result.group.to_string(),
        "member": result.member.to_string(),
        "epoch": result.next.0,
        "lineage": result.next.0, // its name before 0.1.0
        "objects": result.objects,
        "lost": lost,
        "warnings": result.warnings,
    });
    CommandOutput::line(text, json)
}

/// Asks the operator to type the group's id.
pub(super) fn confirm(group: &str, mut input: impl BufRead) -> Result<(), CommandError> {
    eprint!("Nothing has been changed yet. To continue, type the group's id: ");
    let mut typed = String::new();
    input.read_line(&mut typed).map_err(|e| CommandError::io("reading standard input", &e))?;
    if typed.trim() == group {
        return Ok(());
    }
    Err(CommandError::new(
        Exit::Refused,
        "wrong group id. Nothing was changed",
        "run the command again and type the id exactly",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmation_accepts_only_the_group_id() {
        assert_eq!(confirm("00ff", &b"00ff\n"[..]), Ok(()));
        for typed in ["", "\n", "yes\n", "00fe\n"] {
            let problem = confirm("00ff", typed.as_bytes()).expect_err(typed);
            assert!(problem.exit == Exit::Refused && problem.message.contains("Nothing was changed"));
        }
    }
}
