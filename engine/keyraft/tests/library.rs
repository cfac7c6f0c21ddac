//! Groups of members in this process, and the examples as programs of their own.

#[path = "library/admin.rs"]
mod admin;
#[path = "library/choices.rs"]
mod choices;
#[path = "library/ciphers.rs"]
mod ciphers;
#[path = "library/examples.rs"]
mod examples;
#[cfg(feature = "rustls")]
#[path = "library/handshakes.rs"]
mod handshakes;
#[path = "library/host_log.rs"]
mod host_log;
#[path = "library/key_identity.rs"]
mod key_identity;
#[path = "library/key_rings.rs"]
mod key_rings;
#[path = "library/locks.rs"]
mod locks;
#[path = "library/lost_answers.rs"]
mod lost_answers;
#[path = "library/member_settings.rs"]
mod member_settings;
#[path = "library/mirrors.rs"]
mod mirrors;
#[path = "library/mistakes.rs"]
mod mistakes;
#[path = "library/open.rs"]
mod open;
#[path = "library/own_process.rs"]
mod own_process;
#[path = "library/peers.rs"]
mod peers;
#[cfg(feature = "post-quantum")]
#[path = "library/post_quantum.rs"]
mod post_quantum;
#[path = "library/recovery_key.rs"]
mod recovery_key;
#[path = "library/released_callers.rs"]
mod released_callers;
#[path = "library/restores.rs"]
mod restores;
#[path = "library/ring_kinds.rs"]
mod ring_kinds;
#[path = "library/signatures.rs"]
mod signatures;
#[path = "library/simultaneous_calls.rs"]
mod simultaneous_calls;
#[path = "library/status.rs"]
mod status;
#[path = "library/transactions.rs"]
mod transactions;
#[path = "library/values.rs"]
mod values;

use doc_group::ports;
use keyraft::{
    ConnectOptions, Error, Group, HostSettings, KeySpec, Mechanism, Member, MemberOptions, Signature,
    SigningKey,
};
use keyraft_client::clock::Clock;
use sha2::{Digest, Sha256};
use signature::hazmat::PrehashSigner;
use signature::{Signer, Verifier};
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

fn options(dir: &Path, name: &str) -> MemberOptions {
    keyraft_token::use_test_keys();
    let port = ports::free_port();
    MemberOptions::new(dir.join(name), format!("127.0.0.1:{port}"))
        .without_recovery_key()
        .name(name)
        .token_pin("1234-token")
        .domain("tests", "a secret that all members share")
}

fn example(name: &str) -> Command {
    let own = std::env::current_exe().expect("a test knows its path");
    let target = own.parent().and_then(Path::parent).expect("is in target/debug/deps");
    let path = target.join("examples").join(name);
    assert!(path.exists(), "{} is missing: run 'cargo build --examples'", path.display());
    Command::new(path)
}

/// The member "a" in this process, and the directory that contains its own.
async fn one_member() -> (tempfile::TempDir, Member) {
    let dir = tempfile::tempdir().expect("creates a directory");
    let member = options(dir.path(), "a").create_group("test").await.expect("creates a group");
    (dir, member)
}

/// Three members in this process.
async fn three_members(dir: &Path) -> Vec<Member> {
    form(&["a", "b", "c"].map(|name| options(dir, name))).await
}

async fn form(all: &[MemberOptions]) -> Vec<Member> {
    let mut members = vec![all[0].create_group("test").await.expect("creates a group")];
    for joining in &all[1..] {
        let member = joining.join(&members[0].invite().await.expect("invites")).await.expect("joins");
        member.ready().await.expect("receives the keys");
        members.push(member);
    }
    members
}

fn threads(name: &str) -> usize {
    let threads = std::fs::read_dir("/proc/self/task").expect("is readable").flatten();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    names.filter(|own| own.trim() == name).count()
}

fn sockets(dir: &Path) -> [PathBuf; 3] {
    ["a", "b", "c"].map(|name| dir.join(name).join("keyraft.sock"))
}

#[tokio::test]
async fn what_was_encrypted_around_the_limit_is_decrypted() {
    const LIMIT: usize = keyraft_client::limits::OPERATION_DATA_MAX_BYTES;
    let (_dir, member) = one_member().await;
    let key = member.group().generate(KeySpec::aes(256)).await.expect("generates");
    for length in [0, 1, LIMIT - 16, LIMIT - 15, LIMIT - 1, LIMIT, LIMIT + 1, 2 * LIMIT] {
        let encrypted = key.encrypt(vec![7; length]).await.expect("encrypts");
        assert!(**key.decrypt(encrypted).await.expect("decrypts") == vec![7; length], "{length} bytes");
    }
    let undecryptable = vec![0; keyraft_client::limits::WHOLE_MESSAGE_MAX_BYTES + 1];
    assert!(matches!(key.encrypt(undecryptable).await, Err(Error::Refused(_))));
}

#[tokio::test]
async fn keys_of_all_types_are_generated_used_found_and_deleted() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let options = options(dir.path(), "a");
    assert!(!options.exists());
    let member = options.create_group("test").await.expect("creates a group");
    let group = member.group();
    let pairs = [
        KeySpec::ec_p256(),
        KeySpec::ec_p384(),
        KeySpec::ec_p521(),
        KeySpec::ed25519(),
        KeySpec::rsa(2048),
        KeySpec::hmac(32),
    ];
    for (number, spec) in pairs.into_iter().enumerate() {
        let label = format!("key {number}");
        let key = group.generate(spec.label(&label)).await.expect("generates");
        let signature = key.sign("message").await.expect("signs");
        key.verify("message", signature.clone()).await.expect("is valid");
        let wrong = key.verify("another", signature).await;
        assert!(matches!(wrong, Err(Error::InvalidSignature)), "{label}: {wrong:?}");
        assert_eq!(group.find(&label).await.expect("is found").public_key(), key.public_key());
    }
    for spec in [KeySpec::aes(256), KeySpec::rsa(2048)] {
        let key = group.generate(spec).await.expect("generates");
        let encrypted = key.encrypt(b"secret".to_vec()).await.expect("encrypts");
        assert_eq!(**key.decrypt(encrypted).await.expect("decrypts"), *b"secret");
        key.delete().await.expect("deletes");
    }
    for (name, mac_bytes) in [("hmac-sha1", 20), ("hmac-sha3-512", 64)] {
        let key = group.generate(name.parse::<KeySpec>().expect("is a type")).await.expect("generates");
        assert_eq!(key.sign("message").await.expect("signs").len(), mac_bytes, "{name}");
        key.delete().await.expect("deletes");
    }
    assert_eq!(group.keys().await.expect("lists").len(), 6);
    assert!(matches!(group.find("none").await, Err(Error::NotFound(_))));
    let same = group.find_or_generate("key 0", KeySpec::ec_p256()).await.expect("is found");
    assert_eq!(same.public_key(), group.find("key 0").await.expect("is found").public_key());
    let twice = group.generate(KeySpec::aes(128).label("key 0")).await.expect("labels need not be unique");
    assert!(matches!(group.find("key 0").await, Err(Error::Ambiguous(_))));
    assert!(matches!(twice.sign("message").await, Err(Error::Refused(_))), "AES keys do not sign");

    member.stop().await;
    assert!(options.exists());
    let member = options.start().await.expect("starts again");
    assert_eq!(member.group().keys().await.expect("lists").len(), 7);
    assert!(matches!(options.create_group("other").await, Err(Error::Member(_))), "it keeps its member");
}

#[test]
fn released_mechanisms_can_be_matched_exhaustively() {
    use Mechanism::*;
    for mechanism in Mechanism::ALL {
        let is_rsa = match mechanism {
            RsaPkcsSha256 | RsaPkcsSha384 | RsaPkcsSha512 | RsaPssSha256 | RsaPssSha384 | RsaPssSha512
            | RsaOaep | RsaOaepSha256 => true,
            EcdsaSha256 | EcdsaSha384 | EcdsaSha512 | Eddsa | HmacSha256 | HmacSha384 | HmacSha512
            | AesGcm | AesCbcPad | MlDsa | SlhDsa => false,
        };
        assert_eq!(mechanism.keys() == "RSA", is_rsa);
        assert_eq!(mechanism.name().parse::<Mechanism>(), Ok(*mechanism));
    }
}

#[tokio::test]
async fn digests_of_large_messages_are_signed() {
    let (_dir, member) = one_member().await;
    let message = vec![7; 1000];
    let digest = Sha256::digest(&message).to_vec();
    let cases = [
        (KeySpec::ec_p256(), vec![Mechanism::EcdsaSha256]),
        (KeySpec::rsa(2048), vec![Mechanism::RsaPssSha256, Mechanism::RsaPkcsSha256]),
    ];
    for (spec, mechanisms) in cases {
        let key = member.group().generate(spec).await.expect("generates");
        for mechanism in mechanisms {
            let signature = key.sign_digest(mechanism, digest.clone()).await.expect("signs");
            key.verify_with(mechanism, message.clone(), signature.clone())
                .await
                .expect("is the same signature");
            key.verify_digest(mechanism, digest.clone(), signature.clone()).await.expect("is valid");
            let wrong = key.verify_digest(mechanism, vec![0; 32], signature).await;
            assert!(matches!(wrong, Err(Error::InvalidSignature)), "{wrong:?}");
        }
        let short = key.sign_digest(Mechanism::EcdsaSha384, digest.clone()).await;
        assert!(matches!(short, Err(Error::Refused(_))), "{short:?}");
        let key = SigningKey::try_from(key).expect("is a pair");
        let signature: Signature = key.sign_prehash(&digest).expect("signs");
        key.verify(&message, &signature).expect("is valid");
    }
}

#[tokio::test]
async fn member_has_protected_keys_in_a_partition() {
    use keyraft_client::failover::{ClientOptions, GroupClient};
    use keyraft_client::{
        MemberAddress, Sockets, domain::PartitionChange, objects::ObjectClient, run_blocking,
    };
    let (dir, member) = one_member().await;
    member.ready().await.expect("serves");
    assert!(matches!(member.partition("no name"), Err(Error::Refused(_))));
    let ca = member.partition("ca").expect("is a name");
    // Only a quorum shows that a partition is missing, and a list waits for one.
    member.group().keys().await.expect("lists");
    assert!(matches!(ca.find("root").await, Err(Error::Refused(_))));

    let socket = Sockets::new(vec![MemberAddress::Socket(dir.path().join("a/keyraft.sock"))], |_| {});
    let operator =
        ObjectClient::new(GroupClient::new(socket, ClientOptions::new(1, Duration::from_secs(20))), 1);
    let (name, create) = ("ca".parse().expect("is a name"), PartitionChange::Create(Default::default()));
    run_blocking(operator.change_partition(&name, create)).expect("creates it");
    let key = ca.generate(KeySpec::ec_p256().label("root").protected()).await.expect("generates");
    assert!(matches!(key.clone().delete().await, Err(Error::Refused(why)) if why.contains("protected")));
    key.sign("message").await.expect("signs");
    ca.generate(KeySpec::aes(256)).await.expect("generates").delete().await.expect("is not protected");
    assert!(member.group().keys().await.expect("lists").is_empty());
}

#[tokio::test]
async fn usages_of_a_key_are_restricted() {
    let (_dir, member) = one_member().await;
    let signs = member.group().generate(KeySpec::rsa(2048).sign_only()).await.expect("generates");
    signs.sign("message").await.expect("signs");
    assert!(signs.encrypt(b"secret".to_vec()).await.is_err());
    let encrypts = member.group().generate(KeySpec::rsa(2048).encrypt_only()).await.expect("generates");
    let encrypted = encrypts.encrypt(b"secret".to_vec()).await.expect("encrypts");
    encrypts.decrypt(encrypted).await.expect("decrypts");
    assert!(encrypts.sign("message").await.is_err());
}

/// Functions of other libraries call a key inside async functions, where blocking on a runtime would panic.
#[tokio::test]
async fn libraries_sign_with_a_key() {
    let (_dir, member) = one_member().await;
    for spec in [KeySpec::ec_p256(), KeySpec::ed25519(), KeySpec::rsa(2048)] {
        let key = member.group().generate(spec).await.expect("generates");
        let key = SigningKey::try_from(key.blocking().clone()).expect("is a pair");
        let signature: Signature = key.sign(b"message");
        key.verify(b"message", &signature).expect("is valid");
        // rcgen checks nothing, so the certificate is verified with the library of TLS.
        let params = rcgen::CertificateParams::new(["localhost".to_string()]).expect("a name");
        let certificate = params.self_signed(&key).expect("signs");
        let parsed = rustls::server::ParsedCertificate::try_from(certificate.der());
        assert!(parsed.is_ok(), "{:?}", parsed.err());
    }
    let secret = member.group().generate(KeySpec::aes(128)).await.expect("generates");
    assert!(SigningKey::try_from(secret.blocking().clone()).is_err());
    #[cfg(feature = "post-quantum")]
    post_quantum::check_libraries(member.group()).await;
}

#[tokio::test]
async fn user_logs_in_and_a_wrong_pin_is_tried_once() {
    let (dir, member) = one_member().await;
    member.group().generate(KeySpec::ed25519().label("web")).await.expect("generates");
    let options = ConnectOptions::new().member(dir.path().join("a/keyraft.sock")).pin("no PIN is set");
    let group = Group::connect_with(options).expect("has random numbers");
    for _ in 0..12 {
        let refused = group.find("web").await;
        assert!(matches!(refused, Err(Error::WrongPin(_))), "{refused:?}");
    }
}

#[tokio::test]
async fn call_without_a_reachable_member_fails_after_the_timeout() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let begun = Clock.now();
    let options =
        ConnectOptions::new().member(dir.path().join("none.sock")).timeout(Duration::from_millis(300));
    let group = Group::connect_with(options).expect("has random numbers");
    let unavailable = group.find("web").await.expect_err("nobody listens");
    assert!(begun.elapsed() >= Duration::from_millis(300), "a member had too little time to start");
    assert!(begun.elapsed() < Duration::from_secs(10), "the default timeout is longer");
    assert!(matches!(&unavailable, Error::Unavailable(why) if why.contains("none.sock")), "{unavailable:?}");
}

#[tokio::test]
async fn keys_stay_available_while_members_fail() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut members = three_members(dir.path()).await;
    let group = Group::connect(sockets(dir.path())).expect("has random numbers");
    let key = group.generate(KeySpec::ec_p256().label("web")).await.expect("generates");
    // Dropping a member has the same effect as killing its process.
    drop(members.remove(0));
    for _ in 0..20 {
        key.sign_with(Mechanism::EcdsaSha256, "message").await.expect("another member signs");
    }
    group.generate(KeySpec::aes(256)).await.expect("two of three members are a majority");
    #[cfg(feature = "post-quantum")]
    post_quantum::check_keys(&group).await;
}

#[tokio::test]
async fn members_of_another_site_are_used_when_the_first_is_lost() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut members = three_members(dir.path()).await;
    let [a, b, c] = sockets(dir.path());
    let options = ConnectOptions::new().member(a).next_site().member(b).member(c).failover_threshold(60);
    let group = Group::connect_with(options).expect("has random numbers");
    let key = group.generate(KeySpec::ec_p256()).await.expect("generates");
    drop(members.remove(0));
    key.sign("message").await.expect("the other site signs");
    let invalid = ConnectOptions::new().member("a").failover_threshold(101);
    assert!(matches!(Group::connect_with(invalid), Err(Error::Refused(_))));
}

#[test]
fn embedding_example_creates_a_member_and_starts_it_again() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let address = format!("127.0.0.1:{}", ports::free_port());
    for _ in 0..2 {
        let output = example("embed").arg(dir.path().join("data")).arg(&address).output().expect("runs");
        assert!(output.status.success(), "{output:?}");
    }
}

/// Ends with the test.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn tls_server_accepts_connections_while_members_fail() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut members = three_members(dir.path()).await;
    let mut server = example("tls_server");
    server.arg("127.0.0.1:0").args(sockets(dir.path())).stdout(Stdio::piped());
    let mut server = Server(server.spawn().expect("starts"));
    let mut line = String::new();
    let output = server.0.stdout.take().expect("is piped");
    BufReader::new(output).read_line(&mut line).expect("prints its address");
    let address = line.trim().rsplit(' ').next().expect("an address").to_string();
    for round in 0..30 {
        if round == 10 {
            drop(members.remove(1));
        }
        let answer = request(&address);
        assert!(answer.ends_with("hello\n"), "{answer}");
    }
}

/// One request on a new TLS connection, by a program that knows nothing about keyraft.
fn request(address: &str) -> String {
    let mut client = Command::new("openssl")
        .args(["s_client", "-quiet", "-connect", address])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("openssl is installed");
    client.stdin.take().expect("is piped").write_all(b"GET / HTTP/1.0\r\n\r\n").expect("sends");
    let mut answer = String::new();
    client.stdout.take().expect("is piped").read_to_string(&mut answer).expect("answers");
    client.wait().expect("ends");
    answer
}

#[tokio::test]
async fn certificate_authority_signs_with_a_key_of_the_group() {
    let (dir, member) = one_member().await;
    for (command, file) in [("root", "ca.pem"), ("issue", "leaf.pem"), ("crl", "crl.pem")] {
        let printed = signatures::run_authority(command, "ec:p384", &dir.path().join("a/keyraft.sock"));
        std::fs::write(dir.path().join(file), printed).expect("writes");
    }
    let verify =
        "verify -CAfile ca.pem -CRLfile crl.pem -crl_check -verify_hostname www.example.com leaf.pem";
    signatures::openssl(dir.path(), verify);
    let constraints = signatures::openssl(dir.path(), "x509 -in leaf.pem -noout -ext basicConstraints");
    assert!(constraints.contains("CA:FALSE"), "{constraints}");
    let mut again = example("certificate_authority");
    again.args(["root", "ec:p384"]).arg(dir.path().join("a/keyraft.sock"));
    assert!(!again.output().expect("runs").status.success(), "the root is never replaced");
    let root = member.group().values().get("ca/ec:p384.pem").await.expect("reads").expect("is a value");
    assert_eq!(root.data(), std::fs::read(dir.path().join("ca.pem")).expect("reads"));
    #[cfg(feature = "post-quantum")]
    post_quantum::check_certificate_authority(&dir.path().join("a/keyraft.sock"));
}

#[tokio::test]
async fn host_config_example_moves_a_shop_to_two_sites() {
    let (dir, member) = one_member().await;
    let output = example("host_config").arg(dir.path().join("a/keyraft.sock")).output().expect("runs");
    assert!(output.status.success(), "{output:?}");
    let expected = [
        "before: 203.0.113.5 with ports 7400, 7401 and 7402",
        "after: paris at 192.0.2.11:7400 192.0.2.12:7400 192.0.2.13:7400",
        "after: berlin at 198.51.100.21:7400 198.51.100.22:7400",
    ];
    assert_eq!(String::from_utf8_lossy(&output.stdout).lines().collect::<Vec<_>>(), expected);
    let host = member.group().host_config("shop").await.expect("exists");
    for address in ["203.0.113.7", "203.0.113.6"] {
        host.add_server(address, keyraft::Ports::single(7400)).await.expect("adds");
    }
    let servers = host.servers().await.expect("reads");
    assert_eq!(
        servers.iter().map(keyraft::Server::address).collect::<Vec<_>>(),
        ["203.0.113.7", "203.0.113.6"]
    );
    host.remove_all_servers().await.expect("removes");
    host.remove_all_clusters().await.expect("removes");
    assert_eq!(host.warnings().await.expect("reads"), ["no server is named, so the whole group serves"]);
    member.stop().await;
}

#[tokio::test]
async fn host_configuration_is_changed_and_read() -> Result<(), Error> {
    let (_dir, member) = one_member().await;
    let web = member.group().create_host_config("web", HostSettings::default()).await?;
    let request_timeout = Duration::from_secs(3);
    web.set_enable_failover(false).await?;
    web.set_failover_threshold(61).await?;
    web.set_request_timeout(request_timeout).await?;
    assert!(matches!(web.set_request_timeout(Duration::from_secs(20)).await, Err(Error::Refused(_))));
    let expected = HostSettings {
        enable_failover: false,
        failover_threshold: 61,
        request_timeout,
        ..HostSettings::default()
    };
    assert_eq!(web.settings().await?, expected);

    let (paris, berlin) = (web.add_cluster("paris").await?, web.add_cluster("berlin").await?);
    berlin.move_to(1).await?;
    assert_eq!(web.clusters().await?[0].name(), "berlin");
    assert!(matches!(paris.add_member("b").await, Err(Error::NotFound(_))));
    paris.add_member("a").await?;
    let server = paris.servers().await?.remove(0);
    assert_eq!((server.member(), server.address()), (Some("a"), "127.0.0.1"));
    paris.remove_server(server).await?;
    assert_eq!(paris.servers().await?, []);
    paris.clone().remove().await?;
    assert!(matches!(paris.servers().await, Err(Error::NotFound(_))));
    web.delete().await?;
    assert!(member.group().host_configs().await?.is_empty());
    member.stop().await;
    Ok(())
}

#[tokio::test]
async fn member_with_a_host_name_listens_on_ipv4_and_ipv6() {
    let (dir, port) = (tempfile::tempdir().expect("creates a directory"), ports::free_port());
    let options = MemberOptions::new(dir.path().join("a"), format!("localhost:{port}"))
        .without_recovery_key()
        .token_pin("1234-token")
        .domain("tests", "a secret that all members share");
    let _member = options.create_group("test").await.expect("creates a group");
    for host in ["127.0.0.1", "::1"] {
        let machine_has_it = std::net::TcpListener::bind((host, 0)).is_ok();
        assert_eq!(std::net::TcpStream::connect((host, port)).is_ok(), machine_has_it, "{host}");
    }
}

#[tokio::test]
async fn no_handle_of_a_process_uses_a_deleted_key_at_a_member_that_is_behind() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let mut members = three_members(dir.path()).await;
    let connect = || Group::connect(sockets(dir.path())).expect("has members");
    let (deleting, using) = (connect(), connect());
    let deleted = using.generate(KeySpec::aes(256).label("deleted")).await.expect("generates");
    let other = using.generate(KeySpec::aes(256).label("other")).await.expect("generates");
    // The answer to a creation may come before this member has applied its last entry.
    members[2].group().find("other").await.expect("has applied it");
    members.pop().expect("has three").stop().await;
    let same = deleting.find("other").await.expect("exists");
    let result = deleting.find("deleted").await.expect("exists").delete().await;
    assert!(matches!(result, Err(Error::NotFinal { .. })), "{result:?}");
    for member in members {
        member.stop().await;
    }
    let _behind = options(dir.path(), "c").start().await.expect("starts alone");
    for key in [other, same] {
        key.encrypt(b"2 apples".to_vec()).await.expect("the last member serves");
    }
    deleting.find("other").await.expect("is found there");
    let result = deleted.encrypt(b"2 apples".to_vec()).await;
    assert!(matches!(result, Err(Error::NotFound(_))), "{result:?}");
}
