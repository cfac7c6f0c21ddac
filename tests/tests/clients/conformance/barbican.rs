//! Barbican's PKCS#11 plugin, with the settings in docs/internals/conformance.md and a group's default options.

use keyraft_tests::TokenKind;
use keyraft_tests::clients::{StepRunner, Target, check_output, group_with};

const PAGE: &str = include_str!("../../../../docs/internals/conformance.md");

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make conformance runs it"]
async fn on_embedded_members() {
    check(TokenKind::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make conformance runs it"]
async fn on_softhsm_members() {
    check(TokenKind::SoftHsm).await;
}

#[test]
#[ignore = "make conformance runs it"]
fn on_softhsm_itself() {
    let dir = tempfile::tempdir().expect("creates a directory");
    store_secrets(&Target::softhsm(dir.path()));
}

async fn check(kind: TokenKind) {
    let (group, _) = group_with(&[kind; 3]).await;
    store_secrets(&Target::group("a group", &group));
}

fn store_secrets(target: &Target) {
    let t = StepRunner::new(target);
    let settings = PAGE.split("```").find_map(|block| block.strip_prefix("ini\n")).expect("has the settings");
    let Target { module, label, pin, .. } = target;
    let access = format!("library_path = {}\ntoken_labels = {label}\nlogin = {pin}\n", module.display());
    // Barbican looks for it in the home directory.
    t.file("barbican.conf", format!("{settings}{access}"));
    let script = t.file("barbican_plugin.py", include_str!("barbican_plugin.py"));
    t.run(&super::python(), [script])
        .and_then(|output| check_output(&output, "decrypted 6 secrets"))
        .unwrap_or_else(|error| panic!("{error}"));
}
