//! Several writes of values with their conditions, and the limits of what is written.

use super::{LOCK_NAME_MAX_BYTES, ValueCondition};
use crate::SecretBytes;
use keyraft_core::domain::Expiry;
use keyraft_core::limits::{
    CUSTOM_METADATA_KEY_MAX_BYTES, CUSTOM_METADATA_KEYS_MAX, CUSTOM_METADATA_TEXT_MAX_BYTES,
    EDITED_VERSIONS_MAX, TRANSACTION_MAX_BYTES, TRANSACTION_STEPS_MAX, VALUE_LIFE, VALUE_MAX_BYTES,
    VALUE_NAME_MAX_BYTES, VALUE_VERSIONS_MAX,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// If all conditions hold, all writes take effect. Otherwise none does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// Each is about the value with a name, before the writes.
    pub conditions: Vec<(String, ValueCondition)>,
    /// None deletes the value, if it exists.
    pub writes: Vec<(String, Option<ValuePut>)>,
}

/// What a value becomes. Its earlier lifetime or lease no longer applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValuePut {
    pub data: SecretBytes,
    pub expiry: Expiry,
}

impl Transaction {
    /// The names and contents that it writes, bytes.
    pub fn bytes(&self) -> usize {
        self.writes
            .iter()
            .map(|(name, put)| name.len() + put.as_ref().map_or(0, |put| put.data.0.len()))
            .sum()
    }

    /// Checks the sizes.
    ///
    /// # Errors
    /// One is out of range, or a name is written twice.
    pub fn check(&self) -> Result<(), InvalidValue> {
        if self.conditions.len().max(self.writes.len()) > TRANSACTION_STEPS_MAX {
            return Err(InvalidValue::TooManySteps {
                conditions: self.conditions.len(),
                writes: self.writes.len(),
            });
        }
        self.conditions.iter().try_for_each(|(name, _)| check_value_name(name))?;
        let mut written = BTreeSet::new();
        for (name, put) in &self.writes {
            check_value(name, put.as_ref().map(|put| &put.data))?;
            if let Some(ValuePut { expiry: Expiry::After(life_ms), .. }) = put {
                check_life(Duration::from_millis(*life_ms))?;
            }
            if !written.insert(name) {
                return Err(InvalidValue::WrittenTwice(name.clone()));
            }
        }
        match self.bytes() {
            0..=TRANSACTION_MAX_BYTES => Ok(()),
            bytes => Err(InvalidValue::TransactionTooLarge(bytes)),
        }
    }
}

/// Why a request about values is refused whatever the group contains.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidValue {
    #[error("the name of a value must not be empty")]
    EmptyName,
    /// The name or the prefix has this many bytes.
    #[error("the name has {0} bytes, and that of a value has at most {VALUE_NAME_MAX_BYTES}")]
    NameTooLong(usize),
    /// The value has this many bytes.
    #[error(
        "the value has {0} bytes, and the maximum is {VALUE_MAX_BYTES}: encrypt larger data with a key, and \
         store it elsewhere"
    )]
    TooLarge(usize),
    #[error(
        "the transaction has {conditions} conditions and {writes} writes, and the maximum is {TRANSACTION_STEPS_MAX} of \
         each: divide it"
    )]
    TooManySteps { conditions: usize, writes: usize },
    #[error("the transaction writes {0} bytes, and the maximum is {TRANSACTION_MAX_BYTES}: divide it")]
    TransactionTooLarge(usize),
    #[error("the transaction writes the value {0:?} twice: keep only the write that is to hold")]
    WrittenTwice(String),
    #[error(
        "a lifetime of {0:?} is out of range: it is at least one second, and at most 3650 days, or one day for a lease"
    )]
    Life(Duration),
    #[error("the limit of a page is at least 1")]
    NoLimit,
    #[error("the name of the lock has {0} bytes, and needs 1 to {LOCK_NAME_MAX_BYTES}")]
    LockName(usize),
    #[error("max_versions is {0}, but a value keeps at most {VALUE_VERSIONS_MAX} versions")]
    MaxVersions(u32),
    #[error("a request names at most {EDITED_VERSIONS_MAX} versions")]
    TooManyVersions,
    #[error(
        "custom_metadata has at most {CUSTOM_METADATA_KEYS_MAX} keys of 1 to {CUSTOM_METADATA_KEY_MAX_BYTES} bytes, each \
         with a text of 1 to {CUSTOM_METADATA_TEXT_MAX_BYTES} bytes, and no control characters"
    )]
    CustomMetadata,
}

/// Checks that a value can have this name.
///
/// # Errors
/// It is empty or too long.
pub fn check_value_name(name: &str) -> Result<(), InvalidValue> {
    match name.len() {
        0 => Err(InvalidValue::EmptyName),
        1..=VALUE_NAME_MAX_BYTES => Ok(()),
        bytes => Err(InvalidValue::NameTooLong(bytes)),
    }
}

/// Checks the sizes of a put or a delete.
///
/// # Errors
/// One is out of range.
pub fn check_value(name: &str, data: Option<&SecretBytes>) -> Result<(), InvalidValue> {
    match data.map_or(0, |data| data.0.len()) {
        bytes if bytes > VALUE_MAX_BYTES => Err(InvalidValue::TooLarge(bytes)),
        _ => check_value_name(name),
    }
}

/// The lifetime of a value or a lease in milliseconds, rounded up.
///
/// # Errors
/// It is out of range.
pub fn check_life(life: Duration) -> Result<u64, InvalidValue> {
    let millis = u64::try_from(life.as_micros().div_ceil(1000)).ok();
    millis.filter(|_| VALUE_LIFE.contains(&life)).ok_or(InvalidValue::Life(life))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_is_refused_just_past_each_limit() {
        let puts = |count: usize, bytes: usize, expiry| {
            let put = ValuePut { data: SecretBytes(vec![0; bytes].into()), expiry };
            let writes = (0..count).map(|at| (format!("{at:04}"), Some(put.clone()))).collect();
            Transaction { conditions: Vec::new(), writes }
        };
        let fitting = TRANSACTION_MAX_BYTES / TRANSACTION_STEPS_MAX - 4;
        assert_eq!(puts(TRANSACTION_STEPS_MAX, fitting, Expiry::After(1000)).check(), Ok(()));
        let mut twice = puts(1, 1, Expiry::Never);
        twice.writes.push(("0000".into(), None));
        for (transaction, refusal) in [
            (puts(129, 1, Expiry::Never), InvalidValue::TooManySteps { conditions: 0, writes: 129 }),
            (
                puts(128, fitting + 1, Expiry::Never),
                InvalidValue::TransactionTooLarge(TRANSACTION_MAX_BYTES + 128),
            ),
            (puts(1, VALUE_MAX_BYTES + 1, Expiry::Never), InvalidValue::TooLarge(VALUE_MAX_BYTES + 1)),
            (puts(1, 1, Expiry::After(999)), InvalidValue::Life(Duration::from_millis(999))),
            (twice, InvalidValue::WrittenTwice("0000".into())),
        ] {
            assert_eq!(transaction.check(), Err(refusal));
        }
        assert_eq!(check_life(Duration::MAX), Err(InvalidValue::Life(Duration::MAX)));
    }
}
