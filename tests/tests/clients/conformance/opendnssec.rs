//! `ods-hsmutil test` prints for a group what it prints for SoftHSM, apart from the keys that groups refuse.

use keyraft_tests::TokenKind;
use keyraft_tests::clients::{StepRunner, Target, finish_within};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(300);
const REFUSED: [&str; 6] =
    ["512-bit RSA", "768-bit RSA", "512-bit DSA", "768-bit DSA", "1024-bit DSA", "512-bit GOST"];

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

async fn check(kind: TokenKind) {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (mut expected, _) = run(&Target::softhsm(dir.path()));
    for key in REFUSED {
        let section = expected.iter_mut().find(|section| section.starts_with(key)).expect("is tested");
        *section = format!("{key} key... Failed");
    }
    let (_group, target) = super::permissive_group(kind).await;
    let (sections, errors) = run(&target);
    assert_eq!(sections, expected);
    assert_eq!(usize::try_from(errors), Ok(REFUSED.len()), "{sections:#?}");
}

/// The output for each key without its random values, and the number of errors.
fn run(target: &Target) -> (Vec<String>, i32) {
    let t = StepRunner::new(target);
    let Target { module, label, pin, .. } = target;
    // The repository for SoftHSM in OpenDNSSEC's own conf.xml.
    let config = format!(
        "<Configuration><RepositoryList><Repository name=\"tested\"><Module>{}</Module>\
         <TokenLabel>{label}</TokenLabel><PIN>{pin}</PIN><SkipPublicKey/>\
         </Repository></RepositoryList></Configuration>",
        module.display()
    );
    let mut command = t.command("ods-hsmutil");
    command.args(["-c", &t.file("conf.xml", config), "test", "tested"]);
    let output = finish_within(command, LIMIT).unwrap_or_else(|error| panic!("{error}"));
    let without_random = |section: &str| {
        let lines = section.trim().lines().map(|line| line.split_once(", ").map_or(line, |(start, _)| start));
        lines.map(|line| line.trim_end_matches(char::is_numeric)).collect::<Vec<_>>().join("\n")
    };
    (output.stdout.split("Generating ").map(without_random).collect(), output.code)
}
