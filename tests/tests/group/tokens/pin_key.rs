//! A device seals the embedded token's PIN.

use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_core::events::Event;
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::group::{PIN, write_private};
use keyraft_tests::keys::{check_usable, create_at};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::pin_key::{Device, SEAL_PIN};
use keyraft_tests::releases::{recorded, recording};
use keyraft_tests::{Group, eventually};
use std::fs;
use std::path::Path;
use std::process::Command;

/// An archive has a test key, and an empty token whose PIN it seals.
#[tokio::test(flavor = "multi_thread")]
async fn pins_of_all_releases_are_unsealed() {
    const ARCHIVE: &str = "sealed-pin.tar.gz";
    let run = |group: &Group, program, arguments: &str, file: &Path| {
        let status =
            Command::new(program).args(arguments.split(' ')).arg(file).current_dir(group.path("b")).status();
        assert!(status.expect("runs").success(), "{program} {arguments}");
    };
    let prepare = |program, arguments: &str, file: &Path| {
        let group = Group::prepare(&[Embedded; 2]);
        run(&group, program, arguments, file);
        let device = Device::softhsm(&group.members[1]);
        let key =
            format!("--write-object {} --type privkey --usage-decrypt", group.path("b/key.pem").display());
        device.run_tool(&format!("--token-label device --login --pin {PIN} {key} --label recorded"));
        device.configure(&group.members[1], "recorded");
        group
    };
    if let Some(archive) = recording(ARCHIVE) {
        let group = prepare("openssl", "genrsa -out", Path::new("key.pem"));
        group.json(1, &SEAL_PIN).await;
        run(&group, "tar", "--create --gzip key.pem data --file", &archive);
    }
    for archive in recorded(ARCHIVE) {
        let mut group = prepare("tar", "--extract --no-same-owner --file", &archive);
        group.json(0, &["init", "--create-token", "--token-so-pin-file", "so-pin"]).await;
        group.start(0).await;
        group.wait_count_in_sync(1).await;
        // This needs both the token's PIN and the domain's secret.
        group.join(1, 0, &[]).await.assert_success();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sealed_member_opens_only_with_its_device_and_recovers_from_its_loss() {
    let mut group = Group::form(&[Embedded; 3]).await;
    let key =
        create_at(&group.members[0].socket, "kept", KeyAlgorithm::Ec(Curve::P256)).await.expect("is created");
    group.stop(2).await;
    let member = &group.members[2];
    let (config, token) = (member.dir.join("keyraft.toml"), member.token(Embedded));
    let old_config = fs::read_to_string(&config).expect("is there");
    let device = Device::softhsm(member);
    device.configure(member, "first");

    // Nothing is replaced before everything is proven.
    let database = fs::read(token.join("token.sql")).expect("is there");
    let seal = async |so_pin| group.run(2, &[&SEAL_PIN[..], &["--token-so-pin-file", so_pin]].concat()).await;
    group.run(2, &["serve"]).await.assert_error(Exit::Config, "keyraft token seal-pin");
    group.run(2, &SEAL_PIN).await.assert_error(Exit::Usage, "--token-so-pin-file");
    seal("domain-secret").await.assert_error(Exit::Token, "refuses the security officer's PIN");
    member.set_token_faults("C_DecryptInit fail 0x70");
    seal("so-pin").await.assert_error(Exit::Token, "does not decrypt");
    assert!(fs::read(token.join("token.sql")).expect("is there") == database);
    assert!(!token.join("sealed-pin").exists());
    member.set_token_faults("");
    seal("so-pin").await.assert_success();

    // A crash before the database was replaced.
    fs::write(token.join("token.sql"), &database).expect("is written");
    group.run(2, &SEAL_PIN).await.assert_error(Exit::Token, "refuses the sealed PIN");
    seal("so-pin").await.assert_success();

    // A database that was moved away keeps its PIN.
    let rename = |from, to| fs::rename(token.join(from), token.join(to)).expect("is there");
    rename("token.sql", "moved");
    group.json(2, &SEAL_PIN).await;
    rename("moved", "token.sql");
    rename("sealed-pin.old-2", "sealed-pin");
    group.json(2, &SEAL_PIN).await;

    // Neither of the old PINs opens the token.
    seal("so-pin").await.assert_error(Exit::Token, "refuses the security officer's PIN");
    write_private(&config, &old_config);
    group.run(2, &["serve"]).await.assert_error(Exit::CheckFailed, "refuses the PIN");

    device.configure(member, "first");
    write_private(&member.dir.join("device-pin"), "wrong-pin");
    group.run(2, &["serve"]).await.assert_error(Exit::Token, "Check it before you try again");
    group.run(2, &["serve"]).await.assert_error(Exit::Token, "was not tried again");
    write_private(&member.dir.join("device-pin"), PIN);

    member.set_token_faults("C_Initialize fail 0x30");
    group.spawn(2);
    let member = &group.members[2];
    wait_logged([member], &[Event::WaitingForToken.code(), "token.pin_key"]).await;
    member.set_token_faults("");
    group.wait_in_sync().await;
    check_usable(&member.socket, &key, member.id, &[]).await;
    let note = format!("PIN of {}: this protects the disk, not the running machine", member.id);
    eventually(async || {
        let text = group.run(0, &["status"]).await.text();
        if text.contains(&note) { Ok(()) } else { Err(text) }
    })
    .await;

    // The other members accept the sealed secret of the domain.
    group.stop(2).await;
    device.configure(&group.members[2], "second");
    group.run(2, &["serve"]).await.assert_error(Exit::Token, "sealed with another key");
    fs::remove_dir_all(&token).expect("is removed");
    group.json(2, &SEAL_PIN).await;
    group.json(2, &["recover"]).await;
    group.start(2).await;
    group.wait_in_sync().await;
    check_usable(&group.members[2].socket, &key, group.members[2].id, &[]).await;
}
