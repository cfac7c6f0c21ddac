//! The exported functions of the module.

use keyraft_tests::clients::module;
use std::process::Command;

fn run_tool(program: &str, option: &str) -> String {
    let output = Command::new(program).arg(option).arg(module()).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}; run 'make deps-rest'"));
    assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Some programs use C_Sign etc. directly instead of the function list. All functions are exported, and
/// nothing else.
#[test]
fn all_pkcs11_functions_are_exported() {
    let text = run_tool("nm", "-D");
    let defined: Vec<&str> =
        text.lines().filter_map(|line| line.split_once(" T ")).map(|(_, name)| name).collect();
    // 68 functions of PKCS#11 2.40, 24 additional ones of 3.0, and 12 of 3.2.
    let ours = defined.iter().filter(|name| name.starts_with("C_")).count();
    assert_eq!(ours, 68 + 24 + 12, "{defined:?}");
    for name in ["C_Sign", "C_WaitForSlotEvent", "C_GetInterface", "C_VerifyMessageNext", "C_EncapsulateKey"]
    {
        assert!(defined.contains(&name), "{name} is missing");
    }
    assert_eq!(defined.len(), ours, "the module exports more than PKCS#11: {defined:?}");
}

/// Two modules in the same process export the same names. The function list of this one must contain its own
/// functions.
#[test]
fn function_list_contains_the_modules_own_functions() {
    let relocations = run_tool("readelf", "-rW");
    let foreign: Vec<&str> = relocations.lines().filter(|line| line.contains(" C_")).collect();
    assert!(foreign.is_empty(), "resolved when the module is loaded: {foreign:#?}");
}
