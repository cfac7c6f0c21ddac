//! `key adopt`: one request for each object, so that the deadline does not depend on their number.

use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output::{self, CommandOutput};
use keyraft_protocol::typed;

pub(super) async fn run(client: Requests<'_>, label: Option<&str>) -> Result<CommandOutput, CommandError> {
    let objects = client.request(typed::foreign_objects(label.map(str::to_string))).await?;
    if let Some(label) = label.filter(|_| objects.is_empty()).map(output::printable) {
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
    Ok(output::adopted(&rows))
}
