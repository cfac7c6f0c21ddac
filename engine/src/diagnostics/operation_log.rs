//! Records the requests of clients and their results, for the metrics and for `explain`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{MemberId, ObjectId, PartitionId, Principal, UseKind};
use keyraft_core::events::Event;
use keyraft_core::limits;
use keyraft_protocol::{
    Answer, ApiError, ApiResult, CallerKind, CallerReport, Callers, ClientProcesses, ClientRequest,
    CreateMethod, Dependence, DependentApplication, FailureKind, KeyManagement, KeyRef, MemberActivity,
    Operation, Persistence, Request, RetryAdvice, SeenProcesses, SlotAnswer, SlotCall, SlotRequest,
    ValueCall,
};
use parking_lot::Mutex;
use tracing::warn;

use crate::context::{Context, calls, truncated};
use crate::telemetry::metrics::Pending;
use crate::telemetry::{
    CallerTable, ClientTable, Kind, LogThrottle, Metrics, OperationResult, Ring, count_processes,
    percentiles, recent_events,
};
use crate::transport::{Caller, ConnectionId};

/// Operations of clients that a member remembers, for `explain`.
const EXPLAIN_MAX: usize = 4096;
/// The age of the operations whose latencies are reported.
const LATENCY_WINDOW: Duration = Duration::from_secs(60);

/// The client, the operation and the mechanism: a warning about them is not repeated soon.
type WarningKey = (Principal, &'static str, Option<u64>);

/// The recorded properties of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OperationInfo {
    kind: Kind,
    name: &'static str,
    mechanism: Option<u64>,
    object: Option<ObjectId>,
    tries: u8,
    partition: PartitionId,
    /// False for an application's call to the virtual slot.
    is_command: bool,
}

#[derive(Clone)]
pub(super) struct LoggedOperation {
    at: UnixMillis,
    client: (Principal, CallerKind),
    info: OperationInfo,
    by: MemberId,
    duration: Duration,
    failure: Option<(u64, String)>,
}

pub(crate) struct RunningOperation<'a> {
    info: OperationInfo,
    at: Instant,
    _pending: Pending<'a>,
}

/// The recorded properties of a request. None for requests that only read the status.
pub(crate) fn operation_info(request: &ClientRequest) -> Option<OperationInfo> {
    let info = |kind: Kind, object| OperationInfo {
        kind,
        name: kind.label(),
        mechanism: None,
        object,
        tries: 1,
        partition: PartitionId::DEFAULT,
        is_command: true,
    };
    // The duration of a watch is that of its wait, and would hide those of the other calls.
    let waits = |request: &SlotRequest| request.values().is_some_and(|call| !call.wait().is_zero());
    Some(match request {
        ClientRequest::Slot(call) if waits(&call.request) => return None,
        ClientRequest::Operator(call) if waits(&call.request) => return None,
        ClientRequest::Slot(call) => slot_call_info(call),
        ClientRequest::Operator(call) => {
            OperationInfo { partition: call.at.partition, ..slot_request_info(&call.request) }
        }
        ClientRequest::SetPin { .. } => info(Kind::Pin, None),
        ClientRequest::CompareAndSet(request) => info(Kind::Change, Some(request.object)),
        _ => OperationInfo { name: request.info().command?, ..info(Kind::Admin, None) },
    })
}

/// The recorded properties of a call to the virtual slot by an application.
pub(crate) fn slot_call_info(call: &SlotCall) -> OperationInfo {
    OperationInfo {
        tries: call.tries.max(1),
        partition: call.partition(),
        is_command: false,
        ..slot_request_info(&call.request)
    }
}

fn slot_request_info(request: &SlotRequest) -> OperationInfo {
    let object_of = |key: &KeyRef| match key {
        KeyRef::Object(object) => Some(*object),
        KeyRef::Session { .. } => None,
    };
    let (kind, object) = match request {
        SlotRequest::Info | SlotRequest::Partitions | SlotRequest::AwaitMembers => (Kind::Info, None),
        SlotRequest::Manage(
            KeyManagement::ListProtected(_)
            | KeyManagement::ListDeleted(_)
            | KeyManagement::ListLocks(_)
            | KeyManagement::ListFingerprints(_),
        ) => (Kind::Find, None),
        SlotRequest::Manage(KeyManagement::ForceDestroy(_, object) | KeyManagement::Destroy(_, object)) => {
            (Kind::Delete, Some(*object))
        }
        SlotRequest::Manage(KeyManagement::Restore(..)) => (Kind::Import, None),
        SlotRequest::Login { .. } => (Kind::Login, None),
        SlotRequest::Renew
        | SlotRequest::SetPin { .. }
        | SlotRequest::InitPin { .. }
        | SlotRequest::InitToken { .. } => (Kind::Pin, None),
        SlotRequest::Find { .. } => (Kind::Find, None),
        SlotRequest::Read(object)
        | SlotRequest::ReadValue(object)
        | SlotRequest::ReadAhead { object, .. } => (Kind::Read, Some(*object)),
        SlotRequest::Create { by, .. } => (creation_kind(by), None),
        SlotRequest::SetAttributes { key, .. } => (Kind::Change, object_of(key)),
        SlotRequest::Destroy { object, .. } => (Kind::Delete, Some(*object)),
        SlotRequest::Use { key, kind, .. } | SlotRequest::Stream { key, kind, .. } => {
            (kind_of_use(kind), object_of(key))
        }
        SlotRequest::Wrap { key, .. } => (Kind::Wrap, object_of(key)),
        SlotRequest::Random { .. } => (Kind::Random, None),
        SlotRequest::Reseal { .. } => (Kind::Read, None),
        SlotRequest::Values(call) => match **call {
            ValueCall::Write { data: Some(_), .. } | ValueCall::Transact(..) => (Kind::Change, None),
            ValueCall::Edit(..) | ValueCall::GrantLease(..) | ValueCall::RenewLease(_) => {
                (Kind::Change, None)
            }
            ValueCall::Write { data: None, .. } | ValueCall::EndLease(..) => (Kind::Delete, None),
            ValueCall::Get { .. } | ValueCall::Versions { .. } => (Kind::Read, None),
            ValueCall::List { .. } | ValueCall::Range { .. } | ValueCall::Names { .. } => (Kind::Find, None),
            ValueCall::Changes { .. } | ValueCall::AwaitLock { .. } => (Kind::Find, None),
        },
    };
    let name = match request {
        SlotRequest::Renew => "renew",
        SlotRequest::Reseal { .. } => "reseal",
        SlotRequest::SetPin { .. } => "set-pin",
        SlotRequest::InitPin { .. } => "init-pin",
        SlotRequest::InitToken { .. } => "init-token",
        SlotRequest::Create { keep: Persistence::Session, by, .. } if creation_kind(by) == Kind::Create => {
            "create (session)"
        }
        _ => kind.label(),
    };
    OperationInfo {
        kind,
        name,
        mechanism: request.mechanism(),
        object,
        tries: 1,
        partition: PartitionId::DEFAULT,
        is_command: true,
    }
}

fn creation_kind(by: &CreateMethod) -> Kind {
    match by {
        CreateMethod::Generate { .. } | CreateMethod::GeneratePair { .. } => Kind::Create,
        CreateMethod::Batch(_) if !by.is_import() => Kind::Create,
        CreateMethod::Batch(_)
        | CreateMethod::Unwrap { .. }
        | CreateMethod::Derive { .. }
        | CreateMethod::Encapsulate { .. }
        | CreateMethod::Decapsulate { .. }
        | CreateMethod::Create { .. }
        | CreateMethod::Copy { .. } => Kind::Import,
    }
}

fn kind_of_use(kind: &UseKind) -> Kind {
    match kind {
        UseKind::Sign | UseKind::SignRecover => Kind::Sign,
        UseKind::Verify(_) | UseKind::VerifyRecover => Kind::Verify,
        UseKind::Encrypt => Kind::Encrypt,
        UseKind::Decrypt => Kind::Decrypt,
    }
}

fn operation_result(result: &ApiResult<Answer>) -> OperationResult {
    match result.as_ref().map_err(ApiError::retry_advice) {
        Ok(_) => OperationResult::Ok,
        Err(RetryAdvice::Fail) => OperationResult::Refused,
        Err(RetryAdvice::RetrySame) => OperationResult::TryAgain,
        Err(RetryAdvice::RetryElsewhere) => OperationResult::Elsewhere,
    }
}

/// The first object in an answer.
fn created_object(answer: &Answer) -> Option<ObjectId> {
    match answer {
        Answer::Slot(reply) | Answer::Operator { reply, .. } => match &reply.answer {
            SlotAnswer::Created(created) => created.iter().find_map(|created| match &created.key {
                KeyRef::Object(object) => Some(*object),
                KeyRef::Session { .. } => None,
            }),
            _ => None,
        },
        _ => None,
    }
}

/// True for an answer that only asks for the remaining part of the request.
fn is_incomplete(result: &ApiResult<Answer>) -> bool {
    matches!(result, Ok(Answer::Slot(reply)) if matches!(reply.answer, SlotAnswer::SendSealed(_)))
}

/// Metrics and history of a member.
#[derive(derive_new::new)]
pub(crate) struct OperationLog {
    cx: Arc<Context>,
    #[new(default)]
    metrics: Arc<Metrics>,
    /// When its process started.
    started: UnixMillis,
    #[new(value = "Ring::new(EXPLAIN_MAX)")]
    recent_operations: Ring<LoggedOperation>,
    /// The operations and last errors of each client.
    #[new(default)]
    clients: Mutex<ClientTable>,
    /// The processes that it has served recently.
    #[new(default)]
    callers: Mutex<CallerTable>,
    #[new(default)]
    connections: Mutex<Connections>,
    /// How many of them each caller has. Reports read this, because calls to the virtual slot take the lock above.
    #[new(default)]
    connection_counts: Mutex<BTreeMap<(Principal, CallerKind), u32>>,
    /// Requests under which members were lost that were logged recently.
    #[new(default)]
    loss_warnings: LogThrottle<WarningKey>,
}

impl OperationLog {
    /// Logs a call under which a member was lost. If this member crashes too, its log shows the cause.
    pub fn warn_if_repeated_after_loss(&self, client: &Principal, call: &SlotCall) {
        // A hedged request has lost none yet.
        if call.members_lost > 0 && call.tries != 1 {
            let text = "a member was lost while it handled this request, which is now retried here";
            self.warn_of_loss(client, slot_call_info(call), text);
        }
    }

    /// Logs a request under which members were lost, at most once in a while. The number of losses is the
    /// client's claim.
    fn warn_of_loss(&self, client: &Principal, info: OperationInfo, text: &str) {
        let OperationInfo { name, mechanism, object, .. } = info;
        if !self.loss_warnings.should_log((client.clone(), name, mechanism), self.cx.clock.now()) {
            return;
        }
        let mechanism = mechanism.map(|number| format!("{number:#x}"));
        let object = object.map(|object| object.0);
        warn!(code = Event::RequestAfterLoss.code(), %client, kind = name, mechanism, object, "{text}");
    }

    pub fn start_operation(&self, info: OperationInfo) -> RunningOperation<'_> {
        RunningOperation { info, at: self.cx.clock.now(), _pending: self.metrics.begin() }
    }

    pub fn finish_operation(
        &self,
        running: RunningOperation<'_>,
        client: Principal,
        by: MemberId,
        result: &ApiResult<Answer>,
    ) {
        if is_incomplete(result) {
            return;
        }
        if result.as_ref().is_err_and(|failure| failure.kind == FailureKind::Suspect) {
            let text = "members were lost while they handled this request, which is given up";
            self.warn_of_loss(&client, running.info, text);
        }
        let duration = self.cx.clock.now().saturating_duration_since(running.at);
        let mut info = running.info;
        let metrics = &self.metrics;
        metrics.ended(info.kind, operation_result(result), duration);
        if info.tries > 1 {
            metrics.count_retry();
        }
        info.object = info.object.or_else(|| result.as_ref().ok().and_then(created_object));
        let millis = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let at = UnixMillis(self.cx.clock.unix().0.saturating_sub(millis));
        let failure = result.as_ref().err().map(|failure| (failure.ckr(), truncated(&failure.message)));
        let operation =
            LoggedOperation { at, client: with_kind(client, info.is_command), info, by, duration, failure };
        // It is normal that a standby member sends a client to another member. A request for approval is shown by itself,
        // for as long as it is open.
        let is_error = result
            .as_ref()
            .is_err_and(|failure| failure.kind != FailureKind::Standby && failure.approval.is_none());
        let error = is_error.then(|| operation.clone().into_row(&self.cx));
        self.clients.lock().record(&operation.client, at, error);
        self.recent_operations.push(operation);
    }

    /// The latest operations of this member, oldest first.
    pub fn operations(&self, client: Option<&str>, last: u32) -> Vec<Operation> {
        let last = usize::try_from(last.min(limits::EXPLAIN_ROWS_MAX)).unwrap_or(usize::MAX);
        let is_selected =
            |operation: &LoggedOperation| client.is_none_or(|name| is_called(&operation.client.0, name));
        let rows = self.recent_operations.last(last, is_selected).into_iter();
        rows.map(|operation| operation.into_row(&self.cx)).collect()
    }

    pub fn own_activity(&self) -> MemberActivity {
        let now = self.cx.clock.unix();
        let recent = self.recent_operations.select(|operation| {
            let age = Duration::from_millis(now.0.saturating_sub(operation.at.0));
            let is_counted = age <= LATENCY_WINDOW && operation.failure.is_none();
            is_counted.then_some((operation.info.kind, operation.duration, operation.by, age))
        });
        let latency = |kinds: &[Kind]| {
            percentiles(recent.iter().filter(|(kind, ..)| kinds.contains(kind)).map(|(_, took, ..)| *took))
        };
        let mut executed_by = BTreeMap::new();
        for (_, _, by, _) in recent.iter().filter(|(.., age)| *age <= limits::LOAD_WINDOW) {
            *executed_by.entry(*by).or_default() += 1;
        }
        let clients = self.clients.lock().rows().into_values().collect();
        MemberActivity {
            uses: latency(&[Kind::Sign, Kind::Verify, Kind::Encrypt, Kind::Decrypt, Kind::Wrap]),
            changes: latency(&[Kind::Create, Kind::Import, Kind::Change, Kind::Delete]),
            executed_by: executed_by.into_iter().collect(),
            clients,
            events: recent_events(),
        }
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    pub fn started(&self) -> UnixMillis {
        self.started
    }
}

impl LoggedOperation {
    fn into_row(self, cx: &Context) -> Operation {
        let (name, partition) =
            (self.info.name, cx.state.read(|state| state.partitions().shown(self.info.partition)));
        let (code, reason) = self.failure.unwrap_or_default();
        Operation {
            at: self.at,
            client: self.client.0.0,
            kind: partition.map_or_else(|| name.into(), |partition| format!("{name} in {partition}")),
            mechanism: self.info.mechanism,
            object: self.info.object,
            received_by: cx.me,
            by: self.by,
            tries: self.info.tries,
            micros: u64::try_from(self.duration.as_micros()).unwrap_or(u64::MAX),
            code,
            reason,
        }
    }
}

/// True if `name`, as an operator writes it, refers to this client.
fn is_called(client: &Principal, name: &str) -> bool {
    client.0 == name || client.application_name() == Some(name)
}

impl OperationLog {
    /// Records that this member has executed a call.
    pub fn record_caller(&self, call: &SlotCall) {
        if call.is_use_by_application() {
            let now = self.cx.clock.now();
            self.callers.lock().record(&call.who, call.process, now);
        }
    }

    /// The processes that this member has served recently.
    pub fn own_callers(&self) -> Vec<SeenProcesses> {
        self.callers.lock().report(self.cx.clock.now())
    }

    /// Asks all members, and adds up their answers.
    pub async fn callers(&self) -> Answer {
        let reports = self.cx.ask_all(calls::callers, || self.own_callers()).await;
        let counts = count_processes(reports.into_iter().filter_map(|(member, seen)| Some((member, seen?))));
        let access = self.cx.state.read(|state| state.access().clone());
        let (mut clients, mut host_configs) = (Vec::new(), BTreeMap::new());
        for (client, processes) in counts {
            let application = client.application();
            let host_config = application.and_then(|name| access.binding(&name).cloned());
            if let Some(name) = &host_config
                && let Some(config) = access.host_config(name)
            {
                host_configs.entry(name.clone()).or_insert_with(|| config.clone());
            }
            clients.push(ClientProcesses { client, processes: processes.into_iter().collect(), host_config });
        }
        Answer::Callers(Callers { clients, host_configs: host_configs.into_iter().collect() })
    }

    pub fn expire_callers(&self) {
        self.callers.lock().expire(self.cx.clock.now());
    }
}

// Who is connected, and which of the applications could use no other member, for `status`.

/// An entry ends with its connection, so the limits of connections bound it.
#[derive(Default)]
struct Connections {
    open: BTreeMap<ConnectionId, ((Principal, CallerKind), Option<Dependence>)>,
    /// The processes that made their last call while the group had one member. Only a call tells them of others.
    idle: BTreeMap<ConnectionId, (u64, Principal)>,
}

/// Root runs both commands and programs under one name.
fn with_kind(client: Principal, is_command: bool) -> (Principal, CallerKind) {
    let kind = match (client.application_name().is_some(), client.is_user()) {
        (true, _) => CallerKind::Application,
        (false, false) => CallerKind::Operator,
        (false, true) if is_command => CallerKind::CommandLine,
        (false, true) => CallerKind::SocketUser,
    };
    (client, kind)
}

/// What a request shows about its sender. Only the sender knows whether its single address is a member's own.
fn dependence(caller: &Caller, request: &Request) -> Option<Dependence> {
    let Request::Client(request) = request else { return None };
    let has_no_choice =
        matches!(request, ClientRequest::Slot(call) if !call.ranked && !call.is_to_member_slot());
    match (caller, request) {
        (Caller::Local { .. }, _) if has_no_choice => Some(Dependence::OneSocket),
        (Caller::Application(_), ClientRequest::FixedMember) => Some(Dependence::FixedList),
        _ => None,
    }
}

impl OperationLog {
    pub fn record_http(&self, connection: ConnectionId) {
        self.connections
            .lock()
            .open
            .entry(connection)
            .and_modify(|(_, why)| *why = Some(Dependence::OneHttpPort));
    }

    pub fn record_dependence(&self, connection: ConnectionId, caller: &Caller, request: &Request) {
        if let Some(why) = dependence(caller, request) {
            self.connections.lock().open.entry(connection).and_modify(|(_, known)| *known = Some(why));
        } else if let (Caller::Application(name), Request::Client(ClientRequest::Slot(call))) =
            (caller, request)
            && !call.ranked
            && !call.is_to_member_slot()
        {
            let is_alone = self.is_only_member();
            let idle = &mut self.connections.lock().idle;
            if is_alone {
                idle.entry(connection).or_insert_with(|| (call.process, Principal::of_application(name)));
            } else {
                idle.retain(|_, (process, _)| *process != call.process);
            }
        }
    }

    fn is_only_member(&self) -> bool {
        self.cx.state.read(|state| state.members().nth(1).is_none())
    }

    /// Those that are connected to this member.
    pub fn dependents(&self) -> Vec<DependentApplication> {
        let has_grown = !self.is_only_member();
        let connections = self.connections.lock();
        let configured = connections.open.values().filter_map(|((client, _), why)| Some((client, (*why)?)));
        let idle = connections
            .idle
            .values()
            .filter(|_| has_grown)
            .map(|(_, client)| (client, Dependence::FixedList));
        let all = configured.chain(idle);
        let all =
            all.map(|(client, why)| DependentApplication { client: client.clone(), member: self.cx.me, why });
        BTreeSet::from_iter(all).into_iter().collect()
    }

    /// A member that does not answer is left out: `status` shows it by its health report.
    pub async fn dependents_of_all_members(&self) -> Vec<DependentApplication> {
        let answers = self.cx.ask_all(calls::dependents, || self.dependents()).await;
        let mut all: Vec<_> = answers.into_iter().filter_map(|(_, rows)| rows).flatten().collect();
        all.sort();
        all
    }

    pub fn record_connection(&self, connection: ConnectionId, caller: &Caller, is_command: bool) {
        if !matches!(caller, Caller::Member(_) | Caller::Recovering(_) | Caller::Unproven) {
            let client = with_kind(caller.principal(), is_command);
            *self.connection_counts.lock().entry(client.clone()).or_default() += 1;
            self.connections.lock().open.insert(connection, (client, None));
        }
    }

    pub fn forget_connection(&self, connection: ConnectionId) {
        let mut connections = self.connections.lock();
        connections.idle.remove(&connection);
        let Some((client, _)) = connections.open.remove(&connection) else { return };
        drop(connections);
        let mut counts = self.connection_counts.lock();
        if let Some(others @ 1..) = counts.remove(&client).map(|count| count - 1) {
            counts.insert(client, others);
        }
    }

    /// Who is connected to this member. `with_activity` adds who has called it lately, which takes a lock of every call.
    pub fn caller_reports(&self, with_activity: bool) -> Vec<CallerReport> {
        let active = with_activity.then(|| self.clients.lock().rows()).into_iter().flatten();
        let mut all = BTreeMap::from_iter(active.map(|(client, activity)| (client, (0, Some(activity)))));
        for (client, count) in self.connection_counts.lock().iter() {
            all.entry(client.clone()).or_insert((0, None)).0 = *count;
        }
        self.cx.state.read(|state| {
            let operators =
                BTreeSet::from_iter(state.access().operators().map(|(it, _)| Principal::of_operator(it)));
            let reports = all.into_iter().map(|((client, kind), (connections, activity))| {
                let is_removed = match client.application() {
                    Some(name) => state.applications().key_of(&name).is_none(),
                    None => client.operator_name().is_some() && !operators.contains(&client),
                };
                CallerReport { client, kind, is_removed, connections, activity }
            });
            reports.collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::domain::LogIndex;
    use keyraft_protocol::SlotReply;

    use super::*;

    #[test]
    fn client_name_matches_without_its_prefix() {
        let client = Principal("client:web".into());
        assert!(is_called(&client, "web") && is_called(&client, "client:web"));
        assert!(!is_called(&client, "we") && !is_called(&Principal("uid:0".into()), "0"));
    }

    #[test]
    fn status_requests_are_not_recorded() {
        assert_eq!(operation_info(&ClientRequest::Status), None);
        let call = SlotCall::new(SlotRequest::Read(ObjectId(7)));
        assert_eq!(slot_call_info(&call).object, Some(ObjectId(7)));
        let reply = SlotReply::new(
            LogIndex(1),
            SlotAnswer::SendSealed(keyraft_core::domain::SessionObjectId([1; 16])),
        );
        assert!(is_incomplete(&Ok(Answer::Slot(Box::new(reply)))));
        assert!(!is_incomplete(&Ok(Answer::Done)));
    }

    #[test]
    fn single_address_counts_only_for_sockets() {
        let why = |caller: &Caller, ranked, to_member_slot| {
            let slot = if to_member_slot { keyraft_protocol::SlotName::Member } else { Default::default() };
            let call = SlotCall { ranked, slot, ..SlotCall::new(SlotRequest::Info) };
            dependence(caller, &Request::Client(ClientRequest::Slot(Box::new(call))))
        };
        let (local, web) = (
            Caller::Local { uid: 33, pid: None, is_operator: false },
            Caller::Application("web".parse().expect("a name")),
        );
        assert_eq!(why(&local, false, false), Some(Dependence::OneSocket));
        assert_eq!([why(&local, true, false), why(&local, false, true)], [None, None]);
        assert_eq!([why(&web, true, false), why(&web, false, false)], [None, None]);
    }
}
