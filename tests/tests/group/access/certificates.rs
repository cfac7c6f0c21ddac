//! Rotation of the CA, renewal of certificates, and a removed member that has the old CA's key.

use futures::future::BoxFuture;
use keyraft_client::trust::KnownMembers;
use keyraft_client::{CallError, Connection, Credentials};
use keyraft_core::clock::Clock;
use keyraft_core::domain::MemberId;
use keyraft_core::{atomic_file, codec, limits};
use keyraft_custody::envelope::{EnvelopeKey, open_bytes};
use keyraft_engine::access::authority_context;
use keyraft_engine::member::{Identity, data_dir};
use keyraft_engine::raft::read_surviving_log;
use keyraft_engine::transport::{self, Caller, ConnectionId, Handler, JoinClient, Renewed, pki};
use keyraft_node::encoding::{from_pem, to_pem};
use keyraft_node::exit::Exit;
use keyraft_node::member_client::request;
use keyraft_protocol::{Answer, ClientRequest, FailureKind, Hello, Request, Response, Topology};
use keyraft_state::store::Store;
use keyraft_storage::Storage;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::clients::add_client;
use keyraft_tests::commands::run;
use keyraft_tests::group::{Member, PIN, write_private};
use keyraft_tests::signers::set_members;
use keyraft_tests::test_application::{TestApplication, client_command, program};
use keyraft_tests::wall_clock::WallClock;
use keyraft_tests::{Group, STEP_LIMIT, eventually};
use keyraft_token::{ModuleSource, Pin, SlotChoice, Token, TokenConfig};
use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::net::TcpListener;
use zeroize::Zeroizing;

/// A process of a client that has no host configuration. Returns a function that signs once.
fn start_signer(command: Command, dir: &Path) -> impl Fn() + use<> {
    let mut process = TestApplication::start(client_command(command, dir, "commands"));
    let session = process.login();
    let sign = format!("sign {session} {}", process.request_ok(&format!("ec {session} token key")));
    let process = RefCell::new(process);
    move || drop(process.borrow_mut().request_ok(&sign))
}

/// The topology in a client's cache.
fn cached_topology(dir: &Path) -> Result<Topology, String> {
    let files = fs::read_dir(dir.join("cache/keyraft")).map_err(|e| e.to_string())?;
    let path =
        files.flatten().map(|file| file.path()).find(|path| path.extension().is_none()).ok_or("no cache")?;
    Ok(atomic_file::read(&path, limits::TOPOLOGY_MAX_BYTES).expect("reads").expect("exists"))
}

fn read_der(path: &Path) -> Vec<u8> {
    from_pem(&fs::read(path).expect("reads")).expect("is PEM").1
}

/// Lets OpenSSL verify a certificate, this number of days from now.
fn verify(group: &Group, certificate: &[u8], authority: &[u8], days: u64) -> Result<(), String> {
    let (leaf, ca) = (group.path("leaf.pem"), group.path("ca.pem"));
    write_private(&leaf, &to_pem("CERTIFICATE", certificate));
    write_private(&ca, &to_pem("CERTIFICATE", authority));
    let at = (Clock.unix().0 / 1000 + days * 86_400).to_string();
    let output =
        Command::new("openssl").args(["verify", "-attime", &at, "-CAfile"]).args([ca, leaf]).output();
    let output = output.expect("openssl runs");
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
}

/// Checks that the first member, the client web and the operator ann have valid certificates of the current CA.
async fn check_renewed(group: &Group, days: u64) -> Result<Topology, String> {
    let fetch = ClientRequest::Topology { application: None, host_config: None, renew: None };
    let answer = request(&group.members[0].socket, STEP_LIMIT, fetch).await;
    let Ok(Answer::Topology(signed)) = answer else { return Err(format!("{answer:?}")) };
    let topology: Topology = codec::decode(&signed.body, limits::TOPOLOGY_MAX_BYTES).expect("decodes");
    let address = &topology.members[0].address;
    let handshake = Command::new("openssl").args(["s_client", "-connect", address]).output().expect("runs");
    let member = from_pem(&handshake.stdout).ok_or("the member presents no certificate")?.1;
    run(group, 0, "--operator ann member list", Exit::Done).await;
    let application = cached_topology(&group.path("web"))?.certificate.ok_or("web has no new certificate")?;
    for certificate in [member, application, read_der(&group.path("ann/certificate.pem"))] {
        verify(group, &certificate, &topology.authority, days)?;
    }
    Ok(topology)
}

/// The identity of a stopped member, and the CA's key from its store and its token.
async fn steal(member: &Member) -> (Identity, Zeroizing<Vec<u8>>) {
    let identity = data_dir::load(&member.data()).expect("reads");
    let (source, pin) = (ModuleSource::Embedded { dir: member.token(Embedded) }, Some(Pin::new(PIN.into())));
    let token = Token::open(TokenConfig {
        source,
        slot: SlotChoice::Only,
        pin,
        residency: None,
        fips: None,
        settings: Default::default(),
    })
    .expect("opens");
    let key = token.decrypt(&identity.generations[0].locked_envelope_key).await.expect("decrypts");
    token.close().await;
    let key = EnvelopeKey::from_bytes(key.as_slice().try_into().expect("has 32 bytes"));
    let Storage { mut log, store, .. } = Storage::open(&member.data()).expect("opens");
    let state = read_surviving_log(&mut log, &(store as Arc<dyn Store>)).await.expect("reads").state;
    let sealed = &state.authority().expect("exists").sealed_key;
    let authority_key = open_bytes(&key, &authority_context(identity.group), sealed).expect("opens");
    (identity, authority_key)
}

/// A server that accepts everybody, and counts the callers that have sent it a hello.
#[derive(Default)]
struct Impostor(AtomicU32);

impl Handler for Impostor {
    fn handle(&self, _: ConnectionId, _: Caller, _: Request) -> BoxFuture<'static, Response> {
        Box::pin(async { Response::Client(Answer::Done) })
    }

    fn admits(&self, _: &pki::CertSubject) -> bool {
        self.0.fetch_add(1, Ordering::Relaxed);
        true
    }
}

/// Serves with this identity. New processes of web and ann, and a joining member, must send it nothing.
async fn check_is_no_server(group: &Group, identity: Identity) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let address = listener.local_addr().expect("is bound").to_string();
    let hello = Hello { group: Some(identity.group), member: Some(identity.member), ..Hello::anonymous() };
    let Identity { certificate, tls_key: key, roster, .. } = identity;
    let tls = transport::Identity { certificate, renewed: Renewed::default(), key, envelope_keys: None };
    let impostor = Arc::new(Impostor::default());
    tokio::spawn(transport::serve_tcp(listener.into(), tls, hello, impostor.clone(), Default::default()));

    let (dir, log) = (group.path("web"), group.path("web/log"));
    set_members(&dir.join("client.toml"), &[&address]);
    let mut command = client_command(Command::new(program()), &dir, "steps");
    command.env("KEYRAFT_DEBUG", "1").stderr(fs::File::create(&log).expect("creates"));
    let _application = TestApplication::start(command);
    eventually(async || {
        let text = fs::read_to_string(&log).expect("reads");
        if text.contains("its key is not in the list") { Ok(()) } else { Err(text) }
    })
    .await;
    run(group, 0, &format!("--operator ann --via {address} --timeout 1 status"), Exit::Unreachable).await;
    let refused = JoinClient::connect(&address, roster.0[0].tls).await.err().expect("is refused");
    assert!(refused.message.contains("not the one in the invitation"), "{refused}");
    assert_eq!(impostor.0.load(Ordering::Relaxed), 0);

    // The same certificate convinces a client that has not heard of the removal.
    let [certificate, key, authority] =
        ["certificate.pem", "key.pem", "authority.pem"].map(|name| fs::read(dir.join(name)).expect("reads"));
    let unaware = Credentials::from_pem(&certificate, &key, &authority).expect("belong together");
    Connection::open_remote(&address, &unaware, STEP_LIMIT).expect("connects");
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_member_with_the_old_ca_key_is_neither_server_nor_caller() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let dir = add_client(&group).await;
    run(&group, 0, "client add unused --out unused", Exit::Done).await;
    run(&group, 0, "operator add ann --out ann", Exit::Done).await;
    let old = read_der(&dir.join("authority.pem"));
    let sign = start_signer(Command::new(program()), &dir);
    group.stop(2).await;
    let (stolen, old_key) = steal(&group.members[2]).await;
    run(&group, 0, "member remove m3 --machine off", Exit::Done).await;
    let topology = eventually(async || {
        sign();
        Some(check_renewed(&group, 0).await?)
            .filter(|now| now.authority != old)
            .ok_or("no new CA".to_string())
    })
    .await;
    start_signer(Command::new(program()), &group.path("unused"))();
    let current = run(&group, 0, "client authority", Exit::Done).await;
    let known = KnownMembers::from_pem(current.as_bytes()).expect("parses");
    assert_eq!((known.keys.len(), known.authority), (2, Some(topology.authority)));

    let tls_key = pki::new_tls_key().expect("generates");
    let signing_request = pki::signing_request(&tls_key).expect("signs");
    let name = |text: &str| text.parse().expect("is a name");
    for forged in [
        pki::sign_application(&old, &old_key, &signing_request, &name("web"), stolen.group).expect("signs"),
        pki::sign_operator(&old, &old_key, &signing_request, &name("ann"), stolen.group).expect("signs"),
    ] {
        let (certificate, key) = (to_pem("CERTIFICATE", &forged), to_pem("PRIVATE KEY", &tls_key));
        let credentials = Credentials::from_pem(certificate.as_bytes(), key.as_bytes(), current.as_bytes());
        let opened =
            Connection::open_remote(&topology.members[0].address, &credentials.expect("match"), STEP_LIMIT);
        assert!(
            matches!(&opened, Err(CallError::Failed(e)) if e.kind == FailureKind::Forbidden),
            "{opened:?}"
        );
        let renew = ClientRequest::Topology { application: None, host_config: None, renew: Some(forged) };
        let refused = request(&group.members[0].socket, STEP_LIMIT, renew).await.expect_err("is not listed");
        assert_eq!(refused.kind, FailureKind::Forbidden);
    }
    assert!(group.members[0].log().contains("KR1306"));
    let member = MemberId(1);
    let certificate = pki::sign(&old, &old_key, &signing_request, member, stolen.group).expect("signs");
    check_is_no_server(&group, Identity { member, certificate, tls_key, ..stolen.clone() }).await;
    check_is_no_server(&group, stolen).await;
    sign();
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_certificates_and_those_of_an_earlier_ca_are_renewed_without_an_outage() {
    let mut group = Group::prepare(&[Embedded; 2]);
    let mut clock = WallClock::new(&group.path(""));
    group.environment = clock.environment();
    let second = group.members.pop().expect("has two");
    group.create_group().await;
    group.members.push(second);

    // An invitation survives a rotation.
    let invitation = group.json(0, &["invite"]).await;
    write_private(&group.path("invitation"), invitation["invitation"].as_str().expect("is text"));
    run(&group, 0, "operator add ann --out ann", Exit::Done).await;
    run(&group, 0, "smk rotate", Exit::Done).await;
    eventually(async || {
        group.members[0].log().contains("KR2101").then_some(()).ok_or("no new CA".to_string())
    })
    .await;
    run(&group, 1, "join invitation --create-token --token-so-pin-file so-pin", Exit::Done).await;
    group.start(1).await;
    group.wait_in_sync().await;

    let dir = add_client(&group).await;
    let start = |group: &Group| {
        let mut command = Command::new(program());
        command.envs(group.environment.clone());
        start_signer(command, &dir)
    };
    let sign = start(&group);
    let [first, authority] = ["certificate.pem", "authority.pem"].map(|name| read_der(&dir.join(name)));
    assert_eq!(verify(&group, &first, &authority, 170), Ok(()));
    assert!(verify(&group, &first, &authority, 190).is_err_and(|why| why.contains("expired")));

    // Without a quorum, the log does not change, so only the time causes the renewals.
    group.stop(1).await;
    clock.advance(400 * 24);
    eventually(async || {
        sign();
        check_renewed(&group, 400).await
    })
    .await;
    // A member and a process that have only expired certificates.
    group.start(1).await;
    group.wait_in_sync().await;
    fs::remove_dir_all(dir.join("cache")).expect("deletes");
    start(&group)();
}
