//! Commands for partitions and their grants.

use crate::cli::PartitionCommand;
use crate::engine::group_pin;
use crate::exit::{CommandError, Exit};
use crate::member_client::Requests;
use crate::output::{self, CommandOutput};
use crate::secret::{SecretPurpose, SecretSource};
use keyraft_core::domain::{ClientRole, Name, PartitionChange, PartitionSettings, Principal, Role};
use keyraft_protocol::{ClientRequest, PartitionRow, SecretBytes, typed};

pub(super) async fn run(
    client: Requests<'_>,
    command: &PartitionCommand,
) -> Result<CommandOutput, CommandError> {
    match command {
        PartitionCommand::Create { name, pin_file, so_pin_file, options } => {
            let mut pins = Vec::new();
            for (role, file, purpose) in [
                (Role::User, pin_file, SecretPurpose::NewPin),
                (Role::SecurityOfficer, so_pin_file, SecretPurpose::PartitionSoPin),
            ] {
                if let Some(file) = file {
                    pins.push((role, group_pin(&SecretSource::File(file.clone()), purpose)?));
                }
            }
            create(client, name, options.settings(), pins).await
        }
        PartitionCommand::List => Ok(output::partitions(&client.request(typed::partitions()).await?)),
        PartitionCommand::Show { name } => show(client, name).await,
        PartitionCommand::Set { name, unlocked_keys, options } => {
            let settings = Some(options.settings()).filter(|given| *given != PartitionSettings::default());
            let rule = unlocked_keys.as_ref().map(|rule| PartitionChange::RefuseUnlocked(rule == "refuse"));
            if settings.is_none() && rule.is_none() {
                let help = "use --keep-deleted, --objects, --bytes, --calls or --unlocked-keys";
                return Err(CommandError::usage("no setting was specified", help));
            }
            for change in rule.into_iter().chain(settings.map(PartitionChange::Set)) {
                client.objects()?.change_partition(name, change).await?;
            }
            show(client, name).await
        }
        PartitionCommand::Delete { name } => {
            client.objects()?.change_partition(name, PartitionChange::Delete).await?;
            Ok(CommandOutput::done(format!("the partition {name} was deleted, with its PINs and grants")))
        }
    }
}

/// `client grant`, or without a role `client revoke`.
pub(super) async fn set_role(
    client: Requests<'_>,
    who: &Principal,
    partition: &Name,
    role: Option<ClientRole>,
) -> Result<CommandOutput, CommandError> {
    let change = match role {
        Some(role) => PartitionChange::Grant(who.clone(), role),
        None => PartitionChange::Revoke(who.clone()),
    };
    let before = client.request(typed::partitions()).await?;
    client.objects()?.change_partition(partition, change).await?;
    Ok(output::changed_grants(who, partition, &before, &client.request(typed::partitions()).await?))
}

pub(super) async fn find(client: Requests<'_>, name: &Name) -> Result<PartitionRow, CommandError> {
    let rows = client.request(typed::partitions()).await?;
    rows.into_iter().find(|row| row.name == *name).ok_or_else(|| {
        CommandError::new(
            Exit::NotFound,
            format!("there is no partition '{name}'"),
            "see 'keyraft partition list'",
        )
    })
}

async fn show(client: Requests<'_>, name: &Name) -> Result<CommandOutput, CommandError> {
    let row = find(client, name).await?;
    let locks = Requests { partition: row.id, ..client }.objects()?.locks(&[]).await?;
    Ok(output::partition(&row, locks.map(|locks| locks.refuses_unlocked)))
}

async fn create(
    client: Requests<'_>,
    name: &Name,
    mut settings: PartitionSettings,
    pins: Vec<(Role, SecretBytes)>,
) -> Result<CommandOutput, CommandError> {
    if settings.keep_deleted_seconds.is_none() {
        let rows = client.request(typed::partitions()).await?;
        settings.keep_deleted_seconds =
            rows.iter().find(|row| row.id.is_default()).map(|row| row.keep_deleted_seconds);
    }
    client.objects()?.change_partition(name, PartitionChange::Create(settings)).await?;
    for (role, pin) in pins {
        let request = ClientRequest::SetPin { partition: name.clone(), role, pin, keep_old_seconds: 0 };
        client.change(request).await.map_err(|problem| {
            let what =
                format!("the partition {name} was created, but may lack its PINs: {}", problem.message);
            CommandError::new(
                problem.exit,
                what,
                format!("set them with 'keyraft pin set --partition {name}'"),
            )
        })?;
    }
    Ok(output::created_partition(&find(client, name).await?))
}
