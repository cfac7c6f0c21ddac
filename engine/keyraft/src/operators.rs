//! The async interface to the suspension of operators.

use crate::runtime::call;
use crate::{Admin, Error};

impl Admin {
    /// Refuses an operator from now on. See
    /// [`blocking::Admin::suspend_operator`](crate::blocking::Admin::suspend_operator).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let unknown = group.admin().suspend_operator("ann").await;
    /// assert!(matches!(unknown, Err(keyraft::Error::NotFound(_))));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn suspend_operator(&self, name: impl Into<String>) -> Result<(), Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.suspend_operator(&name)).await
    }

    /// Ends the suspension of an operator. See
    /// [`blocking::Admin::resume_operator`](crate::blocking::Admin::resume_operator).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// let admin = group.admin();
    /// for name in admin.suspended_operators().await? {
    ///     admin.resume_operator(name).await?;
    /// }
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn resume_operator(&self, name: impl Into<String>) -> Result<(), Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.resume_operator(&name)).await
    }

    /// Lists the suspended operators. See
    /// [`blocking::Admin::suspended_operators`](crate::blocking::Admin::suspended_operators).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// assert!(group.admin().suspended_operators().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn suspended_operators(&self) -> Result<Vec<String>, Error> {
        call(&self.0, move |admin| admin.suspended_operators()).await
    }
}
