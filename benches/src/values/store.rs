//! keyraft or etcd as a store of values, and the check of each of its answers.

use crate::Options;
use crate::etcd::{self, Etcd};
use crate::load::{self, Round};
use crate::members::{Group, PIN};
use keyraft::{ConnectOptions, Values};
use keyraft_node::exit::CommandError;
use std::cell::RefCell;
use std::time::Duration;

/// Length of a value.
pub const VALUE_BYTES: usize = 1024;
/// The most concurrent callers.
pub const CALLERS_MAX: usize = 8;
/// The step from one existing name to the next. It is a prime above any number of names, so every name gets its turn.
const STRIDE: u64 = 2_654_435_761;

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
}

enum Members {
    /// The callers share one handle, which selects the members and has a pool of connections.
    Keyraft { group: Group, values: Values },
    /// Each caller has a connection of its own to the leader.
    Etcd { etcd: Etcd, leader: usize, clients: Vec<etcd::Client> },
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
        let connect = ConnectOptions::from_file(group.add_application().await?).map_err(keyraft_error)?;
        let values = keyraft::Group::connect_with(connect.pin(PIN)).map_err(keyraft_error)?.values();
        let members = Members::Keyraft { group, values };
        Ok(Self { name: "keyraft".into(), members, model: RefCell::default() })
    }

    /// etcd, with or without TLS.
    pub async fn etcd(etcd: Etcd) -> Result<Self, CommandError> {
        let (leader, mut clients) = (etcd.leader().await?, Vec::new());
        for _ in 0..CALLERS_MAX {
            clients.push(etcd.connect(leader).await?);
        }
        let name = format!("etcd {}{}", etcd.version, if etcd.has_tls() { "" } else { " without TLS" });
        Ok(Self { name, members: Members::Etcd { etcd, leader, clients }, model: RefCell::default() })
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
        let call = |caller| async move || self.call(operation, caller).await;
        load::for_count(calls, (0..callers).map(call).collect()).await
    }

    async fn call(&self, operation: Operation, caller: usize) -> Result<(), CommandError> {
        let call = self.model.borrow_mut().next_call(operation);
        let name = format!("bench/{:08}", call.name);
        let checked = match operation {
            Operation::Create | Operation::Put => {
                let revision = self.put(caller, &name, content(call.number)).await?;
                self.model.borrow_mut().record_put(&call, revision)
            }
            Operation::Get | Operation::LocalGet => {
                call.check_get(self.get(caller, &name, operation == Operation::LocalGet).await?)
            }
        };
        checked.map_err(|why| self.failure(&format!("wrong answer for '{name}': {why}")))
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

fn keyraft_error(error: keyraft::Error) -> CommandError {
    CommandError::unexpected(format!("keyraft: {error}"))
}

/// The revision and the content of a value, if it exists.
type Found = Option<(u64, Vec<u8>)>;

/// The content that the call with this number stores.
fn content(number: u64) -> Vec<u8> {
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
        let name =
            if operation == Operation::Create || (operation == Operation::Put && number.is_multiple_of(2)) {
                self.names.push(Written::default());
                self.names.len() - 1
            } else {
                (number * STRIDE % self.settled as u64) as usize
            };
        Call { number, name, before: self.names[name] }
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
