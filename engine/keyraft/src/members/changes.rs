//! The status of a group, and the changes of its members.

use super::removal::Urgency;
use super::removal::removed_named;
use crate::calls::{Call, Requests};
use crate::group::Admin;
use crate::group::status::{StatusReport, Vacancy};
use crate::status::member_name;
use crate::{Error, MemberStatus, Status};
use keyraft_client::clock::Clock;
use keyraft_client::domain::{MachineState, ManagementChange, MemberId, ServingRole};
use keyraft_client::limits::INVITE_LIFE_SECONDS;
use keyraft_client::protocol::typed::{self, TypedRequest};
use keyraft_client::protocol::{ApiError, ClientRequest, GroupStatus};
use keyraft_macros::interface;
use std::ops::RangeInclusive;
use std::time::Duration;
use zeroize::Zeroizing;

/// # Status and members
///
/// ```
/// # doc_group::with_member(async |a| {
/// # let (admin, options) = (a.group().admin(), doc_group::options("b"));
/// let invitation = admin.invite(keyraft::InviteOptions::new().standby()).await?;
/// let b = options.join(&invitation).await?;
/// b.ready().await?;
/// assert!(admin.members().await?[1].is_standby);
///
/// admin.activate_member("b").await?;
/// let status = admin.status().await?;
/// println!("{}", status.summary);
/// assert!(status.answered_by == "a" && !status.members[1].is_standby);
///
/// let removal = admin.remove_member("b").await?;
/// removal.warnings.iter().for_each(|warning| println!("{warning}"));
/// assert_eq!(admin.members().await?.len(), 1);
/// b.stop().await;
/// admin.declare_wiped("b").await?;
/// admin.confirm_final().await?;
/// # Ok(()) });
/// ```
#[interface]
impl Admin {
    /// The verdict of `keyraft status`, with the problems, the warnings and the members.
    ///
    /// It needs no quorum: a group that is degraded or down is a result, and not an error. One member answers for all, so
    /// it may not show a change of the last moment yet. It takes some seconds if members are silent, so the timeout
    /// applies to each of its requests, as in the command.
    ///
    /// # Errors
    /// No member answers, or the caller is no operator.
    pub async fn status(&self, call: &Call) -> Result<Status, Error> {
        let client = call.of_operator()?;
        let group = client.status().await?;
        // Each request waits for silent members. Together they would exceed a short timeout just when the status matters.
        call.end_shared_timeout();
        let answers = client.gather_status(group).await?;
        // A verdict without the members' reports could be OK although all their tokens have failed.
        if answers.reports.is_none() {
            let text = "only operators get the status: connect as root or the members' user at a socket, or with \
                        ConnectOptions::operator";
            return Err(Error::Refused(text.into()));
        }
        Ok(StatusReport::new(&answers, Clock.unix()).to_status())
    }

    /// The members in the [status](Self::status).
    ///
    /// # Errors
    /// Like [`Admin::status`].
    pub async fn members(&self, call: &Call) -> Result<Vec<MemberStatus>, Error> {
        Ok(self.status(call).await?.members)
    }

    /// An invitation for one new member, for `MemberOptions::join` or `keyraft join`. It is a secret. The removal of any
    /// member ends all open invitations.
    ///
    /// # Errors
    /// There is no quorum, or the group refuses an option.
    pub async fn invite(&self, call: &Call, options: InviteOptions) -> Result<Zeroizing<String>, Error> {
        let (client, InviteOptions { life, is_standby, accept_token }) = (call.of_operator()?, options);
        if !INVITATION_LIFE_SECONDS.contains(&life.as_secs()) {
            let text =
                format!("an invitation cannot be valid for {life:?}: choose between a second and 30 days");
            return Err(Error::Refused(text));
        }
        let invite = client.prepare_invitation(life.as_secs(), is_standby, accept_token.as_deref());
        Ok(client.request(invite.await?).await?.into())
    }

    /// Removes the member with this name permanently, and begins a rotation of the SMK. It does not have to run. A member
    /// that has lost its disk can then join again under its name, and inherits its places in host configurations.
    ///
    /// A member that runs hands its audit log to the group. So the call can take longer than its timeout.
    /// Objects that were never replicated, such as those of its own slot, are lost with it, and nothing checks for them.
    ///
    /// # Errors
    /// [`Error::Refused`] if it is the primary (see [`Admin::step_down`]), if no other member is known to have one of the
    /// group's keys or mechanisms that it has, or if the other voters that answer would be no quorum.
    /// [`Error::NotFound`] if there is no such member. [`Error::NotFinal`] if it was removed, but did not answer, so that it
    /// may still serve: see [`Admin::declare_off`].
    pub async fn remove_member(&self, call: &Call, name: &str) -> Result<Removal, Error> {
        let (client, (group, member)) = (call.of_operator()?, self.find_member(call, name).await?);
        // The group refuses this too, but the role may pass on before it is asked.
        if group.primary == Some(member) {
            return Err(Error::Refused(format!(
                "{member} ('{name}') is the primary, and cannot be removed: call Admin::step_down first"
            )));
        }
        let mut losses = client.lost_with(&group, member).await?;
        losses.extend(client.quorum_lost_with(&group, member).await?);
        if !losses.is_empty() {
            return Err(Error::Refused(format!(
                "{member} ('{name}') was not removed, because {}. Start or add other members first, or accept the loss \
                 with Admin::force_remove_member",
                losses.join("; ")
            )));
        }
        self.remove(call, group, member, Urgency::Planned, Vec::new()).await
    }

    /// Like [`Admin::remove_member`], **even if the group loses keys or its quorum**, as `keyraft member remove --yes`
    /// does. This is for a member that is lost for good, or may be in the wrong hands.
    ///
    /// # Errors
    /// It is the primary, there is no such member, or there is no quorum.
    pub async fn force_remove_member(&self, call: &Call, name: &str) -> Result<Removal, Error> {
        let (group, member) = self.find_member(call, name).await?;
        let losses = call.requests().lost_with(&group, member).await.unwrap_or_default();
        self.remove(call, group, member, Urgency::Urgent, losses).await
    }

    async fn remove(
        &self,
        call: &Call,
        group: GroupStatus,
        member: MemberId,
        urgency: Urgency,
        mut warnings: Vec<String>,
    ) -> Result<Removal, Error> {
        let removed = call.requests().remove_member(group, member, urgency).await?;
        let verdict = removed.confirm(call.requests()).await;
        warnings.extend(removed.warnings);
        warnings.extend(Vacancy::find(&removed.vacated, |_| true).iter().map(Vacancy::note));
        if let Err(mut failure) = verdict {
            warnings.iter().for_each(|warning| failure.message += &format!(". Also, {warning}"));
            return Err(failure.into());
        }
        Ok(Removal { warnings })
    }

    /// States that the machine of a removed member is switched off, and that this member will never run again. Revocations
    /// then become final without it. This is needed if the member did not answer at its removal.
    ///
    /// # Errors
    /// [`Error::NotFound`] if no removed member had this name, or a member has it now.
    pub async fn declare_off(&self, call: &Call, name: &str) -> Result<(), Error> {
        self.declare_machine(call, name, MachineState::Off).await
    }

    /// Like [`Admin::declare_off`], and states that the machine's files are erased. The status then stops naming the
    /// secrets that it knew.
    ///
    /// # Errors
    /// Like [`Admin::declare_off`].
    pub async fn declare_wiped(&self, call: &Call, name: &str) -> Result<(), Error> {
        self.declare_machine(call, name, MachineState::Wiped).await
    }

    async fn declare_machine(&self, call: &Call, name: &str, machine: MachineState) -> Result<(), Error> {
        let group = call.of_operator()?.request(typed::status_at_read_index()).await?;
        let missing = || {
            Error::NotFound(format!("there is no removed member '{name}': call Admin::remove_member first"))
        };
        let member = removed_named(&group, name).ok_or_else(missing)?;
        Ok(call.operator()?.manage(ManagementChange::DeclareMachine(member, machine)).await?)
    }

    /// Makes the member with this name a standby member, which has all keys but serves only while no active member does.
    ///
    /// # Errors
    /// It is the last active member, there is no such member, or there is no quorum.
    pub async fn standby_member(&self, call: &Call, name: &str) -> Result<(), Error> {
        self.set_serving_role(call, name, ServingRole::Standby).await
    }

    /// Makes the standby member with this name active.
    ///
    /// # Errors
    /// There is no such member, or no quorum.
    pub async fn activate_member(&self, call: &Call, name: &str) -> Result<(), Error> {
        self.set_serving_role(call, name, ServingRole::Active).await
    }

    async fn set_serving_role(&self, call: &Call, name: &str, role: ServingRole) -> Result<(), Error> {
        Ok(call.of_operator()?.set_serving_role(self.find_member(call, name).await?.1, role).await?)
    }

    /// Transfers the role of the primary to the member with this name, or else to the best candidate. Returns the name of
    /// the new primary, if the answering member knows it already.
    ///
    /// # Errors
    /// There is no such member, no member can take over, or there is no quorum.
    pub async fn step_down(&self, call: &Call, to: Option<&str>) -> Result<Option<String>, Error> {
        let to = match to {
            Some(name) => Some(self.find_member(call, name).await?.1),
            None => None,
        };
        let group = call.of_operator()?.step_down(to).await?;
        Ok(group.primary.map(|primary| member_name(&group, primary)))
    }

    /// A quorum confirms the list, because a name passes on to the member that replaces a removed one.
    async fn find_member(&self, call: &Call, name: &str) -> Result<(GroupStatus, MemberId), Error> {
        let group = call.of_operator()?.request(typed::status_at_read_index()).await?;
        let member = group.members.iter().find(|row| row.name == name).map(|row| row.member);
        let missing =
            || Error::NotFound(format!("there is no member '{name}': Admin::members lists their names"));
        Ok((group, member.ok_or_else(missing)?))
    }
}

/// An invitation is valid for at most 30 days.
#[doc(hidden)]
pub const INVITATION_LIFE_SECONDS: RangeInclusive<u64> = 1..=2_592_000;

#[doc(hidden)]
impl Requests<'_> {
    /// Accepts the token of the new member with the name in `accept_token`, and returns the request for the invitation.
    pub async fn prepare_invitation(
        self,
        life_seconds: u64,
        is_standby: bool,
        accept_token: Option<&str>,
    ) -> Result<TypedRequest<String>, ApiError> {
        if let Some(name) = accept_token {
            self.request(typed::accept_token(name.into())).await?;
        }
        Ok(typed::invite(life_seconds, if is_standby { ServingRole::Standby } else { ServingRole::Active }))
    }

    pub async fn set_serving_role(self, member: MemberId, serving_role: ServingRole) -> Result<(), ApiError> {
        self.change(ClientRequest::SetServingRole { member, serving_role }).await
    }

    /// Transfers the role of the primary, and returns the status after that.
    pub async fn step_down(self, to: Option<MemberId>) -> Result<GroupStatus, ApiError> {
        self.change(ClientRequest::StepDown { to }).await?;
        self.status().await
    }
}

/// The choices of `keyraft invite`, for [`Admin::invite`](crate::Admin::invite).
#[derive(Clone, Debug)]
pub struct InviteOptions {
    life: Duration,
    is_standby: bool,
    accept_token: Option<String>,
}

impl Default for InviteOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl InviteOptions {
    /// An invitation for an active member, valid for an hour.
    pub fn new() -> Self {
        Self { life: Duration::from_secs(INVITE_LIFE_SECONDS), is_standby: false, accept_token: None }
    }

    /// Sets how long the invitation is valid, from a second to 30 days.
    #[must_use]
    pub fn life(self, life: Duration) -> Self {
        Self { life, ..self }
    }

    /// Invites a standby member, which has all keys but serves only while no active member does.
    #[must_use]
    pub fn standby(self) -> Self {
        Self { is_standby: true, ..self }
    }

    /// Lets the new member with this name join a locked group, even if keys can be taken from its token, as from any
    /// embedded one. An attacker who takes over that member's machine can then get the locked keys.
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
