//! Calls to the virtual slot for callers that are not PKCS#11 programs: single functions, and the steps around them.

use cryptoki_sys::{CKM_ML_KEM, CKR_MECHANISM_INVALID, CKR_MECHANISM_PARAM_INVALID};
use keyraft_core::domain::input_lengths::can_stream;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, GENERATED_IV_BYTES, KeyAlgorithm, Mechanism,
    MemberId, MlKem, ObjectId, UseKind,
};
use keyraft_core::limits::{self, OPERATION_DATA_MAX_BYTES};
use keyraft_protocol::{
    ApiError, Batch, BatchPart, Change, Condition, CreateMethod, FailureKind, KeyRef, ObjectRow, Persistence,
    SecretBytes, SlotRequest, StreamStep,
};
use zeroize::Zeroizing;

use super::{NewObject, ObjectClient, SendRequest, create_request, created_rows, row};
use crate::session::{CallResult, UnexpectedAnswer};
use crate::stream::{SendStep, Stream};

// Calls that correspond to one function of PKCS#11 each, for callers that translate another protocol.

impl<R: SendRequest> ObjectClient<R> {
    /// The CKR_ constant with which the group has refused this client's login. It does not try again.
    pub fn login_refusal(&self) -> Option<u64> {
        self.session.pin_refusal().map(ApiError::ckr)
    }

    /// Like [`ObjectClient::create`], but an imported private key gets no public key, and the public key of a generated
    /// pair gets the attributes in `of_public_key` too.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn create_exactly(
        &self,
        object: &NewObject,
        attributes: &Attributes,
        of_public_key: &Attributes,
    ) -> Result<Vec<ObjectId>, ApiError> {
        let request = |change| {
            let mut request = create_request(change, object, attributes)?;
            if let SlotRequest::Create { by, .. } = &mut request
                && let CreateMethod::GeneratePair { public, .. } = &mut **by
            {
                public.extend(of_public_key.clone());
            }
            Ok(request)
        };
        let rows = created_rows(self.change(request).await?.body.answer, object, attributes)?;
        Ok(rows.iter().map(|row| row.object).collect())
    }

    /// The same if a condition holds, and otherwise None.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn create_exactly_if(
        &self,
        object: &NewObject,
        attributes: &Attributes,
        of_public_key: &Attributes,
        condition: &Condition,
    ) -> Result<Option<Vec<ObjectId>>, ApiError> {
        let request = |change: Change| {
            let part = match object.batch_part(attributes, change.request)? {
                BatchPart::CreatePair { private, .. } => BatchPart::Create(private),
                BatchPart::GeneratePair { mechanism, mut public, private } => {
                    public.extend(of_public_key.clone());
                    BatchPart::GeneratePair { mechanism, public, private }
                }
                part => part,
            };
            let by = Box::new(CreateMethod::Batch(Batch { parts: vec![part], condition: condition.clone() }));
            Ok(SlotRequest::Create { change, keep: Persistence::Replicated, by })
        };
        // Unlike C_GenerateKeyPair, a batch returns the private key first.
        let rows = created_rows(self.change(request).await?.body.answer, object, attributes)?;
        Ok((!rows.is_empty()).then(|| rows.iter().rev().map(|row| row.object).collect()))
    }

    /// Like [`ObjectClient::read`], for KMIP's Get. See [`SlotRequest::ReadValue`].
    ///
    /// # Errors
    /// The object does not exist, another client owns it, or the group does not answer in time.
    pub async fn fetch(&self, object: ObjectId) -> Result<ObjectRow, ApiError> {
        let reply = self.call(SlotRequest::ReadValue(object)).await?;
        Ok(row(object, reply.records(object)?.pop().ok_or(UnexpectedAnswer)?.1))
    }

    /// Changes attributes of an object.
    ///
    /// # Errors
    /// The object does not exist, the change is not permitted, or the group does not answer in time.
    pub async fn set_attributes(&self, object: ObjectId, attributes: &Attributes) -> Result<(), ApiError> {
        let request = |change| {
            Ok(SlotRequest::SetAttributes {
                change,
                key: KeyRef::Object(object),
                attributes: attributes.clone(),
            })
        };
        self.change(request).await.map(drop)
    }

    /// Logs in if necessary, and checks that the client still has its partition.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn check_access(&self) -> Result<(), ApiError> {
        self.call(SlotRequest::Info).await.map(drop)
    }

    /// Random bytes from a member's token.
    ///
    /// # Errors
    /// They are too many, or the group does not answer in time.
    pub async fn random(&self, bytes: u32) -> Result<SecretBytes, ApiError> {
        Ok(self.call(SlotRequest::Random { bytes }).await?.output()?)
    }

    /// Wraps a key with another one.
    ///
    /// # Errors
    /// A key does not exist or does not permit this, or the group does not answer in time.
    pub async fn wrap(
        &self,
        key: ObjectId,
        wrapping: ObjectId,
        mechanism: Mechanism,
    ) -> Result<SecretBytes, ApiError> {
        let request =
            SlotRequest::Wrap { mechanism, wrapping: KeyRef::Object(wrapping), key: KeyRef::Object(key) };
        Ok(self.call(request).await?.output()?)
    }
}

// Key encapsulation with ML-KEM, for callers that need the secret itself. Nothing is stored in the group.

/// The result of an encapsulation or a decapsulation.
#[derive(Debug)]
pub struct SharedSecret {
    /// The secret, which has [`MlKem::SECRET_BYTES`] bytes.
    pub secret: SecretBytes,
    /// The ciphertext for the holder of the private key. Empty after a decapsulation.
    pub ciphertext: Vec<u8>,
    /// The member that executed the operation. Only operators learn it.
    pub by: Option<MemberId>,
}

impl<R: SendRequest> ObjectClient<R> {
    /// Creates a secret and its ciphertext with a public key of the type `algorithm`.
    ///
    /// # Errors
    /// It is not an ML-KEM key, or like [`ObjectClient::use_key`].
    pub async fn encapsulate(
        &self,
        public: ObjectId,
        algorithm: Option<KeyAlgorithm>,
    ) -> Result<SharedSecret, ApiError> {
        let expected = ml_kem(public, algorithm)?.parameter_set().output_bytes;
        let method = CreateMethod::Encapsulate {
            mechanism: Mechanism::plain(CKM_ML_KEM),
            public: KeyRef::Object(public),
            template: readable(),
        };
        let shared = self.create_secret(&method).await?;
        if shared.ciphertext.len() != expected {
            return Err(UnexpectedAnswer.into());
        }
        Ok(shared)
    }

    /// Recovers the secret of a ciphertext with a private key of the type `algorithm`. A ciphertext that was
    /// changed, or is for another key, is not an error: it results in another secret (FIPS 203, 6.3).
    ///
    /// # Errors
    /// It is not an ML-KEM key, the ciphertext has another length, or like [`ObjectClient::use_key`].
    pub async fn decapsulate(
        &self,
        private: ObjectId,
        algorithm: Option<KeyAlgorithm>,
        ciphertext: &[u8],
    ) -> Result<SharedSecret, ApiError> {
        let set = ml_kem(private, algorithm)?.parameter_set();
        if ciphertext.len() != set.output_bytes {
            let (name, expected, length) = (set.name, set.output_bytes, ciphertext.len());
            let text = format!("a ciphertext for a key of type {name} has {expected} bytes, not {length}");
            return Err(ApiError::new(FailureKind::BadRequest, text));
        }
        let method = CreateMethod::Decapsulate {
            mechanism: Mechanism::plain(CKM_ML_KEM),
            private: KeyRef::Object(private),
            ciphertext: ciphertext.to_vec(),
            template: readable(),
        };
        self.create_secret(&method).await
    }

    /// Creates a session object, and keeps only its value.
    async fn create_secret(&self, method: &CreateMethod) -> Result<SharedSecret, ApiError> {
        let request = |change| {
            Ok(SlotRequest::Create { change, keep: Persistence::Session, by: Box::new(method.clone()) })
        };
        let reply = self.change(request).await?;
        let (by, created) = (reply.by, reply.created()?);
        let record = created.first().and_then(|object| object.record.as_ref());
        let record = record.filter(|record| record.bytes(A::VALUE).len() == usize::from(MlKem::SECRET_BYTES));
        let record = record.ok_or(UnexpectedAnswer)?;
        let secret = SecretBytes(Zeroizing::new(record.bytes(A::VALUE).to_vec()));
        Ok(SharedSecret { secret, ciphertext: record.bytes(A::CIPHERTEXT).to_vec(), by })
    }
}

fn ml_kem(key: ObjectId, algorithm: Option<KeyAlgorithm>) -> Result<MlKem, ApiError> {
    let Some(KeyAlgorithm::MlKem(set)) = algorithm else {
        let text = format!("object {key} is not an ML-KEM key: only those encapsulate and decapsulate");
        return Err(ApiError::new(FailureKind::BadRequest, text));
    };
    Ok(set)
}

/// The template of the secret. It is explicit, so that a key whose own template requires sensitive secrets
/// refuses the request.
fn readable() -> Attributes {
    Attributes::from([(A::SENSITIVE, V::Bool(false)), (A::EXTRACTABLE, V::Bool(true))])
}

// Encryption for callers that leave the IV to keyraft.

impl<R: SendRequest> ObjectClient<R> {
    /// Encrypts with a mechanism that contains the random `iv`. If the tokens accept only their own IVs, `iv` is
    /// replaced by the one that was used.
    ///
    /// # Errors
    /// Like [`ObjectClient::use_key`].
    pub async fn encrypt_with_any_iv(
        &self,
        key: ObjectId,
        mechanism: Mechanism,
        iv: &mut Vec<u8>,
        mut data: SecretBytes,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        let Some(generating) = mechanism.with_generated_iv() else {
            return self.use_key(key, UseKind::Encrypt, mechanism, data).await;
        };
        // An attempt that has begun to overwrite long data leaves none for the next one.
        let bytes = data.0.len();
        // The random IV would wait for an absent member that accepts it.
        if self.at.is_none() && self.has_generating_member().await? {
            match self.encrypt_with_tokens_iv(key, generating.clone(), iv, &mut data).await {
                Err(failure) if failure.ckr() == CKR_MECHANISM_INVALID && data.0.len() == bytes => {}
                result => return result,
            }
        }
        let result = self.try_encrypt(key, mechanism, &mut data).await;
        let refusal = match result.inspect_err(|_| self.info.lock().generates_ivs = None) {
            Err(refusal) if refusal.ckr() == CKR_MECHANISM_PARAM_INVALID && data.0.len() == bytes => refusal,
            result => return result,
        };
        match self.encrypt_with_tokens_iv(key, generating, iv, &mut data).await {
            // No token generates IVs, so another part of the parameter was refused.
            Err(failure) if failure.ckr() == CKR_MECHANISM_INVALID => Err(refusal),
            result => result,
        }
    }

    /// After an error, `data` is either unchanged or empty.
    async fn try_encrypt(
        &self,
        key: ObjectId,
        mechanism: Mechanism,
        data: &mut SecretBytes,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        if data.0.len() > OPERATION_DATA_MAX_BYTES && can_stream(&mechanism) {
            return Box::pin(self.use_key_in_parts(key, UseKind::Encrypt, mechanism, data)).await;
        }
        self.use_key(key, UseKind::Encrypt, mechanism, data.clone()).await
    }

    async fn encrypt_with_tokens_iv(
        &self,
        key: ObjectId,
        generating: Mechanism,
        iv: &mut Vec<u8>,
        data: &mut SecretBytes,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        let (mut output, by) = self.try_encrypt(key, generating, data).await?;
        if output.0.len() <= GENERATED_IV_BYTES {
            return Err(ApiError::unexpected_answer());
        }
        *iv = output.0.drain(..GENERATED_IV_BYTES).collect();
        Ok((output, by))
    }

    async fn has_generating_member(&self) -> Result<bool, ApiError> {
        if self.info.lock().generates_ivs.is_none() {
            self.request_info().await?;
        }
        Ok(self.info.lock().generates_ivs == Some(true))
    }
}

// MACs and AES-GCM with more data than fits in one call.

/// Sends the steps of a [`Stream`] for one key and mechanism.
pub struct StepSender<'a, R> {
    client: &'a ObjectClient<R>,
    key: ObjectId,
    mechanism: Mechanism,
}

impl<R: SendRequest> SendStep for StepSender<'_, R> {
    async fn send_step(&self, kind: UseKind, step: StreamStep) -> CallResult {
        let (key, mechanism) = (KeyRef::Object(self.key), self.mechanism.clone());
        Ok(self.client.call(SlotRequest::Stream { key, kind, mechanism, step }).await?)
    }
}

impl<R: SendRequest> ObjectClient<R> {
    /// For a caller that runs a [`Stream`] itself.
    pub fn step_sender(&self, key: ObjectId, mechanism: Mechanism) -> StepSender<'_, R> {
        StepSender { client: self, key, mechanism }
    }

    /// Keeps no copy of long data, for a caller that can read it again. So an operation ends with
    /// [`FailureKind::TokenFailed`] if its member is lost.
    #[must_use]
    pub fn without_replay(self) -> Self {
        Self { replay_bytes_max: 0, ..self }
    }

    /// After an error, `data` is either unchanged or empty.
    pub(super) async fn use_key_in_parts(
        &self,
        key: ObjectId,
        kind: UseKind,
        mechanism: Mechanism,
        data: &mut SecretBytes,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        let mut stream = Stream::new(kind.clone(), &mechanism, self.replay_bytes_max);
        let sender = self.step_sender(key, mechanism);
        let output = match kind {
            UseKind::Encrypt | UseKind::Decrypt => stream.run_in_place(&sender, kind, &mut data.0).await,
            _ => stream.run(&sender, kind, &data.0).await,
        };
        sender.end(stream, output).await
    }

    /// Signs or verifies a MAC of any length. `read` returns as many bytes as it is asked for, and fewer at the end.
    ///
    /// # Errors
    /// Like [`ObjectClient::use_key`], or `read` fails.
    pub async fn mac_input<E: From<ApiError>>(
        &self,
        key: ObjectId,
        kind: UseKind,
        mechanism: Mechanism,
        mut read: impl FnMut(usize) -> Result<Zeroizing<Vec<u8>>, E>,
    ) -> Result<(SecretBytes, Option<MemberId>), E> {
        let full = limits::MAC_INPUT_PIECE_BYTES;
        let mut piece = read(full)?;
        if piece.len() < full {
            return Ok(self.use_key(key, kind, mechanism, SecretBytes(piece)).await?);
        }
        let mut stream = Stream::new(kind.clone(), &mechanism, full);
        let (sender, mut mac) = (self.step_sender(key, mechanism), Vec::new());
        let result = loop {
            let sent = stream.update(&sender, &piece, &mut mac).await;
            match sent {
                // After an error of `read`, the stream expires.
                Ok(()) if piece.len() == full => piece = read(full)?,
                Ok(()) => break stream.finish(&sender, kind, &mut mac).await,
                failed => break failed,
            }
        };
        Ok(sender.end(stream, result.map(|()| Zeroizing::new(mac))).await?)
    }
}

impl<R: SendRequest> StepSender<'_, R> {
    async fn end(
        &self,
        mut stream: Stream,
        output: CallResult<Zeroizing<Vec<u8>>>,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        let by = stream.id().map(|id| id.member).filter(|_| self.client.is_operator);
        stream.close(self).await;
        match output.map_err(ApiError::from) {
            // These callers tell an outage from a refusal by the kind.
            Err(failure) if failure.is_stream_lost() => {
                Err(ApiError { kind: FailureKind::TokenFailed, ..failure })
            }
            output => Ok((SecretBytes(output?), by)),
        }
    }
}
