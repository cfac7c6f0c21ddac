//! The age of the last backup.

use super::CommandOutput;
use crate::time_format::{format_duration, format_utc};
use keyraft_core::clock::UnixMillis;
use keyraft_protocol::BackupStatus;

/// The line about the last backup in `status`.
pub fn backup_status(status: BackupStatus, has_newer_values: bool, now: UnixMillis) -> CommandOutput {
    // The member that created it may have a faster clock.
    let age = status.as_of(now).last.map(|last| now.0.saturating_sub(last.0));
    let keys = match (status.newer_keys, has_newer_values) {
        (0, true) => "some values or data objects are".into(),
        (1, true) => "1 key and some values or data objects are".into(),
        (1, false) => "1 key is".into(),
        (keys, true) => format!("{keys} keys and some values or data objects are"),
        (keys, false) => format!("{keys} keys are"),
    };
    let text = match age {
        Some(age) => format!("last backup: {} ago; {keys} newer", format_duration(age)),
        None if status.last.is_some() => {
            format!("last backup: age unknown, because it is dated in the future; {keys} newer")
        }
        None if status.has_recovery_key => format!("last backup: never; {keys} in no backup"),
        None => "last backup: never, because the group has no recovery key".into(),
    };
    let json = LastBackup::new(status, has_newer_values, age);
    CommandOutput::new(text, json)
}

fields! {
    struct LastBackup(status: BackupStatus, has_newer_values: bool, age: Option<u64>) {
        recovery_key: bool = status.has_recovery_key,
        created: Option<String> = status.last.map(format_utc),
        age_seconds: Option<u64> = age.map(|age| age / 1000),
        newer_keys: u64 = status.newer_keys,
        newer_values: bool = has_newer_values,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_backup_has_an_age_or_a_reason() {
        for (has_recovery_key, last, expected) in [
            (true, Some(0), "3 h ago; 2 keys are newer"),
            (true, Some(10_860_000), "0 ms ago; 2 keys are newer"),
            (true, Some(u64::MAX), "age unknown, because it is dated in the future; 2 keys are newer"),
            (true, None, "never; 2 keys are in no backup"),
            (false, None, "never, because the group has no recovery key"),
        ] {
            let status = BackupStatus { has_recovery_key, last: last.map(UnixMillis), newer_keys: 2 };
            assert_eq!(
                backup_status(status, false, UnixMillis(10_800_000)).text,
                format!("last backup: {expected}")
            );
        }
    }
}
