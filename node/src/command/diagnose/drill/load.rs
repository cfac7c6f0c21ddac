//! The load of a drill: signatures with a temporary key, and the creation and deletion of others.

use crate::command::key::lookup::with_label;
use crate::command::key::operations::KeyOperation;
use crate::command::prelude::*;
use crate::demo::signature_check::is_valid_signature;
use keyraft_client::objects::{NamedMechanism, NewObject};
use keyraft_core::domain::{AttributeType, KeyAlgorithm, ObjectClass, UseKind};
use keyraft_core::key_encoding::PublicKey;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;
use zeroize::Zeroizing;

/// Pause between two operations of a caller.
const PAUSE: Duration = Duration::from_millis(5);

/// An operation that takes longer counts as late: it was lost once and retried.
const LATE: Duration = Duration::from_secs(1);

/// The signed data.
const DATA: &[u8] = b"data of keyraft drill";

/// The operations of one or several callers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LoadStats {
    pub done: u64,
    pub late: u64,
    pub lost: u64,
    /// The longest time between two successful operations of the same caller.
    pub longest_pause: Duration,
    /// The error of the first failed operation.
    pub first_error: Option<String>,
    last: Instant,
}

impl LoadStats {
    pub fn new(at: Instant) -> Self {
        Self { done: 0, late: 0, lost: 0, longest_pause: Duration::ZERO, first_error: None, last: at }
    }

    fn record(&mut self, started: Instant, now: Instant, result: Result<(), String>) {
        match result {
            Ok(()) => {
                self.done += 1;
                self.late += u64::from(now.saturating_duration_since(started) > LATE);
                self.longest_pause = self.longest_pause.max(now.saturating_duration_since(self.last));
                self.last = now;
            }
            Err(error) => {
                self.lost += 1;
                self.first_error.get_or_insert(error);
            }
        }
    }

    pub fn merge(self, other: Self) -> Self {
        Self {
            done: self.done + other.done,
            late: self.late + other.late,
            lost: self.lost + other.lost,
            longest_pause: self.longest_pause.max(other.longest_pause),
            first_error: self.first_error.or(other.first_error),
            last: self.last.max(other.last),
        }
    }
}

/// A load that runs until its end, or until it is stopped.
pub(super) struct Load<'a> {
    member: Requests<'a>,
    end: Instant,
    key: ObjectId,
    public: ObjectRow,
    stopped: AtomicBool,
    signed: AtomicU64,
    changed: AtomicU64,
}

impl<'a> Load<'a> {
    pub fn new(client: Requests<'a>, end: Instant, pair: &[ObjectRow]) -> Result<Self> {
        let object = |class| pair.iter().find(|row| row.class == class);
        let has_key =
            |row: &&ObjectRow| row.bytes(AttributeType::PUBLIC_KEY_INFO).and_then(PublicKey::parse).is_some();
        let public = object(ObjectClass::PublicKey).filter(has_key).cloned();
        let (Some(private), Some(public)) = (object(ObjectClass::PrivateKey), public) else {
            return Err(CommandError::unexpected("the drill's key was returned without its two objects"));
        };
        let (stopped, signed, changed) = Default::default();
        Ok(Self { member: client, end, key: private.object, public, stopped, signed, changed })
    }

    /// Stops the load early.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    pub fn is_running(&self) -> bool {
        Clock.now() < self.end && !self.stopped.load(Ordering::Relaxed)
    }

    /// The progress, as a message.
    pub fn progress(&self) -> String {
        let value = |count: &AtomicU64| count.load(Ordering::Relaxed);
        format!("{} signatures, {} keys created and deleted", value(&self.signed), value(&self.changed))
    }

    /// Signs repeatedly. Every signature is verified outside of the group.
    pub async fn sign(&self) -> LoadStats {
        let mut stats = LoadStats::new(Clock.now());
        while self.is_running() {
            let started = Clock.now();
            let result = self.sign_once().await;
            stats.record(started, Clock.now(), result);
            self.signed.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(PAUSE).await;
        }
        stats
    }

    async fn sign_once(&self) -> Result<(), String> {
        let operation = KeyOperation {
            object: self.key,
            kind: UseKind::Sign,
            mechanism: NamedMechanism::EcdsaSha256.mechanism(&[], &[]),
            data: Zeroizing::new(NamedMechanism::EcdsaSha256.token_input(DATA.to_vec())),
            at: None,
        };
        let (signature, by) = operation.run(self.member).await.map_err(|problem| problem.message)?;
        is_valid_signature(&self.public, NamedMechanism::EcdsaSha256, DATA, &signature)
            .then_some(())
            .ok_or_else(|| format!("a signature of {by} is wrong"))
    }

    /// Creates and deletes keys repeatedly.
    pub async fn change(&self, objects: &Objects<'_>, label: &str) -> LoadStats {
        let key = NewObject::Generated(KeyAlgorithm::Aes { bits: 256 });
        let mut stats = LoadStats::new(Clock.now());
        while self.is_running() {
            let started = Clock.now();
            let created = objects.create(&key, &with_label(label)).await.map_err(|failure| failure.message);
            stats.record(started, Clock.now(), created.as_ref().map(drop).map_err(Clone::clone));
            for row in created.iter().flatten() {
                let started = Clock.now();
                let deleted = objects.delete(row.object).await;
                stats.record(started, Clock.now(), deleted.map_err(|failure| failure.message));
            }
            self.changed.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(PAUSE).await;
        }
        stats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_is_measured_between_successful_calls() {
        let start = Clock.now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut one = LoadStats::new(start);
        one.record(at(0), at(100), Ok(()));
        one.record(at(100), at(900), Err("no quorum".into()));
        one.record(at(900), at(2_000), Ok(()));
        let both = one.merge(LoadStats::new(start));
        assert_eq!((both.done, both.late, both.lost), (2, 1, 1));
        assert_eq!(both.longest_pause, Duration::from_millis(1_900));
        assert_eq!(both.first_error.as_deref(), Some("no quorum"));
    }
}
