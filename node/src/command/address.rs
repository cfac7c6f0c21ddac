//! Commands for virtual addresses.

use super::member_lookup::find_member;
use super::places::vacant_places;
use crate::cli::AddressCommand;
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output::{self, AddressRow, CommandOutput};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{AddressChange, Place, VirtualAddress};
use keyraft_core::limits;
use keyraft_protocol::{ClientRequest, typed};

/// Executes the commands of `address`.
pub(super) async fn run(
    client: Requests<'_>,
    command: &AddressCommand,
) -> Result<CommandOutput, CommandError> {
    match command {
        AddressCommand::Add(options) => {
            let order = options.order.iter().map(|member| find_member(client, member));
            add(client, options.to_address(futures::future::try_join_all(order).await?)).await
        }
        AddressCommand::Remove { address } => {
            client.change(ClientRequest::ChangeAddress(AddressChange::Remove(*address))).await?;
            Ok(CommandOutput::done(format!("{address} was removed: its holder releases it within a second")))
        }
        AddressCommand::List => {
            let addresses = client.request(typed::addresses()).await?;
            let members = client.request(typed::health_reports()).await?;
            let rows: Vec<_> = addresses.iter().map(|address| AddressRow::new(address, &members)).collect();
            let places = vacant_places(client).await?;
            Ok(output::addresses(&rows).with_vacancies(&places, |place| matches!(place, Place::Order { .. })))
        }
    }
}

async fn add(client: Requests<'_>, address: VirtualAddress) -> Result<CommandOutput, CommandError> {
    address.check().map_err(|why| CommandError::usage(why, "see 'keyraft address add --help'"))?;
    let deadline = Clock.now() + client.limit;
    client.change(ClientRequest::ChangeAddress(AddressChange::Add(address.clone()))).await?;
    // Until then, members may still report what followed from the previous settings.
    tokio::time::sleep(limits::ADDRESS_LEASE_WAIT).await;
    // A member that is delayed for a moment misses one round of reports, so one round without a backup is not final.
    let mut had_backups = true;
    loop {
        let row = AddressRow::new(&address, &client.request(typed::health_reports()).await?);
        if !row.holders.is_empty() {
            return Ok(output::addresses(&[row]));
        }
        if (row.backups.is_empty() && !had_backups) || Clock.now() >= deadline {
            let what = format!("{address} was added, but no member holds it{}", row.problem_lines());
            let remedy =
                format!("see 'keyraft address list', or undo this with 'keyraft address remove {address}'");
            return Err(CommandError::new(Exit::CheckFailed, what, remedy));
        }
        had_backups = !row.backups.is_empty();
        tokio::time::sleep(limits::RETRY_PAUSE).await;
    }
}
