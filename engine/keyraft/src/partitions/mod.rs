//! Partitions and their PINs.
//!
//! A partition is what applications see as a token: it has its own keys, values, PINs, quotas and grants. The group
//! itself refuses invalid settings, and the deletion of a partition that has objects, so the library checks nothing in
//! advance. A new PIN ends the logins with the old one, so it is a revocation, and must become final like any other.

use crate::access::grants::{ClientRole, Quotas};
use crate::calls::{Call, Requests};
use crate::error::{Error, parse_name};
use crate::group::Admin;
use keyraft_client::domain::{Name, PartitionChange, PartitionSettings, Role};
use keyraft_client::limits::PARTITION_NAME_MAX_BYTES;
use keyraft_client::protocol::{ApiError, ClientRequest, PartitionRow, SecretBytes, typed};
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
        Ok(call.of_operator()?.create_partition(&parse_name(name)?, PartitionSettings::default()).await?)
    }

    /// Lists the partitions, the oldest first. A member without a quorum answers with what it knows.
    pub async fn partitions(&self, call: &Call) -> Result<Vec<PartitionInfo>, Error> {
        Ok(call.of_operator()?.partition_rows().await?.iter().map(PartitionInfo::new).collect())
    }

    /// Sets how long a partition keeps the keys that are deleted from now on. `keyraft key restore` brings them back.
    /// With zero, they are not kept.
    ///
    /// # Errors
    /// The partition does not exist, the time exceeds 3,650 days, or see [`Error`].
    pub async fn set_keep_deleted(&self, call: &Call, partition: &str, time: Duration) -> Result<(), Error> {
        let keep_deleted_seconds = Some(whole_seconds(time));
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
        call.revoking(call.of_operator()?.set_pin(parse_name(partition)?, role, pin, keep_old)).await
    }
}

#[doc(hidden)]
impl Requests<'_> {
    /// All partitions, the oldest first.
    pub async fn partition_rows(self) -> Result<Vec<PartitionRow>, ApiError> {
        self.request(typed::partitions()).await
    }

    /// Creates a partition. Unless `settings` say otherwise, it keeps deleted objects as long as `default` does.
    pub async fn create_partition(
        self,
        name: &Name,
        mut settings: PartitionSettings,
    ) -> Result<(), ApiError> {
        if settings.keep_deleted_seconds.is_none() {
            let rows = self.partition_rows().await?;
            settings.keep_deleted_seconds =
                rows.iter().find(|row| row.id.is_default()).map(|row| row.keep_deleted_seconds);
        }
        self.objects()?.change_partition(name, PartitionChange::Create(settings)).await
    }

    /// The partition with this name, if there is one.
    pub async fn find_partition(self, name: &Name) -> Result<Option<PartitionRow>, ApiError> {
        Ok(self.partition_rows().await?.into_iter().find(|row| row.name == *name))
    }

    /// Sets a PIN. Returns the seconds for which the old one stays valid.
    pub async fn set_pin(
        self,
        partition: Name,
        role: Role,
        pin: SecretBytes,
        keep_old: Duration,
    ) -> Result<u64, ApiError> {
        let keep_old_seconds = whole_seconds(keep_old);
        self.change(ClientRequest::SetPin { partition, role, pin, keep_old_seconds }).await?;
        Ok(keep_old_seconds)
    }
}

/// Rounds up, because no time at all means that nothing is kept.
fn whole_seconds(time: Duration) -> u64 {
    time.as_secs().saturating_add((time.subsec_nanos() > 0).into())
}

/// The PKCS#11 URI of a partition's token (RFC 7512). A group's label can be longer than a token's.
#[doc(hidden)]
pub fn token_uri(row: &PartitionRow) -> String {
    let label = &row.label[..row.label.floor_char_boundary(PARTITION_NAME_MAX_BYTES)];
    format!("pkcs11:token={}", percent_encode(label.trim_end_matches(' ')))
}

/// Percent-encodes a part of a URI.
#[doc(hidden)]
pub fn percent_encode(text: &str) -> String {
    const ENCODED: &percent_encoding::AsciiSet =
        &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    percent_encoding::utf8_percent_encode(text, ENCODED).to_string()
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
            uri: token_uri(row),
            has_user_pin: row.user_pin,
            has_so_pin: row.so_pin,
            keep_deleted: Duration::from_secs(row.keep_deleted_seconds),
            deleted_objects: row.deleted,
            quotas: Quotas::new(&row.quotas, row.usage),
            grants: grants.collect(),
        }
    }
}
