//! Key encapsulation with ML-KEM, for callers that need the secret itself. Nothing is stored in the group.

use super::{ObjectClient, SendRequest};
use crate::session::UnexpectedAnswer;
use cryptoki_sys::CKM_ML_KEM;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, KeyAlgorithm, Mechanism, MemberId, MlKem, ObjectId,
};
use keyraft_protocol::{ApiError, CreateMethod, FailureKind, KeyRef, Persistence, SecretBytes, SlotRequest};
use zeroize::Zeroizing;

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
