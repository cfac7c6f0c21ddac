//! What a client may do: quotas, logins by certificate, and attacks on PINs and tickets. The attackers do not use
//! the module, which would refuse some of their requests itself.

use super::audit::wait_for_record;
use cryptoki_sys::{CKO_DATA, CKR_DEVICE_MEMORY, CKR_PIN_INCORRECT, CKR_PIN_LOCKED, CKR_USER_NOT_LOGGED_IN};
use futures::{StreamExt, stream};
use keyraft_client::operator_folder::{AUTHORITY, CERTIFICATE, KEY};
use keyraft_client::{CallError, Connection, Credentials};
use keyraft_core::clock::Clock;
use keyraft_core::codec;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, ClientId, ClusterEpoch, LogIndex, ObjectId, PartitionId,
    Principal, RequestId,
};
use keyraft_core::events::Event;
use keyraft_core::limits::{CONNECTIONS_EACH_APPLICATION_MAX, PIN_TRIES_MAX};
use keyraft_custody::envelope::EnvelopeKey;
use keyraft_engine::audit::Outcome;
use keyraft_engine::envelope::EnvelopeKeys;
use keyraft_engine::member::data_dir;
use keyraft_engine::raft::read_surviving_log;
use keyraft_engine::virtual_slot::pin::PinVerifier;
use keyraft_engine::virtual_slot::ticket::with_proof;
use keyraft_protocol::{
    Answer, ApiError, Change, ClientRequest, CreateMethod, FailureKind, KeyRef, Persistence, PinMark,
    RetryAdvice, Role, SecretBytes, SlotAnswer, SlotCall, SlotRequest, Ticket,
};
use keyraft_state::store::Store;
use keyraft_storage::Storage;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::{PIN, StepRunner, Target, check_success, finish, module, set_user_pin};
use keyraft_tests::commands::run_json;
use keyraft_tests::group::Member;
use keyraft_tests::logs::wait_logged;
use keyraft_tests::search::SecretPatterns;
use keyraft_tests::test_application::TestApplication;
use keyraft_tests::token::open_embedded;
use keyraft_tests::{Group, POLL_INTERVAL, STEP_LIMIT, eventually};
use serde_json::Value;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A client with a certificate that sends its own requests to the first member.
#[derive(Clone)]
struct Client {
    dir: PathBuf,
    address: String,
    credentials: Credentials,
    ticket: Option<Ticket>,
}

impl Client {
    async fn add(group: &Group, name: &str) -> Self {
        let dir = group.path(&format!("client-{name}-{}", change().request.sequence));
        let added = run_json(group, &format!("client add {name} --out {}", dir.display())).await;
        let [certificate, key, authority] =
            [CERTIFICATE, KEY, AUTHORITY].map(|file| std::fs::read(dir.join(file)).expect("was written"));
        let credentials = Credentials::from_pem(&certificate, &key, &authority).expect("are valid");
        Self {
            dir,
            address: added["members"][0].as_str().expect("an address").into(),
            credentials,
            ticket: None,
        }
    }

    fn connect(&self) -> Result<Connection, CallError> {
        Connection::open_remote(&self.address, &self.credentials, STEP_LIMIT)
    }

    fn request(&self, request: SlotRequest) -> ClientRequest {
        ClientRequest::Slot(Box::new(SlotCall {
            ticket: self.ticket.clone(),
            tries: 1,
            ..SlotCall::new(request)
        }))
    }

    /// Repeats a request until its result is final.
    fn call(&self, request: SlotRequest) -> Result<SlotAnswer, u64> {
        let (request, end) = (self.request(request), Clock.now() + STEP_LIMIT * 2);
        loop {
            match self.connect().and_then(|mut connection| connection.call(&request, STEP_LIMIT)) {
                Ok(Answer::Slot(reply)) => return Ok(reply.answer),
                Err(CallError::Failed(error)) if error.retry_advice() == RetryAdvice::Fail => {
                    return Err(error.ckr());
                }
                other => assert!(Clock.now() < end, "{other:?}"),
            }
            std::thread::sleep(POLL_INTERVAL * 10);
        }
    }

    fn login(&mut self, role: Role, pin: &str) -> Result<(), u64> {
        match self.call(SlotRequest::Login { role, pin: secret(pin), attempt: change().request })? {
            SlotAnswer::Ticket(ticket) => self.ticket = Some(ticket),
            other => panic!("no ticket: {other:?}"),
        }
        Ok(())
    }

    fn create(&self, bytes: usize) -> Result<ObjectId, u64> {
        match self.call(create_public_data(bytes))? {
            SlotAnswer::Created(created) => match created[0].key {
                KeyRef::Object(object) => Ok(object),
                KeyRef::Session { .. } => panic!("a session object"),
            },
            other => panic!("no object: {other:?}"),
        }
    }

    fn set_label(&self, object: ObjectId, bytes: usize) -> Result<(), u64> {
        let attributes = [(A::LABEL, V::Bytes(vec![b'x'; bytes]))].into();
        self.call(SlotRequest::SetAttributes { change: change(), key: KeyRef::Object(object), attributes })
            .map(drop)
    }

    fn destroy(&self, object: ObjectId) -> Result<(), u64> {
        self.call(SlotRequest::Destroy { change: change(), object }).map(drop)
    }

    /// A program that loads the module as this client.
    fn start_application(&self) -> TestApplication {
        TestApplication::with_config(&self.dir.join("client.toml"))
    }
}

fn secret(text: &str) -> SecretBytes {
    SecretBytes(text.as_bytes().to_vec().into())
}

fn change() -> Change {
    static SEQUENCE: AtomicU64 = AtomicU64::new(1);
    let sequence = SEQUENCE.fetch_add(1, Ordering::Relaxed);
    Change {
        request: RequestId { client: ClientId { born: LogIndex(1), nonce: sequence }, sequence },
        watermark: sequence,
    }
}

fn create_public_data(bytes: usize) -> SlotRequest {
    let template = [
        (A::CLASS, V::Number(CKO_DATA)),
        (A::TOKEN, V::Bool(true)),
        (A::PRIVATE, V::Bool(false)),
        (A::VALUE, V::Bytes(vec![7; bytes])),
    ];
    let by = Box::new(CreateMethod::Create { template: template.into() });
    SlotRequest::Create { change: change(), keep: Persistence::Replicated, by }
}

async fn used_objects(group: &Group, client: &str) -> Value {
    run_json(group, "client quota list").await["quotas"][client]["used"]["objects"].clone()
}

/// Opens connections until the member refuses one, and returns them with true. On a slow machine, an earlier one counts as
/// idle by then and gives way: then the result is false.
fn open_all(
    client: &Client,
    connect: impl Fn() -> Result<Connection, CallError>,
    expected: usize,
) -> (Vec<Connection>, bool) {
    let (mut open, end) = (Vec::new(), Clock.now() + STEP_LIMIT);
    loop {
        match connect() {
            Ok(connection) => open.push(connection),
            // Before that, the member may still count a connection that was closed.
            Err(CallError::Failed(ApiError { kind: FailureKind::Busy, .. })) if open.len() == expected => {
                return (open, true);
            }
            Err(error) => assert!(Clock.now() < end, "{error} after {} connections", open.len()),
        }
        if open.len() > expected {
            open.retain_mut(|connection| {
                connection.call(&client.request(SlotRequest::Info), STEP_LIMIT).is_ok()
            });
            assert_eq!(open.len(), expected, "exactly so many connections are served");
            return (open, false);
        }
    }
}

#[tokio::test]
async fn client_changes_nothing_without_a_login_or_beyond_its_quotas() {
    let mut group = Group::form(&[Embedded]).await;
    set_user_pin(&group).await;
    let (mut web, mut other) = (Client::add(&group, "web").await, Client::add(&group, "other").await);
    other.login(Role::User, PIN).expect("logs in");
    let foreign = other.create(10).expect("is created");

    for result in [web.create(10).map(drop), web.set_label(foreign, 1), web.destroy(foreign)] {
        assert_eq!(result, Err(CKR_USER_NOT_LOGGED_IN));
    }
    wait_logged(&group.members, &[Event::ChangeWithoutLogin.code(), "client:web"]).await;
    assert_eq!(group.status(0).await.objects, 1);
    run_json(&group, "option set login_for_changes optional").await;
    let own = web.create(10).expect("needs no login");
    run_json(&group, "option set login_for_changes required").await;

    web.login(Role::User, PIN).expect("logs in");
    run_json(&group, "client quota set web --bytes 250").await;
    for result in [web.create(250).map(drop), web.set_label(own, 250), web.set_label(foreign, 250)] {
        assert_eq!(result, Err(CKR_DEVICE_MEMORY));
    }
    wait_logged(&group.members, &[Event::QuotaReached.code(), "quota of 250 bytes"]).await;
    run_json(&group, "client quota set web --objects 4 --bytes 5000").await;
    let results = std::thread::scope(|scope| {
        [(); 12].map(|()| scope.spawn(|| web.create(10))).map(|thread| thread.join().expect("ends"))
    });
    assert_eq!(results.iter().filter_map(|result| result.err()).collect::<Vec<_>>(), [CKR_DEVICE_MEMORY; 9]);

    group.kill(0);
    group.start(0).await;
    group.wait_in_sync().await;
    assert_eq!(used_objects(&group, "client:web").await, 4);
    assert_eq!(web.create(10), Err(CKR_DEVICE_MEMORY));
    other.create(5000).expect("has its own quotas");
    other.destroy(own).expect("is destroyed");
    web.create(10).expect("fits again");

    run_json(&group, "client quota set --default --objects 0").await;
    assert_eq!(other.create(10), Err(CKR_DEVICE_MEMORY));
    run_json(&group, "key create ec:p256 --label by-operator").await;
    run_json(&group, "client quota reset --default").await;
    other.create(10).expect("has the initial quota");
    assert_eq!(group.status(0).await.objects, 9);
}

#[tokio::test]
async fn client_that_takes_all_its_connections_and_calls_locks_nobody_out() {
    let group = Group::form(&[Embedded]).await;
    let (web, other) = (Client::add(&group, "web").await, Client::add(&group, "other").await);
    run_json(&group, "client quota set web --connections 3 --calls 5").await;
    let mut tries = (0..10).map(|_| open_all(&web, || web.connect(), 3));
    let (mut remote, _) = tries.find(|(_, is_refused)| *is_refused).expect("a fourth one is refused");
    wait_logged(&group.members, &[Event::ConnectionRefused.code(), "3 connections of client 'web'"]).await;
    // These applications run as the same user as the operator.
    let socket = group.members[0].dir.join("sock");
    let (mut local, _) =
        open_all(&web, || Connection::open(&socket, STEP_LIMIT), CONNECTIONS_EACH_APPLICATION_MAX);
    let user = format!("uid:{}", rustix::process::geteuid().as_raw());
    run_json(&group, &format!("client quota set {user} --calls 5")).await;
    run_json(&group, "key create ec:p256 --label by-operator").await;
    other.call(SlotRequest::Info).expect("is served");

    for (connection, name) in [(&mut remote[0], "client:web"), (&mut local[0], user.as_str())] {
        let start = Clock.now();
        for _ in 0..15 {
            connection.call(&web.request(SlotRequest::Info), STEP_LIMIT).expect("is only delayed");
        }
        assert!(start.elapsed() >= Duration::from_secs(2), "5 calls at once, then 5 per second");
        wait_logged(&group.members, &[Event::QuotaReached.code(), name]).await;
    }
}

/// OpenSC, OpenSSL, GnuTLS and OpenSSH use a private key.
fn run_programs_without_a_pin(group: &Group, client: &Client) {
    let environment = vec![("KEYRAFT_CONFIG".into(), client.dir.join("client.toml").display().to_string())];
    let target = Target { environment, ..Target::group("a client with a certificate", group) };
    let (runner, module) = (StepRunner::new(&target), module().display().to_string());
    let run = |program: &str, arguments: &str| {
        let mut command = runner.command(program);
        command.env("PKCS11_MODULE_PATH", &module).args(runner.arguments(arguments));
        finish(command).and_then(check_success).unwrap_or_else(|error| panic!("{program}: {error}")).stdout
    };
    let key = "pkcs11:token=test;object=tls";
    run("pkcs11-tool", &format!("--module {module} -l -k --key-type EC:prime256v1 --id 01 --label tls"));
    runner.file("data", "what is signed");
    run("openssl", &format!("dgst -engine pkcs11 -keyform engine -sha256 -sign {key} -out @signature @data"));
    run("p11tool", &format!("--provider {module} --login --test-sign {key}"));
    runner.file("ca.pub", run("ssh-keygen", &format!("-D {module}")));
    run("ssh-keygen", &format!("-s @ca.pub -D {module} -I id @ca.pub"));
}

#[tokio::test]
async fn certificate_replaces_the_pin_only_for_the_chosen_client_and_only_as_the_user() {
    let group = Group::form(&[Embedded]).await;
    let (mut web, mut other) = (Client::add(&group, "web").await, Client::add(&group, "other").await);
    run_json(&group, "client set web --login certificate").await;
    assert_eq!(run_json(&group, "client list").await["clients"][1]["login"], "certificate");
    run_programs_without_a_pin(&group, &web);

    web.login(Role::User, "a placeholder").expect("logs in");
    set_user_pin(&group).await;
    run_json(&group, &format!("pin set --role so --pin-file {}", group.path("so-pin").display())).await;
    web.create(1).expect("a new PIN does not end this login");
    assert_eq!(web.login(Role::SecurityOfficer, ""), Err(CKR_PIN_INCORRECT));
    let set_pin = SlotRequest::SetPin { change: change(), old: secret("unknown"), new: secret("stolen") };
    assert_eq!(web.call(set_pin).err(), Some(CKR_PIN_INCORRECT));
    let ticket = web.ticket.clone().expect("is logged in");
    let officer =
        Client { ticket: Some(Ticket { role: Role::SecurityOfficer, ..ticket.clone() }), ..web.clone() };
    let init_pin = SlotRequest::InitPin { change: change(), pin: secret("stolen") };
    assert_eq!(officer.call(init_pin).err(), Some(CKR_USER_NOT_LOGGED_IN));
    wait_logged(&group.members, &[Event::TicketNotVerified.code(), "client:web"]).await;

    assert_eq!(other.login(Role::User, ""), Err(CKR_PIN_INCORRECT));
    other.login(Role::User, PIN).expect("the PIN is unchanged");
    for forged in [ticket.clone(), Ticket { pin: None, ..other.ticket.clone().expect("is logged in") }] {
        other.ticket = Some(forged);
        assert_eq!(other.create(1), Err(CKR_USER_NOT_LOGGED_IN));
    }

    run_json(&group, "client set web --login pin").await;
    assert_eq!(web.create(1), Err(CKR_USER_NOT_LOGGED_IN));
    run_json(&group, "client set web --login certificate").await;
    run_json(&group, "client remove web").await;
    let successor = Client { ticket: Some(ticket), ..Client::add(&group, "web").await };
    assert_eq!(successor.create(1), Err(CKR_USER_NOT_LOGGED_IN));
    assert_eq!(group.status(0).await.objects, 3);
}

#[tokio::test]
async fn login_by_certificate_is_recorded_although_the_client_sends_none() {
    let group = Group::form(&[Embedded]).await;
    let mut web = Client::add(&group, "web").await;
    run_json(&group, "client set web --login certificate").await;
    let who = Principal("client:web".into());
    web.ticket = Some(Ticket { client: change().request.client, who, role: Role::User, pin: None });
    let mut connection = web.connect().expect("connects");
    for _ in 0..2 {
        connection.call(&web.request(create_public_data(1)), STEP_LIMIT).expect("is logged in");
    }
    assert_eq!(wait_for_record(&group, "client:web", "login", Outcome::Ok).await, 1);
}

/// What the token and the store of a stopped member reveal about the user's PIN.
async fn steal_pin_hash(member: &Member) -> (EnvelopeKeys, PinVerifier) {
    let identity = data_dir::load(&member.data()).expect("has an identity");
    let (token, keys) = (open_embedded(member, identity.group).await, EnvelopeKeys::default());
    for stored in &identity.generations {
        let key = token.decrypt(&stored.locked_envelope_key).await.expect("its token decrypts it");
        keys.insert(stored.generation, EnvelopeKey::from_bytes(key[..].try_into().expect("32 bytes")));
    }
    token.close().await;
    let Storage { mut log, store, .. } = Storage::open(&member.data()).expect("opens");
    let store: Arc<dyn Store> = store;
    let state = read_surviving_log(&mut log, &store).await.expect("is read").state;
    let hash = state.pins().pin(Role::User).hash.as_ref().expect("is set");
    let verifier = PinVerifier::open(&keys, (PartitionId::DEFAULT, Role::User), hash).expect("is decrypted");
    (keys, verifier)
}

async fn wait_for_only_generation(group: &Group, generation: u32) {
    eventually(async || match &group.status(0).await.smk.generations[..] {
        [only] if only.generation.0 >= generation => Ok(()),
        live => Err(format!("{live:?}")),
    })
    .await;
}

#[tokio::test]
async fn removed_member_forges_no_login_and_an_idle_application_keeps_its_own() {
    let mut group = Group::form(&[Embedded; 3]).await;
    set_user_pin(&group).await;
    let (web, mut thief) = (Client::add(&group, "web").await, Client::add(&group, "thief").await);
    group.wait_applied().await;
    let mut idle = web.start_application();
    let session = idle.login();
    let key = idle.request_ok(&format!("ec {session} token idle"));
    group.json(2, &["client", "list"]).await;
    group.stop(2).await;
    let (keys, verifier) = steal_pin_hash(&group.members[2]).await;
    let clear = codec::encode(&verifier).expect("encodes");
    let found = SecretPatterns::of(&clear[clear.len() - 32..]).find_in_folder(&group.members[2].dir);
    assert!(found.files > 0 && found.hits.is_empty(), "the hash can be read without the token: {found:?}");
    let forge = |pin: &str, version| {
        let who = Principal("client:thief".into());
        let ticket = Ticket { client: change().request.client, who, role: Role::User, pin: None };
        let (mark, key) =
            (PinMark { epoch: ClusterEpoch(1), version }, verifier.derive_key(&secret(pin)).expect("hashes"));
        Some(
            with_proof(&keys, PartitionId::DEFAULT, ticket, mark, &verifier, &key)
                .expect("has the old ticket key"),
        )
    };

    run_json(&group, "member remove m3 --machine off").await;
    run_json(&group, "client list").await;
    thief.ticket = forge("a guess", 2);
    let refused = thief.connect().expect("is a client").call(&thief.request(SlotRequest::Renew), STEP_LIMIT);
    assert!(
        matches!(&refused, Err(CallError::Failed(error)) if error.kind == FailureKind::NotInSync),
        "{refused:?}"
    );
    thief.ticket = forge("a guess", 1);
    assert_eq!(thief.create(1), Err(CKR_USER_NOT_LOGGED_IN));
    wait_logged(&group.members, &[Event::TicketNotVerified.code(), "client:thief"]).await;
    assert_eq!(group.status(0).await.objects, 2);
    thief.ticket = forge(PIN, 1);
    thief.create(1).expect("nothing but the PIN was missing");

    wait_for_only_generation(&group, 2).await;
    run_json(&group, "smk rotate").await;
    wait_for_only_generation(&group, 3).await;
    // 40 days later, and without the retired keys in memory.
    for member in 0..2 {
        group.kill(member);
        group.members[member].clock = Some("+40d");
        group.spawn(member);
    }
    group.wait_members_report(&[0, 1], 2).await;
    idle.request_ok(&format!("sign {session} {key}"));
    idle.request_ok(&format!("aes {session} token later"));
    assert_eq!(used_objects(&group, "client:web").await, 3);
    assert_eq!(thief.login(Role::User, "a guess"), Err(CKR_PIN_INCORRECT));
    thief.login(Role::User, PIN).expect("the hash has survived its first envelope key");
}

/// One attacker guesses until it is locked. `KEYRAFT_PIN_STORM_GUESSES` sets the guesses of the 100 others.
#[tokio::test]
async fn others_are_served_during_a_pin_storm_from_100_clients() {
    let guesses = keyraft_tests::number_from_env("KEYRAFT_PIN_STORM_GUESSES", 2);
    let group = Group::form(&[Embedded; 3]).await;
    set_user_pin(&group).await;
    let guess = |mut client: Client, guesses: u32| {
        std::thread::spawn(move || {
            for guess in 0..guesses {
                let expected = if guess < PIN_TRIES_MAX { CKR_PIN_INCORRECT } else { CKR_PIN_LOCKED };
                assert_eq!(client.login(Role::User, &format!("{guess:04}")), Err(expected));
            }
            client
        })
    };
    let (persistent, web) = (Client::add(&group, "persistent").await, Client::add(&group, "web").await);
    group.wait_applied().await;
    let mut application = web.start_application();
    let session = application.login();
    let key = application.request_ok(&format!("ec {session} token served"));
    let persistent = guess(persistent, PIN_TRIES_MAX);
    let names: Vec<String> = (0..100).map(|number| format!("attacker-{number}")).collect();
    let attackers: Vec<Client> =
        stream::iter(&names).map(|name| Client::add(&group, name)).buffered(4).collect().await;
    // Afterwards the first member knows all of them.
    run_json(&group, "client list").await;

    let storm: Vec<_> = attackers.into_iter().map(|client| guess(client, guesses)).collect();
    let (mut rounds, mut slowest) = (0, Duration::ZERO);
    while rounds == 0 || storm.iter().any(|thread| !thread.is_finished()) {
        let start = Clock.now();
        application.request_ok(&format!("logout {session}"));
        application.request_ok(&format!("login {session}"));
        application.request_ok(&format!("sign {session} {key}"));
        application.request_ok(&format!("aes {session} token round-{rounds}"));
        (rounds, slowest) = (rounds + 1, slowest.max(start.elapsed()));
        run_json(&group, "client quota list").await;
    }
    println!("{rounds} rounds of login, signature and new key during the storm, the slowest in {slowest:?}");
    for thread in storm {
        thread.join().expect("every guess is refused");
    }

    let mut locked = persistent.join().expect("every guess is refused");
    wait_logged(&group.members, &[Event::LoginLocked.code(), "client:persistent"]).await;
    let before = group.status(0).await.applied;
    for _ in 0..50 {
        assert_eq!(locked.login(Role::User, PIN), Err(CKR_PIN_LOCKED));
    }
    assert!(group.status(0).await.applied.0 < before.0 + 25, "a locked client fills the log");
}
