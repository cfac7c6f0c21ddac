//! A named key with versions, for envelope encryption.

use super::key_version::{HEADER_BYTES, KeyVersion};
use super::ring_keys::{self, Listing, RingKeys, Version};
use crate::calls::{Call, Handle, PartitionClient, offload, run};
use crate::error::{Error, fill_random};
use crate::group::Group;
use crate::keys::check_associated_data;
use crate::{KeySpec, Mechanism};
use cryptoki_sys::CKR_ACTION_PROHIBITED;
use keyraft_client::domain::{AttributeType, AttributeValue, Attributes, ClusterEpoch, KeyAlgorithm};
use keyraft_client::limits;
use keyraft_client::protocol::{ApiError, SlotRequest};
use keyraft_macros::interface;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

const DATA_KEY_BYTES: usize = 32;
/// The header is authenticated in front of it.
const ASSOCIATED_DATA_MAX_BYTES: usize = limits::PARAMETER_MAX_BYTES - HEADER_BYTES;

/// A named AES key with versions. The newest version encrypts, and each ciphertext names the version that decrypts it.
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
/// counts them roughly, and adds a version after half as many. You can also [rotate](KeyRing::rotate) at any time.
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
    keys: Arc<RingKeys>,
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
        &self.keys.group.0
    }
}

/// # Key rings
#[interface]
impl Group {
    /// The key ring with this name, or a new one if there is none. If several programs do this at the same time, they
    /// receive the same ring. A name has up to 64 lowercase letters, digits and hyphens.
    ///
    /// `spec` describes the versions: an AES key without a label or an id, which may be
    /// [protected](KeySpec::protected) or [extractable](KeySpec::extractable). They only encrypt and decrypt.
    ///
    /// # Errors
    /// [`Error::Refused`] if the name or `spec` is unsuitable, or if the newest version differs from `spec` as in
    /// [`Group::find_or_generate`]. An operator or a member is also refused while the ring is deleted and can be restored.
    pub async fn key_ring(&self, call: &Call, name: &str, spec: KeySpec) -> Result<KeyRing, Error> {
        check_spec(&spec)?;
        let keys = RingKeys::new(self, name)?;
        for _ in 0..limits::CONDITION_TRIES {
            let listing = keys.search(call).await?;
            if let Some(newest) = listing.versions.last() {
                // A ring whose newest version was deleted still decrypts, and can be rotated.
                let mut row = newest.row.clone();
                row.attributes.insert(AttributeType::ENCRYPT, AttributeValue::Bool(true));
                self.only_matching_key(call, newest.key.label(), vec![row], &spec).await?;
                return Ok(KeyRing { keys: Arc::new(keys), spec });
            }
            keys.add(call, &listing, spec.clone()).await?;
        }
        Err(keys.contended())
    }

    /// The existing key ring with this name. If this handle rotates it, the new version has the size of the newest one at
    /// this moment, and is not extractable.
    ///
    /// # Errors
    /// [`Error::NotFound`] if there is none.
    pub async fn find_key_ring(&self, call: &Call, name: &str) -> Result<KeyRing, Error> {
        let keys = RingKeys::new(self, name)?;
        let key_type = keys
            .with_retry(call, keys.last(), async |listing| Ok(keys.newest(listing)?.key.data.key_type))
            .await?;
        Ok(KeyRing { keys: Arc::new(keys), spec: KeySpec { key_type, ..KeySpec::aes(256) } })
    }
}

fn check_spec(spec: &KeySpec) -> Result<(), Error> {
    let possible = KeySpec::aes(256).encrypt_only().extractable().attributes;
    let has_only_possible = spec.attributes.iter().all(|(name, value)| possible.get(name) == Some(value));
    if matches!(spec.key_type, KeyAlgorithm::Aes { .. }) && has_only_possible {
        return Ok(());
    }
    let text = "a key ring has AES keys that only encrypt, and names them itself: use KeySpec::aes without a label or an id";
    Err(Error::Refused(text.into()))
}

#[interface]
impl KeyRing {
    /// The time after a rotation in which other handles of the ring may still encrypt with an earlier version.
    pub const REFRESH: Duration = ring_keys::REFRESH;

    /// Its name.
    pub fn name(&self) -> &str {
        &self.keys.name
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
        check_associated_data(associated_data, ASSOCIATED_DATA_MAX_BYTES)?;
        self.encrypt_with_newest(call, self.keys.recent(call).await?, data, associated_data).await
    }

    async fn encrypt_with_newest(
        &self,
        call: &Call,
        listing: Listing,
        data: &[u8],
        associated_data: &[u8],
    ) -> Result<Vec<u8>, Error> {
        self.keys
            .with_retry(call, listing, async |listing| {
                let newest = self.keys.encrypting(listing)?;
                let header = newest.name.header();
                let body = newest
                    .key
                    .encrypt_with(call, Mechanism::AesGcm, data, &[&header, associated_data].concat())
                    .await?;
                Ok([header, body].concat())
            })
            .await
    }

    /// Decrypts data or a data key with the version that encrypted it. The result is wiped from memory when it is
    /// dropped.
    ///
    /// # Errors
    /// [`Error::InvalidCiphertext`] if it was changed, or has other associated data. [`Error::NotFound`] if the ring
    /// lacks the key that it names: the message says how to restore a retired one.
    pub async fn decrypt(
        &self,
        call: &Call,
        #[copied] ciphertext: &[u8],
        #[copied] associated_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        check_associated_data(associated_data, ASSOCIATED_DATA_MAX_BYTES)?;
        let name = KeyVersion::of(ciphertext)?;
        let (header, body) = ciphertext.split_at(HEADER_BYTES);
        self.keys
            .with_retry(call, self.keys.last(), async |listing| {
                let version = listing.versions.iter().rfind(|version| version.name == name);
                let key = &version.ok_or_else(|| self.missing(name))?.key;
                key.decrypt_with(call, Mechanism::AesGcm, body, &[header, associated_data].concat()).await
            })
            .await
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
    ///
    /// # Errors
    /// Like [`KeyRing::decrypt`] and [`KeyRing::encrypt`]. [`Error::Unavailable`] without a quorum.
    pub async fn rewrap(
        &self,
        call: &Call,
        #[copied] ciphertext: &[u8],
        #[copied] associated_data: &[u8],
    ) -> Result<Vec<u8>, Error> {
        let content = self.decrypt(call, ciphertext, associated_data).await?;
        self.encrypt_with_newest(call, self.keys.confirmed(call).await?, &content, associated_data).await
    }

    /// Adds a version, which encrypts from then on. Programs that rotate at the same time may share one new version. It is
    /// in no backup yet, so create one.
    ///
    /// After a protected version, an operator or a member creates a protected one. A client with a PIN is refused.
    ///
    /// # Errors
    /// [`Error::Refused`] if the ring has 10,000 versions that are not retired.
    pub async fn rotate(&self, call: &Call) -> Result<KeyVersion, Error> {
        // Only a version after one that a quorum has confirmed as the newest is known to be later than this call.
        let mut confirmed = None;
        for _ in 0..limits::CONDITION_TRIES {
            let listing = self.keys.search(call).await?;
            let newest = match self.keys.newest(&listing) {
                Err(_) if !listing.is_confirmed => return Err(self.keys.unconfirmed()),
                newest => newest?,
            };
            if confirmed.is_some_and(|number| newest.name.number() > number) {
                return Ok(newest.name);
            }
            confirmed = confirmed.or(listing.is_confirmed.then_some(newest.name.number()));
            let is_protected = self.spec.is_protected || self.is_protected(call, newest).await?;
            if let Some(added) =
                self.keys.add(call, &listing, KeySpec { is_protected, ..self.spec.clone() }).await?
            {
                return Ok(added);
            }
        }
        Err(self.keys.contended())
    }

    /// Asks the group for the newest version. A member without a quorum names the newest one that it knows.
    ///
    /// # Errors
    /// [`Error::NotFound`] while the newest version is deleted.
    pub async fn current(&self, call: &Call) -> Result<KeyVersion, Error> {
        self.keys
            .with_retry(call, self.keys.search(call).await?, async |listing| {
                Ok(self.keys.encrypting(listing)?.name)
            })
            .await
    }

    /// Asks the group for the versions that decrypt, the oldest first. A member without a quorum names those that it
    /// knows.
    pub async fn versions(&self, call: &Call) -> Result<Vec<KeyVersion>, Error> {
        let mut names: Vec<_> =
            self.keys.search(call).await?.versions.iter().map(|version| version.name).collect();
        names.dedup();
        Ok(names)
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
        Ok(self.try_to_retire(call, number).await??)
    }

    /// The inner error is that of a deletion, which can name a request for approval.
    async fn try_to_retire(
        &self,
        call: &Call,
        number: u32,
    ) -> Result<Result<Vec<KeyVersion>, ApiError>, Error> {
        let listing = self.keys.confirmed(call).await?;
        let (name, newest) = (self.name(), self.keys.newest(&listing)?.name.number());
        if number > newest {
            return Err(Error::Refused(format!(
                "version {newest} is the newest of the key ring '{name}', and cannot be retired: rotate first"
            )));
        }
        if listing.versions.iter().any(|version| version.name.number() < number) {
            self.wait_for_other_programs(call).await?;
        }
        let (mut retired, mut unapproved) = (Vec::new(), None);
        for version in listing.versions.iter().filter(|version| version.name.number() < number) {
            let object = version.row.object;
            // What an operator deletes in this way stays kept, however much else is deleted later.
            let deleted = if call.is_operator() {
                call.objects().await?.delete_manually(object).await
            } else {
                call.objects().await?.delete(object).await
            };
            match deleted {
                // The deletions that follow join its request.
                Err(failure) if failure.approval.is_some() => unapproved = Some(failure),
                Err(failure) if !failure.is_not_found() => {
                    let message = format!("cannot retire '{}': {failure}", version.key.label());
                    return Ok(Err(ApiError { message, ..failure }));
                }
                _ => retired.push(version.name),
            }
        }
        retired.dedup();
        if !retired.is_empty() {
            call.confirm_revocation().await?;
        }
        Ok(unapproved.map_or(Ok(retired), Err))
    }

    /// Waits until nobody takes an earlier version for the newest. A member that is behind may start without the others,
    /// and a program relies on the last search that it has made there.
    async fn wait_for_other_programs(&self, call: &Call) -> Result<(), Error> {
        call.objects().await?.call(SlotRequest::AwaitMembers).await.map_err(|failure| {
            let message =
                format!("no version of the key ring '{}' can be retired yet: {failure}", self.name());
            ApiError { message, ..failure }
        })?;
        call.pause(Self::REFRESH);
        Ok(())
    }

    async fn is_protected(&self, call: &Call, version: &Version) -> Result<bool, Error> {
        let object = version.row.object;
        if call.is_operator() {
            return Ok(call.objects().await?.protected().await?.contains(&object));
        }
        // Only operators may list the protected keys. Others learn of it when a change of no attribute is refused.
        match call.objects().await?.set_attributes(object, &Attributes::new()).await {
            Err(failure) if failure.ckr() == CKR_ACTION_PROHIBITED => Err(Error::Refused(format!(
                "'{}' is protected or not modifiable, so only an operator rotates its key ring: connect without a PIN",
                version.key.label()
            ))),
            Err(failure) if !failure.is_not_found() => Err(failure.into()),
            _ => Ok(false),
        }
    }

    fn missing(&self, version: KeyVersion) -> Error {
        let (name, number, label) = (self.name(), version.number(), version.label(&self.keys.id));
        Error::NotFound(format!(
            "the key of this ciphertext, version {number} of the key ring '{name}', is not in the group. If it was \
             retired, 'keyraft key restore {label}' brings it back while the partition keeps deleted keys. Otherwise \
             use 'keyraft backup restore' with a backup that has this label. If none has, the ciphertext belongs to \
             another ring, or its header was changed"
        ))
    }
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

/// `retire_below` for the command. The inner error is that of a deletion, which can name a request for approval.
#[doc(hidden)]
pub async fn retire_versions(
    ring: &crate::KeyRing,
    below: u32,
) -> Result<Result<Vec<KeyVersion>, ApiError>, Error> {
    offload(&ring.blocking().0, move |ring, call| run(ring.try_to_retire(call, below))).await
}
