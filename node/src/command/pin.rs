//! `pin`: the PINs with which applications log in.

use super::prelude::*;
use crate::cli::global::default_partition;
use crate::secret;
use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::Role;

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
        let pin = crate::engine::group_pin(&source, secret::SecretPurpose::NewPin)?;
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
