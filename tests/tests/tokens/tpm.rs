//! tpm2-pkcs11 on swtpm seals the embedded token's PIN.

use keyraft_core::domain::{Curve, KeyAlgorithm};
use keyraft_node::exit::Exit;
use keyraft_tests::TokenKind::Embedded;
use keyraft_tests::group::PIN;
use keyraft_tests::keys::{check_usable, create_at};
use keyraft_tests::pin_key::{Device, SEAL_PIN};
use keyraft_tests::{Group, copy_folder, eventually};
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Stdio;
use tokio::process::{Child, Command};

/// Starts a new TPM in `dir`, with a token and a key. The library keeps its files in `store`.
async fn start_tpm(dir: &Path, store: &Path) -> (Child, Device) {
    fs::create_dir(dir).and_then(|()| fs::create_dir(store)).expect("creates directories");
    let socket = dir.join("sock").display().to_string();
    let mut command = Command::new("swtpm");
    command.args(["socket", "--tpm2", "--flags", "not-need-init,startup-clear"]);
    command.args(["--tpmstate", &format!("dir={}", dir.display())]);
    command.args(["--server", &format!("type=unixio,path={socket}")]);
    command.args(["--ctrl", &format!("type=unixio,path={socket}.ctrl")]);
    let process = command.stderr(Stdio::null()).kill_on_drop(true).spawn().expect("swtpm starts");
    for path in [&socket, &format!("{socket}.ctrl")] {
        eventually(async || UnixStream::connect(path).map(drop).map_err(|error| error.to_string())).await;
    }
    let device = Device {
        module: format!("/usr/lib/{}-linux-gnu/pkcs11/libtpm2_pkcs11.so", std::env::consts::ARCH),
        environment: vec![
            ("TPM2_PKCS11_TCTI", format!("swtpm:path={socket}")),
            ("TPM2_PKCS11_STORE", store.display().to_string()),
            ("TPM2_PKCS11_BACKEND", "esysdb".into()),
            ("TSS2_LOG", "all+none".into()),
        ],
    };
    device.run_tool("--init-token --label device --so-pin so-pin");
    device.run_tool(&format!(
        "--token-label device --login --login-type so --so-pin so-pin --init-pin --new-pin {PIN}"
    ));
    device.create_key("first");
    (process, device)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tpm2-pkcs11: make test-tokens"]
async fn member_signs_with_its_tpm_and_a_copy_of_its_disk_does_not_open_with_another() {
    let mut group = Group::prepare(&[Embedded; 2]);
    let stores = [0, 1].map(|index| group.members[index].dir.join("tpm-store"));
    let (_tpm, device) = start_tpm(&group.path("tpm"), &stores[0]).await;
    device.configure(&group.members[0], "first");
    group.json(0, &SEAL_PIN).await;
    fs::remove_file(group.path("domain-secret")).expect("is removed");
    group.json(0, &["init", "--label", "test"]).await;
    group.start(0).await;
    group.wait_count_in_sync(1).await;
    let key =
        create_at(&group.members[0].socket, "kept", KeyAlgorithm::Ec(Curve::P256)).await.expect("is created");
    group.kill(0);
    group.start(0).await;
    group.wait_count_in_sync(1).await;
    check_usable(&group.members[0].socket, &key, group.status(0).await.answered_by, &[]).await;
    let status = group.run(0, &["status"]).await.text();
    assert!(status.contains("protects the disk, not the running machine"), "{status}");
    group.stop(0).await;

    let copy = &group.members[1];
    copy_folder(&group.members[0].data(), &copy.data());
    copy.edit_config("name = \"b\"", "name = \"a\"");
    let (_other_tpm, other) = start_tpm(&group.path("other-tpm"), &stores[1]).await;
    other.configure(copy, "first");
    group.run(1, &["check"]).await.assert_error(Exit::Token, "sealed with another key");
    // The disk also has the library's files, and the device's PIN.
    copy_folder(&stores[0], &stores[1]);
    group.run(1, &["check"]).await.assert_error(Exit::TryAgain, "token.pin_key: C_Login");
    // Only the TPM was missing.
    device.configure(copy, "first");
    group.json(1, &["check"]).await;
}
