//! A simulated application that uses the virtual slot like the PKCS#11 module: its login, its request ids,
//! and the request for each call of the workload.

use super::network_io::NetworkIo;
use super::shared::lock;
use crate::observations::read_register;
use crate::workload::{Call, CallResult, Outcome, join_id, value_of};
use cryptoki_sys::{
    CKK_AES, CKM_AES_ECB, CKM_AES_KEY_GEN, CKR_ACTION_PROHIBITED, CKR_FUNCTION_REJECTED,
    CKR_KEY_HANDLE_INVALID, CKR_OBJECT_HANDLE_INVALID, CKR_USER_NOT_LOGGED_IN,
};
use keyraft_client::failover::{GroupCallError, GroupClient};
use keyraft_client::health::CallClass;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, ClientId, Generation, LogIndex, Mechanism,
    ObjectClass, ObjectId, RequestId, SessionObjectId, UseKind,
};
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, CompareAndSet, CreateMethod, CreatedObject, FailureKind, KeyRef,
    Persistence, Role, Sealed, SecretBytes, SlotAnswer, SlotCall, SlotRequest, Ticket,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The user's PIN of every token and of the group.
pub const PIN: &str = "user-pin-1234";
/// The data for operations.
const BLOCK: [u8; 16] = [7; 16];
/// Length of a key, bytes.
const KEY_BYTES: u64 = 32;

/// The session objects of all applications, by the number that the workload uses. The workload ensures that
/// no application uses the objects of another slot.
pub type SessionObjects = Arc<Mutex<SessionObjectTable>>;

/// The session objects, and the last number.
#[derive(Debug, Default)]
pub struct SessionObjectTable {
    all: BTreeMap<i64, (SessionObjectId, Sealed)>,
    last: i64,
}

/// An application.
pub struct Application {
    group_client: GroupClient<NetworkIo>,
    objects: SessionObjects,
    seed: u64,
    seen: LogIndex,
    generation: Generation,
    ticket: Option<Ticket>,
    client: Option<ClientId>,
    last_sequence: u64,
}

type RequestResult<T> = Result<T, GroupCallError>;

fn unexpected_answer() -> GroupCallError {
    GroupCallError::Failed(ApiError::new(FailureKind::Internal, "a member sent an unexpected answer"))
}

impl Application {
    /// Creates an application that sends its requests through `group_client`.
    pub fn new(group_client: GroupClient<NetworkIo>, objects: SessionObjects, seed: u64) -> Self {
        Self {
            group_client,
            objects,
            seed,
            seen: LogIndex(0),
            generation: Generation(0),
            ticket: None,
            client: None,
            last_sequence: 0,
        }
    }

    /// Its client of the group.
    pub fn group_client(&self) -> &GroupClient<NetworkIo> {
        &self.group_client
    }

    /// Logs in if necessary. False if that fails.
    pub async fn log_in(&mut self) -> bool {
        if self.ticket.is_some() {
            return true;
        }
        let pin = SecretBytes(PIN.as_bytes().to_vec().into());
        let request = |change: Change| SlotRequest::Login {
            role: Role::User,
            pin: pin.clone(),
            attempt: change.request,
        };
        if let Ok(SlotAnswer::Ticket(ticket)) = self.change(request).await {
            self.ticket = Some(ticket);
        }
        self.ticket.is_some()
    }

    /// Executes a call of the workload.
    pub async fn execute(&mut self, call: &Call) -> Outcome {
        let result = match call {
            Call::Create { label, tag } => self.create(label, tag, call.imports()).await,
            Call::Find { label } => self.find(label).await,
            Call::Use { key, .. } => {
                let used = self.encrypt(KeyRef::Object(object(*key))).await;
                used.map(|_| CallResult::Done)
            }
            Call::ReadAttribute { key, .. } => self.read_id(*key).await,
            Call::Set { key, tag, value, .. } => self.write_id(*key, tag, value).await,
            Call::Write { key, tag, value } => self.write_id(*key, tag, &value.to_string()).await,
            Call::Delete { key, .. } => {
                let object = object(*key);
                self.change(|change| SlotRequest::Destroy { change, object }).await.map(|_| CallResult::Done)
            }
            Call::Read { key } => return read_register(&self.group_client, *key).await,
            Call::Cas { key, tag, from, to } => return self.compare_and_set(*key, tag, *from, *to).await,
            Call::SessionCreate { .. } => self.create_session_key().await,
            Call::SessionUse { key, .. } => return self.use_session_key(*key).await,
            Call::SessionEnd { key, .. } => {
                lock(&self.objects).all.remove(key);
                Ok(CallResult::Done)
            }
        };
        if matches!(&result, Err(GroupCallError::Failed(failure)) if failure.ckr() == CKR_USER_NOT_LOGGED_IN)
        {
            self.ticket = None;
        }
        to_outcome(result)
    }

    fn slot_call(&self, request: SlotRequest) -> ClientRequest {
        ClientRequest::Slot(Box::new(SlotCall {
            ticket: self.ticket.clone(),
            seen: self.seen,
            ..SlotCall::new(request)
        }))
    }

    fn slot_answer(&mut self, answer: Answer) -> RequestResult<SlotAnswer> {
        let Answer::Slot(reply) = answer else { return Err(unexpected_answer()) };
        self.seen = self.seen.max(reply.index);
        self.generation = self.generation.max(reply.generation);
        Ok(reply.answer)
    }

    async fn request(&mut self, request: SlotRequest, class: CallClass) -> RequestResult<SlotAnswer> {
        let reply = self.group_client.call(self.slot_call(request), class).await;
        self.slot_answer(reply.answer?)
    }

    async fn client(&mut self) -> RequestResult<ClientId> {
        if let Some(client) = self.client {
            return Ok(client);
        }
        let SlotAnswer::Info(info) = self.request(SlotRequest::Info, CallClass::Search).await? else {
            return Err(unexpected_answer());
        };
        let nonce = keyraft_engine::transport::random_bytes().map_err(|_| GroupCallError::Unreachable)?;
        let client = ClientId { born: info.applied, nonce: u64::from_le_bytes(nonce) };
        self.client = Some(client);
        Ok(client)
    }

    async fn next_request(&mut self) -> RequestResult<Change> {
        let client = self.client().await?;
        self.last_sequence += 1;
        Ok(Change {
            request: RequestId { client, sequence: self.last_sequence },
            watermark: self.last_sequence,
        })
    }

    /// Sends a change, which is executed once even if it has to be repeated.
    async fn change(&mut self, request: impl Fn(Change) -> SlotRequest) -> RequestResult<SlotAnswer> {
        let change = self.next_request().await?;
        let reply = self.group_client.call(self.slot_call(request(change)), CallClass::Slow).await;
        match reply.answer {
            // The group has dropped this client from its table, and the change was not executed: a new
            // identity is needed.
            Err(GroupCallError::Failed(failure))
                if failure.kind == FailureKind::Expired && !reply.answer_lost =>
            {
                self.client = None;
                let change = self.next_request().await?;
                let reply = self.group_client.call(self.slot_call(request(change)), CallClass::Slow).await;
                self.slot_answer(reply.answer?)
            }
            answer => self.slot_answer(answer?),
        }
    }

    async fn create(&mut self, label: &str, tag: &str, imported: bool) -> RequestResult<CallResult> {
        let mut template = Attributes::from([
            (A::TOKEN, V::Bool(true)),
            (A::ENCRYPT, V::Bool(true)),
            (A::DECRYPT, V::Bool(true)),
            (A::LABEL, V::Bytes(label.as_bytes().to_vec())),
            (A::ID, V::Bytes(join_id(tag, "").into_bytes())),
        ]);
        let by = if imported {
            let value = value_of(self.seed, tag).to_vec();
            template.extend([
                (A::CLASS, V::Number(ObjectClass::SecretKey.number())),
                (A::KEY_TYPE, V::Number(CKK_AES)),
                (A::SENSITIVE, V::Bool(true)),
                (A::VALUE, V::Bytes(value)),
            ]);
            CreateMethod::Create { template }
        } else {
            template.insert(A::VALUE_LEN, V::Number(KEY_BYTES));
            CreateMethod::Generate { mechanism: Mechanism::plain(CKM_AES_KEY_GEN), template }
        };
        match self.create_object(Persistence::Replicated, by).await?.key {
            KeyRef::Object(id) => Ok(CallResult::Key(number(id))),
            KeyRef::Session { .. } => Err(unexpected_answer()),
        }
    }

    async fn create_object(&mut self, keep: Persistence, by: CreateMethod) -> RequestResult<CreatedObject> {
        let request = |change| SlotRequest::Create { change, keep, by: Box::new(by.clone()) };
        match self.change(request).await? {
            SlotAnswer::Created(created) => created.into_iter().next().ok_or_else(unexpected_answer),
            _ => Err(unexpected_answer()),
        }
    }

    async fn find(&mut self, label: &str) -> RequestResult<CallResult> {
        let template = Attributes::from([(A::LABEL, V::Bytes(label.as_bytes().to_vec()))]);
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let request = SlotRequest::Find { template: template.clone(), after };
            let SlotAnswer::Found { objects, more } = self.request(request, CallClass::Search).await? else {
                return Err(unexpected_answer());
            };
            found.extend(objects.iter().copied().map(number));
            after = objects.last().copied();
            if !more || after.is_none() {
                return Ok(CallResult::Keys(found));
            }
        }
    }

    async fn read_id(&mut self, key: i64) -> RequestResult<CallResult> {
        match self.request(SlotRequest::Read(object(key)), CallClass::Search).await? {
            SlotAnswer::Record(record) => {
                Ok(CallResult::Id(String::from_utf8_lossy(record.bytes(A::ID)).into_owned()))
            }
            _ => Err(unexpected_answer()),
        }
    }

    async fn write_id(&mut self, key: i64, tag: &str, value: &str) -> RequestResult<CallResult> {
        let id = join_id(tag, value).into_bytes();
        let request = |change| SlotRequest::SetAttributes {
            change,
            key: KeyRef::Object(object(key)),
            attributes: Attributes::from([(A::ID, V::Bytes(id.clone()))]),
        };
        self.change(request).await.map(|_| CallResult::Done)
    }

    async fn encrypt(&mut self, key: KeyRef) -> RequestResult<SlotAnswer> {
        let request = SlotRequest::Use {
            key,
            kind: UseKind::Encrypt,
            mechanism: Mechanism::plain(CKM_AES_ECB),
            data: SecretBytes(BLOCK.to_vec().into()),
        };
        self.request(request, CallClass::Quick).await
    }

    async fn compare_and_set(&mut self, key: i64, tag: &str, from: i64, to: i64) -> Outcome {
        let change = match self.next_request().await {
            Ok(change) => change,
            // No request was sent yet.
            Err(error) => return Outcome::NotExecuted(error.to_string()),
        };
        let id = |value: i64| V::Bytes(join_id(tag, &value.to_string()).into_bytes());
        let request = ClientRequest::CompareAndSet(Box::new(CompareAndSet {
            request: change.request,
            watermark: change.watermark,
            object: object(key),
            attribute: A::ID,
            expected: Some(id(from)),
            value: id(to),
            time_left_ms: 0,
        }));
        match self.group_client.call(request, CallClass::Slow).await.answer {
            Ok(Answer::ComparedAndSet(true)) => Outcome::Done(CallResult::Done),
            Ok(Answer::ComparedAndSet(false)) => Outcome::CompareFailed,
            Ok(_) => to_outcome(Err(unexpected_answer())),
            Err(error) => to_outcome(Err(error)),
        }
    }

    async fn create_session_key(&mut self) -> RequestResult<CallResult> {
        let template = Attributes::from([
            (A::TOKEN, V::Bool(false)),
            (A::VALUE_LEN, V::Number(KEY_BYTES)),
            (A::ENCRYPT, V::Bool(true)),
        ]);
        let by = CreateMethod::Generate { mechanism: Mechanism::plain(CKM_AES_KEY_GEN), template };
        match self.create_object(Persistence::Session, by).await?.key {
            KeyRef::Session { name, sealed: Some(sealed) } => {
                let mut session_objects = lock(&self.objects);
                session_objects.last += 1;
                let number = session_objects.last;
                session_objects.all.insert(number, (name, *sealed));
                Ok(CallResult::Key(number))
            }
            _ => Err(unexpected_answer()),
        }
    }

    async fn use_session_key(&mut self, key: i64) -> Outcome {
        let Some((name, sealed)) = lock(&self.objects).all.get(&key).cloned() else {
            return Outcome::Absent;
        };
        let mut used = self.encrypt(KeyRef::Session { name, sealed: None }).await;
        let mut sealed = Box::new(sealed);
        if sealed.generation < self.generation
            && let Ok(SlotAnswer::Resealed(new)) =
                self.request(SlotRequest::Reseal { name, sealed: sealed.clone() }, CallClass::Quick).await
        {
            lock(&self.objects).all.entry(key).and_modify(|(_, old)| *old = new.clone());
            *sealed = new;
        }
        if matches!(used, Ok(SlotAnswer::SendSealed(_))) {
            used = self.encrypt(KeyRef::Session { name, sealed: Some(sealed) }).await;
        }
        // The documented limit: it was idle from a rotation until all reachable members had been restarted.
        if matches!(&used, Err(GroupCallError::Failed(failure)) if failure.message.contains("SMK was retired"))
        {
            used = Err(GroupCallError::Unreachable);
        }
        to_outcome(used.map(|_| CallResult::Done))
    }
}

fn object(key: i64) -> ObjectId {
    ObjectId(u64::try_from(key).unwrap_or(0))
}

fn number(object: ObjectId) -> i64 {
    i64::try_from(object.0).unwrap_or(i64::MAX)
}

/// The result of a call. A failed change may have been executed, unless the error excludes that.
fn to_outcome(outcome: RequestResult<CallResult>) -> Outcome {
    let error = match outcome {
        Ok(result) => return Outcome::Done(result),
        Err(error) => error,
    };
    let number = if let GroupCallError::Failed(failure) = &error { failure.ckr() } else { 0 };
    match number {
        CKR_KEY_HANDLE_INVALID | CKR_OBJECT_HANDLE_INVALID => Outcome::Absent,
        CKR_FUNCTION_REJECTED | CKR_USER_NOT_LOGGED_IN | CKR_ACTION_PROHIBITED => {
            Outcome::NotExecuted(error.to_string())
        }
        _ => Outcome::Unknown(error.to_string()),
    }
}
