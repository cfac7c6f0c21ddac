//! `key adopt`: one request for each object, so that the deadline does not depend on their number.

use crate::exit::{CommandError, Exit};
use crate::member_client::{MemberClient, request, unexpected_answer};
use crate::output::{self, CommandOutput};
use keyraft_protocol::{Answer, ClientRequest, KeyAdoptionAnswer, KeyAdoptionRequest};
use std::time::Duration;

pub(super) async fn run(
    client: &dyn MemberClient,
    limit: Duration,
    label: Option<&str>,
) -> Result<CommandOutput, CommandError> {
    let send = |adoption| request(client, limit, ClientRequest::KeyAdoption(adoption));
    let objects = match send(KeyAdoptionRequest::List { label: label.map(str::to_string) }).await? {
        Answer::KeyAdoption(KeyAdoptionAnswer::Listed(objects)) => objects,
        other => return Err(unexpected_answer(&other)),
    };
    if let Some(label) = label.filter(|_| objects.is_empty()) {
        let what =
            format!("the member's token has no key or certificate of its own with the label '{label}'");
        return Err(CommandError::new(Exit::NotFound, what, "list its objects with the vendor's tool"));
    }
    let (count, mut rows) = (objects.len(), Vec::new());
    for object in objects {
        match send(KeyAdoptionRequest::Adopt(object)).await {
            Ok(Answer::KeyAdoption(KeyAdoptionAnswer::Adopted(row))) => rows.push(row),
            Ok(other) => return Err(unexpected_answer(&other)),
            Err(failure) => {
                let help =
                    format!("{} of {count} objects are done. Run 'keyraft key adopt' again", rows.len());
                return Err(CommandError { help, ..failure.into() });
            }
        }
    }
    rows.sort_by_key(|row| (row.label.clone(), row.class));
    Ok(output::adopted(&rows))
}
