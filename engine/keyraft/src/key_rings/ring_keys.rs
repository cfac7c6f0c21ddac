//! Finds the keys of a ring, remembers them, and adds one.
//!
//! Searches compare whole values, so the keys of a ring share a CKA_ID. Their labels differ, as the commands and Java's
//! key store require.

use super::key_version::{KeyVersion, version_of};
use crate::KeySpec;
use crate::calls::Call;
use crate::error::{Error, fill_random};
use crate::group::Group;
use crate::keys::Key;
use keyraft_client::clock::Clock;
use keyraft_client::domain::{AttributeType as A, AttributeValue, Name, ObjectId, RING_ID_PREFIX};
use keyraft_client::limits;
use keyraft_client::objects::{NewObject, ObjectRow};
use keyraft_client::protocol::Condition;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// For how long encryptions rely on one search.
pub(super) const REFRESH: Duration = Duration::from_secs(5);
/// The versions of a ring that are not retired.
const VERSIONS_MAX: usize = 10_000;

pub(super) struct Version {
    pub name: KeyVersion,
    pub key: Key,
    pub row: ObjectRow,
}

impl Version {
    /// False once a later version was deleted.
    pub fn encrypts(&self) -> bool {
        self.row.is(A::ENCRYPT, true)
    }
}

/// The result of a search.
#[derive(Clone, Default)]
pub(super) struct Listing {
    /// All objects with the ring's CKA_ID, also those that are no versions.
    objects: Arc<[ObjectId]>,
    /// The oldest first.
    pub versions: Arc<[Version]>,
    /// False if the member had no quorum, so that versions may be missing.
    pub is_confirmed: bool,
    /// No version with a lower number may encrypt, whatever a member that is behind knows.
    lowest_number: u32,
}

impl Listing {
    fn has_same_versions(&self, other: &Self) -> bool {
        let identity = |version: &Version| (version.name, version.row.object, version.encrypts());
        self.versions.iter().map(identity).eq(other.versions.iter().map(identity))
    }
}

struct Known {
    listing: Listing,
    /// A search that began earlier may be outdated by `listing`, or by a change of this program.
    since: Instant,
    /// When encryptions search again.
    until: Instant,
}

/// The keys of one ring. No lock is held while the group is asked, so each caller has its own timeout.
pub(super) struct RingKeys {
    pub group: Group,
    pub name: String,
    /// The CKA_ID of its keys, with which their labels begin.
    pub id: String,
    known: Mutex<Known>,
}

impl RingKeys {
    pub fn new(group: &Group, name: &str) -> Result<Self, Error> {
        name.parse::<Name>()
            .map_err(|why| Error::Refused(format!("the key ring's name is invalid: {why}")))?;
        let (id, now) = (format!("{RING_ID_PREFIX}{name}"), Clock.now());
        let known = Mutex::new(Known { listing: Listing::default(), since: now, until: now });
        Ok(Self { group: group.clone(), name: name.into(), id, known })
    }

    /// The last listing, however old it is.
    pub fn last(&self) -> Listing {
        self.known.lock().listing.clone()
    }

    /// A listing that is no older than [`REFRESH`].
    pub async fn recent(&self, call: &Call) -> Result<Listing, Error> {
        let last = match &*self.known.lock() {
            known if Clock.now() < known.until => return Ok(known.listing.clone()),
            known => known.listing.clone(),
        };
        self.search_after(call, &last).await
    }

    /// A listing with all versions that were acknowledged before this call.
    pub async fn confirmed(&self, call: &Call) -> Result<Listing, Error> {
        // A member waits only briefly for a primary, which an election can outlast.
        for _ in 0..limits::SEARCH_TRIES {
            let listing = self.search_after(call, &self.last()).await?;
            if listing.is_confirmed {
                return Ok(listing);
            }
        }
        Err(self.unconfirmed())
    }

    /// Asks the group, and reads all labels again.
    pub async fn search(&self, call: &Call) -> Result<Listing, Error> {
        self.search_after(call, &Listing::default()).await
    }

    async fn search_after(&self, call: &Call, last: &Listing) -> Result<Listing, Error> {
        let began = Clock.now();
        let mut listing = self.list(call, last).await?;
        let newest = listing.versions.last();
        let lowest =
            newest.map_or(0, |newest| newest.name.number().saturating_add((!newest.encrypts()).into()));
        listing.lowest_number =
            if listing.is_confirmed { lowest } else { lowest.max(self.last().lowest_number) };
        // A search without a quorum is slow, and must not delay every encryption.
        let until = if listing.is_confirmed { began + REFRESH } else { Clock.now() + REFRESH };
        let mut known = self.known.lock();
        if began >= known.since {
            *known = Known { listing: listing.clone(), since: began, until };
        }
        Ok(listing)
    }

    /// Reads only the newest version if the objects are still those of `last`.
    async fn list(&self, call: &Call, last: &Listing) -> Result<Listing, Error> {
        let client = &call.objects().await?;
        let template = [(A::ID, AttributeValue::Bytes(self.id.clone().into()))].into();
        let mut found = client.search(&template, None).await?;
        while found.more {
            let page = client.search(&template, found.objects.last().copied()).await?;
            found.objects.extend(page.objects);
            found.more = page.more;
            found.is_confirmed &= page.is_confirmed;
        }
        if found.objects[..] == last.objects[..] {
            // A new group at the same address gives the same ids to other keys.
            let newest = Vec::from_iter(last.versions.last().map(|newest| newest.row.object));
            let now = client.read_all(&newest).await?.pop().and_then(|row| self.version_of(row));
            let identity = |newest: &Version| (newest.name, newest.encrypts());
            if now.as_ref().map(identity) == last.versions.last().map(identity) {
                return Ok(Listing { is_confirmed: found.is_confirmed, ..last.clone() });
            }
        }
        let rows = client.read_all(&found.objects).await?;
        let mut versions: Vec<Version> = rows.into_iter().filter_map(|row| self.version_of(row)).collect();
        versions.sort_by_key(|version| version.name);
        Ok(Listing {
            objects: found.objects.into(),
            versions: versions.into(),
            is_confirmed: found.is_confirmed,
            lowest_number: 0,
        })
    }

    fn version_of(&self, row: ObjectRow) -> Option<Version> {
        let (_, name) =
            version_of(row.algorithm, &row.attributes).filter(|(ring, _)| ring.to_string() == self.name)?;
        Some(Version { name, key: self.group.keys_of(vec![row.clone()]).pop()?, row })
    }

    /// The newest version that was deleted and can be restored. Only operators may list deleted keys.
    async fn newest_deleted(&self, call: &Call) -> Result<Option<KeyVersion>, Error> {
        if !call.is_operator() {
            return Ok(None);
        }
        let deleted = call.objects().await?.deleted().await?;
        let versions =
            deleted.iter().filter_map(|kept| version_of(kept.record.algorithm, &kept.record.attributes));
        Ok(versions.filter(|(ring, _)| ring.to_string() == self.name).map(|(_, version)| version).max())
    }

    /// Works with a listing, and with a new one as long as a key is not found or refuses, and the ring has changed. A key
    /// can have been added, retired, kept from encrypting, or restored under another object id.
    pub async fn with_retry<T>(
        &self,
        call: &Call,
        mut listing: Listing,
        work: impl AsyncFn(&Listing) -> Result<T, Error>,
    ) -> Result<T, Error> {
        for _ in 0..limits::CONDITION_TRIES {
            let error = match work(&listing).await {
                Err(error @ (Error::NotFound(_) | Error::Refused(_))) => error,
                result => return result,
            };
            let next = self.search(call).await?;
            if next.has_same_versions(&listing) && next.lowest_number == listing.lowest_number {
                let is_certain = next.is_confirmed || matches!(error, Error::Refused(_));
                return Err(if is_certain { error } else { self.unconfirmed() });
            }
            listing = next;
        }
        Err(self.contended())
    }

    pub fn newest<'a>(&self, listing: &'a Listing) -> Result<&'a Version, Error> {
        listing
            .versions
            .last()
            .ok_or_else(|| Error::NotFound(format!("there is no key ring '{}'", self.name)))
    }

    /// The newest version, unless a later one was deleted: the ring may have been rotated because this one has leaked.
    pub fn encrypting<'a>(&self, listing: &'a Listing) -> Result<&'a Version, Error> {
        let newest = self.newest(listing)?;
        if newest.name.number() >= listing.lowest_number {
            return Ok(newest);
        }
        let (name, earlier) = (&self.name, newest.name);
        Err(Error::NotFound(format!(
            "the newest version of the key ring '{name}' was deleted, and {earlier} only decrypts: add a version with \
             'keyraft key-ring rotate {name}', or bring the deleted one back with 'keyraft key restore'"
        )))
    }

    /// Generates the version after those of the listing. None if the ring has got another key since then, which the
    /// primary checks.
    pub async fn add(
        &self,
        call: &Call,
        listing: &Listing,
        spec: KeySpec,
    ) -> Result<Option<KeyVersion>, Error> {
        // A deleted version keeps its number, or it could be taken for the newest once it is restored.
        let (deleted, newest) =
            (self.newest_deleted(call).await?, listing.versions.last().map(|newest| newest.name));
        // A client with a PIN sees no deleted keys, but a newest version that only decrypts has had a successor.
        let number = newest.max(deleted).map_or(Some(1), |highest| highest.number().checked_add(1));
        let after_successor = listing.lowest_number.saturating_add(1);
        let number = number.map(|number| number.max(after_successor));
        let Some(number) = number.filter(|_| listing.versions.len() < VERSIONS_MAX) else {
            let name = &self.name;
            return Err(Error::Refused(format!(
                "the key ring '{name}' has {VERSIONS_MAX} versions, or the last number: retire some, or use a new ring"
            )));
        };
        if let (Some(deleted), None) = (deleted, newest) {
            if !self.search(call).await?.has_same_versions(listing) {
                return Ok(None);
            }
            return Err(Error::Refused(format!(
                "'{}' was deleted, and a new key would not decrypt its data: bring it back with 'keyraft key restore', \
                 or give it up with 'keyraft key purge'",
                deleted.label(&self.id)
            )));
        }
        let mut random = [0; 8];
        fill_random(&mut random)?;
        let version = KeyVersion::new(number, u64::from_be_bytes(random));
        let spec = spec.encrypt_only().label(version.label(&self.id)).id(self.id.as_str());
        let except = listing.objects.iter().copied().collect();
        let condition = Condition { unused: [(A::ID, self.id.clone().into())].into(), except };
        let client = &call.creating(spec.is_protected).await?;
        let new = [(NewObject::Generated(spec.key_type), spec.attributes)];
        let created = client.create_together(&new, &condition).await;
        let (mut known, now) = (self.known.lock(), Clock.now());
        (known.since, known.until) = (now, now);
        if matches!(created, Ok(Some(_))) {
            known.listing.lowest_number = number;
        }
        Ok(created?.map(|_| version))
    }

    pub fn unconfirmed(&self) -> Error {
        let name = &self.name;
        Error::Unavailable(format!(
            "a member without a quorum may lack versions of the key ring '{name}': try again"
        ))
    }

    pub fn contended(&self) -> Error {
        Error::Unavailable(format!("other programs keep changing the key ring '{}': try again", self.name))
    }
}
