//! Keeps a member's added cloning domains in the file `domains`. It is encrypted to the token, because a domain's
//! secret and a copy of the data directory together would be enough to request the SMK.
//!
//! Each write has a new random key, which only the token's unlock key decrypts. The secrets themselves stay within
//! `DomainList`.

use crate::blocking;
use crate::transport::random_bytes;
use keyraft_core::atomic_file::{self, AtomicFileError};
use keyraft_core::codec::CodecError;
use keyraft_core::domain::Envelope;
use keyraft_core::events::Event;
use keyraft_core::limits::DOMAINS_FILE_MAX_BYTES;
use keyraft_custody::admission::{Domain, DomainList, DomainListError};
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_token::{Token, TokenError};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use tokio::sync::{Mutex, watch};
use tracing::warn;

/// Why the file cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum DomainStoreError {
    #[error(transparent)]
    File(#[from] AtomicFileError),
    #[error(transparent)]
    System(#[from] io::Error),
    #[error("the token: {0}")]
    Token(#[from] TokenError),
    /// The list in it is invalid.
    #[error(transparent)]
    List(#[from] DomainListError),
}

#[derive(Serialize, Deserialize)]
struct DomainsFile {
    /// The public key of the token, to tell a replaced token from a failing one.
    unlock_key: Vec<u8>,
    /// The key of `domains`, encrypted to the token.
    locked_key: Vec<u8>,
    domains: Envelope,
}

/// The cloning domains of a running member.
pub struct DomainStore {
    path: PathBuf,
    list: watch::Sender<DomainList>,
    /// Held from reading the list until its change is stored.
    pub(super) changing: Mutex<()>,
}

impl DomainStore {
    /// Reads the domains of a data directory. The configured domain replaces an added one with the same name.
    pub async fn open(dir: &Path, configured: Domain, token: &Token) -> Result<Self, DomainStoreError> {
        let mut list = DomainList::new(configured);
        let store = Self {
            path: dir.join("domains"),
            list: watch::Sender::new(list.clone()),
            changing: Mutex::default(),
        };
        let Some(file) = atomic_file::read::<DomainsFile>(&store.path, DOMAINS_FILE_MAX_BYTES)? else {
            return Ok(store);
        };
        if file.unlock_key != token.get_or_create_member_keys().await?.unlock_key {
            warn!(
                code = Event::DomainsLost.code(),
                "the added cloning domains were lost with the previous token: repeat 'keyraft domain add'"
            );
            store.save(list, token).await?;
            return Ok(store);
        }
        let key = token.decrypt(&file.locked_key).await.map(EnvelopeKey::from_decrypted)?;
        let wrong_length =
            |_| DomainListError::Codec(CodecError::Decode("its key has a wrong length".into()));
        if list.add_sealed(&key.map_err(wrong_length)?, &file.domains)? {
            store.list.send_replace(list);
        } else {
            // Otherwise it would return with the next change of the configuration.
            store.save(list, token).await?;
        }
        Ok(store)
    }

    pub fn list(&self) -> DomainList {
        self.list.borrow().clone()
    }

    /// The domains, and their changes.
    pub fn subscribe(&self) -> watch::Receiver<DomainList> {
        self.list.subscribe()
    }

    /// Replaces the domains. They are on disk when this returns.
    pub(super) async fn save(&self, list: DomainList, token: &Token) -> Result<(), DomainStoreError> {
        let no_randomness = |error| io::Error::other(format!("no randomness: {error}"));
        let key = EnvelopeKey::generate().map_err(no_randomness)?;
        let unlock_key = token.get_or_create_member_keys().await?.unlock_key;
        let file = DomainsFile {
            locked_key: key.encrypt_to(token, &unlock_key)?,
            unlock_key,
            domains: list.seal_added(&key, random_bytes().map_err(no_randomness)?)?,
        };
        let path = self.path.clone();
        blocking::spawn_blocking(move || atomic_file::write(&path, &file, DOMAINS_FILE_MAX_BYTES)).await??;
        self.list.send_replace(list);
        Ok(())
    }
}
