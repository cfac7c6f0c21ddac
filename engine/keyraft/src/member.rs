//! A member in this process.

use crate::error::fill_random;
use crate::link::Link;
use crate::local_member::LocalMember;
use crate::member_runtime::spawn;
use crate::setup::{self, NewToken, SetupError};
use crate::supervisor::{start_engine, supervise};
use crate::{Error, Group, blocking, recovery_key};
use keyraft_client::domain::MemberId;
use keyraft_client::failover::ClientOptions;
use keyraft_client::protocol::{Answer, ClientRequest, FailureKind};
use keyraft_custody::admission::{Domain, Invitation};
use keyraft_engine::member::{DataDirError, InitGroup, MemberConfig, StartError, data_dir};
use keyraft_engine::raft::Timings;
use keyraft_token::{ModuleSource, Pin, SlotChoice, TokenConfig, TokenSettings};
use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use zeroize::Zeroizing;

/// How long an invitation is valid.
const INVITATION_LIFE: Duration = Duration::from_secs(24 * 60 * 60);

/// How often [`Member::ready`] asks.
const READY_POLL: Duration = Duration::from_millis(50);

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

async fn start(config: MemberConfig, expects_recovery_key: bool) -> Result<Member, Error> {
    let engine = start_engine(&config).await?;
    let local = LocalMember::new(engine.service());
    let timeout = config.token.settings.timeouts.change();
    let group = local_group(&local, timeout, None)?;
    let (id, mut supervisor) = (engine.member(), JoinSet::new());
    let ((failed, failure), (stop, stopped)) = (watch::channel(None), oneshot::channel());
    supervisor.spawn(supervise(engine, config, local.clone(), failed, stopped));
    if expects_recovery_key {
        // The start must not wait for a quorum.
        let local = local.clone();
        supervisor.spawn(async move {
            if matches!(has_recovery_key(local, id).await, Ok(false)) {
                recovery_key::warn_of_absence();
            }
        });
    }
    Ok(Member { id, supervisor, stop, failure, local: StopOnDrop(local), group, timeout })
}

async fn wait_in_sync(local: LocalMember, me: MemberId) -> Result<(), Error> {
    loop {
        match local.call(ClientRequest::Status).await {
            Ok(Answer::Status(status))
                if status.members.iter().any(|row| row.member == me && row.in_sync) =>
            {
                return Ok(());
            }
            Err(error) if error.kind != FailureKind::Busy => return Err(error.into()),
            _ => tokio::time::sleep(READY_POLL).await,
        }
    }
}

/// The state of a member that has just started may still be empty.
async fn has_recovery_key(local: LocalMember, me: MemberId) -> Result<bool, Error> {
    wait_in_sync(local.clone(), me).await?;
    let status = keyraft_client::protocol::typed::backup_status();
    Ok(local.call(status.request).await.and_then(status.read)?.has_recovery_key)
}

fn local_group(local: &LocalMember, timeout: Duration, partition: Option<&str>) -> Result<Group, Error> {
    Ok(blocking::Group::new(Link::Member(local.clone()), ClientOptions::new(1, timeout), None, partition)?
        .into())
}

impl From<SetupError> for Error {
    fn from(error: SetupError) -> Self {
        match error {
            SetupError::Start(StartError::Group(failure)) => failure.into(),
            error => Self::Member(error.to_string()),
        }
    }
}

/// A member that runs in this process. If it is dropped, it ends like a process that was killed, and can be started
/// again. If its token goes away, it opens the token anew when that returns. For that, it may finalise and initialise the
/// token's library, unless the program has initialised the library first.
///
/// ```no_run
/// # async fn example(member: keyraft::Member) -> Result<(), keyraft::Error> {
/// member.ready().await?;
/// let invitation = member.invite().await?;
/// println!("give this secret to a new member: {invitation}");
/// let reason = member.failed().await;
/// println!("the member cannot continue: {reason}");
/// member.stop().await;
/// # Ok(())
/// # }
/// ```
pub struct Member {
    id: MemberId,
    /// Dropped before `stop`, so that the member ends without a shutdown.
    supervisor: JoinSet<()>,
    stop: oneshot::Sender<()>,
    failure: watch::Receiver<Option<String>>,
    local: StopOnDrop,
    group: Group,
    timeout: Duration,
}

/// Ends the requests of keys that outlive their member.
struct StopOnDrop(LocalMember);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl Member {
    /// The keys of its group. Operations run in its own token, or at another member if that fails.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Like [`Member::group`], for another partition than `default`.
    ///
    /// # Errors
    /// The name is invalid. A partition that does not exist is reported when a key is used.
    pub fn partition(&self, name: &str) -> Result<Group, Error> {
        local_group(&self.local.0, self.timeout, Some(name))
    }

    /// Resolves when this member has all keys of the group and serves. Before that, the others execute its operations.
    ///
    /// In a locked group, a new member gets the keys only by an operator's ceremony. The commands reach it with
    /// `--socket` and the file `keyraft.sock` in its data directory.
    ///
    /// # Errors
    /// The member was stopped.
    pub async fn ready(&self) -> Result<(), Error> {
        spawn(wait_in_sync(self.local.0.clone(), self.id)).await
    }

    /// True if its group has a recovery key, and so can have backups. Waits like [`Member::ready`].
    ///
    /// # Errors
    /// The member was stopped.
    pub async fn has_recovery_key(&self) -> Result<bool, Error> {
        spawn(has_recovery_key(self.local.0.clone(), self.id)).await
    }

    /// An invitation for one new member, valid for a day. It is a secret.
    ///
    /// # Errors
    /// There is no quorum.
    pub async fn invite(&self) -> Result<String, Error> {
        let local = self.local.0.clone();
        let role = keyraft_client::domain::ServingRole::Active;
        let invite = keyraft_client::protocol::typed::invite(INVITATION_LIFE.as_secs(), role);
        Ok(spawn(async move { local.call(invite.request).await.and_then(invite.read) }).await?)
    }

    /// Resolves with the reason when the member cannot continue, for example because its disk has failed.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.clone();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.unwrap_or_else(|| "the member has ended unexpectedly".into())
    }

    /// Shuts the member down. The others continue without it.
    pub async fn stop(self) {
        drop(self.local);
        // This fails if the member has ended already.
        let _ = self.stop.send(());
        spawn(self.supervisor.join_all()).await;
    }
}
