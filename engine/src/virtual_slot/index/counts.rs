//! Counts keys by their form and their lock, so that `status` need not read every entry.

use super::{Entry, Index};
use keyraft_core::domain::{KeyAlgorithm, KeyLock, TokenCapabilities, UnsupportedReason};

/// What decides whether a token can hold a secret or private key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyForm {
    algorithm: KeyAlgorithm,
    is_wrapped: bool,
}

impl KeyForm {
    fn unsupported_by(&self, token: &TokenCapabilities) -> Option<UnsupportedReason> {
        if token.has_not_announced(self.algorithm) {
            return (self.is_wrapped && token.is_embedded()).then_some(UnsupportedReason::InMemoryOnly);
        }
        token.supports(self.algorithm, !self.is_wrapped).err()
    }
}

impl Entry {
    /// Why a token cannot hold this key in the form in which it is stored, as far as its capabilities show that.
    pub fn unsupported_by(&self, token: &TokenCapabilities) -> Option<UnsupportedReason> {
        self.key_form()?.unsupported_by(token)
    }

    fn key_form(&self) -> Option<KeyForm> {
        let algorithm = self.algorithm.filter(|_| self.class.is_resident())?;
        Some(KeyForm { algorithm, is_wrapped: self.is_wrapped })
    }
}

impl Index {
    pub(super) fn count_key(&mut self, entry: &Entry, change: i64) {
        if let Some(form) = entry.key_form() {
            *self.form_counts.entry(form).or_default() += change;
        }
        let [locked, was_unlocked, unlocked] = &mut self.lock_counts;
        let count = match entry.lock {
            Some(KeyLock::Locked) => locked,
            Some(KeyLock::WasUnlocked) => was_unlocked,
            Some(KeyLock::Unlocked(_)) => unlocked,
            None => return,
        };
        *count = count.saturating_add_signed(change);
    }

    /// The numbers of keys that are locked, that were unlocked, and that are unlocked.
    pub fn lock_counts(&self) -> [u64; 3] {
        self.lock_counts
    }

    /// True if no entry is [unsupported](Entry::unsupported_by) by this token. It reads none of them.
    pub fn is_supported_by(&self, token: &TokenCapabilities) -> bool {
        self.form_counts.iter().all(|(form, count)| *count == 0 || form.unsupported_by(token).is_none())
    }

    /// The number of objects, and the length of all their attribute values.
    pub fn size(&self) -> (usize, usize) {
        (self.entries.len(), self.bytes)
    }
}
