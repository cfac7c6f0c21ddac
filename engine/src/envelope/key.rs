//! Envelope keys: one per generation, never printed, wiped on drop.

use aes_gcm::Aes256Gcm;
use hkdf::Hkdf;
use hmac::{Hmac, KeyInit, Mac};
use keyraft_core::domain::Generation;
use keyraft_core::limits::RETIRED_GENERATIONS_MAX;
use parking_lot::RwLock;
use sha2::Sha256;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use tokio::sync::watch;
use zeroize::Zeroizing;

/// The key that encrypts and decrypts the envelopes of one generation: 32 random bytes, wiped on drop.
#[derive(Clone)]
pub struct EnvelopeKey(Arc<(Zeroizing<[u8; 32]>, Aes256Gcm)>);

impl EnvelopeKey {
    /// Creates a key from random bytes. The caller must wipe its own copy.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(Arc::new((Zeroizing::new(bytes), Aes256Gcm::new((&bytes).into()))))
    }

    /// The expanded key, which is wiped on drop too.
    pub(super) fn cipher(&self) -> &Aes256Gcm {
        &self.0.1
    }

    /// The bytes, to encrypt them to a token or to the recovery key. Never log or store them.
    pub fn expose(&self) -> &[u8; 32] {
        &self.0.0
    }

    /// HMAC-SHA256 of fields, each preceded by its length, with a key that is derived for one purpose.
    pub fn mac(&self, purpose: &[u8], fields: &[&[u8]]) -> [u8; 32] {
        let mut derived = Zeroizing::new([0; 32]);
        Hkdf::<Sha256>::new(None, self.expose())
            .expand(purpose, derived.as_mut_slice())
            .expect("HKDF-SHA256 gives up to 8,160 bytes");
        let mut mac =
            Hmac::<Sha256>::new_from_slice(derived.as_slice()).expect("HMAC takes keys of every length");
        for field in fields {
            mac.update(&(field.len() as u64).to_be_bytes());
            mac.update(field);
        }
        mac.finalize().into_bytes().into()
    }
}

impl fmt::Debug for EnvelopeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EnvelopeKey(..)")
    }
}

/// The envelope keys of a member. Its tasks share one set, which changes with every rotation.
#[derive(Default)]
pub struct EnvelopeKeys {
    generations: RwLock<Generations>,
    changed: watch::Sender<()>,
}

#[derive(Default)]
struct Generations {
    live: BTreeMap<Generation, EnvelopeKey>,
    retired: BTreeMap<Generation, EnvelopeKey>,
}

impl EnvelopeKeys {
    /// The key of a live generation.
    pub fn get(&self, generation: Generation) -> Option<EnvelopeKey> {
        self.generations.read().live.get(&generation).cloned()
    }

    /// The same, or the key of a generation that this process has retired. Former members may know such a key, so
    /// it authenticates nobody.
    pub fn get_even_if_retired(&self, generation: Generation) -> Option<EnvelopeKey> {
        let all = self.generations.read();
        all.live.get(&generation).or_else(|| all.retired.get(&generation)).cloned()
    }

    /// Adds or replaces the key of a generation.
    pub fn insert(&self, generation: Generation, key: EnvelopeKey) {
        self.generations.write().live.insert(generation, key);
        self.changed.send_replace(());
    }

    /// Retires a generation. The newest [`RETIRED_GENERATIONS_MAX`] retired keys stay in memory.
    pub fn retire(&self, generation: Generation) {
        let mut all = self.generations.write();
        let entry = all.live.remove_entry(&generation);
        all.retired.extend(entry);
        if all.retired.len() > RETIRED_GENERATIONS_MAX {
            all.retired.pop_first();
        }
    }

    /// The newest generation. 0 if there is none.
    pub fn newest(&self) -> Generation {
        self.generations.read().live.keys().next_back().copied().unwrap_or_default()
    }

    /// The newest generation and its key.
    pub fn current(&self) -> Option<(Generation, EnvelopeKey)> {
        self.generations.read().live.last_key_value().map(|(generation, key)| (*generation, key.clone()))
    }

    /// The live keys, oldest generation first.
    pub fn iter(&self) -> impl Iterator<Item = (Generation, EnvelopeKey)> + use<> {
        self.generations.read().live.clone().into_iter()
    }

    /// Changes whenever a key is added.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}

impl fmt::Debug for EnvelopeKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EnvelopeKeys").field(&self.generations.read().live.keys()).finish()
    }
}
