//! The life of a key of each type: created, imported, used, rewrapped and deleted.

use super::steps::Steps;
use crate::checks::known_answers;
use crate::objects::{key_check, key_wrap};
use crate::workers::watchdog::Work;
use crate::wrapping_keys::known_key;
use crate::{Result, TokenError, TransferMode, UsedKey, WrappedNewKey};
use keyraft_core::domain::{
    AttributeRecord, AttributeType as A, AttributeValue as V, Attributes, ContentKey, Generation,
    KeyAlgorithm, ObjectId, SlhDsa, Version, WrapAlgorithm, WrappedKey,
};
use keyraft_core::key_encoding::PublicKey;

/// The generation before the rehearsal's rotation.
pub(super) const OLD: Generation = Generation(1);
/// The generation after it.
pub(super) const NEW: Generation = Generation(2);

/// Rehearses the types that have passed the probe. `smk` is the value of the old SMK. Returns true if another member
/// has to create RSA or EC keys.
pub(super) async fn rehearse_key_types(steps: &Steps<'_>, smk: &[u8]) -> Result<bool> {
    let (profile, mut only_imports) = (steps.token.profile(), false);
    // The other sizes take seconds each, and need the same calls.
    let is_quick = |algorithm: &KeyAlgorithm| {
        !algorithm.is_slow_to_generate()
            || [known_answers::RSA, KeyAlgorithm::SlhDsa(SlhDsa::Sha2_128f)].contains(algorithm)
    };
    let all = KeyAlgorithm::supported().chain([KeyAlgorithm::ODD_SECRET]).filter(is_quick);
    for algorithm in all.filter(|algorithm| profile.supports(*algorithm, true).is_ok()) {
        let key = TestKey::new(steps, algorithm);
        let (step, result) = match key.generate_and_rotate().await {
            Err(TokenError::NotExported(_)) => {
                only_imports |= matches!(algorithm, KeyAlgorithm::Rsa { .. } | KeyAlgorithm::Ec(_));
                (format!("receive, use and delete {algorithm}"), key.receive(smk).await)
            }
            result => (format!("create, use, rotate and delete {algorithm}"), result),
        };
        let remedy = "Allow such keys to be generated, wrapped, unwrapped and stored in the token's policy";
        if algorithm == crate::wrapping_keys::smk::SMK {
            steps.require(&step, remedy, result)?;
        } else {
            steps.attempt(&step, remedy, result)?;
        }
        if !algorithm.is_post_quantum() && profile.generates(algorithm) {
            let remedy = "Allow the import of keys in the token's policy";
            steps.attempt(
                &format!("import and use a value of {algorithm}"),
                remedy,
                key.import_value().await,
            )?;
        }
    }
    Ok(only_imports)
}

struct TestKey<'a> {
    steps: &'a Steps<'a>,
    algorithm: KeyAlgorithm,
    transfer: TransferMode,
    requested: Attributes,
}

impl<'a> TestKey<'a> {
    fn new(steps: &'a Steps<'a>, algorithm: KeyAlgorithm) -> Self {
        let transfer =
            TransferMode { in_memory: steps.token.profile().supported_in_memory.clone(), ..OLD.into() };
        Self { steps, algorithm, transfer, requested: [(key_check::usage(algorithm), V::Bool(true))].into() }
    }

    async fn generate_and_rotate(&self) -> Result<()> {
        let Self { steps, algorithm, .. } = *self;
        let kind = if algorithm.is_slow_to_generate() { Work::Generate } else { Work::Write };
        let generate = steps.token.generate_and_wrap(self.transfer.clone(), algorithm, &self.requested);
        let mut key = steps.timed(kind, generate).await?;
        let before = self.import_use_and_delete(OLD, &key).await?;
        // A rotation changes only the envelope of a key that travels by value.
        if let Some(wrapped) = key.wrapped.as_ref().filter(|_| !self.transfer.by_value(algorithm)) {
            let record = self.record(&key);
            key.wrapped =
                Some(steps.timed(Work::Write, steps.token.rewrap(OLD, NEW.into(), &record, wrapped)).await?);
        }
        let is_same = self.import_use_and_delete(NEW, &key).await? == before;
        if is_same { Ok(()) } else { Err(TokenError::Differs("a key is another one after a rotation")) }
    }

    async fn import_value(&self) -> Result<()> {
        let value = known_answers::fixed_value(self.algorithm);
        let create =
            self.steps.token.create_and_wrap(self.transfer.clone(), self.algorithm, &self.requested, value);
        self.import_use_and_delete(OLD, &self.steps.timed(Work::Write, create).await?).await.map(drop)
    }

    /// Takes a key that this process has wrapped in the place of another member.
    async fn receive(&self, smk: &[u8]) -> Result<()> {
        let value = known_answers::fixed_value(self.algorithm);
        let public_attributes = match self.algorithm.is_pair() {
            true => key_wrap::public_of(self.algorithm, value)?.attributes(),
            false => Attributes::from_iter(self.algorithm.size_attributes()),
        };
        let wrapped =
            Some(WrappedKey { algorithm: WrapAlgorithm::Rfc5649, bytes: known_key::wrap(smk, value)? });
        self.import_use_and_delete(OLD, &WrappedNewKey { wrapped, public_attributes }).await.map(drop)
    }

    fn record(&self, key: &WrappedNewKey) -> AttributeRecord {
        let attributes = self.requested.clone().into_iter().chain(key.public_attributes.clone()).collect();
        AttributeRecord {
            class: self.algorithm.resident_class(),
            algorithm: Some(self.algorithm),
            attributes,
        }
    }

    /// Returns the fingerprint of a secret. A private key is verified with its public key instead.
    async fn import_use_and_delete(&self, generation: Generation, key: &WrappedNewKey) -> Result<Vec<u8>> {
        let (Self { steps, algorithm, .. }, object, record) = (self, ObjectId(1), self.record(key));
        // Each copy gets a tag of its own, because some tokens keep the CKA_ID of a deleted key reserved.
        let name = ContentKey { object, version: Version(steps.token.load().1 as u32), generation };
        steps.timed(Work::Write, steps.token.import(name, &record, key.wrapped.as_ref())).await?;
        let (algorithm, public) = (*algorithm, PublicKey::parse(record.bytes(A::PUBLIC_KEY_INFO)));
        let operation = steps.token.with_session(Work::Use, move |inner, session| {
            let _exclusive = inner.object_lock.write();
            inner.with_keys_exclusively([&UsedKey::Replicated(object)], |[key]| match &public {
                Some(public) => key_check::check_private(session, key, public).map(|()| Vec::new()),
                None => key_check::fingerprint(session, key, algorithm),
            })
        });
        let used = steps.timed(Work::Use, operation).await;
        steps.timed(Work::Write, steps.token.drop_object(object)).await.and(used)
    }
}
