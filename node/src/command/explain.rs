//! `explain`.

use crate::cli::Explain;
use crate::exit::CommandError;
use crate::member_client::{MemberClient, request};
use crate::output::{self, CommandOutput};
use keyraft_protocol::typed;
use std::time::Duration;

pub(super) async fn run(
    client: &dyn MemberClient,
    limit: Duration,
    options: &Explain,
) -> Result<CommandOutput, CommandError> {
    let (rows, silent) = request(client, limit, typed::explain(options.client.clone(), options.last)).await?;
    Ok(output::operations(&rows, &silent))
}
