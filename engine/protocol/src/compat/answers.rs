//! Removes from an answer what a caller of an older release could not decode.

use crate::{Answer, KeyAdoptionAnswer, Response, SlotAnswer};
use keyraft_core::domain::{
    AttributeRecord, AttributeType, AttributeValue, FeatureLevel, KeyAlgorithm, KeyLock, LeaveReason,
    Unlocked,
};
use zeroize::Zeroize;

impl Response {
    /// The response for a caller that supports levels up to `level`. It sees the attributes of a key of a newer
    /// type, but no [`KeyAlgorithm`], so it can list and delete such keys.
    #[must_use]
    pub fn at_level(mut self, level: FeatureLevel) -> Self {
        let hide = |algorithm: &mut Option<KeyAlgorithm>| {
            algorithm.take_if(|algorithm| algorithm.record_feature().level() > level).is_some()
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
        match &mut self {
            Self::Client(Answer::Slot(reply) | Answer::Operator { reply, .. }) => match &mut reply.answer {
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
                SlotAnswer::Locks(Some(locks)) if level < FeatureLevel::EIGHTH => {
                    locks.keys.values_mut().for_each(|lock| match lock {
                        KeyLock::Unlocked(why @ Unlocked::NotErased) => *why = Unlocked::NotYet,
                        // Such a caller holds the ceremony for a copy only if it takes the key for locked.
                        KeyLock::Unlocked(Unlocked::Digestible) => *lock = KeyLock::WasUnlocked,
                        _ => {}
                    });
                }
                _ => {}
            },
            Self::Client(Answer::Status(status)) => {
                for member in &mut status.members {
                    member.cannot.retain(|(algorithm, _)| level.supports(algorithm.feature()));
                    if level < FeatureLevel::EIGHTH && member.reason == Some(LeaveReason::HistoryDiffers) {
                        member.reason = Some(LeaveReason::Unreachable);
                    }
                }
            }
            Self::Client(Answer::KeyAdoption(KeyAdoptionAnswer::Adopted(row))) => {
                _ = hide(&mut row.algorithm)
            }
            _ => {}
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SlotReply;
    use keyraft_core::domain::{LogIndex, ObjectClass};

    #[test]
    fn older_caller_gets_only_key_types_that_it_knows() {
        let shown = |name: &str, level| {
            let record = AttributeRecord {
                class: ObjectClass::PrivateKey,
                algorithm: name.parse().ok(),
                attributes: [].into(),
            };
            let reply = SlotReply::new(LogIndex(1), SlotAnswer::Record(Box::new(record)));
            match Response::Client(Answer::Slot(Box::new(reply))).at_level(level) {
                Response::Client(Answer::Slot(reply)) => {
                    matches!(&reply.answer, SlotAnswer::Record(record) if record.algorithm.is_some())
                }
                other => panic!("{other:?}"),
            }
        };
        assert!(shown("ed25519", FeatureLevel::FIRST) && shown("ml-dsa:65", FeatureLevel::POST_QUANTUM));
        assert!(!shown("ml-dsa:65", FeatureLevel::FIRST) && shown("rsa:8192", FeatureLevel::FIRST));
        for name in ["ec:secp256k1", "x448", "hmac-sha256"] {
            assert!(!shown(name, FeatureLevel::PARTITIONS) && shown(name, FeatureLevel::FIFTH));
        }
    }
}
