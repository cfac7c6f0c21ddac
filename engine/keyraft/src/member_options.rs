//! The settings with which a member in this process is created and started.

use crate::error::fill_random;
use crate::member::{Member, start};
use crate::member_runtime::spawn;
use crate::setup::{self, NewToken};
use crate::{Error, recovery_key};
use keyraft_custody::admission::{Domain, Invitation};
use keyraft_engine::member::{DataDirError, InitGroup, MemberConfig, data_dir};
use keyraft_engine::raft::Timings;
use keyraft_token::{ModuleSource, Pin, SlotChoice, TokenConfig, TokenSettings};
use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use zeroize::Zeroizing;

/// The settings of a member in this process. By default, it has an embedded token in its data directory.
///
/// ```no_run
/// # async fn example() -> Result<(), keyraft::Error> {
/// use keyraft::MemberOptions;
///
/// let options = MemberOptions::new("/var/lib/shop/keyraft", "10.0.0.2:7400")
///     .token_library("/usr/lib/softhsm/libsofthsm2.so", "shop")
///     .token_pin("1234-token")
///     .domain("shop", "a secret that all members share");
/// let member = options.join("kr1-...").await?;
/// # let _ = member;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct MemberOptions {
    dir: PathBuf,
    name: String,
    address: String,
    library: Option<(PathBuf, SlotChoice)>,
    settings: TokenSettings,
    pin: Zeroizing<String>,
    domain: (String, Zeroizing<String>),
    recovery_key: Option<Vec<u8>>,
}

impl MemberOptions {
    /// A member with this data directory, which other members reach at `address` (`host:port`). It listens on that address,
    /// or on all interfaces if `host` is a name.
    pub fn new(dir: impl Into<PathBuf>, address: impl Into<String>) -> Self {
        let address = address.into();
        Self {
            dir: dir.into(),
            name: address.clone(),
            address,
            library: None,
            settings: TokenSettings::default(),
            pin: Zeroizing::default(),
            domain: (String::new(), Zeroizing::default()),
            recovery_key: None,
        }
    }

    /// Sets the name that status and logs show. The default is the address.
    #[must_use]
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }

    /// Uses the initialised token with this label in a PKCS#11 library, instead of the embedded one.
    #[must_use]
    pub fn token_library(self, path: impl Into<PathBuf>, label: impl Into<String>) -> Self {
        Self { library: Some((path.into(), SlotChoice::Label(label.into()))), ..self }
    }

    /// Like [`MemberOptions::token_library`], but selects the token by the number of its slot.
    #[must_use]
    pub fn token_slot(self, path: impl Into<PathBuf>, slot: u64) -> Self {
        Self { library: Some((path.into(), SlotChoice::Number(slot))), ..self }
    }

    /// Sets what only some devices need: a string for C_Initialize, timeouts, sessions and the dialect.
    #[must_use]
    pub fn token_settings(self, settings: TokenSettings) -> Self {
        Self { settings, ..self }
    }

    /// Sets the user PIN of the token. An embedded token is created with it.
    #[must_use]
    pub fn token_pin(self, pin: impl Into<String>) -> Self {
        Self { pin: Zeroizing::new(pin.into()), ..self }
    }

    /// Sets the cloning domain: its name, and a secret of at least 16 bytes. Only members with the same domain receive
    /// the group's keys.
    #[must_use]
    pub fn domain(self, name: impl Into<String>, secret: impl Into<String>) -> Self {
        Self { domain: (name.into(), Zeroizing::new(secret.into())), ..self }
    }

    /// Sets the public recovery key of a new group: RSA of 2048 to 4096 bits, as `openssl rsa -pubout` writes it, in PEM
    /// or DER. Its private key restores backups, and belongs on no member.
    ///
    /// A group gets it only from [`MemberOptions::create_group`], and cannot get one later. A member that is given one
    /// logs the warning KR2306 if its group has none.
    #[must_use]
    pub fn recovery_key(self, public_key: impl Into<Vec<u8>>) -> Self {
        Self { recovery_key: Some(public_key.into()), ..self }
    }

    /// True if the data directory contains a member, which [`MemberOptions::start`] starts.
    pub fn exists(&self) -> bool {
        !matches!(data_dir::load(&self.dir), Err(DataDirError::Empty(_)))
    }

    /// Creates a group with this member, and starts it.
    ///
    /// **Without a [`MemberOptions::recovery_key`], the group can never have a backup**, and its keys are lost with its
    /// tokens. This is logged as the warning KR2306.
    ///
    /// # Errors
    /// The data directory already contains a member, or an option is missing or wrong. After an interruption, the same
    /// call continues.
    pub async fn create_group(&self, label: impl Into<String>) -> Result<Member, Error> {
        let (config, token) = (self.config()?, self.new_token()?);
        let recovery_key = self.recovery_key.as_deref().map(recovery_key::parse).transpose()?;
        let group = InitGroup { label: label.into(), recovery_key, ..InitGroup::default() };
        let (member, is_recoverable) = spawn(async move {
            // The interrupted call may have had other options.
            let is_recoverable = match setup::was_interrupted(&config.dir, false)? {
                true => None,
                false => Some(setup::create_group(&config, token.as_ref(), group).await?.recoverable),
            };
            start(config, is_recoverable.is_none()).await.map(|member| (member, is_recoverable))
        })
        .await?;
        if is_recoverable == Some(false) {
            recovery_key::warn_of_absence();
        }
        Ok(member)
    }

    /// Joins the group of [`Member::invite`] or `keyraft invite`, and starts this member.
    ///
    /// # Errors
    /// Like [`MemberOptions::create_group`], or the group refuses the invitation.
    pub async fn join(&self, invitation: &str) -> Result<Member, Error> {
        let (config, token) = (self.config()?, self.new_token()?);
        let invitation = Invitation::parse(invitation).map_err(|error| Error::Refused(error.to_string()))?;
        let expects_recovery_key = self.recovery_key.is_some();
        spawn(async move {
            if !setup::was_interrupted(&config.dir, true)? {
                setup::join(&config, token.as_ref(), invitation).await?;
            }
            start(config, expects_recovery_key).await
        })
        .await
    }

    /// Starts the member in the data directory.
    ///
    /// # Errors
    /// There is none, another process runs it, or its token or disk does not work.
    pub async fn start(&self) -> Result<Member, Error> {
        let config = self.config()?;
        spawn(start(config, self.recovery_key.is_some())).await
    }

    pub(crate) fn config(&self) -> Result<MemberConfig, Error> {
        let (name, secret) = &self.domain;
        let domain = Domain::new(name.clone(), Zeroizing::new(secret.as_bytes().to_vec()))
            .map_err(|error| Error::Refused(format!("MemberOptions::domain: {error}")))?;
        let port = self.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let port = port.ok_or_else(|| Error::Refused(format!("'{}' is not host:port", self.address)))?;
        let listen = self.address.parse().unwrap_or(SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)));
        let (source, slot) = match &self.library {
            Some((path, slot)) => (ModuleSource::Library { path: path.clone() }, slot.clone()),
            None => (ModuleSource::Embedded { dir: self.dir.join("token") }, SlotChoice::Only),
        };
        self.settings.check().map_err(|(name, valid)| {
            Error::Refused(format!("MemberOptions::token_settings: for {name}, use {valid}"))
        })?;
        if self.pin.is_empty() {
            return Err(Error::Refused("MemberOptions::token_pin is missing".into()));
        }
        let pin = Some(Pin::new(self.pin.to_string()));
        Ok(MemberConfig {
            dir: self.dir.clone(),
            name: self.name.clone(),
            listen,
            advertise: self.address.clone(),
            socket: self.dir.join("keyraft.sock"),
            socket_users: Vec::new(),
            token: TokenConfig {
                source,
                slot,
                pin,
                residency: None,
                fips: None,
                settings: self.settings.clone(),
            },
            domain,
            timings: Timings::default(),
            kmip: None,
            monitored_interfaces: Vec::new(),
            address_host: None,
        })
    }

    /// An embedded token is created with a random PIN of the security officer, which nobody needs: if the token is lost,
    /// a new one receives the keys from the group.
    fn new_token(&self) -> Result<Option<NewToken>, Error> {
        if self.library.is_some() {
            return Ok(None);
        }
        let mut random = [0; 16];
        fill_random(&mut random)?;
        let so_pin = Pin::new(format!("{:032x}", u128::from_ne_bytes(random)));
        Ok(Some(NewToken { label: "keyraft".into(), so_pin }))
    }
}
