//! Gets and lists values, and reads their earlier contents.

use std::sync::Arc;

use keyraft_core::domain::{AttributeRecord, AttributeType as A, Expiry, Feature, LogIndex, PartitionId};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_policy::Permit;
use keyraft_policy::names::value_name;
use keyraft_protocol::{
    ApiError, ApiResult, Consistency, FailureKind, ListedValue, NameRange, Position, SecretBytes, Value,
    ValueAnswer, ValueDetails, ValuePage, ValueVersion,
};
use keyraft_state::State;
use keyraft_state::store::Checkpoint;

use super::Values;
use super::feed::View;
use super::index::{Holder, page};

/// The request for a page.
pub(super) struct Listing<'a> {
    pub names: &'a NameRange,
    pub after: Option<&'a Position>,
    pub limit: u32,
    pub with_data: bool,
    pub consistency: Consistency,
    pub permit: &'a Permit<'a>,
}

/// The values of a page, and whether further ones follow.
type Rows = (Vec<(Arc<str>, Holder)>, bool);

impl Listing<'_> {
    /// The page as it was after an entry. None if this member does not know that any more.
    fn rows_at(&self, view: &View, state: &State, partition: PartitionId, index: LogIndex) -> Option<Rows> {
        let after = self.after.and_then(|at| at.name.as_deref());
        let is_wanted =
            |name: &str| self.names.contains(name) && Some(name) > after && self.permit.reads_value(name);
        let undone = match view.history.undone(partition, index, is_wanted) {
            Some(undone) => undone,
            // Without the history, the state can still show that no value has left. A newer one is noticed below.
            None if state.revisions().last_change_besides_puts(partition) <= index => Default::default(),
            None => return None,
        };
        let mut earlier = undone.iter().filter_map(|(name, value)| Some((*name, (*value)?))).peekable();
        let present = view.index.values(partition, self.names, after);
        let mut present = present
            .filter(|(name, _)| !undone.contains_key(name) && self.permit.reads_value(name))
            .peekable();
        let merged = std::iter::from_fn(|| {
            let is_first =
                |(name, _): &(&Arc<str>, &Holder)| present.peek().is_none_or(|(other, _)| name < other);
            earlier.next_if(is_first).or_else(|| present.next())
        });
        let data_bytes = |holder: &Holder| if self.with_data { holder.bytes as usize } else { 0 };
        let (rows, following) =
            page(merged, self.limit as usize, |(name, holder)| name.len() + data_bytes(holder));
        let is_known = rows.iter().all(|(_, holder)| holder.object.index <= index);
        let rows = rows.into_iter().map(|(name, holder)| (name.clone(), holder.clone()));
        is_known.then(|| (rows.collect(), following.is_some()))
    }
}

fn data_of(record: &AttributeRecord) -> SecretBytes {
    SecretBytes(record.bytes(A::VALUE).to_vec().into())
}

impl Values {
    pub(super) fn value_of(&self, state: &State, holder: &Holder, record: &AttributeRecord) -> Value {
        let (revision, details) =
            (state.revisions().at(holder.object.index), Some(self.details_of(state, holder)));
        Value { revision, object: holder.id(), data: data_of(record), details }
    }

    fn details_of(&self, state: &State, Holder { object, .. }: &Holder) -> ValueDetails {
        ValueDetails { version: object.version, expiry: object.expiry, left_ms: self.left_ms(state, object) }
    }

    /// Waits until this member may answer a read. A linearizable one needs neither its token nor a lease.
    async fn wait_readable(&self, consistency: Consistency, defect: Mutant) -> ApiResult<()> {
        match consistency {
            Consistency::Linearizable if mutant::is_on(defect) => Ok(()),
            Consistency::Linearizable => self.quorum.share_confirmed_index(limits::FIND_WAIT).await.map(drop),
            Consistency::Local => self.serving.check_may_answer(),
        }
    }

    /// A value, and the state that has it.
    async fn find(
        &self,
        partition: PartitionId,
        name: &str,
        consistency: Consistency,
    ) -> ApiResult<Option<(Holder, Arc<Checkpoint>)>> {
        self.wait_readable(consistency, Mutant::GetWithoutReadIndex).await?;
        self.read_view(partition, |view, live| {
            Some((view.index.holders(partition, name).first()?.clone(), live.clone()))
        })
        .await
    }

    pub(super) async fn get(
        &self,
        partition: PartitionId,
        name: &str,
        consistency: Consistency,
    ) -> ApiResult<Option<Value>> {
        let Some((holder, live)) = self.find(partition, name, consistency).await? else { return Ok(None) };
        Ok(Some(self.value_of(&live.state, &holder, &self.record_of(&live.state, &holder)?)))
    }

    /// All versions without their contents, or the `wanted` one with it.
    pub(super) async fn versions(
        &self,
        permit: &Permit<'_>,
        name: &str,
        wanted: Option<u32>,
        consistency: Consistency,
    ) -> ApiResult<Vec<ValueVersion>> {
        let Some((holder, live)) = self.find(permit.partition(), name, consistency).await? else {
            return Ok(Vec::new());
        };
        let (state, object) = (&live.state, holder.id());
        let earlier = state.earlier().of(object).rev().map(|row| (row.version, row.written, Some(row)));
        let mut versions = Vec::new();
        for (version, written, earlier) in
            [(holder.object.version, holder.object.index, None)].into_iter().chain(earlier)
        {
            if wanted.is_some_and(|wanted| wanted != version) {
                continue;
            }
            let record = earlier
                .map_or_else(|| self.record_of(state, &holder), |row| self.keyring.record(row.content))?;
            // The module can turn another data object into a value, and rename one.
            if value_name(&record).is_some_and(|name| permit.reads_value(name)) {
                let bytes = u32::try_from(record.bytes(A::VALUE).len()).unwrap_or(u32::MAX);
                let (revision, replaced) = (state.revisions().at(written), earlier.map(|row| row.replaced));
                let details = match earlier {
                    None => self.details_of(state, &holder),
                    Some(_) => ValueDetails { version, expiry: Expiry::Never, left_ms: None },
                };
                versions.push(ValueVersion {
                    details,
                    revision,
                    object,
                    replaced,
                    bytes,
                    data: wanted.map(|_| data_of(&record)),
                });
            }
        }
        Ok(versions)
    }

    pub(super) async fn list(&self, partition: PartitionId, listing: &Listing<'_>) -> ApiResult<ValueAnswer> {
        self.wait_readable(listing.consistency, Mutant::ListWithoutReadIndex).await?;
        let (revision, rows, live) = self
            .read_view(partition, |view, live| {
                let (state, applied) = (&live.state, live.state.applied());
                let revision = listing.after.map_or(state.revisions().at(applied), |at| at.revision);
                let rows =
                    state.revisions().index_of(revision).filter(|index| *index <= applied).map(|index| {
                        // During an upgrade, members of release 0.3.0 answer with their newest values, and no listing may fail.
                        let is_exact =
                            state.supports(Feature::Transactions) && !mutant::is_on(Mutant::ListNewerPages);
                        listing.rows_at(view, state, partition, if is_exact { index } else { applied })
                    });
                (revision, rows, live.clone())
            })
            .await?;
        let state = &live.state;
        let (rows, has_more) = match rows {
            Some(Some(rows)) => rows,
            Some(None) => return Ok(ValueAnswer::TooOld(revision)),
            None if listing.consistency == Consistency::Local
                && state.revisions().index_of(revision).is_some() =>
            {
                let text = format!("{} has not reached revision {revision} yet", self.cx.named(self.cx.me));
                return Err(ApiError::new(FailureKind::NotInSync, text));
            }
            None => return Ok(ValueAnswer::Foreign(revision)),
        };
        let next =
            has_more.then(|| Position { revision, name: rows.last().map(|(name, _)| name.to_string()) });
        let mut values = Vec::with_capacity(rows.len());
        for (name, holder) in rows.into_iter().skip(mutant::is_on(Mutant::OmitListedValue).into()) {
            let is_replaced =
                || state.data_object(holder.id()).is_none_or(|now| now.index != holder.object.index);
            let data = match listing.with_data.then(|| self.record_of(state, &holder)).transpose() {
                Err(_) if is_replaced() => return Ok(ValueAnswer::TooOld(revision)),
                record => record?.as_ref().map(data_of),
            };
            let (name, object, details) =
                (name.to_string(), holder.id(), Some(self.details_of(state, &holder)));
            let revision = state.revisions().at(holder.object.index);
            values.push(ListedValue { name, revision, object, bytes: holder.bytes, data, details });
        }
        Ok(ValueAnswer::Page(ValuePage { values, revision, next }))
    }
}
