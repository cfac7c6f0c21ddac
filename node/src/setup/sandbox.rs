//! Finds what a library's token needs beyond the sandbox of the unit, and writes the drop-in that permits it.
//!
//! Vendors do not say which files, devices and groups their libraries use, and permitting everything would give the
//! sandbox up. So setup tries the token in a copy of the unit, first with every permission that could matter on this
//! machine, and then with ever fewer.

use super::files::{self, Installation};
use super::plan::Plan;
use super::processes::{UNIT, start_error};
use crate::exit::{CommandError, Exit, Result};
use crate::files::text_file::{Access, replace_file};
use crate::process::passwd;
use keyraft_core::bounded_read;
use keyraft_engine::member::REFUSED_PINS_FILE;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

const DROP_IN_DIR: &str = "/etc/systemd/system/keyraft.service.d";
const DROP_IN: &str = "50-keyraft-setup.conf";
const TRIAL_DIR: &str = "/run/systemd/system";
const TRIAL_UNIT: &str = "keyraft-trial.service";
/// Turns the unit into one that runs a command once. A check generates RSA keys, which takes some devices minutes.
const RUN_ONCE: &str = "[Unit]\nStartLimitIntervalSec=0\n\
    [Service]\nType=oneshot\nRestart=no\nTimeoutStartSec=30min\nStandardError=inherit\n\
    ExecStart=\nExecStartPost=\nExecStop=\nExecStopPost=\n";
const OUTPUT_MAX_BYTES: usize = 64 * 1024;

/// The groups that give access to SoftHSM on Debian and on RHEL, openCryptoki, nShield and Luna.
const VENDOR_GROUPS: [&str; 5] = ["softhsm", "ods", "pkcs11", "nfast", "hsmusers"];
/// The daemons of openCryptoki, nShield, AWS, Azure and smart cards.
const VENDOR_UNITS: [&str; 5] = [
    "pkcsslotd.service",
    "nc_hardserver.service",
    "cloudhsm-client.service",
    "azure-cloud-hsm.service",
    "pcscd.service",
];

/// Lists what the member's user could write to without the sandbox. Nothing else can be of use to its token.
const FIND_WRITABLE: &str = "find / -maxdepth 6 \
    ( -path /proc -o -path /sys -o -path /tmp -o -path /var/tmp -o -path /usr/share \
    -o -path /dev/shm -o -path /dev/pts -o -path /dev/mqueue ) -prune \
    -o -type d,f,c -writable -print0 -prune";
const UNCONFINED: &str = "ProtectSystem=no\nProtectHome=no\nPrivateDevices=no\nProtectClock=no\n\
    StandardError=null\nTimeoutStartSec=2min\n";

/// Makes the unit fit for the planned token, before a member exists. Creates the token if the plan says so.
pub(super) fn prepare(installation: &Installation, plan: &Plan, has_library: bool) -> Result<()> {
    // That of an earlier member may allow more than this one needs.
    if remove(&Path::new(DROP_IN_DIR).join(DROP_IN))? || has_library {
        run("systemctl", &["daemon-reload"])?;
    }
    if !has_library {
        return Ok(());
    }
    eprintln!("trying the token in the sandbox of {UNIT}, several times");
    let unit = TrialUnit { text: run("systemctl", &["cat", UNIT])?, output: installation.trial_output() };
    let keyraft = format!("{:?} --config {:?}", crate::process::own_path()?, installation.config);
    let candidates = unit.candidates()?;
    if plan.token_pin.is_none() {
        let so_pin = installation.path(files::TOKEN_SO_PIN);
        let settings = format!("{}StandardInput=file:{}\n", service_section(&candidates), so_pin.display());
        if let (Some(exit), messages) = unit.run(&settings, &format!("{keyraft} setup-token"))? {
            return Err(not_created(exit, &messages));
        }
    }
    let needed = least(&candidates, |permissions| {
        let (failure, messages) =
            unit.run(&service_section(permissions), &format!("{keyraft} token check --write"))?;
        // The first trial has proven the PIN, but a library that lacks a permission may call it wrong.
        if permissions.len() < candidates.len() {
            remove(&installation.data.join(REFUSED_PINS_FILE))?;
        }
        Ok::<_, CommandError>(failure.map_or(Ok(()), |_| Err(messages)))
    })?;
    install(&needed.map_err(|messages| not_created(Exit::Token, &messages))?)
}

fn not_created(exit: Exit, messages: &str) -> CommandError {
    let what = format!("the member was not created, because its token fails in {UNIT}:\n{}", messages.trim());
    let help = format!(
        "the user {} needs access to the token's files and devices, and the service gets variables from --token-env, \
         not from your shell. After you have corrected this, run 'keyraft setup' again",
        files::MEMBER_USER
    );
    CommandError::new(exit, what, help)
}

/// Writes the drop-in, unless it would be empty.
fn install(needed: &[Permission]) -> Result<()> {
    // No trial shows whether a daemon is needed, and waiting for one permits nothing.
    let daemons = VENDOR_UNITS.into_iter().filter(|unit| run("systemctl", &["is-active", unit]).is_ok());
    let mut text = daemons.map(|unit| format!("[Unit]\nAfter={unit}\n")).collect::<Vec<_>>().concat();
    if needed.is_empty() && text.is_empty() {
        return Ok(());
    }
    text.push_str(&service_section(needed));
    let path = Path::new(DROP_IN_DIR).join(DROP_IN);
    if !Path::new(DROP_IN_DIR).exists() {
        files::create_dir(Path::new(DROP_IN_DIR), Access { mode: 0o755, ..Access::PUBLIC })?;
    }
    let header = "# What the token needs. 'keyraft setup' replaces this file for a new member.";
    replace_file(&path, &format!("{header}\n{text}"), Access::PUBLIC)?;
    eprint!("wrote {}:\n{text}", path.display());
    for permission in needed {
        // `init`, `join` and `recover` use the token outside of the unit.
        if let Permission::Group(group) = permission {
            run("usermod", &["--append", "--groups", group, files::MEMBER_USER])?;
            eprintln!("added the user {} to the group {group}", files::MEMBER_USER);
        }
    }
    run("systemctl", &["daemon-reload"]).map(drop)
}

/// A copy of the unit with the operator's drop-ins. systemd-run would need D-Bus, which small systems lack.
struct TrialUnit {
    text: String,
    output: PathBuf,
}

impl TrialUnit {
    /// Everything that a token on this machine could need.
    fn candidates(&self) -> Result<Vec<Permission>> {
        let groups = passwd::read(passwd::GROUPS).map_err(|e| CommandError::io("reading the groups", &e))?;
        let exists = |name: &&str| passwd::entries(&groups).any(|group| group.name == *name);
        let mut all: Vec<_> = VENDOR_GROUPS.into_iter().filter(exists).map(Permission::Group).collect();
        // It fails for the directories that it may not read, and lists the others.
        let (_, found) = self.run(&(service_section(&all) + UNCONFINED), FIND_WRITABLE)?;
        let mut paths: Vec<_> =
            found.split_inclusive('\0').filter_map(|path| path.strip_suffix('\0')).collect();
        paths.sort_unstable_by(|a, b| b.cmp(a));
        all.extend(paths.into_iter().filter_map(Permission::to_write));
        all.extend([Permission::Home, Permission::SharedTmp, Permission::WritableCode]);
        Ok(all)
    }

    /// Runs a command with additional settings. Returns how it failed, if it did, and what it printed.
    fn run(&self, settings: &str, command: &str) -> Result<(Option<Exit>, String)> {
        let private = Access { user: None, group: None, mode: 0o600 };
        let (unit, output) = (&self.text, self.output.display());
        let text =
            format!("{unit}\n{RUN_ONCE}StandardOutput=append:{output}\nExecStart={command}\n{settings}");
        replace_file(&self.output, "", private)?;
        replace_file(&Path::new(TRIAL_DIR).join(TRIAL_UNIT), &text, private)?;
        run("systemctl", &["daemon-reload"])?;
        // The trial of an interrupted setup may still run.
        run("systemctl", &["stop", TRIAL_UNIT])?;
        let started = run("systemctl", &["start", TRIAL_UNIT]);
        let read = File::open(&self.output).and_then(|file| bounded_read::part(file, OUTPUT_MAX_BYTES));
        let bytes = read.map_err(|e| files::file_error("reading", &self.output, &e))?;
        let printed = String::from_utf8_lossy(&bytes).into_owned();
        let Err(problem) = started else { return Ok((None, printed)) };
        let status = run("systemctl", &["show", "--value", "--property=ExecMainStatus", TRIAL_UNIT])?;
        let is_refused = status.trim().parse() == Ok(Exit::Refused.code());
        let exit = if is_refused { Exit::Refused } else { Exit::Token };
        Ok((Some(exit), if printed.is_empty() { problem.message } else { printed }))
    }
}

impl Drop for TrialUnit {
    fn drop(&mut self) {
        // Nothing starts a unit that stays, and it ends with the next boot.
        let _ = remove(&Path::new(TRIAL_DIR).join(TRIAL_UNIT));
        let _ = run("systemctl", &["reset-failed", TRIAL_UNIT]);
    }
}

/// True if the file existed.
fn remove(path: &Path) -> Result<bool> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        result => result.map(|()| true).map_err(|e| files::file_error("deleting", path, &e)),
    }
}

/// The output of a program that has to succeed.
fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(program);
    command.args(arguments).env("SYSTEMD_COLORS", "0").stdin(std::process::Stdio::null());
    let output = super::processes::output(&mut command).map_err(|e| start_error(&command, &e))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let reason = String::from_utf8_lossy(&output.stderr);
    let what = format!("'{program} {}' failed: {}", arguments.join(" "), reason.trim());
    Err(CommandError::new(Exit::Unexpected, what, "correct it, then run 'keyraft setup' again"))
}

/// One relaxation of the unit.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Permission {
    /// Writing to a file, or below a directory.
    Write(String),
    Device(String),
    Group(&'static str),
    /// Reading home directories.
    Home,
    /// Sharing /tmp, where some daemons have their socket.
    SharedTmp,
    /// Generating code at run time.
    WritableCode,
}

impl Permission {
    /// The permission to write to a path. None if it could mean something else in a unit file: any user can create a
    /// directory with any name.
    fn to_write(path: &str) -> Option<Self> {
        let kind = if path.starts_with("/dev/") { Self::Device } else { Self::Write };
        let is_plain = path.chars().all(|c| c.is_alphanumeric() || "/._-+@,=~ ".contains(c));
        (is_plain && path.starts_with('/')).then(|| kind(path.into()))
    }
}

/// The lines of a unit file that give these permissions.
fn service_section(permissions: &[Permission]) -> String {
    let lines = permissions.iter().map(|permission| match permission {
        Permission::Write(path) => format!("ReadWritePaths=\"-{path}\"\n"),
        Permission::Device(path) => {
            format!("PrivateDevices=no\nDevicePolicy=closed\nDeviceAllow=\"{path}\" rw\n")
        }
        Permission::Group(name) => format!("SupplementaryGroups={name}\n"),
        Permission::Home => "ProtectHome=read-only\n".into(),
        Permission::SharedTmp => "PrivateTmp=no\n".into(),
        Permission::WritableCode => "MemoryDenyWriteExecute=no\n".into(),
    });
    format!("[Service]\n{}", lines.collect::<String>())
}

/// The result of using the token with certain permissions. The error has its messages.
type Trial = Result<(), String>;

/// The candidates that the token cannot do without, or why it fails even with all of them. That is tried first, so a
/// wrong PIN is used only once.
fn least<E>(
    candidates: &[Permission],
    mut try_with: impl FnMut(&[Permission]) -> Result<Trial, E>,
) -> Result<Result<Vec<Permission>, String>, E> {
    if let Err(messages) = try_with(candidates)? {
        return Ok(Err(messages));
    }
    let (mut needed, mut undecided) = (candidates.to_vec(), vec![candidates]);
    while let Some(part) = undecided.pop() {
        let others: Vec<_> = needed.iter().filter(|permission| !part.contains(permission)).cloned().collect();
        if try_with(&others)?.is_ok() {
            needed = others;
        } else if part.len() > 1 {
            undecided.extend(part.chunks(part.len().div_ceil(2)));
        }
    }
    Ok(Ok(needed))
}

#[cfg(test)]
mod tests {
    use super::Permission::*;
    use super::*;

    #[test]
    fn exactly_the_needed_permissions_are_found_and_a_wrong_pin_is_tried_once() {
        let all =
            [Group("nfast"), Write("/a".into()), Device("/dev/a".into()), Home, SharedTmp, WritableCode];
        let search = |works: &dyn Fn(&[Permission]) -> bool| {
            let mut trials = 0;
            let found = least::<()>(&all, |given| {
                trials += 1;
                Ok(if works(given) { Ok(()) } else { Err("refused".into()) })
            });
            (found.expect("runs"), trials)
        };
        for bits in 0..1 << all.len() {
            let needed: Vec<_> =
                (0..all.len()).filter(|at| bits & (1 << at) != 0).map(|at| all[at].clone()).collect();
            assert_eq!(search(&|given| needed.iter().all(|one| given.contains(one))).0, Ok(needed));
        }
        assert_eq!(search(&|_| false), (Err("refused".into()), 1));
        assert_eq!(search(&|_| true), (Ok(Vec::new()), 2));
        assert_eq!(search(&|given| given.contains(&Home) || given.contains(&SharedTmp)).0, Ok(vec![Home]));
    }

    #[test]
    fn path_cannot_add_anything_to_the_unit() {
        let paths = ["/a\nUser=root", "/a\" \"/", "/%h", "/a\\", "", "/srv/my tokens", "/dev/hsm0"];
        let permissions: Vec<_> = paths.into_iter().filter_map(Permission::to_write).collect();
        let expected = "[Service]\nReadWritePaths=\"-/srv/my tokens\"\n\
                        PrivateDevices=no\nDevicePolicy=closed\nDeviceAllow=\"/dev/hsm0\" rw\n";
        assert_eq!(service_section(&permissions), expected);
    }
}
