//! The process of the clients: threads that execute the calls of [`Client`]s with the PKCS#11 module, which
//! they load like an application. It writes one event per line to standard output, and exits when its
//! standard input ends.
//!
//! Slot 0 uses any member. Each of the other slots uses a single one.

use super::cluster::{LABEL, PIN};
use super::recorder::now;
use super::register::RegisterClient;
use super::tenant_sockets::TenantSockets;
use crate::history::{Event, History, write_jsonl};
use crate::limits;
use crate::sim::parts::lock;
use crate::tenants::{TenantWorker, WORKERS};
use crate::values::{self, ValueWorker};
use crate::workload::{Call, CallResult, Client, KnownKeys, Outcome, WorkloadConfig, join_id, value_of};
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
use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// The task of the process.
#[derive(Clone, Debug)]
pub struct Job {
    /// The module.
    pub module: PathBuf,
    /// The socket of each member.
    pub sockets: Vec<PathBuf>,
    /// The operations of the clients.
    pub config: WorkloadConfig,
    /// The beginning of the run on the monotonic clock, nanoseconds.
    pub base: u64,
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
const FIRST_SESSION_KEY: i64 = 1 << 48;
/// The longest pause between two calls about values, milliseconds.
const VALUE_PAUSE_MAX_MS: u64 = 100;

struct Shared<'a> {
    job: &'a Job,
    library: &'a Pkcs11,
    known_keys: Mutex<KnownKeys>,
    /// The module's handles by the number of the key. For an object of the group, both are equal.
    handles: Mutex<BTreeMap<i64, ObjectHandle>>,
    /// The number of the next session key.
    next_session_key: AtomicI64,
    stop: AtomicBool,
}

impl Shared<'_> {
    fn write_event(&self, event: Event) {
        let event = Event { time: Some(now().saturating_sub(self.job.base)), ..event };
        let mut line = Vec::new();
        if write_jsonl(&History::new(vec![event]), &mut line).is_ok() {
            let mut out = std::io::stdout().lock();
            // If the parent process has ended, there is nothing left to do.
            if out.write_all(&line).and_then(|()| out.flush()).is_err() {
                self.stop.store(true, Ordering::Relaxed);
            }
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
        next_session_key: AtomicI64::new(FIRST_SESSION_KEY),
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
            let registers = RegisterClient::new(sockets, job.base.wrapping_add(index as u64));
            let mut state =
                ClientState { shared, slot, session: None, own_sessions: BTreeMap::new(), registers };
            all.push(scope.spawn(move || {
                run_client(client, &mut state);
                state
            }));
        }
        for index in (0..WORKERS).filter(|_| job.config.workload.has_tenants()) {
            let sockets = TenantSockets::new(&job.sockets, |event| shared.write_event(event));
            let worker = TenantWorker::new(sockets, &job.config, index);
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
        shared.write_event(client.call_event(&call));
        let outcome = state.execute(&session, &call);
        let event = client.end_event(&call, &outcome, &mut lock(&shared.known_keys));
        shared.write_event(event);
        if outcome.answered() {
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
    own_sessions: BTreeMap<i64, Session>,
    registers: RegisterClient,
}

impl ClientState<'_> {
    fn session(&mut self) -> Option<Session> {
        self.session.take().or_else(|| login(self.shared.library, self.slot).ok())
    }

    /// The number of an object of the group. Its handle is stored.
    fn register_handle(&self, key: ObjectHandle) -> i64 {
        let number = i64::try_from(key.handle()).unwrap_or(i64::MAX);
        lock(&self.shared.handles).insert(number, key);
        number
    }

    fn execute(&mut self, session: &Session, call: &Call) -> Outcome {
        let key = match call {
            Call::Create { label, tag } => {
                let created = self.create(session, label, tag, call.imports());
                return to_outcome(created.map(|key| CallResult::Key(self.register_handle(key))));
            }
            Call::Find { label } => {
                let template = [Attribute::Token(true), Attribute::Label(label.clone().into_bytes())];
                let found = session.find_objects(&template);
                return to_outcome(found.map(|keys| {
                    CallResult::Keys(keys.iter().map(|key| self.register_handle(*key)).collect())
                }));
            }
            Call::Read { key } => return self.registers.read(*key),
            Call::Cas { key, tag, from, to } => return self.registers.cas(*key, tag, *from, *to),
            Call::SessionCreate { .. } => return to_outcome(self.create_session_key().map(CallResult::Key)),
            Call::SessionEnd { key, .. } => {
                let closed = self.own_sessions.remove(key).map_or(Ok(()), Session::close);
                return to_outcome(closed.map(|()| CallResult::Done));
            }
            Call::Use { key, .. } | Call::SessionUse { key, .. } | Call::ReadAttribute { key, .. } => key,
            Call::Set { key, .. } | Call::Write { key, .. } | Call::Delete { key, .. } => key,
        };
        let Some(key) = lock(&self.shared.handles).get(key).copied() else { return Outcome::Absent };
        let set = |tag: &str, value: &str| {
            to_outcome(session.update_attributes(key, &[id_attribute(tag, value)]).map(|()| CallResult::Done))
        };
        match call {
            Call::ReadAttribute { .. } => {
                to_outcome(session.get_attributes(key, &[AttributeType::Id]).map(|all| {
                    let id = all
                        .into_iter()
                        .find_map(|one| if let Attribute::Id(id) = one { Some(id) } else { None });
                    CallResult::Id(String::from_utf8_lossy(&id.unwrap_or_default()).into_owned())
                }))
            }
            Call::Set { tag, value, .. } => set(tag, value),
            Call::Write { tag, value, .. } => set(tag, &value.to_string()),
            Call::Delete { .. } => to_outcome(session.destroy_object(key).map(|()| CallResult::Done)),
            _ => to_outcome(session.encrypt(&Mechanism::AesEcb, key, &BLOCK).map(|_| CallResult::Done)),
        }
    }

    fn create(
        &self,
        session: &Session,
        label: &str,
        tag: &str,
        imported: bool,
    ) -> Result<ObjectHandle, Error> {
        let mut template = vec![
            Attribute::Token(true),
            Attribute::Encrypt(true),
            Attribute::Decrypt(true),
            Attribute::Label(label.as_bytes().to_vec()),
            id_attribute(tag, ""),
        ];
        if !imported {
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

    fn create_session_key(&mut self) -> Result<i64, Error> {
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

/// The result of a call. A failed change may have been executed, unless the error excludes that.
fn to_outcome(outcome: Result<CallResult, Error>) -> Outcome {
    match outcome {
        Ok(result) => Outcome::Done(result),
        Err(Error::Pkcs11(RvError::KeyHandleInvalid | RvError::ObjectHandleInvalid, _)) => Outcome::Absent,
        Err(
            error @ Error::Pkcs11(
                RvError::FunctionRejected | RvError::UserNotLoggedIn | RvError::ActionProhibited,
                _,
            ),
        ) => Outcome::NotExecuted(error.to_string()),
        Err(error) => Outcome::Unknown(error.to_string()),
    }
}
