//! Gets and lists values, and reads their earlier contents.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, Expiry, Feature, IsolatedService, LogIndex, PartitionId,
    VersionState,
};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_policy::Permit;
use keyraft_policy::names::value_name;
use keyraft_protocol::{
    ApiError, ApiResult, Consistency, FailureKind, ListedValue, NamePage, NameRange, PRESENT_VERSION,
    Position, SecretBytes, Value, ValueAnswer, ValueDetails, ValueHistory, ValuePage, ValueVersion,
};
use keyraft_state::store::Checkpoint;
use keyraft_state::{Hiding, State};

use super::Values;
use super::feed::View;
use super::index::{Holder, page};
use super::versions::Versions;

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

    /// Waits until this member may answer a read. A linearizable one needs neither its token nor a lease. True if a quorum
    /// has confirmed its state.
    async fn wait_readable(&self, consistency: Consistency, defect: Mutant) -> ApiResult<bool> {
        let patience = match consistency {
            Consistency::Local => return self.serving.check_may_answer().map(|()| false),
            _ if mutant::is_on(defect) => return Ok(true),
            Consistency::Linearizable => limits::FIND_WAIT,
            // Long enough for an election. It counts from the loss of the primary, so later reads do not wait.
            Consistency::Available => limits::QUORUM_WAIT,
        };
        let serves =
            || self.cx.state.read(|state| state.options().isolated_service) == IsolatedService::Serve;
        match self.quorum.share_confirmed_index(patience).await {
            Err(failure)
                if consistency == Consistency::Available
                    && failure.kind == FailureKind::NoQuorum
                    && serves() =>
            {
                self.serving.check_may_answer().map(|()| false)
            }
            confirmed => confirmed.map(|_| true),
        }
    }

    /// A value, also a hidden one, and the state that has it.
    async fn find(&self, partition: PartitionId, name: &str) -> ApiResult<Option<(Holder, Arc<Checkpoint>)>> {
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
        self.wait_readable(consistency, Mutant::GetWithoutReadIndex).await?;
        let Some((holder, live)) = self.find(partition, name).await? else { return Ok(None) };
        if self.is_deleted(&holder) {
            return Ok(None);
        }
        Ok(Some(self.value_of(&live.state, &holder, &self.record_of(&live.state, &holder)?)))
    }

    /// Without a quorum, no entry hides a value whose time has come.
    fn is_deleted(&self, holder: &Holder) -> bool {
        holder.object.is_hidden()
            || matches!(holder.object.hiding, Hiding::At(due) if due <= self.cx.clock.unix())
    }

    /// Empty if there is no such value.
    pub(super) async fn custom_metadata(
        &self,
        partition: PartitionId,
        name: &str,
    ) -> ApiResult<BTreeMap<String, String>> {
        let Some((holder, live)) = self.find(partition, name).await? else { return Ok(BTreeMap::new()) };
        let record = self.record_of(&live.state, &holder)?;
        Ok(Versions::of(&record, &holder.object, self.cx.clock.unix())?.metadata.custom)
    }

    /// All versions without their contents, or the `wanted` one with it.
    pub(super) async fn versions(
        &self,
        permit: &Permit<'_>,
        name: &str,
        wanted: Option<u32>,
        consistency: Consistency,
    ) -> ApiResult<ValueHistory> {
        let is_confirmed = self.wait_readable(consistency, Mutant::GetWithoutReadIndex).await?;
        let Some((holder, live)) = self.find(permit.partition(), name).await? else {
            return Ok(ValueHistory { is_confirmed, ..ValueHistory::default() });
        };
        let (state, object) = (&live.state, holder.id());
        let present_record = self.record_of(state, &holder)?;
        let all = Versions::of(&present_record, &holder.object, self.cx.clock.unix())?;
        let wanted = wanted.map(|number| if number == PRESENT_VERSION { all.present } else { number });
        let mut versions = Vec::new();
        for (version, mut metadata) in all.iter().filter(|(number, _)| wanted.is_none_or(|it| it == *number))
        {
            let is_present = version == all.present;
            let earlier = state.earlier().of(object).find(|row| row.version == version);
            let earlier_record = earlier.map(|row| self.keyring.record(row.content)).transpose()?;
            // The module can turn another data object into a value, and rename one.
            let record = earlier_record
                .as_ref()
                .filter(|record| value_name(record).is_some_and(|name| permit.reads_value(name)));
            let record = record.or(is_present.then_some(&present_record));
            match record {
                Some(_) => {}
                None if all.metadata.is_secret => metadata.state = VersionState::Destroyed,
                None => continue,
            }
            let (written, replaced) =
                earlier.map_or((holder.object.index, holder.object.index), |row| (row.written, row.replaced));
            versions.push(ValueVersion {
                details: match is_present {
                    true => self.details_of(state, &holder),
                    false => ValueDetails { version, expiry: Expiry::Never, left_ms: None },
                },
                revision: state.revisions().at(written),
                object,
                replaced: (!is_present).then_some(replaced),
                bytes: record.map_or(0, |it| u32::try_from(it.bytes(A::VALUE).len()).unwrap_or(u32::MAX)),
                metadata,
                data: record
                    .filter(|_| wanted.is_some() && metadata.state == VersionState::Readable)
                    .map(data_of),
            });
        }
        let (present, oldest) = (all.present, all.oldest());
        Ok(ValueHistory { metadata: Some(all.metadata), present, oldest, versions, is_confirmed })
    }

    pub(super) async fn list_names(
        &self,
        permit: &Permit<'_>,
        (prefix, after): (&str, Option<&str>),
        is_recursive: bool,
        consistency: Consistency,
    ) -> ApiResult<NamePage> {
        let is_confirmed = self.wait_readable(consistency, Mutant::ListWithoutReadIndex).await?;
        self.read_view(permit.partition(), |view, _| {
            let all = view.index.names((permit.partition(), prefix), after, is_recursive);
            let (names, following) =
                page(all.filter(|name| permit.lists_name(name)), usize::MAX, |name| name.len());
            NamePage {
                names: names.into_iter().map(String::from).collect(),
                has_more: following.is_some(),
                is_confirmed,
            }
        })
        .await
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
            if listing.with_data && holder.is_gone(state, self.cx.clock.unix()) {
                return Ok(ValueAnswer::TooOld(revision));
            }
            // Without a quorum, no entry hides it.
            if listing.consistency == Consistency::Local && self.is_deleted(&holder) {
                continue;
            }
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
