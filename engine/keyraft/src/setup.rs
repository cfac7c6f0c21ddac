//! Creates members from a complete configuration. After an error or a crash, the same call continues with what already
//! exists. Programs with their own configuration use this, for example the command line program. Others use
//! [`MemberOptions`].
//!
//! The structs that a caller fills in keep the fields of release 0.2.0. A later setting becomes a method of
//! [`MemberOptions`], or an argument of a new function. Start from [`member_config`] and `InitGroup::default()`.
//!
//! The other types in these functions and fields, such as `StartError`, have their names in [`crate::unstable`].

pub use keyraft_custody::admission::{Domain, Invitation, InvitationError};
pub use keyraft_engine::member::{InitGroup, InitReport, JoinReport, MemberConfig, RestoreReport};
pub use keyraft_engine::raft::Timings;
pub use keyraft_engine::transport::KmipConfig;
pub use keyraft_storage::StorageError;
pub use keyraft_token::{ModuleSource, Pin, SlotChoice, TokenConfig};

use crate::{Error, MemberOptions};
use keyraft_engine::member::{
    self, DataDirError, SetupAttempt, StartError, VerifiedBackup, data_dir, setup_attempt,
};
use keyraft_storage::Storage;
use keyraft_token::{finish_initialize, refuse_existing};
use std::path::{Path, PathBuf};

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

/// The configuration that these options describe, with the defaults of everything else.
///
/// ```
/// # doc_group::with_options(async |options| {
/// let config = keyraft::setup::member_config(&options)?;
/// assert!(config.socket.ends_with("keyraft.sock"));
/// # Ok(()) });
/// ```
///
/// # Errors
/// An option is missing or wrong.
pub fn member_config(options: &MemberOptions) -> Result<MemberConfig, Error> {
    options.config()
}

/// Creates a group with this member. `new_token` creates its token first.
///
/// ```
/// # doc_group::with_options(async |options| {
/// use keyraft::setup;
///
/// let config = setup::member_config(&options)?;
/// let token = setup::NewToken { label: "shop".into(), so_pin: setup::Pin::new("5678-token".into()) };
/// let group = setup::InitGroup { label: "shop".into(), ..Default::default() };
/// setup::create_group(&config, Some(&token), group).await?;
/// assert!(options.exists());
/// # Ok(()) });
/// ```
///
/// # Errors
/// Nothing else was changed, and the same call continues later.
pub async fn create_group(
    member: &MemberConfig,
    new_token: Option<&NewToken>,
    group: InitGroup,
) -> Result<InitReport, SetupError> {
    prepare(member, new_token, false).await?;
    let storage = storage_call(Storage::open, &member.dir).await?;
    Ok(member::init(member, group, storage.log, storage.store).await?)
}

/// Creates a group from a backup, with this member as its only one. `new_token` creates its token first.
///
/// ```
/// # doc_group::with_member(async |lost| {
/// # lost.group().admin().backup_to_file("keys.backup").await?;
/// # lost.stop().await;
/// # let options = doc_group::options("new");
/// use keyraft::setup;
/// use keyraft::unstable::{RecoveryKey, VerifiedBackup};
///
/// let key = RecoveryKey::from_der(&std::fs::read("recovery.der")?)?;
/// let backup = VerifiedBackup::open(std::fs::File::open("keys.backup")?, key)?;
/// let token = setup::NewToken { label: "shop".into(), so_pin: setup::Pin::new("5678-token".into()) };
/// setup::restore_group(&setup::member_config(&options)?, Some(&token), backup).await?;
/// assert!(options.exists());
/// # Ok(()) });
/// ```
///
/// # Errors
/// Like [`create_group`].
pub async fn restore_group(
    member: &MemberConfig,
    new_token: Option<&NewToken>,
    backup: VerifiedBackup,
) -> Result<RestoreReport, SetupError> {
    prepare(member, new_token, false).await?;
    let storage = storage_call(Storage::open, &member.dir).await?;
    Ok(backup.restore(member, storage.log, storage.store).await?)
}

/// Joins a group with this member. `new_token` creates its token first.
///
/// ```
/// # doc_group::with_member(async |first| {
/// # let options = doc_group::options("b");
/// use keyraft::setup;
///
/// let config = setup::member_config(&options)?;
/// let token = setup::NewToken { label: "shop".into(), so_pin: setup::Pin::new("5678-token".into()) };
/// let invitation = setup::Invitation::parse(&first.invite().await?)?;
/// setup::join(&config, Some(&token), invitation).await?;
/// assert!(options.exists());
/// # Ok(()) });
/// ```
///
/// # Errors
/// Like [`create_group`].
pub async fn join(
    member: &MemberConfig,
    new_token: Option<&NewToken>,
    invitation: Invitation,
) -> Result<JoinReport, SetupError> {
    prepare(member, new_token, true).await?;
    Ok(member::join(member, invitation).await?)
}

/// True if an interrupted call has already created the member in this directory, so that it only has to be started.
/// Its group has the settings of that call, which [`MemberOptions::create_group`] compares with the present ones.
///
/// ```
/// # doc_group::with_options(async |_| {
/// assert!(!keyraft::setup::was_interrupted("new".as_ref(), false)?);
/// // The member in this directory was started, so its creation has ended.
/// assert!(keyraft::setup::was_interrupted("a".as_ref(), false).is_err());
/// # Ok(()) });
/// ```
///
/// # Errors
/// The directory contains another member.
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
pub(crate) async fn prepare(
    member: &MemberConfig,
    new_token: Option<&NewToken>,
    joins: bool,
) -> Result<(), SetupError> {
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
///
/// ```
/// # doc_group::with_options(async |options| {
/// use keyraft::setup;
///
/// let config = setup::member_config(&options)?;
/// let token = setup::NewToken { label: "shop".into(), so_pin: setup::Pin::new("5678-token".into()) };
/// std::fs::create_dir(&config.dir)?;
/// setup::create_token(&config.dir, &config.token, Default::default(), &token)?;
/// assert!(config.dir.join("token").exists());
/// # Ok(()) });
/// ```
///
/// # Errors
/// There is another token, or it cannot be created.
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
