//! Creates, rotates, configures, retires and deletes a ring. An operator's caller confirms afterwards that a deletion or a
//! raised minimum is final.

use super::{Listing, Ring, RingResult, refused};
use crate::objects::{NewObject, ObjectClient, SendRequest};
use cryptoki_sys::CKR_ACTION_PROHIBITED;
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, ObjectId, RingChange, RingPart,
    RingRecord, RingSettings, RingVersion, ring_usage,
};
use keyraft_core::limits;
use keyraft_protocol::{ApiError, FailureKind, SlotRequest};
use std::collections::BTreeSet;

/// Describes new versions. They are protected if the client [protects](ObjectClient::protecting) what it creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingSpec {
    pub algorithm: KeyAlgorithm,
    pub is_extractable: bool,
    /// Only those of the first version count. Later versions get the ring's from the primary.
    pub settings: RingSettings,
}

impl RingSpec {
    /// Not extractable, with the default settings.
    pub fn new(algorithm: KeyAlgorithm) -> Self {
        Self { algorithm, is_extractable: false, settings: RingSettings::default() }
    }

    /// The attributes of a version's secret or private key. `created` is for an imported one: the primary dates the others.
    pub fn template(&self, version: &RingVersion, created: Option<UnixMillis>) -> Attributes {
        let usage = ring_usage(self.algorithm);
        let mut template = named_key(version.label(), version, usage);
        template.extend(self.is_extractable.then_some((A::EXTRACTABLE, V::Bool(true))));
        let record = RingRecord { created, settings: self.settings, ..RingRecord::default() };
        // A group that is being upgraded refuses records, and its rings have to keep working.
        template.extend((usage == A::SIGN || record != RingRecord::default()).then(|| record.attribute()));
        template
    }
}

/// The least length of the HMAC keys of transit. Some tokens refuse a key that is shorter than the hash, and no hash is longer.
pub const HMAC_KEY_BYTES: u16 = 64;

/// The attributes of a version's HMAC key, which is a generic secret.
pub fn hmac_key_template(version: &RingVersion) -> Attributes {
    named_key(version.hmac_label(), version, A::SIGN)
}

/// A key that only has this usage and its counterpart.
fn named_key(label: String, version: &RingVersion, usage: A) -> Attributes {
    let others = if usage == A::SIGN { [A::ENCRYPT, A::DECRYPT] } else { [A::SIGN, A::VERIFY] };
    let withheld =
        others.into_iter().chain([A::WRAP, A::UNWRAP, A::DERIVE]).map(|usage| (usage, V::Bool(false)));
    withheld.chain([(A::LABEL, V::Bytes(label.into())), (A::ID, V::Bytes(version.id().into()))]).collect()
}

impl Ring {
    /// Creates the ring unless it exists, whatever its type is. Also returns whether this call has created it.
    pub async fn create<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        spec: &RingSpec,
    ) -> RingResult<(Listing, bool)> {
        spec.settings.check(spec.algorithm).map_err(refused)?;
        let mut is_new = false;
        for _ in 0..limits::CONDITION_TRIES {
            let listing = self.search(client).await?;
            if !listing.versions.is_empty() {
                return Ok((listing, is_new));
            }
            is_new = self.add(client, &listing, spec, client.protects).await?.is_some();
        }
        Err(self.contended())
    }

    /// Adds a version, by default of the newest one's type. Callers that rotate at the same time may share it. After a
    /// protected version, an operator creates a protected one, and others are refused.
    pub async fn rotate<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        spec: Option<RingSpec>,
    ) -> RingResult<RingVersion> {
        // Only a version after one that a quorum has confirmed as the newest is known to be later than this call.
        let mut confirmed = None;
        for _ in 0..limits::CONDITION_TRIES {
            let listing = self.describe(client).await?;
            let newest = listing.newest()?;
            if confirmed.is_some_and(|number| newest.name.number > number) {
                return Ok(newest.name.clone());
            }
            confirmed = confirmed.or(listing.is_confirmed.then_some(newest.name.number));
            let protects = client.protects || self.is_protected(client, &[newest.key.object]).await?;
            let spec = spec.unwrap_or(RingSpec::new(newest.algorithm));
            if let Some(added) = self.add(client, &listing, &spec, protects).await? {
                return Ok(added);
            }
        }
        Err(self.contended())
    }

    /// Changes settings, all of them or none. Only an operator can do that to a protected ring.
    pub async fn configure<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        change: RingChange,
    ) -> RingResult<Listing> {
        self.with_retry(client, self.confirmed(client).await?, move |listing| async move {
            let (newest, change) = (listing.newest()?, change.beyond(listing.settings));
            change.apply(listing.settings, newest.algorithm, newest.name.number).map_err(refused)?;
            if !change.is_empty() {
                let changed = client.set_attributes(newest.key.object, &[change.attribute()].into()).await;
                self.record_change(None);
                changed?;
            }
            Ok(())
        })
        .await?;
        self.open(client).await
    }

    /// Deletes the versions below a number, and returns them. It first waits until every member knows the later version.
    /// Unless a minimum keeps these versions from encrypting, it then awaits `pause`, which has to last for
    /// [`REFRESH`](super::REFRESH), because other programs rely on their last search for that long.
    pub async fn retire_below<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        number: u32,
        pause: impl Future<Output = ()>,
    ) -> RingResult<Vec<RingVersion>> {
        let (listing, name) = (self.confirmed(client).await?, &self.name);
        let newest = listing.newest()?.name.number;
        if number > newest {
            return Err(refused(format!(
                "version {newest} is the newest of the key ring '{name}', and cannot be retired: rotate first"
            )));
        }
        let current = listing.current(Clock.unix()).map_or(newest, |current| current.name.number);
        if number > current {
            return Err(refused(format!(
                "version {current} of the key ring '{name}' signs until verifiers have had time to fetch the JWKS: wait, \
                 or run 'keyraft key-ring set {name} --min-encryption-version {number}'"
            )));
        }
        if listing.versions.first().is_some_and(|oldest| oldest.name.number < number) {
            client.call(SlotRequest::AwaitMembers).await.map_err(|failure| {
                let message = format!("no version of the key ring '{name}' can be retired yet: {failure}");
                ApiError { message, ..failure }
            })?;
            if listing.settings.minimum_for(A::ENCRYPT) < number {
                pause.await;
            }
        }
        self.delete_below(client, &listing, number.into()).await
    }

    /// Deletes all versions, if the settings allow it.
    pub async fn delete<R: SendRequest>(&self, client: &ObjectClient<R>) -> RingResult<Vec<RingVersion>> {
        let (listing, name) = (self.confirmed(client).await?, &self.name);
        listing.newest()?;
        if !listing.settings.deletion_allowed {
            return Err(refused(format!(
                "deletion is not allowed for the key ring '{name}': first set deletion_allowed, in its \
                 config or with 'keyraft key-ring set'"
            )));
        }
        self.delete_below(client, &listing, u64::MAX).await
    }

    /// The oldest first, so that the call can be repeated after an error.
    async fn delete_below<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        listing: &Listing,
        number: u64,
    ) -> RingResult<Vec<RingVersion>> {
        // A refusal must come before the first deletion.
        let (parts, name) = (parts_below(listing, number), &self.name);
        if self.is_protected(client, &Vec::from_iter(parts.iter().map(|(.., object)| *object))).await? {
            return Err(refused(format!(
                "the key ring '{name}' is protected: see 'keyraft key unprotect {}'",
                name.id()
            )));
        }
        let mut versions = listing.versions.iter().filter(|version| u64::from(version.name.number) < number);
        if let Some(version) = versions.find(|version| version.key.is(A::DESTROYABLE, false)) {
            return Err(refused(format!("'{}' has CKA_DESTROYABLE = false", version.name.label())));
        }
        let (mut deleted, mut unapproved) = (Vec::new(), None);
        for (version, part, object) in parts {
            // What an operator deletes in this way stays kept, however much else is deleted later.
            let result = if client.is_operator {
                client.delete_manually(object).await
            } else {
                client.delete(object).await
            };
            self.record_change(None);
            match result {
                // The deletions that follow join its request.
                Err(failure) if failure.approval.is_some() => unapproved = Some(failure),
                Err(failure) if !failure.is_not_found() => {
                    let message = format!("cannot delete '{}': {failure}", version.label());
                    return Err(ApiError { message, ..failure }.into());
                }
                _ => deleted.extend((part == RingPart::Key).then_some(version)),
            }
        }
        deleted.dedup();
        unapproved.map_or(Ok(deleted), |failure| Err(failure.into()))
    }

    /// Generates the version after those of the listing. None if the ring has got another key since then, which the
    /// primary checks.
    async fn add<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        listing: &Listing,
        spec: &RingSpec,
        protects: bool,
    ) -> RingResult<Option<RingVersion>> {
        // A deleted version keeps its number, or it could be taken for the newest once it is restored.
        let deleted = self.newest_deleted(client).await?;
        // Other callers see no deleted keys, but a newest version that only decrypts has had a successor.
        let highest = listing.lowest_number.max(deleted.as_ref().map_or(0, |deleted| deleted.number));
        let number = highest.checked_add(1).filter(|_| listing.versions.len() < limits::RING_VERSIONS_MAX);
        let Some(number) = number.map(|number| number.max(listing.settings.minimum_for(A::ENCRYPT))) else {
            let (name, max) = (&self.name, limits::RING_VERSIONS_MAX);
            return Err(refused(format!(
                "the key ring '{name}' has {max} versions, or the last number: retire some, or use a new ring"
            )));
        };
        if let Some(deleted) = deleted.filter(|_| listing.versions.is_empty()) {
            if !self.search(client).await?.versions.is_empty() {
                return Ok(None);
            }
            return Err(refused(format!(
                "'{}' was deleted, and a new key would not decrypt its data: bring it back with 'keyraft key restore', \
                 or give it up with 'keyraft key purge'",
                deleted.label()
            )));
        }
        let random = getrandom::u64()
            .map_err(|error| ApiError::new(FailureKind::Internal, format!("no random bytes: {error}")))?;
        let version = RingVersion { ring: self.name.clone(), number, random };
        let new = [(NewObject::Generated(spec.algorithm), spec.template(&version, None))];
        let client = client.through(client.requests()).protecting(protects);
        let created = client.create_together(&new, &listing.condition()).await;
        self.record_change(matches!(created, Ok(Some(_))).then_some(number));
        Ok(created?.map(|_| version))
    }

    /// True if one of these objects is protected. A caller that is no operator is refused instead.
    async fn is_protected<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
        objects: &[ObjectId],
    ) -> RingResult<bool> {
        if client.is_operator {
            let protected = BTreeSet::from_iter(client.protected().await?);
            return Ok(objects.iter().any(|object| protected.contains(object)));
        }
        // Only operators may list the protected keys. Others learn of it when a change of no attribute is refused.
        for object in objects {
            match client.set_attributes(*object, &Attributes::new()).await {
                Err(failure) if failure.ckr() == CKR_ACTION_PROHIBITED && !failure.is_outside_scope => {
                    let message = format!(
                        "object {object} of the key ring '{}' is protected or not modifiable, so only an operator rotates \
                         or deletes its versions",
                        self.name
                    );
                    return Err(ApiError { message, ..failure }.into());
                }
                Err(failure) if !failure.is_not_found() => return Err(failure.into()),
                _ => {}
            }
        }
        Ok(false)
    }

    /// The newest version that was deleted and can be restored. Only operators may list deleted keys.
    async fn newest_deleted<R: SendRequest>(
        &self,
        client: &ObjectClient<R>,
    ) -> RingResult<Option<RingVersion>> {
        let deleted = if client.is_operator { client.deleted().await? } else { Vec::new() };
        let versions =
            deleted.iter().filter_map(|kept| RingVersion::of(kept.record.algorithm, &kept.record.attributes));
        Ok(versions.filter(|version| version.ring == self.name).max())
    }
}

fn parts_below(listing: &Listing, number: u64) -> Vec<(RingVersion, RingPart, ObjectId)> {
    let all = listing
        .objects
        .iter()
        .filter_map(|(object, part)| part.clone().map(|(version, part)| (version, part, *object)));
    let mut parts = Vec::from_iter(all.filter(|(version, ..)| u64::from(version.number) < number));
    parts.sort();
    parts
}
