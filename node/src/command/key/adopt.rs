//! `key adopt`: one request for each object, so that the deadline does not depend on their number.

use crate::command::prelude::*;
use keyraft_core::names::quoted;
use keyraft_protocol::{AdoptionOutcome, AdoptionRow};

/// Copy into the group the keys and certificates that this member's token already holds. The originals are not
/// changed. Keys that cannot leave the token become usable in the member's own slot
#[derive(Debug, Args)]
pub struct KeyAdopt {
    /// Only objects with this label
    #[arg(long)]
    label: Option<String>,
}

impl Action for KeyAdopt {
    const TASK: Task = Task::ManageKeys(6);
    const EXAMPLES: &[&str] = &["key adopt --label old-ca"];

    fn scope(&self) -> Scope {
        Scope::OneMember
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let objects = client.request(typed::foreign_objects(self.label.clone())).await?;
        if let Some(label) = self.label.as_deref().filter(|_| objects.is_empty()).map(printable) {
            let what =
                format!("the member's token has no key or certificate of its own with the label '{label}'");
            return Err(CommandError::new(Exit::NotFound, what, "list its objects with the vendor's tool"));
        }
        let (count, mut rows) = (objects.len(), Vec::new());
        for object in objects {
            match client.request(typed::adopt_key(object, client.partition)).await {
                Ok(row) => rows.push(row),
                Err(failure) => {
                    let help =
                        format!("{} of {count} objects are done. Run 'keyraft key adopt' again", rows.len());
                    return Err(CommandError { help, ..failure.into() });
                }
            }
        }
        rows.sort_by_key(|row| (row.label.clone(), row.class));
        let is_copied = |row: &&AdoptionRow| {
            matches!(row.outcome, AdoptionOutcome::Adopted | AdoptionOutcome::Present(_))
        };
        let left = count - rows.iter().filter(is_copied).count();
        let help = "keep the token. From a SoftHSM token, 'keyraft key import DIRECTORY' also copies data objects, and \
                    keys that are not extractable";
        let problem = (left > 0)
            .then(|| CommandError::refused(format!("{left} of {count} objects were NOT copied"), help));
        with_problem(adopted(&rows), problem, global.json)
    }
}

/// What became of each object of the token.
fn adopted(rows: &[AdoptionRow]) -> CommandOutput {
    let json = Adopted { objects: rows.iter().map(AdoptedObject::new).collect() };
    if rows.is_empty() {
        return CommandOutput::new("the member's token has no keys or certificates of its own", json);
    }
    let cells = rows.iter().map(|row| {
        let (result, reason) = describe(&row.outcome);
        let key_type = row.algorithm.map(|algorithm| algorithm.to_string()).unwrap_or_default();
        vec![quoted(&row.label).into(), hex(&row.id), row.class.to_string(), key_type, result.into(), reason]
    });
    let mut text = table(&["LABEL", "ID", "CLASS", "TYPE", "RESULT", "REASON"], cells);
    if rows.iter().any(|row| matches!(row.outcome, AdoptionOutcome::MemberOnly(_))) {
        text.push_str(
            "\n\nmember-only keys are neither replicated nor in backups. Applications find them in this member's \
             own slot (ha_only = false)",
        );
    }
    CommandOutput::new(text, json)
}

fn describe(outcome: &AdoptionOutcome) -> (&'static str, String) {
    match outcome {
        AdoptionOutcome::Adopted => ("adopted", String::new()),
        AdoptionOutcome::Present(object) => ("present", format!("the group has it as object {object}")),
        AdoptionOutcome::MemberOnly(reason) => ("member-only", reason.clone()),
        AdoptionOutcome::Skipped(reason) => ("skipped", reason.clone()),
    }
}

fields! {
    struct AdoptedObject(row: &AdoptionRow) {
        label: String = row.label.clone(),
        id: String = hex(&row.id),
        class: String = row.class.to_string(),
        r#type: Option<String> = row.algorithm.map(|algorithm| algorithm.to_string()),
        result: &'static str = describe(&row.outcome).0,
        reason: String = describe(&row.outcome).1,
    }
    struct Adopted { objects: Vec<AdoptedObject> }
}
