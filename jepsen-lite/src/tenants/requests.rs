//! The request for each call in a tenant, and what its answer means. Pure.

use super::call::{Action, Ending, TenantCall};
use crate::workload::value_of;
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
    Answer, ApiError, ApiResult, CallTarget, Change, ClientRequest, CreateMethod, KeyManagement, KeyRef,
    ManagementRequest, OperatorCall, Persistence, Role, SecretBytes, SlotAnswer, SlotCall, SlotRequest,
    Ticket,
};
use std::collections::BTreeMap;

/// Longer than any run, so that no deleted key expires.
const KEEP_DELETED_SECONDS: u64 = 30 * 86_400;

/// What the requests of one worker depend on.
#[derive(derive_new::new)]
pub struct Requests {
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
    pub fn create_tenant(&mut self, tenant: u32) -> [ClientRequest; 3] {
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

    pub fn is_logged_in(&self, tenant: u32) -> bool {
        self.tickets.contains_key(&tenant)
    }

    /// With `member`, no other one may execute an operator's call. No request names an index that it has seen, so that a
    /// member that is behind gets no hint.
    pub fn request(&mut self, call: TenantCall, member: Option<MemberId>) -> ClientRequest {
        let (change, client) = (self.next_change(), Principal::of_user(self.uid));
        let object = ObjectId(call.key.unwrap_or(0).unsigned_abs());
        let manage = |what| manage(change, call.tenant, what);
        let request = match call.action {
            Action::Grant(Some(role)) => return manage(PartitionChange::Grant(client, role)),
            Action::Grant(None) => return manage(PartitionChange::Revoke(client)),
            Action::Move(to) => return manage(PartitionChange::Move(vec![object], name(to))),
            Action::Protect(true) => return manage(PartitionChange::Protect(vec![object])),
            Action::Protect(false) => return manage(PartitionChange::Unprotect(vec![object])),
            Action::Purge => return manage(PartitionChange::Purge(vec![object])),
            Action::Login => {
                SlotRequest::Login { role: Role::User, pin: pin(call.tenant), attempt: change.request }
            }
            Action::Create => self.import(change),
            Action::Find => SlotRequest::Find { template: Attributes::new(), after: None },
            Action::Use | Action::UseWithOtherLogin => SlotRequest::Use {
                key: KeyRef::Object(object),
                kind: UseKind::Encrypt,
                mechanism: Mechanism::plain(CKM_AES_ECB),
                data: SecretBytes(vec![7; 16].into()),
            },
            Action::Read => SlotRequest::Read(object),
            Action::Delete => SlotRequest::Destroy { change, object },
            Action::Restore => SlotRequest::Manage(KeyManagement::Restore(change, vec![object])),
            Action::ListDeleted => SlotRequest::Manage(KeyManagement::ListDeleted(call.key.map(|_| object))),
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
        let wants_own = call.action != Action::UseWithOtherLogin;
        let ticket = self.tickets.iter().find(|(tenant, _)| (**tenant == call.tenant) == wants_own);
        let ticket = ticket.map(|(_, ticket)| ticket.clone());
        ClientRequest::Slot(Box::new(SlotCall {
            slot: partition.into(),
            ticket,
            tries: 1,
            ..SlotCall::new(request)
        }))
    }

    pub fn ending(&mut self, call: TenantCall, answer: ApiResult<Answer>) -> Ending {
        let answer = match answer {
            Ok(Answer::Slot(reply) | Answer::Operator { reply, .. }) => reply.answer,
            Ok(_) => SlotAnswer::Done,
            Err(failure) => {
                if failure.ckr() == CKR_USER_NOT_LOGGED_IN && call.action != Action::UseWithOtherLogin {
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
        Ending::Keys(objects.iter().map(|object| object.0 as i64).collect())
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
    Ending::Refused(why.into())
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
