//! What a peer of an older release gets and sends as an answer.

use super::texts::{self, Texts};
use super::twins::twins;
use super::{Codec, answer_levels};
use crate::{
    Answer, ApiError, ApiResult, Dependencies, FailureKind, JoinAnswer, KeyAdoptionAnswer, MemberAnswer,
    Response, SlotAnswer,
};
use keyraft_core::domain::{
    AttributeRecord, AttributeType, AttributeValue, Feature, KeyAlgorithm, KeyLock, LeaveReason, Unlocked,
};
use zeroize::Zeroize;

twins! {
    JoinAnswer without [2, 3] {
        0 (challenge) = [Challenge { challenge, is_locked: false }];
        3 (challenge) = [Challenge { challenge, is_locked: true }];
        1 (delivery) = [Admitted { delivery, notice: None }];
        2 (delivery, notice) = [Admitted { delivery, notice: Some(notice) }];
    }
}

/// Takes the result out of any release's answer to a request for the dependencies.
pub(crate) fn read_dependencies(answer: Answer) -> ApiResult<Dependencies> {
    match answer {
        Answer::Dependencies(dependencies) => Ok(dependencies),
        Answer::Findings(lines) => {
            Ok(lines.first().and_then(|line| texts::from_line(line)).unwrap_or_default())
        }
        Answer::Operations { .. } => Ok(Dependencies::default()),
        _ => Err(ApiError::unexpected_answer()),
    }
}

impl Codec {
    /// A response as the peer can decode it.
    #[must_use]
    pub fn write_response(self, mut response: Response) -> Response {
        if self.is_current() {
            return response;
        }
        if !self.supports(Feature::NumberedFields) {
            for_each_growable(&mut response, |value| {
                value.write_texts();
                value.clear_new_fields();
            });
        }
        match &mut response {
            Response::Client(answer) => self.convert_answer(answer),
            Response::Member(MemberAnswer::Forwarded(answer)) => self.convert_answer(answer),
            _ => {}
        }
        let needed = answer_levels::of_response(&response);
        if self.supports(needed) {
            return response;
        }
        let text = format!("the answer needs feature level {}: upgrade the caller", needed.level());
        Response::Failed(ApiError::new(FailureKind::Unsupported, text))
    }

    /// A response of the peer, with the fields that its release sends as text.
    #[must_use]
    pub fn read_response(self, mut response: Response) -> Response {
        if !self.supports(Feature::NumberedFields) {
            for_each_growable(&mut response, |value| value.read_texts());
        }
        response
    }

    /// The peer sees the attributes of a key of a newer type, but no [`KeyAlgorithm`], so it can list and delete such
    /// keys.
    fn convert_answer(self, answer: &mut Answer) {
        let hide = |algorithm: &mut Option<KeyAlgorithm>| {
            algorithm.take_if(|algorithm| !self.supports(algorithm.record_feature())).is_some()
        };
        let restrict = |record: &mut AttributeRecord| {
            if hide(&mut record.algorithm) {
                // It would not know that this is a secret, and print it.
                if let Some(AttributeValue::Bytes(mut seed)) = record.attributes.remove(&AttributeType::SEED)
                {
                    seed.zeroize();
                }
            }
        };
        match answer {
            Answer::Slot(reply) | Answer::Operator { reply, .. } => match &mut reply.answer {
                SlotAnswer::Record(record) => restrict(record),
                SlotAnswer::Records(records) => {
                    records.iter_mut().for_each(|(_, record)| restrict(record));
                }
                SlotAnswer::Deleted { objects, .. } => {
                    objects.iter_mut().for_each(|object| restrict(&mut object.record));
                }
                SlotAnswer::Created(created) => {
                    let records = created.iter_mut().filter_map(|object| object.record.as_mut());
                    records.for_each(restrict);
                }
                SlotAnswer::Locks(Some(locks)) if !self.supports(Feature::Erasure) => {
                    locks.keys.values_mut().for_each(|lock| match lock {
                        KeyLock::Unlocked(why @ Unlocked::NotErased) => *why = Unlocked::NotYet,
                        // Such a caller holds the ceremony for a copy only if it takes the key for locked.
                        KeyLock::Unlocked(Unlocked::Digestible) => *lock = KeyLock::WasUnlocked,
                        _ => {}
                    });
                }
                _ => {}
            },
            Answer::Settings(settings) => settings.options = settings.options.at_level(self.level),
            Answer::Status(status) => {
                status.options = status.options.at_level(self.level);
                for member in &mut status.members {
                    member.cannot.retain(|(algorithm, _)| self.supports(algorithm.feature()));
                    if member.reason.as_ref().is_some_and(|reason| !self.supports(reason.feature())) {
                        member.reason = Some(LeaveReason::Unreachable);
                    }
                }
            }
            Answer::KeyAdoption(KeyAdoptionAnswer::Adopted(row)) => _ = hide(&mut row.algorithm),
            Answer::Dependencies(dependencies) if !self.supports(Feature::NumberedFields) => {
                *answer = Answer::Findings(vec![texts::to_line(std::mem::take(dependencies))]);
            }
            _ => {}
        }
    }
}

fn for_each_growable(response: &mut Response, convert: fn(&mut dyn Texts)) {
    let in_answer = |answer: &mut Answer| match answer {
        Answer::Status(status) => {
            convert(&mut **status);
            status.members.iter_mut().for_each(|row| convert(row));
        }
        Answer::HealthReports(rows) => {
            rows.iter_mut().filter_map(|row| row.report.as_mut()).for_each(|report| convert(report));
        }
        Answer::AuditHeads(rows) => {
            rows.iter_mut().filter_map(|(_, held)| held.as_mut().err()).for_each(|error| convert(error));
        }
        _ => {}
    };
    let in_join = |answer: &mut JoinAnswer| {
        if let JoinAnswer::Admitted { delivery, .. } = answer {
            convert(&mut **delivery);
        }
    };
    match response {
        Response::Failed(failure) => convert(failure),
        Response::Client(answer) => in_answer(answer),
        Response::Join(answer) => in_join(answer),
        Response::Member(MemberAnswer::Forwarded(answer)) => in_answer(answer),
        Response::Member(MemberAnswer::RejoinWithNewToken(answer)) => in_join(answer),
        Response::Member(MemberAnswer::HealthReport(report)) => convert(&mut **report),
        Response::Member(_) => {}
    }
}
