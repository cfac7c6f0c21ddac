//! The process of the clients: threads that execute the calls of [`Client`]s with the PKCS#11 module, which
//! they load like an application. It writes one event per line to standard output, and exits when its
//! standard input ends.
//!
//! Slot 0 uses any member. Each of the other slots uses a single one.

use super::cluster::{LABEL, PIN};
use super::member_client::{MemberSockets, RegisterClient, monotonic_time};
use crate::history::{Event, History, lock};
use crate::limits;
use crate::op::{Call, Ending, Op, WorkloadConfig};
use crate::workload::tenants::{TenantWorker, WORKERS};
use crate::workload::values::{self, ValueWorker};
use crate::workload::{Client, KnownKeys, is_imported, join_id, read_id, value_of};
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::{Session, UserType};
use cryptoki::slot::Slot;
use cryptoki::types::AuthPin;
use futures::executor::block_on;
use keyraft_client::failover::{ClientOptions, GroupClient};
use keyraft_client::{MemberAddress, Sockets, run_blocking};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The task of the process.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Job {
    /// The module.
    pub module: PathBuf,
    /// The socket of each member.
    pub sockets: Vec<PathBuf>,
    /// The operations of the clients.
    pub config: WorkloadConfig,
    /// The beginning of the run on the monotonic clock.
    pub base: Duration,
}

impl Job {
    /// The socket of one member, or all sockets.
    fn sockets_of(&self, member: Option<usize>) -> Vec<PathBuf> {
        member
            .map_or_else(|| self.sockets.clone(), |member| Vec::from_iter(self.sockets.get(member).cloned()))
    }
}

/// The data for operations.
const BLOCK: [u8; 16] = [7; 16];
/// The numbers of session keys start here. Those of the group's objects are lower, and the handles of
/// different slots overlap.
const FIRST_SESSION_KEY: u64 = 1 << 48;
/// The longest pause between two calls about values, milliseconds.
const VALUE_PAUSE_MAX_MS: u64 = 100;

struct Shared<'a> {
    job: &'a Job,
    library: &'a Pkcs11,
    known_keys: Mutex<KnownKeys>,
    /// The module's handles by the number of the key. For an object of the group, both are equal.
    handles: Mutex<BTreeMap<u64, ObjectHandle>>,
    /// The number of the next session key.
    next_session_key: AtomicU64,
    stop: AtomicBool,
}

impl Shared<'_> {
    fn write_event(&self, event: Event) {
        let time = monotonic_time().saturating_sub(self.job.base).as_nanos() as u64;
        // If the parent process has ended, there is nothing left to do.
        if History(vec![(time, event)]).write(std::io::stdout().lock()).is_err() {
            self.stop.store(true, Ordering::Relaxed);
        }
    }
}

/// Executes calls until standard input ends.
///
/// # Errors
/// The module cannot be loaded, or has other slots than expected.
pub fn run_clients(job: &Job) -> Result<(), String> {
    let library = Pkcs11::new(&job.module).map_err(|e| format!("{}: {e}", job.module.display()))?;
    let module_error = |error: Error| format!("{}: {error}", job.module.display());
    library.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)).map_err(module_error)?;
    let slots = library.get_slots_with_token().map_err(module_error)?;
    let info = slots.first().map(|slot| library.get_token_info(*slot)).transpose().map_err(module_error)?;
    if slots.len() != job.config.members + 1 || info.is_none_or(|info| info.label() != LABEL) {
        return Err(format!("the module shows {} slots, not {}", slots.len(), job.config.members + 1));
    }
    // A login applies to the whole application, so one session is sufficient. It lasts until the last session
    // is closed.
    let logins: Result<Vec<Session>, Error> = slots.iter().map(|slot| login(&library, *slot)).collect();
    let _logins = logins.map_err(module_error)?;
    let shared = Shared {
        job,
        library: &library,
        known_keys: Mutex::default(),
        handles: Mutex::default(),
        next_session_key: AtomicU64::new(FIRST_SESSION_KEY),
        stop: AtomicBool::new(false),
    };
    let (tenant_keys, value_calls) = (Mutex::default(), AtomicU64::new(0));
    let all_joined = std::thread::scope(|scope| {
        let mut all = Vec::new();
        for index in 0..job.config.clients {
            let client = Client::new(&job.config, index);
            let Some(slot) = slots.get(client.member().map_or(0, |member| member + 1)).copied() else {
                continue;
            };
            let shared = &shared;
            let sockets = job.sockets_of(client.member());
            // The beginning of the run distinguishes the clients of two runs.
            let registers = RegisterClient::new(sockets, job.base.as_nanos() as u64 + index as u64);
            let mut state =
                ClientState { shared, slot, session: None, own_sessions: BTreeMap::new(), registers };
            all.push(scope.spawn(move || {
                run_client(client, &mut state);
                state
            }));
        }
        for index in (0..WORKERS).filter(|_| job.config.workload.has_tenants()) {
            let record = |event| shared.write_event(event);
            let worker = TenantWorker::new(MemberSockets::new(&job.sockets), record, &job.config, index);
            scope.spawn(|| block_on(worker.run(&tenant_keys, || !shared.stop.load(Ordering::Relaxed))));
        }
        for index in 0..values::workers(&job.config) {
            let sockets = job.sockets_of(values::member_of(&job.config, index));
            let options = ClientOptions::new(sockets.len(), Duration::from_millis(limits::CALL_TIMEOUT_MS));
            let sockets = Sockets::new(sockets.into_iter().map(MemberAddress::Socket), |_| {});
            let (group, record) = (GroupClient::new(sockets, options), |event| shared.write_event(event));
            let worker = ValueWorker::new(group, PIN, record, job.config.seed, index, VALUE_PAUSE_MAX_MS);
            scope.spawn(|| run_blocking(worker.run(&value_calls, || !shared.stop.load(Ordering::Relaxed))));
        }
        let mut bytes = [0; 64];
        while std::io::stdin().read(&mut bytes).is_ok_and(|count| count > 0) {}
        shared.stop.store(true, Ordering::Relaxed);
        // Sessions stay open until no client uses their keys any more.
        let clients: Vec<_> = all.into_iter().map(|client| client.join().ok()).collect();
        clients.iter().all(Option::is_some)
    });
    if all_joined { Ok(()) } else { Err("a client panicked".into()) }
}

fn run_client(mut client: Client, state: &mut ClientState<'_>) {
    let shared = state.shared;
    while !shared.stop.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(client.pause_ms()));
        let Some(session) = state.session() else {
            std::thread::sleep(Duration::from_millis(100));
            continue;
        };
        let call = client.next(&mut lock(&shared.known_keys));
        shared.write_event(Event::Call(client.process(), call.clone()));
        let ending = state.execute(&session, &call).unwrap_or_else(ending_of);
        let is_answered = ending.is_answered();
        let event = client.end(&call, ending, &mut lock(&shared.known_keys));
        shared.write_event(event);
        if is_answered {
            // A session that may have lost its login is opened again.
            state.session = Some(session);
        }
    }
}

fn login(library: &Pkcs11, slot: Slot) -> Result<Session, Error> {
    let session = library.open_rw_session(slot)?;
    match session.login(UserType::User, Some(&AuthPin::new(PIN.into()))) {
        Ok(()) | Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => Ok(session),
        Err(error) => Err(error),
    }
}

/// The resources of one client.
struct ClientState<'a> {
    shared: &'a Shared<'a>,
    slot: Slot,
    session: Option<Session>,
    /// Additional sessions, by the key that was created in each.
    own_sessions: BTreeMap<u64, Session>,
    registers: RegisterClient,
}

impl ClientState<'_> {
    fn session(&mut self) -> Option<Session> {
        self.session.take().or_else(|| login(self.shared.library, self.slot).ok())
    }

    /// Stores the handles of objects of the group, which are their numbers.
    fn keys(&self, handles: Vec<ObjectHandle>) -> Ending {
        lock(&self.shared.handles).extend(handles.iter().map(|key| (key.handle(), *key)));
        Ending::Keys(handles.iter().map(|key| key.handle()).collect())
    }

    fn execute(&mut self, session: &Session, call: &Call) -> Result<Ending, Error> {
        let number = call.key.unwrap_or(0);
        let handle = lock(&self.shared.handles).get(&number).copied();
        let set = |key, text: &str| session.update_attributes(key, &[id_attribute(&call.tag, text)]);
        match (call.op, handle) {
            (Op::Create, _) => return Ok(self.keys(vec![self.create(session, &call.name, &call.tag)?])),
            (Op::Find, _) => {
                let template = [Attribute::Token(true), Attribute::Label(call.name.clone().into_bytes())];
                return Ok(self.keys(session.find_objects(&template)?));
            }
            (Op::ReadRegister, _) => return Ok(self.registers.read(number)),
            (Op::CompareAndSet(from, to), _) => return Ok(self.registers.cas(call, from, to)),
            (Op::SessionCreate, _) => return Ok(Ending::Keys(vec![self.create_session_key()?])),
            (Op::SessionEnd, _) => self.own_sessions.remove(&number).map_or(Ok(()), Session::close)?,
            (_, None) => return Ok(Ending::Absent),
            (Op::Read, Some(key)) => {
                let id = session.get_attributes(key, &[AttributeType::Id])?.pop();
                return Ok(read_id(&if let Some(Attribute::Id(id)) = id { id } else { Vec::new() }));
            }
            (Op::Set, Some(key)) => set(key, &call.text)?,
            (Op::WriteRegister(number), Some(key)) => set(key, &number.to_string())?,
            (Op::Delete, Some(key)) => session.destroy_object(key)?,
            (_, Some(key)) => drop(session.encrypt(&Mechanism::AesEcb, key, &BLOCK)?),
        }
        Ok(Ending::Done)
    }

    fn create(&self, session: &Session, label: &str, tag: &str) -> Result<ObjectHandle, Error> {
        let mut template = vec![
            Attribute::Token(true),
            Attribute::Encrypt(true),
            Attribute::Decrypt(true),
            Attribute::Label(label.as_bytes().to_vec()),
            id_attribute(tag, ""),
        ];
        if !is_imported(tag) {
            template.push(Attribute::ValueLen(32.into()));
            return session.generate_key(&Mechanism::AesKeyGen, &template);
        }
        template.extend([
            Attribute::Class(ObjectClass::SECRET_KEY),
            Attribute::KeyType(KeyType::AES),
            Attribute::Sensitive(true),
            Attribute::Value(value_of(self.shared.job.config.seed, tag).to_vec()),
        ]);
        session.create_object(&template)
    }

    fn create_session_key(&mut self) -> Result<u64, Error> {
        let session = login(self.shared.library, self.slot)?;
        let template = [Attribute::Token(false), Attribute::ValueLen(32.into()), Attribute::Encrypt(true)];
        let key = session.generate_key(&Mechanism::AesKeyGen, &template)?;
        let number = self.shared.next_session_key.fetch_add(1, Ordering::Relaxed);
        lock(&self.shared.handles).insert(number, key);
        self.own_sessions.insert(number, session);
        Ok(number)
    }
}

fn id_attribute(tag: &str, value: &str) -> Attribute {
    Attribute::Id(join_id(tag, value).into_bytes())
}

/// A failed change may have been executed, unless the error excludes that.
fn ending_of(error: Error) -> Ending {
    match error {
        Error::Pkcs11(RvError::KeyHandleInvalid | RvError::ObjectHandleInvalid, _) => Ending::Absent,
        Error::Pkcs11(
            RvError::FunctionRejected | RvError::UserNotLoggedIn | RvError::ActionProhibited,
            _,
        ) => Ending::Failed(error.to_string()),
        _ => Ending::Unknown(error.to_string()),
    }
}
