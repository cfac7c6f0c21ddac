//! The group with its partitions, clients and keys. All partitions have the same PINs, so that no PIN separates them.

use super::connection::{Connection, as_user, with_certificate};
use super::rows::Expected;
use cryptoki_sys::*;
use keyraft_core::domain::{
    AttributeType as A, AttributeValue as V, Attributes, ClientId, ClientRole, LogIndex, ManagementChange,
    Mechanism, Name, ObjectId, PartitionChange, PartitionId, PartitionSettings, RequestId,
};
use keyraft_protocol::*;
use keyraft_tests::clients::{PIN, SO_PIN};
use keyraft_tests::group::free_port;
use keyraft_tests::{Group, TokenKind, backups};
use std::cell::{Cell, RefCell};
use std::fmt::{Debug, Display};

/// The partition that the others must learn nothing about.
pub const CA: PartitionId = PartitionId(1);
pub const WEB: PartitionId = PartitionId(2);
pub const UNUSED_HANDLE: ObjectId = ObjectId(987_654);
/// A user of the socket that was given no grant, and so is an officer of `default`.
pub const SOCKET_OF_DEFAULT: &str = "uid:60001";
/// One that is a user of `ca`.
pub const SOCKET_OF_CA: &str = "uid:60002";

pub struct Setup {
    pub group: Group,
    /// The member that gets the requests.
    pub at: usize,
    pub kmip_ports: [u16; 2],
    pub status: GroupStatus,
    pub mismatches: RefCell<Vec<String>>,
    sequence: Cell<u64>,
    seen: Cell<LogIndex>,
}

pub fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

pub fn secret(text: &str) -> SecretBytes {
    SecretBytes(text.as_bytes().to_vec().into())
}

/// A template in which `flags` are true.
pub fn template(keep: Persistence, flags: &[u64], numbers: &[(u64, u64)]) -> Attributes {
    let flags = flags.iter().map(|flag| (A(*flag), V::Bool(true)));
    let numbers = numbers.iter().map(|(attribute, number)| (A(*attribute), V::Number(*number)));
    flags.chain(numbers).chain([(A(CKA_TOKEN), V::Bool(keep != Persistence::Session))]).collect()
}

pub fn aes(keep: Persistence, flags: &[u64]) -> CreateMethod {
    CreateMethod::Generate {
        mechanism: Mechanism::plain(CKM_AES_KEY_GEN),
        template: template(keep, flags, &[(CKA_VALUE_LEN, 32)]),
    }
}

pub fn handle(key: &KeyRef) -> ObjectId {
    let KeyRef::Object(object) = key else { panic!("{key:?} is no token object") };
    *object
}

impl Setup {
    pub async fn new() -> Self {
        let mut group = Group::prepare(&[TokenKind::Embedded; 2]);
        let kmip_ports = [(); 2].map(|()| free_port());
        group.allow_user(60001);
        for (member, port) in group.members.iter().zip(kmip_ports) {
            member.edit_config("[60001]", &format!("[60001, 60002]\nkmip = '127.0.0.1:{port}'"));
        }
        let (recovery_key, _) = backups::new_key(&group, "recovery");
        group.create_group_with(&["--recovery-key", &recovery_key]).await;
        for client in ["user", "officer", "web", "old", "revoked"] {
            group.json(0, &["client", "add", client, "--out", client]).await;
        }
        group.json(0, &["operator", "add", "ann", "--out", "ann"]).await;
        group.json(0, &["operator", "add", "auditor", "--out", "auditor", "--read-only"]).await;
        let status = group.status(0).await;
        let seen = status.applied.into();
        let setup = Self {
            group,
            at: 0,
            kmip_ports,
            status,
            mismatches: RefCell::default(),
            sequence: 0.into(),
            seen,
        };
        for partition in ["ca", "web"] {
            let settings =
                PartitionSettings { keep_deleted_seconds: Some(86_400), ..PartitionSettings::default() };
            setup.change_partition(partition, PartitionChange::Create(settings));
        }
        for partition in ["default", "ca", "web"] {
            for (role, pin) in [(Role::User, PIN), (Role::SecurityOfficer, SO_PIN)] {
                setup.manage(ClientRequest::SetPin {
                    partition: name(partition),
                    role,
                    pin: secret(pin),
                    keep_old_seconds: 0,
                });
            }
        }
        for (client, partition, role) in [
            ("user", "ca", ClientRole::User),
            (SOCKET_OF_CA, "ca", ClientRole::User),
            ("officer", "ca", ClientRole::Officer),
            ("revoked", "ca", ClientRole::Officer),
            ("web", "web", ClientRole::Officer),
        ] {
            setup.grant(client, partition, Some(role));
            setup.grant(client, "default", None);
        }
        setup
    }

    pub fn connect(&self, client: &str) -> Connection {
        let member = &self.group.members[self.at];
        let socket = member.dir.join("sock");
        let stream = match client.strip_prefix("uid:") {
            Some("0") => Box::new(std::os::unix::net::UnixStream::connect(socket).expect("connects")),
            Some(uid) => as_user(uid.parse().expect("a number"), &socket),
            None => with_certificate(&self.group.path(client), &self.status.members[self.at].address),
        };
        let is_operator = ["uid:0", "ann", "auditor"].contains(&client);
        Connection::open(stream, if is_operator { Hello::anonymous() } else { Hello::application() })
    }

    pub fn change(&self) -> Change {
        self.sequence.set(self.sequence.get() + 1);
        // Samples are not sent in the order of their creation, so each has a client of its own.
        let client = ClientId { born: self.seen.get(), nonce: self.sequence.get() };
        Change { request: RequestId { client, sequence: 1 }, watermark: 1 }
    }

    pub fn manage(&self, request: ClientRequest) -> Answer {
        self.connect("uid:0").send(Request::Client(request)).expect("root may send it")
    }

    pub fn change_partition(&self, partition: &str, change: PartitionChange) {
        let change = ManagementChange::Partition(name(partition), change);
        self.manage(ClientRequest::Management(
            ManagementRequest::Change { id: self.change(), change }.into(),
        ));
    }

    /// None revokes.
    pub fn grant(&self, client: &str, partition: &str, role: Option<ClientRole>) {
        let client = Principal::parse_client(client).expect("a client");
        self.change_partition(
            partition,
            match role {
                Some(role) => PartitionChange::Grant(client, role),
                None => PartitionChange::Revoke(client),
            },
        );
    }

    /// An application's call. It claims to be an operator's, which must not matter.
    pub fn call(
        &self,
        from: &Connection,
        slot: SlotName,
        ticket: Option<&Ticket>,
        request: SlotRequest,
    ) -> ApiResult<SlotAnswer> {
        let (who, ticket, seen) = (Principal::operator(), ticket.cloned(), self.seen.get());
        self.slot_answer(
            from,
            ClientRequest::Slot(SlotCall { who, slot, ticket, seen, ..SlotCall::new(request) }.into()),
        )
    }

    /// An operator's call in `ca`.
    pub fn operator_call(&self, from: &Connection, request: SlotRequest) -> ApiResult<SlotAnswer> {
        let at = CallTarget { member: None, partition: CA };
        self.slot_answer(
            from,
            ClientRequest::Operator(
                OperatorCall { at, seen: self.seen.get(), request, time_left_ms: 0 }.into(),
            ),
        )
    }

    fn slot_answer(&self, from: &Connection, request: ClientRequest) -> ApiResult<SlotAnswer> {
        let answer = from.send(Request::Client(request))?;
        let (Answer::Slot(reply) | Answer::Operator { reply, .. }) = answer else { panic!("{answer:?}") };
        self.seen.set(self.seen.get().max(reply.index));
        Ok(reply.answer)
    }

    pub fn by_root(&self, request: SlotRequest) -> SlotAnswer {
        self.operator_call(&self.connect("uid:0"), request.clone())
            .unwrap_or_else(|error| panic!("{request:?}: {error}"))
    }

    /// Creates objects in `ca`.
    pub fn create(&self, keep: Persistence, by: CreateMethod) -> Vec<CreatedObject> {
        match self.by_root(SlotRequest::Create { change: self.change(), keep, by: by.into() }) {
            SlotAnswer::Created(created) => created,
            other => panic!("{other:?}"),
        }
    }

    pub fn log_in(&self, from: &Connection, slot: SlotName) -> Ticket {
        let login = SlotRequest::Login { role: Role::User, pin: secret(PIN), attempt: self.change().request };
        match self.call(from, slot, None, login) {
            Ok(SlotAnswer::Ticket(ticket)) => ticket,
            other => panic!("{slot:?}: {other:?}"),
        }
    }

    pub fn handles_of_ca(&self) -> Vec<ObjectId> {
        match self.by_root(SlotRequest::Find { template: Attributes::new(), after: None }) {
            SlotAnswer::Found { objects, .. } => objects,
            other => panic!("{other:?}"),
        }
    }

    /// Notes a mismatch. The test continues, so that it reports all.
    pub fn check(&self, holds: bool, what: impl Display, got: &impl Debug) {
        if !holds {
            self.mismatches.borrow_mut().push(format!(
                "member {}, {what}: got {:.400}",
                self.at,
                format!("{got:?}")
            ));
        }
    }

    pub fn expect(
        &self,
        who: &str,
        request: &impl Debug,
        expected: Expected,
        result: &ApiResult<impl Debug>,
    ) {
        self.check(
            expected.is_met_by(result),
            format!("{who}, {:.260}: expected {expected:?}", format!("{request:?}")),
            result,
        );
    }
}

/// An answer as text, in which these handles look like the unused one.
pub fn without_handles(answer: &impl Debug, handles: &[ObjectId]) -> String {
    let text = format!("{answer:?}");
    let words = text.split(|c: char| !c.is_alphanumeric());
    let is_handle = |word: &str| {
        word.parse().is_ok_and(|id| ObjectId(id) == UNUSED_HANDLE || handles.contains(&ObjectId(id)))
    };
    words.map(|word| if is_handle(word) { "N" } else { word }).collect::<Vec<_>>().join(" ")
}
