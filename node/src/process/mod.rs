//! The process: its environment, core files, signals, and notifications for systemd.

pub(crate) mod job; // runs a user's command, and ends all of its processes
pub(crate) mod passwd; // the users and groups of this machine (pure)
pub(crate) mod signals; // deletes temporary directories before a signal ends a command

use crate::config::Config;
use crate::exit::{CommandError, Exit, Result};
use keyraft_core::bounded_read;
use keyraft_core::clock::Clock;
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_core::limits::SYSTEM_FILE_MAX_BYTES;
use keyraft_engine::member::data_dir;
use rustix::mm::MlockAllFlags;
use rustix::process::{DumpableBehavior, Resource, Rlimit};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

/// Prevents the member's memory from being written to a file: disables core files, and debuggers of the same
/// user. New files are only accessible for their owner.
pub fn harden_process() -> Result<()> {
    rustix::process::setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })
        .map_err(|e| CommandError::io("disabling core files", &e.into()))?;
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)
        .map_err(|e| CommandError::io("keeping debuggers out", &e.into()))?;
    rustix::process::umask(rustix::fs::Mode::from_bits_truncate(0o077));
    Ok(())
}

/// Keeps all present and future memory of this process out of swap, including that of the token's library.
/// Pages are locked when they are first used.
///
/// # Errors
/// If the process has neither an unlimited RLIMIT_MEMLOCK nor CAP_IPC_LOCK. Nothing is locked then.
pub fn lock_memory() -> std::io::Result<()> {
    let before = rustix::process::getrlimit(Resource::Memlock);
    // Under a finite limit, locking could succeed now and make an allocation fail later. With a limit of zero,
    // it succeeds only if the kernel applies no limit to this process (mlock(2)).
    let current = before.maximum.map(|_| 0);
    rustix::process::setrlimit(Resource::Memlock, Rlimit { current, ..before })?;
    let locked =
        rustix::mm::mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT);
    if locked.is_err() {
        rustix::process::setrlimit(Resource::Memlock, before)?;
    }
    Ok(locked?)
}

/// An error if root uses the data directory of another user's member, which could not read new files of root.
pub fn check_data_owner(config: &Config) -> Result<()> {
    let data = &config.member.dir;
    let (user, owner) = (rustix::process::geteuid().as_raw(), data_dir::owner_uid(data));
    let Some(owner) = owner.filter(|owner| user == 0 && *owner != 0) else { return Ok(()) };
    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    // The path may have been set in the environment, which sudo does not pass on.
    if !arguments.iter().any(|argument| argument.starts_with("--config")) {
        arguments.insert(0, format!("--config {}", config.path.display()));
    }
    let owner = user_name(owner, &passwd::read(passwd::USERS).unwrap_or_default());
    let what = format!(
        "the data directory {} belongs to the user {owner}. The member could not read files that root \
         creates there. Nothing was changed",
        data.display()
    );
    // A shell would interpret this character as the start of a comment.
    let owner = owner.replace('#', "\\#");
    Err(CommandError::refused(what, format!("run: sudo -u {owner} keyraft {}", arguments.join(" "))))
}

/// A user for `sudo -u`: the name, or the number if /etc/passwd does not contain it.
pub(crate) fn user_name(user: u32, users: &str) -> String {
    let entry = passwd::entries(users).find(|entry| entry.id == user);
    entry.map_or_else(|| format!("#{user}"), |entry| entry.name.to_string())
}

/// Raises the limit of open files for the connections of applications, as far as the system allows. Most
/// systems start a process with a limit of 1,024, which applications alone could use up.
pub fn raise_file_limit() {
    let limits_now = rustix::process::getrlimit(Resource::Nofile);
    let allowed = limits_now.maximum.map_or(limits::OPEN_FILES, |maximum| maximum.min(limits::OPEN_FILES));
    if limits_now.current.is_some_and(|current| current < allowed) {
        // If this fails, the old limit remains, and the member accepts fewer connections.
        let _ = rustix::process::setrlimit(Resource::Nofile, Rlimit { current: Some(allowed), ..limits_now });
    }
}

/// Asks the kernel to end this process when its parent exits.
fn set_parent_death_signal() -> Result<()> {
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))
        .map_err(|e| CommandError::io("asking the kernel to end this process with its parent", &e.into()))
}

/// Asks the kernel to end this process when its parent with this id exits, and checks that the parent is
/// still running.
pub fn exit_with_parent(parent: u32) -> Result<()> {
    set_parent_death_signal()?;
    let current = rustix::process::getppid().map(|pid| pid.as_raw_nonzero().get().unsigned_abs());
    if current == Some(parent) {
        return Ok(());
    }
    let what = "the parent of the member's process has exited";
    Err(CommandError::new(Exit::Unexpected, what, "start 'keyraft serve' again"))
}

/// Ends this process with SIGKILL after this time, because a hanging library may prevent a normal exit.
pub fn kill_after(limit: std::time::Duration) {
    let end = move || {
        std::thread::sleep(limit);
        // A process can always signal itself.
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    };
    if let Err(error) = std::thread::Builder::new().name("end".into()).spawn(end) {
        tracing::error!(
            code = Event::ExitThreadNotStarted.code(), %error,
            "a thread could not be started: this process may not exit"
        );
    }
}

/// The environment variables that have to be set or removed before the token's library is loaded.
fn required_environment(config: &Config) -> BTreeMap<String, Option<String>> {
    let mut variables =
        if config.member.module().is_none() { embedded_environment() } else { BTreeMap::new() };
    variables
        .extend(config.token_environment.iter().map(|(name, value)| (name.clone(), Some(value.clone()))));
    variables
}

/// The OpenSSL of the embedded token must not read a configuration file that loads other libraries, and its tokens must
/// not depend on the caller's environment.
fn embedded_environment() -> BTreeMap<String, Option<String>> {
    [("OPENSSL_CONF".into(), Some("/dev/null".into())), ("KRYOPTIC_EC_POINT_ENCODING".into(), None)].into()
}

fn environment_changes(
    config: &Config,
    current: impl Fn(&str) -> Option<OsString>,
) -> BTreeMap<String, Option<String>> {
    let mut variables = required_environment(config);
    variables.retain(|name, value| current(name) != value.as_ref().map(OsString::from));
    variables
}

/// Sets the configured environment for the token's library. The process executes itself again, because
/// changing the environment of a running process is not safe. Must be called before any thread is started.
pub fn apply_environment(config: &Config) -> Result<()> {
    execute_again(environment_changes(config, |name| std::env::var_os(name)))
}

/// The same for an embedded token without a configuration.
pub fn apply_embedded_environment() -> Result<()> {
    let mut changes = embedded_environment();
    changes.retain(|name, value| std::env::var_os(name) != value.as_ref().map(OsString::from));
    execute_again(changes)
}

fn execute_again(changes: BTreeMap<String, Option<String>>) -> Result<()> {
    if changes.is_empty() {
        return Ok(());
    }
    let program = own_path()?;
    let mut command = Command::new(program);
    command.args(std::env::args_os().skip(1));
    for (name, value) in changes {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    Err(CommandError::io("executing this program again", &command.exec()))
}

/// Notifies systemd of the member's state, if the unit has `Type=notify`.
pub fn notify_systemd(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send_notification(socket.as_bytes(), state) {
        tracing::warn!(
            code = Event::SystemdNotNotified.code(), %error,
            "systemd could not be notified of '{state}'"
        );
    }
}

/// The crate sd-notify cannot reach an abstract socket, whose name begins with `@`.
fn send_notification(socket: &[u8], state: &str) -> std::io::Result<()> {
    let address = match socket.strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(socket))?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}

/// Kills a supervisor, which makes the kernel kill its member, and waits until both have ended: the member's
/// directory, token and port are free then.
pub fn kill_member(mut supervisor: Child) {
    let members = children(supervisor.id());
    // There is nothing else to do if this fails.
    let _ = supervisor.kill();
    let _ = supervisor.wait();
    let deadline = Clock.now() + limits::CLOSE_GRACE;
    while members.iter().any(|member| is_alive(*member)) && Clock.now() < deadline {
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
}

/// The running child processes of a process.
pub fn children(process: u32) -> Vec<u32> {
    let mut children = Vec::new();
    for thread in fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten() {
        let list =
            bounded_read::text(thread.path().join("children"), SYSTEM_FILE_MAX_BYTES).unwrap_or_default();
        children.extend(list.split_whitespace().filter_map(|id| id.parse::<u32>().ok()));
    }
    children.retain(|id| is_alive(*id));
    children
}

/// False once a process has released all resources, even if its parent has not waited for it yet.
pub fn is_alive(process: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else { return false };
    threads.flatten().any(|thread| {
        let stat = bounded_read::text(thread.path().join("stat"), SYSTEM_FILE_MAX_BYTES).unwrap_or_default();
        // The state follows the name, which is in parentheses.
        stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with(['Z', 'X']))
    })
}

/// Waits for SIGTERM or SIGINT, and returns its name.
pub async fn stop_signal() -> &'static str {
    use tokio::signal::unix::SignalKind;
    match (signals::receive(SignalKind::terminate()), signals::receive(SignalKind::interrupt())) {
        (Ok(mut terminate), Ok(mut interrupt)) => tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        },
        _ => {
            tracing::error!(
                code = Event::SignalsNotReceived.code(),
                "signals cannot be received: stop this member with SIGKILL"
            );
            std::future::pending().await
        }
    }
}

/// How another process of this program has ended.
pub fn exit_of(status: std::process::ExitStatus) -> Exit {
    let exit = Exit::ALL.iter().find(|exit| status.code() == Some(exit.code().into()));
    exit.copied().unwrap_or(Exit::Unexpected)
}

/// The path of this program.
pub fn own_path() -> Result<std::path::PathBuf> {
    std::env::current_exe().map_err(|e| CommandError::io("finding this program's path", &e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn user_names_are_valid_for_sudo() {
        let passwd =
            "root:x:0:0:root:/root:/bin/bash\nkeyraft:x:998:997::/var/lib/keyraft:/usr/sbin/nologin\n";
        assert_eq!(user_name(998, passwd), "keyraft");
        assert_eq!(user_name(997, passwd), "#997");
    }

    fn config(module: &str) -> Config {
        let text = format!(
            "[member]\nname = \"a\"\ndata = \"d\"\nlisten = \"127.0.0.1:1\"\n[token]\nmodule = \"{module}\"\n\
             pin_env = \"P\"\nenvironment = {{ SOFTHSM2_CONF = \"/s.conf\" }}\n\
             [domain]\nname = \"d\"\nsecret_env = \"S\"\n"
        );
        Config::parse(Path::new("/k.toml"), &text).expect("is good")
    }

    #[test]
    fn only_differing_environment_variables_are_changed() {
        let none = |_: &str| None;
        let library = environment_changes(&config("/x.so"), none);
        assert_eq!(library.keys().collect::<Vec<_>>(), ["SOFTHSM2_CONF"]);
        let embedded = environment_changes(&config("embedded"), none);
        assert_eq!(embedded.keys().collect::<Vec<_>>(), ["OPENSSL_CONF", "SOFTHSM2_CONF"]);
        // In the environment of the second execution nothing has to be changed, so there is no loop.
        let second = environment_changes(&config("embedded"), |name| match name {
            "OPENSSL_CONF" => Some("/dev/null".into()),
            "SOFTHSM2_CONF" => Some("/s.conf".into()),
            _ => None,
        });
        assert!(second.is_empty());
    }

    #[test]
    fn child_processes_are_listed_until_they_exit() {
        let mut command = Command::new("sh");
        command.args(["-c", "sleep 60 & wait"]);
        let supervisor = command.spawn().expect("starts");
        let deadline = Clock.now() + limits::OVERALL;
        while children(supervisor.id()).is_empty() {
            assert!(Clock.now() < deadline, "it starts a child");
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        let child = children(supervisor.id())[0];
        assert!(is_alive(child));
        let pid =
            rustix::process::Pid::from_raw(i32::try_from(child).expect("is small")).expect("is a process");
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).expect("belongs to this test");
        kill_member(supervisor);
        assert!(!is_alive(child));
    }

    #[test]
    fn systemd_is_notified_at_a_path_and_at_an_abstract_name() {
        let dir = tempfile::tempdir().expect("creates a directory");
        let path = dir.path().join("notify").display().to_string();
        let addresses = [SocketAddr::from_pathname(&path), SocketAddr::from_abstract_name(&path)];
        for (variable, address) in [path.clone(), format!("@{path}")].into_iter().zip(addresses) {
            let socket = UnixDatagram::bind_addr(&address.expect("is an address")).expect("binds");
            send_notification(variable.as_bytes(), "READY=1").expect("sends");
            let mut buffer = [0; 32];
            let count = socket.recv(&mut buffer).expect("receives");
            assert_eq!(&buffer[..count], b"READY=1");
        }
    }
}
