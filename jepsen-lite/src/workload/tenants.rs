//! The workload for keyraft's partitions, which are called tenants here, because `partition` is a network fault.
//!
//! Workers send requests to the members' sockets, as an operator and as one client. They use no module, because members
//! must enforce the rules themselves. They change no key of `default`, where the other workloads run meanwhile.

use super::names::value_of;
use crate::environment::{Environment, Socket};
use crate::history::{Event, Process, lock};
use crate::limits;
use crate::op::{Call, Ending, Op, WorkloadConfig};
use crate::rng::Rng;
use cryptoki_sys::{
    CKK_AES, CKM_AES_ECB, CKR_ACTION_PROHIBITED, CKR_TOKEN_NOT_PRESENT, CKR_TOKEN_WRITE_PROTECTED,
    CKR_USER_NOT_LOGGED_IN,
};
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, ClientId, ClientRole, LogIndex, ManagementChange,
    Mechanism, MemberId, Name, ObjectClass, ObjectId, PartitionChange, PartitionId, PartitionSettings,
    Principal, RequestId, UseKind,
};
use keyraft_protocol::{
    Answer, ApiError, ApiResult, CallTarget, Change, ClientRequest, CreateMethod, FailureKind, KeyManagement,
    KeyRef, ManagementRequest, OperatorCall, Persistence, RetryAdvice, Role, SecretBytes, SlotAnswer,
    SlotCall, SlotRequest, Ticket,
};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// The workers during the faults. One with this index prepares the run, and observes its end.
pub const WORKERS: usize = 2;
/// Attempts of a change. They outlast most faults, because a grant with an unknown outcome excuses all later calls.
const ATTEMPTS_MAX: usize = 100;
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Longer than any run, so that no deleted key expires.
const KEEP_DELETED_SECONDS: u64 = 30 * 86_400;
/// The tenants have the numbers from 1 to this. The client never has a grant for the last one.
const TENANTS: u32 = 3;
/// With few keys, the workers often compete for one.
const LIVE_MAX: usize = 5;
/// The deleted keys that calls still name, also after a restore or purge. Older ones stay as they are until the end.
const DELETED_MAX: usize = 2;

/// Makes one call at a time.
pub struct TenantWorker<E, R> {
    environment: E,
    record: R,
    index: usize,
    members: usize,
    rng: Rng,
    requests: Requests,
}

impl<E: Environment, R: Fn(Event)> TenantWorker<E, R> {
    /// The worker with this index.
    pub fn new(environment: E, record: R, config: &WorkloadConfig, index: usize) -> Self {
        let mut rng = Rng::new(!config.seed ^ ((index as u64) << 32));
        let id = ClientId { born: LogIndex(1), nonce: rng.below(u64::MAX) };
        let requests = Requests::new(id, environment.uid(), config.seed);
        Self { environment, record, index, members: config.members, rng, requests }
    }

    /// Creates the tenants in a new and healthy group.
    ///
    /// # Errors
    /// The group refuses a step.
    pub async fn create_tenants(mut self) -> Result<(), String> {
        for tenant in 1..=TENANTS {
            for request in self.requests.create_tenant(tenant) {
                let answer = self.environment.send(0, request, limits::COMMAND_TIMEOUT).await;
                answer.map_err(|why| {
                    format!("creating a partition, which only the workloads tenants and mix need: {why}")
                })?;
            }
        }
        Ok(())
    }

    /// Makes random calls while `is_running`.
    pub async fn run(mut self, keys: &Mutex<TenantKeys>, is_running: impl Fn() -> bool) {
        let keys = || lock(keys);
        let mut due =
            vec![Call::in_tenant(Op::Grant(Some(ClientRole::Officer)), 1 + self.index as u32, None)];
        while is_running() {
            let Some(call) = due.pop() else {
                E::sleep(Duration::from_millis(self.rng.below(E::PAUSE_MAX_MS))).await;
                let member = Some(self.rng.below(self.members as u64) as usize);
                due.push(Call { member, ..keys().next_call(&mut self.rng) });
                continue;
            };
            if call.by_client && !self.requests.is_logged_in(call.tenant) {
                self.execute(&Call { op: Op::Login, key: None, ..call.clone() }, None, &is_running).await;
            }
            let ending = self.execute(&call, None, &is_running).await;
            due.extend(keys().follow_up(&call, &ending, self.members));
        }
    }

    /// Every member lists the existing and the kept keys of each tenant, and uses the existing ones.
    pub async fn record_final_state(mut self, is_running: impl Fn() -> bool) {
        for member in 0..self.members {
            let status = Socket(&self.environment, member, limits::FINAL_OBSERVATION_TIMEOUT).status().await;
            // The checkers report what is missing.
            let Ok(id) = status.map(|status| status.answered_by) else { continue };
            for tenant in 1..=TENANTS {
                let call = |op, key| Call {
                    member: Some(member),
                    is_final: true,
                    ..Call::in_tenant(op, tenant, key)
                };
                let mut due = vec![call(Op::Find, None), call(Op::ListDeleted, None)];
                while let Some(next) = due.pop() {
                    let ending = self.execute(&next, Some(id), &is_running).await;
                    if next.op == Op::Find {
                        due.extend(ending.keys().iter().map(|key| call(Op::Use, Some(*key))));
                    } else {
                        due.extend(ending.keys().last().map(|last| call(Op::ListDeleted, Some(*last))));
                    }
                }
            }
        }
    }

    /// A change is repeated with the same id at one member after another.
    async fn execute(&mut self, call: &Call, at: Option<MemberId>, is_running: &impl Fn() -> bool) -> Ending {
        let (request, limit) = (self.requests.request(call, at), limits::OBSERVATION_TIMEOUT);
        let (process, first) = (Process::Tenants(self.index), call.member.unwrap_or(0));
        (self.record)(Event::Call(process, call.clone()));
        let mut answer = self.environment.send(first, request.clone(), limit).await;
        let mut attempts = 1;
        while answer.as_ref().is_err_and(|failure| failure.retry_advice() != RetryAdvice::Fail)
            && (call.op.changes() || call.is_final)
            && attempts < ATTEMPTS_MAX
            && is_running()
        {
            E::sleep(RETRY_PAUSE).await;
            answer = self.environment.send((first + attempts) % self.members, request.clone(), limit).await;
            attempts += 1;
        }
        if attempts > 1 {
            // A refusal says nothing about the earlier attempts.
            answer = answer.map_err(|failure| ApiError { kind: FailureKind::Deadline, ..failure });
        }
        let ending = self.requests.ending(call, answer);
        (self.record)(Event::End(process, ending.clone()));
        ending
    }
}

/// The keys that the workers know, each with its tenant.
#[derive(Debug, Default)]
pub struct TenantKeys {
    live: Vec<(u64, u32)>,
    deleted: Vec<(u64, u32)>,
}

impl TenantKeys {
    fn next_call(&self, rng: &mut Rng) -> Call {
        let any = 1 + rng.below(TENANTS.into()) as u32;
        let granted = 1 + rng.below(u64::from(TENANTS) - 1) as u32;
        let create = Call { by_client: rng.below(2) == 0, ..Call::in_tenant(Op::Create, granted, None) };
        let Some((key, home)) = rng.choose(&self.live).copied() else { return create };
        let (deleted, kept_in) = rng.choose(&self.deleted).copied().unwrap_or((key, home));
        let (home, kept_in) = if rng.below(6) == 0 { (any, any) } else { (home, kept_in) };
        let client = |op, tenant, key| Call { by_client: true, ..Call::in_tenant(op, tenant, key) };
        let grant = |role| Call::in_tenant(Op::Grant(role), granted, None);
        match rng.below(32) {
            0..=2 if self.live.len() < LIVE_MAX => create,
            0..=4 => Call::in_tenant(Op::Delete, home, Some(key)),
            5..=7 => client(Op::Delete, home, Some(key)),
            8..=11 => Call::in_tenant(Op::Restore, kept_in, Some(deleted)),
            12 => Call::in_tenant(Op::Purge, kept_in, Some(deleted)),
            13..=15 => Call::in_tenant(Op::Move(any), home, Some(key)),
            16..=17 => Call::in_tenant(Op::Protect(rng.below(3) == 0), home, Some(key)),
            18..=19 => grant(None),
            20 => grant(Some(ClientRole::User)),
            21..=23 => grant(Some(ClientRole::Officer)),
            24..=25 => client(Op::Find, any, None),
            26 => client(Op::UseWithOtherLogin, home, Some(key)),
            27 => Call::in_tenant(Op::Use, 0, Some(key)),
            28 => client(Op::Read, home, Some(key)),
            29 => client(Op::Use, home, Some(key)),
            // Most neighbours of a handle are keys of `default`.
            _ => client(Op::Use, granted, Some(key + rng.below(4))),
        }
    }

    /// Notes how a call has ended, and returns the calls that test its effect at once.
    fn follow_up(&mut self, call: &Call, ending: &Ending, members: usize) -> Vec<Call> {
        let everywhere =
            |call: Call| (0..members).map(|member| Call { member: Some(member), ..call.clone() }).collect();
        match (call.op, call.key, ending.keys()) {
            // Keys that are gone must not fill the list.
            (Op::Delete, Some(key), _) if ending.is_unknown() => {
                self.live.retain(|(other, _)| *other != key);
                Vec::new()
            }
            _ if !ending.is_ok() => Vec::new(),
            (Op::Create | Op::Restore, _, &[new]) => {
                self.live.push((new, call.tenant));
                [Op::Use, Op::Read].map(|op| Call { op, key: Some(new), ..call.clone() }).into()
            }
            (Op::Delete | Op::Move(_), Some(key), _) => {
                self.live.retain(|(other, _)| *other != key);
                if let Op::Move(to) = call.op {
                    self.live.push((key, to));
                } else {
                    self.deleted.insert(0, (key, call.tenant));
                    self.deleted.truncate(DELETED_MAX);
                }
                everywhere(Call { op: Op::Use, ..call.clone() })
            }
            (Op::Grant(None), ..) => {
                let key = self.live.iter().find(|(_, home)| *home == call.tenant).map(|(key, _)| *key);
                let op = if key.is_some() { Op::Use } else { Op::Find };
                everywhere(Call { op, key, by_client: true, ..call.clone() })
            }
            (Op::Grant(Some(ClientRole::User)), ..) => {
                vec![Call { op: Op::Create, by_client: true, ..call.clone() }]
            }
            (Op::Protect(true), ..) => vec![Call { op: Op::Delete, ..call.clone() }],
            (Op::Purge, ..) => vec![Call { op: Op::Restore, ..call.clone() }],
            _ => Vec::new(),
        }
    }
}

/// What the requests of one worker depend on.
#[derive(derive_new::new)]
struct Requests {
    id: ClientId,
    /// The client's user id.
    uid: u32,
    seed: u64,
    #[new(default)]
    sequence: u64,
    /// They are kept after a revocation, as by an open session.
    #[new(default)]
    tickets: BTreeMap<u32, Ticket>,
}

impl Requests {
    /// Creates the next tenant. It has another client, whose grant must not help that of the workers.
    fn create_tenant(&mut self, tenant: u32) -> [ClientRequest; 3] {
        let settings =
            PartitionSettings { keep_deleted_seconds: Some(KEEP_DELETED_SECONDS), ..Default::default() };
        let grant = PartitionChange::Grant(Principal::of_user(self.uid ^ 1), ClientRole::Officer);
        [
            manage(self.next_change(), tenant, PartitionChange::Create(settings)),
            manage(self.next_change(), tenant, grant),
            ClientRequest::SetPin {
                partition: name(tenant),
                role: Role::User,
                pin: pin(tenant),
                keep_old_seconds: 0,
            },
        ]
    }

    fn is_logged_in(&self, tenant: u32) -> bool {
        self.tickets.contains_key(&tenant)
    }

    /// With `member`, no other one may execute an operator's call. No request names an index that it has seen, so that a
    /// member that is behind gets no hint.
    fn request(&mut self, call: &Call, member: Option<MemberId>) -> ClientRequest {
        let (change, client) = (self.next_change(), Principal::of_user(self.uid));
        let object = ObjectId(call.key.unwrap_or(0));
        let manage = |what| manage(change, call.tenant, what);
        let request = match call.op {
            Op::Grant(Some(role)) => return manage(PartitionChange::Grant(client, role)),
            Op::Grant(None) => return manage(PartitionChange::Revoke(client)),
            Op::Move(to) => return manage(PartitionChange::Move(vec![object], name(to))),
            Op::Protect(true) => return manage(PartitionChange::Protect(vec![object])),
            Op::Protect(false) => return manage(PartitionChange::Unprotect(vec![object])),
            Op::Purge => return manage(PartitionChange::Purge(vec![object])),
            Op::Login => {
                SlotRequest::Login { role: Role::User, pin: pin(call.tenant), attempt: change.request }
            }
            Op::Create => self.import(change),
            Op::Use | Op::UseWithOtherLogin => SlotRequest::Use {
                key: KeyRef::Object(object),
                kind: UseKind::Encrypt,
                mechanism: Mechanism::plain(CKM_AES_ECB),
                data: SecretBytes(vec![7; 16].into()),
            },
            Op::Read => SlotRequest::Read(object),
            Op::Delete => SlotRequest::Destroy { change, object },
            Op::Restore => SlotRequest::Manage(KeyManagement::Restore(change, vec![object])),
            Op::ListDeleted => SlotRequest::Manage(KeyManagement::ListDeleted(call.key.map(|_| object))),
            _ => SlotRequest::Find { template: Attributes::new(), after: None },
        };
        let partition = PartitionId(call.tenant);
        if !call.by_client {
            let at = CallTarget { member, partition };
            return ClientRequest::Operator(Box::new(OperatorCall {
                at,
                seen: LogIndex(0),
                request,
                time_left_ms: 0,
            }));
        }
        let wants_own = call.op != Op::UseWithOtherLogin;
        let ticket = self.tickets.iter().find(|(tenant, _)| (**tenant == call.tenant) == wants_own);
        let ticket = ticket.map(|(_, ticket)| ticket.clone());
        ClientRequest::Slot(Box::new(SlotCall {
            slot: partition.into(),
            ticket,
            tries: 1,
            ..SlotCall::new(request)
        }))
    }

    fn ending(&mut self, call: &Call, answer: ApiResult<Answer>) -> Ending {
        let answer = match answer {
            Ok(Answer::Slot(reply) | Answer::Operator { reply, .. }) => reply.answer,
            Ok(_) => SlotAnswer::Done,
            Err(failure) => {
                if failure.ckr() == CKR_USER_NOT_LOGGED_IN && call.op != Op::UseWithOtherLogin {
                    self.tickets.remove(&call.tenant);
                }
                return refusal(failure);
            }
        };
        let objects = match answer {
            SlotAnswer::Output(output) => return Ending::Output(output.0.to_vec()),
            SlotAnswer::Record(record) => return Ending::Output(record.bytes(A::LABEL).to_vec()),
            SlotAnswer::Found { objects, .. } => objects,
            SlotAnswer::Deleted { objects, .. } => objects.iter().map(|deleted| deleted.object).collect(),
            SlotAnswer::Created(created) => created
                .iter()
                .filter_map(|new| if let KeyRef::Object(id) = new.key { Some(id) } else { None })
                .collect(),
            SlotAnswer::Ticket(ticket) => {
                self.tickets.insert(call.tenant, ticket);
                Vec::new()
            }
            _ => Vec::new(),
        };
        Ending::Keys(objects.iter().map(|object| object.0).collect())
    }

    fn next_change(&mut self) -> Change {
        self.sequence += 1;
        Change { request: RequestId { client: self.id, sequence: self.sequence }, watermark: self.sequence }
    }

    /// Keys are created by value, so that the search for plaintext covers kept and restored ones.
    fn import(&self, change: Change) -> SlotRequest {
        let label = format!("{}.{}", self.id.nonce, self.sequence);
        let mut template = Attributes::from([
            (A::CLASS, V::Number(ObjectClass::SecretKey.number())),
            (A::KEY_TYPE, V::Number(CKK_AES)),
            (A::VALUE, V::Bytes(value_of(self.seed, &label).to_vec())),
            (A::LABEL, V::Bytes(label.into_bytes())),
        ]);
        template.extend([A::TOKEN, A::PRIVATE, A::SENSITIVE, A::ENCRYPT].map(|flag| (flag, V::Bool(true))));
        SlotRequest::Create {
            change,
            keep: Persistence::Replicated,
            by: Box::new(CreateMethod::Create { template }),
        }
    }
}

fn refusal(failure: ApiError) -> Ending {
    let why = match failure.ckr() {
        CKR_TOKEN_NOT_PRESENT => "no-grant",
        CKR_TOKEN_WRITE_PROTECTED => "no-officer",
        CKR_USER_NOT_LOGGED_IN => "no-login",
        CKR_ACTION_PROHIBITED => "protection",
        _ if failure.is_not_found() => "no-key",
        _ => return Ending::Unknown(failure.message),
    };
    Ending::Failed(why.into())
}

fn manage(id: Change, tenant: u32, change: PartitionChange) -> ClientRequest {
    ClientRequest::Management(Box::new(ManagementRequest::Change {
        id,
        change: ManagementChange::Partition(name(tenant), change),
    }))
}

fn name(tenant: u32) -> Name {
    format!("tenant-{tenant}").parse().expect("is a valid name")
}

fn pin(tenant: u32) -> SecretBytes {
    SecretBytes(format!("pin-of-tenant-{tenant}").into_bytes().into())
}
