//! The settings with which a member in this process is created and started.

use super::ensure::{Ensured, NewToken, Origin, ensure_member, existing_member};
use super::handle::{Member, MemberOrigin, start};
use super::runtime::{BoxFuture, spawn, spawn_blocking, spawn_cancellable};
use super::{recovery_key, token_pin};
use crate::error::fill_random;
use crate::{Error, KmipOptions, Peers, Restored};
use keyraft_client::protocol::SecretBytes;
use keyraft_custody::admission::{Domain, Invitation, JoinSecret};
use keyraft_engine::formation::Formation;
use keyraft_engine::member::{DataDirError, FIRST_MEMBER, InitGroup, InvalidSetting, MemberConfig, data_dir};
use keyraft_engine::raft::TimingsError;
use keyraft_engine::virtual_slot::pin;
use keyraft_token::{ModuleSource, Pin, SlotChoice, TokenSettings};
use std::fmt;
use std::net::SocketAddr;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;
use std::time::Duration;
use zeroize::Zeroizing;

/// The longest election timeout. Raft computes with multiples of it.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(60 * 60);

/// The settings of a member in this process. By default, it has an embedded token in its data directory. Most programs
/// need only [`peers`](Self::peers) and [`open`](Self::open).
///
/// If the future of [`create_group`](Self::create_group), [`join`](Self::join) or [`start`](Self::start) is dropped, its
/// work continues in the background, and the member is then dropped.
///
/// ```
/// # doc_group::with_options(async |options| {
/// use std::os::unix::fs::MetadataExt;
/// use std::time::Duration;
///
/// let options = options.name("shop-1").recovery_key(std::fs::read("recovery.pem")?).user_pin("5678-user");
/// assert!(!options.exists());
/// options.create_group("shop").await?.stop().await;
/// assert!(options.exists() && options.clone().token_pin("a wrong PIN").start().await.is_err());
///
/// // These may differ at each start.
/// # let address = doc_group::address();
/// let mut settings = keyraft::TokenSettings::default();
/// settings.sessions = 8;
/// let options = options.token_settings(settings).listen(address.parse()?).timeout(Duration::from_secs(120));
/// let options = options.heartbeat_interval(Duration::from_millis(75));
/// let options = options.election_timeout(Duration::from_millis(500), Duration::from_secs(1));
/// let member = options.socket("run/keyraft.sock").socket_users([1000]).start().await?;
///
/// assert!(std::net::TcpStream::connect(address).is_ok());
/// assert_eq!(std::fs::metadata("run/keyraft.sock")?.mode() & 0o777, 0o666);
/// let login = keyraft::ConnectOptions::new().member("run/keyraft.sock").pin("5678-user");
/// assert!(keyraft::Group::connect_with(login)?.keys().await?.is_empty());
/// # Ok(()) });
/// ```
#[derive(Clone)]
pub struct MemberOptions {
    member: MemberConfig<()>,
    pin: Zeroizing<String>,
    domain: (String, Zeroizing<String>),
    recovery_key: Option<Vec<u8>>,
    may_lack_recovery_key: bool,
    user_pin: Option<Zeroizing<String>>,
    is_locked: bool,
    pub(crate) accepted_tokens: Vec<String>,
    pub(crate) accepts_unconfirmed_backup: bool,
    timeout: Option<Duration>,
    pub(super) peers: Option<Peers>,
    /// The file and the private recovery key of `restore_if_empty`.
    pub(super) backup: Option<(PathBuf, Zeroizing<Vec<u8>>)>,
}

// The settings have room for shared objects of the program `keyraft` and of simulations, which no option sets.
impl UnwindSafe for MemberOptions {}
impl RefUnwindSafe for MemberOptions {}

/// Without the secrets.
impl fmt::Debug for MemberOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MemberConfig { dir, name, advertise, .. } = &self.member;
        f.debug_struct("MemberOptions")
            .field("dir", dir)
            .field("name", name)
            .field("address", advertise)
            .finish_non_exhaustive()
    }
}

impl MemberOptions {
    /// A member with this data directory, which other members reach at `address` (`host:port`). It listens on that address,
    /// or on all interfaces if `host` is a name, unless [`MemberOptions::listen`] sets another.
    pub fn new(dir: impl Into<PathBuf>, address: impl Into<String>) -> Self {
        Self {
            member: MemberConfig::new(dir.into(), address.into()),
            pin: Zeroizing::default(),
            domain: (String::new(), Zeroizing::default()),
            recovery_key: None,
            may_lack_recovery_key: false,
            user_pin: None,
            is_locked: false,
            accepted_tokens: Vec::new(),
            accepts_unconfirmed_backup: false,
            timeout: None,
            peers: None,
            backup: None,
        }
    }

    /// Sets the name that status and logs show. The default is the address.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.member.name = name.into();
        self
    }

    /// Uses the initialised token with this label in a PKCS#11 library, instead of the embedded one.
    ///
    /// [Stop](Member::stop) such a member before the program exits. Some libraries, such as SoftHSM, crash if the process
    /// exits during one of their calls.
    #[must_use]
    pub fn token_library(mut self, path: impl Into<PathBuf>, label: impl Into<String>) -> Self {
        self.member.token.source = ModuleSource::Library { path: path.into() };
        self.member.token.slot = SlotChoice::Label(label.into());
        self
    }

    /// Like [`MemberOptions::token_library`], but selects the token by the number of its slot.
    #[must_use]
    pub fn token_slot(mut self, path: impl Into<PathBuf>, slot: u64) -> Self {
        self.member.token.source = ModuleSource::Library { path: path.into() };
        self.member.token.slot = SlotChoice::Number(slot);
        self
    }

    /// Sets what only some devices need: a string for C_Initialize, timeouts, sessions and the dialect.
    #[must_use]
    pub fn token_settings(mut self, settings: TokenSettings) -> Self {
        self.member.token.settings = settings;
        self
    }

    /// Sets the user PIN of the token. An embedded token is created with it, and needs none if the member has
    /// [peers](MemberOptions::peers).
    #[must_use]
    pub fn token_pin(self, pin: impl Into<String>) -> Self {
        Self { pin: Zeroizing::new(pin.into()), ..self }
    }

    /// Sets the cloning domain: its name, and a secret of at least 16 bytes. Only members with the same domain receive
    /// the group's keys. A member that has [peers](MemberOptions::peers) needs none.
    #[must_use]
    pub fn domain(self, name: impl Into<String>, secret: impl Into<String>) -> Self {
        Self { domain: (name.into(), Zeroizing::new(secret.into())), ..self }
    }

    /// Sets the public recovery key of a new group: RSA of 2048 to 4096 bits, as `openssl rsa -pubout` writes it, in PEM
    /// or DER. [`create_recovery_key`](crate::create_recovery_key) makes one. Its private key restores backups, and belongs
    /// on no member.
    ///
    /// An existing group gets one only by [`Admin::add_recovery_key`](crate::Admin::add_recovery_key). A member that is
    /// given one logs the warning KR2306 if its group has none.
    #[must_use]
    pub fn recovery_key(self, public_key: impl Into<Vec<u8>>) -> Self {
        Self { recovery_key: Some(public_key.into()), ..self }
    }

    /// Allows a new group although no [`MemberOptions::recovery_key`] is set. It has no backups, and its keys are lost
    /// with its tokens.
    #[must_use]
    pub fn without_recovery_key(self) -> Self {
        Self { may_lack_recovery_key: true, ..self }
    }

    /// Sets the user PIN of a new group's partition `default`, with which clients [log in](crate::ConnectOptions::pin).
    /// Without one, only operators can use the keys. Only the creation of a group uses this.
    #[must_use]
    pub fn user_pin(self, pin: impl Into<String>) -> Self {
        Self { user_pin: Some(Zeroizing::new(pin.into())), ..self }
    }

    /// Makes a new group a locked one, whose locked keys cannot be taken from a suitable HSM. It needs a
    /// [recovery key](MemberOptions::recovery_key), with which an operator admits each new member or token in a ceremony.
    ///
    /// The group cannot be unlocked later. Only the creation of a group uses this, so it locks no existing group.
    ///
    /// ```
    /// # doc_group::with_options(async |options| {
    /// let options = options.recovery_key(std::fs::read("recovery.pem")?);
    /// // Keys can be taken from the embedded token, so a locked group refuses it.
    /// let refused = options.locked().create_group("shop").await.unwrap_err();
    /// assert!(refused.to_string().contains("accept_token"));
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn locked(self) -> Self {
        Self { is_locked: true, ..self }
    }

    /// Lets a new [locked](MemberOptions::locked) group accept the token of the member with this name, even if keys can be
    /// taken from it, as from the embedded token. Call it for each such member, including those that join later.
    #[must_use]
    pub fn accept_token(mut self, member: impl Into<String>) -> Self {
        self.accepted_tokens.push(member.into());
        self
    }

    /// Listens on this address, for example in a container or behind NAT. Others are still told the address that
    /// [`MemberOptions::new`] was given.
    #[must_use]
    pub fn listen(mut self, address: SocketAddr) -> Self {
        self.member.listen = address;
        self
    }

    /// Sets the path of the Unix socket. The default is `keyraft.sock` in the data directory, which only its owner can
    /// enter. If that path has more than 107 bytes, callers need a shorter one to it, such as a relative path.
    #[must_use]
    pub fn socket(mut self, path: impl Into<PathBuf>) -> Self {
        self.member.socket = path.into();
        self
    }

    /// Lets the users with these ids use the [socket](MemberOptions::socket), which must be in a directory that they can
    /// enter. They log in with a PIN. Root and the program's own user may always use it, and are operators.
    #[must_use]
    pub fn socket_users(mut self, users: impl IntoIterator<Item = u32>) -> Self {
        self.member.socket_users = users.into_iter().collect();
        self
    }

    /// Opens a KMIP port.
    #[must_use]
    pub fn kmip(mut self, kmip: KmipOptions) -> Self {
        self.member.ports = vec![kmip.0];
        self
    }

    /// Sets the interval of Raft's heartbeats, which is 50 ms by default. It may be at most half of the shortest
    /// [election timeout](MemberOptions::election_timeout).
    #[must_use]
    pub fn heartbeat_interval(mut self, heartbeat: Duration) -> Self {
        self.member.timings.heartbeat = heartbeat;
        self
    }

    /// Sets the range of Raft's election timeout, which is 150 to 300 ms by default. A silent primary is replaced after
    /// at most about twice `max`. Longer times suit distant sites. Members may have different times.
    #[must_use]
    pub fn election_timeout(mut self, min: Duration, max: Duration) -> Self {
        (self.member.timings.election_min, self.member.timings.election_max) = (min, max);
        self
    }

    /// Sets the time after which a call of [`Member::group`] or [`Member::partition`] fails, including its
    /// [wait behind other calls](crate::Group#simultaneous-calls). The default is 20 seconds, or more if the
    /// [token's timeouts](MemberOptions::token_settings) need that.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// True if the data directory contains a member, which [`MemberOptions::start`] starts.
    pub fn exists(&self) -> bool {
        !matches!(data_dir::load(&self.member.dir), Err(DataDirError::Empty(_)))
    }

    /// Creates a group with this member, starts it, and waits until it serves.
    /// It needs a [`MemberOptions::recovery_key`], or else [`MemberOptions::without_recovery_key`].
    ///
    /// # Errors
    /// The data directory already contains a member, or an option is missing or wrong. After an interruption, the same
    /// call continues. It is refused if the group exists by then, and has another label, PIN, recovery key or locking.
    pub async fn create_group(&self, label: impl Into<String>) -> Result<Member, Error> {
        let (config, group) = (self.config_without_peers()?, self.new_group(label.into())?);
        self.check_recovery_choice()?;
        self.bring_up(config, Origin::NewGroup(group), None).await
    }

    /// Joins the group of [`Member::invite`] or `keyraft invite`, and starts this member.
    ///
    /// ```
    /// # doc_group::with_member(async |first| {
    /// # let options = doc_group::options("b");
    /// first.group().generate(keyraft::KeySpec::aes(256).label("orders")).await?;
    /// let second = options.join(&first.invite().await?).await?;
    /// second.ready().await?;
    /// assert!(second.group().find("orders").await.is_ok());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`MemberOptions::create_group`], or the group refuses the invitation, or an interrupted call has already
    /// joined another group.
    pub async fn join(&self, invitation: &str) -> Result<Member, Error> {
        let config = self.config_without_peers()?;
        let invitation = Invitation::parse(invitation).map_err(|error| Error::Refused(error.to_string()))?;
        self.bring_up(config, Origin::Invitation(invitation), None).await
    }

    /// Starts the member in the data directory.
    ///
    /// Its group keeps the recovery key, the locking and the user PIN that it has, whatever these options say. A call of
    /// [`MemberOptions::create_group`] that has failed may have created the group already. So if you change one of these
    /// options after such a failure, call `create_group` again, which compares them.
    ///
    /// # Errors
    /// There is none, another process runs it, its token or disk does not work, or its peers
    /// [have another group](MemberOptions::open).
    pub async fn start(&self) -> Result<Member, Error> {
        let (config, formation) = self.resolve_existing().await?;
        self.run(config, formation, MemberOrigin::Existing).await
    }

    /// The checked settings and peers. The peers' secret gives a domain and a PIN, unless these options have their own.
    pub(crate) async fn resolve(&self) -> Result<(MemberConfig, Option<Formation>), Error> {
        let Some(peers) = self.peers.clone() else { return Ok((self.config()?, None)) };
        let options = self.clone();
        spawn_blocking(move || {
            let formation = peers.formation(&options.member.advertise)?;
            let options = options.or_domain_of(&formation.secret);
            let mut config = options.config()?;
            if options.stores_pin() {
                let pin = token_pin::load_or_create(&config, &formation.secret, || peers.previous())?;
                config.token.pin = Some(Pin::new(pin.to_string()));
            }
            Ok((config, Some(formation)))
        })
        .await
    }

    /// The same for a directory that must have a member. Nothing is written to another one.
    pub(crate) async fn resolve_existing(&self) -> Result<(MemberConfig, Option<Formation>), Error> {
        if self.peers.is_none() {
            self.config()?;
        }
        existing_member(&self.member.dir)?;
        self.resolve().await
    }

    /// A new group or an invitation would bypass the peers, which may have a group.
    fn config_without_peers(&self) -> Result<MemberConfig, Error> {
        match self.peers {
            Some(_) => Err(Error::Refused("a member with MemberOptions::peers is started by open".into())),
            None => self.config(),
        }
    }

    fn stores_pin(&self) -> bool {
        self.pin.is_empty() && self.peers.is_some() && self.member.module().is_none()
    }

    /// `open` does not demand a decision about backups, and so warns until there is one.
    fn expects_recovery_key(&self) -> bool {
        self.recovery_key.is_some() || self.peers.is_some() && !self.may_lack_recovery_key
    }

    /// Gives the data directory its member, and starts that.
    pub(crate) async fn bring_up(
        &self,
        config: MemberConfig,
        origin: Origin,
        formation: Option<Formation>,
    ) -> Result<Member, Error> {
        let (options, token) = (self.clone(), self.new_token()?);
        let is_alone = matches!(origin, Origin::NewGroup(_) | Origin::Backup(..));
        let waits_for_peers = matches!(origin, Origin::Peers(..));
        let task = async move {
            let origin = match Box::pin(ensure_member(&config, token.as_ref(), origin)).await? {
                Ensured { existed: true, .. } => MemberOrigin::Existing,
                Ensured { restored: Some(report), .. } => {
                    MemberOrigin::Restored(Box::new(Restored::new(&report)))
                }
                Ensured { member: FIRST_MEMBER, .. } => MemberOrigin::Created,
                _ => MemberOrigin::Joined,
            };
            let member = options.run(config, formation, origin).await?;
            if is_alone {
                member.wait_for_new_group().await;
            } else if waits_for_peers {
                member.wait_until_formed().await?;
            }
            Ok(member)
        };
        let running = if waits_for_peers { spawn_cancellable(task) } else { spawn(task) };
        running.await
    }

    /// Starts the member that the data directory has. A member starts tasks of its own, so this is not cancelled.
    pub(super) fn run(
        &self,
        config: MemberConfig,
        formation: Option<Formation>,
        origin: MemberOrigin,
    ) -> BoxFuture<Result<Member, Error>> {
        let (timeout, expects_recovery_key) = (self.call_timeout(), self.expects_recovery_key());
        let secret = formation.as_ref().filter(|_| self.stores_pin()).map(|it| it.secret.clone());
        match &origin {
            MemberOrigin::Existing => {}
            MemberOrigin::Created => tracing::info!("this member has created a new, empty group"),
            MemberOrigin::Joined => tracing::info!("this member has joined its group"),
            MemberOrigin::Restored(_) => tracing::info!("this member has restored its group from a backup"),
        }
        spawn(async move {
            let member = start(config.clone(), formation, timeout, expects_recovery_key, origin).await?;
            // Until here, a deployment that fails can go back to the previous secret.
            if let Some(secret) = secret
                && let Err(error) = spawn_blocking(move || token_pin::follow_secret(&config, &secret)).await
            {
                member.stop().await;
                return Err(error);
            }
            Ok(member)
        })
    }

    pub(crate) fn has_domain(&self) -> bool {
        !self.domain.0.is_empty() || !self.domain.1.is_empty()
    }

    fn or_domain_of(self, secret: &JoinSecret) -> Self {
        if self.has_domain() {
            self
        } else {
            Self { domain: ("keyraft".into(), secret.default_domain_secret()), ..self }
        }
    }

    pub(crate) fn new_group(&self, label: String) -> Result<InitGroup, Error> {
        let user_pin = self.user_pin.as_ref().map(|pin| SecretBytes(Zeroizing::new(pin.as_bytes().to_vec())));
        let checked = user_pin.as_ref().map_or(Ok(()), pin::check_new);
        checked.map_err(|error| Error::Refused(format!("MemberOptions::user_pin: {error}")))?;
        if !self.is_locked && !self.accepted_tokens.is_empty() {
            return Err(Error::Refused("MemberOptions::accept_token needs MemberOptions::locked".into()));
        }
        let parse = |key| recovery_key::parse(key, "MemberOptions::recovery_key");
        Ok(InitGroup {
            label,
            recovery_key: self.recovery_key.as_deref().map(parse).transpose()?,
            user_pin,
            locked: self.is_locked,
            accepted_tokens: self.accepted_tokens.clone(),
            ..InitGroup::default()
        })
    }

    /// Refuses a new group whose lack of backups nobody has chosen.
    pub(crate) fn check_recovery_choice(&self) -> Result<(), Error> {
        if self.recovery_key.is_some() || self.may_lack_recovery_key {
            return Ok(());
        }
        Err(recovery_key::missing())
    }

    fn call_timeout(&self) -> Duration {
        self.timeout.unwrap_or_else(|| self.member.token.settings.timeouts.change())
    }

    /// What is wrong, under the name of its option.
    fn find_mistake(&self) -> Option<String> {
        let timings = self.member.timings;
        let mut checked = self.member.clone();
        // The program has not asked for the default socket, so that must not limit the path of its directory.
        if checked.socket == MemberConfig::new(checked.dir.clone(), String::new()).socket {
            checked.socket = PathBuf::new();
        }
        let why = match checked.check() {
            Err(InvalidSetting::Advertise) => {
                return Some(format!("'{}' is not host:port", self.member.advertise));
            }
            Err(InvalidSetting::PortName(_, name)) => {
                return Some(format!(
                    "KmipOptions::host_name: '{name}' is neither a host name nor an IP address"
                ));
            }
            Err(InvalidSetting::Socket(error)) => format!("socket: {error}"),
            Err(InvalidSetting::Token(name, valid)) => format!("token_settings: for {name}, use {valid}"),
            _ if self.timeout == Some(Duration::ZERO) => "timeout is 0".into(),
            _ if timings.heartbeat.as_millis() == 0 => "heartbeat_interval is less than 1 ms".into(),
            _ if timings.election_max > ELECTION_TIMEOUT_MAX => {
                "election_timeout is more than an hour".into()
            }
            Err(InvalidSetting::Timings(TimingsError::ElectionMinTooShort)) => {
                "election_timeout: min is less than twice the heartbeat interval".into()
            }
            Err(InvalidSetting::Timings(TimingsError::ElectionMaxTooShort)) => {
                "election_timeout: max is not greater than min".into()
            }
            Ok(()) if self.member.module().is_none() && !cfg!(feature = "embedded-token") => {
                let why = "this program has no embedded token: name a token with MemberOptions::token_library, \
                           or enable keyraft's feature 'embedded-token'";
                return Some(why.into());
            }
            Ok(()) if self.pin.is_empty() && !self.stores_pin() => "token_pin is missing".into(),
            Ok(()) => return None,
        };
        Some(format!("MemberOptions::{why}"))
    }

    fn config(&self) -> Result<MemberConfig, Error> {
        if !self.has_domain() {
            let why = "MemberOptions::domain is missing: set it, or give the member MemberOptions::peers";
            return Err(Error::Refused(why.into()));
        }
        let (name, secret) = &self.domain;
        let domain = Domain::new(name.clone(), Zeroizing::new(secret.as_bytes().to_vec()))
            .map_err(|error| Error::Refused(format!("MemberOptions::domain: {error}")))?;
        match self.find_mistake() {
            Some(why) => Err(Error::Refused(why)),
            None => Ok(self.member.clone().complete(Some(Pin::new(self.pin.to_string())), domain)),
        }
    }

    /// An embedded token is created with a random PIN of the security officer, which nobody needs: if the token is lost,
    /// a new one receives the keys from the group.
    pub(super) fn new_token(&self) -> Result<Option<NewToken>, Error> {
        if self.member.module().is_some() {
            return Ok(None);
        }
        Ok(Some(NewToken { label: "keyraft".into(), so_pin: Pin::new(random_secret()?) }))
    }
}

/// 128 random bits as text.
pub(super) fn random_secret() -> Result<String, Error> {
    let mut random = Zeroizing::new([0; 16]);
    fill_random(&mut *random)?;
    Ok(data_encoding::HEXLOWER.encode(&*random))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The runtime of a test has one thread.
    #[tokio::test]
    async fn repeated_setup_lets_the_tasks_of_the_failed_one_end() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let options = MemberOptions::new(dir.path().join("a"), doc_group::address()).name("a");
        let options = options.token_pin("1234-token").domain("tests", "a secret that all members share");
        let (config, token) =
            (options.config().expect("is complete"), options.new_token().expect("has a PIN"));
        let create = |locked| {
            let group = InitGroup { label: "test".into(), locked, ..InitGroup::default() };
            ensure_member(&config, token.as_ref(), Origin::NewGroup(group))
        };
        create(true).await.expect_err("has no recovery key");
        let lock = keyraft_storage::Storage::lock(&config.dir).expect("is free");
        tokio::spawn(async move { drop(lock) });
        create(false).await.expect("continues");
    }
}
