//! `partition`, which separates the keys of applications, and `pin`.

use keyraft::operations::{Roles, token_uri};
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{GrantScope, PartitionChange, PartitionSettings, QuotaUsage, Resource, Role};
use keyraft_core::limits::KEEP_DELETED_MAX_SECONDS;
use keyraft_protocol::{PartitionRow, SecretBytes};

use super::prelude::*;
use crate::cli::global::default_partition;
use crate::output::name_value_table;
use crate::secret::{self, SecretPurpose, SecretSource, group_pin};

/// Manage partitions, which separate the keys of applications
#[derive(Debug, Subcommand)]
pub enum PartitionCommand {
    /// Create a partition. Applications see it as a token of its own
    Create {
        /// Its name, which is its token's label: 1 to 32 characters of a-z, 0-9 and '-'
        name: Name,
        /// File (mode 600) with its user PIN
        #[arg(long, value_name = "FILE")]
        pin_file: Option<PathBuf>,
        /// File (mode 600) with its security officer's PIN
        #[arg(long, value_name = "FILE")]
        so_pin_file: Option<PathBuf>,
        #[command(flatten)]
        options: PartitionOptions,
    },
    /// List the partitions
    List,
    /// Show a partition's token, PKCS#11 URI, quotas and clients
    Show {
        /// Name of the partition
        name: Name,
    },
    /// Change a partition's quotas, how long it keeps deleted keys, or whether it accepts new unlocked keys
    Set {
        /// Name of the partition
        name: Name,
        /// In a locked group: whether the partition accepts new keys that are not locked
        #[arg(long, value_name = "RULE", value_parser = ["allow", "refuse"])]
        unlocked_keys: Option<String>,
        #[command(flatten)]
        options: PartitionOptions,
    },
    /// Delete an empty partition with its PINs and grants
    Delete {
        /// Name of the partition
        name: Name,
    },
}

/// The settings of a partition.
#[derive(Debug, Args)]
pub struct PartitionOptions {
    /// How long keys that are deleted from now on can be restored, such as 30d, or 'off'. A new partition starts with
    /// the setting of the partition 'default'. It also applies to all earlier contents of values, at once
    #[arg(long, value_name = "DURATION", value_parser = parse_keep_deleted)]
    pub keep_deleted: Option<u64>,
    /// Maximum number of token objects in the partition, or 'unlimited'. A key pair is two objects
    #[arg(long, value_name = "N", value_parser = |text: &str| values::parse_quota(Resource::Objects, text))]
    pub objects: Option<u64>,
    /// Total size of these objects, or 'unlimited'
    #[arg(long, value_name = "N", value_parser = |text: &str| values::parse_quota(Resource::Bytes, text))]
    pub bytes: Option<u64>,
    /// Calls per second of all its clients to each member, or 'unlimited'
    #[arg(long, value_name = "N", value_parser = |text: &str| values::parse_quota(Resource::Calls, text))]
    pub calls: Option<u64>,
}

impl PartitionOptions {
    pub fn settings(&self) -> PartitionSettings {
        let given =
            [(Resource::Objects, self.objects), (Resource::Bytes, self.bytes), (Resource::Calls, self.calls)];
        let quotas = given.into_iter().filter_map(|(resource, quota)| Some((resource, quota?))).collect();
        PartitionSettings { keep_deleted_seconds: self.keep_deleted, quotas }
    }
}

pub(crate) fn parse_keep_deleted(text: &str) -> Result<u64, String> {
    if text == "off" {
        return Ok(0);
    }
    let seconds = keyraft_core::duration::parse(text).ok().map(|time| time.as_secs());
    seconds
        .filter(|seconds| (1..=KEEP_DELETED_MAX_SECONDS).contains(seconds))
        .ok_or_else(|| format!("expected a time from 1s to {}d, or 'off'", KEEP_DELETED_MAX_SECONDS / 86_400))
}

impl Action for PartitionCommand {
    const TASK: Task = Task::Everyday(4);
    const EXAMPLES: &[&str] = &[
        "partition create ca --pin-file ca-pin --keep-deleted 30d",
        "partition list",
        "partition show ca",
        "partition set ca --objects 100",
        "partition delete ca",
    ];

    fn question(&self) -> Option<String> {
        let Self::Delete { name } = self else { return None };
        Some(format!("deletes the partition {name} with its PINs and grants"))
    }

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        match self {
            Self::Create { name, pin_file, so_pin_file, options } => {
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
            Self::List => Ok(list_partitions(&client.partition_rows().await?)),
            Self::Show { name } => show(client, name).await,
            Self::Set { name, unlocked_keys, options } => {
                let settings =
                    Some(options.settings()).filter(|given| *given != PartitionSettings::default());
                let rule =
                    unlocked_keys.as_ref().map(|rule| PartitionChange::RefuseUnlocked(rule == "refuse"));
                if settings.is_none() && rule.is_none() {
                    let help = "use --keep-deleted, --objects, --bytes, --calls or --unlocked-keys";
                    return Err(CommandError::usage("no setting was specified", help));
                }
                for change in rule.into_iter().chain(settings.map(PartitionChange::Set)) {
                    client.objects()?.change_partition(name, change).await?;
                }
                show(client, name).await
            }
            Self::Delete { name } => {
                client.objects()?.change_partition(name, PartitionChange::Delete).await?;
                Ok(CommandOutput::done(format!("the partition {name} was deleted, with its PINs and grants")))
            }
        }
    }
}

async fn find_partition(client: Requests<'_>, name: &Name) -> Result<PartitionRow> {
    client.find_partition(name).await?.ok_or_else(|| {
        let what = format!("there is no partition '{name}'");
        CommandError::new(Exit::NotFound, what, "see 'keyraft partition list'")
    })
}

async fn show(client: Requests<'_>, name: &Name) -> Result<CommandOutput> {
    let row = find_partition(client, name).await?;
    let locks = Requests { partition: row.id, ..client }.objects()?.locks(&[]).await?;
    Ok(show_partition(&row, locks.map(|locks| locks.refuses_unlocked)))
}

async fn create(
    client: Requests<'_>,
    name: &Name,
    settings: PartitionSettings,
    pins: Vec<(Role, SecretBytes)>,
) -> Result<CommandOutput> {
    client.create_partition(name, settings).await?;
    for (role, pin) in pins {
        client.set_pin(name.clone(), role, pin, Duration::ZERO).await.map_err(|failure| {
            let problem = CommandError::from(failure);
            let what =
                format!("the partition {name} was created, but may lack its PINs: {}", problem.message);
            CommandError::new(
                problem.exit,
                what,
                format!("set them with 'keyraft pin set --partition {name}'"),
            )
        })?;
    }
    Ok(created_partition(&find_partition(client, name).await?))
}

fn list_partitions(rows: &[PartitionRow]) -> CommandOutput {
    let lines = rows.iter().map(|row| {
        vec![
            row.name.to_string(),
            slot(row).map_or("-".into(), |slot| slot.to_string()),
            row.usage.objects.to_string(),
            row.deleted.to_string(),
            format_keep_deleted(row.keep_deleted_seconds),
            row.grants.len().to_string(),
        ]
    });
    let text = table(&["PARTITION", "SLOT", "OBJECTS", "DELETED", "KEEP DELETED", "CLIENTS"], lines);
    CommandOutput::new(text, Partitions { partitions: rows.iter().map(PartitionFields::new).collect() })
}

/// `partition show`. Only a locked group has `refuses_unlocked`.
fn show_partition(row: &PartitionRow, refuses_unlocked: Option<bool>) -> CommandOutput {
    let quota = |resource| row.quotas.get(&resource).map_or("unlimited".into(), u64::to_string);
    let pin = |is_set| if is_set { "set" } else { "not set" }.to_string();
    let mut lines = vec![
        ("partition", row.name.to_string()),
        ("slot", slot(row).map_or("the group's slot in client.toml".into(), |slot| slot.to_string())),
        ("label", printable(&row.label)),
        ("serial", row.serial.clone()),
        ("URI", token_uri(row)),
        ("user PIN", pin(row.user_pin)),
        ("SO PIN", pin(row.so_pin)),
        ("objects", format!("{} of {}", row.usage.objects, quota(Resource::Objects))),
        ("bytes", format!("{} of {}", row.usage.bytes, quota(Resource::Bytes))),
        ("calls/s", quota(Resource::Calls)),
        ("keep deleted", format_keep_deleted(row.keep_deleted_seconds)),
        ("deleted", row.deleted.to_string()),
        ("clients", roles_text(&roles_in(row))),
    ];
    let unlocked_keys = refuses_unlocked.map(|refuses| if refuses { "refuse" } else { "allow" });
    lines.extend(unlocked_keys.map(|rule| ("unlocked keys", rule.into())));
    if row.id.is_default() {
        lines.push(("socket users", "officers, unless their grants were changed".into()));
    }
    let text = name_value_table(lines.into_iter().map(|(name, value)| [name.into(), value]));
    CommandOutput::new(text, PartitionFields::new(row)).with(LockRule { unlocked_keys })
}

fn created_partition(row: &PartitionRow) -> CommandOutput {
    let (name, shown) = (&row.name, show_partition(row, None));
    let steps = [
        ("Set the PIN with which applications log in", "pin set --role user --pin-file FILE"),
        ("Create a key", "key create ec:p256 --label LABEL"),
        ("Add an application", "client add NAME --out DIR"),
        ("Or admit an existing one", "client grant NAME --role user"),
    ];
    let mut text = format!("the partition {name} was created\n\n{}\n\nNext steps:", shown.text);
    let steps = steps.iter().skip(row.user_pin.into());
    text.extend(
        steps.map(|(what, command)| format!("\n- {what}:\n    keyraft {command} --partition {name}")),
    );
    CommandOutput { text, ..shown }
}

/// The slot of `default` depends on each client's configuration.
fn slot(row: &PartitionRow) -> Option<u64> {
    (!row.id.is_default()).then(|| row.id.slot_id())
}

pub(crate) fn format_keep_deleted(seconds: u64) -> String {
    match seconds {
        0 => "off".into(),
        seconds => keyraft_core::duration::format_seconds(seconds),
    }
}

fn roles_in(row: &PartitionRow) -> Roles {
    row.grants
        .iter()
        .map(|(client, role)| (client.to_string(), *role, row.scopes.get(client).cloned()))
        .collect()
}

pub(crate) fn roles_text(roles: &Roles) -> String {
    let parts: Vec<_> = roles
        .iter()
        .map(|(name, role, scope)| format!("{name} ({role}{})", GrantScope::clause(scope.as_ref())))
        .collect();
    if parts.is_empty() { "none".into() } else { parts.join(", ") }
}

pub(crate) fn roles_json(roles: &Roles) -> BTreeMap<String, String> {
    roles.iter().map(|(name, role, _)| (name.clone(), role.to_string())).collect()
}

pub(crate) fn scopes_json(roles: &Roles) -> BTreeMap<String, Vec<String>> {
    roles.iter().filter_map(|(name, _, scope)| Some((name.clone(), scope.as_ref()?.entries()))).collect()
}

fields! {
    struct PartitionFields(row: &PartitionRow) {
        partition: Name = row.name.clone(),
        id: u32 = row.id.0,
        slot: Option<u64> = slot(row),
        label: String = row.label.clone(),
        serial: String = row.serial.clone(),
        uri: String = token_uri(row),
        has_user_pin: bool = row.user_pin,
        has_so_pin: bool = row.so_pin,
        used: QuotaUsage = row.usage,
        quotas: BTreeMap<String, Option<u64>> =
            [Resource::Objects, Resource::Bytes, Resource::Calls].map(|it| (it.to_string(), row.quotas.get(&it).copied())).into(),
        keep_deleted_seconds: u64 = row.keep_deleted_seconds,
        deleted: u64 = row.deleted,
        grants: BTreeMap<String, String> = roles_json(&roles_in(row)),
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        allow: BTreeMap<String, Vec<String>> = scopes_json(&roles_in(row)),
    }
    struct Partitions { partitions: Vec<PartitionFields> }
    struct LockRule { #[serde(skip_serializing_if = "Option::is_none")] unlocked_keys: Option<&'static str> }
}

// `pin`: the PINs with which applications log in.

/// Set the PINs that applications use to log in to the group
#[derive(Debug, Subcommand)]
pub enum PinCommand {
    /// Set a PIN. This also unlocks clients that were locked out after wrong PINs. Without --keep-old, all logins
    /// with the old PIN end
    Set(PinSet),
}

/// Options of `pin set`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("pin").required(true))]
pub struct PinSet {
    /// Role
    #[arg(long, value_enum)]
    pub role: PinRole,
    /// Partition, if not 'default'
    #[arg(long, value_name = "NAME")]
    pub partition: Option<Name>,
    /// Keep the old PIN and its logins valid for this time, such as 24h
    #[arg(long, value_name = "DURATION", value_parser = keyraft_core::duration::parse)]
    pub keep_old: Option<Duration>,
    /// File (mode 600) with the new PIN
    #[arg(long, value_name = "FILE", group = "pin")]
    pub pin_file: Option<PathBuf>,
    /// Environment variable with the new PIN
    #[arg(long, value_name = "NAME", group = "pin")]
    pub pin_env: Option<String>,
    /// systemd credential with the new PIN
    #[arg(long, value_name = "NAME", group = "pin")]
    pub pin_credential: Option<String>,
}

/// The role of a PIN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PinRole {
    /// The user, who works with keys
    User,
    /// The security officer, who sets the user's PIN
    So,
}

impl Action for PinCommand {
    const TASK: Task = Task::Everyday(5);
    const EXAMPLES: &[&str] = &["pin set --role user --pin-file new-pin --keep-old 24h"];

    async fn run(&self, client: Requests<'_>, _: &Global) -> Result<CommandOutput> {
        let PinCommand::Set(options) = self;
        let (role, name) = match options.role {
            PinRole::User => (Role::User, "user's"),
            PinRole::So => (Role::SecurityOfficer, "security officer's"),
        };
        let (file, environment) = (options.pin_file.as_ref(), options.pin_env.as_ref());
        let source =
            secret::first_source(file, environment, options.pin_credential.as_ref()).ok_or_else(|| {
                CommandError::usage("no PIN was specified", "use --pin-file, --pin-env or --pin-credential")
            })?;
        let pin = group_pin(&source, secret::SecretPurpose::NewPin)?;
        let default = default_partition();
        let other = options.partition.clone().filter(|partition| *partition != default);
        let place =
            other.as_ref().map(|partition| format!(" of the partition '{partition}'")).unwrap_or_default();
        let has_space = pin.0.starts_with(b" ") || pin.0.ends_with(b" ");
        let note = if has_space { ", including the space at its beginning or end" } else { "" };
        let done = format!("the {name} PIN{place} was set{note}");
        let keep_old = options.keep_old.unwrap_or_default();
        let keep_old_seconds = client.set_pin(other.unwrap_or(default), role, pin, keep_old).await?;
        if keep_old_seconds == 0 {
            return Ok(CommandOutput::done(done));
        }
        let until =
            format_utc(UnixMillis(Clock.unix().0.saturating_add(keep_old_seconds.saturating_mul(1000))));
        let view = CommandOutput::done(format!(
            "{done}. An old PIN and its logins stay valid until about {until}: before then, give all applications the new \
         PIN, and restart them"
        ));
        Ok(view.with(OldPin { old_pin_until: until }))
    }
}

fields! {
    struct OldPin { old_pin_until: String }
}
