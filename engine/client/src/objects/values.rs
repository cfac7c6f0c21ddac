//! Values: small secrets by name. Each is a private data object of the client's partition, whose label is the name.
//! docs/how-to/values.md has the rules.

use super::{ObjectClient, SendRequest, failure_of as call_failure};
use crate::health::CallClass;
use keyraft_core::domain::{ObjectId, Revision, ValueLeaseId, ValueOutcome};
use keyraft_protocol::{
    ApiError, Change, ChangePage, Consistency, FailureKind, InvalidValue, NamePage, NameRange, Position,
    RetryAdvice, SecretBytes, SlotAnswer, SlotRequest, Transaction, Value, ValueAnswer, ValueCall,
    ValueCondition, ValueEdit, ValueHistory, ValuePage, ValueVersion, check_value,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// Why a call about values has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The condition of a put or a delete did not hold, and nothing was changed.
    #[error("nothing was changed, because the condition does not hold: {}", describe(*current))]
    ConditionFailed {
        /// The revision that the value had. None if it did not exist.
        current: Option<Revision>,
    },
    /// A condition of a transaction did not hold, and nothing was changed.
    #[error("nothing was changed, because the condition on {name:?} does not hold: {}", describe(*current))]
    Unmet {
        name: String,
        /// The revision that this value had. None if it did not exist.
        current: Option<Revision>,
    },
    /// The lease has ended or is another client's, and nothing was changed.
    #[error(
        "the lease {0} has ended, or is not this caller's: its values are deleted, so put them with a new one"
    )]
    LeaseEnded(ValueLeaseId),
    /// The contender's entry has expired or was deleted, or the group was restored.
    #[error(
        "the lock {0:?} is lost, because it was not renewed in time, or its entry was deleted: ask for it again"
    )]
    LockLost(String),
    /// No member that answers still has the changes after this revision, or they precede the caller's access.
    #[error(
        "the changes after revision {0} are not kept any more, or precede this caller's access: list the values \
         again, and watch from the revision of that listing"
    )]
    TooOld(Revision),
    /// The revision is from another group, from before a restore or a `force-quorum`, or lies in the future.
    #[error(
        "revision {0} is not from the present history of this group, which may have been restored: list the \
         values again, and use the revision of that listing"
    )]
    ForeignRevision(Revision),
    /// The name or the value has a wrong size. Nothing was changed.
    #[error(transparent)]
    Invalid(#[from] InvalidValue),
    /// Any other failure. [`ApiError::may_have_happened`] says whether a put or a delete may still take effect.
    #[error(transparent)]
    Failed(#[from] ApiError),
}

/// A transaction whose conditions held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The revision of all its changes.
    pub revision: Revision,
    /// The data object of each write. None if there was nothing to delete.
    pub objects: Vec<Option<ObjectId>>,
}

fn describe(current: Option<Revision>) -> String {
    current.map_or_else(
        || "the value does not exist".into(),
        |current| format!("the value has revision {current}"),
    )
}

/// For callers that only show the error.
impl From<ValueError> for ApiError {
    fn from(error: ValueError) -> Self {
        match error {
            ValueError::Failed(failure) => failure,
            ValueError::Invalid(invalid) => Self::new(FailureKind::BadRequest, invalid),
            refusal => Self::new(FailureKind::Refused, refusal),
        }
    }
}

impl<R: SendRequest> ObjectClient<R> {
    /// Stores a value, and returns its new revision. It takes effect once, however often the failover repeats it. It needs
    /// the role officer.
    ///
    /// # Errors
    /// The condition does not hold, a size is out of range, the group refuses it, or it does not answer in time.
    pub async fn put_value(
        &self,
        name: &str,
        data: SecretBytes,
        condition: ValueCondition,
    ) -> Result<Revision, ValueError> {
        self.check_new_value_name(name).await?;
        Ok(self.write_value(name, Some(data), condition).await?.ok_or_else(ApiError::unexpected_answer)?)
    }

    /// Deletes a value, and returns the revision of the deletion, or None if there was no such value. With `if_revision`,
    /// the value must exist and have that revision.
    ///
    /// # Errors
    /// Like [`ObjectClient::put_value`].
    pub async fn delete_value(
        &self,
        name: &str,
        if_revision: Option<Revision>,
    ) -> Result<Option<Revision>, ValueError> {
        self.write_value(name, None, if_revision.map_or(ValueCondition::Always, ValueCondition::IfRevision))
            .await
    }

    /// Commits a transaction. It takes effect once, however often the failover repeats it.
    ///
    /// # Errors
    /// [`ValueError::Unmet`], [`ValueError::LeaseEnded`], or like [`ObjectClient::put_value`].
    pub async fn transact(&self, transaction: &Transaction) -> Result<Committed, ValueError> {
        self.check_transaction(transaction).await?;
        committed(
            transaction,
            self.change_values(|change| ValueCall::Transact(change, transaction.clone())).await?,
        )
    }

    /// The same, but a transaction without an answer is repeated under its request id, until the group says whether it has
    /// taken effect. It asks `is_wanted` before each repetition. Each needs a timeout of its own.
    ///
    /// # Errors
    /// Like [`ObjectClient::transact`].
    pub async fn transact_until_decided(
        &self,
        transaction: &Transaction,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Committed, ValueError> {
        self.check_transaction(transaction).await?;
        let is_wanted = &is_wanted;
        let until_decided = |change: Change| async move {
            let request = || SlotRequest::Values(Box::new(ValueCall::Transact(change, transaction.clone())));
            let attempt = || self.session.call(self, CallClass::Slow, request);
            let undecided = match attempt().await {
                Err(error) if call_failure(error.clone()).may_have_happened() => error,
                decided => return decided,
            };
            let mut last = call_failure(undecided.clone());
            // The failover pauses between its own attempts. A refusal says nothing about the first one.
            while is_wanted() && may_be_repeated(&last) {
                match attempt().await {
                    Ok(reply) => return Ok(reply),
                    Err(error) => last = call_failure(error),
                }
            }
            Err(undecided)
        };
        let reply = self.session.with_change_id(self, until_decided).await.map_err(call_failure)?;
        committed(transaction, answer_of(reply.body.answer)?)
    }

    async fn check_transaction(&self, transaction: &Transaction) -> Result<(), ValueError> {
        transaction.check()?;
        for (name, _) in transaction.writes.iter().filter(|(_, put)| put.is_some()) {
            self.check_new_value_name(name).await?;
        }
        Ok(())
    }

    /// Reads a value. None if there is none with this name.
    ///
    /// # Errors
    /// The name is invalid, the group refuses it, or it does not answer in time. A linearizable read fails without a
    /// quorum.
    pub async fn get_value(&self, name: &str, consistency: Consistency) -> Result<Option<Value>, ValueError> {
        match self.read_values(ValueCall::Get { name: name.into(), consistency }).await? {
            ValueAnswer::Value(value) => Ok(value),
            other => Err(failure_of(&other)),
        }
    }

    /// A page of the values whose names begin with `prefix`, in the order of their names. `after` is None at first, and
    /// then [`ValuePage::next`] until that is None. Without `with_data`, no content is read or audited.
    ///
    /// All pages show the values at the revision of the first, so a watch from there reports exactly the later changes.
    ///
    /// # Errors
    /// Like [`ObjectClient::get_value`]. [`ValueError::TooOld`] if no member can go back to that revision any more, and
    /// [`ValueError::ForeignRevision`] if the group was restored between two pages.
    pub async fn list_values(
        &self,
        prefix: &str,
        after: Option<Position>,
        with_data: bool,
        consistency: Consistency,
    ) -> Result<ValuePage, ValueError> {
        match self
            .read_values(ValueCall::List { prefix: prefix.into(), after, with_data, consistency })
            .await?
        {
            ValueAnswer::Page(page) => Ok(page),
            other => Err(failure_of(&other)),
        }
    }

    /// The same for any range, and with at most `limit` values. A position without a name begins at its revision.
    ///
    /// # Errors
    /// Like [`ObjectClient::list_values`].
    pub async fn range_values(
        &self,
        names: NameRange,
        after: Option<Position>,
        limit: u32,
        with_data: bool,
        consistency: Consistency,
    ) -> Result<ValuePage, ValueError> {
        match self.read_values(ValueCall::Range { names, after, limit, with_data, consistency }).await? {
            ValueAnswer::Page(page) => Ok(page),
            other => Err(failure_of(&other)),
        }
    }

    /// The versions of a value without their data, the newest first. Empty if there is no such value.
    ///
    /// # Errors
    /// Like [`ObjectClient::get_value`].
    pub async fn value_versions(
        &self,
        name: &str,
        consistency: Consistency,
    ) -> Result<Vec<ValueVersion>, ValueError> {
        Ok(self.value_history(name, None, consistency).await?.versions)
    }

    /// One of those with its data. None if it is not kept, or is deleted.
    ///
    /// # Errors
    /// Like [`ObjectClient::get_value`].
    pub async fn get_value_version(
        &self,
        name: &str,
        version: u32,
        consistency: Consistency,
    ) -> Result<Option<Value>, ValueError> {
        Ok(match self.value_history(name, Some(version), consistency).await?.versions.pop() {
            Some(ValueVersion { details, revision, object, data: Some(data), .. })
                if details.version == version =>
            {
                Some(Value { revision, object, data, details: Some(details) })
            }
            _ => None,
        })
    }

    /// The metadata of a value, and either all its versions or one with its data.
    ///
    /// # Errors
    /// Like [`ObjectClient::get_value`].
    pub async fn value_history(
        &self,
        name: &str,
        version: Option<u32>,
        consistency: Consistency,
    ) -> Result<ValueHistory, ValueError> {
        match self.read_values(ValueCall::Versions { name: name.into(), version, consistency }).await? {
            ValueAnswer::Versions(history) => Ok(*history),
            other => Err(failure_of(&other)),
        }
    }

    /// Changes the versions or the metadata of a value, once. With a new version, it also returns the custom metadata.
    /// The outcome is [`ValueOutcome::Absent`] if there was nothing to change, and [`ValueOutcome::Unmet`] if `cas` differs.
    ///
    /// # Errors
    /// A size is out of range, the group refuses it, or it does not answer in time.
    pub async fn edit_value(
        &self,
        name: &str,
        edit: &ValueEdit,
    ) -> Result<(ValueOutcome, BTreeMap<String, String>), ValueError> {
        edit.check(name)?;
        self.check_new_value_name(name).await?;
        match self.change_values(|change| ValueCall::Edit(change, name.into(), edit.clone())).await? {
            ValueAnswer::Edited(outcome, custom) => Ok((outcome, custom)),
            other => Err(failure_of(&other)),
        }
    }

    /// The names after `after` that begin with `prefix`, with those of hidden values. See [`ValueCall::Names`]. It reads
    /// pages until it has `limit` names, and they do not show the same revision.
    ///
    /// # Errors
    /// Like [`ObjectClient::get_value`].
    pub async fn value_names(
        &self,
        (prefix, after): (&str, Option<&str>),
        is_recursive: bool,
        limit: usize,
        consistency: Consistency,
    ) -> Result<NamePage, ValueError> {
        let mut all = NamePage { names: Vec::new(), has_more: true, is_confirmed: true };
        while all.has_more && all.names.len() < limit {
            let after = all.names.last().map(String::as_str).or(after).map(String::from);
            match self
                .read_values(ValueCall::Names { prefix: prefix.into(), after, is_recursive, consistency })
                .await?
            {
                ValueAnswer::Names(page) => {
                    all.has_more = page.has_more && !page.names.is_empty();
                    all.is_confirmed &= page.is_confirmed;
                    all.names.extend(page.names);
                }
                other => return Err(failure_of(&other)),
            }
        }
        all.has_more |= all.names.len() > limit;
        all.names.truncate(limit);
        Ok(all)
    }

    /// A page of the changes under `prefix` after a position, or with None after the current revision. A watch calls this
    /// in a loop, each time with [`ChangePage::next`], and so gets every change once and in order.
    ///
    /// If there is no change yet, the member waits up to `wait` for one, but at most
    /// [`VALUE_WAIT_MAX`](keyraft_core::limits::VALUE_WAIT_MAX) and half of the call's timeout. The page may be empty
    /// before that. With a `wait` of zero, an empty page means that no acknowledged change follows the position.
    ///
    /// # Errors
    /// [`ValueError::TooOld`] and [`ValueError::ForeignRevision`] end a watch. After [`ValueError::Failed`], the call can
    /// be repeated with the same position. It needs a quorum.
    pub async fn value_changes(
        &self,
        prefix: &str,
        after: Option<Position>,
        wait: Duration,
    ) -> Result<ChangePage, ValueError> {
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let call = ValueCall::Changes { prefix: prefix.into(), after, wait_ms, is_second_opinion: false };
        match self.read_values(call).await? {
            ValueAnswer::Changes(page) => Ok(page),
            other => Err(failure_of(&other)),
        }
    }

    async fn write_value(
        &self,
        name: &str,
        data: Option<SecretBytes>,
        condition: ValueCondition,
    ) -> Result<Option<Revision>, ValueError> {
        check_value(name, data.as_ref())?;
        let call = |change| ValueCall::Write { change, name: name.into(), data: data.clone(), condition };
        match self.change_values(call).await? {
            ValueAnswer::Written(ValueOutcome::Changed { revision, .. }) => Ok(Some(revision)),
            ValueAnswer::Written(ValueOutcome::Absent) => Ok(None),
            other => Err(failure_of(&other)),
        }
    }

    pub(super) async fn change_values(
        &self,
        call: impl Fn(Change) -> ValueCall,
    ) -> Result<ValueAnswer, ApiError> {
        answer_of(self.change(|change| Ok(SlotRequest::Values(Box::new(call(change))))).await?.body.answer)
    }

    pub(super) async fn read_values(&self, call: ValueCall) -> Result<ValueAnswer, ValueError> {
        call.check()?;
        Ok(answer_of(self.call(SlotRequest::Values(Box::new(call))).await?.body.answer)?)
    }
}

fn answer_of(answer: SlotAnswer) -> Result<ValueAnswer, ApiError> {
    if let SlotAnswer::Values(answer) = answer { Ok(answer) } else { Err(ApiError::unexpected_answer()) }
}

/// A suspect request may have crashed two members, and must not reach a third.
fn may_be_repeated(failure: &ApiError) -> bool {
    failure.kind != FailureKind::Suspect
        && (failure.may_have_happened() || failure.retry_advice() != RetryAdvice::Fail)
}

fn committed(transaction: &Transaction, answer: ValueAnswer) -> Result<Committed, ValueError> {
    match answer {
        ValueAnswer::Written(ValueOutcome::Committed { revision, objects }) => {
            Ok(Committed { revision, objects })
        }
        ValueAnswer::Written(ValueOutcome::Unmet { condition, current }) => {
            let (name, _) =
                transaction.conditions.get(usize::from(condition)).ok_or_else(ApiError::unexpected_answer)?;
            Err(ValueError::Unmet { name: name.clone(), current })
        }
        other => Err(failure_of(&other)),
    }
}

/// The error for an answer that is not the expected one.
pub(super) fn failure_of(answer: &ValueAnswer) -> ValueError {
    match *answer {
        ValueAnswer::Written(ValueOutcome::ConditionFailed(current)) => {
            ValueError::ConditionFailed { current }
        }
        ValueAnswer::Written(ValueOutcome::NoLease(lease)) => ValueError::LeaseEnded(lease),
        ValueAnswer::TooOld(revision) => ValueError::TooOld(revision),
        ValueAnswer::Foreign(revision) => ValueError::ForeignRevision(revision),
        _ => ApiError::unexpected_answer().into(),
    }
}
