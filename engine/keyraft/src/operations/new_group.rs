//! Creates a group, also after an interruption.

use crate::setup::{self, InitGroup, InitReport, MemberConfig, NewToken, SetupError};
use keyraft_engine::member::confirm_init;
use keyraft_storage::Storage;

/// Like [`setup::create_group`]. If an interrupted call has created the group, it must have the wanted settings.
pub async fn create(
    member: &MemberConfig,
    new_token: Option<&NewToken>,
    group: InitGroup,
) -> Result<InitReport, SetupError> {
    if !setup::was_interrupted(&member.dir, false)? {
        return setup::create_group(member, new_token, group).await;
    }
    let storage = setup::storage_call(Storage::open, &member.dir).await?;
    Ok(confirm_init(member, &group, storage.log, storage.store).await?)
}
