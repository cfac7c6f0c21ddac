//! Creates, finds, reads, uses and deletes the token objects of a group, with calls to the virtual slot by an
//! operator or by a user who is logged in. It needs no async runtime: [`SendRequest`] does the waiting.
//!
//! [`ObjectClient`] is to the library and the commands what the PKCS#11 module is to applications. It builds the
//! templates and mechanisms that a program would pass to the module, and sends the same requests. So members have one
//! path for every interface, and a key does not show which one has created it.

mod cipher; // the formats of ciphertexts
pub mod ecdsa; // the formats of ECDSA signatures
pub mod jose; // public keys and algorithms as JOSE writes them
mod management; // what only operators do
mod mechanism; // mechanisms by name
pub mod pair; // which two keys form a pair
mod partitions; // partitions, and protected and deleted objects
pub mod rings; // named keys with versions
mod slot_calls; // single functions of PKCS#11, and the steps around them
mod template; // the templates of new objects
mod value_leases; // the leases of values, and locks
mod values; // values by name

pub use crate::session::{Found, SendRequest};
pub use cipher::{Cipher, is_invalid_ciphertext};
pub use keyraft_protocol::ObjectRow;
pub use mechanism::{NamedMechanism, Purpose};
pub use slot_calls::{SharedSecret, StepSender};
pub use template::{NewObject, of_public_key};
pub use value_leases::{Contender, LeaseTerm, LockRequest};
pub use values::{Committed, ValueError};

use crate::failover::{GroupCallError, GroupClient, Io};
use crate::health::CallClass;
use crate::session::{CallResult, Reply, Session, SharedMemory};
use keyraft_core::clock::Clock;
use keyraft_core::domain::input_lengths::{can_stream, data_max_bytes};
use keyraft_core::domain::{
    AttributeRecord, AttributeType, AttributeValue, Attributes, CKM_KEYRAFT_AES_GCM, ClientId, GroupId,
    LogIndex, Mechanism, MemberId, ObjectClass, ObjectId, PartitionId, Role, UseKind,
};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, CallTarget, Change, ClientRequest, Condition, CreatedObject, FailureKind, InDoubt,
    KeyRef, OperatorCall, Persistence, SecretBytes, SlotAnswer, SlotCall, SlotInfo, SlotRequest,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

impl<I: Io> SendRequest for GroupClient<I> {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        self.send_within(Duration::MAX, request).await
    }
}

impl<I: Io> GroupClient<I> {
    /// [`SendRequest::send`] with a limit in addition to the client's timeout.
    ///
    /// # Errors
    /// The group refuses the request, or does not answer in time.
    pub async fn send_within(&self, limit: Duration, request: ClientRequest) -> Result<Answer, ApiError> {
        let (class, in_doubt) = (CallClass::of(&request), request.in_doubt());
        // The old ticket remains valid, and the caller's own answer is waiting.
        let is_renewal =
            matches!(&request, ClientRequest::Slot(call) if matches!(call.request, SlotRequest::Renew));
        let limit = if is_renewal { limit.min(limits::RENEWAL_WAIT * 2) } else { limit };
        let result = self.call_within(limit, request, class).await;
        result.answer.map_err(|error| match error {
            // Nothing was changed, so it can be repeated.
            GroupCallError::Unreachable if !result.answer_lost || in_doubt == InDoubt::Nothing => {
                let text = self.io().problems().map_or(error.to_string(), |why| format!("{error}: {why}"));
                ApiError::new(FailureKind::NotPrimary { primary: None }, text)
            }
            error => error.into(),
        })
    }
}

impl<R: SendRequest> SendRequest for &R {
    fn send(&self, request: ClientRequest) -> impl Future<Output = Result<Answer, ApiError>> + Send {
        (**self).send(request)
    }
}

impl<R: SendRequest + Send> SendRequest for Arc<R> {
    fn send(&self, request: ClientRequest) -> impl Future<Output = Result<Answer, ApiError>> + Send {
        (**self).send(request)
    }
}

/// The token objects of a group, for one run of a program. Several tasks may use it at the same time.
pub struct ObjectClient<R> {
    requests: R,
    at: Option<MemberId>,
    partition: PartitionId,
    /// Whether new objects are protected.
    protects: bool,
    nonce: u64,
    session: Arc<Session>,
    /// Operators need no PIN.
    is_operator: bool,
    info: Arc<Mutex<KeptInfo>>,
    /// How much long data is kept, to be sent to another member after the loss of the first.
    replay_bytes_max: usize,
}

/// What a client keeps of the last answer to `Info`, so that its first call asks only once.
#[derive(Default)]
struct KeptInfo {
    /// Whether a member generates IVs. It decides only what is tried first.
    generates_ivs: Option<bool>,
    /// The group's index, and when it was asked for. One client id can be born at it.
    applied: Option<(LogIndex, Instant)>,
}

/// A client id that is born at an older index may have expired, or be later than the log after a restore.
const KEPT_INDEX_AGE_MAX: Duration = Duration::from_secs(1);

impl<R> ObjectClient<R> {
    /// The same client, with its login and its request ids, whose requests take another way, such as one with a deadline.
    pub fn through<S>(&self, requests: S) -> ObjectClient<S> {
        let Self { at, partition, protects, nonce, is_operator, replay_bytes_max, .. } = *self;
        let (session, info) = (self.session.clone(), self.info.clone());
        ObjectClient {
            requests,
            at,
            partition,
            protects,
            nonce,
            session,
            is_operator,
            info,
            replay_bytes_max,
        }
    }
}

impl<R: SendRequest> ObjectClient<R> {
    /// Creates a client. `nonce` is a random number that no other client has.
    pub fn new(requests: R, nonce: u64) -> Self {
        Self {
            requests,
            at: None,
            partition: PartitionId::DEFAULT,
            protects: false,
            nonce,
            session: Arc::default(),
            is_operator: true,
            info: Arc::default(),
            replay_bytes_max: limits::REPLAY_MAX_BYTES,
        }
    }

    /// Logs in with the group's user PIN, when the first object is needed. Otherwise the requests are those of an
    /// operator.
    #[must_use]
    pub fn with_pin(self, pin: SecretBytes) -> Self {
        Self { session: Session::with_pin(pin).into(), is_operator: false, ..self }
    }

    /// Logs in as the partition's security officer, as an application would.
    ///
    /// # Errors
    /// The PIN is wrong, the caller lacks the partition, or the group does not answer in time.
    pub async fn as_security_officer(self, pin: &[u8]) -> Result<Self, ApiError> {
        let client = Self { session: Arc::default(), is_operator: false, ..self };
        client.session.log_in(&client, Role::SecurityOfficer, pin).await?;
        Ok(client)
    }

    /// Shares what it learns of deletions with the other clients of this process that do so for the same group and partition.
    ///
    /// # Errors
    /// The group refuses the client, or does not answer in time.
    pub async fn remembering_with_process(self) -> Result<Self, ApiError> {
        static MEMORIES: Mutex<BTreeMap<(GroupId, PartitionId), SharedMemory>> = Mutex::new(BTreeMap::new());
        let group = self.request_info().await.map_err(failure_of)?.group;
        let memory = MEMORIES.lock().entry((group, self.partition)).or_default().clone();
        let session = Arc::into_inner(self.session).expect("a client is set up before it is shared");
        Ok(Self { session: session.sharing(memory).into(), ..self })
    }

    async fn request_info(&self) -> CallResult<SlotInfo> {
        let asked = Clock.now();
        let info = self.session.send(self, None, SlotRequest::Info, CallClass::Search).await?.info()?;
        let generates_ivs = Some(info.mechanisms.iter().any(|info| info.number == CKM_KEYRAFT_AES_GCM));
        *self.info.lock() = KeptInfo { generates_ivs, applied: Some((info.applied, asked)) };
        Ok(info)
    }

    /// What sends its requests.
    pub fn requests(&self) -> &R {
        &self.requests
    }

    /// The random number that identifies this client.
    pub fn nonce(&self) -> u64 {
        self.nonce
    }

    /// Finds, reads and uses objects at this member only. Changes are always made by the whole group.
    #[must_use]
    pub fn at(self, member: Option<MemberId>) -> Self {
        Self { at: member, ..self }
    }

    /// Creates an object, or both keys of a pair. Returns the secret or private key first. `attributes` are
    /// those of this key that differ from the defaults: sensitive, not extractable, with all usages that the
    /// type supports. CKA_LABEL and CKA_ID are also set for the public key.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn create(
        &self,
        object: &NewObject,
        attributes: &Attributes,
    ) -> Result<Vec<ObjectRow>, ApiError> {
        self.check_new_label(attributes).await?;
        if matches!(object, NewObject::Key(algorithm, _) if algorithm.is_pair()) {
            let pair = [(object.clone(), attributes.clone())];
            let created = self.create_together(&pair, &Condition::default()).await?;
            return created.ok_or_else(ApiError::unexpected_answer);
        }
        let reply = self.change(|change| create_request(change, object, attributes)).await?;
        created_rows(reply.body.answer, object, attributes)
    }

    /// Deletes an object.
    ///
    /// # Errors
    /// It does not exist, cannot be deleted, or the group does not answer in time.
    pub async fn delete(&self, object: ObjectId) -> Result<(), ApiError> {
        Ok(self.change(|change| Ok(SlotRequest::Destroy { change, object })).await?.done()?)
    }

    /// The ids of objects after `after` whose attributes are equal to those in the template, ascending. True if
    /// there are more. What is not found without a quorum may exist, so this is an error for operators, and for
    /// users as [`Session::confirm_absence`] says.
    ///
    /// # Errors
    /// The group does not answer in time.
    pub async fn find(
        &self,
        template: &Attributes,
        after: Option<ObjectId>,
    ) -> Result<(Vec<ObjectId>, bool), ApiError> {
        self.search(template, after).await.map(|found| (found.objects, found.more))
    }

    /// The same, for callers that need to know whether a primary has confirmed the result.
    ///
    /// # Errors
    /// Like [`ObjectClient::find`].
    pub async fn search(&self, template: &Attributes, after: Option<ObjectId>) -> Result<Found, ApiError> {
        let found = self.call(SlotRequest::Find { template: template.clone(), after }).await?.found()?;
        if found.is_confirmed || after.is_some() {
            return Ok(found);
        }
        Ok(Box::pin(self.session.confirm_absence(self, template, found)).await?)
    }

    /// The first `max` of these objects with their attributes. True if there are more.
    ///
    /// # Errors
    /// Like [`ObjectClient::find`].
    pub async fn list(&self, template: &Attributes, max: usize) -> Result<(Vec<ObjectRow>, bool), ApiError> {
        let mut rows = Vec::new();
        let mut after = None;
        loop {
            let (found, more) = self.find(template, after).await?;
            let count = found.len().min(max - rows.len());
            rows.extend(self.read_all(&found[..count]).await?);
            if count < found.len() || !more {
                return Ok((rows, count < found.len()));
            }
            after = found.last().copied();
        }
    }

    /// All objects in which an attribute, such as CKA_LABEL, has these bytes.
    ///
    /// # Errors
    /// Like [`ObjectClient::find`].
    pub async fn list_with(
        &self,
        attribute: AttributeType,
        value: &[u8],
    ) -> Result<Vec<ObjectRow>, ApiError> {
        let template = [(attribute, AttributeValue::Bytes(value.into()))].into();
        Ok(self.list(&template, usize::MAX).await?.0)
    }

    /// The attributes of these objects, which are in ascending order. Deleted ones are left out.
    ///
    /// # Errors
    /// The group does not answer in time.
    pub async fn read_all(&self, mut objects: &[ObjectId]) -> Result<Vec<ObjectRow>, ApiError> {
        let mut rows = Vec::with_capacity(objects.len());
        while let [first, next @ ..] = objects {
            let next = next.iter().take(limits::READ_AHEAD_MAX - 1).copied().collect();
            let records = match self.call(SlotRequest::ReadAhead { object: *first, next }).await {
                Ok(reply) => reply.records(*first)?,
                Err(failure) if failure.kind == FailureKind::NotFound => Vec::new(),
                Err(failure) => return Err(failure),
            };
            let last = records.last().map_or(*first, |(object, _)| *object);
            objects = &objects[objects.partition_point(|object| *object <= last)..];
            rows.extend(records.into_iter().map(|(object, record)| row(object, record)));
        }
        Ok(rows)
    }

    /// An object with its readable attributes.
    ///
    /// # Errors
    /// It does not exist, or the group does not answer in time.
    pub async fn read(&self, object: ObjectId) -> Result<ObjectRow, ApiError> {
        Ok(row(object, self.call(SlotRequest::Read(object)).await?.record()?))
    }

    /// Uses a key. Returns the output, which is empty for a valid signature that was verified, and the member
    /// that executed the operation. Only operators learn the member.
    ///
    /// # Errors
    /// The key does not exist or does not permit this, the token refuses it, or the group does not answer in
    /// time.
    pub async fn use_key(
        &self,
        object: ObjectId,
        kind: UseKind,
        mechanism: Mechanism,
        mut data: SecretBytes,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        if data.0.len() > data_max_bytes(&kind) && can_stream(&mechanism) {
            return Box::pin(self.use_key_in_parts(object, kind, mechanism, &mut data)).await;
        }
        let request = SlotRequest::Use { key: KeyRef::Object(object), kind, mechanism, data };
        let reply = self.call(request).await?;
        let by = reply.by;
        Ok((reply.output()?, by))
    }

    /// Sends any request that changes nothing.
    ///
    /// # Errors
    /// The group refuses it, or does not answer in time.
    pub async fn call(&self, request: SlotRequest) -> Result<Reply, ApiError> {
        self.session.call(self, CallClass::of_slot(&request), || request.clone()).await.map_err(failure_of)
    }

    /// Sends any change, which is executed once even if it has to be repeated.
    ///
    /// # Errors
    /// Like [`ObjectClient::call`].
    pub async fn change(
        &self,
        request: impl Fn(Change) -> Result<SlotRequest, ApiError>,
    ) -> Result<Reply, ApiError> {
        self.session.change(self, |change| Ok(request(change)?)).await.map_err(failure_of)
    }

    /// Calls `send` with the id for a change that is no call to the virtual slot.
    async fn with_change_id<T, F: Future<Output = Result<T, ApiError>>>(
        &self,
        send: impl Fn(Change) -> F,
    ) -> Result<T, ApiError> {
        let send = &send;
        Ok(self.session.with_change_id(self, |change| async move { Ok(send(change).await?) }).await?)
    }
}

impl<R: SendRequest> SendRequest for ObjectClient<R> {
    fn send(&self, request: ClientRequest) -> impl Future<Output = Result<Answer, ApiError>> + Send {
        self.requests.send(request)
    }

    async fn send_call(&self, call: SlotCall, _class: CallClass) -> CallResult {
        let request = if self.is_operator {
            let SlotCall { seen, mut request, .. } = call;
            if let SlotRequest::Create { keep: keep @ Persistence::Replicated, .. } = &mut request
                && self.protects
            {
                *keep = Persistence::Protected;
            }
            let member = self.at.filter(|_| {
                request.in_doubt() == InDoubt::Nothing && !matches!(request, SlotRequest::Partitions)
            });
            let at = CallTarget { member, partition: self.partition };
            ClientRequest::Operator(Box::new(OperatorCall { at, seen, request, time_left_ms: 0 }))
        } else {
            ClientRequest::Slot(Box::new(SlotCall { slot: self.partition.into(), ..call }))
        };
        // Erases the large future of the failover, which each step of the session would otherwise contain.
        let answer: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(self.requests.send(request));
        Ok(Reply::try_from(answer.await?).map_err(ApiError::from)?)
    }

    async fn new_client_id(&self, _: &Session) -> CallResult<ClientId> {
        let kept = self.info.lock().applied.filter(|(_, asked)| Clock.now() < *asked + KEPT_INDEX_AGE_MAX);
        let born = match kept {
            Some((applied, _)) => applied,
            None => self.request_info().await?.applied,
        };
        // If this id expires, the next one must be born later.
        self.info.lock().applied = None;
        Ok(ClientId { born, nonce: self.nonce })
    }
}

/// PKCS#11 has a different constant for the missing object of each function.
fn failure_of(error: GroupCallError) -> ApiError {
    match ApiError::from(error) {
        failure if failure.is_not_found() => ApiError { kind: FailureKind::NotFound, ..failure },
        failure => failure,
    }
}

/// The request that creates an object, for callers that number their changes themselves.
///
/// # Errors
/// The value is invalid, or the attributes contradict each other or the key type.
pub fn create_request(
    change: Change,
    object: &NewObject,
    attributes: &Attributes,
) -> Result<SlotRequest, ApiError> {
    let by = Box::new(object.create_method(attributes, change.request)?);
    Ok(SlotRequest::Create { change, keep: Persistence::Replicated, by })
}

/// The objects in the answer to [`create_request`], the secret or private key first. An object that was deleted
/// in the meantime has the attributes that were requested.
///
/// # Errors
/// It is another answer.
pub fn created_rows(
    answer: SlotAnswer,
    object: &NewObject,
    attributes: &Attributes,
) -> Result<Vec<ObjectRow>, ApiError> {
    let SlotAnswer::Created(created) = answer else { return Err(ApiError::unexpected_answer()) };
    // C_GenerateKeyPair returns the public key first.
    let classes = [object.class(), ObjectClass::PublicKey];
    let created = created.into_iter().rev().zip(classes);
    let rows = created.map(|(CreatedObject { key, record, warnings }, class)| match (key, record) {
        (KeyRef::Object(id), Some(record)) => Ok(ObjectRow { warnings, ..row(id, record) }),
        (KeyRef::Object(id), None) => Ok(ObjectRow {
            object: id,
            class,
            algorithm: object.algorithm(),
            attributes: attributes.clone(),
            warnings,
        }),
        (KeyRef::Session { .. }, _) => Err(ApiError::unexpected_answer()),
    });
    rows.collect()
}

/// CKA_CLASS is a field of its own.
fn row(object: ObjectId, mut record: AttributeRecord) -> ObjectRow {
    let mut attributes = std::mem::take(&mut record.attributes);
    attributes.remove(&AttributeType::CLASS);
    ObjectRow { object, class: record.class, algorithm: record.algorithm, attributes, warnings: Vec::new() }
}

#[cfg(test)]
#[path = "tests/client.rs"]
mod tests;
