//! The settings of a key ring, as programs change and read them.

use crate::{Error, KeyType, KeyVersion};
use keyraft_client::objects::rings::{Listing, RingChange};
use std::time::Duration;

/// The settings that [`KeyRing::configure`](crate::KeyRing::configure) changes. The others stay.
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{Error, KeyRingChange, KeySpec};
/// use std::time::Duration;
///
/// let orders = group.key_ring("orders", KeySpec::aes(256)).await?;
/// let old = orders.encrypt_to_text("2 apples", "").await?;
/// orders.rotate().await?;
///
/// let month = Some(Duration::from_secs(30 * 86_400));
/// let change = KeyRingChange::new().rotate_every(month).min_decryption_version(2);
/// assert_eq!(orders.configure(change).await?.rotate_every, month);
/// assert!(matches!(orders.decrypt(&old, "").await, Err(Error::Refused(_))));
/// assert_eq!(group.key_rings().await?, [orders.info().await?]);
///
/// orders.configure(KeyRingChange::new().min_decryption_version(1).deletion_allowed(true)).await?;
/// assert_eq!(*orders.decrypt(&old, "").await?, b"2 apples");
/// assert_eq!(orders.delete().await?.len(), 2);
/// # Ok(()) });
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct KeyRingChange(pub(super) RingChange);

impl KeyRingChange {
    /// Changes nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// The group adds a version whenever the newest one is this old, which is at least an hour. None ends that.
    pub fn rotate_every(self, period: Option<Duration>) -> Self {
        Self(RingChange {
            rotation_seconds: Some(period.map_or(0, |period| period.as_secs().max(1))),
            ..self.0
        })
    }

    /// Members refuse every use of the versions below this one, until it is lowered again.
    pub fn min_decryption_version(self, number: u32) -> Self {
        Self(RingChange { min_decryption_version: Some(number), ..self.0 })
    }

    /// Members refuse to encrypt or sign with the versions below this one. 0 ends that.
    pub fn min_encryption_version(self, number: u32) -> Self {
        Self(RingChange { min_encryption_version: Some(number), ..self.0 })
    }

    /// Whether [`KeyRing::delete`](crate::KeyRing::delete) may delete the ring.
    pub fn deletion_allowed(self, is_allowed: bool) -> Self {
        Self(RingChange { deletion_allowed: Some(is_allowed), ..self.0 })
    }

    /// Whether the HTTP port gives the [JWKS](crate::KeyRing::jwks) to anybody. A new version is then in it for 15 minutes
    /// before it signs, unless [`KeyRingChange::min_encryption_version`] leaves no other.
    pub fn publish_jwks(self, is_published: bool) -> Self {
        Self(RingChange { publishes_jwks: Some(is_published), ..self.0 })
    }

    /// Whether each later version of an AES key or a pair gets a separate key, with which
    /// [`KeyRing::sign_with`](crate::KeyRing::sign_with) and the HTTP port compute HMACs.
    pub fn hmac_keys(self, has_them: bool) -> Self {
        Self(RingChange { has_hmac_keys: Some(has_them), ..self.0 })
    }
}

/// A key ring with its settings, which [`KeyRingChange`] explains.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyRingInfo {
    /// Its name.
    pub name: String,
    /// The type of its newest version.
    pub key_type: KeyType,
    /// Its newest version.
    pub newest: KeyVersion,
    /// None if it has no schedule.
    pub rotate_every: Option<Duration>,
    /// The lowest version that decrypts or verifies.
    pub min_decryption_version: u32,
    /// The lowest version that encrypts or signs, or 0.
    pub min_encryption_version: u32,
    /// Whether it may be deleted.
    pub deletion_allowed: bool,
    /// Whether anybody gets its JWKS.
    pub publish_jwks: bool,
    /// Whether new versions get HMAC keys.
    pub hmac_keys: bool,
}

impl KeyRingInfo {
    pub(super) fn of(listing: &Listing) -> Result<Self, Error> {
        let (newest, settings) = (listing.newest().map_err(Error::of_ring)?, listing.settings);
        Ok(Self {
            name: listing.name.to_string(),
            key_type: KeyType::of(newest.algorithm),
            newest: KeyVersion::new(&newest.name),
            rotate_every: Some(Duration::from_secs(settings.rotation_seconds))
                .filter(|period| !period.is_zero()),
            min_decryption_version: settings.min_decryption_version,
            min_encryption_version: settings.min_encryption_version,
            deletion_allowed: settings.deletion_allowed,
            publish_jwks: settings.publishes_jwks,
            hmac_keys: settings.has_hmac_keys,
        })
    }
}
