//! A simulated application: the session of the PKCS#11 module, and the request for each call of the workload.

use super::network_io::NetworkIo;
use super::shared::lock;
use crate::observations::{compare_and_set, compared, read_register};
use crate::op::{Call, Ending, Op};
use crate::workload::{is_imported, join_id, read_id, value_of};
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
    Answer, ApiResult, Change, ClientRequest, CreateMethod, CreatedObject, KeyRef, Persistence, Role, Sealed,
    SecretBytes, SlotCall, SlotRequest,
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
    all: BTreeMap<u64, (SessionObjectId, Sealed)>,
    last: u64,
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

    /// Executes a call of the workload. A failed change may have been executed, unless the error excludes that.
    pub async fn execute(&self, call: &Call) -> Ending {
        self.try_execute(call).await.unwrap_or_else(|error| {
            match if let GroupCallError::Failed(failure) = &error { failure.ckr() } else { 0 } {
                CKR_KEY_HANDLE_INVALID | CKR_OBJECT_HANDLE_INVALID => Ending::Absent,
                CKR_FUNCTION_REJECTED | CKR_USER_NOT_LOGGED_IN | CKR_ACTION_PROHIBITED => {
                    Ending::Failed(error.to_string())
                }
                _ => Ending::Unknown(error.to_string()),
            }
        })
    }

    async fn try_execute(&self, call: &Call) -> RequestResult<Ending> {
        let object = ObjectId(call.key.unwrap_or(0));
        match call.op {
            Op::Create => self.create(&call.name, &call.tag).await,
            Op::Find => self.find(&call.name).await,
            Op::Use => self.encrypt(KeyRef::Object(object)).await.map(|_| Ending::Done),
            Op::Read => Ok(read_id(
                self.request(SlotRequest::Read(object), CallClass::Search).await?.record()?.bytes(A::ID),
            )),
            Op::Set => self.write_id(object, &call.tag, &call.text).await,
            Op::Delete => {
                self.change(|change| SlotRequest::Destroy { change, object }).await.map(|_| Ending::Done)
            }
            Op::ReadRegister => Ok(read_register(&self.group_client, object.0).await),
            Op::WriteRegister(number) => self.write_id(object, &call.tag, &number.to_string()).await,
            Op::CompareAndSet(from, to) => {
                let open = match self.session.open_change(self).await {
                    Ok(open) => open,
                    // No request was sent yet.
                    Err(error) => return Ok(Ending::Failed(error.to_string())),
                };
                let request = compare_and_set(call, from, to, open.change);
                self.group_client.call(request, CallClass::Slow).await.answer.map(compared)
            }
            Op::SessionCreate => self.create_session_key().await,
            Op::SessionUse => self.use_session_key(object.0).await,
            Op::SessionEnd => {
                lock(&self.objects).all.remove(&object.0);
                Ok(Ending::Done)
            }
            op => Ok(Ending::Failed(format!("an application makes no {op:?}"))),
        }
    }

    async fn request(&self, request: SlotRequest, class: CallClass) -> RequestResult<Reply> {
        self.session.call(self, class, || request.clone()).await
    }

    async fn change(&self, request: impl Fn(Change) -> SlotRequest) -> RequestResult<Reply> {
        self.session.change(self, |change| Ok(request(change))).await
    }

    async fn create(&self, label: &str, tag: &str) -> RequestResult<Ending> {
        let mut template = Attributes::from([
            (A::TOKEN, V::Bool(true)),
            (A::ENCRYPT, V::Bool(true)),
            (A::DECRYPT, V::Bool(true)),
            (A::LABEL, V::Bytes(label.as_bytes().to_vec())),
            (A::ID, V::Bytes(join_id(tag, "").into_bytes())),
        ]);
        let by = if is_imported(tag) {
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
            KeyRef::Object(id) => Ok(Ending::Keys(vec![id.0])),
            KeyRef::Session { .. } => Err(UnexpectedAnswer.into()),
        }
    }

    async fn create_object(&self, keep: Persistence, by: CreateMethod) -> RequestResult<CreatedObject> {
        let request = |change| SlotRequest::Create { change, keep, by: Box::new(by.clone()) };
        Ok(self.change(request).await?.created()?.pop().ok_or(UnexpectedAnswer)?)
    }

    async fn find(&self, label: &str) -> RequestResult<Ending> {
        let template = Attributes::from([(A::LABEL, V::Bytes(label.as_bytes().to_vec()))]);
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let request = SlotRequest::Find { template: template.clone(), after };
            let mut page = self.request(request, CallClass::Search).await?.found()?;
            if after.is_none() {
                page = self.session.confirm_absence(self, &template, page).boxed().await?;
            }
            let Found { objects, more, .. } = page;
            found.extend(objects.iter().map(|object| object.0));
            after = objects.last().copied();
            if !more || after.is_none() {
                return Ok(Ending::Keys(found));
            }
        }
    }

    async fn write_id(&self, object: ObjectId, tag: &str, value: &str) -> RequestResult<Ending> {
        let id = join_id(tag, value).into_bytes();
        let request = |change| SlotRequest::SetAttributes {
            change,
            key: KeyRef::Object(object),
            attributes: Attributes::from([(A::ID, V::Bytes(id.clone()))]),
        };
        self.change(request).await.map(|_| Ending::Done)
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

    async fn create_session_key(&self) -> RequestResult<Ending> {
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
                Ok(Ending::Keys(vec![number]))
            }
            _ => Err(UnexpectedAnswer.into()),
        }
    }

    async fn use_session_key(&self, key: u64) -> RequestResult<Ending> {
        let Some((name, sealed)) = lock(&self.objects).all.get(&key).cloned() else {
            return Ok(Ending::Absent);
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
        used.map(|_| Ending::Done)
    }
}
