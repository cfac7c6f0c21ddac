//! The async interface to the events of a group.

use crate::runtime::call;
use crate::{Admin, Error, GroupEvent, Status, blocking};

impl Admin {
    /// Reports the changes in the group from now on. [`blocking::Admin::events`] says what is not reported.
    ///
    /// # Errors
    /// Like [`Admin::status`].
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let group = a.group();
    /// let mut events = group.admin().events().await?;
    /// group.admin().standby_member("b").await?;
    /// while !matches!(events.recv().await?, keyraft::GroupEvent::MemberChanged(it) if it.is_standby) {}
    /// # Ok(()) });
    /// ```
    pub async fn events(&self) -> Result<Events, Error> {
        call(&self.0, |admin| admin.events()).await.map(Events)
    }
}

/// The changes in a group, from [`Admin::events`].
#[derive(Debug)]
pub struct Events(blocking::Events);

impl Events {
    /// The status from which the first event starts.
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let events = group.admin().events().await?;
    /// assert_eq!(events.first_status().label, "shop");
    /// # Ok(()) });
    /// ```
    pub fn first_status(&self) -> &Status {
        self.0.first_status()
    }

    /// Waits for the next event, without occupying a thread for calls. If the future is dropped, for example by a
    /// timeout, no event is lost.
    ///
    /// # Errors
    /// See [`blocking::Events::recv`].
    ///
    /// ```
    /// # doc_group::with_member(async |a| {
    /// # let b = doc_group::options("b").join(&a.invite().await?).await?;
    /// # b.ready().await?;
    /// # let group = a.group();
    /// let mut events = group.admin().events().await?;
    /// group.admin().standby_member("b").await?;
    /// println!("{:?}", events.recv().await?);
    /// # Ok(()) });
    /// ```
    pub async fn recv(&mut self) -> Result<GroupEvent, Error> {
        std::future::poll_fn(|context| self.0.poll_recv(context)).await
    }
}
