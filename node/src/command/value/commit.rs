//! Commits transactions for the commands, with the lock that they require, and in batches if one is too small.

use std::str::FromStr;

use keyraft_client::objects::{Committed, ValueError};
use keyraft_core::domain::Revision;
use keyraft_protocol::{Transaction, ValueCondition, ValuePut, lock_of};

use crate::command::prelude::*;

/// A lock that is held, as `value lock` names it to its command.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{token}:{entry}")]
pub(super) struct HeldLock {
    pub token: Revision,
    pub entry: String,
}

impl FromStr for HeldLock {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.split_once(':').filter(|(_, entry)| lock_of(entry).is_some());
        let held = parts.and_then(|(token, entry)| {
            Some(Self { token: Revision(token.parse().ok()?), entry: entry.into() })
        });
        held.ok_or("use \"$KEYRAFT_LOCK\", which is set in the command that 'keyraft value lock' runs")
    }
}

#[derive(Debug, Args)]
pub(super) struct Fence {
    /// Only while this lock of the same partition is held. Give it "$KEYRAFT_LOCK", which 'keyraft value lock' sets
    #[arg(long, value_name = "LOCK")]
    pub holding: Option<HeldLock>,
}

/// The write of one value, with the condition that the command has seen it as it is.
pub(super) struct Step {
    pub name: String,
    pub condition: ValueCondition,
    /// None deletes it.
    pub put: Option<ValuePut>,
}

impl Step {
    fn bytes(&self) -> usize {
        self.name.len() + self.put.as_ref().map_or(0, |put| put.data.0.len())
    }

    pub fn add_to(self, transaction: &mut Transaction) {
        if self.condition != ValueCondition::Always {
            transaction.conditions.push((self.name.clone(), self.condition));
        }
        transaction.writes.push((self.name, self.put));
    }
}

impl Fence {
    pub async fn commit(&self, objects: &Objects<'_>, mut transaction: Transaction) -> Result<Committed> {
        if let Some(held) = &self.holding {
            // It comes first, because the other conditions do not matter to a caller without the lock.
            transaction.conditions.insert(0, (held.entry.clone(), ValueCondition::IfRevision(held.token)));
        }
        objects.transact(&transaction).await.map_err(|error| match (&error, &self.holding) {
            (ValueError::Unmet { name, .. }, Some(held)) if *name == held.entry => {
                let lock = printable(lock_of(name).unwrap_or(name));
                let what =
                    format!("nothing was changed, because the lock '{lock}' is not held with this token");
                CommandError::new(
                    Exit::LockLost,
                    what,
                    "run 'keyraft value lock' again, with the same --partition",
                )
            }
            _ => error.into(),
        })
    }

    pub async fn commit_step(&self, objects: &Objects<'_>, step: Step) -> Result<Committed> {
        let mut transaction = Transaction::default();
        step.add_to(&mut transaction);
        self.commit(objects, transaction).await
    }

    /// Divides steps into as few transactions as their order permits.
    pub fn batches(&self, steps: impl IntoIterator<Item = Step>) -> Batches {
        let steps_max = limits::TRANSACTION_STEPS_MAX - usize::from(self.holding.is_some());
        let (mut all, mut open, mut bytes) = (Vec::new(), Transaction::default(), 0);
        for step in steps {
            if open.writes.len() == steps_max || bytes + step.bytes() > limits::TRANSACTION_MAX_BYTES {
                all.push(std::mem::take(&mut open));
                bytes = 0;
            }
            bytes += step.bytes();
            step.add_to(&mut open);
        }
        all.extend(Some(open).filter(|last| !last.writes.is_empty()));
        Batches(all)
    }

    /// Returns the last revision, if there was anything to write. An error says how many values were `done` before it.
    pub async fn commit_batches(
        &self,
        objects: &Objects<'_>,
        batches: Batches,
        done: &str,
    ) -> Result<Option<u64>> {
        let total: usize = batches.0.iter().map(|batch| batch.writes.len()).sum();
        let (mut written, mut revision) = (0, None);
        for batch in batches.0 {
            let count = batch.writes.len();
            let committed = self.commit(objects, batch).await.map_err(|mut error| {
                if written > 0 {
                    error.message = format!(
                        "only {written} of {total} values were {done}. For the rest: {}",
                        error.message
                    );
                }
                if matches!(error.exit, Exit::ConditionFailed | Exit::TryAgain) {
                    error.help = "run the command again, which looks at the values anew".into();
                }
                error
            })?;
            (written, revision) = (written + count, Some(committed.revision.0));
        }
        Ok(revision)
    }
}

/// The group would refuse only the batch with a protected value, after it has committed the earlier ones.
pub(super) async fn check_unprotected<'a>(
    objects: &Objects<'_>,
    values: impl IntoIterator<Item = (&'a str, ObjectId)>,
) -> Result<()> {
    let protected = objects.protected().await?;
    let Some((name, object)) = values.into_iter().find(|(_, id)| protected.binary_search(id).is_ok()) else {
        return Ok(());
    };
    let what = format!("nothing was changed, because the value '{}' is protected", printable(name));
    Err(CommandError::refused(what, format!("leave it out, or run 'keyraft key unprotect id:{object}'")))
}

pub(super) struct Batches(Vec<Transaction>);

impl Batches {
    pub fn is_atomic(&self) -> bool {
        self.0.len() <= 1
    }

    /// The end of a sentence about them.
    pub fn describe(&self) -> String {
        match self.0.len() {
            0 => String::new(),
            1 => ", in one transaction".into(),
            count => format!(", in {count} transactions and so not atomically"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyraft_core::domain::Expiry;
    use keyraft_protocol::{SecretBytes, lock_entry};

    fn held() -> HeldLock {
        HeldLock { token: Revision(7), entry: lock_entry("a:b", 1) }
    }

    #[test]
    fn only_a_whole_lock_is_accepted() {
        assert_eq!(held().to_string().parse(), Ok(held()));
        for text in ["", "7", "7:a", &held().entry] {
            assert!(text.parse::<HeldLock>().is_err(), "{text}");
        }
    }

    #[test]
    fn batches_are_full_and_leave_room_for_the_lock() {
        let sizes = |holding, count: usize, bytes: usize| {
            let put = ValuePut { data: SecretBytes(vec![0; bytes].into()), expiry: Expiry::Never };
            let step = |at| Step {
                name: format!("{at:04}"),
                condition: ValueCondition::IfAbsent,
                put: Some(put.clone()),
            };
            let Batches(all) = Fence { holding }.batches((0..count).map(step));
            assert!(
                all.iter().all(|batch| batch.check().is_ok() && batch.conditions.len() == batch.writes.len())
            );
            Vec::from_iter(all.iter().map(|batch| batch.writes.len()))
        };
        assert!(sizes(None, 0, 1).is_empty());
        assert_eq!(sizes(None, 128, 4092), [128]);
        assert_eq!(sizes(None, 128, 4093), [127, 1]);
        assert_eq!(sizes(None, 257, 1), [128, 128, 1]);
        assert_eq!(sizes(Some(held()), 128, 1), [127, 1]);
    }
}
