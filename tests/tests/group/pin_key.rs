//! A device seals the embedded token's PIN.

use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_core::events::Event;
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::group::{PIN, write_private};
use keyraft_tests::keys::{check_usable, create_at};
use keyraft_tests::logs::wait_logged;
use keyraft_tests::pin_key::{Device, SEAL_PIN};
use keyraft_tests::{Group, eventually};
use std::fs;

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
    let seal = async |so_pin| group.run(2, &[&SEAL_PIN[..], &["--so-pin-file", so_pin]].concat()).await;
    group.run(2, &["serve"]).await.assert_error(Exit::Config, "keyraft token seal-pin");
    group.run(2, &SEAL_PIN).await.assert_error(Exit::Usage, "--so-pin-file");
    seal("domain-secret").await.assert_error(Exit::Token, "refuses the security officer's PIN");
    member.set_token_faults("C_DecryptInit fail 0x70");
    seal("so-pin").await.assert_error(Exit::Token, "does not decrypt");
    assert!(fs::read(token.join("token.sql")).expect("is there") == database);
    assert!(!token.join("sealed-pin").exists());
    member.set_token_faults("");
    seal("so-pin").await.assert_success();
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
