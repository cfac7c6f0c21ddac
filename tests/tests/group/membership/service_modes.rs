//! Service modes with real processes: a call that crashes its members.

use keyraft_tests::TokenKind::Shim;
use keyraft_tests::clients::group_with;
use keyraft_tests::eventually;
use keyraft_tests::group::write_private;
use keyraft_tests::test_application::log_in;

/// CKR_DEVICE_ERROR
const DEVICE_ERROR: &str = "0x30";

/// The second member that crashes is the one that distributes, which cannot report its count any more.
#[tokio::test(flavor = "multi_thread")]
async fn distributed_call_crashes_at_most_two_members() {
    let (group, config) = group_with(&[Shim; 3]).await;
    for command in
        ["option set service_mode distributed", "member set-weight m2 1000", "member set-weight m3 0"]
    {
        group.json(0, &Vec::from_iter(command.split(' '))).await;
    }
    group.wait_applied().await;
    write_private(
        &config,
        &format!("[[group]]\nslot = 0\nsockets = [{:?}]\n", group.members[0].socket.path()),
    );
    let (mut application, session) = log_in(&config);
    group.members.iter().for_each(|member| member.set_token_faults("C_GenerateKeyPair abort"));
    assert_eq!(application.request_error(&format!("ec {session} session crashes")), DEVICE_ERROR);
    // A third attempt would have crashed a member that was restarted meanwhile.
    eventually(async || {
        let crashes =
            Vec::from_iter(group.members.iter().map(|member| member.log().matches("signal 6").count()));
        if crashes == [1, 1, 0] { Ok(()) } else { Err(format!("{crashes:?}")) }
    })
    .await;
    assert!(group.members[0].log().contains("KR1608"), "{}", group.members[0].log());
}
