//! Commands for cloning domains.

use crate::cli::DomainCommand;
use crate::exit::CommandError;
use crate::member_client::Requests;
use crate::output::{self, CommandOutput};
use crate::secret::{SecretPurpose, SecretSource};
use keyraft_protocol::{DomainChange, SecretBytes, typed};

pub(super) async fn run(
    client: Requests<'_>,
    command: &DomainCommand,
) -> Result<CommandOutput, CommandError> {
    let (change, text) = match command {
        DomainCommand::List => return Ok(output::domains(&client.status().await?)),
        DomainCommand::Add { name, secret_file } => {
            let secret = SecretSource::File(secret_file.clone()).read(SecretPurpose::AddedDomainSecret)?;
            let secret = SecretBytes(secret.as_bytes().to_vec().into());
            (
                DomainChange::Add { name: name.clone(), secret },
                format!("this member has the cloning domain {name}"),
            )
        }
        DomainCommand::Remove { name } => (
            DomainChange::Remove(name.clone()),
            format!("the cloning domain {name} was removed from this member"),
        ),
    };
    Ok(CommandOutput::done(text).with_warnings(&client.request(typed::change_domain(change)).await?))
}
