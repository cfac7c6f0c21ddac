//! Which member the page asks.
//!
//! A socket leads to one member, here called the home member. If that one is lost, or no primary confirms it, the dashboard
//! goes on with what the user could use too: the sockets of other members on this machine, or else the certificate of this
//! machine's applications, with which the others tell less. An operator's client fails over by itself, but stays with a
//! member that answers without a quorum. So the dashboard then asks the others one by one.

use super::outage::{Absence, Outage, Remembered};
use super::snapshot::Snapshot;
use crate::cli::global::Global;
use crate::config::Config;
use crate::exit::{CommandError, Exit, Result};
use crate::member_client::{MemberClient, Requests, SocketClient};
use crate::serve::client_folder::CONFIG;
use crate::serve::supervisor::RestartNote;
use keyraft::operations::status::Invocation;
use keyraft_client::operator_folder::OperatorFolder;
use keyraft_client::{Credentials, MemberAddress, Sockets, config};
use keyraft_core::clock::{Clock, UnixMillis};
use keyraft_core::domain::Name;
use keyraft_core::limits;
use keyraft_protocol::FoundObjects;
use keyraft_protocol::typed::{self, TypedRequest};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long the dashboard retries one request. It is enough for one failover.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it waits for the other members after the home member has failed.
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it waits for all answers of a refresh, including a connection to a member that hangs.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(7);

pub(super) struct Source {
    global: Global,
    /// None with an operator's folder.
    socket: Option<PathBuf>,
    client_folder: Option<PathBuf>,
    invocation: Invocation,
    memory: Mutex<Memory>,
}

/// What the last complete answer has told.
#[derive(Clone)]
struct Memory {
    home: MemberClient,
    /// Those of the operator, unless it has chosen one member.
    credentials: Option<Credentials>,
    /// The addresses of the members when the operator's folder was read.
    addresses: Vec<String>,
    group: Remembered,
    /// The other members by their addresses, or by their sockets, most of which are on other machines and do not answer.
    neighbours: BTreeMap<String, Neighbour>,
    /// The member that has given it.
    current: MemberClient,
    /// This machine's client, and since when it is needed.
    machine: Option<(MemberClient, UnixMillis)>,
}

#[derive(Clone)]
struct Neighbour {
    client: MemberClient,
    /// The commands of the advice must not ask the lost member.
    invocation: Invocation,
}

impl Source {
    /// Asks once, so that a caller without the permission learns that here, and not in the browser.
    pub async fn connect(global: &Global) -> Result<Self> {
        let (home, invocation) = (global.connect().await?, global.invocation());
        let socket = global.operator.is_none().then(|| global.socket_path()).transpose()?;
        let is_configured = socket.is_some() && global.socket.is_none();
        let config = is_configured.then(|| Config::load(&global.config)).transpose()?;
        let first = in_time(REFRESH_TIMEOUT, Snapshot::fetch(&home, invocation.clone())).await?;
        let memory = Mutex::new(Memory {
            home: home.clone(),
            credentials: credentials(global),
            addresses: Vec::new(),
            group: Remembered::of(&first.report, first.report.facts.status.answered_by),
            neighbours: BTreeMap::new(),
            current: home.clone(),
            machine: None,
        });
        let client_folder = config.and_then(|config| config.client_folder);
        let source = Self { global: global.clone(), socket, client_folder, invocation, memory };
        source.follow_members(&first).await;
        source.remember(&first, &home, true);
        Ok(source)
    }

    /// An operator's client trusts only the members in its folder. A page may stay open until all of those are replaced.
    async fn follow_members(&self, Snapshot { report, .. }: &Snapshot) {
        let addresses = Vec::from_iter(report.facts.members.iter().map(|row| row.member.address.clone()));
        if self.socket.is_some() || !report.facts.confirmed || addresses == self.memory.lock().addresses {
            return;
        }
        // The first connection updates the folder, and the second has its members.
        let connect = async {
            self.global.connect().await?;
            self.global.connect().await
        };
        // After an error, the next refresh tries again.
        if let Ok(home) = in_time(NEIGHBOUR_TIMEOUT, connect).await {
            let mut memory = self.memory.lock();
            (memory.home, memory.credentials, memory.addresses) =
                (home, credentials(&self.global), addresses);
            memory.neighbours.clear();
        }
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
        let home = self.memory.lock().home.clone();
        let at_home = match ask_once(&home, typed::status(), limit).await {
            Ok(_) => Snapshot::fetch(&home, self.invocation.clone()).await,
            Err(error) => Err(error),
        };
        let other = match &at_home {
            Ok(own) if own.report.facts.confirmed => None,
            Err(error) if error.exit == Exit::Refused => None,
            _ => self.ask_others(at_home.as_ref().ok()).await,
        };
        let Some(mut snapshot) = other else {
            let own = at_home?;
            self.follow_members(&own).await;
            self.remember(&own, &home, true);
            return Ok(own);
        };
        let absence = match at_home {
            _ if self.socket.is_none() => return Ok(snapshot),
            Ok(own) if own.report.starting => Absence::Starting,
            Ok(_) => Absence::CutOff,
            Err(_) => self.absence().await.unwrap_or(Absence::Stopped),
        };
        self.memory.lock().group.explain_detour(&absence, &mut snapshot);
        Ok(snapshot)
    }

    /// None unless another member knows more than the home member has said.
    async fn ask_others(&self, own: Option<&Snapshot>) -> Option<Snapshot> {
        let is_better = |is_confirmed: bool| is_confirmed || own.is_none();
        if let Some((Neighbour { client, invocation }, is_confirmed)) = self.best_neighbour().await
            && is_better(is_confirmed)
        {
            let snapshot = Snapshot::fetch(&client, invocation).await.ok()?;
            self.follow_members(&snapshot).await;
            self.remember(&snapshot, &client, false);
            return Some(snapshot);
        }
        if own.is_some_and(|own| own.report.starting) {
            return None;
        }
        self.ask_as_machine().await.filter(|snapshot| is_better(snapshot.report.facts.confirmed))
    }

    /// Another member of the same group, and whether a primary confirms it.
    async fn best_neighbour(&self) -> Option<(Neighbour, bool)> {
        let Memory { group, neighbours, .. } = self.memory.lock().clone();
        let (id, home) = (group.id, self.socket.as_ref().map(|_| group.home));
        let ask = |neighbour: Neighbour| async move {
            let (status, standing) = tokio::join!(
                ask_once(&neighbour.client, typed::status(), NEIGHBOUR_TIMEOUT),
                ask_once(&neighbour.client, typed::standing(), NEIGHBOUR_TIMEOUT)
            );
            let status = status.ok()?;
            let is_other =
                status.group == id && Some(status.answered_by) != home && !status.is_from_removed_member;
            is_other.then(|| (neighbour, standing.is_ok_and(|standing| standing.unconfirmed.is_none())))
        };
        let answers = futures::future::join_all(neighbours.into_values().map(ask)).await;
        answers.into_iter().flatten().min_by_key(|(_, is_confirmed)| !is_confirmed)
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
        for row in &report.facts.members {
            let place = match self.socket {
                Some(_) => row.socket.as_ref().filter(|_| row.member.member != home),
                None => Some(&row.member.address),
            };
            if let Some(place) = place.filter(|place| !memory.neighbours.contains_key(*place))
                && let Some(neighbour) = self.neighbour_at(place, memory.credentials.clone())
            {
                // If this drops a present member, the next answer brings it back.
                if memory.neighbours.len() >= 2 * limits::MEMBERS_MAX {
                    memory.neighbours.clear();
                }
                memory.neighbours.insert(place.clone(), neighbour);
            }
        }
    }

    /// Connects when it is first used.
    fn neighbour_at(&self, place: &str, credentials: Option<Credentials>) -> Option<Neighbour> {
        let Some(own) = &self.socket else {
            let address = MemberAddress::HostPort(place.into(), credentials?);
            return Some(Neighbour { client: remote(vec![address]), invocation: self.invocation.clone() });
        };
        let socket = Some(Path::new(place)).filter(|socket| socket != own)?;
        let client = MemberClient::clone(&SocketClient::new(socket.into()));
        Some(Neighbour { client, invocation: self.invocation.at_socket(socket) })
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

async fn ask_once<T>(member: &MemberClient, typed: TypedRequest<T>, limit: Duration) -> Result<T> {
    // A connection to a member that hangs takes longer than the request's limit.
    in_time(limit, async { Ok(member.call(typed.request, limit).await.and_then(typed.read)?) }).await
}

async fn in_time<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| {
        let what = format!("there was no answer within {} s", limit.as_secs());
        Err(CommandError::new(Exit::Unreachable, what, "check the member's process"))
    })
}

fn credentials(global: &Global) -> Option<Credentials> {
    let folder = global.operator.as_deref().filter(|_| global.via.is_none())?;
    Some(OperatorFolder::read(folder).ok()?.credentials)
}

/// None if this user may not read the folder.
fn machine_client(folder: &Path) -> Option<MemberClient> {
    Some(remote(config::load(&folder.join(CONFIG)).ok()?.groups.first()?.addresses().collect()))
}

fn remote(members: Vec<MemberAddress>) -> MemberClient {
    let count = members.len();
    MemberClient::remote(Sockets::new(members, |problem| tracing::debug!("{problem}")), count)
}
