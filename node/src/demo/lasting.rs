//! A group that outlives the command: `demo --start`, `demo --stop`, the end of `demo --keep`, and the file by which a
//! later command recognizes its directory.

use super::arguments::{Demo, Settings};
use super::group::{CHECK_INTERVAL, Group, HTTP_CLIENT, Member, STEP_LIMIT};
use crate::command::prelude::*;
use crate::files::text_file::{Access, replace_file};
use crate::process::{children, is_alive};
use crate::secret::shell_quote;
use keyraft_core::bounded_read;
use keyraft_core::limits::SYSTEM_FILE_MAX_BYTES;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use std::fs;

const MODULE: &str = "libkeyraft_pkcs11.so";
/// curl reads the token from a pipe, because other users can see its arguments.
const HTTP_REQUEST: &str = r#"

With these variables, this creates a key ring over HTTP:
  echo "X-Vault-Token: $VAULT_TOKEN" | curl -H @- --cacert "$VAULT_CACERT" -X POST "$VAULT_ADDR/v1/transit/keys/orders""#;

/// Starts the members that are not running, and waits until all are in sync.
pub(super) async fn resume(group: &mut Group) -> Result<()> {
    let end = Clock.now() + STEP_LIMIT;
    loop {
        // A member that was killed a moment ago may look alive in the first round.
        for index in 0..group.members.len() {
            if !group.members[index].is_running() && !runs_elsewhere(&group.members[index]).await {
                group.start(index).await.map_err(|error| with_help(error, &group.members[index]))?;
            }
        }
        let Some(member) = first_unconfirmed(group).await else { return Ok(()) };
        if Clock.now() >= end {
            let what = format!("member {} is not in sync after {} s", member.name, STEP_LIMIT.as_secs());
            return Err(with_help(CommandError::new(Exit::CheckFailed, what, ""), member));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// True if an earlier command or the user has started it.
async fn runs_elsewhere(member: &Member) -> bool {
    member.supervisor().is_some() || member.socket.connect().await.is_ok()
}

/// A member that no primary confirms as in sync, and that was not removed. After a restart, the member's own status may
/// be outdated.
async fn first_unconfirmed(group: &Group) -> Option<&Member> {
    let (mut unconfirmed, mut listed) = (Vec::new(), None);
    for member in &group.members {
        let confirmed = async {
            let standing = member.requests().request(typed::standing()).await.ok()?;
            let status = member.requests().status().await.ok()?;
            (standing.unconfirmed.is_none() && standing.in_sync.contains(&status.answered_by))
                .then_some(status)
        };
        match confirmed.await {
            Some(status) => listed = Some(status.members),
            None => unconfirmed.push(member),
        }
    }
    let is_listed =
        |member: &&Member| listed.as_ref().is_none_or(|all| all.iter().any(|row| row.name == member.name));
    unconfirmed.into_iter().find(is_listed)
}

fn with_help(error: CommandError, member: &Member) -> CommandError {
    let help = format!(
        "{} says why. Only if you have removed {} from the group, delete {}",
        member.log().display(),
        member.name,
        member.dir().display()
    );
    CommandError { help, ..error }
}

/// Leaves the group to the user, and says how to reach it.
pub(super) fn release(group: Group) -> Result<CommandOutput> {
    let found = Running::new(&group, find_module());
    // These two would take precedence, and send the user's commands to another group.
    let mut lines = vec!["unset KEYRAFT_SOCKET KEYRAFT_OPERATOR".to_string()];
    lines.extend(found.variables.iter().map(|(name, path)| format!("export {name}={}", shell_quote(path))));
    let http = group.members.iter().find_map(|member| member.http);
    if let Some(address) = http {
        lines.extend([
            "unset BAO_ADDR BAO_CACERT BAO_TOKEN BAO_NAMESPACE VAULT_NAMESPACE".into(),
            format!("export VAULT_ADDR=https://{address}"),
            format!("export VAULT_CACERT={}", shell_quote(&group.http_authority())),
            // No file holds a token, and each shell gets a new one.
            format!(
                "export VAULT_TOKEN=\"$({} client token {HTTP_CLIENT})\"",
                shell_quote(&crate::process::own_path()?)
            ),
        ]);
    }
    replace_file(&found.environment, &(lines.join("\n") + "\n"), Access::PRIVATE)?;
    group.release();
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_else(|| "keyraft".into()));
    let names = Vec::from_iter(found.members.iter().map(|member| member.name.as_str()));
    let text = format!(
        "The members {names} are running. Use this group only for trials and development.\n\n\
         Commands and applications find it by these variables:\n  {variables}\n\n\
         Set them in your shell:  . {environment}\n\
         The user PIN is in:      {pin}\n\
         The recovery key is in:  {recovery_key}\n\
         Stop the group:          {program} demo --stop {dir}{request}",
        request = if http.is_some() { HTTP_REQUEST } else { "" },
        names = names.join(", "),
        variables = lines.join("\n  "),
        environment = shell_quote(&found.environment),
        pin = found.pin_file.display(),
        recovery_key = found.recovery_key.display(),
        program = shell_quote(&program),
        dir = shell_quote(&found.dir),
    );
    let no_module =
        format!("applications need {MODULE}: install the package keyraft-pkcs11, or run 'make build'");
    let warnings = Vec::from_iter(found.module.is_none().then_some(no_module));
    Ok(CommandOutput::new(text, found).with_warnings(&warnings))
}

/// The module of the same build, or else the installed one.
fn find_module() -> Option<PathBuf> {
    let own = crate::process::own_path().ok().map(|program| program.with_file_name(MODULE));
    let multiarch = format!("/usr/lib/{}-linux-gnu/pkcs11", std::env::consts::ARCH);
    let installed =
        [multiarch.as_str(), "/usr/lib64/pkcs11", "/usr/lib/pkcs11"].map(|dir| Path::new(dir).join(MODULE));
    own.into_iter().chain(installed).find(|path| path.is_file())
}

/// Stops all members, and keeps their data.
pub(super) async fn stop(dir: &Path) -> Result<CommandOutput> {
    let group = open(dir)?;
    let (mut stopped, mut processes) = (Vec::new(), Vec::new());
    for (member, supervisor) in group.members.iter().filter_map(|it| Some((it, it.supervisor()?))) {
        let own = Vec::from_iter(children(supervisor).into_iter().chain([supervisor]));
        signal(supervisor, Signal::TERM);
        // A user may have paused the member to see a failover.
        own.iter().for_each(|process| signal(*process, Signal::CONT));
        processes.extend(own);
        stopped.push(member.name.clone());
    }
    let end = Clock.now() + STEP_LIMIT;
    while let Some(process) = processes.iter().find(|process| is_alive(**process)) {
        if Clock.now() >= end {
            let what = format!(
                "the member's process {process} has not ended {} s after SIGTERM",
                STEP_LIMIT.as_secs()
            );
            return Err(CommandError::new(Exit::TryAgain, what, format!("run: kill -9 {process}")));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    group.members.iter().for_each(Member::forget_process);
    for member in &group.members {
        if member.socket.connect().await.is_ok() {
            let what =
                format!("member {} still runs, because 'keyraft demo' has not started it", member.name);
            return Err(CommandError::refused(what, "stop its 'keyraft serve' yourself"));
        }
    }
    let text =
        format!("The group is stopped. Its keys stay in {} until you delete it.", group.dir().display());
    Ok(CommandOutput::new(text, Stopped { dir: group.dir().into(), stopped }))
}

fn signal(process: u32, signal: Signal) {
    if let Some(process) = i32::try_from(process).ok().and_then(Pid::from_raw) {
        // It may have ended meanwhile. The caller notices one that keeps running.
        let _ = kill_process(process, signal);
    }
}

fields! {
    struct Running(group: &Group, module: Option<PathBuf>) {
        dir: PathBuf = group.dir().into(),
        environment: PathBuf = group.dir().join("env"),
        variables: BTreeMap<&'static str, PathBuf> = [
            ("KEYRAFT_MEMBER_CONFIG", group.members.first().map(Member::config)),
            ("KEYRAFT_CONFIG", Some(group.client_config())),
            // OpenSSL's engine reads this one.
            ("PKCS11_MODULE_PATH", module.clone()),
        ].into_iter().filter_map(|(name, path)| Some((name, path?))).collect(),
        module: Option<PathBuf> = module,
        pin_file: PathBuf = group.pin_file(),
        recovery_key: PathBuf = group.recovery_dir().join("recovery.key"),
        members: Vec<RunningMember> = group.members.iter().map(RunningMember::new).collect(),
    }
    struct RunningMember(member: &Member) {
        name: String = member.name.clone(),
        config: PathBuf = member.config(),
        process: Option<u32> = member.supervisor(),
    }
    struct Stopped { dir: PathBuf, stopped: Vec<String> }
}

pub(crate) const RECORD: &str = "demo.json";

#[derive(Serialize, Deserialize)]
struct Record {
    /// The configurations contain this path, so a copy of the directory would reach the original's members.
    dir: PathBuf,
    settings: Settings,
    /// False until all members have joined.
    is_formed: bool,
}

impl Record {
    fn read(dir: &Path) -> Result<Self> {
        let path = dir.join(RECORD);
        let bytes = bounded_read::file(&path, SYSTEM_FILE_MAX_BYTES).map_err(|e| match e.kind() {
            std::io::ErrorKind::NotFound => CommandError::new(
                Exit::NotFound,
                format!("{} has no group of 'keyraft demo'", dir.display()),
                "name the directory that you gave to 'keyraft demo --start'",
            ),
            _ => CommandError::io(format!("reading {}", path.display()), &e),
        })?;
        let record: Self = serde_json::from_slice(&bytes).map_err(|e| {
            CommandError::refused(format!("{} is damaged: {e}", path.display()), "use a new directory")
        })?;
        if fs::canonicalize(&record.dir).ok() != fs::canonicalize(dir).ok() {
            let what = format!("the group in {} was created in {}", dir.display(), record.dir.display());
            return Err(CommandError::refused(what, "move it back: its configurations contain that path"));
        }
        Ok(record)
    }
}

/// Marks the group's directory, so that `--start` and `--stop` accept it.
pub(super) fn record(group: &Group, options: &Demo, is_formed: bool) -> Result<()> {
    let record = Record { dir: group.dir().into(), settings: options.settings.clone(), is_formed };
    replace_file(&group.dir().join(RECORD), &output::to_json(record).to_string(), Access::PRIVATE)
}

/// The group that an earlier command has created in this directory, if there is one.
pub(super) fn existing(dir: &Path, options: &Demo) -> Result<Option<Group>> {
    if !dir.join(RECORD).exists() {
        return Ok(None);
    }
    let record = Record::read(dir)?;
    let group = Group::open(&record.dir)?;
    let stop = format!("'keyraft demo --stop {}'", shell_quote(dir));
    if !record.is_formed {
        let what = format!("the creation of the group in {} was interrupted", dir.display());
        return Err(CommandError::refused(what, format!("run {stop}, and delete the directory")));
    }
    if group.members.is_empty() {
        let what = format!("the directories of all members in {} were deleted", dir.display());
        return Err(CommandError::refused(what, "use a new directory"));
    }
    match options.contradiction(&record.settings) {
        Some(flag) => Err(CommandError::usage(
            format!("the group in {} exists, and was created with another {flag}", dir.display()),
            format!("leave out {flag}, or use a new directory"),
        )),
        None => Ok(Some(group)),
    }
}

/// The group in this directory, even if its creation was interrupted.
fn open(dir: &Path) -> Result<Group> {
    Group::open(&Record::read(dir)?.dir)
}
