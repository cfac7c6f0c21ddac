//! The one way to bring up a member. `setup`, `init`, `join`, `backup restore` and `MemberOptions` all end in
//! [`ensure_member`], with the same settings that later start the member. They differ only in its [`Origin`].
//!
//! A new member consists of a token, a store and the file `identity`. No transaction spans a device, a disk and a remote
//! group, so the call is repeatable instead: after an error or a crash, the same call continues. Two files say how far
//! an earlier one has come:
//!
//! - `attempt` is written before anything else. It names the token that the call creates, and has the TLS key with which
//!   it joins. Only what this file accounts for is ever reused or deleted, so another member's token or store is refused
//!   and stays as it is. It is removed when the caller has reported success, or when the member starts.
//! - `identity` is written last, and means that the member exists.
//!
//! With both files, the earlier call has done its work, but its caller may not know. The repetition then succeeds only if
//! it asks for the same group. Peers are the exception, because they make this call at every start: any member of the
//! directory satisfies it. A backup is the opposite, and never accepts a member that exists, which may be from another
//! backup.

use keyraft_client::domain::{GroupId, MemberId};
use keyraft_client::events::Event;
use keyraft_custody::admission::Invitation;
use keyraft_engine::formation::Formation;
use keyraft_engine::member::data_dir::{self, removed};
use keyraft_engine::member::{
    self, DataDirError, Found, InitGroup, JoinReport, MemberConfig, RestoreReport, SetupAttempt, StartError,
    VerifiedBackup, setup_attempt,
};
use keyraft_engine::transport::Pinned;
use keyraft_storage::{Storage, StorageError};
use keyraft_token::{ModuleSource, Pin, TokenConfig, finish_initialize, refuse_existing};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a start waits for the peers. A member must also start while all others are down.
const REMOVAL_CHECK: Duration = Duration::from_secs(3);

/// Where a member gets its group from.
pub enum Origin {
    /// It creates one.
    NewGroup(InitGroup),
    /// It joins the group that has invited it.
    Invitation(Invitation),
    /// It joins the group of its peers, and waits for them without a limit. With the settings of a new group, it may create
    /// that if no peer has one.
    Peers(Formation, Option<InitGroup>),
    /// It continues the group of a backup alone. With peers, it first waits without a limit until all of them are empty.
    Backup(Box<VerifiedBackup>, Option<Formation>),
}

/// The member that the data directory has.
#[derive(Debug)]
pub struct Ensured {
    /// Its group.
    pub group: GroupId,
    /// Its id.
    pub member: MemberId,
    /// True if the directory had it before the call.
    pub existed: bool,
    /// What the group has said, if this call has used an invitation.
    pub joined: Option<JoinReport>,
    /// What a backup has given.
    pub restored: Option<RestoreReport>,
}

/// Why a member cannot be created or started.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// Its configuration, its token or its group.
    #[error(transparent)]
    Start(#[from] StartError),
    /// Its store.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The data directory has a store, but no identity.
    #[error("{} holds the store of a member whose file 'identity' is missing", .0.display())]
    IdentityMissing(PathBuf),
}

impl From<DataDirError> for SetupError {
    fn from(error: DataDirError) -> Self {
        Self::Start(error.into())
    }
}

/// A token that has to be created.
#[derive(Clone)]
pub struct NewToken {
    /// Its label.
    pub label: String,
    /// The security officer's PIN.
    pub so_pin: Pin,
}

/// Gives the data directory a member, which is on disk and not running when this returns. `new_token` creates its token
/// first. The future may be dropped while it waits for peers.
pub async fn ensure_member(
    settings: &MemberConfig,
    new_token: Option<&NewToken>,
    origin: Origin,
) -> Result<Ensured, SetupError> {
    let (dir, mut joined, mut restored) = (&settings.dir, None, None);
    let existed = match &origin {
        Origin::NewGroup(_) => was_interrupted(dir, false)?,
        Origin::Invitation(_) => was_interrupted(dir, true)?,
        Origin::Peers(formation, _) => keeps_member(dir, formation).await?,
        Origin::Backup(..) => false,
    };
    if !existed {
        prepare(settings, new_token, matches!(origin, Origin::Invitation(_) | Origin::Peers(..))).await?;
    }
    match origin {
        Origin::NewGroup(group) if existed => {
            let storage = storage_call(Storage::open, dir).await?;
            member::confirm_init(settings, &group, storage.log, storage.store).await?;
        }
        Origin::Invitation(invitation) if existed => member::confirm_join(dir, invitation.group)?,
        Origin::Peers(..) if existed => {}
        Origin::NewGroup(group) => create_group(settings.clone(), group).await?,
        Origin::Invitation(invitation) => joined = Some(member::join(settings, invitation).await?),
        Origin::Peers(formation, group) => {
            // A machine whose token does not work must not cause the removal of its namesake.
            member::try_token(settings).await?;
            if let Found::MustCreate(group) = member::find_group(settings, &formation, group, &Pinned).await?
            {
                // An attempt with a TLS key counts as a join.
                prepare(settings, new_token, false).await?;
                // The creation starts tasks of its own, so it must not end with this future.
                tokio::spawn(create_group(settings.clone(), group))
                    .await
                    .expect("the creation does not panic")?;
            }
        }
        Origin::Backup(backup, formation) => {
            if let Some(formation) = formation {
                let summary = backup.summary();
                member::wait_until_peers_are_empty(settings, &formation, summary, &Pinned).await?;
            }
            let storage = storage_call(Storage::open, dir).await?;
            restored = Some(backup.restore(settings, storage.log, storage.store).await?);
        }
    }
    Ok(Ensured { existed, joined, restored, ..existing_member(dir)? })
}

/// For a vacant directory and a peer that has a backup. Like [`Origin::Peers`], but returns true instead of creating a
/// group, and leaves the restore to the caller.
pub(crate) async fn join_unless_peers_are_empty(
    settings: MemberConfig,
    new_token: Option<NewToken>,
    formation: Formation,
    group: InitGroup,
) -> Result<bool, SetupError> {
    prepare(&settings, new_token.as_ref(), true).await?;
    member::try_token(&settings).await?;
    Ok(member::join_unless_peers_are_empty(&settings, &formation, group, &Pinned).await?)
}

/// The member that the directory has already.
pub fn existing_member(dir: &Path) -> Result<Ensured, SetupError> {
    let identity = data_dir::load(dir)?;
    Ok(Ensured {
        group: identity.group,
        member: identity.member,
        existed: true,
        joined: None,
        restored: None,
    })
}

async fn create_group(settings: MemberConfig, group: InitGroup) -> Result<(), SetupError> {
    let storage = storage_call(Storage::open, &settings.dir).await?;
    Ok(member::init(&settings, group, storage.log, storage.store).await?)
}

/// True if the directory has a member that stays. One that has to join again is moved to a subdirectory.
async fn keeps_member(dir: &Path, formation: &Formation) -> Result<bool, SetupError> {
    if must_rejoin(dir, formation).await? {
        let (_lock, identity) = (storage_call(Storage::lock, dir).await?, data_dir::load(dir)?);
        removed::set_aside(dir, &identity)?;
        tracing::warn!(
            code = Event::JoiningAgain.code(),
            "{} was removed from its group, and joins it again. Its old files are in {}",
            identity.member,
            removed::destination(dir, &identity).display()
        );
    }
    match data_dir::load(dir) {
        Err(DataDirError::Empty(_)) => Ok(false),
        other => Ok(other.map(|_| true)?),
    }
}

/// True if the directory has a member that was removed, and that these settings let join again.
pub async fn must_rejoin(dir: &Path, formation: &Formation) -> Result<bool, SetupError> {
    if !formation.rejoin || data_dir::check_vacant(dir).is_ok() {
        return Ok(false);
    }
    let identity = data_dir::load(dir)?;
    let asked = tokio::time::timeout(REMOVAL_CHECK, member::is_removed(&identity, formation, &Pinned));
    Ok(removed::destination(dir, &identity).exists() || asked.await == Ok(Some(true)))
}

/// For a member that has started without an answer to [`must_rejoin`]: resolves only if the first answer is that it
/// was removed. A later removal must last, or no running member could leave.
pub async fn removed_before_start(dir: &Path, formation: Option<&Formation>) {
    if let Some(formation) = formation.filter(|formation| formation.rejoin)
        && let Ok(identity) = data_dir::load(dir)
    {
        loop {
            match member::is_removed(&identity, formation, &Pinned).await {
                Some(true) => return,
                Some(false) => break,
                None => tokio::time::sleep(REMOVAL_CHECK).await,
            }
        }
    }
    std::future::pending().await
}

/// True if an interrupted call has already created the member in this directory, and an error if it has another one.
pub fn was_interrupted(dir: &Path, joins: bool) -> Result<bool, SetupError> {
    let Err(occupied) = data_dir::check_vacant(dir) else { return Ok(false) };
    match setup_attempt::load(dir)? {
        Some(attempt) if !attempt.recovered_member && attempt.tls_key.is_some() == joins => Ok(true),
        _ => Err(occupied.into()),
    }
}

/// Calls a function of [`Storage`] in another thread. It waits for the tasks of a stopped member to release the directory,
/// and may read the whole log. On the runtime's thread it would hold up those tasks, and with one processor all others.
pub(crate) async fn storage_call<T: Send + 'static>(
    function: fn(&Path) -> Result<T, StorageError>,
    dir: &Path,
) -> Result<T, StorageError> {
    let dir = dir.to_owned();
    tokio::task::spawn_blocking(move || function(&dir)).await.expect("the storage does not panic")
}

/// Prepares the data directory and the token. Continues with what an earlier attempt created. Anything else is refused
/// and not changed.
async fn prepare(member: &MemberConfig, new_token: Option<&NewToken>, joins: bool) -> Result<(), SetupError> {
    let dir = &member.dir;
    data_dir::check_vacant(dir)?;
    data_dir::prepare(dir)?;
    let earlier = setup_attempt::load(dir)?.filter(|attempt| !attempt.recovered_member);
    match &earlier {
        Some(_) => storage_call(Storage::remove, dir).await?,
        None if Storage::exists(dir) => return Err(SetupError::IdentityMissing(dir.clone())),
        None => {}
    }
    let mut attempt = earlier.unwrap_or_default();
    attempt.tls_key = attempt.tls_key.filter(|_| joins);
    match new_token {
        Some(new_token) => create_token(dir, &member.token, attempt, new_token),
        None => Ok(setup_attempt::save(dir, &attempt)?),
    }
}

/// Creates a token, after this was recorded in the attempt. Uses the token of an earlier attempt. Any other token is
/// refused and not changed.
pub fn create_token(
    dir: &Path,
    token: &TokenConfig,
    mut attempt: SetupAttempt,
    new_token: &NewToken,
) -> Result<(), SetupError> {
    let NewToken { label, so_pin } = new_token;
    let name = match &token.source {
        ModuleSource::Library { path } => format!("{label} of {}", path.display()),
        _ => "embedded".to_string(),
    };
    if attempt.new_token.as_ref() != Some(&name) {
        refuse_existing(token, label).map_err(StartError::Token)?;
        attempt.new_token = Some(name);
    }
    setup_attempt::save(dir, &attempt)?;
    let no_pin = || StartError::Token(keyraft_token::TokenError::BadInput("a new token needs a PIN"));
    let pin = token.pin.as_ref().ok_or_else(no_pin)?;
    Ok(finish_initialize(token, label, so_pin, pin).map_err(StartError::Token)?)
}
