//! The commands that change what may be done with a key: `key protect`, `unprotect`, `restrict`, `trust` and
//! `distrust`.

use super::lookup::{KeyLookup, KeyRole, ids_of};
use crate::command::prelude::*;
use crate::output::describe_object;
use crate::secret::{SecretPurpose, SecretSource};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue, LogIndex, ObjectClass, PartitionChange, RING_ID_PREFIX, RingPart,
};
use keyraft_protocol::unextractable;

// `key protect` and `key unprotect`.

/// Refuse all changes and deletions of a key, and other keys with its label or id
#[derive(Debug, Args)]
pub struct KeyProtect {
    /// Object id, a label, which selects a pair with its certificates, or key-ring/NAME for all versions of a key ring
    key: String,
}

impl Action for KeyProtect {
    const TASK: Task = Task::ManageKeys(1);
    const EXAMPLES: &[&str] = &["key protect root --partition ca"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        set_protection(&client.objects()?, &global.partition(), &self.key, true).await
    }
}

/// Allow changes and deletions of a key again
#[derive(Debug, Args)]
pub struct KeyUnprotect {
    /// Object id, a label, which selects a pair with its certificates, or key-ring/NAME for all versions of a key ring
    key: String,
}

impl Action for KeyUnprotect {
    const TASK: Task = Task::ManageKeys(2);
    const EXAMPLES: &[&str] = &["key unprotect root --partition ca"];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        set_protection(&client.objects()?, &global.partition(), &self.key, false).await
    }
}

/// Empty unless this is the CKA_ID of a key ring.
async fn versions_of_ring(objects: &Objects<'_>, id: &str) -> Result<Vec<ObjectRow>> {
    if !id.starts_with(RING_ID_PREFIX) {
        return Ok(Vec::new());
    }
    let mut rows = objects.list_with(A::ID, id.as_bytes()).await?;
    rows.retain(|row| RingPart::of(row.class, row.algorithm, &row.attributes).is_some());
    Ok(rows)
}

async fn set_protection(
    objects: &Objects<'_>,
    partition: &Name,
    key: &str,
    protect: bool,
) -> Result<CommandOutput> {
    let mut rows = versions_of_ring(objects, key).await?;
    if rows.is_empty() {
        rows = KeyLookup::new(objects).find_with_certificates(key).await?;
    }
    let (change, done): (fn(_) -> _, _) = match protect {
        true => (PartitionChange::Protect, "protected"),
        false => (PartitionChange::Unprotect, "unprotected"),
    };
    objects.change_each(partition, change, &ids_of(&rows)).await?;
    Ok(CommandOutput::new(
        format!("{done}:{}", output::describe_objects(&rows)),
        BTreeMap::from([(done, ids_of(&rows))]),
    ))
}

// `key restrict`, and the warning that names it.

/// Make a key sensitive and not extractable for good, so that no application can read or wrap it. The key may be
/// protected
#[derive(Debug, Args)]
pub struct KeyRestrict {
    /// Object id, or a label that is unique
    key: String,
}

impl Action for KeyRestrict {
    const TASK: Task = Task::Dangerous(3);
    const EXAMPLES: &[&str] = &["key restrict root --partition ca"];

    fn question(&self) -> Option<String> {
        Some(format!("keeps all applications from reading or wrapping the key '{}', for good", self.key))
    }

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let objects = client.objects()?;
        let row = KeyLookup::new(&objects).find(&self.key, KeyRole::Private).await?;
        let changed = row.is(A::EXTRACTABLE, true) || row.is(A::SENSITIVE, false);
        if !changed {
            // An earlier run may have made the change while a member was away.
            client.confirm_after(LogIndex(0)).await?;
        } else if let Some(why) = obstacle(&row) {
            let what = format!("{} stays as it is, because {why}", describe_object(&row));
            return Err(CommandError::refused(what, "replace it by a new key"));
        } else {
            objects.set_attributes(row.object, &unextractable()).await?;
        }
        let text = format!("{} is sensitive and not extractable", describe_object(&row));
        Ok(CommandOutput::new(text, Restricted { restricted: row.object, changed }))
    }
}

/// Why members would refuse the change. Nobody should be asked to approve it.
fn obstacle(row: &ObjectRow) -> Option<&'static str> {
    if row.is(A::MODIFIABLE, false) {
        Some("it is not modifiable")
    } else {
        row.bytes(A::OWNER).map(|_| "only the KMIP client that owns it can restrict it")
    }
}

/// For keys that are added with `--protect`, which could be taken for a protection of their values.
pub(super) fn extractable_warnings(rows: &[ObjectRow]) -> impl Iterator<Item = String> {
    rows.iter().filter(|row| row.is(A::EXTRACTABLE, true)).map(|row| {
        let help = obstacle(row).map_or_else(
            || format!("'keyraft key restrict id:{}' in its partition ends that", row.object),
            |why| format!("{why}, so replace it by a new key"),
        );
        format!(
            "{} is extractable, so applications can take its value although it is protected: {help}",
            describe_object(row)
        )
    })
}

fields! {
    struct Restricted { restricted: ObjectId, changed: bool }
}

// `key trust` and `key distrust`.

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
        if let Some(row) = rows.iter().find(|row| row.is(A::PRIVATE, true)) {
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
                .set_attributes(row.object, &[(A::TRUSTED, AttributeValue::Bool(is_trusted))].into())
                .await?;
        }
        let done = if is_trusted { "trusted" } else { "distrusted" };
        let text = format!("{done}:{}", output::describe_objects(&rows));
        Ok(CommandOutput::new(text, BTreeMap::from([(done, ids_of(&rows))])))
    }
}
