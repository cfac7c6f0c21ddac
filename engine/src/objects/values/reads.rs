//! Gets and lists values.

use super::Values;
use super::index::{Holder, page};
use keyraft_core::domain::{AttributeRecord, AttributeType as A, PartitionId};
use keyraft_core::limits;
use keyraft_core::mutant::{self, Mutant};
use keyraft_protocol::{
    ApiError, ApiResult, Consistency, FailureKind, ListedValue, Position, SecretBytes, Value, ValueAnswer,
    ValuePage,
};
use keyraft_state::State;

fn data_of(record: &AttributeRecord) -> SecretBytes {
    SecretBytes(record.bytes(A::VALUE).to_vec().into())
}

pub(super) fn value_of(state: &State, holder: &Holder, record: &AttributeRecord) -> Value {
    Value { revision: state.revisions().at(holder.object.index), object: holder.id(), data: data_of(record) }
}

impl Values {
    /// Waits until this member may answer a read. A linearizable one needs neither its token nor a lease.
    async fn wait_readable(&self, consistency: Consistency, defect: Mutant) -> ApiResult<()> {
        match consistency {
            Consistency::Linearizable if mutant::is_on(defect) => Ok(()),
            Consistency::Linearizable => self.quorum.share_confirmed_index(limits::FIND_WAIT).await.map(drop),
            Consistency::Local => self.serving.check_may_answer(),
        }
    }

    pub(super) async fn get(
        &self,
        partition: PartitionId,
        name: &str,
        consistency: Consistency,
    ) -> ApiResult<Option<Value>> {
        self.wait_readable(consistency, Mutant::GetWithoutReadIndex).await?;
        let (holder, live) = self
            .read_view(partition, |view, live| {
                (view.index.holders(partition, name).first().cloned(), live.clone())
            })
            .await?;
        let Some(holder) = holder else { return Ok(None) };
        Ok(Some(value_of(&live.state, &holder, &self.record_of(&live.state, &holder)?)))
    }

    pub(super) async fn list(
        &self,
        partition: PartitionId,
        prefix: &str,
        after: Option<&Position>,
        with_data: bool,
        consistency: Consistency,
    ) -> ApiResult<ValueAnswer> {
        self.wait_readable(consistency, Mutant::ListWithoutReadIndex).await?;
        let ((rows, following), live) = self
            .read_view(partition, |view, live| {
                let values = view.index.values(partition, prefix, after.and_then(|at| at.name.as_deref()));
                let rows = values.map(|(name, holder)| (name.to_string(), holder.clone()));
                let data_bytes = |holder: &Holder| if with_data { holder.bytes as usize } else { 0 };
                (page(rows, |(name, holder)| name.len() + data_bytes(holder)), live.clone())
            })
            .await?;
        let state = &live.state;
        let revision = after.map_or(state.revisions().at(state.applied()), |at| at.revision);
        match state.revisions().index_of(revision) {
            Some(index) if index <= state.applied() => {}
            // A watch from the listing's revision would miss what this page lacks.
            Some(_) if consistency == Consistency::Local => {
                let text = format!("{} has not reached revision {revision} yet", self.cx.named(self.cx.me));
                return Err(ApiError::new(FailureKind::NotInSync, text));
            }
            _ => return Ok(ValueAnswer::Foreign(revision)),
        }
        let next = following.map(|_| Position { revision, name: rows.last().map(|(name, _)| name.clone()) });
        let values =
            rows.into_iter().skip(mutant::is_on(Mutant::OmitListedValue).into()).map(|(name, holder)| {
                let data =
                    with_data.then(|| self.record_of(state, &holder)).transpose()?.as_ref().map(data_of);
                let revision = state.revisions().at(holder.object.index);
                Ok(ListedValue { name, revision, object: holder.id(), bytes: holder.bytes, data })
            });
        Ok(ValueAnswer::Page(ValuePage { values: values.collect::<ApiResult<_>>()?, revision, next }))
    }
}
