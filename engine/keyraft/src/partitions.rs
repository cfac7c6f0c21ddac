//! The async interface to partitions and their PINs.

use crate::runtime::call;
use crate::{Admin, Error, PartitionInfo};
use std::time::Duration;
use zeroize::Zeroizing;

impl Admin {
    /// Creates a partition, which applications see as a token of its own. See
    /// [`blocking::Admin::create_partition`](crate::blocking::Admin::create_partition).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// admin.create_partition("billing").await?;
    /// assert_eq!(admin.partitions().await?[1].uri, "pkcs11:token=billing");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn create_partition(&self, name: impl Into<String>) -> Result<(), Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.create_partition(&name)).await
    }

    /// Lists the partitions, the oldest first. See [`blocking::Admin::partitions`](crate::blocking::Admin::partitions).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// let partitions = admin.partitions().await?;
    /// assert_eq!(partitions[0].name, "default");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn partitions(&self) -> Result<Vec<PartitionInfo>, Error> {
        call(&self.0, move |admin| admin.partitions()).await
    }

    /// Sets how long a partition keeps the keys that are deleted from now on. See
    /// [`blocking::Admin::set_keep_deleted`](crate::blocking::Admin::set_keep_deleted).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// let week = std::time::Duration::from_secs(7 * 86_400);
    /// admin.set_keep_deleted("default", week).await?;
    /// assert_eq!(admin.partitions().await?[0].keep_deleted, week);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn set_keep_deleted(&self, partition: impl Into<String>, time: Duration) -> Result<(), Error> {
        let partition = partition.into();
        call(&self.0, move |admin| admin.set_keep_deleted(&partition, time)).await
    }

    /// Deletes an empty partition with its PINs and grants. See
    /// [`blocking::Admin::delete_partition`](crate::blocking::Admin::delete_partition).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # admin.create_partition("billing").await?;
    /// admin.delete_partition("billing").await?;
    /// assert_eq!(admin.partitions().await?.len(), 1);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn delete_partition(&self, name: impl Into<String>) -> Result<(), Error> {
        let name = name.into();
        call(&self.0, move |admin| admin.delete_partition(&name)).await
    }

    /// Sets the PIN with which the clients of a partition log in. See
    /// [`blocking::Admin::set_user_pin`](crate::blocking::Admin::set_user_pin).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// admin.set_user_pin("default", "a long random PIN").await?;
    /// assert!(admin.partitions().await?[0].has_user_pin);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn set_user_pin(
        &self,
        partition: impl Into<String>,
        pin: impl Into<String>,
    ) -> Result<(), Error> {
        let partition = partition.into();
        let pin = Zeroizing::new(pin.into());
        call(&self.0, move |admin| admin.set_user_pin(&partition, &pin)).await
    }

    /// Sets the user PIN, and keeps the old one and its logins valid for a time. See
    /// [`blocking::Admin::rotate_user_pin`](crate::blocking::Admin::rotate_user_pin).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// # use keyraft::{ConnectOptions, Group};
    /// admin.set_user_pin("default", "the old PIN").await?;
    /// admin.rotate_user_pin("default", "the new PIN", std::time::Duration::from_secs(86_400)).await?;
    /// let with_old = Group::connect_with(ConnectOptions::new().member("a/keyraft.sock").pin("the old PIN"))?;
    /// assert!(with_old.keys().await.is_ok());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    #[doc(alias = "unlock")]
    pub async fn rotate_user_pin(
        &self,
        partition: impl Into<String>,
        pin: impl Into<String>,
        keep_old: Duration,
    ) -> Result<(), Error> {
        let partition = partition.into();
        let pin = Zeroizing::new(pin.into());
        call(&self.0, move |admin| admin.rotate_user_pin(&partition, &pin, keep_old)).await
    }

    /// Sets the PIN of a partition's security officer, who can set the user PIN through PKCS#11. See
    /// [`blocking::Admin::set_so_pin`](crate::blocking::Admin::set_so_pin).
    ///
    /// ```
    /// # doc_group::run(async |group| {
    /// # let admin = group.admin();
    /// admin.set_so_pin("default", "another random PIN").await?;
    /// assert!(admin.partitions().await?[0].has_so_pin);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like the blocking function.
    pub async fn set_so_pin(
        &self,
        partition: impl Into<String>,
        pin: impl Into<String>,
    ) -> Result<(), Error> {
        let partition = partition.into();
        let pin = Zeroizing::new(pin.into());
        call(&self.0, move |admin| admin.set_so_pin(&partition, &pin)).await
    }
}
