//! `key trust` and `key distrust`.

use super::lookup::KeyLookup;
use super::selection::ids_of;
use crate::command::prelude::*;
use crate::secret::{SecretPurpose, SecretSource};
use keyraft_core::domain::{AttributeType, AttributeValue, ObjectClass};

/// The object, and the security officer's PIN.
#[derive(Debug, Args)]
struct Trust {
    /// Object id, or a label. The label of a pair selects its certificates, or else its public key
    key: String,
    /// File (mode 600) with the PIN of the partition's security officer
    #[arg(long, value_name = "FILE")]
    so_pin_file: PathBuf,
}

/// Set CKA_TRUSTED of a certificate or a wrapping key, as the partition's security officer
#[derive(Debug, Args)]
pub struct KeyTrust {
    #[command(flatten)]
    trust: Trust,
}

impl Action for KeyTrust {
    const TASK: Task = Task::ManageKeys(8);
    const EXAMPLES: &[&str] = &["key trust root-ca --so-pin-file so-pin"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        self.trust.set(client, global, true).await
    }
}

/// Clear CKA_TRUSTED, as the partition's security officer
#[derive(Debug, Args)]
pub struct KeyDistrust {
    #[command(flatten)]
    trust: Trust,
}

impl Action for KeyDistrust {
    const TASK: Task = Task::ManageKeys(9);
    const EXAMPLES: &[&str] = &["key distrust root-ca --so-pin-file so-pin"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        self.trust.set(client, global, false).await
    }
}

impl Trust {
    async fn set(&self, client: Requests<'_>, global: &Global, is_trusted: bool) -> Result<CommandOutput> {
        let pin = SecretSource::File(self.so_pin_file.clone()).read(SecretPurpose::PresentSoPin)?;
        let objects = client.objects()?;
        let mut rows = KeyLookup::new(&objects).find_with_certificates(&self.key).await?;
        let has_certificate = rows.iter().any(|row| row.class == ObjectClass::Certificate);
        rows.retain(|row| match row.class {
            ObjectClass::PublicKey | ObjectClass::SecretKey => !has_certificate,
            class => class == ObjectClass::Certificate,
        });
        if rows.is_empty() {
            let what = format!("'{}' has no CKA_TRUSTED", printable(&self.key));
            return Err(CommandError::usage(what, "name a certificate, a public key or a secret key"));
        }
        if let Some(row) = rows.iter().find(|row| row.is(AttributeType::PRIVATE, true)) {
            let what = format!(
                "{} has CKA_PRIVATE, so the security officer cannot see it",
                output::describe_object(row)
            );
            return Err(CommandError::refused(what, "create it again with CKA_PRIVATE = false"));
        }
        let officer = objects.as_security_officer(pin.as_bytes()).await.map_err(|failure| {
            let help = format!(
                "this logs in like an application, so it needs the PIN of 'keyraft pin set --role so', and the role \
                 officer: for root, 'keyraft client grant uid:0 --partition {} --role officer'",
                global.partition()
            );
            match CommandError::from(failure) {
                problem if problem.exit == Exit::TryAgain => problem,
                problem => CommandError { help, ..problem },
            }
        })?;
        for row in &rows {
            officer
                .set_attributes(
                    row.object,
                    &[(AttributeType::TRUSTED, AttributeValue::Bool(is_trusted))].into(),
                )
                .await?;
        }
        let done = if is_trusted { "trusted" } else { "distrusted" };
        let text = format!("{done}:{}", output::describe_objects(&rows));
        Ok(CommandOutput::new(text, BTreeMap::from([(done, ids_of(&rows))])))
    }
}
