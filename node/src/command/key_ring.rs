//! `key-ring`: the library's versioned keys.

use super::prelude::*;
use keyraft::{ConnectOptions, Error, Group, KeyRing, KeySpec};
use keyraft_client::operator_folder::OperatorFolder;
use keyraft_core::domain::RING_ID_PREFIX;

/// Manage key rings, the versioned keys of the library and of the KMS plugin
#[derive(Debug, Subcommand)]
pub enum KeyRingCommand {
    /// Create a key ring with one AES-256 key
    Create {
        #[command(flatten)]
        ring: RingName,
        /// Refuse all changes and deletions of this and later versions, until 'keyraft key unprotect'
        #[arg(long)]
        protect: bool,
        /// Succeed without a change if the ring exists
        #[arg(long)]
        if_absent: bool,
    },
    /// Add a version, which encrypts from now on. Earlier versions still decrypt
    Rotate(RingName),
    /// Delete the versions below a number, once nobody can still encrypt with them. Their data no longer decrypts
    Retire {
        #[command(flatten)]
        ring: RingName,
        /// The number of the oldest version to keep
        #[arg(long, value_name = "NUMBER")]
        below: u32,
    },
    /// Show the versions of a key ring
    Show(RingName),
}

/// Where a key ring is.
#[derive(Clone, Debug, PartialEq, Args)]
pub struct RingName {
    /// Name of the key ring: 1 to 64 characters of a-z, 0-9 and '-'
    pub name: Name,
    /// The partition of the key ring
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub partition: Name,
}

impl Action for KeyRingCommand {
    const TASK: Task = Task::Everyday(2);
    const EXAMPLES: &[&str] = &[
        "key-ring create orders --protect",
        "key-ring rotate orders",
        "key-ring retire orders --below 2",
        "key-ring show orders --partition shop",
    ];

    fn question(&self) -> Option<String> {
        let Self::Retire { ring, below } = self else { return None };
        Some(format!("deletes the versions of '{}' below {below}, which their ciphertexts need", ring.name))
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (Self::Create { ring: place, .. }
        | Self::Retire { ring: place, .. }
        | Self::Rotate(place)
        | Self::Show(place)) = self;
        let name = &place.name;
        // A missing partition gets the message and the exit code that it has in all commands.
        client.in_partition(&place.partition).await?;
        let (ring, has_new_key) = match (self, place.connect(global)?.find_key_ring(name.clone()).await) {
            (Self::Create { protect, .. }, Err(Error::NotFound(_))) => {
                (place.find_or_create(global, *protect).await?, true)
            }
            (_, Err(error)) => return Err(error.into()),
            (Self::Create { if_absent: false, .. }, Ok(_)) => {
                let what = format!("the key ring '{name}' already exists");
                return Err(CommandError::refused(what, "add --if-absent, or use 'keyraft key-ring rotate'"));
            }
            (Self::Create { protect, .. }, Ok(_)) => (place.find_or_create(global, *protect).await?, false),
            (Self::Rotate(_), Ok(ring)) => {
                ring.rotate().await?;
                (ring, true)
            }
            (Self::Retire { below, .. }, Ok(ring)) => {
                keyraft::operations::retire_versions(&ring, *below).await??;
                (ring, false)
            }
            (Self::Show(_), Ok(ring)) => (ring, false),
        };
        let not_shown = |error: Error| match has_new_key {
            true => CommandError::from(error).about("the new version exists, but cannot be shown"),
            false => error.into(),
        };
        let (current, warning) = match ring.current().await {
            Err(Error::NotFound(why)) => (None, Some(format!("\nwarning: {why}"))),
            current => (Some(current.map_err(not_shown)?.to_string()), None),
        };
        let versions = output::names(ring.versions().await.map_err(not_shown)?);
        let rows = versions.iter().map(|version| {
            let uses = if Some(version) == current.as_ref() { "encrypts and decrypts" } else { "decrypts" };
            vec![format!("{RING_ID_PREFIX}{name}/{version}"), uses.into()]
        });
        let mut text = table(&["KEY", "USE"], rows);
        text.extend(warning);
        text.extend(
            has_new_key.then_some("\nNo backup has the new version yet: run 'keyraft backup create'"),
        );
        Ok(CommandOutput::new(text, Versions { key_ring: name.clone(), current, versions }))
    }
}

impl RingName {
    /// Simultaneous callers get the same ring.
    pub(crate) async fn find_or_create(&self, global: &Global, protect: bool) -> Result<KeyRing> {
        let spec = if protect { KeySpec::aes(256).protected() } else { KeySpec::aes(256) };
        Ok(self.connect(global)?.key_ring(self.name.clone(), spec).await?)
    }

    fn connect(&self, global: &Global) -> Result<Group> {
        let options = ConnectOptions::new().partition(self.partition.clone()).timeout(global.deadline());
        Ok(Group::connect_with(match (&global.operator, &global.via) {
            (Some(folder), Some(via)) => {
                let folder = OperatorFolder::read(folder).map_err(Error::Refused)?;
                options.remote_member(via, &folder.credentials).fixed_members()
            }
            (Some(folder), None) => options.operator(folder)?,
            (None, _) => options.member(global.socket_path()?),
        })?)
    }
}

impl From<Error> for CommandError {
    fn from(error: Error) -> Self {
        match error {
            Error::NotFound(_) => {
                Self::new(Exit::NotFound, error, "'keyraft key list' shows the existing keys")
            }
            Error::NotFinal { .. } => Self::new(Exit::NotFinal, error, ""),
            Error::Unavailable(_) => Self::new(Exit::TryAgain, error, "see 'keyraft status'"),
            Error::Undecided(_) => Self::new(
                Exit::TryAgain,
                error,
                "a change may still happen: check 'keyraft key list' before you retry",
            ),
            _ => Self::refused(error, ""),
        }
    }
}

fields! {
    struct Versions { key_ring: Name, current: Option<String>, versions: Vec<String> }
}
