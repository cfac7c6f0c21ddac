//! The envelope keys of a running member, by generation. They are opaque here.
//!
//! A retired key may be known to a removed member. So it is returned only by `get_even_if_retired`, and is not among
//! the keys with which members prove their tokens to each other.

use keyraft_core::domain::Generation;
use keyraft_core::limits::RETIRED_GENERATIONS_MAX;
use keyraft_custody::envelope::EnvelopeKey;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::fmt;
use tokio::sync::watch;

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn envelope_keys_are_not_printed() {
        let keys = EnvelopeKeys::default();
        keys.insert(Generation(2), EnvelopeKey::from_bytes([0x42; 32]));
        assert_eq!(
            format!("{:?} {keys:?}", EnvelopeKey::from_bytes([0x42; 32])),
            "EnvelopeKey(..) EnvelopeKeys([g2])"
        );
        assert_eq!(keys.current().map(|(generation, _)| generation), Some(Generation(2)));
    }
}
