//! Commands that work where they are read: with the caller's own options, and for the way in which the members are run.
//! People paste them into a shell, so every word that somebody has chosen is quoted. Pure.

use super::facts::Facts;
use keyraft_client::domain::{HostPort, MemberId};
use keyraft_client::escape;
use keyraft_client::protocol::{Deployment, Launcher};
use std::path::{Path, PathBuf};

/// The configuration file of a member that was installed from a package.
pub const DEFAULT_CONFIG: &str = "/etc/keyraft/keyraft.toml";

/// Stands for a configuration file whose path is not known.
const UNKNOWN_CONFIG: &str = "CONFIG";

/// Stands for the folder of an operator that may change the whole group.
const FULL_ACCESS: &str = "FULL_ACCESS_FOLDER";

pub(super) fn word(text: impl ToString) -> String {
    escape::line(&escape::shell_word(&text.to_string()))
}

/// How the caller runs the program, and reaches its group.
#[derive(Clone, Debug)]
pub struct Invocation {
    program: String,
    /// Each with a space before it.
    options: String,
    /// The operator's folder, if it reaches the group over the network.
    folder: Option<PathBuf>,
}

impl Default for Invocation {
    fn default() -> Self {
        Self::new("keyraft")
    }
}

impl Invocation {
    /// For the member with the default configuration.
    pub fn new(program: &str) -> Self {
        Self { program: word(program), options: String::new(), folder: None }
    }

    fn with(&self, options: String, folder: Option<&Path>) -> Self {
        Self { program: self.program.clone(), options, folder: folder.map(Into::into) }
    }

    fn is_remote(&self) -> bool {
        self.folder.is_some()
    }

    #[must_use]
    pub fn with_config(&self, config: &Path) -> Self {
        let is_default = config == Path::new(DEFAULT_CONFIG);
        self.with(
            if is_default { String::new() } else { format!(" --config {}", word(config.display())) },
            None,
        )
    }

    #[must_use]
    pub fn at_socket(&self, socket: &Path) -> Self {
        self.with(format!(" --socket {}", word(socket.display())), None)
    }

    #[must_use]
    pub fn as_operator(&self, folder: &Path, via: Option<&str>) -> Self {
        let via = via.map(|address| format!(" --via {}", word(address))).unwrap_or_default();
        self.with(format!(" --operator {}{via}", word(folder.display())), Some(folder))
    }

    /// The arguments are taken as they are.
    pub fn command(&self, arguments: &str) -> String {
        format!("{}{} {arguments}", self.program, self.options)
    }

    /// The command that starts a member. None for one inside another program. Kubernetes starts its pods by itself, so
    /// this shows why it has not.
    pub fn start(&self, deployment: &Deployment) -> Option<String> {
        Some(match &deployment.launcher {
            Launcher::Program => return None,
            Launcher::Shell => self.on_machine(deployment, "serve"),
            Launcher::Demo(dir) => format!("{} demo --start {}", self.program, word(dir)),
            Launcher::Systemd { unit, is_user_unit } => {
                let user = if *is_user_unit { " --user" } else { "" };
                format!("systemctl{user} start {}", word(unit.trim_end_matches(".service")))
            }
            Launcher::Kubernetes { pod, namespace } => {
                format!("{} describe pod {}", kubectl(namespace.as_deref()), word(pod))
            }
            Launcher::Container { runtime, id } => format!("{} start {}", word(runtime), word(id)),
        })
    }

    /// The same as the end of a sentence about the member.
    pub fn start_advice(&self, deployment: &Deployment) -> String {
        match (self.start(deployment), &deployment.launcher) {
            (None, _) => "start the program that contains it".into(),
            (Some(command), Launcher::Kubernetes { .. }) => {
                format!("see why its pod is down with '{command}'")
            }
            (Some(command), _) => format!("start it on its machine with '{command}'"),
        }
    }

    fn on_machine(&self, deployment: &Deployment, arguments: &str) -> String {
        let exec = exec_prefix(deployment);
        // The path of the caller's program means nothing on another machine.
        let is_here = exec.is_none() && !self.is_remote();
        let program = if is_here { self.clone() } else { Self::default() };
        let local = match deployment.launcher {
            Launcher::Program => program.at_socket(deployment.socket.as_ref()),
            _ => program.with_config(deployment.config.as_ref()),
        };
        exec.unwrap_or_default() + &local.command(arguments)
    }
}

fn kubectl(namespace: Option<&str>) -> String {
    namespace.map_or("kubectl".into(), |namespace| format!("kubectl --namespace {}", word(namespace)))
}

/// What runs a command in a member's container, which has no shell.
fn exec_prefix(deployment: &Deployment) -> Option<String> {
    match &deployment.launcher {
        Launcher::Kubernetes { pod, namespace } => {
            Some(format!("{} exec {} -- ", kubectl(namespace.as_deref()), word(pod)))
        }
        Launcher::Container { runtime, id } => Some(format!("{} exec {} ", word(runtime), word(id))),
        Launcher::Program | Launcher::Shell | Launcher::Systemd { .. } | Launcher::Demo(_) => None,
    }
}

/// The caller, and how each member is run.
#[derive(Clone, Debug)]
pub struct Installation {
    caller: Invocation,
    answered_by: MemberId,
    /// How the answering member is run, if it says so.
    own: Option<Deployment>,
    others: Vec<(MemberId, Deployment)>,
    /// True for an operator that is read-only or limited.
    is_limited: bool,
}

impl Installation {
    pub(super) fn new(caller: Invocation, facts: &Facts) -> Self {
        let answered_by = facts.status.answered_by;
        let rows = facts.members.iter().map(|row| {
            let said = row.report.as_ref().and_then(|report| report.deployment.as_ref());
            (&row.member, said)
        });
        let own = rows.clone().find(|(member, _)| member.member == answered_by);
        let own = own.and_then(|(member, said)| Some((member, said?)));
        let others = rows.filter_map(|(other, said)| {
            let guess = || {
                let (member, deployment) = own?;
                let [here, there] = [member, other].map(|it| HostPort::parse(&it.address).map(|at| at.host));
                Some(likewise(deployment, (&member.name, &other.name), here == there))
            };
            Some((other.member, said.cloned().or_else(guess)?))
        });
        let others = others.collect();
        // Every member has a cloning domain, which only operators with full access see.
        let is_limited = caller.is_remote() && facts.status.members.iter().all(|row| row.domains.is_empty());
        Self { caller, answered_by, own: own.map(|(_, it)| it.clone()), others, is_limited }
    }

    /// Without any word from the members, the caller's options show whether the packages' defaults apply.
    fn deployment(&self, member: MemberId) -> Deployment {
        let known = self.others.iter().find(|(id, _)| *id == member).map(|(_, known)| known.clone());
        known.unwrap_or_else(|| {
            let unit = Launcher::Systemd { unit: "keyraft".into(), is_user_unit: false };
            let is_packaged = self.caller.options.is_empty() || self.caller.is_remote();
            let (launcher, config) =
                if is_packaged { (unit, DEFAULT_CONFIG) } else { (Launcher::Shell, UNKNOWN_CONFIG) };
            Deployment { launcher, config: config.into(), ..Deployment::default() }
        })
    }

    /// The answering member, if the caller has reached it inside its container.
    fn container(&self) -> Option<&Deployment> {
        self.own.as_ref().filter(|own| !self.caller.is_remote() && exec_prefix(own).is_some())
    }

    /// A command for the group, as the caller would run it. The arguments are taken as they are.
    pub fn keyraft(&self, arguments: &str) -> String {
        match self.container() {
            Some(own) => self.caller.on_machine(own, arguments),
            None => self.caller.command(arguments),
        }
    }

    /// The same for a command that changes the group.
    pub(super) fn keyraft_changing(&self, arguments: &str) -> String {
        match self.is_limited {
            true => self.caller.as_operator(Path::new(FULL_ACCESS), None).command(arguments),
            false => self.keyraft(arguments),
        }
    }

    /// `status` at another member than the one that has answered, if possible at one that runs.
    pub(super) fn status_elsewhere(&self, facts: &Facts) -> String {
        let others = facts.members.iter().filter(|row| row.member.member != self.answered_by);
        match (others.min_by_key(|row| row.is_silent()), &self.caller.folder) {
            (None, _) => self.keyraft("status"),
            (Some(row), Some(folder)) => {
                self.caller.as_operator(folder, Some(&row.member.address)).command("status")
            }
            (Some(row), None) => self.on_machine(row.member.member, "status"),
        }
    }

    /// A change that reads or writes files. A member's container has no place for them, so the command runs
    /// outside, with an operator's folder.
    pub fn keyraft_with_files(&self, arguments: &str) -> String {
        match self.container() {
            Some(_) => Invocation::default().as_operator(Path::new(FULL_ACCESS), None).command(arguments),
            None => self.keyraft_changing(arguments),
        }
    }

    /// A command for one member, which is run on its machine.
    pub fn on_machine(&self, member: MemberId, arguments: &str) -> String {
        match member == self.answered_by && !self.caller.is_remote() {
            true => self.keyraft(arguments),
            false => self.caller.on_machine(&self.deployment(member), arguments),
        }
    }

    /// See [`Invocation::start`].
    pub fn start(&self, member: MemberId) -> Option<String> {
        self.caller.start(&self.deployment(member))
    }

    /// See [`Invocation::start_advice`].
    pub fn start_advice(&self, member: MemberId) -> String {
        self.caller.start_advice(&self.deployment(member))
    }

    /// The command that creates a backup.
    pub fn backup(&self) -> String {
        if !self.caller.is_remote() && self.own.as_ref().is_some_and(|own| own.has_backup_timer) {
            return "systemctl start keyraft-backup.service".into();
        }
        self.keyraft_changing(&backup_arguments("keyraft", self.container().is_some()))
    }

    /// The same for a backup of what one member has.
    pub(super) fn backup_on_machine(&self, member: MemberId, name: &str) -> String {
        self.on_machine(member, &backup_arguments(name, exec_prefix(&self.deployment(member)).is_some()))
    }
}

/// A file inside a container would be lost with it. The shell adds the time, so that the command never replaces a file.
fn backup_arguments(name: &str, is_in_container: bool) -> String {
    let redirection = if is_in_container { "- > " } else { "" };
    format!("backup create {redirection}{name}-$(date +%Y%m%dT%H%M%S).backup")
}

/// A silent member is probably run like the answering one, with its own name in the place of that one's.
fn likewise(known: &Deployment, (name, other): (&str, &str), is_same_machine: bool) -> Deployment {
    let launcher = match known.launcher.clone() {
        Launcher::Kubernetes { pod, namespace } => {
            Launcher::Kubernetes { pod: if pod == name { other } else { "POD" }.into(), namespace }
        }
        Launcher::Container { runtime, .. } => Launcher::Container { runtime, id: "CONTAINER".into() },
        Launcher::Systemd { unit, is_user_unit } => Launcher::Systemd {
            unit: unit.replace(&format!("@{name}."), &format!("@{other}.")),
            is_user_unit,
        },
        same @ (Launcher::Program | Launcher::Shell | Launcher::Demo(_)) => same,
    };
    let config = match renamed(known.config.as_ref(), name, other) {
        _ if exec_prefix(known).is_some() || known.config == DEFAULT_CONFIG && !is_same_machine => {
            known.config.clone()
        }
        Some(path) => path.display().to_string(),
        None if is_same_machine => UNKNOWN_CONFIG.into(),
        None => known.config.clone(),
    };
    Deployment { launcher, config, socket: "SOCKET".into(), has_backup_timer: false }
}

/// For a file or a folder that is named after its member: `a.toml` or `a/keyraft.toml`.
fn renamed(config: &Path, name: &str, other: &str) -> Option<PathBuf> {
    let (dir, file) = (config.parent()?, config.file_name()?);
    if file == format!("{name}.toml").as_str() {
        return Some(dir.join(format!("{other}.toml")));
    }
    (dir.file_name()? == name).then(|| dir.with_file_name(other).join(file))
}
