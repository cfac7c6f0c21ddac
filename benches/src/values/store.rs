//! keyraft or etcd as a store of values, and the check of each of its answers.

use super::watchers::{self, Source, WATCHED, WATCHERS};
use crate::Options;
use crate::etcd::{self, Etcd};
use crate::load::{self, Round};
use crate::members::{Group, PIN, STEP_LIMIT};
use futures::future::try_join_all;
use keyraft::{ConnectOptions, Values};
use keyraft_node::exit::CommandError;
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Length of a value.
pub const VALUE_BYTES: usize = 1024;
/// The most concurrent callers.
pub const CALLERS_MAX: usize = 64;
/// The step from one existing name to the next. It is a prime above any number of names, so every name gets its turn.
const STRIDE: u64 = 2_654_435_761;

/// The lock that the callers contend for.
const LOCK: &str = "lock";
/// The lifetime of a lock, and of the leases of etcd's callers. Nothing is renewed within a run.
const LOCK_LIFE: Duration = Duration::from_secs(24 * 3600);

/// What the callers of a round do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Puts of new names.
    Create,
    /// Puts of a new and an existing name in turn.
    Put,
    /// Linearizable gets.
    Get,
    /// Gets from the state of the member that is asked.
    LocalGet,
    /// Transactions that put a new and an existing name.
    PutTwo,
    /// Each waits for one lock, and releases it at once.
    Lock,
    /// One puts a value that many watch, which are spread over this number of programs.
    Watch(usize),
}

/// How etcd's callers reach its leader. Which is faster depends on the call, and on the number of callers.
#[derive(Clone, Copy)]
pub enum Connections {
    /// The callers' thread writes and reads them, which spares each call a change of threads.
    OneEach,
    /// As in etcd's own client, and in keyraft's library, other threads write and read it.
    Shared,
}

enum Members {
    /// The callers share one handle, which selects the members and has a pool of connections.
    Keyraft { group: Group, values: Values, client_file: PathBuf, watching: RefCell<Vec<Values>> },
    /// Each caller has a client of the leader, and a lease for its locks.
    Etcd {
        etcd: Etcd,
        leader: usize,
        clients: Vec<etcd::Client>,
        leases: Vec<i64>,
        watching: RefCell<Vec<etcd::Client>>,
    },
}

/// Three members, their clients, and what they should contain.
pub struct Store {
    /// Its name in tables.
    pub name: String,
    members: Members,
    model: RefCell<Model>,
}

impl Store {
    /// keyraft for an application that has a certificate and the PIN.
    pub async fn keyraft(options: &Options) -> Result<Self, CommandError> {
        let group = Group::form(options, "embedded", 3).await?;
        let client_file = group.add_application().await?;
        let values = connect(&client_file)?;
        let members = Members::Keyraft { group, values, client_file, watching: RefCell::default() };
        Ok(Self { name: "keyraft".into(), members, model: RefCell::default() })
    }

    /// etcd for callers that have a certificate.
    pub async fn etcd(options: &Options, connections: Connections) -> Result<Self, CommandError> {
        let (folder, how) = match connections {
            Connections::OneEach => ("etcd-each", "a connection for each caller"),
            Connections::Shared => ("etcd-shared", "one shared connection"),
        };
        let etcd = Etcd::form(options, folder, &[]).await?;
        let (leader, mut leases) = (etcd.leader().await?, Vec::new());
        let clients = match connections {
            Connections::OneEach => try_join_all((0..CALLERS_MAX).map(|_| etcd.connect(leader))).await?,
            Connections::Shared => vec![etcd.connect_in_background(leader).await?; CALLERS_MAX],
        };
        for client in &clients {
            leases.push(client.grant_lease(LOCK_LIFE).await?);
        }
        let name = format!("etcd {}, {how}", etcd.version);
        Ok(Self {
            name,
            members: Members::Etcd { etcd, leader, clients, leases, watching: RefCell::default() },
            model: RefCell::default(),
        })
    }

    /// The index of the leader. An error if the callers of etcd are not connected to it any more.
    pub async fn leader(&self) -> Result<usize, CommandError> {
        match &self.members {
            Members::Keyraft { group, .. } => group.primary().await,
            Members::Etcd { etcd, leader, .. } if etcd.leader().await? == *leader => Ok(*leader),
            Members::Etcd { .. } => {
                Err(self.failure("its leader has changed: repeat this on a quiet machine"))
            }
        }
    }

    /// The processor time that each member has used.
    pub fn processor_times(&self) -> Result<Vec<Duration>, CommandError> {
        match &self.members {
            Members::Keyraft { group, .. } => group.processor_times(),
            Members::Etcd { etcd, .. } => etcd.processor_times(),
        }
    }

    /// Makes this number of calls. Stores that have run the same rounds get the same names and contents in the same order.
    pub async fn round(
        &self,
        operation: Operation,
        callers: usize,
        calls: usize,
    ) -> Result<Round, CommandError> {
        self.model.borrow_mut().begin_round();
        let round = async {
            let call = |caller| async move || self.call(operation, caller).await;
            let Operation::Watch(programs) = operation else {
                return load::for_count(calls, (0..callers).map(call).collect()).await;
            };
            let put = async |data| self.put(0, WATCHED, data).await;
            watchers::round(self.watch(programs).await?, calls, put).await
        };
        // A lock that is never granted, or a change that never arrives, must end the run.
        let ended = tokio::time::timeout(STEP_LIMIT, round).await;
        ended.map_err(|_| self.failure("a round does not end"))?
    }

    async fn call(&self, operation: Operation, caller: usize) -> Result<(), CommandError> {
        let next = || self.model.borrow_mut().next_call(operation);
        let checked = match operation {
            Operation::Create | Operation::Put | Operation::Watch(_) => {
                let call = next();
                let revision = self.put(caller, &call.name(), content(call.number)).await?;
                self.model.borrow_mut().record_put(&call, revision)
            }
            Operation::PutTwo => {
                let calls = [next(), next()];
                let revision = self.put_all(caller, &calls).await?;
                calls.iter().try_for_each(|call| self.model.borrow_mut().record_put(call, revision))
            }
            Operation::Get | Operation::LocalGet => {
                let call = next();
                let found = self.get(caller, &call.name(), operation == Operation::LocalGet).await?;
                call.check_get(found).map_err(|why| format!("'{}': {why}", call.name()))
            }
            Operation::Lock => self.lock_and_release(caller).await?,
        };
        checked.map_err(|why| self.failure(&format!("wrong answer: {why}")))
    }

    async fn put_all(&self, caller: usize, calls: &[Call]) -> Result<u64, CommandError> {
        let puts = calls.iter().map(|call| (call.name(), content(call.number)));
        match &self.members {
            Members::Keyraft { values, .. } => {
                let transaction = puts.fold(values.txn(), |all, (name, data)| all.put(name, data));
                transaction.commit().await.map(u64::from).map_err(keyraft_error)
            }
            Members::Etcd { clients, .. } => {
                clients[caller].put_all(puts.map(|(name, data)| (name.into(), data)).collect()).await
            }
        }
    }

    /// The inner result says whether the lock was granted rightly.
    async fn lock_and_release(&self, caller: usize) -> Result<Result<(), String>, CommandError> {
        let hold = async |token: u64| {
            let checked = self.model.borrow_mut().begin_hold(token);
            // A second holder gets the chance to show itself.
            tokio::task::yield_now().await;
            self.model.borrow_mut().is_locked = false;
            checked
        };
        match &self.members {
            Members::Keyraft { values, .. } => {
                let lock = values.lock(LOCK, LOCK_LIFE).await.map_err(keyraft_error)?;
                let checked = hold(lock.token().into()).await;
                lock.release().await.map(|_| checked).map_err(keyraft_error)
            }
            Members::Etcd { clients, leases, .. } => {
                let (token, key) = clients[caller].lock(LOCK.into(), leases[caller]).await?;
                let checked = hold(token).await;
                clients[caller].unlock(key).await.map(|()| checked)
            }
        }
    }

    /// Begins the watches of a round. A program is a client with connections of its own, and stays for later rounds.
    async fn watch(&self, programs: usize) -> Result<Vec<Source>, CommandError> {
        let (mut sources, each) = (Vec::new(), WATCHERS / programs);
        for program in 0..programs {
            match &self.members {
                Members::Keyraft { client_file, watching, .. } => {
                    if watching.borrow().len() == program {
                        watching.borrow_mut().push(connect(client_file)?);
                    }
                    let values = watching.borrow()[program].clone();
                    for _ in 0..each {
                        let watch = values.watch_from_now(WATCHED).await.map_err(keyraft_error)?;
                        sources.push(Source::Keyraft(Box::new(watch)));
                    }
                }
                Members::Etcd { etcd, leader, watching, .. } => {
                    if watching.borrow().len() == program {
                        let client = etcd.connect_in_background(*leader).await?;
                        watching.borrow_mut().push(client);
                    }
                    let client = watching.borrow()[program].clone();
                    let stream = client.watch(WATCHED.into(), each).await?;
                    sources.push(Source::Etcd(stream, each));
                }
            }
        }
        Ok(sources)
    }

    async fn put(&self, caller: usize, name: &str, data: Vec<u8>) -> Result<u64, CommandError> {
        match &self.members {
            Members::Keyraft { values, .. } => {
                values.put(name, data).await.map(u64::from).map_err(keyraft_error)
            }
            Members::Etcd { clients, .. } => clients[caller].put(name.into(), data).await,
        }
    }

    async fn get(&self, caller: usize, name: &str, is_local: bool) -> Result<Found, CommandError> {
        match &self.members {
            Members::Keyraft { values, .. } => {
                let values = if is_local { &values.local_reads() } else { values };
                let value = values.get(name).await.map_err(keyraft_error)?;
                Ok(value.map(|value| (value.revision().into(), value.data().to_vec())))
            }
            Members::Etcd { clients, .. } => clients[caller].get(name.into(), is_local).await,
        }
    }

    fn failure(&self, what: &str) -> CommandError {
        CommandError::unexpected(format!("{}: {what}", self.name))
    }
}

fn connect(client_file: &Path) -> Result<Values, CommandError> {
    let options = ConnectOptions::from_file(client_file).map_err(keyraft_error)?;
    Ok(keyraft::Group::connect_with(options.pin(PIN)).map_err(keyraft_error)?.values())
}

pub fn keyraft_error(error: keyraft::Error) -> CommandError {
    CommandError::unexpected(format!("keyraft: {error}"))
}

/// The revision and the content of a value, if it exists.
type Found = Option<(u64, Vec<u8>)>;

/// The content that the call with this number stores.
pub fn content(number: u64) -> Vec<u8> {
    number.to_be_bytes().repeat(VALUE_BYTES / size_of::<u64>())
}

/// An acknowledged put. Before the first one, the revision is 0.
#[derive(Clone, Copy, Default)]
struct Written {
    revision: u64,
    call: u64,
}

/// Chooses the name of each call, and remembers the last put of each name.
#[derive(Default)]
struct Model {
    names: Vec<Written>,
    calls: u64,
    /// The number of names at the beginning of the round. Later ones may not exist yet.
    settled: usize,
    /// The fencing token of the lock's last holder.
    token: u64,
    is_locked: bool,
}

struct Call {
    number: u64,
    name: usize,
    /// The last put of the name that was acknowledged before this call.
    before: Written,
}

impl Model {
    fn begin_round(&mut self) {
        self.settled = self.names.len();
    }

    fn next_call(&mut self, operation: Operation) -> Call {
        self.calls += 1;
        let number = self.calls;
        let is_put = matches!(operation, Operation::Put | Operation::PutTwo);
        let name = if operation == Operation::Create || (is_put && number.is_multiple_of(2)) {
            self.names.push(Written::default());
            self.names.len() - 1
        } else {
            (number * STRIDE % self.settled as u64) as usize
        };
        Call { number, name, before: self.names[name] }
    }

    fn begin_hold(&mut self, token: u64) -> Result<(), String> {
        match (std::mem::replace(&mut self.is_locked, true), std::mem::replace(&mut self.token, token)) {
            (true, _) => Err("two callers hold the lock".into()),
            (_, last) if token <= last => Err(format!("a lock has the token {token}, after one with {last}")),
            _ => Ok(()),
        }
    }

    fn record_put(&mut self, call: &Call, revision: u64) -> Result<(), String> {
        if revision <= call.before.revision {
            return Err(format!("a put has revision {revision}, after one with {}", call.before.revision));
        }
        // Answers to concurrent puts of one name may arrive in any order.
        if revision > self.names[call.name].revision {
            self.names[call.name] = Written { revision, call: call.number };
        }
        Ok(())
    }
}

impl Call {
    fn name(&self) -> String {
        format!("bench/{:08}", self.name)
    }

    /// No put runs beside a get, so only one answer is right.
    fn check_get(&self, found: Found) -> Result<(), String> {
        let Written { revision: expected, call } = self.before;
        match found {
            None => Err("the value is missing".into()),
            Some((revision, _)) if revision != expected => {
                Err(format!("it has revision {revision} instead of {expected}"))
            }
            Some((_, data)) if data != content(call) => Err("its content is not that of the last put".into()),
            Some(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn model_with(names: u64) -> Model {
        let mut model = Model::default();
        for revision in 1..=names {
            let call = model.next_call(Operation::Create);
            model.record_put(&call, revision).expect("is new");
        }
        model.begin_round();
        model
    }

    #[test]
    fn half_of_the_puts_are_of_new_names_and_gets_reach_every_name() {
        let mut model = model_with(10);
        let is_new = (0..20).map(|_| model.next_call(Operation::Put).before.revision == 0);
        assert_eq!(is_new.collect::<Vec<_>>(), [false, true].repeat(10));
        model.begin_round();
        let mut read: Vec<_> = (0..20).map(|_| model.next_call(Operation::Get).name).collect();
        read.sort_unstable();
        assert_eq!(read, Vec::from_iter(0..20));
    }

    #[test]
    fn lock_needs_a_release_and_a_greater_token() {
        for (is_released, token, is_right) in [(true, 6, true), (false, 6, false), (true, 5, false)] {
            let mut model = Model::default();
            assert_eq!(model.begin_hold(5), Ok(()));
            model.is_locked = !is_released;
            assert_eq!(model.begin_hold(token).is_ok(), is_right);
        }
    }

    #[test]
    fn only_the_last_put_is_a_right_answer() {
        let mut model = model_with(1);
        model.calls = 2;
        let put = model.next_call(Operation::Put);
        assert!(model.record_put(&put, 1).is_err());
        assert_eq!(model.record_put(&put, 7), Ok(()));
        let get = model.next_call(Operation::Get);
        assert_eq!(get.check_get(Some((7, content(put.number)))), Ok(()));
        for wrong in [None, Some((1, content(put.number))), Some((7, content(1)))] {
            assert!(get.check_get(wrong).is_err());
        }
    }
}
