//! `key release`.

use super::lookup::{KeyLookup, KeyRole};
use crate::command::prelude::*;
use keyraft_core::domain::ApplicationName;

/// Let one client, and no other, fetch the value of a KMIP key. The key must come from KMIP's Register, or have been
/// created through KMIP by a client with '--keys readable'
#[derive(Debug, Args)]
pub struct KeyRelease {
    /// Object id, or a label that is unique
    key: String,
    /// The client, as 'keyraft client list' shows it
    #[arg(long, value_name = "CLIENT")]
    to: ApplicationName,
}

impl Action for KeyRelease {
    const TASK: Task = Task::Dangerous(3);
    const EXAMPLES: &[&str] = &["key release disk-key --to storage"];

    fn question(&self) -> Option<String> {
        Some(format!("discloses the value of the key '{}' to the client {}", self.key, self.to))
    }

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let (Self { key, to }, objects) = (self, client.objects()?);
        let object = KeyLookup::new(&objects).find(key, KeyRole::Private).await?.object;
        objects.release_key(object, to).await?;
        let text = format!("key {object} was released to the client {to}: no other client can fetch it");
        Ok(CommandOutput::new(text, Released { released: object, client: to.clone() }))
    }
}

fields! {
    struct Released { released: ObjectId, client: ApplicationName }
}
