use super::*;
use crate::command::host_config::HostConfigCommand;
use clap::{CommandFactory, error::ErrorKind};
use keyraft_core::domain::KeyAlgorithm;
use std::time::Duration;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(std::iter::once("keyraft").chain(line.split(' ')))
}

#[test]
fn the_command_line_is_consistent() {
    Cli::with_help().debug_assert();
    assert!(Cli::command().render_help().to_string().contains("no member answers"));
}

#[test]
fn deadline_of_a_host_configuration_is_not_that_of_the_command() {
    for (line, of_command, of_calls) in [
        ("host-config set web --call-deadline 7s", 20, Some(7)),
        ("--timeout 5 host-config set web", 5, None),
        ("host-config set web --timeout 5 --call-deadline 1m", 5, Some(60)),
    ] {
        let cli = parse(line).expect(line);
        let Command::HostConfig(HostConfigCommand::Set(settings)) = cli.command else { panic!("{line}") };
        assert_eq!(cli.global.deadline, of_command, "{line}");
        assert_eq!(settings.update().deadline, of_calls.map(Duration::from_secs), "{line}");
    }
}

#[test]
fn help_lists_the_options_of_a_command_before_the_global_ones() {
    let help = parse("address add --help").expect_err("prints the help").to_string();
    let (own, global) = help.split_once("Global options:").expect("has the heading");
    assert!(own.contains("--without-quorum") && global.contains("--config"), "{help}");
}

#[test]
fn unknown_name_gets_no_look_alike() {
    for (line, alike) in [("member recover m2", "remove"), ("init --so-pin-file so", "--group-pin-file")] {
        let error = parse(line).expect_err(line);
        assert!(error.to_string().contains("similar"), "{error}");
        let error = without_guesses(error).to_string();
        assert!(!error.contains(alike) && !error.contains("similar") && error.contains("--help"), "{error}");
    }
}

#[test]
fn help_names_every_key_type() {
    let mut command = Cli::command();
    let key = command.find_subcommand_mut("key").expect("exists");
    let help = key.find_subcommand_mut("create").expect("exists").render_long_help().to_string();
    for algorithm in KeyAlgorithm::supported().filter(|key| *key != "secret:32".parse().expect("a type")) {
        let name = algorithm.to_string();
        // The twelve names of SLH-DSA are described by their parts.
        let parts = name.strip_prefix("slh-dsa:").map_or(vec![name.as_str()], |set| set.split('-').collect());
        assert!(parts.iter().all(|part| help.contains(part)), "{name}: {help}");
    }
}

#[test]
fn valid_command_lines_are_accepted() {
    for line in [
        "init --create-token --token-so-pin-file so --label group --recovery-key r.pem",
        "init --group-pin-file p --group-so-pin-env SO",
        "pin set --role user --pin-file p",
        "pin set --role so --pin-credential so",
        "client config",
        "client config /run/a.sock /run/b.sock",
        "invite --life 60",
        "join invitation.txt --create-token",
        "serve --config a.toml",
        "status --json",
        "status --watch --interval 5",
        "check",
        "check --operator ann --via [::1]:7400",
        "key create ec:p256 --label x --id 0a --extractable --no-sensitive --only sign,verify",
        "key import aes:256 --in k --encoding hex --label y",
        "key import certificate --in c.pem",
        "key list --label x --limit 5",
        "key show 7 --pem",
        "key delete x",
        "key sign x --mechanism ecdsa-sha384 --in d --out s --format raw --encoding hex --at m2",
        "key verify x --signature s --in d",
        "key encrypt x --aad a",
        "key decrypt 3 --mechanism rsa-oaep",
        "key sign x --mechanism ml-dsa --context invoices",
        "key encapsulate x --out c --secret s --encoding hex --at m2",
        "key decapsulate x --in c",
        "member list",
        "member remove m2",
        "invite --standby --life 60",
        "member standby m2",
        "member activate 2",
        "member readmit m2",
        "option set auto_recovery -1,60",
        "member set-priority m2 1",
        "option list",
        "option set partial_keys allow",
        "synchronize",
        "coverage",
        "step-down --to 3",
        "recover",
        "recover --create-token --token-so-pin-file so",
        "force-restore --recovery-key r.key --create-token --token-so-pin-file so --discard-other-members",
        "config example",
        "demo --members 5 --dir d --keep --token libsofthsm2.so --label l --pin 1234 --so-pin 5678",
    ] {
        parse(line).unwrap_or_else(|e| panic!("{line}: {e}"));
    }
}

#[test]
fn invalid_command_lines_are_usage_errors_with_advice() {
    for (line, advice) in [
        ("key create ec:p999", "use aes:128"),
        ("key create ec:p256 --id xyz", "0a1b2c"),
        ("key create ec:p256 --only fly", "possible values"),
        ("key import nothing", "certificate"),
        ("key sign x --mechanism md5", "ecdsa-sha256"),
        ("key sign x --at name:", "member list"),
        ("key csr x", "--subject"),
        ("status --interval 1", "--watch"),
        ("key list --limit 0", "1..=1000000"),
        ("recover --recovery-key r.key", "unexpected argument"),
        ("force-restore", "--recovery-key"),
        ("demo --members 2", "3..=7"),
        ("demo --pin 12", "4 to 255"),
        ("init --token-so-pin-file x", "--create-token"),
        ("init --group-pin-file x --group-pin-env Y", "cannot be used with"),
        ("pin set --role user", "--pin-file"),
        ("invite --life 0", "1s to 30d"),
        ("status --timeout 0", "1s to 1h"),
        ("check --via m2", "not an address"),
        ("fly", "unrecognized"),
    ] {
        let error = parse(line).expect_err(line);
        assert_ne!(error.kind(), ErrorKind::DisplayHelp);
        assert_eq!(error.exit_code(), i32::from(Exit::Usage.code()));
        assert!(error.to_string().contains(advice), "{line}: {error}");
    }
}

#[test]
fn local_configuration_is_the_default_only_without_that_of_the_system() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let (system, local) = (dir.path().join("system"), dir.path().join("local"));
    assert_eq!(super::default_config(&system, &local), system);
    std::fs::write(&local, "").expect("writes");
    assert_eq!(super::default_config(&system, &local), local);
    std::fs::write(&system, "").expect("writes");
    assert_eq!(super::default_config(&system, &local), system);
}

#[test]
fn explain_names_commands_where_the_audit_log_has_other_names() {
    use keyraft_core::domain::{
        ClientId, HostConfigEdit as E, LogIndex, ManagementChange as M, MemberId, Name, RequestId, Server,
        ServingRole,
    };
    use keyraft_protocol::{Change, ClientRequest, ManagementRequest};
    let (member, name) = (MemberId(1), || "web".parse::<Name>().expect("a name"));
    let request = RequestId { client: ClientId { born: LogIndex(1), nonce: 1 }, sequence: 1 };
    let id = Change { request, watermark: 1 };
    let manage = |change| ClientRequest::Management(ManagementRequest::Change { id, change }.into());
    let edits = [
        E::Set(Default::default()),
        E::AddCluster(name()),
        E::MoveCluster { cluster: name(), position: 1 },
        E::RemoveCluster(name()),
        E::AddServer { cluster: None, server: Server::Member(member) },
        E::RemoveServer { cluster: None, server: Server::Member(member) },
        E::RemoveClusters,
        E::RemoveServers,
    ];
    let edits = edits.map(|edit| (manage(M::EditHostConfig { name: name(), edit }), "host-config change"));
    let roles = [ServingRole::Active, ServingRole::Standby]
        .map(|serving_role| (ClientRequest::SetServingRole { member, serving_role }, "member role"));
    let push =
        (manage(M::PutHostConfig { name: name(), config: Default::default() }), "host-config overwrite");
    for (request, action) in edits.into_iter().chain(roles).chain([push]) {
        let info = request.info();
        let line = format!("{} --help", info.command.expect("is shown"));
        assert_eq!(parse(&line).expect_err(&line).kind(), ErrorKind::DisplayHelp, "{line}");
        assert_eq!(info.audit.expect("is recorded").0, action);
    }
}
