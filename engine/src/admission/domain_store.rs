//! Keeps a member's added cloning domains in the file `domains`. It is encrypted to the token, because a domain's
//! secret and a copy of the data directory together would be enough to request the SMK.
//!
//! Each write has a new random key, which only the token's unlock key decrypts. The secrets themselves stay within
//! `DomainList`.

use std::io;
use std::path::{Path, PathBuf};

use keyraft_core::atomic_file::{self, AtomicFileError};
use keyraft_core::codec::CodecError;
use keyraft_core::domain::{DomainId, Envelope, GroupId};
use keyraft_core::events::Event;
use keyraft_core::limits::{self, DOMAINS_FILE_MAX_BYTES};
use keyraft_custody::admission::{Domain, DomainKey, DomainList, DomainListError};
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_protocol::{Answer, ApiError, ApiResult, DomainChange, FailureKind};
use keyraft_state::State;
use keyraft_token::{Token, TokenError};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tracing::{info, warn};

use super::Admission;
use crate::blocking;
use crate::context::{internal, member_domains};
use crate::transport::random_bytes;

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

// Changes this member's cloning domains, and says what that means for the other members.

/// Runs a key derivation, which is too slow for an async thread.
pub(super) async fn derive<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> ApiResult<T> {
    blocking::spawn_blocking(work).await.map_err(internal)
}

impl Admission {
    /// The keys of this member's domains for a group.
    pub async fn domain_keys(&self, group: GroupId) -> ApiResult<Vec<DomainKey>> {
        let list = self.domains.list();
        derive(move || list.iter().map(|domain| domain.key(group)).collect()).await
    }

    /// Adds or removes a domain of this member, and answers with the warnings that follow from it.
    pub async fn change_domain(&self, change: DomainChange) -> ApiResult<Answer> {
        let store = &self.domains;
        let _changing = store.changing.lock().await;
        self.quorum.wait_read_index_with_retry().await?;
        let mut list = store.list();
        let changed = match change {
            DomainChange::Add { name, secret } => list.add(
                Domain::new(name, secret.into_inner())
                    .map_err(|e| ApiError::new(FailureKind::BadRequest, e))?,
            ),
            DomainChange::Remove(name) => list.remove(&name),
        };
        changed.map_err(|error| match error {
            DomainListError::NotFound(_) => ApiError::new(FailureKind::NotFound, error),
            _ => ApiError::new(FailureKind::Refused, error),
        })?;
        let (ids, list) = derive(move || (list.ids(), list)).await?;
        self.check_nobody_is_isolated(&ids)?;
        store
            .save(list, &self.token)
            .await
            .map_err(|error| internal(format!("the cloning domains cannot be stored: {error}")))?;
        let domains: Vec<&str> = ids.iter().map(|id| id.name.as_str()).collect();
        info!(
            code = Event::DomainsChanged.code(),
            ?domains,
            "the cloning domains of this member were changed"
        );
        if !self.wait_until_announced(&ids).await {
            let text =
                "the change is stored, but the other members learn it only when a primary is reachable";
            return Ok(Answer::Findings(vec![text.into()]));
        }
        Ok(Answer::Findings(self.cx.domain_warnings()))
    }

    pub(super) fn check_nobody_is_isolated(&self, own: &[DomainId]) -> ApiResult<()> {
        let mut table = self.cx.state.read(member_domains);
        let before = table.isolated();
        table.0.insert(self.cx.me, own.to_vec());
        let Some(member) = table.isolated().into_iter().find(|member| !before.contains(member)) else {
            return Ok(());
        };
        let text = format!(
            "{} would have no cloning domain in common with another member: add one with 'keyraft domain add' first",
            self.cx.named(member)
        );
        Err(ApiError::new(FailureKind::Refused, text))
    }

    /// False if the member list does not show these domains for this member in time.
    pub(super) async fn wait_until_announced(&self, own: &[DomainId]) -> bool {
        let mut applied = self.cx.state.applied();
        let is_announced =
            |state: &State| state.member(self.cx.me).is_some_and(|row| row.info.domains == own);
        let wait = async { while !self.cx.state.read(is_announced) && applied.changed().await.is_ok() {} };
        tokio::time::timeout(limits::OVERALL / 2, wait).await.is_ok()
    }
}
