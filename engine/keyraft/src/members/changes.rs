//! The status of a group, and the changes of its members.

use super::Admin;
use crate::operations::requests::SendLimited;
use crate::operations::status::Vacancy;
use crate::operations::status::gather::gather;
use crate::operations::{members, request};
use crate::requests::Call;
use crate::status::member_name;
use crate::{Error, InviteOptions, MemberStatus, Removal, Status};
use keyraft_client::clock::Clock;
use keyraft_client::domain::{MachineState, ManagementChange, MemberId, ServingRole};
use keyraft_client::protocol::{GroupStatus, typed};
use keyraft_client::run_blocking;
use zeroize::Zeroizing;

impl Admin {
    /// The verdict of `keyraft status`, with the problems, the warnings and the members.
    ///
    /// It needs no quorum: a group that is degraded or down is a result, and not an error. One member answers for all, so
    /// it may not show a change of the last moment yet. It takes some seconds if members are silent, so the timeout
    /// applies to each of its requests, as in the command.
    ///
    /// # Errors
    /// No member answers, or the caller is no operator.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let status = group.admin().status()?;
    /// println!("{}", status.summary);
    /// status.problems.iter().for_each(|problem| println!("{}", problem.message));
    /// assert_eq!(status.answered_by, "a");
    /// # Ok(()) });
    /// ```
    pub fn status(&self) -> Result<Status, Error> {
        let client = self.limited()?;
        let group = run_blocking(request(client, typed::status()))?;
        // Each request waits for silent members. Together they would exceed a short timeout just when the status matters.
        Call::end_shared_timeout();
        let answers = run_blocking(gather(client, group))?;
        // A verdict without the members' reports could be OK although all their tokens have failed.
        if answers.reports.is_none() {
            let text = "only operators get the status: connect as root or the members' user at a socket, or with \
                        ConnectOptions::operator";
            return Err(Error::Refused(text.into()));
        }
        Ok(Status::new(&answers, Clock.unix()))
    }

    /// The members in the [status](Self::status).
    ///
    /// # Errors
    /// Like [`Admin::status`].
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let members = group.admin().members()?;
    /// assert_eq!(members[0].name, "a");
    /// # Ok(()) });
    /// ```
    pub fn members(&self) -> Result<Vec<MemberStatus>, Error> {
        Ok(self.status()?.members)
    }

    /// An invitation for one new member, for `MemberOptions::join` or `keyraft join`. It is a secret. The removal of any
    /// member ends all open invitations.
    ///
    /// # Errors
    /// There is no quorum, or the group refuses an option.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// let invitation = group.admin().invite(keyraft::InviteOptions::new())?;
    /// assert!(invitation.starts_with("kr1"));
    /// # Ok(()) });
    /// ```
    pub fn invite(&self, options: InviteOptions) -> Result<Zeroizing<String>, Error> {
        let _call = Call::begin();
        let (client, InviteOptions { life, is_standby, accept_token }) = (self.operator()?, options);
        if !members::INVITATION_LIFE_SECONDS.contains(&life.as_secs()) {
            let text =
                format!("an invitation cannot be valid for {life:?}: choose between a second and 30 days");
            return Err(Error::Refused(text));
        }
        let invite = members::prepare_invitation(client, life.as_secs(), is_standby, accept_token.as_deref());
        Ok(run_blocking(request(client, run_blocking(invite)?))?.into())
    }

    /// Removes the member with this name permanently, and begins a rotation of the SMK. It does not have to run. A member
    /// that has lost its disk can then join again under its name, and inherits its places in host configurations.
    ///
    /// Objects that were never replicated, such as those of its own slot, are lost with it, and nothing checks for them.
    ///
    /// # Errors
    /// [`Error::Refused`] if it is the primary (see [`Admin::step_down`]), if no other member is known to have one of the
    /// group's keys or mechanisms that it has, or if the other voters that answer would be no quorum.
    /// [`Error::NotFound`] if there is no such member. [`Error::NotFinal`] if it was removed, but did not answer, so that it
    /// may still serve: see [`Admin::declare_off`].
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let group = a.group().blocking();
    /// let removal = group.admin().remove_member("b")?;
    /// removal.warnings.iter().for_each(|warning| println!("{warning}"));
    /// assert_eq!(group.admin().members()?.len(), 1);
    /// # Ok(()) });
    /// ```
    pub fn remove_member(&self, name: &str) -> Result<Removal, Error> {
        let _call = Call::begin();
        let (client, (group, member)) = (self.operator()?, self.find_member(name)?);
        // The group refuses this too, but the role may pass on before it is asked.
        if group.primary == Some(member) {
            return Err(Error::Refused(format!(
                "{member} ('{name}') is the primary, and cannot be removed: call Admin::step_down first"
            )));
        }
        let mut losses = run_blocking(members::lost_with(client, &group, member))?;
        losses.extend(run_blocking(members::quorum_lost_with(client, &group, member))?);
        if !losses.is_empty() {
            return Err(Error::Refused(format!(
                "{member} ('{name}') was not removed, because {}. Start or add other members first, or accept the loss \
                 with Admin::force_remove_member",
                losses.join("; ")
            )));
        }
        self.remove(group, member, Vec::new())
    }

    /// Like [`Admin::remove_member`], **even if the group loses keys or its quorum**, as `keyraft member remove --yes`
    /// does. This is for a member that is lost for good, or may be in the wrong hands.
    ///
    /// # Errors
    /// It is the primary, there is no such member, or there is no quorum.
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let group = a.group().blocking();
    /// group.admin().force_remove_member("b")?;
    /// assert_eq!(group.admin().members()?.len(), 1);
    /// # Ok(()) });
    /// ```
    pub fn force_remove_member(&self, name: &str) -> Result<Removal, Error> {
        let _call = Call::begin();
        let (group, member) = self.find_member(name)?;
        let losses = run_blocking(members::lost_with(self.operator()?, &group, member)).unwrap_or_default();
        self.remove(group, member, losses)
    }

    fn remove(
        &self,
        group: GroupStatus,
        member: MemberId,
        mut warnings: Vec<String>,
    ) -> Result<Removal, Error> {
        let removed = run_blocking(members::remove(self.limited()?, group, member))?;
        let verdict = run_blocking(removed.confirm(self.operator()?));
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
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let admin = a.group().blocking().admin();
    /// # admin.force_remove_member("b")?;
    /// admin.declare_off("b")?;
    /// admin.confirm_final()?;
    /// # Ok(()) });
    /// ```
    pub fn declare_off(&self, name: &str) -> Result<(), Error> {
        self.declare_machine(name, MachineState::Off)
    }

    /// Like [`Admin::declare_off`], and states that the machine's files are erased. The status then stops naming the
    /// secrets that it knew.
    ///
    /// # Errors
    /// Like [`Admin::declare_off`].
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let admin = a.group().blocking().admin();
    /// # admin.force_remove_member("b")?;
    /// admin.declare_wiped("b")?;
    /// # Ok(()) });
    /// ```
    pub fn declare_wiped(&self, name: &str) -> Result<(), Error> {
        self.declare_machine(name, MachineState::Wiped)
    }

    fn declare_machine(&self, name: &str, machine: MachineState) -> Result<(), Error> {
        let _call = Call::begin();
        let group = run_blocking(request(self.operator()?, typed::status_at_read_index()))?;
        let missing = || {
            Error::NotFound(format!("there is no removed member '{name}': call Admin::remove_member first"))
        };
        let member = members::removed_named(&group, name).ok_or_else(missing)?;
        Ok(run_blocking(self.operator()?.manage(ManagementChange::DeclareMachine(member, machine)))?)
    }

    /// Makes the member with this name a standby member, which has all keys but serves only while no active member does.
    ///
    /// # Errors
    /// It is the last active member, there is no such member, or there is no quorum.
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let group = a.group().blocking();
    /// group.admin().standby_member("b")?;
    /// assert!(group.admin().members()?[1].is_standby);
    /// # Ok(()) });
    /// ```
    pub fn standby_member(&self, name: &str) -> Result<(), Error> {
        self.set_serving_role(name, ServingRole::Standby)
    }

    /// Makes the standby member with this name active.
    ///
    /// # Errors
    /// There is no such member, or no quorum.
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let group = a.group().blocking();
    /// # group.admin().standby_member("b")?;
    /// group.admin().activate_member("b")?;
    /// assert!(!group.admin().members()?[1].is_standby);
    /// # Ok(()) });
    /// ```
    pub fn activate_member(&self, name: &str) -> Result<(), Error> {
        self.set_serving_role(name, ServingRole::Active)
    }

    fn set_serving_role(&self, name: &str, role: ServingRole) -> Result<(), Error> {
        let _call = Call::begin();
        Ok(run_blocking(members::set_serving_role(self.operator()?, self.find_member(name)?.1, role))?)
    }

    /// Transfers the role of the primary to the member with this name, or else to the best candidate. Returns the name of
    /// the new primary, if the answering member knows it already.
    ///
    /// # Errors
    /// There is no such member, no member can take over, or there is no quorum.
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let group = a.group().blocking();
    /// let primary = group.admin().step_down(Some("b"))?;
    /// println!("the primary is {primary:?}");
    /// # Ok(()) });
    /// ```
    pub fn step_down(&self, to: Option<&str>) -> Result<Option<String>, Error> {
        let _call = Call::begin();
        let to = to.map(|name| self.find_member(name)).transpose()?.map(|(_, member)| member);
        let group = run_blocking(members::step_down(self.operator()?, to))?;
        Ok(group.primary.map(|primary| member_name(&group, primary)))
    }

    /// A quorum confirms the list, because a name passes on to the member that replaces a removed one.
    fn find_member(&self, name: &str) -> Result<(GroupStatus, MemberId), Error> {
        let group = run_blocking(request(self.operator()?, typed::status_at_read_index()))?;
        let member = group.members.iter().find(|row| row.name == name).map(|row| row.member);
        let missing =
            || Error::NotFound(format!("there is no member '{name}': Admin::members lists their names"));
        Ok((group, member.ok_or_else(missing)?))
    }

    fn limited(&self) -> Result<&impl SendLimited, Error> {
        self.operator().map(|_| self.group.0.requests())
    }
}
