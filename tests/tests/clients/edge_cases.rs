//! Special cases of PKCS#11. See tests/src/bin/pkcs11-client/edge_cases.rs.

use crate::rust;
use keyraft_tests::TokenKind;
use keyraft_tests::clients::{PIN, StepRunner, Target, finish, group, module};

#[tokio::test(flavor = "multi_thread")]
async fn special_cases_of_pkcs11_behave_correctly() {
    let group = group(TokenKind::Embedded).await;
    let target = Target::group("a group on embedded", &group);
    let mut t = StepRunner::new(&target);
    t.run_script(rust::program(&t, "edge-cases"));
    let steps = t.into_steps();
    assert!(steps.len() > 30, "only {} steps were run", steps.len());
    let failed: Vec<String> =
        steps.iter().filter_map(|s| Some(format!("{}: {}", s.name, s.outcome.as_ref().err()?))).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Programs that load all registered modules also load this one on machines that do not use it.
#[test]
fn module_without_a_configuration_has_no_token() {
    let label = "no-such-token";
    let (pin, so_pin) = (PIN.to_string(), PIN.to_string());
    let environment = Vec::new();
    let target =
        Target { name: "no client.toml", module: module(), environment, label: label.into(), pin, so_pin };
    let t = StepRunner::new(&target);
    let output = finish(rust::program(&t, "commands")).unwrap_or_else(|error| panic!("{error}"));
    // The output of the program if there is no slot with the label.
    assert_eq!(output.text().trim(), format!("no token is called '{label}'"));
}
