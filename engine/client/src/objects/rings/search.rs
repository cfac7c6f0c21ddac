//! Finds the keys of a ring, and remembers them.
//!
//! Searches compare whole values, so the keys of a ring share a CKA_ID. Their labels differ, as the commands and Java's
//! key store require.

use super::{Listing, RingError, RingResult, Version};
use crate::objects::{Found, ObjectClient, SendRequest};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, RingName};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind, RetryAdvice};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// For how long uses rely on one search.
pub const REFRESH: Duration = Duration::from_secs(5);

/// A key ring, which need not exist, with what its caller has last seen of it. It belongs to one partition and one
/// caller. No lock is held while the group is asked, so each task has its own timeout.
pub struct Ring {
    pub(super) name: RingName,
    known: Arc<Mutex<Known>>,
    /// Only a result of [`Ring::follow`] has it. True once a search has shown that a refusal stands.
    is_rechecked: Option<AtomicBool>,
}

struct Known {
    listing: Listing,
    /// When uses search again. None if they do so at once.
    until: Option<Instant>,
    /// See [`Ring::follow`].
    stamp: Option<u64>,
    /// The number of searches that have begun.
    searches: u64,
    /// The searches up to this one may be outdated by `listing`, or by a change.
    outdated: u64,
}

impl Known {
    fn invalidate(&mut self) {
        (self.until, self.outdated) = (None, self.searches);
    }
}

/// The rings of the partition, by name. Each has its settings and its newest version, but lacks the earlier ones.
pub async fn list<R: SendRequest>(client: &ObjectClient<R>) -> RingResult<Vec<Listing>> {
    let found = find_all(client, &[(A::RING_SEARCH, V::Bool(true))].into()).await?;
    let mut rings = BTreeMap::<RingName, Vec<_>>::new();
    for version in client.read_all(&found.objects).await?.into_iter().filter_map(Version::of) {
        rings.entry(version.name.ring).or_default().push(version.key);
    }
    let is_confirmed = found.is_confirmed;
    Ok(rings.into_iter().map(|(name, rows)| Listing { is_confirmed, ..Listing::of(name, rows) }).collect())
}

async fn find_all<R: SendRequest>(
    client: &ObjectClient<R>,
    template: &Attributes,
) -> Result<Found, ApiError> {
    let mut found = client.search(template, None).await?;
    while found.more {
        let page = client.search(template, found.objects.last().copied()).await?;
        found.objects.extend(page.objects);
        found.more = page.more;
        found.is_confirmed &= page.is_confirmed;
    }
    Ok(found)
}

impl Ring {
    /// Asks nobody yet.
    pub fn new(name: RingName) -> Self {
        let listing = Listing::of(name.clone(), Vec::new());
        let known = Known { listing, until: None, stamp: None, searches: 0, outdated: 0 };
        Self { name, known: Arc::new(known.into()), is_rechecked: None }
    }

    pub fn name(&self) -> &RingName {
        &self.name
    }

    /// The ring for one request of a caller that learns of changes itself. `stamp` changes with the ring's keys, and is None
    /// while they are changing. Uses search if it differs from the last one, or is None. After a refusal they search only
    /// until that has found nothing new, so a batch does not cost a search for each item.
    #[must_use]
    pub fn follow(&self, stamp: Option<u64>) -> Self {
        let mut known = self.known.lock();
        if stamp.is_none() || known.stamp != stamp {
            known.stamp = stamp;
            known.invalidate();
        }
        Self { name: self.name.clone(), known: self.known.clone(), is_rechecked: Some(false.into()) }
    }

    /// Follows a change by this caller, also one that has failed. `added` is the number of a version that it has added.
    pub(super) fn record_change(&self, added: Option<u32>) {
        let mut known = self.known.lock();
        known.invalidate();
        known.listing.lowest_number = added.unwrap_or(known.listing.lowest_number);
    }

    /// The listing that uses rely on. It has a version, and a warm call sends nothing.
    pub async fn open<R: SendRequest>(&self, client: &ObjectClient<R>) -> RingResult<Listing> {
        self.with_retry(client, self.recent(client).await?, |listing| async move {
            listing.newest()?;
            Ok(listing)
        })
        .await
    }

    /// The type of the newest version of that listing.
    pub async fn key_type<R: SendRequest>(&self, client: &ObjectClient<R>) -> RingResult<KeyAlgorithm> {
        Ok(self.open(client).await?.newest()?.algorithm)
    }

    /// Asks the group, and reads all keys again. The listing has a version. A member without a quorum names those that it
    /// knows.
    pub async fn describe<R: SendRequest>(&self, client: &ObjectClient<R>) -> RingResult<Listing> {
        let listing = self.search(client).await?;
        match listing.newest() {
            Err(_) if !listing.is_confirmed => Err(self.unconfirmed()),
            Err(absent) => Err(absent),
            Ok(_) => Ok(listing),
        }
    }

    /// The same with a listing that may be empty.
    pub async fn search<R: SendRequest>(&self, client: &ObjectClient<R>) -> RingResult<Listing> {
        self.search_after(client, None).await
    }

    /// A listing with all versions that were acknowledged before this call. It may be empty.
    pub async fn confirmed<R: SendRequest>(&self, client: &ObjectClient<R>) -> RingResult<Listing> {
        // A member waits only briefly for a primary, which an election can outlast.
        for _ in 0..limits::SEARCH_TRIES {
            let listing = self.search_after(client, Some(self.last())).await?;
            if listing.is_confirmed {
                return Ok(listing);
            }
        }
        Err(self.unconfirmed())
    }

    /// The last listing, however old it is.
    pub(super) fn last(&self) -> Listing {
        self.known.lock().listing.clone()
    }

    pub(super) async fn recent<R: SendRequest>(&self, client: &ObjectClient<R>) -> RingResult<Listing> {
        let (last, is_valid) = {
            let known = self.known.lock();
            (
                known.listing.clone(),
                known.until.is_some_and(|until| known.stamp.is_some() || Clock.now() < until),
            )
        };
        if is_valid { Ok(last) } else { self.search_after(client, Some(last)).await }
    }

    async fn search_after<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        last: Option<Listing>,
    ) -> RingResult<Listing> {
        let (began, number) = {
            let mut known = self.known.lock();
            known.searches += 1;
            (Clock.now(), known.searches)
        };
        // Boxed, so that the future of every use stays small.
        let mut listing = Box::pin(self.read(client, last)).await?;
        let mut known = self.known.lock();
        if !listing.is_confirmed {
            listing.lowest_number = listing.lowest_number.max(known.listing.lowest_number);
        }
        if number > known.outdated {
            // A search without a quorum is slow, and must not delay every use.
            let from = if listing.is_confirmed { began } else { Clock.now() };
            (known.listing, known.until, known.outdated) = (listing.clone(), Some(from + REFRESH), number);
        }
        Ok(listing)
    }

    /// Reads only the newest version, which gets each change of the settings, if the objects are still those of `last`.
    async fn read<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        last: Option<Listing>,
    ) -> RingResult<Listing> {
        let found = find_all(client, &[(A::ID, V::Bytes(self.name.id().into()))].into()).await?;
        let is_confirmed = found.is_confirmed;
        if let Some(last) = last.filter(|last| last.objects.keys().eq(&found.objects)) {
            // A new group at the same address gives the same ids to other keys.
            let newest = Vec::from_iter(last.versions.last().map(|newest| newest.key.object));
            let now = Listing::of(self.name.clone(), client.read_all(&newest).await?);
            if now.versions.last().map(Version::identity) == last.versions.last().map(Version::identity) {
                return Ok(Listing { is_confirmed, lowest_number: now.lowest_number, ..last });
            }
        }
        Ok(Listing { is_confirmed, ..Listing::of(self.name.clone(), client.read_all(&found.objects).await?) })
    }

    /// Works with a listing, and with a new one as long as a key is not found or refuses, and the ring has changed. A key
    /// can have been added, retired, kept from encrypting, or restored under another object id.
    pub async fn with_retry<R: SendRequest, T, F: Future<Output = RingResult<T>>>(
        &self,
        client: &ObjectClient<R>,
        mut listing: Listing,
        work: impl Fn(Listing) -> F,
    ) -> RingResult<T> {
        for _ in 0..limits::CONDITION_TRIES {
            let error = match work(listing.clone()).await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            let is_missing = match &error {
                RingError::Absent(_) | RingError::NoVersion(_) => true,
                RingError::BelowMinimum(_) if self.is_rechecked.is_none() => false,
                RingError::Group(failure) if failure.retry_advice() == RetryAdvice::Fail => {
                    failure.is_not_found()
                }
                _ => return Err(error),
            };
            let is_rechecked = self.is_rechecked.as_ref().is_some_and(|it| it.load(Ordering::Relaxed));
            let next = if is_rechecked { self.last() } else { self.search(client).await? };
            if next.is_same_as(&listing) {
                self.is_rechecked.iter().for_each(|it| it.store(true, Ordering::Relaxed));
                return Err(if is_missing && !next.is_confirmed { self.unconfirmed() } else { error });
            }
            listing = next;
        }
        Err(self.contended())
    }

    pub(super) fn unconfirmed(&self) -> RingError {
        let text =
            format!("a member without a quorum may lack versions of the key ring '{}': try again", self.name);
        ApiError::new(FailureKind::NoQuorum, text).into()
    }

    pub(super) fn contended(&self) -> RingError {
        let text = format!("other programs keep changing the key ring '{}': try again", self.name);
        ApiError::new(FailureKind::Busy, text).into()
    }
}
