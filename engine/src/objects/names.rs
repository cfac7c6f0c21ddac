//! Keeps other objects from the names of protected keys, and of secrets under an approval rule. Labels are encrypted in the
//! log, so the primary decides, for every way in which an object gets a name in a partition.

use super::Objects;
use crate::context::quoted_label;
use cryptoki_sys::CKR_ACTION_PROHIBITED;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, EnvelopeContent, ObjectClass, ObjectId, PartitionId,
};
use keyraft_policy::Permit;
use keyraft_policy::names::{Claim, Conflict, Holder, Origin, belongs_to_kmip, is_key};
use keyraft_protocol::{ApiError, ApiResult, FailureKind};
use keyraft_state::{Phase, State};
use keyraft_token::fingerprint_without_token;
use std::sync::atomic::Ordering;

/// True for an object that the partition has or is about to have.
pub(super) fn is_in(state: &State, partition: PartitionId, id: ObjectId) -> bool {
    state.object(id).is_some_and(|row| !matches!(row.phase, Phase::Deleting(_)))
        && !state.is_foreign(partition, id)
}

impl Objects {
    /// Refuses an object whose label or id is another's. Runs at the primary.
    pub(super) async fn check_names(
        &self,
        content: &EnvelopeContent,
        origin: Origin<'_>,
        permit: &Permit<'_>,
    ) -> ApiResult<()> {
        // A new primary may not have indexed what its predecessor has protected. From then on it answers each change itself.
        let term = self.cx.consensus.current_leadership().term;
        if self.indexed_term.load(Ordering::Relaxed) != term
            || self.check_known_names(content, origin, permit).is_err()
        {
            self.quorum.wait_read_index_with_retry().await?;
            self.indexed_term.store(term, Ordering::Relaxed);
            return self.check_known_names(content, origin, permit);
        }
        Ok(())
    }

    /// The same by what this member has indexed.
    pub fn check_known_names(
        &self,
        content: &EnvelopeContent,
        origin: Origin<'_>,
        permit: &Permit<'_>,
    ) -> ApiResult<()> {
        let (record, partition) = (&content.record, permit.partition());
        let claim = Claim { record, origin };
        if record.class == ObjectClass::Data && claim.takes(A::LABEL) && permit.is_operator() {
            return self.check_hides_no_secret(partition, record.bytes(A::LABEL));
        }
        for name in [A::LABEL, A::ID].into_iter().filter(|name| is_key(record.class) && claim.takes(*name)) {
            let template = [(name, V::Bytes(record.bytes(name).into()))].into();
            let holders = self.protected_matches(partition, &template).into_iter();
            let holders = holders.filter_map(|object| self.holder(object, content).transpose());
            let checked = claim.check(name, &holders.collect::<ApiResult<Vec<_>>>()?);
            checked.map_err(|conflict| refusal(&conflict, name, &record.label()))?;
        }
        Ok(())
    }

    /// Steps through the matches and the protected objects in turn, because either can be many.
    pub(super) fn protected_matches(&self, partition: PartitionId, template: &Attributes) -> Vec<ObjectId> {
        let before = |id: ObjectId| id.0.checked_sub(1).map(ObjectId);
        self.cx.state.read(|state| {
            let (mut found, mut after) = (Vec::new(), None);
            while let Some(protected) = state.protected_after(partition, after).next()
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
            version: self.version_by_label(object),
            has_same_public_key,
        }))
    }

    /// The newest data object with a label is the one that applications get, so adding one replaces the secret.
    fn check_hides_no_secret(&self, partition: PartitionId, label: &[u8]) -> ApiResult<()> {
        let class = (A::CLASS, V::Number(ObjectClass::Data.number()));
        let template = [class, (A::LABEL, V::Bytes(label.into()))].into();
        let hidden = self.cx.state.read(|state| {
            let search = || self.index.search(&template, true, None, 1, |id| is_in(state, partition, id));
            state.is_guarded(partition).then(search)?.objects.pop()
        });
        hidden.map_or(Ok(()), |object| {
            let text = format!(
                "the data object {object} has the label {}, and under an approval rule an operator cannot add a second \
                 one: delete it first with 'keyraft key delete id:{object}'",
                quoted_label(&String::from_utf8_lossy(label))
            );
            Err(ApiError::pkcs11(CKR_ACTION_PROHIBITED, text))
        })
    }

    /// Refuses a new value that a KMIP client would locate in place of its own object.
    pub(super) fn check_not_named_by_kmip(&self, partition: PartitionId, name: &str) -> ApiResult<()> {
        let template = [(A::LABEL, V::Bytes(name.into()))].into();
        let namesakes = self.cx.state.read(|state| {
            self.index.search(&template, true, None, state.content_count(), |id| is_in(state, partition, id))
        });
        let is_of_kmip = |id: &ObjectId| {
            let content = self.cx.active_content(partition, *id);
            content.is_some_and(|content| self.keyring.record(content).is_ok_and(|it| belongs_to_kmip(&it)))
        };
        namesakes.objects.into_iter().find(is_of_kmip).map_or(Ok(()), |object| {
            let text = format!(
                "{} is the name of object {object}, which belongs to a KMIP client and is no value: choose another name",
                quoted_label(name)
            );
            Err(ApiError::new(FailureKind::Refused, text))
        })
    }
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
            "the key ring '{}' is protected, and gains only versions that the group generates as not extractable: \
             first run 'keyraft key unprotect {}'",
            version.ring,
            version.id()
        ),
    };
    ApiError::pkcs11(CKR_ACTION_PROHIBITED, text)
}
