//! `key-ring`: named keys with versions.

mod uses; // encrypts and signs
mod view; // what `show` and `list` print

use super::prelude::*;
use keyraft::Error;
use keyraft_client::objects::rings::{self, Listing, Ring, RingError, RingSpec};
use keyraft_core::domain::{KeyAlgorithm, LogIndex, RingChange, RingName, RingSettings};
use keyraft_core::duration;
use uses::{RingCipher, RingEncrypt, RingSign, RingVerify};

/// The type of a ring for which none is named.
pub(crate) const USUAL_TYPE: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
const USE_PERIOD: &str = "use a time from 1h to 36500d, such as 90d, or 'never'";

/// Manage and use key rings, the keys with versions
#[derive(Debug, Subcommand)]
pub enum KeyRingCommand {
    /// Create a key ring with one version
    Create {
        #[command(flatten)]
        ring: RingPlace,
        /// Type of its keys, as in 'keyraft key create': AES, HMAC, or a pair that signs
        #[arg(long = "type", value_name = "TYPE", default_value_t = USUAL_TYPE)]
        algorithm: KeyAlgorithm,
        #[command(flatten)]
        settings: SettingOptions,
        /// Refuse all changes and deletions of this and later versions, until 'keyraft key unprotect'
        #[arg(long)]
        protect: bool,
        /// Succeed without a change if the ring exists with this type
        #[arg(long)]
        if_absent: bool,
    },
    /// List the key rings of a partition
    List {
        /// The partition of the key rings
        #[arg(long, value_name = "NAME", default_value = "default")]
        partition: Name,
    },
    /// Show the versions and the settings of a key ring
    Show(RingPlace),
    /// Change settings of a key ring. The others stay
    Set {
        #[command(flatten)]
        ring: RingPlace,
        #[command(flatten)]
        settings: SettingOptions,
        /// Members refuse every use of the versions below this one, until it is lowered again
        #[arg(long, value_name = "NUMBER")]
        min_decryption_version: Option<u32>,
        /// Members refuse to encrypt or sign with the versions below this one. 0 ends that
        #[arg(long, value_name = "NUMBER")]
        min_encryption_version: Option<u32>,
    },
    /// Add a version, which encrypts or signs from now on. Earlier versions still decrypt or verify
    Rotate(RingPlace),
    /// Encrypt with the newest version
    Encrypt(RingEncrypt),
    /// Decrypt with the version that the ciphertext names
    Decrypt(RingCipher),
    /// Encrypt the content of a ciphertext again, with the newest version
    Rewrap(RingEncrypt),
    /// Sign with the current version, or compute an HMAC
    Sign(RingSign),
    /// Verify a signature or an HMAC
    Verify(RingVerify),
    /// Print the public keys of the versions that verify, as a JSON Web Key Set
    Jwks(RingPlace),
    /// Delete the versions below a number, once nobody can still encrypt with them. Their data no longer decrypts
    Retire {
        #[command(flatten)]
        ring: RingPlace,
        /// The number of the oldest version to keep
        #[arg(long, value_name = "NUMBER")]
        below: u32,
    },
    /// Delete all versions of a key ring whose deletion is allowed
    Delete(RingPlace),
}

/// Where a key ring is.
#[derive(Clone, Debug, PartialEq, Args)]
pub struct RingPlace {
    /// Name of the key ring: 1 to 128 characters of A-Z, a-z, 0-9, '-', '_' and '.'
    pub name: RingName,
    /// The partition of the key ring
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub partition: Name,
}

/// The settings that a new ring can have too.
#[derive(Debug, Args)]
pub struct SettingOptions {
    /// The group adds a version whenever the newest one is this old: at least 1h, or 'never'
    #[arg(long, value_name = "DURATION", value_parser = parse_period)]
    rotate_every: Option<u64>,
    /// Let the HTTP port give the public keys to anybody. A new version then signs only after 15 minutes
    #[arg(long, value_name = "BOOL")]
    publish_jwks: Option<bool>,
    /// Give each new AES key or pair a separate key for HMACs
    #[arg(long, value_name = "BOOL")]
    hmac_keys: Option<bool>,
    /// Let the ring be deleted as a whole
    #[arg(long, value_name = "BOOL")]
    deletion_allowed: Option<bool>,
}

impl SettingOptions {
    fn change(&self) -> RingChange {
        RingChange {
            rotation_seconds: self.rotate_every,
            deletion_allowed: self.deletion_allowed,
            publishes_jwks: self.publish_jwks,
            has_hmac_keys: self.hmac_keys,
            ..RingChange::default()
        }
    }
}

/// The range is checked with the other settings.
fn parse_period(text: &str) -> Result<u64, &'static str> {
    if text == "never" { Ok(0) } else { duration::parse_seconds(text).ok_or(USE_PERIOD) }
}

/// The same for a file, which is invalid if a value is out of its range.
pub(crate) fn parse_rotation(text: &str) -> Result<u64, &'static str> {
    let is_valid = |seconds: &u64| *seconds == 0 || limits::RING_ROTATION_SECONDS.contains(seconds);
    parse_period(text).ok().filter(is_valid).ok_or(USE_PERIOD)
}

impl Action for KeyRingCommand {
    const TASK: Task = Task::Everyday(2);
    const EXAMPLES: &[&str] = &[
        "key-ring create orders --rotate-every 90d --protect",
        "key-ring encrypt orders --in document --out document.enc",
        "key-ring rotate orders",
        "key-ring create tokens --type ec:p256 --publish-jwks true",
        "key-ring list --partition shop",
        "key-ring show orders --partition shop",
        "key-ring set orders --min-decryption-version 2",
        "key-ring decrypt orders --in document.enc --out document",
        "key-ring rewrap orders --in document.enc --out document.new",
        "key-ring sign tokens --in document --out document.sig --text",
        "key-ring verify tokens --in document --signature document.sig",
        "key-ring jwks tokens",
        "key-ring retire orders --below 2",
        "key-ring delete orders",
    ];

    fn question(&self) -> Option<String> {
        match self {
            Self::Retire { ring, below } => Some(format!(
                "deletes the versions of '{}' below {below}, which their ciphertexts need",
                ring.name
            )),
            Self::Delete(ring) => {
                Some(format!("deletes all versions of '{}', which their ciphertexts need", ring.name))
            }
            _ => None,
        }
    }

    async fn run(&self, client: Requests<'_>, global: &Global) -> Result<CommandOutput> {
        match self {
            Self::Create { ring, algorithm, settings, protect, if_absent } => {
                let settings = settings.change().apply(RingSettings::default(), *algorithm, 1);
                let settings = settings.map_err(|why| CommandError::usage(why, ""))?;
                let spec = RingSpec { settings, ..RingSpec::new(*algorithm) };
                let (listing, is_new) = ring.find_or_create(client, global, &spec, *protect).await?;
                if !is_new && !if_absent {
                    let what = format!("the key ring '{}' already exists", ring.name);
                    return Err(CommandError::refused(
                        what,
                        "add --if-absent, or use 'keyraft key-ring rotate'",
                    ));
                }
                view::ring(&listing, is_new)
            }
            Self::List { partition } => {
                view::list(&rings::list(&client.in_partition(partition).await?.objects()?).await?)
            }
            Self::Show(place) => view::ring(&place.describe(client).await?, false),
            Self::Set { ring, settings, min_decryption_version, min_encryption_version } => {
                let (min_decryption_version, min_encryption_version) =
                    (*min_decryption_version, *min_encryption_version);
                let change =
                    RingChange { min_decryption_version, min_encryption_version, ..settings.change() };
                if change.is_empty() {
                    return Err(CommandError::usage(
                        "no setting is named",
                        "see 'keyraft key-ring set --help'",
                    ));
                }
                view::ring(&ring.configure(client, change).await?, false)
            }
            Self::Rotate(place) => {
                let limit = global.deadline_to_generate(place.describe(client).await?.newest()?.algorithm);
                let (ring, objects) = place.open(Requests { limit, ..client }).await?;
                ring.rotate(&objects, None).await?;
                let not_shown =
                    |error| CommandError::from(error).about("the new version exists, but cannot be shown");
                view::ring(&ring.describe(&objects).await.map_err(not_shown)?, true)
            }
            Self::Encrypt(options) => options.encrypt(client, global).await,
            Self::Decrypt(options) => options.decrypt(client, global).await,
            Self::Rewrap(options) => options.rewrap(client, global).await,
            Self::Sign(options) => options.run(client, global).await,
            Self::Verify(options) => options.run(client).await,
            Self::Jwks(place) => {
                let jwks = place.describe(client).await?.jwks()?;
                let json: serde_json::Value = serde_json::from_str(&jwks).expect("a JWKS is JSON");
                Ok(CommandOutput::new(jwks, json))
            }
            Self::Retire { ring: place, below } => {
                let (ring, objects) = place.open(client).await?;
                ring.retire_below(&objects, *below, async { tokio::time::sleep(rings::REFRESH).await })
                    .await?;
                view::ring(&ring.describe(&objects).await?, false)
            }
            Self::Delete(place) => {
                let (ring, objects) = place.open(client).await?;
                Ok(view::deleted(&place.name, &ring.delete(&objects).await?))
            }
        }
    }
}

impl RingPlace {
    /// A missing partition gets the message and the exit code that it has in all commands.
    async fn open<'a>(&self, client: Requests<'a>) -> Result<(Ring, Objects<'a>)> {
        Ok((Ring::new(self.name.clone()), client.in_partition(&self.partition).await?.objects()?))
    }

    async fn describe(&self, client: Requests<'_>) -> Result<Listing> {
        let (ring, objects) = self.open(client).await?;
        Ok(ring.describe(&objects).await?)
    }

    /// Simultaneous callers get the same ring. Also returns whether this one has created it.
    pub(crate) async fn find_or_create(
        &self,
        client: Requests<'_>,
        global: &Global,
        spec: &RingSpec,
        protect: bool,
    ) -> Result<(Listing, bool)> {
        let (ring, objects) =
            self.open(Requests { limit: global.deadline_to_generate(spec.algorithm), ..client }).await?;
        let objects = objects.protecting(protect);
        let (listing, is_new) = ring.create(&objects, spec).await?;
        let newest = listing.newest()?;
        let (difference, help) = if newest.algorithm != spec.algorithm {
            (format!("its type is {}", newest.algorithm), "use that type, or another name".into())
        } else if protect && !is_new && !objects.protected().await?.contains(&newest.key.object) {
            ("it is not protected".into(), format!("run 'keyraft key protect {}'", self.name.id()))
        } else {
            return Ok((listing, is_new));
        };
        Err(CommandError::refused(
            format!("the key ring '{}' already exists, and {difference}", self.name),
            help,
        ))
    }

    pub(crate) async fn configure(&self, client: Requests<'_>, change: RingChange) -> Result<Listing> {
        let (ring, objects) = self.open(client).await?;
        if change.may_restrict() && !change.beyond(ring.describe(&objects).await?.settings).may_restrict() {
            // An earlier run may have made the change while a member was away.
            client.confirm_after(LogIndex(0)).await?;
        }
        Ok(ring.configure(&objects, change).await?)
    }
}

impl From<RingError> for CommandError {
    fn from(error: RingError) -> Self {
        match error {
            RingError::Absent(_) => {
                Self::new(Exit::NotFound, error, "'keyraft key-ring list' shows the existing ones")
            }
            other => ApiError::from(other).into(),
        }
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
