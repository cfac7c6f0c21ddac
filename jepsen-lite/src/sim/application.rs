//! A simulated application: the session of the PKCS#11 module, and the request for each call of the workload.

use super::network_io::NetworkIo;
use super::shared::lock;
use crate::observations::read_register;
use crate::workload::{Call, CallResult, Outcome, join_id, value_of};
use cryptoki_sys::{
    CKK_AES, CKM_AES_ECB, CKM_AES_KEY_GEN, CKR_ACTION_PROHIBITED, CKR_FUNCTION_REJECTED,
    CKR_KEY_HANDLE_INVALID, CKR_OBJECT_HANDLE_INVALID, CKR_USER_NOT_LOGGED_IN,
};
use futures::FutureExt;
use keyraft_client::failover::{GroupCallError, GroupClient};
use keyraft_client::health::CallClass;
use keyraft_client::session::{Found, Reply, SendRequest, Session, UnexpectedAnswer};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, Mechanism, ObjectClass, ObjectId, SessionObjectId,
    UseKind,
};
use keyraft_protocol::{
    Answer, ApiResult, Change, ClientRequest, CompareAndSet, CreateMethod, CreatedObject, KeyRef,
    Persistence, Role, Sealed, SecretBytes, SlotCall, SlotRequest,
};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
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
#[derive(derive_new::new)]
pub struct Application {
    group_client: GroupClient<NetworkIo>,
    objects: SessionObjects,
    seed: u64,
    #[new(default)]
    session: Session,
    /// The newest generation that a member has reported.
    #[new(default)]
    generation: AtomicU32,
}

type RequestResult<T> = Result<T, GroupCallError>;

impl SendRequest for Application {
    fn send(&self, request: ClientRequest) -> impl Future<Output = ApiResult<Answer>> + Send {
        self.group_client.send(request)
    }

    async fn send_call(&self, call: SlotCall, class: CallClass) -> RequestResult<Reply> {
        let result = self.group_client.call(ClientRequest::Slot(Box::new(call)), class).boxed().await;
        let reply = Reply::try_from(result.answer?)?;
        self.generation.fetch_max(reply.body.generation.0, Ordering::Relaxed);
        Ok(reply)
    }
}

impl Application {
    /// Its client of the group.
    pub fn group_client(&self) -> &GroupClient<NetworkIo> {
        &self.group_client
    }

    /// Logs in if necessary. False if that fails.
    pub async fn log_in(&self) -> bool {
        let result = match self.session.role() {
            None => self.session.log_in(self, Role::User, PIN.as_bytes()).await,
            Some(_) => self.session.complete_login(self).await.map(drop),
        };
        result.is_ok() && self.session.ticket().is_some()
    }

    /// Executes a call of the workload.
    pub async fn execute(&self, call: &Call) -> Outcome {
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
        to_outcome(result)
    }

    async fn request(&self, request: SlotRequest, class: CallClass) -> RequestResult<Reply> {
        self.session.call(self, class, || request.clone()).await
    }

    async fn change(&self, request: impl Fn(Change) -> SlotRequest) -> RequestResult<Reply> {
        self.session.change(self, |change| Ok(request(change))).await
    }

    async fn create(&self, label: &str, tag: &str, imported: bool) -> RequestResult<CallResult> {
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
            KeyRef::Session { .. } => Err(UnexpectedAnswer.into()),
        }
    }

    async fn create_object(&self, keep: Persistence, by: CreateMethod) -> RequestResult<CreatedObject> {
        let request = |change| SlotRequest::Create { change, keep, by: Box::new(by.clone()) };
        Ok(self.change(request).await?.created()?.pop().ok_or(UnexpectedAnswer)?)
    }

    async fn find(&self, label: &str) -> RequestResult<CallResult> {
        let template = Attributes::from([(A::LABEL, V::Bytes(label.as_bytes().to_vec()))]);
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let request = SlotRequest::Find { template: template.clone(), after };
            let mut page = self.request(request, CallClass::Search).await?.found()?;
            if after.is_none() {
                page = self.session.confirm_absence(self, &template, page).boxed().await?;
            }
            let Found { objects, more, .. } = page;
            found.extend(objects.iter().copied().map(number));
            after = objects.last().copied();
            if !more || after.is_none() {
                return Ok(CallResult::Keys(found));
            }
        }
    }

    async fn read_id(&self, key: i64) -> RequestResult<CallResult> {
        let record = self.request(SlotRequest::Read(object(key)), CallClass::Search).await?.record()?;
        Ok(CallResult::Id(String::from_utf8_lossy(record.bytes(A::ID)).into_owned()))
    }

    async fn write_id(&self, key: i64, tag: &str, value: &str) -> RequestResult<CallResult> {
        let id = join_id(tag, value).into_bytes();
        let request = |change| SlotRequest::SetAttributes {
            change,
            key: KeyRef::Object(object(key)),
            attributes: Attributes::from([(A::ID, V::Bytes(id.clone()))]),
        };
        self.change(request).await.map(|_| CallResult::Done)
    }

    async fn encrypt(&self, key: KeyRef) -> RequestResult<Reply> {
        let request = SlotRequest::Use {
            key,
            kind: UseKind::Encrypt,
            mechanism: Mechanism::plain(CKM_AES_ECB),
            data: SecretBytes(BLOCK.to_vec().into()),
        };
        self.request(request, CallClass::Quick).await
    }

    async fn compare_and_set(&self, key: i64, tag: &str, from: i64, to: i64) -> Outcome {
        let open = match self.session.open_change(self).await {
            Ok(open) => open,
            // No request was sent yet.
            Err(error) => return Outcome::NotExecuted(error.to_string()),
        };
        let id = |value: i64| V::Bytes(join_id(tag, &value.to_string()).into_bytes());
        let request = ClientRequest::CompareAndSet(Box::new(CompareAndSet {
            request: open.change.request,
            watermark: open.change.watermark,
            object: object(key),
            attribute: A::ID,
            expected: Some(id(from)),
            value: id(to),
            time_left_ms: 0,
        }));
        match self.group_client.call(request, CallClass::Slow).await.answer {
            Ok(Answer::ComparedAndSet(true)) => Outcome::Done(CallResult::Done),
            Ok(Answer::ComparedAndSet(false)) => Outcome::CompareFailed,
            Ok(_) => to_outcome(Err(UnexpectedAnswer.into())),
            Err(error) => to_outcome(Err(error)),
        }
    }

    async fn create_session_key(&self) -> RequestResult<CallResult> {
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
            _ => Err(UnexpectedAnswer.into()),
        }
    }

    async fn use_session_key(&self, key: i64) -> Outcome {
        let Some((name, sealed)) = lock(&self.objects).all.get(&key).cloned() else {
            return Outcome::Absent;
        };
        let mut used = self.encrypt(KeyRef::Session { name, sealed: None }).await;
        let mut sealed = Box::new(sealed);
        if sealed.generation.0 < self.generation.load(Ordering::Relaxed)
            && let Ok(reply) =
                self.request(SlotRequest::Reseal { name, sealed: sealed.clone() }, CallClass::Quick).await
            && let Ok(new) = reply.resealed()
        {
            lock(&self.objects).all.entry(key).and_modify(|(_, old)| *old = new.clone());
            *sealed = new;
        }
        if used.as_ref().is_ok_and(Reply::needs_sealed) {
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
