//! What only operators do: stored changes, certificates, the settings, and the fingerprints and owners of keys.

use keyraft_core::domain::{
    ApplicationName, AttributeType, AttributeValue, Attributes, Certification, Envelope, Generation,
    KeyFingerprint, ManagementChange, Name, ObjectId,
};
use keyraft_core::limits;
use keyraft_core::names::check_visible;
use keyraft_protocol::typed::{self, Certified, TypedRequest};
use keyraft_protocol::{
    Answer, ApiError, BackupAnswer, Batch, BatchPart, Change, ClientRequest, Condition, Consistency,
    CopyAnswer, CopyRecipient, CopyRequest, CreateMethod, CreatedObject, Enrollment, FailureKind,
    GroupSettings, KeyCopyAnswer, KeyCopyRequest, KeyManagement, KeyRef, KeyRestoreRequest, ObjectRow,
    Persistence, SlotAnswer, SlotRequest,
};

use super::{NewObject, ObjectClient, SendRequest, ValueError, row};

impl<R: SendRequest> ObjectClient<R> {
    /// Makes a change, once however often its request has to be repeated.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn manage(&self, change: ManagementChange) -> Result<(), ApiError> {
        self.with_change_id(|id| self.request(typed::manage(id, change.clone()))).await
    }

    /// Gets a certificate for the new key of a client or an operator.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn certify(
        &self,
        name: &Name,
        signing_request: &[u8],
        purpose: &Certification,
    ) -> Result<Certified, ApiError> {
        let request = |id| typed::certify(id, name.clone(), signing_request.to_vec(), purpose.clone());
        self.with_change_id(|id| self.request(request(id))).await
    }

    /// Adds a client, or renews its certificate.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn enroll(&self, enrollment: &Enrollment) -> Result<Certified, ApiError> {
        self.with_change_id(|id| self.request(typed::enroll(id, enrollment.clone()))).await
    }

    /// The options and the host configurations, including every change that was answered before.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn settings(&self) -> Result<GroupSettings, ApiError> {
        self.request(typed::settings()).await
    }

    /// The fingerprint of each of these existing or kept objects, in the same order.
    ///
    /// # Errors
    /// This client is no operator, or the group does not answer in time.
    pub async fn fingerprints(&self, objects: &[ObjectId]) -> Result<Vec<KeyFingerprint>, ApiError> {
        let mut all = Vec::new();
        while all.len() < objects.len() {
            let rest = objects[all.len()..].iter().copied();
            let asked = Vec::from_iter(rest.take(limits::FINGERPRINTS_PER_REQUEST_MAX));
            let count = asked.len();
            match self.call(SlotRequest::Manage(KeyManagement::ListFingerprints(asked))).await?.body.answer {
                SlotAnswer::Fingerprints(page) if (1..=count).contains(&page.len()) => all.extend(page),
                _ => return Err(ApiError::unexpected_answer()),
            }
        }
        Ok(all)
    }

    /// Makes a client the owner of a registered key, so that it can fetch the key and no other client can. Only for
    /// operators.
    ///
    /// # Errors
    /// The key or the client does not exist, the key was not registered, or the group does not answer in time.
    pub async fn release_key(&self, key: ObjectId, client: &ApplicationName) -> Result<(), ApiError> {
        let owner = [(AttributeType::OWNER, AttributeValue::Bytes(client.to_string().into_bytes()))];
        self.set_attributes(key, &owner.into()).await
    }

    async fn request<T>(&self, typed: TypedRequest<T>) -> Result<T, ApiError> {
        (typed.read)(self.requests.send(typed.request).await?)
    }
}

// Creates several objects at once, and only if their names are not in use.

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

// Keeps operators from creating a name that looks like another one. Applications choose their names freely, so a name
// that exists stays usable.

impl<R: SendRequest> ObjectClient<R> {
    /// Checks the label of a new object. [`ObjectClient::create`] and [`ObjectClient::create_together`] do this themselves.
    ///
    /// # Errors
    /// The caller is an operator, no object has the label yet, and [`check_visible`] refuses it.
    pub async fn check_new_label(&self, attributes: &Attributes) -> Result<(), ApiError> {
        let Some(value @ AttributeValue::Bytes(label)) = attributes.get(&AttributeType::LABEL) else {
            return Ok(());
        };
        let Some(refusal) = self.refusal_of("the label", &String::from_utf8_lossy(label)) else {
            return Ok(());
        };
        let template = [(AttributeType::LABEL, value.clone())].into();
        let (found, _) = Box::pin(self.find(&template, None)).await?;
        if found.is_empty() { Err(refusal) } else { Ok(()) }
    }

    pub(super) async fn check_new_value_name(&self, name: &str) -> Result<(), ValueError> {
        let Some(refusal) = self.refusal_of("the name", name) else { return Ok(()) };
        // A name precedes all others that begin with it. A listing reveals no content, so it needs no approval.
        let page = Box::pin(self.list_values(name, None, false, Consistency::Linearizable)).await?;
        if page.values.first().is_some_and(|first| first.name == name) { Ok(()) } else { Err(refusal.into()) }
    }

    fn refusal_of(&self, what: &str, name: &str) -> Option<ApiError> {
        let why = self.is_operator.then(|| check_visible(what, name))?.err()?;
        Some(ApiError::new(FailureKind::BadRequest, why))
    }
}

// Copies objects from another group or from a backup. Only operators may do that.

impl<R: SendRequest> ObjectClient<R> {
    /// Copies one object or both keys of a pair to another group, completely or not at all. Returns their ids there.
    /// They get the partition and the protection of the objects that `other` creates.
    ///
    /// # Errors
    /// The groups have no cloning domain in common, or one of them refuses the objects or does not answer in time.
    pub async fn copy_to<T: SendRequest>(
        &self,
        other: &ObjectClient<T>,
        objects: &[ObjectId],
    ) -> Result<Vec<ObjectId>, ApiError> {
        let copy = |change| async move {
            let KeyCopyAnswer::Prepared(target) =
                other.send_key_copy(KeyCopyRequest::Prepare(change)).await?
            else {
                return Err(ApiError::unexpected_answer());
            };
            let export = KeyCopyRequest::Export { target: target.clone(), objects: objects.to_vec() };
            let KeyCopyAnswer::Exported(objects) = self.send_key_copy(export).await? else {
                return Err(ApiError::unexpected_answer());
            };
            let (partition, protected) = (other.partition, other.protects);
            other.send_key_copy(KeyCopyRequest::Import { target, objects, partition, protected }).await
        };
        match other.with_change_id(copy).await? {
            KeyCopyAnswer::Imported(objects) => Ok(objects),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    /// Begins the ceremony in which this group receives a locked key.
    ///
    /// # Errors
    /// Another ceremony runs, or the group does not answer in time.
    pub async fn prepare_locked_copy(&self) -> Result<Box<CopyRecipient>, ApiError> {
        match self.send_key_copy(KeyCopyRequest::PrepareLocked).await? {
            KeyCopyAnswer::PreparedLocked(recipient) => Ok(recipient),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    /// The request that lets the holder of this group's recovery key copy a locked key, which is the first object.
    ///
    /// # Errors
    /// Like [`Self::copy_to`].
    pub async fn export_locked(
        &self,
        recipient: Box<CopyRecipient>,
        objects: Vec<ObjectId>,
        partition: Name,
        protected: bool,
    ) -> Result<Box<CopyRequest>, ApiError> {
        let export = |change| {
            let (recipient, objects, partition) = (recipient.clone(), objects.clone(), partition.clone());
            self.send_key_copy(KeyCopyRequest::ExportLocked {
                change,
                recipient,
                objects,
                partition,
                protected,
            })
        };
        match self.with_change_id(export).await? {
            KeyCopyAnswer::ExportedLocked(request) => Ok(request),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    /// Creates the objects in one part of that holder's answer.
    ///
    /// # Errors
    /// Its ceremony has ended, or the group refuses the objects or does not answer in time.
    pub async fn import_locked(&self, answer: &CopyAnswer, part: u8) -> Result<Vec<ObjectId>, ApiError> {
        let import = |change| {
            let (answer, partition) = (answer.clone().into(), self.partition);
            self.send_key_copy(KeyCopyRequest::ImportLocked { change, answer, part, partition })
        };
        match self.with_change_id(import).await? {
            KeyCopyAnswer::Imported(objects) => Ok(objects),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    /// Creates objects of a backup, which were sealed under the envelope key of a generation. Returns their new ids.
    ///
    /// # Errors
    /// The group refuses the objects, or does not answer in time.
    pub async fn restore_from_backup(
        &self,
        generation: Generation,
        objects: &Envelope,
        source: Option<keyraft_protocol::RestoreSource>,
    ) -> Result<Vec<ObjectId>, ApiError> {
        let create = |change| {
            let step = KeyRestoreRequest::Create {
                change,
                partition: self.partition,
                generation,
                objects: objects.clone(),
                source: source.clone(),
            };
            self.requests.send(ClientRequest::KeyRestore(Box::new(step)))
        };
        match self.with_change_id(create).await? {
            Answer::Backup(BackupAnswer::Restored(objects)) => Ok(objects),
            _ => Err(ApiError::unexpected_answer()),
        }
    }

    async fn send_key_copy(&self, request: KeyCopyRequest) -> Result<KeyCopyAnswer, ApiError> {
        match self.requests.send(ClientRequest::KeyCopy(Box::new(request))).await? {
            Answer::KeyCopy(answer) => Ok(*answer),
            _ => Err(ApiError::unexpected_answer()),
        }
    }
}
