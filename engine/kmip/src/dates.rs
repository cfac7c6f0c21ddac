//! The tags of the dates of a key's life cycle. [`keyraft_policy::key_dates`] enforces these dates.

use crate::Tag;

pub(crate) const DATE_TAGS: [Tag; 4] =
    [Tag::ACTIVATION_DATE, Tag::PROCESS_START_DATE, Tag::PROTECT_STOP_DATE, Tag::DEACTIVATION_DATE];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ttlv;
    use keyraft_core::domain::{AttributeType as A, KeyState};
    use keyraft_policy::key_dates::Dates;

    #[test]
    fn each_date_takes_effect_at_its_second_whatever_is_appended() {
        let items: Vec<_> =
            DATE_TAGS.into_iter().zip([10, 20, 30, 40]).map(|(tag, date)| tag.date(date)).collect();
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
