//! The async interface to values and watches.

use crate::runtime::call;
use crate::{Error, Group, Listing, Revision, Value, ValueChange, WatchPosition, blocking};
use zeroize::Zeroizing;

impl Group {
    /// The values of this handle's partition. See [`blocking::Group::values`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.values().put("db/password", "first").await?;
    /// assert_eq!(group.values().names("").await?, ["db/password"]);
    /// # Ok(()) });
    /// ```
    pub fn values(&self) -> Values {
        Values(self.blocking().values())
    }
}

/// Small secrets by name, such as passwords, API tokens and certificates. [`blocking::Values`] has the limits and the
/// rules. Treat a write that was [cancelled](Group#cancellation) like [`Error::Undecided`].
#[derive(Clone, Debug)]
pub struct Values(blocking::Values);

impl Values {
    /// The same values, with reads that need no quorum and may be stale. See [`blocking::Values::local_reads`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.values().put("db/password", "first").await?;
    /// assert!(group.values().local_reads().get("db/password").await?.is_some());
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn local_reads(&self) -> Self {
        Self(self.0.local_reads())
    }

    /// Creates or replaces a value, and returns its new revision.
    ///
    /// # Errors
    /// See [`blocking::Values::put`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let first = group.values().put("db/password", "first").await?;
    /// assert!(group.values().put("db/password", "second").await? > first);
    /// # Ok(()) });
    /// ```
    pub async fn put(&self, name: impl Into<String>, data: impl AsRef<[u8]>) -> Result<Revision, Error> {
        let (name, data) = (name.into(), Zeroizing::new(data.as_ref().to_vec()));
        call(&self.0, move |values| values.put(&name, &*data)).await
    }

    /// Replaces a value only if it still has this revision.
    ///
    /// # Errors
    /// See [`blocking::Values::put_if`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let first = group.values().put("db/password", "first").await?;
    /// group.values().put_if("db/password", "second", first).await?;
    /// let late = group.values().put_if("db/password", "third", first).await;
    /// assert!(matches!(late, Err(keyraft::Error::ConditionFailed { .. })));
    /// # Ok(()) });
    /// ```
    pub async fn put_if(
        &self,
        name: impl Into<String>,
        data: impl AsRef<[u8]>,
        revision: Revision,
    ) -> Result<Revision, Error> {
        let (name, data) = (name.into(), Zeroizing::new(data.as_ref().to_vec()));
        call(&self.0, move |values| values.put_if(&name, &*data, revision)).await
    }

    /// Creates a value only if there is none with this name.
    ///
    /// # Errors
    /// See [`blocking::Values::put_if_absent`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.values().put_if_absent("db/password", "first").await?;
    /// let late = group.values().put_if_absent("db/password", "second").await;
    /// assert!(matches!(late, Err(keyraft::Error::ConditionFailed { .. })));
    /// # Ok(()) });
    /// ```
    pub async fn put_if_absent(
        &self,
        name: impl Into<String>,
        data: impl AsRef<[u8]>,
    ) -> Result<Revision, Error> {
        let (name, data) = (name.into(), Zeroizing::new(data.as_ref().to_vec()));
        call(&self.0, move |values| values.put_if_absent(&name, &*data)).await
    }

    /// Deletes a value, and returns the revision of the deletion. None if there was no such value.
    ///
    /// # Errors
    /// See [`blocking::Values::delete`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.values().put("db/password", "first").await?;
    /// assert!(group.values().delete("db/password").await?.is_some());
    /// assert!(group.values().delete("db/password").await?.is_none());
    /// # Ok(()) });
    /// ```
    pub async fn delete(&self, name: impl Into<String>) -> Result<Option<Revision>, Error> {
        let name = name.into();
        call(&self.0, move |values| values.delete(&name)).await
    }

    /// Deletes a value only if it still has this revision.
    ///
    /// # Errors
    /// See [`blocking::Values::delete_if`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let revision = group.values().put("db/password", "first").await?;
    /// assert!(group.values().delete_if("db/password", revision).await? > revision);
    /// # Ok(()) });
    /// ```
    pub async fn delete_if(&self, name: impl Into<String>, revision: Revision) -> Result<Revision, Error> {
        let name = name.into();
        call(&self.0, move |values| values.delete_if(&name, revision)).await
    }

    /// The value with this name, or None.
    ///
    /// # Errors
    /// See [`blocking::Values::get`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.values().put("db/password", "first").await?;
    /// assert_eq!(group.values().get("db/password").await?.ok_or("no password")?.data(), b"first");
    /// assert!(group.values().get("db/user").await?.is_none());
    /// # Ok(()) });
    /// ```
    pub async fn get(&self, name: impl Into<String>) -> Result<Option<Value>, Error> {
        let name = name.into();
        call(&self.0, move |values| values.get(&name)).await
    }

    /// The values whose names begin with `prefix`, with their contents.
    ///
    /// # Errors
    /// See [`blocking::Values::list`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.values().put("db/password", "first").await?;
    /// group.values().put("mail/password", "second").await?;
    /// let listing = group.values().list("db/").await?;
    /// assert_eq!(listing.values.iter().map(|value| value.data()).collect::<Vec<_>>(), [b"first"]);
    /// # Ok(()) });
    /// ```
    pub async fn list(&self, prefix: impl Into<String>) -> Result<Listing, Error> {
        let prefix = prefix.into();
        call(&self.0, move |values| values.list(&prefix)).await
    }

    /// The names that begin with `prefix`. No content is read.
    ///
    /// # Errors
    /// See [`blocking::Values::names`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.values().put("db/user", "shop").await?;
    /// group.values().put("db/password", "first").await?;
    /// assert_eq!(group.values().names("db/").await?, ["db/password", "db/user"]);
    /// # Ok(()) });
    /// ```
    pub async fn names(&self, prefix: impl Into<String>) -> Result<Vec<String>, Error> {
        let prefix = prefix.into();
        call(&self.0, move |values| values.names(&prefix)).await
    }

    /// Reports every change under `prefix` after a [`Revision`] or a [`WatchPosition`].
    ///
    /// # Errors
    /// See [`blocking::Values::watch`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let listing = group.values().list("db/").await?;
    /// group.values().put("db/password", "first").await?;
    /// let mut watch = group.values().watch("db/", listing.revision).await?;
    /// assert_eq!(watch.recv().await?.name, "db/password");
    /// # Ok(()) });
    /// ```
    pub async fn watch(
        &self,
        prefix: impl Into<String>,
        after: impl Into<WatchPosition>,
    ) -> Result<Watch, Error> {
        let (prefix, after): (String, WatchPosition) = (prefix.into(), after.into());
        call(&self.0, move |values| values.watch(&prefix, after)).await.map(Watch)
    }

    /// Reports every change under `prefix` that is made after this call.
    ///
    /// # Errors
    /// See [`blocking::Values::watch_from_now`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// group.values().put("db/user", "shop").await?;
    /// let mut watch = group.values().watch_from_now("db/").await?;
    /// group.values().put("db/password", "first").await?;
    /// assert_eq!(watch.recv().await?.name, "db/password");
    /// # Ok(()) });
    /// ```
    pub async fn watch_from_now(&self, prefix: impl Into<String>) -> Result<Watch, Error> {
        let prefix = prefix.into();
        call(&self.0, move |values| values.watch_from_now(&prefix)).await.map(Watch)
    }
}

/// The changes of values, from [`Values::watch`]: each once and in order, also across failovers. See [`blocking::Watch`].
#[derive(Debug)]
pub struct Watch(blocking::Watch);

impl Watch {
    /// Waits for the next change, without occupying a thread for calls. If the future is dropped, for example by a
    /// timeout, no change is lost. After [`Error::Unavailable`], call it again.
    ///
    /// # Errors
    /// See [`blocking::Watch::recv`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let mut watch = group.values().watch_from_now("db/").await?;
    /// group.values().put("db/password", "first").await?;
    /// group.values().delete("db/password").await?;
    /// assert_eq!(watch.recv().await?.value.ok_or("is deleted")?.data(), b"first");
    /// assert!(watch.recv().await?.value.is_none());
    /// # Ok(()) });
    /// ```
    pub async fn recv(&mut self) -> Result<ValueChange, Error> {
        std::future::poll_fn(|context| self.0.poll_recv(context)).await
    }

    /// Where a watch in any process continues after the last returned change. See [`blocking::Watch::position`].
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let mut watch = group.values().watch_from_now("db/").await?;
    /// group.values().put("db/user", "shop").await?;
    /// group.values().put("db/password", "first").await?;
    /// watch.recv().await?;
    /// assert_eq!(group.values().watch("db/", watch.position()).await?.recv().await?.name, "db/password");
    /// # Ok(()) });
    /// ```
    pub fn position(&self) -> WatchPosition {
        self.0.position()
    }
}
