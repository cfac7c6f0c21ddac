//! A member in this process.

use super::ensure::SetupError;
use super::local_member::LocalMember;
use super::recovery_key;
use super::runtime::{spawn, spawn_cancellable};
use super::second_group::reason_to_stop;
use super::supervisor::{start_engine, supervise};
use crate::calls::Link;
use crate::{Error, Group, Restored, blocking};
use keyraft_client::domain::MemberId;
use keyraft_client::events::Event;
use keyraft_client::failover::ClientOptions;
use keyraft_client::protocol::{Answer, ClientRequest, FailureKind, MemberStatus, typed};
use keyraft_engine::formation::Formation;
use keyraft_engine::member::{MemberConfig, StartError, short_pin_note};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OnceCell, oneshot, watch};
use tokio::task::JoinSet;

/// How long an invitation is valid.
const INVITATION_LIFE: Duration = Duration::from_secs(24 * 60 * 60);

/// How often [`Member::ready`] asks.
const READY_POLL: Duration = Duration::from_millis(20);

/// How long a member waits until the group lists its address. That never happens if the others reach it only at another.
const ANNOUNCEMENT_WAIT_MAX: Duration = Duration::from_secs(10);

/// `timeout` is that of the calls of its groups.
pub(crate) async fn start(
    config: MemberConfig,
    formation: Option<Formation>,
    timeout: Duration,
    expects_recovery_key: bool,
    origin: MemberOrigin,
) -> Result<Member, Error> {
    // A library may hang in C_Initialize.
    let limit = config.token.settings.timeouts.open;
    let (engine, disk_full) =
        tokio::time::timeout(limit, start_engine(&config, &formation)).await.map_err(|_| {
            Error::Member(format!(
                "the member has not opened its token and its store within {} ms: check the token, or raise \
             TokenTimeouts::open",
                limit.as_millis()
            ))
        })??;
    // It listens before it asks, so of two members that start at once, at least one notices the other.
    let monitor = engine.monitor();
    if let Some(reason) = reason_to_stop(&monitor, &config, formation.as_ref(), true).await {
        engine.stop().await;
        return Err(Error::Refused(reason));
    }
    if let Some(note) = short_pin_note(&config.token) {
        tracing::info!(code = Event::CheckWarning.code(), "{note}");
    }
    let local = LocalMember::new(&engine);
    let group = local_group(&local, timeout, None)?;
    let (id, address, mut supervisor) = (engine.member(), config.advertise.clone(), JoinSet::new());
    let ((failed, failure), (stop, stopped)) = (watch::channel(None), oneshot::channel());
    supervisor.spawn(supervise((engine, disk_full), config, formation, local.clone(), failed, stopped));
    if expects_recovery_key {
        // The start must not wait for a quorum.
        let local = local.clone();
        supervisor.spawn(async move {
            if matches!(has_recovery_key(local, id).await, Ok(false)) {
                recovery_key::warn_of_absence();
            }
        });
    }
    let running = Mutex::new(Some(Running { supervisor, stop }));
    let announced = OnceCell::new();
    Ok(Member(Arc::new(Shared { id, origin, address, announced, running, failure, local, group, timeout })))
}

/// Waits until the member's own row in the member list is as expected.
async fn wait_until_listed(
    local: LocalMember,
    me: MemberId,
    is_expected: impl Fn(&MemberStatus) -> bool,
) -> Result<(), Error> {
    loop {
        match local.call(ClientRequest::Status).await {
            Ok(Answer::Status(status))
                if status.members.iter().any(|row| row.member == me && is_expected(row)) =>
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
    wait_until_listed(local.clone(), me, |row| row.in_sync).await?;
    let status = typed::backup_status();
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
            SetupError::Start(error @ StartError::TokenNotAccepted { .. }) => {
                Self::Member(format!("{error}, or in a program with MemberOptions::accept_token"))
            }
            SetupError::Start(
                error @ (StartError::CreatedOtherwise { .. } | StartError::JoinedOtherGroup { .. }),
            ) => Self::Refused(error.to_string()),
            SetupError::Start(StartError::OnlyVoter(_) | StartError::QuorumReachable(_)) => Self::Refused(
                "the group has not lost its majority, so nothing was changed: start this member as usual"
                    .into(),
            ),
            error => Self::Member(error.to_string()),
        }
    }
}

/// What the call that has started a member did to get its group.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum MemberOrigin {
    /// The data directory had the member already.
    Existing,
    /// It has created a new, empty group.
    Created,
    /// It has joined a group.
    Joined,
    /// It has restored a backup, so the group lacks all later changes.
    Restored(Box<Restored>),
}

/// A member that runs in this process. Clones refer to the same member. If the last one is dropped, the member ends like
/// a process that was killed, and can be started again.
///
/// If its token goes away, it opens the token anew when that returns. For that, it may finalise and initialise the
/// token's library, unless the program has initialised the library first. If its disk becomes full, it keeps using its
/// keys, and takes data again when there is free space.
///
/// It logs through the program's global subscriber of the crate `tracing`, and logs nothing while it is idle. The
/// errors of openraft arrive there too. Its other messages arrive only if DEBUG is enabled for the target `openraft`.
///
/// ```
/// # doc_group::with_member(async |member| {
/// member.ready().await?;
/// assert!(member.has_recovery_key().await?, "this group has no backups");
/// assert_ne!(member.invite().await?, member.invite().await?, "each new member needs its own");
///
/// member.partition("default")?.generate(keyraft::KeySpec::aes(256).label("orders")).await?;
/// assert!(member.group().find("orders").await.is_ok());
/// assert!(member.partition("unknown")?.find("orders").await.is_err());
///
/// member.clone().stop().await;
/// assert_eq!(member.failed().await, "the member was stopped");
/// assert!(member.ready().await.is_err() && member.group().keys().await.is_err());
/// # Ok(()) });
/// ```
#[derive(Clone)]
pub struct Member(Arc<Shared>);

struct Shared {
    id: MemberId,
    origin: MemberOrigin,
    /// The address that it advertises.
    address: String,
    /// Set when the wait for its announcement has ended.
    announced: OnceCell<()>,
    /// Locked during the shutdown, so that each clone that stops the member waits for its end.
    running: Mutex<Option<Running>>,
    failure: watch::Receiver<Option<String>>,
    local: LocalMember,
    group: Group,
    timeout: Duration,
}

struct Running {
    /// Dropped before `stop`, so that the member ends without a shutdown.
    supervisor: JoinSet<()>,
    stop: oneshot::Sender<()>,
}

/// Ends the requests of keys that outlive their member.
impl Drop for Shared {
    fn drop(&mut self) {
        self.local.stop();
        self.local.cancel_requests();
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("id", &format_args!("{}", self.0.id)).finish_non_exhaustive()
    }
}

impl Member {
    /// The keys of its group. Operations run in its own token, or at another member if that fails.
    pub fn group(&self) -> &Group {
        &self.0.group
    }

    /// How it got its group at this start. Only the peer whose address comes first in alphabetical order creates or
    /// restores a group. The others join it.
    pub fn origin(&self) -> &MemberOrigin {
        &self.0.origin
    }

    /// Like [`Member::group`], for another partition than `default`.
    ///
    /// # Errors
    /// The name is invalid. A partition that does not exist is reported when a key is used.
    pub fn partition(&self, name: &str) -> Result<Group, Error> {
        local_group(&self.0.local, self.0.timeout, Some(name))
    }

    /// Resolves when this member has all keys of the group and serves. Before that, the others execute its operations.
    /// After a start at a new address, it also waits up to 10 seconds until the group lists that address, which invitations
    /// and new credentials then name.
    ///
    /// In a locked group, a new member gets the keys only by an operator's ceremony. The commands reach it with
    /// `--socket` and its [socket](crate::MemberOptions::socket).
    ///
    /// # Errors
    /// The member was stopped, or has [failed](Member::failed).
    pub async fn ready(&self) -> Result<(), Error> {
        spawn_cancellable(self.wait_until_serving()).await?;
        self.wait_until_announced().await
    }

    /// After a start, the stored state lists a member as in sync before a quorum has confirmed it and it serves.
    fn wait_until_serving(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        let (local, me, mut failure) = (self.0.local.clone(), self.0.id, self.0.failure.clone());
        async move {
            let failed = async { failure.wait_for(Option::is_some).await.ok()?.clone() };
            tokio::select! {
                serving = wait_until_listed(local.clone(), me, |row| row.in_sync && local.serves()) => serving,
                Some(reason) = failed => Err(Error::Member(reason)),
            }
        }
    }

    /// Lets the only member of a new group begin to serve. If that takes too long, the status says why. It is no error,
    /// because the group exists, and cannot be created again.
    pub(crate) async fn wait_for_new_group(&self) {
        let (serving, limit) = (self.wait_until_serving(), self.0.timeout);
        let _ =
            spawn_cancellable(async move { tokio::time::timeout(limit, serving).await.unwrap_or(Ok(())) })
                .await;
    }

    /// Waits until all peers of a new group have joined.
    pub(crate) async fn wait_until_formed(&self) -> Result<(), Error> {
        while !self.0.local.is_formed() {
            if let Ok(reason) = tokio::time::timeout(READY_POLL, self.failed()).await {
                return Err(Error::Member(reason));
            }
        }
        Ok(())
    }

    async fn wait_until_announced(&self) -> Result<(), Error> {
        let (local, address) = (self.0.local.clone(), self.0.address.clone());
        let listed = wait_until_listed(local, self.0.id, move |row| row.address == address);
        let limited = async { tokio::time::timeout(ANNOUNCEMENT_WAIT_MAX, listed).await.unwrap_or(Ok(())) };
        self.0.announced.get_or_try_init(|| spawn_cancellable(limited)).await.copied()
    }

    /// True if its group has a recovery key, and so can have backups. Waits until this member is in sync.
    ///
    /// # Errors
    /// The member was stopped.
    pub async fn has_recovery_key(&self) -> Result<bool, Error> {
        spawn_cancellable(has_recovery_key(self.0.local.clone(), self.0.id)).await
    }

    /// An invitation for one new member, valid for a day. It is a secret.
    ///
    /// # Errors
    /// There is no quorum.
    pub async fn invite(&self) -> Result<String, Error> {
        self.wait_until_announced().await?;
        let options = crate::InviteOptions::new().life(INVITATION_LIFE);
        Ok(self.group().admin().invite(options).await?.to_string())
    }

    /// Resolves with the reason when the member cannot continue, for example because its disk has failed or its
    /// peers [have another group](crate::MemberOptions::open), or when a clone has stopped it.
    pub async fn failed(&self) -> String {
        let mut failure = self.0.failure.clone();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.unwrap_or_else(|| match self.0.local.is_stopped() {
            true => "the member was stopped".into(),
            false => "the member has ended unexpectedly".into(),
        })
    }

    /// Shuts the member down, for all clones. The others continue without it. When this returns, the data directory can
    /// be used again. The shutdown continues if the future is dropped.
    pub async fn stop(self) {
        self.0.local.stop();
        spawn(async move {
            let mut running = self.0.running.lock().await;
            if let Some(Running { supervisor, stop }) = running.take() {
                // This fails if the member has ended already.
                let _ = stop.send(());
                supervisor.join_all().await;
            }
        })
        .await;
    }
}
