//! A named key with versions, for envelope encryption.

use super::key_version::KeyVersion;
use super::settings::{KeyRingChange, KeyRingInfo};
use crate::KeySpec;
use crate::calls::{Call, Handle, PartitionClient, offload, run};
use crate::error::{Error, fill_random};
use crate::group::Group;
use keyraft_client::clock::Clock;
use keyraft_client::domain::{AttributeType, AttributeValue, ClusterEpoch, ring_usage};
use keyraft_client::objects::rings::{self, Ring, RingSettings, RingSpec, RingVersion};
use keyraft_macros::interface;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

const DATA_KEY_BYTES: usize = 32;

/// A named key with versions. The newest version encrypts or signs, and each ciphertext or signature names its version.
/// [`Group::key_ring`] returns one. Keep it or its clones, because they remember the versions.
///
/// Each version is an ordinary key of the partition, with a label such as `key-ring/orders/v3-5f0c9a1e7b2d4c68`. So it
/// is in backups, and can be protected and restored. Do not change its label or its CKA_ID.
/// `docs/reference/formats.md` has the format of the ciphertexts.
///
/// ```
/// # doc_group::run(async |group| {
/// use keyraft::{KeySpec, KeyVersion};
///
/// let orders = group.key_ring("orders", KeySpec::aes(256)).await?;
/// let ciphertext = orders.encrypt("2 apples", "order 1").await?;
/// let (data_key, wrapped) = orders.data_key("invoice.pdf").await?;
/// assert_eq!((ciphertext.len(), wrapped.len()), (8 + 44, 76));
///
/// let (first, second) = (orders.current().await?, orders.rotate().await?);
/// assert_eq!(orders.versions().await?, [first, second]);
/// assert_eq!(orders.decrypt(wrapped, "invoice.pdf").await?, data_key);
///
/// let ciphertext = orders.rewrap(ciphertext, "order 1").await?;
/// assert_eq!(KeyVersion::of(&ciphertext)?, second);
/// assert_eq!(orders.retire_below(second.number()).await?, [first]);
///
/// let again = group.find_key_ring(orders.name()).await?;
/// assert_eq!(*again.blocking().decrypt(&ciphertext, b"order 1")?, b"2 apples");
/// # Ok(()) });
/// ```
///
/// # Rotate
///
/// Nonces are random, so one version may encrypt at most 2³² messages and data keys, in all programs together. The group
/// counts them roughly, and adds a version after half as many. It also keeps a
/// [schedule](crate::KeyRingChange::rotate_every), and you can [rotate](KeyRing::rotate) at any time.
///
/// A handle decrypts with a new version at once. It encrypts with it at once after its own rotation, and otherwise
/// within [`KeyRing::REFRESH`], which is 5 seconds. Without a quorum, a ring is opened, encrypts and decrypts wherever
/// a key is found and used, but only with the versions that those members know.
///
/// If the newest version is deleted, the ring does not encrypt until you rotate it or restore that version.
///
/// # Retire old versions
///
/// The group does not know your ciphertexts. It is your duty that none needs a version that you retire:
///
/// 1. Rotate.
/// 2. Wait for [`KeyRing::REFRESH`], and until your programs have stored what they had encrypted by then.
/// 3. [Rewrap](KeyRing::rewrap) each ciphertext for which [`KeyVersion::of`] is older. Remember the backups of your
///    data.
/// 4. Call [`KeyRing::retire_below`], which waits until nobody can still encrypt with these versions.
#[interface]
#[derive(Clone)]
pub(crate) struct KeyRing {
    group: Group,
    pub(super) ring: Arc<Ring>,
    /// Describes new versions.
    spec: KeySpec,
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyRing").field("name", &self.name()).finish_non_exhaustive()
    }
}

impl Handle for KeyRing {
    fn client(&self) -> &Arc<PartitionClient> {
        &self.group.0
    }
}

/// # Key rings
#[interface]
impl Group {
    /// The key ring with this name, or a new one if there is none. If several programs do this at the same time, they
    /// receive the same ring. A name has up to 128 letters, digits, hyphens, underscores and dots.
    ///
    /// `spec` describes the versions: an AES key, an HMAC key or a pair that signs, without a label or an id. They may be
    /// [protected](KeySpec::protected) or [extractable](KeySpec::extractable). AES keys only encrypt and decrypt, and the
    /// others only sign and verify.
    ///
    /// # Errors
    /// [`Error::Refused`] if the name or `spec` is unsuitable, or if the newest version differs from `spec` as in
    /// [`Group::find_or_generate`]. An operator or a member is also refused while the ring is deleted and can be restored.
    pub async fn key_ring(&self, call: &Call, name: &str, spec: KeySpec) -> Result<KeyRing, Error> {
        let (spec, ring) = (with_ring_usages(spec)?, new_ring(name)?);
        let (listing, _) = ring
            .create(&call.creating(spec.is_protected).await?, &ring_spec(&spec))
            .await
            .map_err(Error::of_ring)?;
        let newest = listing.newest().map_err(Error::of_ring)?;
        // A ring whose newest version was deleted still decrypts, and can be rotated.
        let mut row = newest.key.clone();
        row.attributes.insert(ring_usage(newest.algorithm), AttributeValue::Bool(true));
        self.only_matching_key(call, &newest.name.label(), vec![row], &spec).await?;
        Ok(KeyRing { group: self.clone(), ring, spec })
    }

    /// The existing key ring with this name. If this handle rotates it, the new version has the type of the newest one at
    /// this moment, and is not extractable.
    ///
    /// # Errors
    /// [`Error::NotFound`] if there is none.
    pub async fn find_key_ring(&self, call: &Call, name: &str) -> Result<KeyRing, Error> {
        let ring = new_ring(name)?;
        let key_type = ring.key_type(&call.objects().await?).await.map_err(Error::of_ring)?;
        Ok(KeyRing { group: self.clone(), ring, spec: KeySpec { key_type, ..KeySpec::aes(256) } })
    }

    /// All key rings of the partition, by name.
    pub async fn key_rings(&self, call: &Call) -> Result<Vec<KeyRingInfo>, Error> {
        rings::list(&call.objects().await?)
            .await
            .map_err(Error::of_ring)?
            .iter()
            .map(KeyRingInfo::of)
            .collect()
    }
}

fn new_ring(name: &str) -> Result<Arc<Ring>, Error> {
    let name =
        name.parse().map_err(|why| Error::Refused(format!("the key ring's name is invalid: {why}")))?;
    Ok(Arc::new(Ring::new(name)))
}

/// Refuses what a version cannot be.
fn with_ring_usages(spec: KeySpec) -> Result<KeySpec, Error> {
    let encrypts = ring_usage(spec.key_type) == AttributeType::ENCRYPT;
    let narrowed = |spec: KeySpec| if encrypts { spec.encrypt_only() } else { spec.sign_only() };
    let possible = narrowed(KeySpec::aes(256)).extractable().attributes;
    let has_only_possible = spec.attributes.iter().all(|(name, value)| possible.get(name) == Some(value));
    if has_only_possible && RingSettings::default().check(spec.key_type).is_ok() {
        // An imported AES version may have further usages. An RSA key would be expected to decrypt.
        return Ok(if encrypts { spec } else { spec.sign_only() });
    }
    let text = "a key ring has AES keys that only encrypt, or keys that only sign, and names them itself: use a spec such \
                as KeySpec::aes without a label or an id";
    Err(Error::Refused(text.into()))
}

fn ring_spec(spec: &KeySpec) -> RingSpec {
    RingSpec {
        is_extractable: spec.attributes.contains_key(&AttributeType::EXTRACTABLE),
        ..RingSpec::new(spec.key_type)
    }
}

#[interface]
impl KeyRing {
    /// The time after a rotation in which other handles of the ring may still encrypt with an earlier version.
    pub const REFRESH: Duration = rings::REFRESH;

    /// Its name.
    pub fn name(&self) -> &str {
        self.ring.name().as_str()
    }

    /// Encrypts up to 128 MiB with the newest version. The ciphertext is 44 bytes longer than the data. All of the data
    /// travels to a token, so [`KeyRing::data_key`] is faster for much of it.
    ///
    /// The associated data says what the ciphertext belongs to, such as a row's primary key. It is neither secret nor
    /// stored, and decryption needs the same bytes. It may be empty, and has at most 65,520 bytes.
    ///
    /// # Errors
    /// [`Error::NotFound`] while the newest version is deleted.
    pub async fn encrypt(
        &self,
        call: &Call,
        #[copied] data: &[u8],
        #[copied] associated_data: &[u8],
    ) -> Result<Vec<u8>, Error> {
        self.ring
            .encrypt_with_header(&call.objects().await?, data, associated_data)
            .await
            .map_err(Error::of_ring)
    }

    /// The same with a text as the result, which clients of the HTTP port can decrypt: `vault:v3:` and base64.
    pub async fn encrypt_to_text(
        &self,
        call: &Call,
        #[copied] data: &[u8],
        #[copied] associated_data: &[u8],
    ) -> Result<String, Error> {
        let text = self.ring.encrypt(&call.objects().await?, None, data, associated_data).await;
        Ok(text.map_err(Error::of_ring)?.to_string())
    }

    /// Decrypts data or a data key with the version that encrypted it. The ciphertext may also be a
    /// [text](KeyRing::encrypt_to_text). The result is wiped from memory when it is dropped.
    ///
    /// # Errors
    /// [`Error::InvalidCiphertext`] if it was changed, or has other associated data. [`Error::NotFound`] if the ring
    /// lacks the key that it names: the message says how to restore a retired one. [`Error::Refused`] if that version
    /// is below the [minimum](crate::KeyRingChange::min_decryption_version).
    pub async fn decrypt(
        &self,
        call: &Call,
        #[copied] ciphertext: &[u8],
        #[copied] associated_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.ring
            .decrypt_any(&call.objects().await?, ciphertext, associated_data)
            .await
            .map_err(Error::of_ring)
    }

    /// Returns a random key of 32 bytes, and its ciphertext of 76 bytes. Encrypt your data with the key in your own
    /// process, store the ciphertext beside the result, and drop the key. [`KeyRing::decrypt`] returns it again. The key
    /// comes from the operating system, and the group does not store it.
    pub async fn data_key(
        &self,
        call: &Call,
        #[copied] associated_data: &[u8],
    ) -> Result<(Zeroizing<Vec<u8>>, Vec<u8>), Error> {
        let mut key = Zeroizing::new(vec![0; DATA_KEY_BYTES]);
        fill_random(&mut key)?;
        let wrapped = self.encrypt(call, &key, associated_data).await?;
        Ok((key, wrapped))
    }

    /// Encrypts the content of a ciphertext again, with the version that the group names as the newest now. Data that a
    /// rewrapped data key has encrypted stays as it is. The content passes through this program's memory, and is wiped there.
    /// A text stays a text.
    ///
    /// # Errors
    /// Like [`KeyRing::decrypt`] and [`KeyRing::encrypt`]. [`Error::Unavailable`] without a quorum.
    pub async fn rewrap(
        &self,
        call: &Call,
        #[copied] ciphertext: &[u8],
        #[copied] associated_data: &[u8],
    ) -> Result<Vec<u8>, Error> {
        self.ring
            .rewrap(&call.objects().await?, ciphertext, associated_data, false)
            .await
            .map_err(Error::of_ring)
    }

    /// Adds a version, which encrypts or signs from then on. Programs that rotate at the same time may share one new version. It is
    /// in no backup yet, so create one.
    ///
    /// After a protected version, an operator or a member creates a protected one. A client with a PIN is refused.
    ///
    /// # Errors
    /// [`Error::Refused`] if the ring has 10,000 versions that are not retired.
    pub async fn rotate(&self, call: &Call) -> Result<KeyVersion, Error> {
        let objects = call.creating(self.spec.is_protected).await?;
        Ok(KeyVersion::new(
            &self.ring.rotate(&objects, Some(ring_spec(&self.spec))).await.map_err(Error::of_ring)?,
        ))
    }

    /// Asks the group for the version that encrypts or signs. That is the newest, unless a
    /// [published](crate::KeyRingChange::publish_jwks) one still waits. A member without a quorum names the newest one that it
    /// knows.
    ///
    /// # Errors
    /// [`Error::NotFound`] while the newest version is deleted.
    pub async fn current(&self, call: &Call) -> Result<KeyVersion, Error> {
        let objects = call.objects().await?;
        let current = |listing: rings::Listing| async move {
            Ok(KeyVersion::new(&listing.current(Clock.unix())?.name))
        };
        self.ring
            .with_retry(&objects, self.ring.search(&objects).await.map_err(Error::of_ring)?, current)
            .await
            .map_err(Error::of_ring)
    }

    /// Asks the group for the versions that are not retired, the oldest first. A member without a quorum names those
    /// that it knows.
    pub async fn versions(&self, call: &Call) -> Result<Vec<KeyVersion>, Error> {
        let listing = self.ring.search(&call.objects().await?).await.map_err(Error::of_ring)?;
        let mut names = Vec::from_iter(listing.versions.iter().map(|version| KeyVersion::new(&version.name)));
        names.dedup();
        Ok(names)
    }

    /// Asks the group for its type and its settings.
    pub async fn info(&self, call: &Call) -> Result<KeyRingInfo, Error> {
        KeyRingInfo::of(&self.ring.describe(&call.objects().await?).await.map_err(Error::of_ring)?)
    }

    /// Changes settings, all of them or none. Only an operator changes those of a protected ring.
    ///
    /// # Errors
    /// [`Error::Refused`] names the setting that the ring cannot have. An operator gets [`Error::NotFinal`] if a minimum is
    /// raised or the JWKS is withdrawn, but a member that is away may still serve without that.
    pub async fn configure(&self, call: &Call, change: KeyRingChange) -> Result<KeyRingInfo, Error> {
        let listing = self.ring.configure(&call.objects().await?, change.0).await.map_err(Error::of_ring)?;
        if change.0.may_restrict() {
            call.confirm_revocation().await?;
        }
        KeyRingInfo::of(&listing)
    }

    /// Deletes the versions whose number is lower than this one, and returns them. **Their ciphertexts cannot be decrypted
    /// afterwards**, so follow the [steps](crate::KeyRing#retire-old-versions). The newest version always remains.
    ///
    /// It first waits until every member knows the newer version, and then for [`KeyRing::REFRESH`], which does not count
    /// against the timeout. `keyraft key restore` brings a version back for as long as the partition keeps deleted keys.
    ///
    /// # Errors
    /// [`Error::Refused`] if the ring has not reached this number, or a version is protected.
    /// [`Error::Unavailable`] names a member that is down or cut off, and could still encrypt with these versions. Versions
    /// are deleted one by one, the oldest first, so after another error some may be gone. The call can be repeated.
    pub async fn retire_below(&self, call: &Call, number: u32) -> Result<Vec<KeyVersion>, Error> {
        let pause = async { call.pause(Self::REFRESH) };
        confirmed(
            call,
            self.ring.retire_below(&call.objects().await?, number, pause).await.map_err(Error::of_ring)?,
        )
        .await
    }

    /// Deletes all versions, and returns them. **Their ciphertexts cannot be decrypted afterwards.**
    ///
    /// # Errors
    /// [`Error::Refused`] unless its [deletion is allowed](crate::KeyRingChange::deletion_allowed), or if it is protected.
    /// After another error some versions may be gone, and the call can be repeated.
    pub async fn delete(&self, call: &Call) -> Result<Vec<KeyVersion>, Error> {
        confirmed(call, self.ring.delete(&call.objects().await?).await.map_err(Error::of_ring)?).await
    }
}

async fn confirmed(call: &Call, deleted: Vec<RingVersion>) -> Result<Vec<KeyVersion>, Error> {
    if !deleted.is_empty() {
        call.confirm_revocation().await?;
    }
    Ok(deleted.iter().map(KeyVersion::new).collect())
}

impl crate::KeyRing {
    /// The same ring for blocking code.
    pub fn blocking(&self) -> &crate::blocking::KeyRing {
        &self.0
    }
}

/// The group's epoch. A restore increases it, and can make an earlier version of a ring the newest again.
#[doc(hidden)]
pub async fn group_epoch(group: &crate::Group) -> Result<ClusterEpoch, Error> {
    offload(&group.blocking().0, |_, call| Ok(run(call.requests().status())?.epoch)).await
}
