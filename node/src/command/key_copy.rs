//! `key copy`: clones a key into another group.

use super::key_lookup::KeyLookup;
use super::key_selection::ids_of;
use crate::exit::{CommandError, Exit};
use crate::member_client::{Objects, Requests};
use crate::operator_client::OperatorClient;
use crate::output::{self, CommandOutput};
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Name};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind, ObjectRow};
use std::path::Path;
use std::time::Duration;

pub(super) async fn run(
    source: &Objects<'_>,
    key: &str,
    folder: &Path,
    partition: &Name,
    limit: Duration,
) -> Result<CommandOutput, CommandError> {
    if !folder.is_dir() {
        // The argument is not repeated, because it may be the text of an invitation.
        return Err(CommandError::usage(
            "--to is not a folder. An invitation cannot be used: it would hand over all keys of its group",
            "run 'keyraft operator add NAME --out FOLDER' in the other group",
        ));
    }
    let mut originals = KeyLookup::new(source).find_object_or_pair(key).await?;
    // One request copies the pair, and further ones its certificates.
    originals.sort_by_key(|row| row.algorithm.is_none());
    let other = OperatorClient::connect(folder, None, limit).await?;
    let target =
        Requests::new(&other, limit).in_partition(partition).await.map_err(|problem| match problem.exit {
            Exit::NotFound => CommandError::new(
                Exit::NotFound,
                format!("the other group has no partition '{partition}'. Nothing was copied"),
                "create it there, or name another one with --to-partition",
            ),
            _ => problem,
        })?;
    let ids = ids_of(&originals);
    let is_protected = source.protected().await?.iter().any(|object| ids.contains(object));
    let target = target.objects()?.protecting(is_protected);
    for original in &originals {
        check_label_is_free(&target, partition, original).await?;
    }
    let explain = |failure: ApiError| match failure.kind {
        FailureKind::Unsupported if is_protected => CommandError::new(
            Exit::Refused,
            failure.message,
            "the key is protected, so the other group needs feature level 4: see its 'keyraft status'",
        ),
        _ => failure.into(),
    };
    let mut rows = Vec::new();
    for part in ids.chunks(limits::OBJECTS_PER_REQUEST_MAX) {
        let copies = source.copy_to(&target, part).await.map_err(|mut failure| {
            if !rows.is_empty() {
                failure.message += &format!(". Copied before that:{}", output::describe_objects(&rows));
            }
            explain(failure)
        })?;
        for copy in copies {
            rows.push(target.read(copy).await?);
        }
    }
    Ok(output::objects_with_protection(&rows, false, |_| is_protected))
}

/// A second object of the same class and label would break the applications that search for the first one.
async fn check_label_is_free(
    target: &Objects<'_>,
    partition: &Name,
    original: &ObjectRow,
) -> Result<(), CommandError> {
    let Some(label) = original.bytes(A::LABEL).filter(|label| !label.is_empty()) else { return Ok(()) };
    let template = [(A::CLASS, V::Number(original.class.number())), (A::LABEL, V::Bytes(label.to_vec()))];
    let Some(existing) = target.find(&template.into(), None).await?.0.pop() else { return Ok(()) };
    Err(CommandError::new(
        Exit::Refused,
        format!("the other group already has object {existing} with this label. Nothing was copied"),
        format!("'keyraft --operator FOLDER key show {existing} --partition {partition}' shows it"),
    ))
}
