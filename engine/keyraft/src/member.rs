//! A member in this process.

use crate::link::Link;
use crate::local_member::LocalMember;
use crate::member_runtime::spawn;
use crate::setup::SetupError;
use crate::supervisor::{start_engine, supervise};
use crate::{Error, Group, blocking, recovery_key};
use keyraft_client::domain::MemberId;
use keyraft_client::failover::ClientOptions;
use keyraft_client::protocol::{Answer, ClientRequest, FailureKind};
use keyraft_engine::member::{MemberConfig, StartError};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

/// How long an invitation is valid.
const INVITATION_LIFE: Duration = Duration::from_secs(24 * 60 * 60);

/// How often [`Member::ready`] asks.
const READY_POLL: Duration = Duration::from_millis(50);

pub(crate) async fn start(config: MemberConfig, expects_recovery_key: bool) -> Result<Member, Error> {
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
