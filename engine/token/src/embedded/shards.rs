//! Lets all processors begin operations at once. kryoptic locks a whole token while an operation begins, and builds the
//! key for OpenSSL meanwhile, which is a large part of a fast operation. So the embedded token has *shards*: further slots
//! in memory, one for each processor. Each gets copies of the keys that are used most in it.
//!
//! A copy is found only by the handle of its original, which an operation looks up as always, under the shared lock.
//! It is destroyed before that original, and kryoptic never reuses a handle. So the shards have no say in which keys
//! exist. A key travels to a shard wrapped, and a locked key, which cannot be wrapped again, stays where it is.
//!
//! A shard that signs with one key again and again also begins the next signature in advance, once the last one has
//! been sent. The key is then built while the caller reads its answer. That operation has the key too, so it ends when
//! a copy is destroyed.

use crate::backend::{Handle, Operation};
use crate::device::dialect::Dialect;
use crate::device::raw::RawMechanism;
use crate::device::session::{Device, Role, Session};
use crate::device::slot::shard_slots;
use crate::device::temp_objects::TempObjects;
use crate::device::template;
use crate::objects::key_wrap;
use crate::objects::keys::KeyMaterial;
use crate::objects::public_key::create_public_of;
use crate::token_state::TokenInner;
use crate::{Result, Token, UsedKey};
use keyraft_core::domain::{
    AttributeType as A, EnvelopeContent, Generation, KeyAlgorithm, Mechanism, ObjectClass, Parameters,
    UseKind, WrapAlgorithm,
};
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use zeroize::Zeroizing;

/// Each shard takes memory and threads, also while the member is idle.
const SHARDS_MAX: usize = 32;
/// The uses of a key after which a shard gets a copy. Making one stops all operations, and must be rare beside them.
pub(crate) const COPY_AFTER_USES: u32 = 256;
/// The copies in one shard, and the other keys whose uses it counts. With more, it starts anew.
const SHARD_KEYS_MAX: usize = 1024;
/// The signatures in a row after which the next one is begun in advance. That work is wasted at the end of a series.
pub(crate) const PREPARE_AFTER_SIGNATURES: u32 = 8;

type Output = Result<Zeroizing<Vec<u8>>>;

thread_local! {
    /// True if this thread's last operation has continued a long series of signatures.
    static IS_IN_SERIES: Cell<bool> = const { Cell::new(false) };
    /// The shard that this thread has used last, so that it is probably free, and in this processor's cache.
    static LAST_SHARD: Cell<usize> = const { Cell::new(0) };
}

/// The number of shards of an embedded token on this machine.
pub(crate) fn shard_count() -> usize {
    static PROCESSORS: LazyLock<usize> =
        LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    SHARDS_MAX.min(*PROCESSORS)
}

/// The shards of a token. Only the embedded one has any.
#[derive(Default)]
pub(crate) struct Shards(Vec<Mutex<Shard>>);

/// Aligned, so that two processors do not write to the same cache line.
#[repr(align(128))]
struct Shard {
    /// Owns the copies.
    session: Session,
    /// By the handle of the original. None for a key that cannot be copied.
    copies: BTreeMap<Handle, Option<Handle>>,
    /// The uses of the other keys.
    uses: BTreeMap<Handle, u32>,
    series: Option<Series>,
}

/// A shard's latest operations, if they were signatures with one key and one mechanism without parameters.
struct Series {
    copy: Handle,
    mechanism: u64,
    length: u32,
    /// True if the session has begun the next one.
    is_prepared: bool,
}

impl Shards {
    /// Opens them for an embedded token whose dialect is known.
    pub fn open(device: &Device) -> Result<Self> {
        let open = |slot| -> Result<Mutex<Shard>> {
            let dialect = Dialect::clone(&device.dialect.read());
            let session =
                Arc::new(Device::new(device.module, slot, dialect.into(), None)).open(Role::Worker)?;
            Ok(Mutex::new(Shard { session, copies: BTreeMap::new(), uses: BTreeMap::new(), series: None }))
        };
        shard_slots(shard_count())?.into_iter().map(open).collect::<Result<_>>().map(Self)
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Runs an operation with the copy of a key in a free shard, or else with the original. `due` is set to a shard that
    /// should get a copy. The caller holds the lock of the token's objects.
    pub fn run(
        &self,
        (session, original): (&Session, Handle),
        operation: (&UseKind, &Mechanism, &[u8]),
        due: &mut Option<usize>,
        work: impl FnOnce(&Session, Handle) -> Output,
    ) -> Output {
        let last = LAST_SHARD.get();
        let mut indexes = (last..last + self.count()).map(|index| index % self.count());
        if let Some((index, mut shard)) = indexes.find_map(|index| Some((index, self.0[index].try_lock()?))) {
            LAST_SHARD.set(index);
            match shard.copies.get(&original).copied() {
                Some(Some(copy)) => return shard.run(copy, operation, work),
                Some(None) => {}
                None => *due = shard.count_use(original).then_some(index),
            }
        }
        work(session, original)
    }

    /// Begins the next signature of the series in this thread's shard. True if it has done so.
    pub fn prepare_next(&self) -> bool {
        let Some(mut shard) = self.0.get(LAST_SHARD.get()).and_then(Mutex::try_lock) else { return false };
        let Shard { session, series, .. } = &mut *shard;
        let is_due = |series: &&mut Series| series.length >= PREPARE_AFTER_SIGNATURES && !series.is_prepared;
        let Some(series) = series.as_mut().filter(is_due) else { return false };
        let mut mechanism = RawMechanism::new(&Mechanism::plain(series.mechanism));
        series.is_prepared = session.begin(Operation::Sign, &mut mechanism, series.copy).is_ok();
        series.is_prepared
    }

    /// Destroys the copies of an object, and returns whether they are gone. The caller holds the exclusive lock.
    pub fn destroy_copies(&self, original: Handle) -> Result<bool> {
        self.0.iter().try_fold(true, |are_gone, shard| Ok(shard.lock().destroy_copy(original)? && are_gone))
    }

    /// The handles of all copies.
    #[cfg(test)]
    pub fn copies(&self) -> Vec<Handle> {
        let of_shard = |shard: &Mutex<Shard>| Vec::from_iter(shard.lock().copies.values().flatten().copied());
        self.0.iter().flat_map(of_shard).collect()
    }

    /// True if the first shard's session has begun a signature.
    #[cfg(test)]
    pub fn first_signs(&self) -> bool {
        self.0[0].lock().session.finish(Operation::Sign, &Mechanism::plain(0), &[0; 32]).is_ok()
    }

    /// True if the first shard's slot has this object.
    #[cfg(test)]
    pub fn first_has(&self, copy: Handle) -> bool {
        self.0[0].lock().session.exists(copy) == Ok(true)
    }
}

impl Shard {
    fn run(
        &mut self,
        copy: Handle,
        (kind, mechanism, data): (&UseKind, &Mechanism, &[u8]),
        work: impl FnOnce(&Session, Handle) -> Output,
    ) -> Output {
        let is_plain_signature = *kind == UseKind::Sign && mechanism.parameters == Parameters::None;
        let continued = self
            .series
            .take_if(|last| is_plain_signature && (last.copy, last.mechanism) == (copy, mechanism.number));
        self.end_series();
        let output = if continued.as_ref().is_some_and(|series| series.is_prepared) {
            self.session.finish(Operation::Sign, mechanism, data).map_err(Into::into)
        } else {
            work(&self.session, copy)
        };
        if output.is_err() {
            // Unlike other sessions, this one cannot be closed after an error.
            self.session.cancel_operations();
        } else if is_plain_signature {
            let length = continued.map_or(1, |series| series.length.saturating_add(1));
            self.series = Some(Series { copy, mechanism: mechanism.number, length, is_prepared: false });
            IS_IN_SERIES.set(length >= PREPARE_AFTER_SIGNATURES);
        }
        output
    }

    fn end_series(&mut self) {
        if self.series.take().is_some_and(|series| series.is_prepared) {
            self.session.cancel_operations();
        }
    }

    /// True if the key should get a copy now.
    fn count_use(&mut self, original: Handle) -> bool {
        if self.uses.len() > SHARD_KEYS_MAX {
            self.uses.clear();
        }
        let uses = self.uses.entry(original).or_default();
        *uses += 1;
        *uses >= COPY_AFTER_USES && self.uses.remove(&original).is_some()
    }

    /// A copy stays listed until it is gone, so that the next deletion finds it.
    fn destroy_copy(&mut self, original: Handle) -> Result<bool> {
        if let Some(Some(copy)) = self.copies.get(&original).copied() {
            self.end_series();
            if !self.session.destroy_and_check(copy)? {
                return Ok(false);
            }
        }
        self.copies.remove(&original);
        Ok(true)
    }

    /// False if the shard is still full.
    fn make_room(&mut self) -> bool {
        self.copies.len() < SHARD_KEYS_MAX
            || Vec::from_iter(self.copies.keys().copied())
                .into_iter()
                .all(|original| matches!(self.destroy_copy(original), Ok(true)))
    }
}

impl Token {
    /// Lets the token begin the operation that will probably follow this thread's last one. Call it after the answer has
    /// been sent.
    pub fn prepare_next_use(&self) {
        if IS_IN_SERIES.take()
            && let Some(inner) = self.workers.caller_sessions.token()
        {
            inner.shards.prepare_next();
        }
    }
}

impl TokenInner {
    /// Gives a shard a copy of a key, if the token still has that key. If it fails, operations use the original.
    pub fn copy_to_shard(&self, index: usize, key: &UsedKey) {
        let _exclusive = self.object_lock.write();
        let (Some(original), mut shard) = (self.handle_in_token(key), self.shards.0[index].lock()) else {
            return;
        };
        if shard.copies.contains_key(&original) || !shard.make_room() {
            return;
        }
        let _import = self.state.calls.begin_write();
        let content = match key {
            UsedKey::Replicated(object) => {
                let source = self.state.index.lock().key_source.clone();
                let loaded = source.and_then(|source| source.load(*object));
                loaded.map(|(generation, content)| (generation, Arc::new(content)))
            }
            UsedKey::Session { content, .. } => content.clone(),
            UsedKey::Public(_) => None,
        };
        let copy = match (key, content) {
            (UsedKey::Public(record), _) => create_public_of(&shard.session, record).ok(),
            (_, Some((generation, content))) => self.transfer(&shard.session, generation, &content).ok(),
            (_, None) => None,
        };
        shard.copies.insert(original, copy);
    }

    /// Imports a secret or private key into a shard. The caller holds the exclusive lock.
    fn transfer(&self, shard: &Session, generation: Generation, content: &EnvelopeContent) -> Result<Handle> {
        const CARRIER: KeyAlgorithm = KeyAlgorithm::Aes { bits: 256 };
        let EnvelopeContent { record, wrapped } = content;
        let material = KeyMaterial::new(self, generation, record, wrapped.as_ref())?;
        let Some(wrapped) = wrapped.as_ref().filter(|key| key.algorithm != WrapAlgorithm::InEnvelope) else {
            return material.make(self, shard, false, None);
        };
        let owner = &self.owner_session;
        let (mut in_token, mut in_shard) = (TempObjects::new(owner), TempObjects::new(shard));
        let (_, extractable) = self.unwrap_extractable(owner, &mut in_token, generation, record, wrapped)?;
        let value = owner.random(32)?;
        let create_carrier = |session: &Session, only: A| -> Result<Handle> {
            let template = template::key(CARRIER, false, true, false)
                .usages(ObjectClass::SecretKey, |usage| usage == only);
            key_wrap::create(session, template, CARRIER, &value)
        };
        let blob =
            owner.wrap(&owner.rfc5649(), in_token.add(create_carrier(owner, A::WRAP)?), extractable.key)?;
        let unwrapping = in_shard.add(create_carrier(shard, A::UNWRAP)?);
        material.rewrapped(&blob, unwrapping).make(self, shard, false, None)
    }
}
