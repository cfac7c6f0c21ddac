//! `key restrict`, and the warning that names it.

use super::lookup::{KeyLookup, KeyRole};
use crate::command::prelude::*;
use crate::output::describe_object;
use keyraft_core::domain::{AttributeType as A, LogIndex};
use keyraft_protocol::unextractable;

/// Make a key sensitive and not extractable for good, so that no application can read or wrap it. The key may be
/// protected
#[derive(Debug, Args)]
pub struct KeyRestrict {
    /// Object id, or a label that is unique
    key: String,
}

impl Action for KeyRestrict {
    const TASK: Task = Task::Dangerous(3);
    const EXAMPLES: &[&str] = &["key restrict root --partition ca"];

    fn question(&self) -> Option<String> {
        Some(format!("keeps all applications from reading or wrapping the key '{}', for good", self.key))
    }

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let objects = client.objects()?;
        let row = KeyLookup::new(&objects).find(&self.key, KeyRole::Private).await?;
        let changed = row.is(A::EXTRACTABLE, true) || row.is(A::SENSITIVE, false);
        if !changed {
            // An earlier run may have made the change while a member was away.
            client.confirm_after(LogIndex(0)).await?;
        } else if let Some(why) = obstacle(&row) {
            let what = format!("{} stays as it is, because {why}", describe_object(&row));
            return Err(CommandError::refused(what, "replace it by a new key"));
        } else {
            objects.set_attributes(row.object, &unextractable()).await?;
        }
        let text = format!("{} is sensitive and not extractable", describe_object(&row));
        Ok(CommandOutput::new(text, Restricted { restricted: row.object, changed }))
    }
}

/// Why members would refuse the change. Nobody should be asked to approve it.
fn obstacle(row: &ObjectRow) -> Option<&'static str> {
    if row.is(A::MODIFIABLE, false) {
        Some("it is not modifiable")
    } else {
        row.bytes(A::OWNER).map(|_| "only the KMIP client that owns it can restrict it")
    }
}

/// For keys that are added with `--protect`, which could be taken for a protection of their values.
pub(super) fn extractable_warnings(rows: &[ObjectRow]) -> impl Iterator<Item = String> {
    rows.iter().filter(|row| row.is(A::EXTRACTABLE, true)).map(|row| {
        let help = obstacle(row).map_or_else(
            || format!("'keyraft key restrict id:{}' in its partition ends that", row.object),
            |why| format!("{why}, so replace it by a new key"),
        );
        format!(
            "{} is extractable, so applications can take its value although it is protected: {help}",
            describe_object(row)
        )
    })
}

fields! {
    struct Restricted { restricted: ObjectId, changed: bool }
}
