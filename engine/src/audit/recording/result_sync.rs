//! Decides whether the answer to a request waits until the record of its result is on disk.

use super::requests::value_answer;
use crate::audit::Class;
use keyraft_core::domain::ValueOutcome;
use keyraft_protocol::{Answer, ApiResult, SlotAnswer, ValueAnswer};

/// When the record of a result is synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResultSync {
    BeforeAnswer,
    /// After a crash, the member learns the result from the group, but only until the client has gone on.
    SoonAfterAnswer,
    /// The request is no change, or the state keeps its result until the record is on disk.
    WithNextBatch,
}

impl ResultSync {
    /// `is_strict` forbids a late record. `is_carried` is None if the request has waited for its first record, and otherwise
    /// says whether its entry has that record.
    pub fn of(class: Class, is_strict: bool, is_carried: Option<bool>, result: &ApiResult<Answer>) -> Self {
        match is_carried {
            _ if class != Class::Change => Self::WithNextBatch,
            _ if is_strict => Self::BeforeAnswer,
            Some(true) if is_kept_by_group(result) || has_created(result) => Self::WithNextBatch,
            None if is_kept_by_group(result) => Self::SoonAfterAnswer,
            Some(_) | None => Self::BeforeAnswer,
        }
    }
}

/// True for the result of a change of values that this member can [learn again](super::late_results) after a crash.
fn is_kept_by_group(result: &ApiResult<Answer>) -> bool {
    let answer = result.as_ref().ok().and_then(value_answer);
    answer.and_then(ValueAnswer::outcome).is_some_and(|outcome| !matches!(outcome, ValueOutcome::NoLease(_)))
}

fn has_created(result: &ApiResult<Answer>) -> bool {
    let Ok(Answer::Slot(reply) | Answer::Operator { reply, .. }) = result else { return false };
    matches!(&reply.answer, SlotAnswer::Created(all) if !all.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::{Generation, LogIndex};
    use keyraft_protocol::{ApiError, FailureKind, SlotReply};

    #[test]
    fn answer_waits_unless_the_group_keeps_its_result() {
        let written = Ok(Answer::Slot(Box::new(SlotReply {
            index: LogIndex(1),
            answer: SlotAnswer::Values(ValueAnswer::Written(ValueOutcome::Absent)),
            may_be_stale: false,
            topology: None,
            generation: Generation(1),
        })));
        let failed = Err(ApiError::new(FailureKind::Busy, "busy"));
        let of = |is_strict, result| {
            [Some(true), None, Some(false)].map(|it| ResultSync::of(Class::Change, is_strict, it, result))
        };
        let waits = ResultSync::BeforeAnswer;
        assert_eq!(of(false, &written), [ResultSync::WithNextBatch, ResultSync::SoonAfterAnswer, waits]);
        assert_eq!(of(true, &written), [waits; 3]);
        assert_eq!(of(false, &failed), [waits; 3]);
        assert_eq!(ResultSync::of(Class::Use, true, None, &failed), ResultSync::WithNextBatch);
    }
}
