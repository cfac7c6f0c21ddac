//! The choices for an invitation, and the result of a removal.

use keyraft_client::limits::INVITE_LIFE_SECONDS;
use std::time::Duration;

/// The choices of `keyraft invite`, for [`Admin::invite`](crate::Admin::invite).
#[derive(Clone, Debug)]
pub struct InviteOptions {
    pub(crate) life: Duration,
    pub(crate) is_standby: bool,
    pub(crate) accept_token: Option<String>,
}

impl Default for InviteOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl InviteOptions {
    /// An invitation for an active member, valid for an hour.
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.admin().invite(keyraft::InviteOptions::new()).await?;
    /// # Ok(()) });
    /// ```
    pub fn new() -> Self {
        Self { life: Duration::from_secs(INVITE_LIFE_SECONDS), is_standby: false, accept_token: None }
    }

    /// Sets how long the invitation is valid, from a second to 30 days.
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let options = keyraft::InviteOptions::new().life(std::time::Duration::from_secs(600));
    /// group.admin().invite(options).await?;
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn life(self, life: Duration) -> Self {
        Self { life, ..self }
    }

    /// Invites a standby member, which has all keys but serves only while no active member does.
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.admin().invite(keyraft::InviteOptions::new().standby()).await?;
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn standby(self) -> Self {
        Self { is_standby: true, ..self }
    }

    /// Lets the new member with this name join a locked group, even if keys can be taken from its token, as from any
    /// embedded one. An attacker who takes over that member's machine can then get the locked keys.
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let invitation = group.admin().invite(keyraft::InviteOptions::new().accept_token("b")).await?;
    /// assert!(invitation.starts_with("kr1"));
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn accept_token(self, name: impl Into<String>) -> Self {
        Self { accept_token: Some(name.into()), ..self }
    }
}

/// The result of [`Admin::remove_member`](crate::Admin::remove_member).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Removal {
    /// What the group has lost with the member, and what is left to do, such as a ceremony in a locked group.
    pub warnings: Vec<String>,
}
