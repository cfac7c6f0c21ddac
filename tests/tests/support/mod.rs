//! Groups whose members run in this process.
#![allow(dead_code, reason = "each test binary uses its part")]

pub mod outsider; // a caller that is not a member

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use cryptoki_sys::CKM_ECDSA;
use keyraft_client::objects::{NewObject, ObjectClient, create_request, created_rows};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{
    AttributeType, AttributeValue, Attributes, ClientId, KeyAlgorithm, LogIndex, Mechanism, MemberId,
    ObjectId, RequestId, ServingRole, UseKind,
};
use keyraft_core::limits;
use keyraft_core::limits::VOTERS_MAX;
use keyraft_custody::admission::{Domain, Invitation};
use keyraft_engine::member;
use keyraft_engine::member::{Engine, InitGroup, MemberConfig, StartError};
use keyraft_engine::raft::Timings;
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, FailureKind, GroupStatus, ObjectRow, OperatorCall, SecretBytes,
    SlotRequest,
};
use keyraft_state::store::Store;
use keyraft_storage::Storage;
use keyraft_tests::eventually;
use keyraft_tests::group::free_port;
use keyraft_token::{ModuleSource, Pin, SlotChoice, TokenConfig, initialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use zeroize::Zeroizing;

const PIN: &str = "1234567890";
const SECRET: &[u8] = b"a domain secret of some length";
const DATA: &[u8] = b"what is signed";
/// The timeout of any operation on a busy machine.
const LONG: Duration = Duration::from_secs(30);

/// A short pause of the machine causes no election.
const TIMINGS: Timings = Timings {
    heartbeat: Duration::from_millis(100),
    election_min: Duration::from_millis(1500),
    election_max: Duration::from_secs(2),
};

/// A creation that can be repeated.
#[derive(Clone)]
pub struct Creation {
    pub request: RequestId,
    pub algorithm: KeyAlgorithm,
    pub label: String,
}

impl Creation {
    pub fn request(&self) -> ClientRequest {
        // Tests only repeat recent requests, and members do not remember older ones.
        let watermark = self.request.sequence.saturating_sub(REPEATED_WITHIN);
        let change = Change { request: self.request, watermark };
        let object = NewObject::Generated(self.algorithm);
        operator(create_request(change, &object, &labelled(&self.label)).expect("is valid"))
    }

    /// The objects in the answer.
    pub fn rows(&self, answer: Answer) -> Vec<ObjectRow> {
        let Answer::Operator { reply, .. } = answer else { panic!("{answer:?}") };
        let object = NewObject::Generated(self.algorithm);
        created_rows(reply.answer, &object, &labelled(&self.label)).expect("are created")
    }
}

fn operator(request: SlotRequest) -> ClientRequest {
    ClientRequest::Operator(Box::new(OperatorCall {
        at: None.into(),
        seen: LogIndex(0),
        request,
        time_left_ms: 0,
    }))
}

/// The template of all objects with a label.
pub fn labelled(label: &str) -> Attributes {
    [(AttributeType::LABEL, AttributeValue::Bytes(label.as_bytes().to_vec()))].into()
}

/// The number of later requests after which one is not repeated any more: half of what members remember for a
/// client.
const REPEATED_WITHIN: u64 = limits::OUTCOMES_PER_CLIENT_MAX as u64 / 2;

/// The result of an operation.
#[derive(Debug)]
pub struct OperationResult {
    pub output: Vec<u8>,
    pub by: MemberId,
}

/// A group: the configurations of its members, and the running ones.
pub struct Group {
    root: tempfile::TempDir,
    configs: BTreeMap<u64, MemberConfig>,
    running: BTreeMap<u64, Engine>,
    sequence: AtomicU64,
}

impl Group {
    pub fn new() -> Self {
        let root = tempfile::tempdir().expect("a folder");
        let mut group =
            Self { root, configs: BTreeMap::new(), running: BTreeMap::new(), sequence: AtomicU64::new(1) };
        group.add_config(1);
        group
    }

    fn token_folder(&self, id: u64) -> PathBuf {
        self.root.path().join(format!("token-{id}"))
    }

    pub fn add_config(&mut self, id: u64) {
        self.create_token(id);
        let listen = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let config = MemberConfig {
            dir: self.root.path().join(format!("member-{id}")),
            name: format!("member-{id}"),
            listen,
            advertise: listen.to_string(),
            socket: self.root.path().join(format!("socket-{id}")),
            socket_users: Vec::new(),
            token: TokenConfig {
                source: ModuleSource::Embedded { dir: self.token_folder(id) },
                slot: SlotChoice::Only,
                pin: Some(Pin::new(PIN.into())),
                residency: None,
                fips: None,
                settings: Default::default(),
            },
            domain: domain(SECRET),
            timings: TIMINGS,
            ports: Vec::new(),
            http_server: None,
            raft_runtime: None,
            monitored_interfaces: Vec::new(),
            address_host: None,
            key_fetcher: None,
            deployment: None,
        };
        self.configs.insert(id, config);
    }

    pub async fn init(&self) {
        let config = &self.configs[&1];
        let storage = Storage::open(&config.dir.join("store")).expect("opens");
        let group = InitGroup { label: "keys".into(), ..InitGroup::default() };
        member::init(config, group, storage.log, storage.store as Arc<dyn Store>).await.expect("a group");
    }

    pub async fn try_start(&mut self, id: u64) -> Result<(), StartError> {
        let config = self.configs[&id].clone();
        let start_time = Clock.now();
        // The previous instance releases the data directory after a moment.
        let storage = loop {
            match Storage::open(&config.dir.join("store")) {
                Ok(storage) => break storage,
                Err(error) if Clock.now().duration_since(start_time) > LONG => panic!("{error}"),
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        };
        let engine = Engine::start(config, storage.log, storage.store as Arc<dyn Store>).await?;
        self.running.insert(id, engine);
        Ok(())
    }

    pub async fn start(&mut self, id: u64) {
        let start_time = Clock.now();
        loop {
            match self.try_start(id).await {
                Ok(()) => return,
                // The token of a killed member is closed in the background.
                Err(error) if Clock.now().duration_since(start_time) > LONG => panic!("member {id}: {error}"),
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }

    pub async fn stop(&mut self, id: u64) {
        self.running.remove(&id).expect("runs").stop().await;
    }

    pub async fn invite(&self) -> String {
        let request = ClientRequest::Invite { life_seconds: 600, serving_role: ServingRole::Active };
        match self.call(1, request).await.expect("invites") {
            Answer::Invitation(text) => text,
            other => panic!("{other:?}"),
        }
    }

    pub async fn try_join(&self, id: u64, invitation: &str) -> Result<(), StartError> {
        let invitation = Invitation::parse(invitation).expect("an invitation");
        member::join(&self.configs[&id], invitation).await.map(drop)
    }

    pub async fn recover(&self, id: u64) {
        let config = &self.configs[&id];
        let storage = Storage::open(&config.dir.join("store")).expect("opens");
        let store = storage.store as Arc<dyn Store>;
        member::rejoin_with_new_token(config, storage.log, store).await.expect("recovers");
    }

    /// A group of `count` members, all in sync.
    pub async fn form(&mut self, count: u64) {
        self.init().await;
        self.start(1).await;
        for id in 2..=count {
            self.add_config(id);
            let invitation = self.invite().await;
            self.try_join(id, &invitation).await.expect("joins");
            self.start(id).await;
        }
        self.wait_in_sync(1, count as usize).await;
    }

    /// Exchanges the tokens of two members.
    pub fn swap_tokens(&mut self, first: u64, second: u64) {
        let first_token = self.configs[&first].token.clone();
        let second_token =
            std::mem::replace(&mut self.configs.get_mut(&second).expect("is configured").token, first_token);
        self.configs.get_mut(&first).expect("is configured").token = second_token;
    }

    /// Imports a key, or a data object without a type, by value.
    pub async fn import(
        &self,
        at: u64,
        algorithm: Option<KeyAlgorithm>,
        extra: &[(AttributeType, bool)],
        value: &[u8],
    ) -> Result<Vec<ObjectRow>, ApiError> {
        let attributes = extra.iter().map(|(a, v)| (*a, AttributeValue::Bool(*v))).collect();
        let value = SecretBytes(Zeroizing::new(value.to_vec()));
        let object = algorithm.map_or(NewObject::Data(value.clone()), |kind| NewObject::Key(kind, value));
        self.objects(at).create(&object, &attributes).await
    }

    /// The objects of the group, through one member.
    pub fn objects(&self, at: u64) -> ObjectClient<&Engine> {
        ObjectClient::new(&self.running[&at], self.sequence.fetch_add(1, Ordering::Relaxed))
    }

    pub fn delete_token(&self, id: u64) {
        std::fs::remove_dir_all(self.token_folder(id)).expect("was there");
    }

    pub fn create_token(&self, id: u64) {
        let source = ModuleSource::Embedded { dir: self.token_folder(id) };
        let label = format!("token-{id}");
        initialize(&source, &label, &Pin::new(PIN.into()), &Pin::new(PIN.into())).expect("a token");
    }

    /// The Unix socket of a member.
    pub fn socket(&self, id: u64) -> PathBuf {
        self.configs[&id].socket.clone()
    }

    pub async fn call(&self, at: u64, request: ClientRequest) -> Result<Answer, ApiError> {
        self.running[&at].call(request).await
    }

    pub async fn status(&self, at: u64) -> GroupStatus {
        match self.call(at, ClientRequest::Status).await.expect("answers") {
            Answer::Status(status) => *status,
            other => panic!("{other:?}"),
        }
    }

    /// Waits during an election.
    pub async fn primary(&self, at: u64) -> u64 {
        eventually(async || self.status(at).await.primary.ok_or(format!("member {at} knows no primary")))
            .await
            .0
    }

    /// Transfers the leadership with a single request.
    pub async fn make_primary(&self, id: u64) {
        self.call(id, ClientRequest::StepDown { to: Some(MemberId(id)) }).await.expect("steps down");
        assert_eq!(self.primary(id).await, id);
    }

    pub async fn wait_in_sync(&self, at: u64, count: usize) {
        let start_time = Clock.now();
        loop {
            let status = self.status(at).await;
            let voters = status.members.iter().filter(|member| member.voter).count();
            if status.members.iter().filter(|member| member.in_sync).count() == count
                && voters >= count.min(VOTERS_MAX)
            {
                return;
            }
            assert!(Clock.now().duration_since(start_time) < LONG, "not {count} in sync: {status:#?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn request(&self) -> RequestId {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        RequestId { client: ClientId { born: LogIndex(1), nonce: 7 }, sequence }
    }

    pub async fn creation(&self, algorithm: KeyAlgorithm, label: &str) -> Creation {
        Creation { request: self.request(), algorithm, label: label.into() }
    }

    pub async fn create_with(&self, at: u64, creation: &Creation) -> Result<Vec<ObjectRow>, ApiError> {
        Ok(creation.rows(self.call(at, creation.request()).await?))
    }

    pub async fn create(
        &self,
        at: u64,
        algorithm: KeyAlgorithm,
        label: &str,
    ) -> Result<Vec<ObjectRow>, ApiError> {
        self.create_with(at, &self.creation(algorithm, label).await).await
    }

    pub async fn delete(&self, at: u64, objects: &[ObjectId]) -> Result<(), ApiError> {
        let client = self.objects(at);
        for object in objects {
            client.delete(*object).await?;
        }
        Ok(())
    }

    /// The labels of all objects, according to a member.
    pub async fn labels(&self, at: u64) -> Vec<String> {
        let objects = self.objects(at).at(Some(MemberId(at)));
        // A search waits only a second for the end of an election. Real clients repeat it too.
        let (rows, _) = eventually(async || match objects.list(&Attributes::new(), usize::MAX).await {
            Err(failure) if failure.kind == FailureKind::NoQuorum => Err(failure.to_string()),
            listed => Ok(listed.expect("lists")),
        })
        .await;
        let label = |row: &ObjectRow| row.bytes(AttributeType::LABEL).unwrap_or_default().to_vec();
        rows.iter().map(|row| String::from_utf8(label(row)).expect("is text")).collect()
    }

    /// Signs with an EC key.
    pub async fn sign(
        &self,
        at: u64,
        object: ObjectId,
        by: Option<u64>,
    ) -> Result<OperationResult, ApiError> {
        self.use_key(at, object, UseKind::Sign, CKM_ECDSA, digest(), by).await
    }

    pub async fn use_key(
        &self,
        at: u64,
        object: ObjectId,
        kind: UseKind,
        mechanism: u64,
        data: Vec<u8>,
        by: Option<u64>,
    ) -> Result<OperationResult, ApiError> {
        let objects = self.objects(at).at(by.map(MemberId));
        let (output, by) =
            objects.use_key(object, kind, Mechanism::plain(mechanism), SecretBytes(data.into())).await?;
        Ok(OperationResult { output: output.0.to_vec(), by: by.expect("operators learn the member") })
    }
}

fn digest() -> Vec<u8> {
    aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, DATA).as_ref().to_vec()
}

fn domain(secret: &[u8]) -> Domain {
    Domain::new("home", Zeroizing::new(secret.to_vec())).expect("a domain")
}

/// Verifies a P-256 signature outside of the tokens with the public key's record.
pub fn verify_outside(public: &ObjectRow, signature: &[u8]) {
    let Some(AttributeValue::Bytes(point)) = public.attributes.get(&AttributeType::EC_POINT) else {
        panic!("a public key has its point");
    };
    // A DER OCTET STRING with 65 bytes.
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, &point[2..]).verify(DATA, signature).expect("verifies");
}

/// Signs with a private key, and verifies with the public one, both inside and outside of the tokens.
pub async fn sign_and_verify(group: &Group, at: u64, pair: &[ObjectRow]) {
    let signature = group.sign(at, pair[0].object, None).await.expect("signs").output;
    verify_outside(&pair[1], &signature);
    let verify = UseKind::Verify(signature);
    group.use_key(at, pair[1].object, verify, CKM_ECDSA, digest(), None).await.expect("verifies");
}
