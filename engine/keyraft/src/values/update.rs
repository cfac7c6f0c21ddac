//! Changes a value from its present content, and begins again after a conflict.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use keyraft_client::clock::Clock;
use keyraft_client::domain::Expiry;
use keyraft_client::protocol::{SecretBytes, ValueCondition, ValueDetails};
use keyraft_macros::interface;

use super::handle::Values;
use super::transaction::Transaction;
use crate::calls::{Handle, offload, offload_to, run};
use crate::error::fill_random;
use crate::{Error, Value};

/// For this time, an update begins again after a conflict, and repeats a write that got no answer.
const UPDATE_PATIENCE: Duration = Duration::from_secs(60);
/// The pause after a conflict is at most this many times as long as the attempt. That leaves room for as many contenders.
const BACKOFF_ATTEMPTS_MAX: u32 = 32;
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// # Updates
///
/// ```
/// # doc_group::run(async |group| {
/// let values = group.values();
/// let count = |old: Option<&[u8]>| String::from_utf8_lossy(old.unwrap_or(b"0")).parse::<u64>();
/// let visits = values.try_update("visits", |old| count(old).map(|old| (old + 1).to_string())).await??;
/// assert_eq!(visits.data(), b"1");
///
/// let suffix = String::from("0");
/// values.update("visits", |old| [old.unwrap_or_default(), suffix.as_bytes()].concat()).await?;
/// let refused = values.try_update("visits", |old| if old.is_some() { Err("exists") } else { Ok("0") }).await?;
/// assert_eq!(refused, Err("exists"));
/// assert_eq!(values.get("visits").await?.ok_or("is absent")?.data(), b"10");
/// # Ok(()) });
/// ```
#[interface]
impl Values {
    /// Stores what `function` makes of the value's present content, which is None if there is none, and returns the new
    /// value. If another write comes between, it pauses for a random time and calls `function` again. So no update is
    /// lost, and `function` should have no other effect. It runs in the caller's task or thread, and may borrow.
    ///
    /// A write without an answer is repeated until the group says whether it has happened or the future is dropped, and
    /// takes effect once. These writes have up to 32 threads of their own, so they delay no other call. The value keeps
    /// its lease, or its lifetime, which begins anew. [`Transaction::update`] can also require a lock.
    ///
    /// # Errors
    /// It does not wait through an outage: like any call, its read or its write fails with [`Error::Unavailable`] after
    /// the timeout, and nothing was changed then.
    /// [`Error::ConditionFailed`] after a minute of conflicts, and [`Error::Undecided`] only if the group has not answered
    /// a write for as long, or refuses to. [`Error::LeaseEnded`] if the value belongs to another client's lease. Otherwise
    /// like [`Values::put`].
    pub async fn update<Data: AsRef<[u8]>>(
        &self,
        name: impl Into<String>,
        function: impl FnMut(Option<&[u8]>) -> Data,
    ) -> Result<Value, Error> {
        self.txn().update(name, function).await
    }

    /// The same with a function that can stop the update. Its error is the inner one, and nothing is changed then.
    ///
    /// # Errors
    /// Like [`Values::update`].
    pub async fn try_update<Data: AsRef<[u8]>, Stop>(
        &self,
        name: impl Into<String>,
        function: impl FnMut(Option<&[u8]>) -> Result<Data, Stop>,
    ) -> Result<Result<Value, Stop>, Error> {
        self.txn().try_update(name, function).await
    }
}

/// # Updates
///
/// ```
/// # doc_group::run(async |group| {
/// let values = group.values();
/// let lock = values.lock("leader", std::time::Duration::from_secs(30)).await?;
/// let fenced = values.txn().holding(&lock);
/// let log = fenced.update("log", |old| [old.unwrap_or_default(), b"a"].concat()).await?;
/// assert_eq!(log.data(), b"a");
/// assert_eq!(fenced.try_update("log", |_| Err::<&str, _>("stop")).await?, Err("stop"));
/// # Ok(()) });
/// ```
#[interface]
impl Transaction {
    /// Like [`Transaction::update`], with a function that can stop it like that of [`Values::try_update`].
    ///
    /// # Errors
    /// Like [`Transaction::update`].
    pub async fn try_update<Data: AsRef<[u8]>, Stop>(
        &self,
        name: impl Into<String>,
        function: impl FnMut(Option<&[u8]>) -> Result<Data, Stop>,
    ) -> Result<Result<Value, Stop>, Error> {
        let (name, mut function, began) = (name.into(), function, Clock.now());
        let mut conflicts = 0;
        loop {
            let attempted = Clock.now();
            let old = self.read_for_update(name.clone()).await?;
            let data = match function(old.as_ref().map(Value::data)) {
                Ok(data) => SecretBytes(data.as_ref().to_vec().into()),
                Err(stop) => return Ok(Err(stop)),
            };
            let read = old.as_ref().map(Value::revision);
            match self.replace(name.clone(), old, data).await {
                Err(Error::ConditionFailed { name: failed, current })
                    if failed == name && current != read && Clock.now() < began + UPDATE_PATIENCE =>
                {
                    conflicts += 1;
                }
                result => return result.map(Ok),
            }
            let mut random = [0];
            fill_random(&mut random)?;
            let pause = backoff(conflicts, Clock.now().saturating_duration_since(attempted), random[0]);
            self.client().value_threads.alarms.sleep(pause).await?;
        }
    }

    /// Commits this transaction together with an [update](Values::update) of one value, for example while
    /// [holding](Self::holding) a lock. Only a conflict on that value makes it begin again.
    ///
    /// # Errors
    /// Like [`Values::update`] and [`Transaction::commit`].
    pub async fn update<Data: AsRef<[u8]>>(
        &self,
        name: impl Into<String>,
        function: impl FnMut(Option<&[u8]>) -> Data,
    ) -> Result<Value, Error> {
        let mut function = function;
        let Ok(value) = self.try_update(name, |old| Ok::<_, Infallible>(function(old))).await?;
        Ok(value)
    }

    async fn read_for_update(&self, name: String) -> Result<Option<Value>, Error> {
        offload(&self.values.linearizable(), move |values, call| values.run_get(call, &name)).await
    }

    async fn replace(&self, name: String, old: Option<Value>, data: SecretBytes) -> Result<Value, Error> {
        let (condition, expiry, version) = match &old {
            Some(old) => (ValueCondition::IfRevision(old.revision.inner()), old.expiry(), old.version()),
            None => (ValueCondition::IfAbsent, Expiry::Never, Some(0)),
        };
        let write =
            self.clone().with_condition(name.clone(), condition).with_put(name.clone(), &data.0, expiry);
        // It ends with this future.
        let caller = Arc::new(());
        let (waiting, end) = (Arc::downgrade(&caller), Clock.now() + UPDATE_PATIENCE);
        let is_wanted = move || waiting.strong_count() > 0 && Clock.now() < end;
        let threads = &self.client().value_threads.updates;
        let revision =
            offload_to(threads, &write, |write, call| run(write.commit_until_decided(call, is_wanted)))
                .await?;
        let left_ms = match expiry {
            Expiry::After(life_ms) => Some(life_ms),
            Expiry::Never | Expiry::With(_) => old.and_then(|old| old.details?.left_ms),
        };
        let details = version.map(|old| ValueDetails { version: old.saturating_add(1), expiry, left_ms });
        Ok(Value { name, revision, data, details })
    }
}

/// Pauses are measured in attempts, because those take a millisecond in one group, and a hundred in another.
fn backoff(conflicts: u32, attempt: Duration, random: u8) -> Duration {
    let attempts = 2_u32.saturating_pow(conflicts).min(BACKOFF_ATTEMPTS_MAX);
    (attempt * attempts).min(BACKOFF_MAX) * u32::from(random) / u32::from(u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_limits() {
        let millis = |conflicts, attempt, random| {
            backoff(conflicts, Duration::from_millis(attempt), random).as_millis()
        };
        assert_eq!([1, 2, 5, 6, u32::MAX].map(|conflicts| millis(conflicts, 3, 255)), [6, 12, 96, 96, 96]);
        assert_eq!([0, 51, 255].map(|random| millis(3, 20_000, random)), [0, 100, 500]);
    }
}
