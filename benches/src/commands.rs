//! Complete commands: pkcs11-tool of OpenSC with SoftHSM, and with a group of three. Each command is a
//! process that loads the module, finds its key and logs in, which is what users of a terminal and scripts
//! experience.

use crate::goals::{Goal, Limit};
use crate::load::median;
use crate::members::{Group, PIN, TempDirectory, write_private};
use crate::table::{self, print_progress};
use crate::{Options, programs};
use keyraft_core::clock::Clock;
use keyraft_node::demo::softhsm_conf;
use keyraft_node::exit::{CommandError, Exit};
use std::path::Path;
use std::process::{Command, Stdio};

/// The label of the group's virtual token, and of SoftHSM's.
const LABEL: &str = "bench";
/// The measured commands: name, arguments, and whether it logs in. `FOLDER` is replaced by the directory of
/// the run.
const COMMANDS: [(&str, &str, bool); 8] = [
    ("list slots", "--list-slots", false),
    ("create an EC P-256 pair", "--keypairgen --key-type EC:prime256v1 --id 01 --label key", true),
    (
        "sign",
        "--sign --mechanism ECDSA --id 01 --input-file FOLDER/hash --output-file FOLDER/signature",
        true,
    ),
    (
        "verify",
        "--verify --mechanism ECDSA --id 01 --input-file FOLDER/hash --signature-file FOLDER/signature",
        true,
    ),
    ("list objects", "--list-objects", true),
    ("random bytes", "--generate-random 32 --output-file FOLDER/random", true),
    ("delete the private key", "--delete-object --type privkey --id 01", true),
    ("delete the public key", "--delete-object --type pubkey --id 01", true),
];

/// A module with its environment.
struct ModuleSetup<'a> {
    module: &'a Path,
    variable: &'static str,
    config: &'a Path,
}

/// Prints the table.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    print_progress("commands: starting three members");
    let group = Group::form(options, "embedded", 3).await?;
    group.set_pin(0, PIN).await?;
    let dir = TempDirectory::new(&options.dir, "commands", options.log.is_some())?;
    let config = group.client_config()?;
    write_private(&dir.path().join("hash"), &"h".repeat(32))?;
    let conf = softhsm_conf(dir.path())?;
    create_token(&conf)?;
    let own_module_path = programs::module();
    let setups = [
        ModuleSetup { module: &options.softhsm, variable: "SOFTHSM2_CONF", config: &conf },
        ModuleSetup { module: &own_module_path, variable: "KEYRAFT_CONFIG", config: &config },
    ];
    let rounds = if options.quick { 3 } else { 15 };
    let mut times = vec![[const { Vec::new() }; 2]; COMMANDS.len()];
    for _ in 0..rounds {
        for (column, setup) in setups.iter().enumerate() {
            for ((_, arguments, login), row) in COMMANDS.iter().zip(&mut times) {
                let start = Clock.now();
                run_pkcs11_tool(setup, dir.path(), arguments, *login)?;
                row[column].push((Clock.now() - start).as_secs_f64() * 1000.0);
            }
        }
    }
    for (_, [softhsm, keyraft]) in COMMANDS.iter().zip(&times).filter(|((name, ..), _)| *name == "sign") {
        record_goal(median(softhsm.clone()), median(keyraft.clone()));
    }
    let rows: Vec<Vec<String>> = COMMANDS
        .iter()
        .zip(times)
        .map(|((name, ..), [softhsm, keyraft])| row(name, softhsm, keyraft))
        .collect();
    let heading = format!("Complete commands of pkcs11-tool, median of {rounds}");
    table::print(&heading, &["command", "SoftHSM", "keyraft", "keyraft / SoftHSM"], &rows);
    Ok(())
}

fn record_goal(softhsm_ms: f64, keyraft_ms: f64) {
    Goal {
        what: "first signature of a new process (`pkcs11-tool --login --sign`)".into(),
        measured: format!("{keyraft_ms:.1} ms"),
        other_side: format!("SoftHSM: {softhsm_ms:.1} ms"),
        goal: "at most 40 ms",
        checks: vec![(keyraft_ms, Limit::AtMost(40.0))],
    }
    .record();
}

fn row(name: &str, softhsm: Vec<f64>, keyraft: Vec<f64>) -> Vec<String> {
    let (softhsm, keyraft) = (median(softhsm), median(keyraft));
    vec![
        name.into(),
        format!("{softhsm:.1} ms"),
        format!("{keyraft:.1} ms"),
        format!("{:.2}", keyraft / softhsm),
    ]
}

fn create_token(conf: &Path) -> Result<(), CommandError> {
    let mut command = Command::new("softhsm2-util");
    command.args(["--init-token", "--free", "--label", LABEL, "--pin", PIN, "--so-pin", PIN]);
    run_checked(command.env("SOFTHSM2_CONF", conf), "softhsm2")
}

fn run_pkcs11_tool(
    setup: &ModuleSetup<'_>,
    dir: &Path,
    arguments: &str,
    login: bool,
) -> Result<(), CommandError> {
    let mut command = Command::new("pkcs11-tool");
    command.arg("--module").arg(setup.module).args(["--token-label", LABEL]);
    if login {
        command.args(["--login", "--pin", PIN]);
    }
    let dir = dir.display().to_string();
    command.args(arguments.split(' ').map(|word| word.replace("FOLDER", &dir)));
    run_checked(command.env(setup.variable, setup.config), "opensc")
}

/// Executes a command that must succeed. `package` is the Debian package that contains it.
fn run_checked(command: &mut Command, package: &str) -> Result<(), CommandError> {
    let output = command.stdin(Stdio::null()).output().map_err(|e| {
        let what = format!("{} does not start: {e}", command.get_program().display());
        CommandError::new(Exit::Usage, what, format!("install it: apt-get install {package}"))
    })?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(CommandError::unexpected(format!("{command:?} failed: {stderr}")))
}
