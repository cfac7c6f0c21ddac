//! Manages partitions and their PINs.

use super::Admin;
use super::host_config::parse_name;
use crate::operations::{partitions, request};
use crate::requests::Call;
use crate::{Error, PartitionInfo};
use keyraft_client::domain::{PartitionChange, PartitionSettings, Role};
use keyraft_client::protocol::{SecretBytes, typed};
use keyraft_client::run_blocking;
use std::time::Duration;

impl Admin {
    /// Creates a partition, which applications see as a token of its own. Its name has 1 to 32 characters of `a-z`,
    /// `0-9` and `-`.
    ///
    /// It has no PINs, clients or quotas yet, and keeps deleted keys as long as the partition `default` does.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// admin.create_partition("billing")?;
    /// assert_eq!(admin.partitions()?[1].uri, "pkcs11:token=billing");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The name is invalid or taken, or see [`Error`].
    pub fn create_partition(&self, name: &str) -> Result<(), Error> {
        let _call = Call::begin();
        Ok(run_blocking(partitions::create(
            self.operator()?,
            &parse_name(name)?,
            PartitionSettings::default(),
        ))?)
    }

    /// Lists the partitions, the oldest first. A member without a quorum answers with what it knows.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// let partitions = admin.partitions()?;
    /// assert_eq!(partitions[0].name, "default");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub fn partitions(&self) -> Result<Vec<PartitionInfo>, Error> {
        Ok(run_blocking(request(self.operator()?, typed::partitions()))?
            .iter()
            .map(PartitionInfo::new)
            .collect())
    }

    /// Sets how long a partition keeps the keys that are deleted from now on. `keyraft key restore` brings them back.
    /// With zero, they are not kept.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// let week = std::time::Duration::from_secs(7 * 86_400);
    /// admin.set_keep_deleted("default", week)?;
    /// assert_eq!(admin.partitions()?[0].keep_deleted, week);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The partition does not exist, the time exceeds 3,650 days, or see [`Error`].
    pub fn set_keep_deleted(&self, partition: &str, time: Duration) -> Result<(), Error> {
        let keep_deleted_seconds = Some(partitions::whole_seconds(time));
        self.change_partition(
            partition,
            PartitionChange::Set(PartitionSettings { keep_deleted_seconds, ..PartitionSettings::default() }),
        )
    }

    /// Deletes an empty partition with its PINs and grants. That cannot be undone.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # admin.create_partition("billing")?;
    /// admin.delete_partition("billing")?;
    /// assert_eq!(admin.partitions()?.len(), 1);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// It does not exist, is `default`, has objects, or keeps deleted ones, which `keyraft key purge` drops. Or see
    /// [`Error`].
    pub fn delete_partition(&self, name: &str) -> Result<(), Error> {
        self.revoking(self.operator()?.change_partition(&parse_name(name)?, PartitionChange::Delete))
    }

    /// Sets the PIN with which the clients of a partition log in. It has 4 to 255 bytes, and no control characters.
    ///
    /// All logins with the old PIN end, and clients that were locked out after wrong PINs are unlocked.
    /// [`Admin::rotate_user_pin`] interrupts no client.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// admin.set_user_pin("default", "a long random PIN")?;
    /// assert!(admin.partitions()?[0].has_user_pin);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The partition does not exist, the PIN is invalid, or see [`Error`].
    pub fn set_user_pin(&self, partition: &str, pin: &str) -> Result<(), Error> {
        self.set_pin(partition, Role::User, pin, Duration::ZERO)
    }

    /// Sets the user PIN, and keeps the old one and its logins valid for a time. That is at most a year.
    ///
    /// This also unlocks the clients that were locked out after ten wrong PINs. To do only that, pass the current PIN.
    /// If an old PIN is still kept then, it ends after `keep_old`.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// # use keyraft::{ConnectOptions, blocking::Group};
    /// admin.set_user_pin("default", "the old PIN")?;
    /// admin.rotate_user_pin("default", "the new PIN", std::time::Duration::from_secs(86_400))?;
    /// let with_old = Group::connect_with(ConnectOptions::new().member("a/keyraft.sock").pin("the old PIN"))?;
    /// assert!(with_old.keys().is_ok());
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`Admin::set_user_pin`], or the PIN is a new one while the partition still keeps an old one.
    #[doc(alias = "unlock")]
    pub fn rotate_user_pin(&self, partition: &str, pin: &str, keep_old: Duration) -> Result<(), Error> {
        self.set_pin(partition, Role::User, pin, keep_old)
    }

    /// Sets the PIN of a partition's security officer, who can set the user PIN through PKCS#11.
    ///
    /// ```
    /// # doc_group::blocking(|group| {
    /// # let admin = group.admin();
    /// admin.set_so_pin("default", "another random PIN")?;
    /// assert!(admin.partitions()?[0].has_so_pin);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// Like [`Admin::set_user_pin`].
    pub fn set_so_pin(&self, partition: &str, pin: &str) -> Result<(), Error> {
        self.set_pin(partition, Role::SecurityOfficer, pin, Duration::ZERO)
    }

    pub(super) fn change_partition(&self, name: &str, change: PartitionChange) -> Result<(), Error> {
        let _call = Call::begin();
        Ok(run_blocking(self.operator()?.change_partition(&parse_name(name)?, change))?)
    }

    fn set_pin(&self, partition: &str, role: Role, pin: &str, keep_old: Duration) -> Result<(), Error> {
        let pin = SecretBytes(pin.as_bytes().to_vec().into());
        self.revoking(partitions::set_pin(self.operator()?, parse_name(partition)?, role, pin, keep_old))
    }
}
