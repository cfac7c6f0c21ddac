//! The handle of an open token.
//!
//! This is all that the engine can ask of a token. It names keys by object ids, generations and wrapped bytes, never by
//! the handle of an SMK or of a member's key, so no operation of an application can use one of those. Nothing here
//! checks permissions: the caller has done that.

use crate::device::session::Session;
use crate::device::temp_objects::Throwaway;
use crate::token_state::TokenInner;
use crate::workers::fair_share::Share;
use crate::workers::watchdog::Work;
use crate::workers::worker_pool::WorkerPool;
use crate::wrapping_keys::recovery_key::encrypt;
use crate::wrapping_keys::smk::Purpose;
use crate::{
    Inventory, MemberKeys, NewSmk, Result, SmkPresence, TokenConfig, TokenError, TokenErrorCause,
    TransferMode, UsedKey, WrappedNewKey,
};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{
    AttributeRecord, Attributes, ContentKey, EnvelopeContent, Generation, KeyAlgorithm, Mechanism, ObjectId,
    SessionObjectId, TokenCapabilities, UseKind, WrappedKey, is_slow_signature,
};
use std::sync::Arc;
use tokio::sync::oneshot;
use zeroize::Zeroizing;

/// A handle of an open token that is cheap to clone. The token is closed by [`Token::close`], or when the
/// last handle is dropped, which waits up to [`keyraft_core::limits::CLOSE_GRACE`] for its threads.
#[derive(Clone)]
pub struct Token {
    pub(super) workers: Arc<WorkerPool>,
    pub(super) share: Share,
}

impl Token {
    /// Loads the library, logs in, removes partly created objects, tests the token's capabilities, and starts
    /// the threads. Blocks for about as long as it takes to generate an RSA key, which has 1024 bits if the
    /// token supports that.
    ///
    /// # Errors
    /// The library, directory or token does not exist, the PIN is incorrect, the token cannot wrap keys, or
    /// this process already uses it.
    pub fn open(config: TokenConfig) -> Result<Self> {
        Ok(Self { workers: Arc::new(WorkerPool::start(&config, None)?), share: Share::default() })
    }

    /// Opens a token for a rehearsal, which sees no other object. Its own are session objects unless `write` is true, and
    /// are destroyed when it is closed.
    ///
    /// # Errors
    /// Like [`Token::open`], or one more wrong PIN would lock the token.
    pub fn open_throwaway(config: TokenConfig, write: bool) -> Result<Self> {
        Ok(Self {
            workers: Arc::new(WorkerPool::start(&config, Some(Throwaway::new(write)?))?),
            share: Share::default(),
        })
    }

    pub(super) async fn with_session<T: Send + 'static>(
        &self,
        kind: Work,
        work: impl FnOnce(&TokenInner, &Session) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.run_task(kind, move |inner, worker| {
            let result = worker.with(inner, |session| work(inner, session));
            result.map_err(|error| inner.classify(error))
        })
        .await
    }

    /// Runs a change that needs only the session that owns the token's objects.
    async fn write(&self, work: impl FnOnce(&TokenInner) -> Result<()> + Send + 'static) -> Result<()> {
        self.run_task(Work::Write, move |inner, _| work(inner).map_err(|error| inner.classify(error))).await
    }

    /// The same under the exclusive lock.
    pub(super) async fn exclusively<T: Send + 'static>(
        &self,
        work: impl FnOnce(&TokenInner) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.run_task(Work::Write, move |inner, _| {
            let _exclusive = inner.object_lock.write();
            work(inner).map_err(|error| inner.diagnose(error))
        })
        .await
    }

    /// The tested capabilities of the token.
    pub fn profile(&self) -> &TokenCapabilities {
        &self.workers.state.profile
    }

    /// The member's RSA public keys. Creates the key pairs if the token does not have them.
    ///
    /// # Errors
    /// The token cannot generate them.
    pub async fn get_or_create_member_keys(&self) -> Result<MemberKeys> {
        self.generating(self.run_task(Work::Generate, |inner, _| {
            Ok(MemberKeys {
                transport_key: inner.member_key(Purpose::Transport)?.public.spki().to_vec(),
                unlock_key: inner.member_key(Purpose::Unlock)?.public.spki().to_vec(),
            })
        }))
        .await
    }

    /// Encrypts to this member's unlock key (RSA-OAEP), so that only this token can decrypt it.
    ///
    /// # Errors
    /// `plaintext` is longer than 190 bytes, or the token has no unlock key and cannot generate one.
    pub async fn encrypt_to_self(&self, plaintext: &[u8]) -> Result<Vec<u8>> {
        let key = self.get_or_create_member_keys().await?.unlock_key;
        self.encrypt_to(&key, plaintext)
    }

    /// Decrypts what [`Token::encrypt_to_self`] encrypted.
    ///
    /// # Errors
    /// It was encrypted to another token, or altered.
    pub async fn decrypt(&self, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>> {
        let decrypt = |ciphertext: Vec<u8>| {
            self.with_session(Work::Use, move |inner, session| inner.decrypt(session, &ciphertext))
        };
        match decrypt(ciphertext.to_vec()).await {
            Err(error) if error.suggests_device_failure() && error.cause() != TokenErrorCause::Failed => {
                // Tokens return the same codes for another key's ciphertext and for an outage.
                let valid = async { decrypt(self.encrypt_to_self(&[0; 32]).await?).await };
                valid.await.map_err(|error| error.with_cause(TokenErrorCause::Failed))?;
                decrypt(ciphertext.to_vec()).await
            }
            result => result,
        }
    }

    /// Encrypts to an RSA public key (SubjectPublicKeyInfo, RSA-OAEP) outside of the token.
    ///
    /// # Errors
    /// `recipient` is not an RSA key, or `plaintext` is longer than 190 bytes.
    pub fn encrypt_to(&self, recipient: &[u8], plaintext: &[u8]) -> Result<Vec<u8>> {
        encrypt(recipient, self.workers.state.device.dialect.read().oaep_hash, plaintext)
    }

    /// Generates the group's SMK of a new generation in this token. A copy is encrypted to `recovery`, an RSA
    /// SubjectPublicKeyInfo.
    ///
    /// # Errors
    /// The token already has an SMK of this generation, or refuses an operation.
    pub async fn create_smk(&self, generation: Generation, recovery: Option<&[u8]>) -> Result<NewSmk> {
        let recovery = recovery.map(<[u8]>::to_vec);
        self.with_session(Work::Write, move |inner, session| {
            inner.create_smk(session, generation, recovery.as_deref())
        })
        .await
    }

    /// Checks whether the token has the SMK that wrapped itself in this blob.
    ///
    /// # Errors
    /// The token fails.
    pub async fn has_smk(&self, generation: Generation, self_blob: &[u8]) -> Result<SmkPresence> {
        let self_blob = self_blob.to_vec();
        self.run_task(Work::Write, move |inner, _| inner.has_smk(generation, &self_blob)).await
    }

    /// The SMK wrapped (RSA-OAEP) for another member's transport key. The caller has verified to whom the key
    /// belongs.
    ///
    /// # Errors
    /// The token does not have this SMK, or `recipient` is not an RSA key.
    pub async fn wrap_smk_for(
        &self,
        generation: Generation,
        self_blob: &[u8],
        recipient: &[u8],
    ) -> Result<Vec<u8>> {
        let (self_blob, recipient) = (self_blob.to_vec(), recipient.to_vec());
        self.with_session(Work::Write, move |inner, session| {
            inner.wrap_smk_for(session, generation, &self_blob, &recipient)
        })
        .await
    }

    /// Imports a delivered SMK and verifies it with its own blob. Repeating this is harmless.
    ///
    /// # Errors
    /// It is not the SMK of this blob, or the token has another one of this generation.
    pub async fn import_smk(&self, generation: Generation, wrapped: &[u8], self_blob: &[u8]) -> Result<()> {
        let (wrapped, self_blob) = (wrapped.to_vec(), self_blob.to_vec());
        self.write(move |inner| inner.import_smk(generation, &wrapped, &self_blob)).await
    }

    /// Generates a key or key pair, and exports it as specified by `transfer`.
    ///
    /// # Errors
    /// The token does not support the type, or refuses an operation. Nothing is left in the token.
    pub async fn generate_and_wrap(
        &self,
        transfer: impl Into<TransferMode>,
        algorithm: KeyAlgorithm,
        attributes: &Attributes,
    ) -> Result<WrappedNewKey> {
        let (transfer, attributes) = (transfer.into(), attributes.clone());
        let slow = algorithm.is_slow_to_generate();
        let kind = match slow {
            true if algorithm.is_large_rsa() => Work::GenerateLarge,
            true => Work::Generate,
            false => Work::Write,
        };
        let (sender, receiver) = oneshot::channel();
        let task = self.with_session(kind, move |inner, session| {
            inner.generate_key(session, &transfer, algorithm, &attributes, |key| _ = sender.send(key))
        });
        let new_key = async {
            tokio::select! {
                biased;
                Err(error) = task => Err(error),
                Ok(key) = receiver => Ok(key),
                else => Err(TokenError::Closed),
            }
        };
        if slow { self.generating(new_key).await } else { new_key.await }
    }

    /// Imports an object of the group. Idempotent, even after a crash at any point.
    ///
    /// # Errors
    /// The token refuses or fails ([`TokenError::cause`] tells which), or the content is invalid.
    pub async fn import(
        &self,
        name: ContentKey,
        record: &AttributeRecord,
        wrapped: Option<&WrappedKey>,
    ) -> Result<()> {
        let content = EnvelopeContent { record: record.clone(), wrapped: wrapped.cloned() };
        self.import_many(vec![(name, content)]).await.pop().unwrap_or(Err(TokenError::Closed))
    }

    /// Imports several objects, and lets operations run in between. Returns one result per
    /// object, in order.
    pub async fn import_many(&self, contents: Vec<(ContentKey, EnvelopeContent)>) -> Vec<Result<()>> {
        if self.stores_concurrently(&contents) {
            return self.store_concurrently(contents).await;
        }
        let count = contents.len();
        let result = self
            .run_task(Work::Batch, move |inner, _| {
                let import = |(name, content): &(ContentKey, EnvelopeContent)| {
                    let _call = inner.state.calls.begin(Work::Write, Clock.now());
                    let result = inner.import(*name, &content.record, content.wrapped.as_ref());
                    result.map_err(|error| inner.classify(error))
                };
                Ok(contents.iter().map(import).collect::<Vec<_>>())
            })
            .await;
        result.unwrap_or_else(|error| vec![Err(error); count])
    }

    /// Destroys all versions and copies of an object, and checks that they are gone. It is not an error if
    /// the object is absent.
    ///
    /// # Errors
    /// The token fails, or still has a copy.
    pub async fn drop_object(&self, object: ObjectId) -> Result<()> {
        self.write(move |inner| inner.drop_object(object)).await
    }

    /// Searches the whole token. This is slow and blocks operations, so it is meant for `check` and not for a
    /// serving member.
    ///
    /// # Errors
    /// The token fails.
    pub async fn inventory(&self) -> Result<Inventory> {
        self.run_task(Work::Search, |inner, _| inner.inventory()).await
    }

    /// True if the token has a session object, according to memory. It may be removed before it is used.
    pub fn has_session_object(&self, name: SessionObjectId) -> bool {
        self.workers.state.index.lock().cached_objects.contains(name)
    }

    /// Removes the copy of a deleted session object. It is not an error if it is absent.
    ///
    /// # Errors
    /// The token fails. The copy disappears at the latest when the process ends, and nothing refers to it.
    pub async fn drop_session_object(&self, name: SessionObjectId) -> Result<()> {
        self.write(move |inner| inner.destroy_session_object(name)).await
    }

    /// Executes one operation with a key. The result of a verification is empty.
    ///
    /// # Errors
    /// The key is not in the token ([`TokenErrorCause::Missing`](crate::TokenErrorCause::Missing)), the mechanism,
    /// the data or the signature is invalid (with the CKR_ constant for the caller), or the token fails.
    pub async fn operate(
        &self,
        key: UsedKey,
        kind: &UseKind,
        mechanism: &Mechanism,
        data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>> {
        let slow = is_slow_signature(kind, mechanism);
        let (kind, mechanism, data) = (kind.clone(), mechanism.clone(), Zeroizing::new(data.to_vec()));
        let work = if slow { Work::Generate } else { Work::Use };
        let pace = work.pace().max(self.share.pace);
        let output = self.run_task(work, move |inner, worker| {
            worker.with(inner, |session| inner.operate(session, &key, &kind, &mechanism, &data, pace))
        });
        if slow { self.generating(output).await } else { output.await }
    }

    /// [`Token::operate`] with a private or secret key of the group.
    ///
    /// # Errors
    /// Like [`Token::operate`].
    pub async fn use_key(
        &self,
        object: ObjectId,
        kind: &UseKind,
        mechanism: &Mechanism,
        data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>> {
        self.operate(UsedKey::Replicated(object), kind, mechanism, data).await
    }

    /// C_WrapKey with a key of the application. The token exports only keys with CKA_EXTRACTABLE=true.
    ///
    /// # Errors
    /// Like [`Token::operate`].
    pub async fn wrap_key(&self, mechanism: &Mechanism, wrapping: UsedKey, key: UsedKey) -> Result<Vec<u8>> {
        let mechanism = mechanism.clone();
        self.run_task(Work::Use, move |inner, worker| {
            worker.with(inner, |session| inner.wrap_key(session, &mechanism, &wrapping, &key))
        })
        .await
    }

    /// C_GenerateRandom.
    ///
    /// # Errors
    /// More than [`keyraft_core::limits::RANDOM_MAX_BYTES`], or the token fails.
    pub async fn random(&self, bytes: usize) -> Result<Zeroizing<Vec<u8>>> {
        self.with_session(Work::Use, move |inner, session| inner.random(session, bytes)).await
    }

    /// [`Token::operate`] on the calling thread, which avoids a thread switch. Blocks during the operation,
    /// and before that up to [`crate::TokenTimeouts::use_key`] for a free session.
    ///
    /// # Errors
    /// Like [`Token::operate`], or all sessions are in use. With `concurrent_writes`, the workers always have all.
    pub fn operate_blocking(
        &self,
        key: &UsedKey,
        kind: &UseKind,
        mechanism: &Mechanism,
        data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>> {
        self.workers.begin_blocking_call()?;
        let result = self.workers.caller_sessions.with(self.share, |inner, worker| {
            worker.with(inner, |session| inner.operate(session, key, kind, mechanism, data, self.share.pace))
        });
        result.inspect_err(|error| self.request_health_check(error))
    }
}
