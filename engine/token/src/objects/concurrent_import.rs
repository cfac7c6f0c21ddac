//! Stores new keys with many sessions at once. A token object outlasts its session, so any worker can create it. Deletions
//! and all other imports take the exclusive lock, and so wait for these.
//!
//! An object is entered in `being_stored` first, so two imports of it cannot leave a copy that the index lacks and no
//! deletion would find.

use super::keys::ImportedKey;
use crate::device::session::Session;
use crate::token_state::{Copies, TokenInner};
use crate::workers::watchdog::Work;
use crate::{Result, Token};
use futures::StreamExt;
use keyraft_core::domain::{ContentKey, EnvelopeContent, Residency};
use std::collections::{BTreeMap, BTreeSet};

impl Token {
    /// True if the token allows it, and the keys are new and distinct.
    pub(crate) fn stores_concurrently(&self, contents: &[(ContentKey, EnvelopeContent)]) -> bool {
        let (state, mut seen) = (&self.workers.state, BTreeSet::new());
        state.concurrent_writes
            && state.profile.residency == Residency::Token
            && contents
                .iter()
                .all(|(name, _)| seen.insert(name.object) && self.imported_version(name.object).is_none())
    }

    /// Returns the results in order. There is at most one task for each worker, so an operation waits for one import.
    pub(crate) async fn store_concurrently(
        &self,
        contents: Vec<(ContentKey, EnvelopeContent)>,
    ) -> Vec<Result<()>> {
        let store = |(position, (name, content))| async move {
            (
                position,
                self.with_session(Work::Write, move |inner, session| {
                    inner.store_new(session, name, &content)
                })
                .await,
            )
        };
        let tasks = futures::stream::iter(contents).enumerate().map(store);
        let results: BTreeMap<usize, _> = tasks.buffer_unordered(self.workers.size()).collect().await;
        results.into_values().collect()
    }
}

impl TokenInner {
    fn store_new(&self, session: &Session, name: ContentKey, content: &EnvelopeContent) -> Result<()> {
        let (record, wrapped) = (&content.record, content.wrapped.as_ref());
        let shared = self.object_lock.read();
        let key = ImportedKey::new(self, name, record, wrapped)?;
        let is_first = {
            let mut index = self.state.index.lock();
            !index.keys.contains_key(&name.object) && index.being_stored.insert(name.object)
        };
        if !is_first {
            drop(shared);
            return self.import(name, record, wrapped);
        }
        let stored = key.store(self, session, &Copies::default());
        let mut index = self.state.index.lock();
        index.being_stored.remove(&name.object);
        let copies = Copies {
            verified: Some(name),
            tagged: vec![(name, stored?)],
            session_copy: None,
            is_copy_due: self.session_copies,
            unlocked_in: key.unlocked_in(),
        };
        index.keys.insert(name.object, copies);
        Ok(())
    }
}
