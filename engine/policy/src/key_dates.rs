//! The dates of a key's life cycle. They take effect without a log entry, by the clock of the member that is asked, so
//! they also hold without a quorum.
//!
//! KMIP stores them as TTLV items in CKA_KEYRAFT_KMIP_ATTRIBUTES, to which a PKCS#11 application may append any bytes.
//! So only the first item with each tag counts, and it is found without decoding the others. A full decoder would fail
//! on appended rubbish, and the key would then have no dates at all.

use keyraft_core::domain::{AttributeType as A, KeyState};

/// The tags of Activation Date, Process Start Date, Protect Stop Date and Deactivation Date.
const LIFE_CYCLE: [u32; 4] = [0x42_0001, 0x42_0067, 0x42_0068, 0x42_002F];
const INITIAL_DATE: u32 = 0x42_0039;
/// With those of Compromise Date and Compromise Occurrence Date.
const HISTORY: [u32; 3] = [INITIAL_DATE, 0x42_0020, 0x42_0021];

/// The header of a Date-Time item: its tag, its type and its length.
fn date_header(tag: u32) -> [u8; 8] {
    let [_, a, b, c] = tag.to_be_bytes();
    [a, b, c, 9, 0, 0, 0, 8]
}

fn first_date(mut items: &[u8], tag: u32) -> Option<i64> {
    loop {
        let (header, rest) = items.split_first_chunk::<8>()?;
        if *header == date_header(tag) {
            return rest.first_chunk().copied().map(i64::from_be_bytes);
        }
        let length = u32::from_be_bytes(*header.last_chunk()?) as usize;
        items = rest.get(length.checked_next_multiple_of(8)?..)?;
    }
}

/// True if this CKA_KEYRAFT_KMIP_ATTRIBUTES is that of an object from Create, CreateKeyPair or Register: only they store
/// an Initial Date, and they store it first.
pub fn is_created_by_kmip(stored: &[u8]) -> bool {
    stored.starts_with(&date_header(INITIAL_DATE))
}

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
    /// Takes the first of each, so nothing that a PKCS#11 application appends can lift a date.
    pub fn of(stored: &[u8]) -> Self {
        let [activation, process_start, protect_stop, deactivation] =
            LIFE_CYCLE.map(|tag| first_date(stored, tag));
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
        HISTORY
            .into_iter()
            .all(|tag| first_date(old, tag).is_none_or(|date| first_date(new, tag) == Some(date)))
    }

    /// True if they may replace `old`. An end that has come is as final as a revocation, and so needs CKA_DESTROYABLE.
    pub fn can_follow(&self, old: &Self, is_destroyable: bool, now: i64) -> bool {
        let ends = [(old.protect_stop, self.protect_stop), (old.deactivation, self.deactivation)];
        ends.into_iter().all(|(old, new)| old == new || is_destroyable && !has_come(old, now))
    }
}
