//! `kms-plugin`, `key-ring` and `copy-module`. The test of Kubernetes has a real API server in the place of this client.

use super::*;
use keyraft_node::kms_plugin::messages::{Data, Encrypted, Health};
use prost::Message;
use std::io::{BufRead, BufReader};
use tonic::{Code, Status};

const PLUGIN: &str = "kms-plugin --listen kms.sock --key k8s --client-config api/client.toml";

struct Plugin {
    child: Child,
    socket: PathBuf,
    /// When the caller gives up.
    timeout: Duration,
}

impl Drop for Plugin {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Plugin {
    fn start(member: &Member, options: &str) -> Self {
        let mut command = member.command(&format!("{PLUGIN} {options}"));
        let child = command.stderr(Stdio::piped()).spawn();
        let mut plugin = Self {
            child: child.expect("starts"),
            socket: member.path("kms.sock"),
            timeout: Duration::from_secs(60),
        };
        let log = BufReader::new(plugin.child.stderr.as_mut().expect("has a log")).lines();
        assert!(
            log.map_while(Result::ok)
                .inspect(|line| println!("{line}"))
                .any(|line| line.contains("listening"))
        );
        plugin
    }

    #[tokio::main(flavor = "current_thread")]
    async fn call<A: Message + Default + 'static>(&self, method: &str, bytes: &[u8]) -> Result<A, Status> {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("unix://{}", self.socket.display()));
        let mut grpc =
            tonic::client::Grpc::new(endpoint.expect("is valid").connect().await.expect("connects"));
        grpc.ready().await.expect("is ready");
        let path = format!("/v2.KeyManagementService/{method}").parse().expect("is a path");
        let mut request = tonic::Request::new(Data { bytes: bytes.into() });
        request.set_timeout(self.timeout);
        Ok(grpc.unary(request, path, tonic_prost::ProstCodec::default()).await?.into_inner())
    }

    fn key_id(&self) -> String {
        let health: Health = self.call("Status", b"").expect("is healthy");
        assert_eq!([health.version, health.healthz], ["v2", "ok"]);
        health.key_id
    }

    fn encrypt(&self, plaintext: &[u8]) -> Encrypted {
        self.call("Encrypt", plaintext).expect("encrypts")
    }

    fn decrypt(&self, encrypted: &Encrypted) -> Vec<u8> {
        self.call::<Data>("Decrypt", &encrypted.ciphertext).expect("decrypts").bytes
    }

    fn failure(&self, method: &str, bytes: &[u8]) -> Status {
        self.call::<()>(method, bytes).expect_err(method)
    }
}

fn member_with_client() -> Member {
    let mut member = Member::new();
    member.json("recovery-key create --out vault");
    member.json("init --create-token --token-so-pin-file so-pin --group-pin-file group-pin --recovery-key vault/recovery.pem");
    member.serve();
    member.json("partition set default --keep-deleted 1d");
    member.json("client add api --out api --partition default --role user");
    member
}

fn newest_label(ring: &serde_json::Value) -> String {
    format!("key-ring/k8s/{}", ring["current"].as_str().expect("has a version"))
}

#[test]
fn plugin_follows_rotations_and_never_hides_a_lost_key() {
    let member = member_with_client();
    member.expect_error(&format!("{PLUGIN} --pin-file group-pin"), 5, "key-ring create");
    member.expect_error("key-ring rotate k8s", 5, "no key ring");
    let first = member.json("key-ring create k8s");
    member.expect_error("key-ring create k8s", 4, "already exists");
    member.expect_error("key-ring create k8s --if-absent --protect", 4, "not protected");
    assert_eq!(member.json("key-ring create k8s --if-absent"), first);

    let plugin = Plugin::start(&member, "--pin-file group-pin");
    let old = plugin.encrypt(b"old");
    assert_eq!(old.key_id, plugin.key_id());
    let ring =
        keyraft::blocking::Group::connect([member.path("sock")]).and_then(|it| it.find_key_ring("k8s"));
    assert_eq!(
        *ring.and_then(|it| it.decrypt(&old.ciphertext, b"kubernetes-kms-v2")).expect("decrypts"),
        b"old"
    );
    let second = newest_label(&member.json("key-ring rotate k8s"));
    let new = plugin.encrypt(&[7; 980]);
    assert!(new.key_id != old.key_id && new.key_id == plugin.key_id() && new.ciphertext.len() == 1024);
    assert_eq!(plugin.decrypt(&old), b"old");
    for (method, bytes, code) in [
        ("Encrypt", &[7; 981][..], Code::InvalidArgument),
        ("Encrypt", &[], Code::InvalidArgument),
        ("Decrypt", &new.ciphertext[..1000], Code::InvalidArgument),
        ("Decrypt", &[], Code::InvalidArgument),
        ("Decrypt", &vec![0; 70_000], Code::OutOfRange),
        ("Version", &[], Code::Unimplemented),
    ] {
        assert_eq!(plugin.failure(method, bytes).code(), code, "{method} of {} bytes", bytes.len());
    }

    member.json(&format!("key delete {second}"));
    assert!(member.json("key-ring show k8s")["current"].is_null());
    for (method, bytes) in [("Status", &b""[..]), ("Encrypt", b"x")] {
        assert!(plugin.failure(method, bytes).message().contains("only decrypts"), "{method}");
    }
    assert!(plugin.failure("Decrypt", &new.ciphertext).message().contains(&format!("key restore {second}")));
    member.json(&format!("key delete {}", newest_label(&first)));
    assert_eq!(plugin.failure("Status", b"").code(), Code::NotFound);
    member.expect_error("key-ring create k8s --if-absent", 4, "key restore");
    assert!(member.labels().is_empty());
    member.json(&format!("key restore {second}"));
    assert_eq!((plugin.decrypt(&new), plugin.key_id()), (vec![7; 980], new.key_id));
}

#[test]
fn plugin_outlasts_a_wrong_pin_a_kill_and_a_new_epoch() {
    let mut member = member_with_client();
    member.json("key-ring create k8s --protect");
    assert!(Plugin::start(&member, "--pin-file so-pin").failure("Status", b"").message().contains("PIN"));
    member.json("client set api --login certificate");
    assert_eq!(fs::metadata(member.path("kms.sock")).expect("is stale").permissions().mode() & 0o777, 0o600);
    let mut plugin = Plugin::start(&member, "");
    let encrypted = plugin.encrypt(b"seed");
    member.expect_error(PLUGIN, 4, "another process serves");
    kill_process(Pid::from_child(&plugin.child), Signal::TERM).expect("can be signalled");
    assert!(plugin.child.wait().expect("ends").success() && !plugin.socket.exists());

    member.stop();
    let plugin = Plugin::start(&member, "--timeout 2s");
    assert_eq!(plugin.failure("Status", b"").code(), Code::Unavailable);
    fs::remove_dir_all(member.path("data/token")).expect("removes");
    member.json("force-restore --discard-other-members --recovery-key vault/recovery.key --create-token --token-so-pin-file so-pin");
    member.serve();
    member.json("client resume --all");
    let health = (0..20).find_map(|_| plugin.call::<Health>("Status", b"").ok());
    assert_ne!(health.expect("becomes healthy").key_id, encrypted.key_id);
    drop(plugin);
    assert_eq!(Plugin::start(&member, "").decrypt(&encrypted), b"seed");
}

#[test]
fn plugin_serves_beside_idle_connections() {
    let member = member_with_client();
    member.json("key-ring create k8s");
    let plugin = Plugin::start(&member, "--pin-file group-pin");
    let connect = |_| std::os::unix::net::UnixStream::connect(&plugin.socket).expect("connects");
    let _idle = Vec::from_iter((0..50).map(connect));
    assert_eq!(plugin.decrypt(&plugin.encrypt(b"seed")), b"seed");
}

#[test]
fn plugin_reports_an_outage_before_its_caller_gives_up() {
    let mut member = member_with_client();
    member.json("key-ring create k8s");
    let mut plugin = Plugin::start(&member, "--pin-file group-pin");
    let encrypted = plugin.encrypt(b"seed");
    member.stop();
    plugin.timeout = Duration::from_secs(5);
    for (method, bytes) in [("Status", &b""[..]), ("Decrypt", &encrypted.ciphertext), ("Status", b"")] {
        let failure = plugin.failure(method, bytes);
        assert!(failure.code() == Code::Unavailable && failure.message().contains("member"), "{failure}");
    }
    plugin.child.kill().expect("is killed");
    let log = std::io::read_to_string(plugin.child.stderr.take().expect("has a log")).expect("reads");
    assert_eq!(["not healthy", "Decrypt has failed"].map(|text| log.matches(text).count()), [1, 1], "{log}");
}

#[test]
fn modules_are_copied_for_all_users_without_changing_a_loaded_one() {
    let member = Member::new();
    fs::create_dir_all(member.path("image/musl")).expect("creates");
    member.expect_error("copy-module out --from image", 5, "it is empty");
    let copies = ["first", "second"].map(|content| {
        private(&member.path("image/musl/module.so"), content);
        assert_eq!(member.json("copy-module out --from image")["files"][0], "out/musl/module.so");
        fs::File::open(member.path("out/musl/module.so")).expect("exists")
    });
    assert_eq!(copies[1].metadata().expect("exists").permissions().mode() & 0o777, 0o755);
    assert_eq!(copies.map(|file| std::io::read_to_string(file).expect("reads")), ["first", "second"]);
}
