//! Gives a data directory a member of the group of its peers.

use crate::setup::{self, InitGroup, MemberConfig, NewToken, SetupError};
use keyraft_client::events::Event;
use keyraft_engine::formation::Formation;
use keyraft_engine::member::data_dir::{self, removed};
use keyraft_engine::member::{self, Found};
use keyraft_engine::transport::Pinned;
use keyraft_storage::Storage;
use std::path::Path;
use std::time::Duration;

/// How long a start waits for the peers. A member must also start while all others are down.
const REMOVAL_CHECK: Duration = Duration::from_secs(3);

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

/// Waits until the directory has a member. Returns the group if the caller must [create](setup::create_group) it for that.
pub async fn find(
    member: &MemberConfig,
    new_token: Option<&NewToken>,
    formation: &Formation,
    group: Option<InitGroup>,
) -> Result<Option<InitGroup>, SetupError> {
    let dir = &member.dir;
    if must_rejoin(dir, formation).await? {
        let (_lock, identity) = (setup::storage_call(Storage::lock, dir).await?, data_dir::load(dir)?);
        removed::set_aside(dir, &identity)?;
        tracing::warn!(
            code = Event::JoiningAgain.code(),
            "{} was removed from its group, and joins it again. Its old files are in {}",
            identity.member,
            removed::destination(dir, &identity).display()
        );
    }
    match data_dir::load(dir) {
        Err(data_dir::DataDirError::Empty(_)) => {}
        other => return Ok(other.map(|_| None)?),
    }
    setup::prepare(member, new_token, true).await?;
    // A machine whose token does not work must not cause the removal of its namesake.
    member::try_token(member).await?;
    Ok(match member::find_group(member, formation, group, &Pinned).await? {
        Found::Joined => None,
        Found::MustCreate(group) => Some(group),
    })
}
