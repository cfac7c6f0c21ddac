//! `key copy`: clones a key into another group.

use super::key_lookup::KeyLookup;
use crate::exit::{CommandError, Exit};
use crate::member_client::{Objects, objects};
use crate::operator_client::OperatorClient;
use crate::output::{self, CommandOutput};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V};
use keyraft_protocol::ObjectRow;
use std::path::Path;
use std::time::Duration;

pub(super) async fn run(
    source: &Objects<'_>,
    key: &str,
    folder: &Path,
    limit: Duration,
) -> Result<CommandOutput, CommandError> {
    if !folder.is_dir() {
        // The argument is not repeated, because it may be the text of an invitation.
        return Err(CommandError::usage(
            "--to is not a folder. An invitation cannot be used: it would hand over all keys of its group",
            "run 'keyraft operator add NAME --out FOLDER' in the other group",
        ));
    }
    let originals = KeyLookup::new(source).find_object_or_pair(key).await?;
    let other = OperatorClient::connect(folder, None, limit).await?;
    let target = objects(&other, limit)?;
    for original in &originals {
        check_label_is_free(&target, &source.read(*original).await?).await?;
    }
    let mut rows = Vec::new();
    for copy in source.copy_to(&target, &originals).await? {
        rows.push(target.read(copy).await?);
    }
    Ok(output::objects(&rows, false))
}

/// A second object of the same class and label would break the applications that search for the first one.
async fn check_label_is_free(target: &Objects<'_>, original: &ObjectRow) -> Result<(), CommandError> {
    let Some(label) = original.bytes(A::LABEL).filter(|label| !label.is_empty()) else { return Ok(()) };
    let template = [(A::CLASS, V::Number(original.class.number())), (A::LABEL, V::Bytes(label.to_vec()))];
    let Some(existing) = target.find(&template.into(), None).await?.0.pop() else { return Ok(()) };
    Err(CommandError::new(
        Exit::Refused,
        format!("the other group already has object {existing} with this label. Nothing was copied"),
        format!("'keyraft --operator FOLDER key show {existing}' shows it"),
    ))
}
