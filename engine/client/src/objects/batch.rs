//! Creates several objects at once, and only if their names are not in use.

use super::{NewObject, ObjectClient, SendRequest, row};
use keyraft_core::domain::Attributes;
use keyraft_protocol::{
    ApiError, Batch, BatchPart, Change, Condition, CreateMethod, CreatedObject, KeyRef, ObjectRow,
    Persistence, SlotAnswer, SlotRequest,
};

impl<R: SendRequest> ObjectClient<R> {
    /// Creates all of these objects or none, each as [`ObjectClient::create`] does. None if the condition does not hold.
    /// Objects that were deleted in the meantime are left out.
    ///
    /// # Errors
    /// The group refuses one of them, or does not answer in time.
    pub async fn create_together(
        &self,
        objects: &[(NewObject, Attributes)],
        condition: &Condition,
    ) -> Result<Option<Vec<ObjectRow>>, ApiError> {
        for (_, attributes) in objects {
            self.check_new_label(attributes).await?;
        }
        let parts = |change: Change| {
            let parts = objects.iter().zip(0..).map(|((object, attributes), number)| {
                // The request id is the source of default ids, which have to differ.
                let mut request = change.request;
                request.sequence = request.sequence.wrapping_add(number << 32);
                object.batch_part(attributes, request)
            });
            parts.collect()
        };
        self.create_batch(parts, condition).await
    }

    /// C_CreateObject with exactly this template. None if the condition does not hold, or the object is deleted at once.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn create_from_template(
        &self,
        template: &Attributes,
        condition: &Condition,
    ) -> Result<Option<ObjectRow>, ApiError> {
        let created = self.create_batch(|_| Ok(vec![BatchPart::Create(template.clone())]), condition).await?;
        Ok(created.and_then(|mut rows| rows.pop()))
    }

    async fn create_batch(
        &self,
        parts: impl Fn(Change) -> Result<Vec<BatchPart>, ApiError>,
        condition: &Condition,
    ) -> Result<Option<Vec<ObjectRow>>, ApiError> {
        let request = |change: Change| {
            let batch = Batch { parts: parts(change)?, condition: condition.clone() };
            Ok(SlotRequest::Create {
                change,
                keep: Persistence::Replicated,
                by: Box::new(CreateMethod::Batch(batch)),
            })
        };
        let SlotAnswer::Created(created) = self.change(request).await?.body.answer else {
            return Err(ApiError::unexpected_answer());
        };
        let existing = |CreatedObject { key, record, warnings }| match key {
            KeyRef::Object(id) => Some(ObjectRow { warnings, ..row(id, record?) }),
            KeyRef::Session { .. } => None,
        };
        Ok((!created.is_empty()).then(|| created.into_iter().filter_map(existing).collect()))
    }
}
