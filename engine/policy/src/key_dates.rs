//! The dates of a key's life cycle. They take effect without a log entry, by the clock of the member that is asked.

use crate::Tag;
use crate::ttlv;
use keyraft_core::domain::{AttributeType as A, KeyState};

/// The dates in CKA_KEYRAFT_KMIP_ATTRIBUTES, in seconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dates {
    activation: Option<i64>,
    process_start: Option<i64>,
    protect_stop: Option<i64>,
    deactivation: Option<i64>,
}

fn has_come(date: Option<i64>, now: i64) -> bool {
    date.is_some_and(|date| date <= now)
}

impl Dates {
    pub(crate) const TAGS: [Tag; 4] =
        [Tag::ACTIVATION_DATE, Tag::PROCESS_START_DATE, Tag::PROTECT_STOP_DATE, Tag::DEACTIVATION_DATE];

    /// Takes the first of each, so nothing that a PKCS#11 application appends can lift a date.
    pub fn of(stored: &[u8]) -> Self {
        let [activation, process_start, protect_stop, deactivation] =
            Self::TAGS.map(|tag| ttlv::first_date(stored, tag));
        Self { activation, process_start, protect_stop, deactivation }
    }

    /// The state of an object whose CKA_KEYRAFT_STATE is `stored`.
    pub fn state(&self, stored: KeyState, now: i64) -> KeyState {
        match stored {
            KeyState::PreActive if !has_come(self.activation, now) => stored,
            _ if has_come(self.deactivation, now) => stored.max(KeyState::Deactivated),
            _ => stored.max(KeyState::Active),
        }
    }

    /// Checks whether a key may be used now as this usage attribute says.
    ///
    /// # Errors
    /// Why not.
    pub fn check_use(&self, stored: KeyState, usage: A, now: i64) -> Result<(), String> {
        let (state, processes) = (self.state(stored, now), KeyState::Deactivated.permits(usage));
        if !state.permits(usage) {
            Err(format!("the key is {state}"))
        } else if processes && self.process_start.is_some_and(|date| date > now) {
            Err("the key is before its Process Start Date".into())
        } else if !processes && has_come(self.protect_stop, now) {
            Err("the key is past its Protect Stop Date".into())
        } else {
            Ok(())
        }
    }

    /// True if the stored attributes `new` still say when the object was created and compromised.
    pub fn keeps_history(old: &[u8], new: &[u8]) -> bool {
        [Tag::INITIAL_DATE, Tag::COMPROMISE_DATE, Tag::COMPROMISE_OCCURRENCE_DATE]
            .into_iter()
            .all(|tag| ttlv::first_date(old, tag).is_none_or(|date| ttlv::first_date(new, tag) == Some(date)))
    }

    /// True if they may replace `old`. An end that has come is as final as a revocation, and so needs CKA_DESTROYABLE.
    pub fn can_follow(&self, old: &Self, is_destroyable: bool, now: i64) -> bool {
        let ends = [(old.protect_stop, self.protect_stop), (old.deactivation, self.deactivation)];
        ends.into_iter().all(|(old, new)| old == new || is_destroyable && !has_come(old, now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_date_takes_effect_at_its_second_whatever_is_appended() {
        let items: Vec<_> =
            Dates::TAGS.into_iter().zip([10, 20, 30, 40]).map(|(tag, date)| tag.date(date)).collect();
        let later = ttlv::encode(&[Tag::PROTECT_STOP_DATE.date(99)]);
        let dates = Dates::of(&[&ttlv::encode(&items)[..], &later, &[0xFF; 11]].concat());
        let permits = |usage| {
            [9, 10, 19, 20, 29, 30, 40].map(|now| dates.check_use(KeyState::PreActive, usage, now).is_ok())
        };
        assert_eq!(permits(A::ENCRYPT), [false, true, true, true, true, false, false]);
        assert_eq!(permits(A::DECRYPT), [false, false, false, true, true, true, true]);
        assert_eq!(
            [39, 40].map(|now| dates.state(KeyState::Active, now)),
            [KeyState::Active, KeyState::Deactivated]
        );
        assert_eq!(dates.state(KeyState::Compromised, 40), KeyState::Compromised);
        assert_eq!([29, 30].map(|now| Dates::default().can_follow(&dates, true, now)), [true, false]);
        assert!(!dates.can_follow(&Dates::default(), false, 0));
    }
}
