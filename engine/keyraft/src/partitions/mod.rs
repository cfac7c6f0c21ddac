//! Partitions and their PINs.
//!
//! A partition is what applications see as a token: it has its own keys, values, PINs, quotas and grants. The group
//! itself refuses invalid settings, and the deletion of a partition that has objects, so the library checks nothing in
//! advance. A new PIN ends the logins with the old one, so it is a revocation, and must become final like any other.

use crate::access::grants::{ClientRole, Quotas};
use crate::calls::Call;
use crate::error::{Error, parse_name};
use crate::group::Admin;
use crate::operations::{partitions, request};
use keyraft_client::domain::{PartitionChange, PartitionSettings, Role};
use keyraft_client::protocol::{PartitionRow, SecretBytes, typed};
use keyraft_macros::interface;
use std::collections::BTreeMap;
use std::time::Duration;

/// # Partitions and PINs
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{ConnectOptions, Group};
///
/// let (admin, week) = (group.admin(), std::time::Duration::from_secs(7 * 86_400));
/// admin.create_partition("billing").await?;
/// admin.set_keep_deleted("billing", 2 * week).await?;
/// admin.set_so_pin("billing", "another random PIN").await?;
/// let billing = admin.partitions().await?.remove(1);
/// assert_eq!((billing.uri.as_str(), billing.keep_deleted), ("pkcs11:token=billing", 2 * week));
/// assert!(billing.has_so_pin && !billing.has_user_pin);
///
/// admin.delete_partition("billing").await?;
/// assert_eq!(admin.partitions().await?.len(), 1);
///
/// admin.set_user_pin("default", "the old PIN").await?;
/// admin.rotate_user_pin("default", "the new PIN", week).await?;
/// let with_old = Group::connect_with(ConnectOptions::new().member("a/keyraft.sock").pin("the old PIN"))?;
/// assert!(with_old.keys().await.is_ok());
/// # Ok(()) });
/// ```
#[interface]
impl Admin {
    /// Creates a partition, which applications see as a token of its own. Its name has 1 to 32 characters of `a-z`,
    /// `0-9` and `-`.
    ///
    /// It has no PINs, clients or quotas yet, and keeps deleted keys as long as the partition `default` does.
    ///
    /// # Errors
    /// The name is invalid or taken, or see [`Error`].
    pub async fn create_partition(&self, call: &Call, name: &str) -> Result<(), Error> {
        let (group, name) = (call.operator()?, parse_name(name)?);
        Ok(partitions::create(&group, &name, PartitionSettings::default()).await?)
    }

    /// Lists the partitions, the oldest first. A member without a quorum answers with what it knows.
    pub async fn partitions(&self, call: &Call) -> Result<Vec<PartitionInfo>, Error> {
        Ok(request(&call.operator()?, typed::partitions()).await?.iter().map(PartitionInfo::new).collect())
    }

    /// Sets how long a partition keeps the keys that are deleted from now on. `keyraft key restore` brings them back.
    /// With zero, they are not kept.
    ///
    /// # Errors
    /// The partition does not exist, the time exceeds 3,650 days, or see [`Error`].
    pub async fn set_keep_deleted(&self, call: &Call, partition: &str, time: Duration) -> Result<(), Error> {
        let keep_deleted_seconds = Some(partitions::whole_seconds(time));
        self.change_partition(
            call,
            partition,
            PartitionChange::Set(PartitionSettings { keep_deleted_seconds, ..PartitionSettings::default() }),
        )
        .await
    }

    /// Deletes an empty partition with its PINs and grants. That cannot be undone.
    ///
    /// # Errors
    /// It does not exist, is `default`, has objects, or keeps deleted ones, which `keyraft key purge` drops. Or see
    /// [`Error`].
    pub async fn delete_partition(&self, call: &Call, name: &str) -> Result<(), Error> {
        call.revoking(call.operator()?.change_partition(&parse_name(name)?, PartitionChange::Delete)).await
    }

    /// Sets the PIN with which the clients of a partition log in. It has 4 to 255 bytes, and no control characters.
    ///
    /// All logins with the old PIN end, and clients that were locked out after wrong PINs are unlocked.
    /// [`Admin::rotate_user_pin`] interrupts no client.
    ///
    /// # Errors
    /// The partition does not exist, the PIN is invalid, or see [`Error`].
    pub async fn set_user_pin(&self, call: &Call, partition: &str, pin: &str) -> Result<(), Error> {
        self.set_pin(call, partition, Role::User, pin, Duration::ZERO).await
    }

    /// Sets the user PIN, and keeps the old one and its logins valid for a time. That is at most a year.
    ///
    /// This also unlocks the clients that were locked out after ten wrong PINs. To do only that, pass the current PIN.
    /// If an old PIN is still kept then, it ends after `keep_old`.
    ///
    /// # Errors
    /// Like [`Admin::set_user_pin`], or the PIN is a new one while the partition still keeps an old one.
    #[doc(alias = "unlock")]
    pub async fn rotate_user_pin(
        &self,
        call: &Call,
        partition: &str,
        pin: &str,
        keep_old: Duration,
    ) -> Result<(), Error> {
        self.set_pin(call, partition, Role::User, pin, keep_old).await
    }

    /// Sets the PIN of a partition's security officer, who can set the user PIN through PKCS#11.
    ///
    /// # Errors
    /// Like [`Admin::set_user_pin`].
    pub async fn set_so_pin(&self, call: &Call, partition: &str, pin: &str) -> Result<(), Error> {
        self.set_pin(call, partition, Role::SecurityOfficer, pin, Duration::ZERO).await
    }

    pub(crate) async fn change_partition(
        &self,
        call: &Call,
        name: &str,
        change: PartitionChange,
    ) -> Result<(), Error> {
        Ok(call.operator()?.change_partition(&parse_name(name)?, change).await?)
    }

    async fn set_pin(
        &self,
        call: &Call,
        partition: &str,
        role: Role,
        pin: &str,
        keep_old: Duration,
    ) -> Result<(), Error> {
        let pin = SecretBytes(pin.as_bytes().to_vec().into());
        call.revoking(partitions::set_pin(&call.operator()?, parse_name(partition)?, role, pin, keep_old))
            .await
    }
}

/// A partition: a token of its own, with its keys, PINs and clients.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionInfo {
    /// Its name.
    pub name: String,
    /// The PKCS#11 URI of its token.
    pub uri: String,
    /// False until [`crate::Admin::set_user_pin`] is called. Until then, no client can log in with a PIN.
    pub has_user_pin: bool,
    /// True if it has a security officer's PIN.
    pub has_so_pin: bool,
    /// How long a deleted key can be restored. Zero if it is not kept.
    pub keep_deleted: Duration,
    /// The number of deleted objects that are kept.
    pub deleted_objects: u64,
    /// What all of its clients may use together, and what they use.
    pub quotas: Quotas,
    /// The role of each client, by its name or `uid:N`. Users of the members' sockets whose grants were never changed
    /// are officers of `default`, and are not listed.
    pub grants: BTreeMap<String, ClientRole>,
}

impl PartitionInfo {
    fn new(row: &PartitionRow) -> Self {
        let grants = row.grants.iter().map(|(client, role)| {
            (
                client.application_name().map_or_else(|| client.to_string(), String::from),
                ClientRole::new(*role),
            )
        });
        Self {
            name: row.name.to_string(),
            uri: partitions::token_uri(row),
            has_user_pin: row.user_pin,
            has_so_pin: row.so_pin,
            keep_deleted: Duration::from_secs(row.keep_deleted_seconds),
            deleted_objects: row.deleted,
            quotas: Quotas::new(&row.quotas, row.usage),
            grants: grants.collect(),
        }
    }
}
