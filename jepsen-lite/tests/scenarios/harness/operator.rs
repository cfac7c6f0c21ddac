//! Requests at the socket of one member. Each is sent once, so no retry hides a refusal.

use super::group::Group;
use cryptoki_sys::CKM_AES_ECB;
use keyraft_client::objects::{NewObject, ObjectClient, SendRequest};
use keyraft_core::codec::{decode, encode};
use keyraft_core::domain::{
    AttributeType, AttributeValue, Attributes, ClientId, Generation, GroupOption, KeyAlgorithm, LogIndex,
    Mechanism, MemberId, Name, ObjectId, PartitionChange, PartitionSettings, RequestId, ServingRole, UseKind,
};
use keyraft_core::limits::{FRAME_MAX_BYTES, OVERALL};
use keyraft_engine::transport::{Caller, random_bytes};
use keyraft_jepsen_lite::sim::parts::{Network, OUTSIDE, Route};
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, FailureKind, GroupStatus, MemberStatus, Operation, OperatorCall,
    Request, Response, Role, SecretBytes, SlotAnswer, SlotCall, SlotRequest, Ticket,
};

/// The keys of most scenarios.
pub const AES: NewObject = NewObject::Generated(KeyAlgorithm::Aes { bits: 256 });
/// One block of AES.
pub const BLOCK: &str = "sixteen bytes ..";

/// Runs one call of an operator at a member.
macro_rules! at {
    ($group:expr, $member:expr, |$objects:ident| $call:expr) => {{
        let $objects = $group.socket($member).objects();
        $group.run(async move { $call.await })
    }};
}
pub(crate) use at;

pub fn name(text: &str) -> Name {
    text.parse().expect("is a name")
}

pub fn secret(text: &str) -> SecretBytes {
    SecretBytes(text.as_bytes().to_vec().into())
}

pub fn labelled(label: &str) -> Attributes {
    [(AttributeType::LABEL, AttributeValue::Bytes(label.into()))].into()
}

pub fn random() -> u64 {
    u64::from_le_bytes(random_bytes().expect("are simulated"))
}

/// The id of a change that a scenario repeats.
pub fn change_id(sequence: u64) -> Change {
    Change { request: RequestId { client: ClientId { born: LogIndex(1), nonce: 7 }, sequence }, watermark: 0 }
}

pub fn operator_call(request: SlotRequest) -> ClientRequest {
    ClientRequest::Operator(Box::new(OperatorCall {
        at: None.into(),
        seen: LogIndex(0),
        request,
        time_left_ms: 0,
    }))
}

/// The first attempt of an application's call.
pub fn first_attempt(ticket: Option<&Ticket>, request: SlotRequest) -> SlotCall {
    SlotCall { ticket: ticket.cloned(), tries: 1, ..SlotCall::new(request) }
}

/// Encrypts [`BLOCK`]. An operator also learns which member did it.
pub async fn encrypt(
    objects: &ObjectClient<impl SendRequest>,
    key: ObjectId,
) -> Result<(Vec<u8>, Option<MemberId>), ApiError> {
    let (output, by) =
        objects.use_key(key, UseKind::Encrypt, Mechanism::plain(CKM_AES_ECB), secret(BLOCK)).await?;
    Ok((output.0.to_vec(), by))
}

/// The socket of a member, which no cut affects. Its futures are for [`Group::spawn`].
#[derive(Clone)]
pub struct Socket(Network, usize);

impl SendRequest for Socket {
    async fn send(&self, request: ClientRequest) -> Result<Answer, ApiError> {
        let (caller, connection) =
            (Caller::Local { uid: 0, pid: None, is_operator: true }, self.0.connection());
        let route =
            Route { from: OUTSIDE - 1, to: self.1, caller, cert_subject: None, proof: None, connection };
        let request = encode(&Request::Client(request)).expect("encodes");
        let answer = self.0.call(route, request, 2 * OVERALL, true).await?;
        match decode(&answer, FRAME_MAX_BYTES).expect("decodes") {
            Response::Client(answer) => Ok(answer),
            Response::Failed(failure) => Err(failure),
            other => panic!("{other:?}"),
        }
    }
}

impl Socket {
    pub fn objects(self) -> ObjectClient<Self> {
        ObjectClient::new(self, random())
    }

    pub async fn call(self, request: ClientRequest) -> Result<Answer, ApiError> {
        self.send(request).await
    }

    pub async fn slot(self, call: SlotCall) -> Result<SlotAnswer, ApiError> {
        match self.send(ClientRequest::Slot(Box::new(call))).await? {
            Answer::Slot(reply) => Ok(reply.answer),
            other => panic!("{other:?}"),
        }
    }

    /// The error is a CKR_ constant.
    pub async fn login(self, role: Role, pin: &str, attempt: u64) -> Result<Ticket, u64> {
        let request = SlotRequest::Login { role, pin: secret(pin), attempt: change_id(attempt).request };
        match self.slot(first_attempt(None, request)).await.map_err(|failure| failure.ckr())? {
            SlotAnswer::Ticket(ticket) => Ok(ticket),
            other => panic!("{other:?}"),
        }
    }

    pub async fn create(self, label: String) -> Result<ObjectId, ApiError> {
        Ok(self.objects().create(&AES, &labelled(&label)).await?[0].object)
    }

    pub async fn delete(self, key: ObjectId) -> Result<(), ApiError> {
        self.objects().delete(key).await
    }

    /// Encrypts with this member's own token.
    pub async fn use_key(self, key: ObjectId) -> Result<Vec<u8>, FailureKind> {
        let member = self.0.member_at(self.1);
        let (output, by) = encrypt(&self.objects().at(member), key).await.map_err(|failure| failure.kind)?;
        assert_eq!(by, member);
        Ok(output)
    }
}

impl Group {
    pub fn socket(&self, member: usize) -> Socket {
        Socket(self.simulation.network.clone(), member)
    }

    pub fn call(&mut self, at: usize, request: ClientRequest) -> Result<Answer, ApiError> {
        self.run(self.socket(at).call(request))
    }

    pub fn slot(&mut self, at: usize, call: SlotCall) -> Result<SlotAnswer, ApiError> {
        self.run(self.socket(at).slot(call))
    }

    #[track_caller]
    pub fn status(&mut self, at: usize) -> GroupStatus {
        match self.call(at, ClientRequest::Status) {
            Ok(Answer::Status(status)) => *status,
            other => panic!("{other:?}"),
        }
    }

    /// The status of a member, according to the one at `at`.
    #[track_caller]
    pub fn member_status(&mut self, at: usize, member: usize) -> MemberStatus {
        self.status(at).members.into_iter().find(|row| row.member == self.id(member)).expect("is a member")
    }

    /// The primary, according to a member.
    #[track_caller]
    pub fn primary(&mut self, at: usize) -> Option<usize> {
        self.status(at).primary.map(|member| self.index(member))
    }

    /// Starts a member, and waits until it answers.
    pub fn restart(&mut self, member: usize) {
        self.start(member);
        self.wait_until(|group| group.call(member, ClientRequest::Status).is_ok());
    }

    /// Makes a change, and waits until all running members have applied it.
    #[track_caller]
    pub fn change(&mut self, request: ClientRequest) {
        self.call(self.running()[0], request).expect("is executed");
        for member in self.running() {
            self.call(member, ClientRequest::StatusAtReadIndex).expect("is applied");
        }
    }

    #[track_caller]
    pub fn set(&mut self, option: GroupOption) {
        self.change(ClientRequest::SetOption(option));
    }

    #[track_caller]
    pub fn set_role(&mut self, member: usize, serving_role: ServingRole) {
        self.change(ClientRequest::SetServingRole { member: self.id(member), serving_role });
    }

    pub fn try_change_partition(&mut self, partition: &str, change: PartitionChange) -> Result<(), ApiError> {
        let name = name(partition);
        at!(self, 0, |objects| objects.change_partition(&name, change))
    }

    #[track_caller]
    pub fn change_partition(&mut self, partition: &str, change: PartitionChange) {
        self.try_change_partition(partition, change).expect("is changed");
    }

    /// Keeps the deleted objects of `default` for this time.
    #[track_caller]
    pub fn keep_deleted(&mut self, time: std::time::Duration) {
        let settings = PartitionSettings { keep_deleted_seconds: Some(time.as_secs()), ..Default::default() };
        self.change_partition("default", PartitionChange::Set(settings));
    }

    /// Begins a rotation, and returns the generation that it replaces.
    #[track_caller]
    pub fn rotate(&mut self, at: usize) -> Generation {
        let after = self.status(0).smk.current;
        self.call(at, ClientRequest::RotateSmk { after }).expect("rotates");
        after
    }

    #[track_caller]
    pub fn remove(&mut self, at: usize, member: usize) {
        self.call(at, ClientRequest::RemoveMember(self.id(member))).expect("is removed");
    }

    /// Transfers the leadership with a single request.
    #[track_caller]
    pub fn make_primary(&mut self, member: usize) {
        self.call(member, ClientRequest::StepDown { to: Some(self.id(member)) }).expect("steps down");
        assert_eq!(self.primary(member), Some(member));
    }

    #[track_caller]
    pub fn invite(&mut self, at: usize) -> String {
        match self.call(at, ClientRequest::Invite { life_seconds: 600, serving_role: ServingRole::Active }) {
            Ok(Answer::Invitation(text)) => text,
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    pub fn create(&mut self, at: usize, label: &str) -> ObjectId {
        self.run(self.socket(at).create(label.into())).expect("is created")
    }

    #[track_caller]
    pub fn delete(&mut self, at: usize, key: ObjectId) {
        self.run(self.socket(at).delete(key)).expect("is deleted");
    }

    /// Encrypts with a member's own token.
    pub fn use_at(&mut self, member: usize, key: ObjectId) -> Result<Vec<u8>, FailureKind> {
        self.run(self.socket(member).use_key(key))
    }

    /// Asks a member to use a key, and returns the one that did it.
    pub fn use_through(&mut self, at: usize, key: ObjectId) -> Result<usize, FailureKind> {
        let objects = self.socket(at).objects();
        let (_, by) =
            self.run(async move { encrypt(&objects, key).await }).map_err(|failure| failure.kind)?;
        Ok(self.index(by.expect("operators learn the member")))
    }

    /// Asserts that all running members use these keys right now, with equal results.
    #[track_caller]
    pub fn assert_usable(&mut self, keys: &[ObjectId]) {
        for key in keys {
            let uses = self.running().into_iter().map(|member| self.socket(member).use_key(*key));
            let results = self.run(futures::future::join_all(uses));
            assert!(
                results.iter().all(|result| result.is_ok() && *result == results[0]),
                "{key}: {results:?}"
            );
        }
    }

    /// The objects that a member finds.
    pub fn find(&mut self, at: usize, template: Attributes) -> Result<Vec<ObjectId>, FailureKind> {
        let objects = self.socket(at).objects().at(Some(self.id(at)));
        let found = self.run(async move { objects.find(&template, None).await });
        found.map(|(objects, _)| objects).map_err(|failure| failure.kind)
    }

    /// Asserts that all running members find exactly these keys, and that their tokens hold no others.
    #[track_caller]
    pub fn assert_keys(&mut self, keys: &[ObjectId]) {
        for member in self.running() {
            assert_eq!(self.find(member, Attributes::new()).as_deref(), Ok(keys), "at {member}");
            assert_eq!(Vec::from_iter(self.machine(member).token.copies()), keys, "in token {member}");
        }
    }

    /// The last calls of applications to the members that this one reaches.
    #[track_caller]
    pub fn operations(&mut self, at: usize, last: usize) -> Vec<Operation> {
        match self.call(at, ClientRequest::Explain { client: None, last: last as u32 }) {
            Ok(Answer::Operations { rows, .. }) => rows,
            other => panic!("{other:?}"),
        }
    }
}
