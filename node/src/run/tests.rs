//! Tests of the dispatch of commands.

use super::*;
use crate::exit::Exit;
use clap::Parser;

#[test]
fn invalid_configuration_returns_its_exit_code() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let config = dir.path().join("k.toml").display().to_string();
    let cli = Cli::try_parse_from(["keyraft", "status", "--config", &config]).expect("parses");
    assert_eq!(dispatch(&cli).expect_err("is refused").exit, Exit::Config);
}

#[test]
fn data_and_signature_cannot_both_come_from_standard_input() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let config = dir.path().join("k.toml").display().to_string();
    for line in ["key verify k --signature -", "key verify k --signature - --in -"] {
        let cli = Cli::try_parse_from(["keyraft", "--config", &config].into_iter().chain(line.split(' ')));
        let problem = dispatch(&cli.expect("parses")).expect_err(line);
        assert!(
            problem.exit == Exit::Usage && problem.message.contains("both read standard input"),
            "{problem}"
        );
    }
}

#[test]
fn missing_socket_returns_the_unreachable_exit_code() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let [socket, config] = ["k.sock", "k.toml"].map(|name| dir.path().join(name).display().to_string());
    for line in ["status", "check", "recover", "key list", "coverage"] {
        // The default configuration could be that of a member on this machine.
        let arguments =
            ["keyraft", "--socket", &socket, "--config", &config].into_iter().chain(line.split(' '));
        let cli = Cli::try_parse_from(arguments).expect("parses");
        assert_eq!(dispatch(&cli).expect_err(line).exit, Exit::Unreachable);
    }
}
