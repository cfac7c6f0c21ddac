//! `key-ring`: the library's versioned keys.

use super::prelude::*;
use keyraft::{ConnectOptions, Error, Group, KeyRing, KeySpec};
use keyraft_client::operator_folder::OperatorFolder;
use keyraft_core::domain::AttributeType;

/// The CKA_ID of a ring's keys is this and its name, and their labels begin with that (docs/reference/ciphertexts.md).
pub(crate) const ID_PREFIX: &str = "key-ring/";

/// Manage key rings, the versioned keys of the library and of the KMS plugin
#[derive(Debug, Subcommand)]
pub enum KeyRingCommand {
    /// Create a key ring with one AES-256 key
    Create {
        /// The ring.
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
        "key-ring show orders --partition shop",
    ];

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        let (Self::Create { ring: place, .. } | Self::Rotate(place) | Self::Show(place)) = self;
        let (name, objects) = (&place.name, client.in_partition(&place.partition).await?.objects()?);
        let (ring, has_new_key) = match (self, place.connect(global)?.find_key_ring(name.clone()).await) {
            (Self::Create { protect, .. }, Err(Error::NotFound(_))) => {
                refuse_if_deleted(&objects, name, 0).await?;
                (place.find_or_create(global, *protect).await?, true)
            }
            (_, Err(error)) => return Err(error.into()),
            (Self::Create { if_absent: false, .. }, Ok(_)) => {
                let what = format!("the key ring '{name}' already exists");
                return Err(CommandError::refused(what, "add --if-absent, or use 'keyraft key-ring rotate'"));
            }
            (Self::Create { protect, .. }, Ok(_)) => (place.find_or_create(global, *protect).await?, false),
            (Self::Rotate(_), Ok(ring)) => {
                refuse_if_deleted(&objects, name, ring.current().await?.number()).await?;
                ring.rotate().await?;
                (ring, true)
            }
            (Self::Show(_), Ok(ring)) => (ring, false),
        };
        let versions = output::names(ring.versions().await.map_err(|error| match has_new_key {
            true => CommandError::from(error).about("the new version exists, but cannot be shown"),
            false => error.into(),
        })?);
        let current = versions.last().cloned();
        let rows = versions.iter().map(|version| {
            let uses = if Some(version) == current.as_ref() { "encrypts and decrypts" } else { "decrypts" };
            vec![format!("{ID_PREFIX}{name}/{version}"), uses.into()]
        });
        let mut text = table(&["KEY", "USE"], rows);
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

/// A new version would get the number of a deleted one after `newest`, and chance would decide between them once that
/// one is restored.
async fn refuse_if_deleted(objects: &Objects<'_>, name: &Name, newest: u32) -> Result<()> {
    let prefix = format!("{ID_PREFIX}{name}/v");
    let number = |row: &ObjectRow| -> Option<u32> {
        let label = str::from_utf8(row.bytes(AttributeType::LABEL)?).ok()?;
        label.strip_prefix(prefix.as_str())?.split_once('-')?.0.parse().ok()
    };
    let mut rows = objects.deleted().await?.into_iter().map(|kept| output::deleted_row(&kept));
    let Some(row) = rows.find(|row| number(row) > Some(newest)) else { return Ok(()) };
    Err(CommandError::refused(
        format!("{} was deleted, and a new key would not decrypt its data", output::describe_object(&row)),
        "bring it back with 'keyraft key restore', or give it up with 'keyraft key purge'",
    ))
}

impl From<Error> for CommandError {
    fn from(error: Error) -> Self {
        match error {
            Error::NotFound(_) => {
                Self::new(Exit::NotFound, error, "'keyraft key list' shows the existing keys")
            }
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
