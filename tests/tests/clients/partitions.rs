//! Partitions as slots, while grants change.

use cryptoki_sys::{CKR_DEVICE_REMOVED, CKR_PIN_INCORRECT, CKR_TOKEN_NOT_PRESENT, CKR_TOKEN_WRITE_PROTECTED};
use keyraft_core::domain::PartitionId;
use keyraft_tests::TokenKind;
use keyraft_tests::clients::{PIN, StepRunner, Target, group_with, module};
use keyraft_tests::group::write_private;
use keyraft_tests::test_application::{TestApplication, program};

#[tokio::test(flavor = "multi_thread")]
async fn slots_and_open_sessions_follow_the_grants() {
    let (mut group, _) = group_with(&[TokenKind::Embedded; 3]).await;
    let keyraft = async |line: String| group.json(0, &line.split(' ').collect::<Vec<_>>()).await;
    for name in ["web", "ca"] {
        let pin = group.path(&format!("{name}-pin"));
        write_private(&pin, &format!("pin-of-{name}"));
        keyraft(format!("partition create {name} --pin-file {}", pin.display())).await;
        keyraft(format!("key create ec:p256 --label {name}-key --partition {name}")).await;
    }
    let [web, ca] = [1, 2].map(|id| PartitionId(id).slot_id());
    let me = format!("uid:{}", rustix::process::geteuid().as_raw());
    keyraft(format!("client grant {me} --partition web --role officer")).await;

    let target = Target::group_as("partitions", &group, "own.toml", 0..3, "ha_only = false");
    let t = StepRunner::new(&target);
    let tool = |line: &str| {
        t.run_line("pkcs11-tool", &format!("--module {} {line}", module().display()))
            .map(|output| output.text())
    };
    let mut command = t.command(&program().display().to_string());
    command.arg(module()).args(["web", "pin-of-web", "commands"]);
    let mut app = TestApplication::start(command);
    assert_eq!(app.request_ok("slots"), format!("[0, 1, 2, 3, {web}]"));
    let session = app.request_ok("open");
    assert_eq!(app.request_error(&format!("login {session} {PIN}")), format!("{CKR_PIN_INCORRECT:#x}"));
    app.request_ok(&format!("login {session}"));
    let key = app.request_ok(&format!("ec {session} token own"));

    keyraft(format!("client grant {me} --partition web --role user")).await;
    keyraft(format!("client revoke {me} --partition default")).await;
    assert_eq!(app.request_ok("slots"), format!("[{web}]"));
    assert_eq!(
        app.request_error(&format!("destroy {session} {key}")),
        format!("{CKR_TOKEN_WRITE_PROTECTED:#x}")
    );
    assert_eq!(app.request_ok(&format!("find {session} ca-key")), "[]");
    let session_key = app.request_ok(&format!("aes {session} session mine"));
    let uses = [
        format!("sign {session} {key}"),
        format!("encrypt {session} {session_key}"),
        format!("find {session} own"),
    ];
    uses.iter().for_each(|line| drop(app.request_ok(line)));
    assert_eq!(app.request_ok(&format!("fork {session} {key}")), "63", "all steps of the child pass");

    let objects = tool("--login --pin pin-of-web -O").expect("lists the first token");
    assert!(objects.contains("web-key") && !objects.contains("ca-key"), "{objects}");
    t.file("hash", [7; 32]);
    let sign_as_ca = format!("--slot {ca} --login --pin pin-of-ca --sign -m ECDSA -i @hash -o @signature");
    tool(&sign_as_ca).expect_err("the PIN is not enough");
    keyraft(format!("client grant {me} --partition ca --role user")).await;
    tool(&sign_as_ca).expect("signs");
    assert_eq!(app.request_ok("slots"), format!("[{web}, {ca}]"));

    keyraft(format!("client revoke {me} --partition web")).await;
    for line in &uses {
        assert_eq!(app.request_error(line), format!("{CKR_DEVICE_REMOVED:#x}"), "{line}");
    }
    for line in ["open", "serial"] {
        assert_eq!(app.request_error(line), format!("{CKR_TOKEN_NOT_PRESENT:#x}"), "{line}");
    }
    assert_eq!(app.request_ok("slots"), format!("[{ca}]"));
    keyraft(format!("client grant {me} --partition web --role user")).await;
    uses.iter().for_each(|line| drop(app.request_ok(line)));

    group.kill(0);
    group.kill(1);
    uses.iter().for_each(|line| drop(app.request_ok(line)));
    tool(&sign_as_ca).expect("a new process finds its partition without a quorum");
}
