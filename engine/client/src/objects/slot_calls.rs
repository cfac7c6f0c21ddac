//! Calls that correspond to one function of PKCS#11 each, for callers that translate another protocol.

use super::{NewObject, ObjectClient, SendRequest, create_request, created_rows, row};
use crate::session::UnexpectedAnswer;
use keyraft_core::domain::{Attributes, Mechanism, ObjectId};
use keyraft_protocol::{
    ApiError, Batch, BatchPart, Change, Condition, CreateMethod, KeyRef, ObjectRow, Persistence, SecretBytes,
    SlotRequest,
};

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
