//! Which member the page asks.
//!
//! An operator's folder names all members, and its client fails over by itself. A socket leads to one member, here called
//! the home member. If that one is lost, the dashboard goes on with what the user could use too: the sockets of other
//! members on this machine, or else the certificate of this machine's applications, with which the others tell less.

use super::outage::{Absence, Outage, Remembered};
use super::snapshot::Snapshot;
use crate::cli::global::Global;
use crate::config::Config;
use crate::exit::{CommandError, Exit, Result};
use crate::member_client::{MemberClient, Requests, SocketClient};
use crate::serve::client_folder::CONFIG;
use crate::serve::supervisor::RestartNote;
use keyraft::operations::status::Invocation;
use keyraft_client::{Sockets, config};
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::domain::Name;
use keyraft_core::limits;
use keyraft_protocol::{FoundObjects, GroupStatus, typed};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long the dashboard retries one request. It is enough for one failover.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it waits for a socket of this machine after the home member has failed.
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it waits for all answers of a refresh, including a connection to a member that hangs.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(7);

pub(super) struct Source {
    home: MemberClient,
    /// None with an operator's folder.
    socket: Option<PathBuf>,
    client_folder: Option<PathBuf>,
    invocation: Invocation,
    memory: Mutex<Memory>,
}

/// What the last complete answer has told.
#[derive(Clone)]
struct Memory {
    group: Remembered,
    /// The sockets that the other members have named. Most are on other machines, where nothing answers.
    neighbours: BTreeMap<PathBuf, SocketClient>,
    /// The member that has given it.
    current: MemberClient,
    /// This machine's client, and since when it is needed.
    machine: Option<(MemberClient, UnixMillis)>,
}

impl Source {
    /// Asks once, so that a caller without the permission learns that here, and not in the browser.
    pub async fn connect(global: &Global) -> Result<Self> {
        let (home, invocation) = (global.connect().await?, global.invocation());
        let socket = global.operator.is_none().then(|| global.socket_path()).transpose()?;
        let is_configured = socket.is_some() && global.socket.is_none();
        let config = is_configured.then(|| Config::load(&global.config)).transpose()?;
        let first = in_time(REFRESH_TIMEOUT, Snapshot::fetch(&home, invocation.clone())).await?;
        let group = Remembered::of(&first.report, first.report.facts.status.answered_by);
        let memory = Memory { group, neighbours: BTreeMap::new(), current: home.clone(), machine: None };
        let client_folder = config.and_then(|config| config.client_folder);
        let source = Self { home, socket, client_folder, invocation, memory: Mutex::new(memory) };
        source.remember(&first, &source.home, true);
        Ok(source)
    }

    pub async fn snapshot(&self) -> Result<Snapshot, Box<Outage>> {
        match in_time(REFRESH_TIMEOUT, self.ask()).await {
            Ok(snapshot) => Ok(snapshot),
            Err(error) => {
                let absence = self.absence().await;
                Err(Box::new(Outage { error, absence, group: self.memory.lock().group.clone() }))
            }
        }
    }

    pub async fn search(&self, text: &str, partition: Option<&Name>) -> Result<FoundObjects> {
        let member = self.memory.lock().current.clone();
        let search =
            async { Ok(Requests::new(&member, REQUEST_TIMEOUT).find_objects(text, partition).await?) };
        in_time(REFRESH_TIMEOUT, search).await
    }

    async fn ask(&self) -> Result<Snapshot> {
        let limit = if self.socket.is_some() { limits::ATTEMPT } else { REQUEST_TIMEOUT };
        let at_home = status_at(&self.home, limit).await;
        let is_refused = at_home.as_ref().is_err_and(|error| error.exit == Exit::Refused);
        let neighbour = match &at_home {
            Ok(status) if knows_the_group(status) => None,
            _ if is_refused => None,
            _ => self.best_neighbour().await.filter(|(_, knows)| *knows || at_home.is_err()),
        };
        let mut snapshot = match (neighbour, &at_home) {
            (Some((neighbour, _)), _) => {
                // The commands of the advice must not ask the lost member.
                let snapshot =
                    Snapshot::fetch(&neighbour, self.invocation.at_socket(neighbour.path())).await?;
                self.remember(&snapshot, &neighbour, false);
                snapshot
            }
            (None, Ok(_)) => {
                let snapshot = Snapshot::fetch(&self.home, self.invocation.clone()).await?;
                self.remember(&snapshot, &self.home, true);
                return Ok(snapshot);
            }
            (None, Err(error)) if is_refused => return Err(error.clone()),
            (None, Err(error)) => self.ask_as_machine().await.ok_or_else(|| error.clone())?,
        };
        let absence = match at_home {
            Ok(status) if status.is_starting => Absence::Starting,
            Ok(_) => Absence::CutOff,
            Err(_) => self.absence().await.unwrap_or(Absence::Stopped),
        };
        let group = self.memory.lock().group.clone();
        snapshot.detour = Some(group.detour(&absence, &snapshot));
        if snapshot.is_limited {
            snapshot.report.steps = group.steps(&absence);
        }
        Ok(snapshot)
    }

    /// Another member of the same group on this machine, and whether it knows the group's present state.
    async fn best_neighbour(&self) -> Option<(SocketClient, bool)> {
        let Memory { group, neighbours, .. } = self.memory.lock().clone();
        let (id, home) = (group.id, group.home);
        let ask = |neighbour: SocketClient| async move {
            let status = status_at(&neighbour, NEIGHBOUR_TIMEOUT).await.ok()?;
            let is_other = status.group == id && status.answered_by != home && !status.is_from_removed_member;
            is_other.then(|| (neighbour, knows_the_group(&status)))
        };
        let answers = futures::future::join_all(neighbours.into_values().map(ask)).await;
        answers.into_iter().flatten().min_by_key(|(_, knows)| !knows)
    }

    async fn ask_as_machine(&self) -> Option<Snapshot> {
        let Memory { group, machine, .. } = self.memory.lock().clone();
        let (client, since) = match machine {
            Some(machine) => machine,
            None => (machine_client(self.client_folder.as_deref()?)?, Clock.unix()),
        };
        self.memory.lock().machine = Some((client.clone(), since));
        Snapshot::fetch_as_application(&client, &group, since).await.ok()
    }

    fn remember(&self, Snapshot { report, .. }: &Snapshot, member: &MemberClient, is_home: bool) {
        let mut memory = self.memory.lock();
        let home = if is_home { report.facts.status.answered_by } else { memory.group.home };
        (memory.current, memory.machine) = (member.clone(), None);
        // A silent member does not say how it is started, so its last own words stay.
        if is_home {
            memory.group = Remembered::of(report, home);
        }
        if self.socket.is_none() {
            return;
        }
        let others = report.facts.members.iter().filter(|row| row.member.member != home);
        let sockets = others.filter_map(|row| row.socket.as_ref().map(PathBuf::from));
        for socket in sockets.filter(|socket| Some(socket) != self.socket.as_ref()) {
            if memory.neighbours.len() < limits::MEMBERS_MAX {
                memory.neighbours.entry(socket.clone()).or_insert_with(|| SocketClient::new(socket));
            }
        }
    }

    /// Why the home member does not answer. None with an operator's folder.
    async fn absence(&self) -> Option<Absence> {
        let socket = self.socket.as_deref()?;
        let is_closed = |error: std::io::Error| {
            matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound)
        };
        Some(match RestartNote::read(socket) {
            _ if !tokio::net::UnixStream::connect(socket).await.is_err_and(is_closed) => Absence::Hangs,
            Some(reason) => Absence::Restarting(reason),
            None if RestartNote::is_supervised(socket) => Absence::Starting,
            None => Absence::Stopped,
        })
    }
}

fn knows_the_group(status: &GroupStatus) -> bool {
    status.primary.is_some() && !status.is_from_removed_member && !status.is_starting
}

async fn status_at(member: &MemberClient, limit: Duration) -> Result<GroupStatus> {
    let status = typed::status();
    // A connection to a member that hangs takes longer than the request's limit.
    in_time(limit, async { Ok(member.call(status.request, limit).await.and_then(status.read)?) }).await
}

async fn in_time<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| {
        let what = format!("there was no answer within {} s", limit.as_secs());
        Err(CommandError::new(Exit::Unreachable, what, "check the member's process"))
    })
}

/// None if this user may not read the folder.
fn machine_client(folder: &Path) -> Option<MemberClient> {
    let members = Vec::from_iter(config::load(&folder.join(CONFIG)).ok()?.groups.first()?.addresses());
    let count = members.len();
    Some(MemberClient::remote(Sockets::new(members, |problem| tracing::debug!("{problem}")), count))
}
