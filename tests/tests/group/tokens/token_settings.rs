//! The settings of a token take effect.

use keyraft_core::domain::KeyAlgorithm;
use keyraft_core::events::Event;
use keyraft_tests::Group;
use keyraft_tests::TokenKind::Shim;
use keyraft_tests::keys::{check_usable, create_at};
use keyraft_tests::logs::wait_logged;

#[tokio::test(flavor = "multi_thread")]
async fn slow_token_serves_with_its_configured_slot_sessions_and_timeouts() {
    let mut group = Group::form(&[Shim]).await;
    let key = create_at(&group.members[0].socket, "kept", KeyAlgorithm::Aes { bits: 256 })
        .await
        .expect("is created");
    group.stop(0).await;
    let member = &group.members[0];
    member.edit_config("\nlabel = ", "\n# label = ");
    member.set_token_option("slot", "0x100000000");
    let refusal = group.run(0, &["check"]).await.text();
    let (_, listed) = refusal.split_once(") in slot ").unwrap_or_else(|| panic!("{refusal}"));
    member.set_token_option("slot", &listed.chars().take_while(char::is_ascii_digit).collect::<String>());

    // SoftHSM refuses any string, as the standard demands.
    member.set_token_option("initialize_args", "'hunter2'");
    let refusal = group.run(0, &["check"]).await.text();
    assert!(refusal.contains("CKR_ARGUMENTS_BAD") && !refusal.contains("hunter2"), "{refusal}");
    member.edit_config("initialize_args", "# initialize_args");

    member.set_token_option("open_timeout_ms", "1000");
    member.set_token_faults("C_Initialize hang");
    group.spawn(0);
    wait_logged([&group.members[0]], &["did not open it within 1 s"]).await;
    group.kill(0);

    let member = &group.members[0];
    member.set_token_faults("");
    member.set_token_option("sessions", "5");
    for name in ["open_timeout_ms", "use_timeout_ms", "generate_timeout_ms", "health_interval_ms"] {
        member.set_token_option(name, "300000");
    }
    group.start(0).await;
    group.wait_in_sync().await;
    let member = &group.members[0];
    let process = member.process().expect("runs");
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).expect("has threads").flatten();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    assert_eq!(names.filter(|name| name.starts_with("token-")).count(), 2);

    // Both calls exceed all default timeouts for them. Only health checks sign, and the first may still be running.
    member.set_token_faults(
        "C_GenerateKeyPair delay 21000 times 1\nC_Decrypt delay 3000 times 1\nC_Sign fail 0x30 from 3",
    );
    check_usable(&member.socket, &key, member.id, &[]).await;
    group.json(0, &["--timeout", "120", "key", "create", "rsa:2048", "--label", "slow"]).await;
    assert!(!member.log().contains(Event::TokenFailed.code()), "{}", member.log());
    assert_eq!(member.process(), Some(process));
}
