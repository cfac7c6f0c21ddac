//! The async interface to the status of a group, and to the changes of its members.

#[cfg(doc)]
use crate::blocking;
use crate::runtime::call;
use crate::{Admin, Error, InviteOptions, MemberStatus, Removal, Status};
use zeroize::Zeroizing;

impl Admin {
    /// The verdict of `keyraft status` with its reasons, also without a quorum. See [`blocking::Admin::status`].
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let status = group.admin().status().await?;
    /// println!("{}", status.summary);
    /// status.problems.iter().for_each(|problem| println!("{}", problem.message));
    /// assert_eq!(status.answered_by, "a");
    /// # Ok(()) });
    /// ```
    pub async fn status(&self) -> Result<Status, Error> {
        call(&self.0, move |admin| admin.status()).await
    }

    /// The members with their roles and their health. See [`blocking::Admin::members`].
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let members = group.admin().members().await?;
    /// assert_eq!(members[0].name, "a");
    /// # Ok(()) });
    /// ```
    pub async fn members(&self) -> Result<Vec<MemberStatus>, Error> {
        call(&self.0, move |admin| admin.members()).await
    }

    /// A secret invitation for one new member. See [`blocking::Admin::invite`].
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let invitation = group.admin().invite(keyraft::InviteOptions::new()).await?;
    /// assert!(invitation.starts_with("kr1"));
    /// # Ok(()) });
    /// ```
    pub async fn invite(&self, options: InviteOptions) -> Result<Zeroizing<String>, Error> {
        call(&self.0, move |admin| admin.invite(options)).await
    }

    /// Removes a member, unless the group would lose a key or its quorum. See [`blocking::Admin::remove_member`].
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let group = a.group();
    /// let removal = group.admin().remove_member("b").await?;
    /// removal.warnings.iter().for_each(|warning| println!("{warning}"));
    /// assert_eq!(group.admin().members().await?.len(), 1);
    /// # Ok(()) });
    /// ```
    pub async fn remove_member(&self, name: impl Into<String>) -> Result<Removal, Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.remove_member(&name)).await
    }

    /// Removes a member, **even if the group loses keys or its quorum**. See [`blocking::Admin::force_remove_member`].
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let group = a.group();
    /// group.admin().force_remove_member("b").await?;
    /// assert_eq!(group.admin().members().await?.len(), 1);
    /// # Ok(()) });
    /// ```
    pub async fn force_remove_member(&self, name: impl Into<String>) -> Result<Removal, Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.force_remove_member(&name)).await
    }

    /// States that the machine of a removed member is off. See [`blocking::Admin::declare_off`].
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let admin = a.group().admin();
    /// # admin.force_remove_member("b").await?;
    /// admin.declare_off("b").await?;
    /// # Ok(()) });
    /// ```
    pub async fn declare_off(&self, name: impl Into<String>) -> Result<(), Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.declare_off(&name)).await
    }

    /// States that the machine of a removed member is wiped. See [`blocking::Admin::declare_wiped`].
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let admin = a.group().admin();
    /// # admin.force_remove_member("b").await?;
    /// admin.declare_wiped("b").await?;
    /// # Ok(()) });
    /// ```
    pub async fn declare_wiped(&self, name: impl Into<String>) -> Result<(), Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.declare_wiped(&name)).await
    }

    /// Succeeds if all revocations are final. See [`blocking::Admin::confirm_final`].
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let admin = a.group().admin();
    /// # admin.force_remove_member("b").await?;
    /// admin.confirm_final().await?;
    /// # Ok(()) });
    /// ```
    pub async fn confirm_final(&self) -> Result<(), Error> {
        call(&self.0, |admin| admin.confirm_final()).await
    }

    /// Lets a member serve only while no active member does. See [`blocking::Admin::standby_member`].
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let group = a.group();
    /// group.admin().standby_member("b").await?;
    /// assert!(group.admin().members().await?[1].is_standby);
    /// # Ok(()) });
    /// ```
    pub async fn standby_member(&self, name: impl Into<String>) -> Result<(), Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.standby_member(&name)).await
    }

    /// Makes a standby member active. See [`blocking::Admin::activate_member`].
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let group = a.group();
    /// # group.admin().standby_member("b").await?;
    /// group.admin().activate_member("b").await?;
    /// assert!(!group.admin().members().await?[1].is_standby);
    /// # Ok(()) });
    /// ```
    pub async fn activate_member(&self, name: impl Into<String>) -> Result<(), Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.activate_member(&name)).await
    }

    /// Transfers the role of the primary to another member. See [`blocking::Admin::step_down`].
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let group = a.group();
    /// let primary = group.admin().step_down(Some("b")).await?;
    /// println!("the primary is {primary:?}");
    /// # Ok(()) });
    /// ```
    pub async fn step_down(&self, to: Option<&str>) -> Result<Option<String>, Error> {
        let to = to.map(String::from);
        call(&self.0, move |admin| admin.step_down(to.as_deref())).await
    }
}
