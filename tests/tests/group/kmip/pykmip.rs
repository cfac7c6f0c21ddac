//! The KMIP port, with clients that others have written: PyKMIP and OpenBao.

use super::script::KmipGroup;
use crate::access::audit::wait_for_record;
use crate::releases::upgrade::tar;
use keyraft_client::objects::NewObject;
use keyraft_core::domain::{AttributeType, AttributeValue, Attributes, Curve, KeyAlgorithm, KeyState};
use keyraft_core::events::Event;
use keyraft_core::key_encoding::PrivateKey;
use keyraft_engine::audit::Outcome;
use keyraft_kmip::{Tag, ttlv};
use keyraft_protocol::SecretBytes;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::backups::{new_key, restore};
use keyraft_tests::clients::{
    PIN, add_client, check_success, finish, finish_within, module, set_user_pin, start, tool,
};
use keyraft_tests::group::{free_port, write_private};
use keyraft_tests::keys::objects;
use keyraft_tests::releases::{recorded, recording};
use keyraft_tests::{Group, STEP_LIMIT, eventually};
use serde_json::Value;
use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

/// A group with the KMIP port of each member, and a client "web" that logs in by its certificate. The third member
/// presents kmip.pem.
async fn group_with_kmip() -> (Group, [u16; 3]) {
    let mut group = Group::prepare(&[Embedded; 3]);
    let mut openssl = Command::new("openssl");
    let arguments = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=kmip -out kmip.pem \
                     -keyout kmip-key.pem";
    openssl.args(arguments.split_whitespace()).current_dir(group.path(""));
    finish(openssl).and_then(check_success).expect("creates a certificate");
    let with_unused = ["kmip.pem", "kmip-key.pem"].map(|name| fs::read(group.path(name)).expect("reads"));
    fs::write(group.path("kmip-key.pem"), with_unused.concat()).expect("writes");
    let ports = [(); 3].map(|()| free_port());
    let more = ["", "", "kmip_certificate = '../kmip.pem'\nkmip_key = '../kmip-key.pem'\n"];
    for ((member, port), more) in group.members.iter().zip(ports).zip(more) {
        member.edit_config("[token]", &format!("kmip = '127.0.0.1:{port}'\n{more}[token]"));
    }
    group.create_group().await;
    add_client(&group).await;
    group.json(0, &["client", "set", "web", "--login", "certificate"]).await;
    group.wait_applied().await;
    (group, ports)
}

#[tokio::test]
async fn pykmip_has_the_keys_and_limits_of_every_other_client() {
    let (group, ports) = group_with_kmip().await;
    let mut script = Command::new(tool("python/bin/python"));
    script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/group/kmip/kmip_client.py"));
    script
        .args([&group.program, &module(), &group.path("")])
        .arg(PIN)
        .args(ports.map(|port| port.to_string()));
    script.env("XDG_CACHE_HOME", group.path("cache"));
    let output = finish_within(script, Duration::from_secs(180)).expect("ends");
    output.assert_success();

    for action in ["login", "generate", "create", "set-attributes", "wrap", "destroy"] {
        wait_for_record(&group, "client:web", action, Outcome::Ok).await;
    }
    let logs: String = group.members.iter().map(|member| member.log()).collect();
    for event in [
        Event::QuotaReached,
        Event::ConnectionRefused,
        Event::CertificateRefused,
        Event::InvalidDataReceived,
        Event::PortBlocksUnused,
    ] {
        assert!(logs.contains(event.code()), "{event:?}: {logs}");
    }
    assert!(!logs.contains(PIN) && !logs.contains(Event::HandlerPanicked.code()), "{logs}");
}

#[tokio::test]
async fn names_attributes_dates_and_searches_follow_the_specification() {
    let group = KmipGroup::form(&[Embedded; 3], "", &["db", "other"]).await;
    group.run("kmip_attributes.py", &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn kmip_clients_of_all_releases_find_their_objects() {
    if let Some(archive) = recording("kmip.tar.gz") {
        let mut kmip = KmipGroup::form(&[Embedded], "", &["db"]).await;
        kmip.run("kmip_released.py", &["record"]);
        keyraft_tests::stores::write_checkpoints(&kmip.group).await;
        kmip.group.stop(0).await;
        tar(&kmip.group, "--create", &archive, &["a/data", "db"]);
    }
    for archive in recorded("kmip.tar.gz") {
        let mut kmip = KmipGroup::prepare(&[Embedded], "");
        tar(&kmip.group, "--extract", &archive, &[]);
        kmip.group.start(0).await;
        kmip.group.wait_in_sync().await;
        kmip.run("kmip_released.py", &["check"]);
    }
}

/// A member that has a KMIP port, and is not started yet.
fn single_member() -> (Group, u16) {
    let (group, port) = (Group::prepare(&[Embedded]), free_port());
    group.members[0].edit_config("[token]", &format!("kmip = '127.0.0.1:{port}'\n[token]"));
    (group, port)
}

/// Runs steps of kmip_owner.py, each in its own process, because a process has one configuration of the module.
fn run_steps(group: &Group, port: u16, clients: &Path, steps: &[&str]) {
    for step in steps {
        let mut script = Command::new(tool("python/bin/python"));
        script.args([concat!(env!("CARGO_MANIFEST_DIR"), "/tests/group/kmip/kmip_owner.py"), step]);
        script.args([&group.program, &module(), &group.path("")]).arg(clients).args([PIN, &port.to_string()]);
        script.env("XDG_CACHE_HOME", group.path("cache"));
        let output = finish_within(script, Duration::from_secs(180)).expect("ends");
        assert_eq!(output.code, 0, "{step}: {}", output.text());
    }
}

/// Stores keys as Register did at feature level 2: sensitive, not extractable, and without an owner.
pub async fn register_as_at_level_2(group: &Group) {
    let value = zeroize::Zeroizing::new((0..32).collect::<Vec<u8>>());
    let ec = PrivateKey { algorithm: KeyAlgorithm::Ec(Curve::P256), values: vec![value.clone()] };
    let date = ttlv::encode(&[Tag::INITIAL_DATE.with(ttlv::Value::DateTime(1))]);
    let client = objects(&group.members[0].socket, STEP_LIMIT);
    for (label, key) in [
        ("earlier", NewObject::Key(KeyAlgorithm::Aes { bits: 256 }, SecretBytes(value))),
        ("earlier-ec", NewObject::Key(ec.algorithm, SecretBytes(ec.pkcs8().expect("is a key")))),
    ] {
        let template = Attributes::from([
            (AttributeType::LABEL, AttributeValue::Bytes(label.into())),
            (AttributeType::KMIP_ATTRIBUTES, AttributeValue::Bytes(date.to_vec())),
            (AttributeType::STATE, KeyState::Active.value()),
        ]);
        client.create_exactly(&key, &template, &Attributes::new()).await.expect("is created");
    }
}

#[tokio::test]
async fn registered_key_is_fetched_by_its_client_and_by_no_other() {
    let ((mut group, port), (mut restored, restored_port)) = (single_member(), single_member());
    let (public, private) = new_key(&restored, "recovery");
    group.create_group_with(&["--recovery-key", &public]).await;
    set_user_pin(&group).await;
    for client in ["web", "other"] {
        group.json(0, &["client", "add", client, "--out", client]).await;
    }
    register_as_at_level_2(&group).await;
    let clients = group.path("");
    run_steps(&group, port, &clients, &["by_kmip", "by_release", "module_of_other", "module_of_owner"]);

    group.json(0, &["smk", "rotate", "--wait"]).await;
    group.kill(0);
    group.start(0).await;
    group.wait_in_sync().await;
    run_steps(&group, port, &clients, &["fetch"]);

    let file = restored.path("keys.backup").display().to_string();
    group.json(0, &["backup", "create", &file]).await;
    group.kill(0);
    restored.json(0, &restore(&file, &private)).await;
    restored.start(0).await;
    restored.wait_in_sync().await;
    restored.json(0, &["client", "resume", "--all"]).await;
    restored.json(0, &["smk", "rotate", "--wait"]).await;
    run_steps(&restored, restored_port, &clients, &["fetch", "same_name"]);
}

/// OpenBao's server, which is killed when this is dropped.
struct OpenBao(Child);

impl Drop for OpenBao {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// docs/how-to/recipes/openbao.md covers AES, and the faults that leave a member running.
#[tokio::test]
async fn openbao_unseals_itself_after_a_restart_of_everything() {
    let (mut group, ports) = group_with_kmip().await;
    let key = group.json(0, &["key", "create", "rsa:2048", "--label", "seal"]).await;
    let (dir, address) = (group.path(""), format!("127.0.0.1:{}", free_port()));
    let config = format!(
        "storage \"pebbledb\" {{ path = \"bao\" }}\nlistener \"tcp\" {{\naddress = \"{address}\"\ntls_disable = true\n}}\n\
         disable_clustering = true\nseal \"kmip\" {{\nendpoint = \"127.0.0.1:{}\"\nkms_key_id = \"{}\"\n\
         encrypt_alg = \"RSA_OAEP_SHA256\"\nserver_name = \"member.keyraft.internal\"\nca_cert = \"web/authority.pem\"\n\
         client_cert = \"web/certificate.pem\"\nclient_key = \"web/key.pem\"\n}}\n",
        ports[1], key["objects"][0]["object"]
    );
    write_private(&dir.join("bao.hcl"), &config);
    let bao = |token: &str, arguments: &str| {
        let mut command = Command::new(tool("python/bin/bao"));
        command.args(arguments.split(' ')).current_dir(&dir).env("HOME", &dir);
        command.env("BAO_ADDR", format!("http://{address}")).env("BAO_TOKEN", token);
        command
    };
    let logs = [dir.join("bao.out"), dir.join("bao.err")];
    let serve = || OpenBao(start(bao("", "server -config bao.hcl"), &logs[0], &logs[1]));
    let run = async |token: &str, arguments: &str| {
        let explain = |error| format!("{error}\n{:?}", logs.each_ref().map(fs::read_to_string));
        eventually(async || finish(bao(token, arguments)).and_then(check_success).map_err(explain))
            .await
            .stdout
    };
    let server = serve();
    let initialized: Value =
        serde_json::from_str(&run("", "operator init -format=json").await).expect("is JSON");
    let token = initialized["root_token"].as_str().expect("is text");
    run(token, "write cubbyhole/test value=kept").await;

    drop(server);
    // A member that has left the in-sync set after a stall would not serve alone.
    group.wait_in_sync().await;
    (0..3).for_each(|index| group.kill(index));
    let without_group = finish(bao("", "server -config bao.hcl")).expect("ends");
    assert!(without_group.code != 0 && without_group.text().contains("kmip"), "{}", without_group.text());

    // One member is enough, although it has no quorum.
    group.start(1).await;
    // OpenBao exits if its seal fails, and is started again as systemd would do.
    let server = RefCell::new(serve());
    eventually(async || {
        if server.borrow_mut().0.try_wait().expect("is a child").is_some() {
            server.replace(serve());
        }
        finish(bao("", "status")).and_then(check_success)
    })
    .await;
    assert_eq!(run(token, "read -field=value cubbyhole/test").await.trim(), "kept");
}

#[tokio::test]
async fn approved_release_is_for_one_client() {
    let (mut group, port) = single_member();
    group.create_group().await;
    set_user_pin(&group).await;
    run_steps(&group, port, &group.path(""), &["by_approval"]);
}
