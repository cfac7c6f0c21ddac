//! Keeps other objects from the names of protected keys, and of secrets under an approval rule. Labels are encrypted in the
//! log, so the primary decides, for every way in which an object gets a name in a partition.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use cryptoki_sys::CKR_ACTION_PROHIBITED;
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, EnvelopeContent, Feature,
    ObjectClass, ObjectId, PartitionId, RingRecord, RingVersion,
};
use keyraft_policy::Permit;
use keyraft_policy::key_values::may_match;
use keyraft_policy::names::{
    Claim, Conflict, Holder, Origin, belongs_to_kmip, is_key, usage_in_ring, version_of,
};
use keyraft_protocol::{ApiError, ApiResult, Condition, FailureKind};
use keyraft_state::{Command, CommandResult, Phase, RequestContext, RequestState, State};
use keyraft_token::fingerprint_without_token;
use tokio::sync::MutexGuard;

use super::lookup::Lookup;
use crate::context::{Context, consensus_failure, quoted_label};
use crate::keyring::Keyring;
use crate::primary::Primary;
use crate::quorum::Quorum;
use crate::reconciler::ObjectIndex;

/// Decides which labels and ids new objects may have.
#[derive(derive_new::new)]
pub(crate) struct Names {
    cx: Arc<Context>,
    index: Arc<ObjectIndex>,
    quorum: Arc<Quorum>,
    keyring: Arc<Keyring>,
    primary: Arc<Primary>,
    lookup: Arc<Lookup>,
    /// Held from the check of a condition or a move until its objects are in the state.
    #[new(default)]
    naming: tokio::sync::Mutex<SettledIn>,
    /// The last term in which this member's index has reached the read index for a check of names.
    #[new(default)]
    indexed_term: AtomicU64,
}

/// The objects with the CKA_ID of a ring.
pub(super) struct Ring {
    /// Holds as long as there are no others.
    pub condition: Condition,
    /// Those that are versions, the oldest first.
    pub versions: BTreeSet<(RingVersion, ObjectId)>,
}

impl Names {
    /// Refuses an object whose label or id is another's. Runs at the primary.
    pub(super) async fn check(
        &self,
        content: &EnvelopeContent,
        origin: Origin<'_>,
        permit: &Permit<'_>,
    ) -> ApiResult<()> {
        // A new primary may not have indexed what its predecessor has protected. From then on it answers each change itself.
        let term = self.cx.consensus.current_leadership().term;
        if self.indexed_term.load(Ordering::Relaxed) != term
            || self.check_known(content, origin, permit).is_err()
        {
            self.quorum.wait_read_index_with_retry().await?;
            self.indexed_term.store(term, Ordering::Relaxed);
            return self.check_known(content, origin, permit);
        }
        Ok(())
    }

    /// Like [`Self::check`], by what this member has indexed.
    pub fn check_known(
        &self,
        content: &EnvelopeContent,
        origin: Origin<'_>,
        permit: &Permit<'_>,
    ) -> ApiResult<()> {
        let (record, partition) = (&content.record, permit.partition());
        let claim = Claim { record, origin };
        permit.check_claim(claim)?;
        if permit.is_scoped() && claim.takes(A::ID) {
            let holders = self.matches(partition, &[(A::ID, V::Bytes(record.bytes(A::ID).into()))].into());
            let mut holders = holders.into_iter().filter_map(|id| self.index.entry(id));
            holders.try_for_each(|holder| permit.check_shared_id(claim, &holder))?;
        }
        // PyKMIP gives all objects without a name the same one, by which nobody selects them.
        let is_unnamed = belongs_to_kmip(record) && keyraft_kmip::is_default_name(record.bytes(A::LABEL));
        if permit.is_operator()
            && claim.takes(A::LABEL)
            && !is_unnamed
            && self.cx.state.read(|state| state.is_guarded(partition))
            && let Some(object) =
                self.find_namesake(partition, record.bytes(A::LABEL), |id, other| claim.hides(id, other))
        {
            let text = format!(
                "object {object} has the label {}, and under an approval rule an operator cannot add another that \
                 applications would get instead: choose another label, or first run 'keyraft key delete id:{object}'",
                quoted_label(&record.label())
            );
            return Err(ApiError::pkcs11(CKR_ACTION_PROHIBITED, text));
        }
        for name in [A::LABEL, A::ID].into_iter().filter(|name| is_key(record.class) && claim.takes(*name)) {
            let template = [(name, V::Bytes(record.bytes(name).into()))].into();
            let mut holders = self.protected_matches(partition, &template);
            if is_unnamed && name == A::LABEL {
                holders.retain(|id| !self.has_record(partition, *id, belongs_to_kmip));
            }
            let holders = holders.into_iter().filter_map(|object| self.holder(object, content).transpose());
            let holders = holders.collect::<ApiResult<Vec<_>>>()?;
            let versions = match holders.iter().any(|holder| holder.version.is_some()) {
                true => self.matches(partition, &template),
                false => Vec::new(),
            };
            let newest =
                versions.into_iter().filter_map(|id| Some(self.lookup.ring_version(id)?.number)).max();
            let checked = claim.check(name, &holders, newest.unwrap_or(0));
            checked.map_err(|conflict| refusal(&conflict, name, &record.label()))?;
        }
        Ok(())
    }

    /// True for a version of a ring that has a protected one.
    pub(super) fn is_in_protected_ring(&self, partition: PartitionId, record: &AttributeRecord) -> bool {
        version_of(record).is_some_and(|version| {
            let protected =
                self.protected_matches(partition, &[(A::ID, V::Bytes(version.id().into()))].into());
            protected
                .into_iter()
                .any(|id| self.lookup.ring_version(id).is_some_and(|it| it.ring == version.ring))
        })
    }

    /// Steps through the matches and the protected objects in turn, because either can be many.
    fn protected_matches(&self, partition: PartitionId, template: &Attributes) -> Vec<ObjectId> {
        let before = |id: ObjectId| id.0.checked_sub(1).map(ObjectId);
        self.cx.state.read(|state| {
            let (mut found, mut after) = (Vec::new(), None);
            while let Some(protected) = state.partitions().protected_after(partition, after).next()
                && let Some(next) =
                    self.index.search(template, true, before(protected), 1, |_| true).objects.pop()
            {
                found.extend((next == protected && is_in(state, partition, next)).then_some(next));
                after = if next == protected { Some(next) } else { before(next) };
            }
            found
        })
    }

    /// None if the object is no key.
    fn holder(&self, object: ObjectId, claimant: &EnvelopeContent) -> ApiResult<Option<Holder>> {
        let pinned = self.cx.consensus.pin_applied();
        let Some(row) = pinned.state.object(object).filter(|row| is_key(row.class)) else { return Ok(None) };
        let public_key = |key: &EnvelopeContent| fingerprint_without_token(key)?.value().ok();
        let has_same_public_key = ![row.class, claimant.record.class].contains(&ObjectClass::SecretKey)
            && public_key(&self.keyring.content(row.content)?)
                .is_some_and(|key| public_key(claimant) == Some(key));
        Ok(Some(Holder {
            object,
            class: row.class,
            algorithm: self.index.entry(object).and_then(|entry| entry.algorithm),
            version: self.lookup.ring_version(object),
            has_same_public_key,
        }))
    }

    fn matches(&self, partition: PartitionId, template: &Attributes) -> Vec<ObjectId> {
        self.cx.state.read(|state| {
            self.index
                .search(template, true, None, state.content_count(), |id| is_in(state, partition, id))
                .objects
        })
    }

    fn find_namesake(
        &self,
        partition: PartitionId,
        label: &[u8],
        is_wanted: impl Fn(ObjectId, &AttributeRecord) -> bool,
    ) -> Option<ObjectId> {
        let mut namesakes = self.matches(partition, &[(A::LABEL, V::Bytes(label.into()))].into()).into_iter();
        namesakes.find(|id| self.has_record(partition, *id, |other| is_wanted(*id, other)))
    }

    fn has_record(
        &self,
        partition: PartitionId,
        id: ObjectId,
        fits: impl Fn(&AttributeRecord) -> bool,
    ) -> bool {
        let content = self.cx.active_content(partition, id);
        content.is_some_and(|content| self.keyring.record(content).is_ok_and(|record| fits(&record)))
    }

    /// Refuses a new value that a KMIP client would locate in place of its own object.
    pub(super) fn check_not_named_by_kmip(&self, partition: PartitionId, name: &str) -> ApiResult<()> {
        self.find_namesake(partition, name.as_bytes(), |_, other| belongs_to_kmip(other)).map_or(Ok(()), |object| {
            let text = format!(
                "{} is the name of object {object}, which belongs to a KMIP client and is no value: choose another name",
                quoted_label(name)
            );
            Err(ApiError::new(FailureKind::Refused, text))
        })
    }

    pub(super) async fn ring_of(&self, partition: PartitionId, version: &RingVersion) -> ApiResult<Ring> {
        self.quorum.wait_read_index_with_retry().await?;
        let template = [(A::ID, V::Bytes(version.id().into()))].into();
        let page = self.cx.state.read(|state| {
            let is_active = |id| state.content_in(partition, id).is_some();
            self.index.search(&template, true, None, state.content_count(), is_active)
        });
        let versions = page.objects.iter().filter_map(|id| Some((self.lookup.ring_version(*id)?, *id)));
        let versions = versions.filter(|(other, _)| other.ring == version.ring).collect();
        let unused = [(A::ID, version.id().into())].into();
        Ok(Ring { condition: Condition { unused, except: page.objects.into_iter().collect() }, versions })
    }

    /// Writes the record of a key that becomes a version of a ring. That needs no approval, so it must not change the
    /// ring's settings.
    pub(super) async fn enter_ring(
        &self,
        partition: PartitionId,
        key: &mut AttributeRecord,
        origin: Origin<'_>,
    ) -> ApiResult<()> {
        let refused = |why: String| ApiError::new(FailureKind::Refused, why);
        if let Err(missing) = self.cx.state.read(|state| state.require(Feature::RingSettings)) {
            let refusal = || refused(format!("this key ring needs {missing}: upgrade all members"));
            return (!key.attributes.contains_key(&A::RING)).then_some(()).ok_or_else(refusal);
        }
        let (Some(version), Some(algorithm)) = (version_of(key), key.algorithm) else { return Ok(()) };
        self.quorum.wait_read_index_with_retry().await?;
        let (latest, now) = (self.lookup.ring_record(partition, &version), self.cx.clock.unix());
        let mut own = RingRecord::of(&key.attributes).unwrap_or_default();
        own.created = match origin {
            Origin::Generated => Some(now),
            Origin::Elsewhere => own.created.or(Some(now)),
            _ => own.created,
        };
        let is_transferred = matches!(origin, Origin::Kept | Origin::Transferred);
        if is_transferred {
            self.check_same_ring(partition, key)?;
        } else if latest.is_none() {
            own.settings.check(algorithm).map_err(refused)?;
        }
        key.attributes.extend([own.entering(&version, latest, is_transferred, now).attribute()]);
        Ok(())
    }

    /// Refuses a version of one ring if the partition has another with that name.
    pub(super) fn check_same_ring(&self, partition: PartitionId, key: &AttributeRecord) -> ApiResult<()> {
        let Some(version) = version_of(key) else { return Ok(()) };
        let there = self.lookup.ring_record(partition, &version);
        if there.is_none_or(|there| there.identity == RingRecord::identity_of(&key.attributes)) {
            return Ok(());
        }
        let (label, ring) = (version.label(), &version.ring);
        let text = format!(
            "'{label}' belongs to another key ring than the one that has the name '{ring}' in the partition: use another \
             partition, or first move that ring's keys away with 'keyraft key move'"
        );
        Err(ApiError::new(FailureKind::Refused, text))
    }

    /// True if a version would enter a partition as the newest of its ring while a later one stays deleted. One that
    /// `was_deleted` itself may have leaked, so it also yields to a key that has replaced it under its number.
    pub(super) async fn is_superseded(
        &self,
        partition: PartitionId,
        record: &AttributeRecord,
        was_deleted: bool,
    ) -> ApiResult<bool> {
        let Some(version) = version_of(record).filter(|_| record.flag(usage_in_ring(record))) else {
            return Ok(false);
        };
        match self.ring_of(partition, &version).await?.versions.last() {
            Some((newest, _)) if *newest > version => return Ok(false),
            Some((newest, _)) if was_deleted && newest.number == version.number && *newest != version => {
                return Ok(true);
            }
            _ => {}
        }
        let pinned = self.cx.consensus.pin_applied();
        let kept = pinned.state.deleted().kept_after(None);
        let identity = RingRecord::identity_of(&record.attributes);
        Ok(kept
            .filter(|row| row.partition == partition && row.class.is_resident())
            .filter_map(|row| self.keyring.record(row.content).ok())
            .filter(|other| RingRecord::identity_of(&other.attributes) == identity)
            .filter_map(|other| version_of(&other))
            .any(|other| other.ring == version.ring && other.number > version.number))
    }
}

/// True for an object that the partition has or is about to have.
fn is_in(state: &State, partition: PartitionId, id: ObjectId) -> bool {
    state.object(id).is_some_and(|row| !matches!(row.phase, Phase::Deleting(_)))
        && !state.is_foreign(partition, id)
}

fn refusal(conflict: &Conflict, name: A, label: &str) -> ApiError {
    let text = match conflict {
        Conflict::Key(holder) => {
            let name = if name == A::ID { "id" } else { "label" };
            format!(
                "the key {} would have the {name} of the protected key {holder}, and applications could use it in its \
                 place: choose another {name}, or first run 'keyraft key unprotect id:{holder}'",
                quoted_label(label)
            )
        }
        Conflict::Ring(version) => format!(
            "the key ring '{}' is protected, and gains only the versions of 'keyraft key-ring rotate', which are not \
             extractable: first run 'keyraft key unprotect {}'",
            version.ring,
            version.id()
        ),
    };
    ApiError::pkcs11(CKR_ACTION_PROHIBITED, text)
}

// Proposes a creation or a new name only if certain names are not in use.
//
// Labels are encrypted in the log, so the state machine cannot check a condition. The primary does, for one request at
// a time, and proposes the entry in the term of that check.

/// The term in which the last holder of the lock has left no proposal under way.
pub(crate) type SettledIn = Option<u64>;

impl Names {
    /// Waits until no other condition, new name or move is under way, and the index has all earlier ones. Returns the term
    /// for which that holds.
    pub async fn lock(&self) -> ApiResult<(MutexGuard<'_, SettledIn>, u64)> {
        let term = self.cx.consensus.current_leadership().term;
        let mut turn = self.naming.lock().await;
        if turn.take() != Some(term) {
            // The lock's last holder may have been cancelled with its proposal under way. This one is applied after it.
            self.propose_in(term, Command::Finalize { finalizations: Vec::new() }).await?;
        }
        self.quorum.wait_read_index().await.map(|_| (turn, term))
    }

    async fn propose_in(&self, term: u64, command: Command) -> ApiResult<CommandResult> {
        Ok(self.cx.consensus.propose_in(term, command).await.map_err(|error| consensus_failure(&error))?.1)
    }

    /// Proposes a creation or a new name if its condition holds. Otherwise the result is that no objects were created, also
    /// if the creation was refused: its caller wants the object that exists.
    pub async fn propose_if(
        &self,
        condition: &Condition,
        permit: &Permit<'_>,
        context: &RequestContext,
        creation: impl Future<Output = ApiResult<Command>>,
        until: Instant,
    ) -> ApiResult<CommandResult> {
        // The members import a new key for its proposal, which other conditions need not wait for.
        let mut creation = std::pin::pin!(futures::future::maybe_done(creation));
        if self.find_obstacle(condition, permit).is_none() {
            creation.as_mut().await;
        }
        let (mut turn, term) = self.cx.run_until(until, Box::pin(self.lock())).await?;
        if let Some(state) = self.cx.repeated(context)? {
            return Ok(CommandResult::Request(state));
        }
        let Some((object, phase)) = self.find_obstacle(condition, permit) else {
            creation.as_mut().await;
            let result = self.propose_in(term, creation.take_output().expect("has ended")?).await?;
            *turn = Some(term);
            return Ok(result);
        };
        *turn = Some(term);
        drop(turn);
        // The caller will search for it, and may rely on it as on a key of its own.
        match phase {
            Phase::Creating(request) => {
                self.primary.wait_finished(request, RequestState::Creating(vec![object])).await?;
            }
            _ => self.primary.wait_until_stored(&[object]).await?,
        }
        Ok(CommandResult::Request(RequestState::Created(Vec::new())))
    }

    /// An object that violates a condition. Those that are still being created count.
    fn find_obstacle(&self, condition: &Condition, permit: &Permit<'_>) -> Option<(ObjectId, Phase)> {
        self.cx.state.read(|state| {
            let object = condition.unused.iter().find_map(|(attribute, value)| {
                let template = [(*attribute, V::Bytes(value.clone()))].into();
                let counts = |id| {
                    is_in(state, permit.partition(), id)
                        && !condition.except.contains(&id)
                        && state.object(id).is_some_and(|row| may_match(&template, row.class, permit))
                };
                self.index.search_for(permit, (&template, &[]), None, 1, counts).objects.pop()
            })?;
            Some((object, state.object(object)?.phase.clone()))
        })
    }
}
