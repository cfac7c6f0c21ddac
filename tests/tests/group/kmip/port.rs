//! The certificates and the TLS of the KMIP port, as OpenSSL, GnuTLS and Java see them.

use crate::releases::upgrade::tar;
use keyraft_client::trust::KnownMembers;
use keyraft_core::clock::Clock;
use keyraft_core::events::Event;
use keyraft_core::text::pem_content;
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::backups::{new_key, restore};
use keyraft_tests::clients::{check_success, finish};
use keyraft_tests::commands::{remove_member_at, run, run_json};
use keyraft_tests::group::free_port;
use keyraft_tests::logs::wait_logged;
use keyraft_tests::monitoring::scrape;
use keyraft_tests::releases::recorded;
use keyraft_tests::{Group, eventually};
use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

const FIRST_CA: &str = "-CAfile web/authority.pem";

fn open_port(group: &Group, index: usize, settings: &str) -> u16 {
    let port = free_port();
    group.members[index].edit_config("[token]", &format!("kmip = '127.0.0.1:{port}'\n{settings}\n[token]"));
    port
}

fn shell(group: &Group, script: &str) -> Result<String, String> {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(group.path(""));
    finish(command).and_then(check_success).map(|output| output.text())
}

fn connect(group: &Group, port: u16, options: &str) -> Result<String, String> {
    let client =
        "openssl s_client -verify_return_error -x509_strict -cert web/certificate.pem -key web/key.pem";
    shell(group, &format!("{client} -connect 127.0.0.1:{port} {options} </dev/null"))
}

fn connect_with_java(group: &Group, port: u16, authority: &str) {
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/group/kmip/KmipHandshake.java");
    shell(group, &format!("java '{program}' {authority} {port}")).expect("Java accepts the chain");
}

async fn save_authority(group: &Group, file: &str) {
    fs::write(group.path(file), run(group, 0, "client authority", Exit::Done).await).expect("writes");
}

/// A member that starts has to decrypt the CA's key, when the old generations are gone.
async fn rotate_and_restart(group: &mut Group) {
    group.wait_count_in_sync(1).await;
    run_json(group, "smk rotate --wait").await;
    group.stop(0).await;
    group.start(0).await;
}

async fn restore_backup(group: &mut Group) {
    group.kill(0);
    fs::remove_dir_all(group.members[0].data()).expect("is removed");
    group.json(0, &restore("keys.backup", "recovery.key")).await;
    group.start(0).await;
    run_json(group, "client resume --all").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_tells_connected_applications_from_past_callers_and_operators() {
    use keyraft_tests::test_application::log_in;
    let group = &mut Group::prepare(&[Embedded]);
    let port = open_port(group, 0, "");
    group.create_group().await;
    keyraft_tests::clients::set_user_pin(group).await;
    for line in ["client add web", "client add idle", "client add gone", "operator add ann"] {
        run_json(group, &format!("{line} --out {}", line.rsplit(' ').next().expect("has a name"))).await;
    }
    run_json(group, "--operator ann key list").await;
    let (_idle, _) = log_in(&group.path("idle/client.toml"));
    log_in(&group.path("gone/client.toml")).0.kill();
    run_json(group, "client remove gone").await;
    // It sends nothing, and ends with its input.
    let arguments = format!("s_client -cert web/certificate.pem -key web/key.pem -connect 127.0.0.1:{port}");
    let mut openssl = Command::new("openssl");
    openssl
        .args(arguments.split(' '))
        .current_dir(group.path(""))
        .stdin(Stdio::piped())
        .stdout(Stdio::null());
    let mut kmip = openssl.spawn().expect("starts");

    let wait_for = async |expected: &[&str]| {
        eventually(async || {
            let status = run_json(group, "status").await;
            let rows = status["callers"].as_array().into_iter().flatten();
            let mut found = Vec::from_iter(rows.map(|it| {
                let flags = ["connected", "removed"].into_iter().filter(|flag| it[flag] == true);
                let name =
                    if it["kind"] == "command_line" { "-" } else { it["name"].as_str().unwrap_or_default() };
                format!("{name} {} {}", it["kind"], String::from_iter(flags)).replace('"', "")
            }));
            found.sort();
            if found == expected { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    };
    let others = [
        "- command_line connected",
        "ann operator ",
        "gone application removed",
        "idle application connected",
    ];
    wait_for(&[&others[..], &["web application connected"]].concat()).await;
    drop(kmip.stdin.take());
    kmip.wait().expect("ends");
    wait_for(&others).await;
}

#[tokio::test]
async fn clients_trust_the_port_until_an_operator_replaces_its_ca() {
    let group = &mut Group::prepare(&[Embedded; 3]);
    let (port, (recovery_key, _)) = (open_port(group, 0, ""), new_key(group, "recovery"));
    group.create_group_with(&["--recovery-key", &recovery_key]).await;
    run_json(group, "client add web --out web").await;
    let shown = connect(group, port, FIRST_CA).expect("is trusted");
    let module = KnownMembers::from_pem(&fs::read(group.path("web/authority.pem")).expect("reads"));
    let certificate = pem_content(shown.as_bytes(), "CERTIFICATE").expect("is shown");
    assert!(
        !module.expect("is valid").accepts(&[&certificate[..]], Clock.unix()),
        "the module trusts the KMIP CA"
    );

    run_json(group, "kmip-ca create").await;
    let removal = remove_member_at(group, 0, "m3").await;
    assert!(removal.contains("keyraft kmip-ca create"), "{removal}");
    run(group, 0, "kmip-ca activate", Exit::NotFound).await;
    run_json(group, "smk rotate --wait").await;
    run_json(group, "backup create keys.backup").await;
    (0..3).for_each(|index| group.kill(index));
    group.start(0).await;
    connect(group, port, FIRST_CA).expect("needs no quorum");
    group.kill(0);
    run_json(group, "force-quorum --discard-other-members").await;
    group.start(0).await;
    rotate_and_restart(group).await;
    connect(group, port, FIRST_CA).expect("survives a forced quorum");

    restore_backup(group).await;
    let next = run_json(group, "kmip-ca create").await["next"].clone();
    assert_eq!(run_json(group, "kmip-ca create").await["next"], next);
    save_authority(group, "both.pem").await;
    rotate_and_restart(group).await;
    connect(group, port, FIRST_CA).expect("survives a restore");
    connect(group, port, "-CAfile both.pem").expect("has the current CA");
    assert_eq!(run_json(group, "kmip-ca activate").await["current"], next);
    eventually(async || connect(group, port, FIRST_CA).err().ok_or("has the old CA".to_string())).await;
    connect(group, port, "-CAfile both.pem").expect("has the new CA");
}

#[tokio::test]
async fn clients_of_level_5_trust_the_port_after_an_upgrade_and_a_restore() {
    let group = &mut Group::prepare(&[Embedded]);
    let port = open_port(group, 0, "");
    let archive = recorded("backup.tar.gz").into_iter().find(|path| path.ends_with("level-5/backup.tar.gz"));
    tar(group, "--extract", &archive.expect("is recorded"), &[]);
    let options = format!("{FIRST_CA} -verify_hostname member.keyraft.internal");
    group.start(0).await;
    connect(group, port, &options).expect("survives the upgrade");
    eventually(async || check_success(group.run(0, &["kmip-ca", "show"]).await)).await;
    rotate_and_restart(group).await;
    connect(group, port, &options).expect("survives a rotation");
    restore_backup(group).await;
    rotate_and_restart(group).await;
    connect(group, port, &options).expect("survives a restore");

    // Both CAs in this file have the same subject.
    save_authority(group, "later.pem").await;
    connect(group, port, "-CAfile later.pem").expect("is trusted");
    connect_with_java(group, port, "later.pem");
}

#[tokio::test]
async fn port_follows_its_settings_and_explains_what_fails() {
    let group = &mut Group::prepare(&[Embedded; 2]);
    let metrics = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let port =
        open_port(group, 0, "kmip_tls12 = true\nkmip_names = ['kms.test', '*.kms.test', '2001:db8::1']");
    let own = open_port(
        group,
        1,
        &format!("kmip_certificate = '../own.pem'\nkmip_key = '../own.key'\nmetrics = '{metrics}'"),
    );
    let certificates = r#"new="openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        $new -subj /CN=first -days 31 -out own.pem -keyout own.key; tee first.pem <own.pem >>own.key
        $new -subj '/CN=the "CA"' -days 20 -out ca.pem -keyout ca.key -addext keyUsage=keyCertSign
        $new -subj /CN=second -days 90 -out second.pem -keyout second.key -CA ca.pem -CAkey ca.key \
            -addext basicConstraints=CA:FALSE
        openssl x509 -in second.pem -key second.key -days -1 -out expired.pem"#;
    shell(group, certificates).expect("creates certificates");
    group.create_group().await;
    run_json(group, "client add web --out web").await;
    group.wait_applied().await;

    drop(TcpStream::connect(("127.0.0.1", port)).expect("connects"));
    connect(group, port, FIRST_CA).expect("is trusted");
    assert!(!group.members[0].log().contains(Event::PortHandshakeFailed.code()), "a health check is logged");
    let _silent = TcpStream::connect(("127.0.0.1", port)).expect("connects");
    check_handshakes(group, port, own).await;
    check_own_certificate(group, own, metrics).await;
    wait_logged([&group.members[0]], &[Event::PortHandshakeFailed.code(), "the timeout is 10 s"]).await;
    assert_eq!(group.members[1].log().matches(Event::PortBlocksUnused.code()).count(), 1);
    let removal = remove_member_at(group, 0, "m2").await;
    assert!(
        removal.contains("kmip-ca create") && removal.contains("revoke its kmip_certificate"),
        "{removal}"
    );
}

async fn check_handshakes(group: &Group, port: u16, without_tls12: u16) {
    for options in [
        "-verify_hostname kms.test -verify_ip 2001:db8::1",
        "-verify_hostname a.kms.test -verify_ip 127.0.0.1",
        "-verify_hostname localhost -tls1_2 -cipher ECDHE-RSA-AES128-GCM-SHA256",
        "-verify_hostname member.keyraft.internal -tls1_2 -cipher ECDHE-ECDSA-AES256-GCM-SHA384",
    ] {
        connect(group, port, &format!("{FIRST_CA} {options}")).expect(options);
    }
    let gnutls = "gnutls-cli --x509cafile web/authority.pem --x509certfile web/certificate.pem --x509keyfile web/key.pem";
    shell(group, &format!("{gnutls} -p {port} 127.0.0.1 </dev/null")).expect("GnuTLS accepts the chain");
    connect_with_java(group, port, "web/authority.pem");
    TcpStream::connect(("127.0.0.1", port))
        .and_then(|mut plain| plain.write_all(b"GET / HTTP/1.0\r\n\r\n"))
        .expect("sends");
    for why in ["sent no certificate", "not TLS"] {
        wait_logged(&group.members, &[Event::PortHandshakeFailed.code(), why]).await;
    }
    for (port, options, why) in [
        (without_tls12, "-tls1_2", "set member.kmip_tls12"),
        (port, "-tls1_1 -cipher ALL:@SECLEVEL=0", "too old"),
        (port, "-CAfile web/authority.pem -tls1_2 -cipher kRSA:kDHE:SHA1:SHA256:SHA384", "no common cipher"),
        (port, "-CAfile ca.pem", "does not trust the port's CA"),
        (port, "-CAfile web/authority.pem -verify_hostname other.test", "member.kmip_names"),
    ] {
        connect(group, port, options).expect_err(options);
        wait_logged(&group.members, &[Event::PortHandshakeFailed.code(), why]).await;
    }
    let members_port = group.status(0).await.members.remove(0).address;
    let refused =
        shell(group, &format!("openssl s_client -tls1_2 -connect {members_port} </dev/null 2>&1 || true"));
    assert!(refused.expect("runs").contains("alert protocol version"));
}

/// `status` is that of the other member.
async fn check_own_certificate(group: &Group, port: u16, metrics: SocketAddr) {
    let change = async |script: &str, expected: &str| {
        shell(group, script).expect(script);
        eventually(async || {
            let text = group.run(0, &["status"]).await.text();
            if text.contains(expected) { Ok(text) } else { Err(text) }
        })
        .await
    };
    let status = run_json(group, "status").await;
    let rows = status["certificates"].as_array().expect("is a list");
    assert_eq!(
        rows.iter().map(|row| row["kind"].clone()).filter(|kind| kind != "client").collect::<Vec<_>>(),
        ["kmip-own", "kmip-port", "kmip-ca"]
    );
    assert!(rows.iter().all(|row| row["warning"].is_null()), "{status}");
    for (script, why) in [
        ("head -c 200 second.pem >own.pem", "is cut off"),
        ("cat second.pem ca.pem >own.pem", "with the key"),
    ] {
        change(script, why).await;
        connect(group, port, "-CAfile first.pem").expect("keeps its certificate");
    }
    let text = change("mv second.key own.key", "of m2 expires in 20 days").await;
    assert!(text.starts_with("OK") && !text.contains("cannot replace"), "{text}");
    connect(group, port, "-CAfile ca.pem").expect("has the new certificate");
    let end = scrape(metrics)[r#"keyraft_certificate_expiry_timestamp_seconds{kind="kmip-own",name="CN=the _CA_"}"#];
    let left = std::time::Duration::from_secs_f64(end).as_secs() - Clock.unix().0 / 1000;
    assert_eq!(left.div_ceil(86_400), 20);
    assert!(change("mv expired.pem own.pem", "of m2 expired on").await.starts_with("DEGRADED"));
}

#[tokio::test]
async fn idle_connection_gives_way_at_the_quota() {
    let kmip = super::script::KmipGroup::form(&[Embedded], "", &["db"]).await;
    run_json(&kmip.group, "client quota set db --connections 2").await;
    kmip.run("kmip_connections.py", &[]);
}
