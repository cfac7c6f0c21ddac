//! Creates, finds, reads, uses and deletes the token objects of a group, with calls to the virtual slot by an
//! operator or by a user who is logged in. It needs no async runtime: [`SendRequest`] does the waiting.

pub mod ecdsa; // the formats of ECDSA signatures
mod encapsulation; // ML-KEM
mod key_copy; // copies between groups
mod key_release; // gives a registered key to its client
mod management; // host configurations
mod mechanism; // mechanisms by name
mod slot_calls; // single functions of PKCS#11
mod template; // the templates of new objects

pub use encapsulation::SharedSecret;
pub use keyraft_protocol::ObjectRow;
pub use mechanism::{NamedMechanism, Purpose};
pub use template::NewObject;

use crate::failover::{GroupCallError, GroupClient, Io};
use crate::health::CallClass;
use cryptoki_sys::CKR_USER_NOT_LOGGED_IN;
use keyraft_core::domain::{
    AttributeRecord, AttributeType, Attributes, ClientId, LogIndex, Mechanism, MemberId, ObjectClass,
    ObjectId, RequestId, UseKind,
};
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, CreatedObject, FailureKind, InDoubt, KeyRef, OperatorCall,
    Persistence, RetryAdvice, Role, SecretBytes, SlotAnswer, SlotCall, SlotReply, SlotRequest, Ticket,
};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Sends requests to a member, or to the member in the same process.
pub trait SendRequest: Sync {
    /// Sends a request, and repeats it if that can help. A change is executed once however often it is sent.
    fn send(&self, request: ClientRequest) -> impl Future<Output = Result<Answer, ApiError>> + Send;
}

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

/// The token objects of a group, for one run of a program. Several tasks may use it at the same time.
pub struct ObjectClient<R> {
    requests: R,
    at: Option<MemberId>,
    nonce: u64,
    /// The highest index in the answers so far.
    seen: AtomicU64,
    changes: Mutex<ChangeNumbers>,
    /// None for an operator, who needs no PIN.
    login: Option<Login>,
}

/// The result of a search.
#[derive(Debug)]
pub struct Found {
    /// The ids, ascending.
    pub objects: Vec<ObjectId>,
    /// True if there are more.
    pub more: bool,
    /// False if no primary has confirmed it, so that new objects may be missing.
    pub is_confirmed: bool,
}

/// The login of a user.
struct Login {
    pin: SecretBytes,
    ticket: Mutex<Option<Ticket>>,
    /// Why the group refuses the PIN.
    refused: Mutex<Option<ApiError>>,
}

/// Numbers the changes of one client.
#[derive(Default)]
struct ChangeNumbers {
    client: Option<ClientId>,
    last: u64,
    /// The changes in progress. The lowest one is the watermark.
    open: BTreeSet<u64>,
}

/// A change in progress. Once it is dropped, it is never repeated.
struct OpenChange<'a> {
    change: Change,
    numbers: &'a Mutex<ChangeNumbers>,
}

impl Drop for OpenChange<'_> {
    fn drop(&mut self) {
        lock(self.numbers).open.remove(&self.change.request.sequence);
    }
}

fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<R: SendRequest> ObjectClient<R> {
    /// Creates a client. `nonce` is a random number that no other client has.
    pub fn new(requests: R, nonce: u64) -> Self {
        Self { requests, at: None, nonce, seen: AtomicU64::new(0), changes: Mutex::default(), login: None }
    }

    /// Logs in with the group's user PIN, when the first object is needed. Otherwise the requests are those of an
    /// operator.
    #[must_use]
    pub fn with_pin(self, pin: SecretBytes) -> Self {
        Self { login: Some(Login { pin, ticket: Mutex::default(), refused: Mutex::default() }), ..self }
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
        let mut rows = self.create_once(object, attributes).await?;
        if let NewObject::Key(algorithm, _) = object
            && algorithm.is_pair()
            && let Some(private) = rows.first()
            && let Some(spki) = private.bytes(AttributeType::PUBLIC_KEY_INFO)
        {
            // C_CreateObject creates a single object, so the public key is another one.
            let public = NewObject::PublicKey(*algorithm, spki.to_vec());
            let created = self.create_once(&public, &template::of_public_key(&private.attributes)).await;
            let created = created.map_err(|failure| ApiError {
                message: format!("private key {} has no public key yet: {failure}", private.object),
                ..failure
            })?;
            rows.extend(created);
        }
        Ok(rows)
    }

    async fn create_once(
        &self,
        object: &NewObject,
        attributes: &Attributes,
    ) -> Result<Vec<ObjectRow>, ApiError> {
        let answer = self.change(|change| create_request(change, object, attributes)).await?;
        created_rows(answer, object, attributes)
    }

    /// Deletes an object.
    ///
    /// # Errors
    /// It does not exist, cannot be deleted, or the group does not answer in time.
    pub async fn delete(&self, object: ObjectId) -> Result<(), ApiError> {
        match self.change(|change| Ok(SlotRequest::Destroy { change, object })).await? {
            SlotAnswer::Done => Ok(()),
            _ => Err(unexpected_answer()),
        }
    }

    /// The ids of objects after `after` whose attributes are equal to those in the template, ascending. True if
    /// there are more. What is not found without a quorum may exist, so this is an error for operators. Users get
    /// an empty result after all members were asked.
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
        let (reply, _) = self.call_for_reply(SlotRequest::Find { template: template.clone(), after }).await?;
        match reply.answer {
            SlotAnswer::Found { objects, more } => {
                Ok(Found { objects, more, is_confirmed: !reply.may_be_stale })
            }
            _ => Err(unexpected_answer()),
        }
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

    /// The attributes of these objects, which are in ascending order. Deleted ones are left out.
    async fn read_all(&self, mut objects: &[ObjectId]) -> Result<Vec<ObjectRow>, ApiError> {
        let mut rows = Vec::with_capacity(objects.len());
        while let [first, next @ ..] = objects {
            let next = next.iter().take(limits::READ_AHEAD_MAX - 1).copied().collect();
            let records = match self.call(SlotRequest::ReadAhead { object: *first, next }).await {
                Ok((SlotAnswer::Record(record), _)) => vec![(*first, *record)],
                Ok((SlotAnswer::Records(records), _)) => records,
                Ok(_) => return Err(unexpected_answer()),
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
        match self.call(SlotRequest::Read(object)).await?.0 {
            SlotAnswer::Record(record) => Ok(row(object, *record)),
            _ => Err(unexpected_answer()),
        }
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
        data: SecretBytes,
    ) -> Result<(SecretBytes, Option<MemberId>), ApiError> {
        let request = SlotRequest::Use { key: KeyRef::Object(object), kind, mechanism, data };
        match self.call(request).await? {
            (SlotAnswer::Output(output), by) => Ok((output, by)),
            _ => Err(unexpected_answer()),
        }
    }

    /// Sends a change, which is executed once however often it has to be repeated.
    async fn change(
        &self,
        request: impl Fn(Change) -> Result<SlotRequest, ApiError>,
    ) -> Result<SlotAnswer, ApiError> {
        let request = &request;
        self.with_change_id(|id| async move { Ok(self.call(request(id)?).await?.0) }).await
    }

    /// Calls `send` with the id for a new change.
    async fn with_change_id<T, F: Future<Output = Result<T, ApiError>>>(
        &self,
        send: impl Fn(Change) -> F,
    ) -> Result<T, ApiError> {
        let open = self.open_change().await?;
        match send(open.change).await {
            // The group remembers a limited number of clients, and has dropped this one. The change was not
            // executed, and needs a new identity.
            Err(failure) if failure.kind == FailureKind::Expired => {
                lock(&self.changes).client = None;
                let open = self.open_change().await?;
                send(open.change).await
            }
            result => result,
        }
    }

    /// Sends a call, after a login if that is necessary. Returns the answer, and the member that executed it.
    async fn call(&self, request: SlotRequest) -> Result<(SlotAnswer, Option<MemberId>), ApiError> {
        self.call_for_reply(request).await.map(|(reply, by)| (reply.answer, by))
    }

    async fn call_for_reply(&self, request: SlotRequest) -> Result<(SlotReply, Option<MemberId>), ApiError> {
        let Some(login) = &self.login else { return self.send(request, None).await };
        let ticket = lock(&login.ticket).clone();
        let ticket = match ticket {
            Some(ticket) => ticket,
            None => self.log_in(login).await?,
        };
        match self.send(request.clone(), Some(ticket)).await {
            // The ticket is no longer valid, for example because the PIN was changed.
            Err(failure) if failure.ckr() == CKR_USER_NOT_LOGGED_IN => {
                let ticket = self.log_in(login).await?;
                self.send(request, Some(ticket)).await
            }
            result => result,
        }
    }

    async fn log_in(&self, login: &Login) -> Result<Ticket, ApiError> {
        // A wrong PIN is tried once, because each attempt counts.
        if let Some(refused) = lock(&login.refused).clone() {
            return Err(refused);
        }
        let open = self.open_change().await?;
        let attempt = open.change.request;
        let request = SlotRequest::Login { role: Role::User, pin: login.pin.clone(), attempt };
        match self.send(request, None).await {
            Ok((SlotReply { answer: SlotAnswer::Ticket(ticket), .. }, _)) => {
                *lock(&login.ticket) = Some(ticket.clone());
                Ok(ticket)
            }
            Ok(_) => Err(unexpected_answer()),
            Err(failure) => {
                if failure.retry_advice() == RetryAdvice::Fail && !failure.is_unconfirmed() {
                    *lock(&login.refused) = Some(failure.clone());
                }
                Err(failure)
            }
        }
    }

    async fn send(
        &self,
        request: SlotRequest,
        ticket: Option<Ticket>,
    ) -> Result<(SlotReply, Option<MemberId>), ApiError> {
        let seen = LogIndex(self.seen.load(Ordering::Relaxed));
        let request = if self.login.is_some() {
            ClientRequest::Slot(Box::new(SlotCall { ticket, seen, ..SlotCall::new(request) }))
        } else {
            let at = self.at.filter(|_| request.in_doubt() == InDoubt::Nothing);
            ClientRequest::Operator(Box::new(OperatorCall { at, seen, request, time_left_ms: 0 }))
        };
        let (reply, by) = match self.requests.send(request).await {
            Ok(Answer::Operator { by, reply }) => (reply, Some(by)),
            Ok(Answer::Slot(reply)) => (reply, None),
            Ok(_) => return Err(unexpected_answer()),
            // PKCS#11 has a different constant for each function.
            Err(failure) if failure.is_not_found() => {
                return Err(ApiError { kind: FailureKind::NotFound, ..failure });
            }
            Err(failure) => return Err(failure),
        };
        self.seen.fetch_max(reply.index.0, Ordering::Relaxed);
        Ok((*reply, by))
    }

    async fn open_change(&self) -> Result<OpenChange<'_>, ApiError> {
        let client = lock(&self.changes).client;
        let client = match client {
            Some(client) => client,
            None => match self.send(SlotRequest::Info, None).await?.0.answer {
                SlotAnswer::Info(info) => ClientId { born: info.applied, nonce: self.nonce },
                _ => return Err(unexpected_answer()),
            },
        };
        let mut numbers = lock(&self.changes);
        let client = *numbers.client.get_or_insert(client);
        numbers.last += 1;
        let sequence = numbers.last;
        numbers.open.insert(sequence);
        let watermark = numbers.open.first().copied().unwrap_or(sequence);
        let change = Change { request: RequestId { client, sequence }, watermark };
        Ok(OpenChange { change, numbers: &self.changes })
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
    let SlotAnswer::Created(created) = answer else { return Err(unexpected_answer()) };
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
        (KeyRef::Session { .. }, _) => Err(unexpected_answer()),
    });
    rows.collect()
}

/// CKA_CLASS is a field of its own.
fn row(object: ObjectId, mut record: AttributeRecord) -> ObjectRow {
    let mut attributes = std::mem::take(&mut record.attributes);
    attributes.remove(&AttributeType::CLASS);
    ObjectRow { object, class: record.class, algorithm: record.algorithm, attributes, warnings: Vec::new() }
}

fn unexpected_answer() -> ApiError {
    let text = "the member sent an unexpected answer: use the keyraft version that the member runs";
    ApiError::new(FailureKind::Internal, text)
}

#[cfg(test)]
#[path = "tests/client.rs"]
mod tests;
