//! The paths of the programs and libraries that are measured.

use keyraft_node::exit::CommandError;
use keyraft_node::process::own_path;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The environment variable in which every measuring process inherits `--programs`.
const DIRECTORY: &str = "KEYRAFT_BENCH_PROGRAMS";
const PROGRAM: &str = "keyraft";
const MODULE: &str = "libkeyraft_pkcs11.so";
/// Where `make bench-programs` puts them, seen from this program.
const BUILT: &str =
    if cfg!(target_arch = "aarch64") { "../measured/arm64-glibc" } else { "../measured/amd64-glibc" };

/// Selects the program and the module of this directory. Executes this program again, which is the only safe way to
/// change its own environment.
pub fn select(dir: &Path) -> Result<(), CommandError> {
    if std::env::var_os(DIRECTORY).is_some_and(|selected| selected == dir) {
        return Ok(());
    }
    let error = Command::new(own_path()?).args(std::env::args_os().skip(1)).env(DIRECTORY, dir).exec();
    Err(CommandError::io("starting again with --programs", &error))
}

/// An error if the program or the module is missing.
pub fn check() -> Result<(), CommandError> {
    let Some(path) = [keyraft(), module()].into_iter().find(|path| !path.is_file()) else { return Ok(()) };
    let remedy =
        format!("run 'make bench-programs', or give --programs a directory with {PROGRAM} and {MODULE}");
    Err(CommandError::usage(format!("{} is missing", path.display()), remedy))
}

/// The program of the members.
pub fn keyraft() -> PathBuf {
    measured_file(PROGRAM)
}

/// The PKCS#11 module.
pub fn module() -> PathBuf {
    measured_file(MODULE)
}

/// A program that dev/deps.sh installs in the target directory.
pub fn tool(path: &str) -> PathBuf {
    own_path().unwrap_or_default().with_file_name("../tools").join(path)
}

fn measured_file(name: &str) -> PathBuf {
    match std::env::var_os(DIRECTORY) {
        Some(dir) => Path::new(&dir).join(name),
        None => own_path().unwrap_or_default().with_file_name(BUILT).join(name),
    }
}

/// A command for a program that runs under a wrapper, such as valgrind with its arguments. The wrapper may be empty.
pub fn wrapped_command(wrapper: &[String], program: &Path) -> Command {
    let Some((first, arguments)) = wrapper.split_first() else { return Command::new(program) };
    let mut command = Command::new(first);
    command.args(arguments).arg(program);
    command
}

/// A file of this package, in the same directory as this program.
pub fn built_file(name: &str, package: &str) -> Result<PathBuf, CommandError> {
    let path = own_path()?.with_file_name(name);
    if path.is_file() {
        return Ok(path);
    }
    let remedy = format!("build it: cargo build --profile bench --package {package}");
    Err(CommandError::usage(format!("{} is missing", path.display()), remedy))
}
