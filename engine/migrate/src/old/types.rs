//! The state and the commands. The order of fields and variants is the format.

#![expect(dead_code, reason = "bincode has no field names, so unused fields have to be decoded too")]

use std::collections::{BTreeMap, BTreeSet};

use keyraft_core::clock::UnixMillis;
use keyraft_core::domain::{
    AutoRecovery, ClientId, ClusterEpoch, ContentKey, DirectChanges, Envelope, Fingerprint, Generation,
    GroupId, GroupOption, InviteId, IsolatedService, KeyAlgorithm, LeaveReason, LogIndex, MechanismInfo,
    MemberId, Name, ObjectClass, ObjectId, Options, PartialKeys, Principal, RejoinAttempts, RequestId,
    Residency, Role, ServingRole, TokenIdentity, Version, WrapAlgorithm,
};
use keyraft_engine::local_changes::MemberObject;
use keyraft_state::{AttemptTag, Fence, Finalization, Invite, Phase, Refusal, SyncState};
use serde::{Deserialize, Deserializer};

#[derive(Default, Deserialize)]
pub(crate) struct State {
    pub applied: LogIndex,
    pub group: Option<Group>,
    #[serde(deserialize_with = "options")]
    pub options: Options,
    pub members: BTreeMap<MemberId, Member>,
    pub next_member: u64,
    pub invites: BTreeMap<InviteId, Invite>,
    pub smks: BTreeMap<Generation, Smk>,
    pub objects: BTreeMap<ObjectId, Object>,
    pending: Vec<RequestId>,
    pub next_object: u64,
    pub reserved: BTreeMap<MemberId, BTreeSet<ObjectId>>,
    pub requests: RequestTable,
    pub pins: Pins,
    pub applications: BTreeMap<Name, Fingerprint>,
    fence: Option<Fence>,
}

/// The first eight of today's options. The others get their defaults.
fn options<'de, D: Deserializer<'de>>(from: D) -> Result<Options, D::Error> {
    let old =
        <(PartialKeys, bool, IsolatedService, bool, AutoRecovery, bool, u32, DirectChanges)>::deserialize(
            from,
        )?;
    Ok(Options {
        partial_keys: old.0,
        allow_inmemory_import: old.1,
        isolated_service: old.2,
        allow_init_token: old.3,
        auto_recovery: old.4,
        primary_override: old.5,
        uptime_margin_s: old.6,
        direct_changes: old.7,
        ..Options::default()
    })
}

/// The certificate of the CA, and its encrypted key.
type Authority = (Vec<u8>, Envelope);

#[derive(Clone, Deserialize)]
pub(crate) struct Group {
    pub id: GroupId,
    pub epoch: ClusterEpoch,
    pub label: String,
    pub authority: Authority,
}

#[derive(Deserialize)]
pub(crate) struct Member {
    pub card: Card,
    pub sync_state: SyncState,
    pub index: LogIndex,
    pub serving_role: ServingRole,
    pub rejoin_attempts: RejoinAttempts,
    pub priority: u8,
}

#[derive(Deserialize)]
pub(crate) struct Card {
    pub name: String,
    pub address: String,
    pub tls: Fingerprint,
    pub transport_key: Vec<u8>,
    pub profile: Profile,
}

#[derive(Deserialize)]
pub(crate) struct Profile {
    pub identity: TokenIdentity,
    wrap_formats: Vec<WrapAlgorithm>,
    pub key_types: Vec<KeyAlgorithm>,
    pub key_types_in_memory: Vec<KeyAlgorithm>,
    exact_lengths: bool,
    unwrap_template: bool,
    residency: Residency,
    pub mechanisms: Vec<MechanismInfo>,
}

#[derive(Deserialize)]
pub(crate) struct Smk {
    pub generation: Generation,
    pub self_blob: Vec<u8>,
    /// The recovery key, and the SMK and the envelope key under it.
    pub recovery: Option<(Vec<u8>, Vec<u8>, Vec<u8>)>,
}

#[derive(Deserialize)]
pub(crate) struct Object {
    pub content: ContentKey,
    pub class: ObjectClass,
    pub phase: Phase,
    pub excluded: BTreeMap<MemberId, Refusal>,
    pub index: LogIndex,
}

#[derive(Default, Deserialize)]
pub(crate) struct Pins {
    pub user: Pin,
    pub security_officer: Pin,
    pub tries: BTreeMap<(Principal, Role), Tries>,
}

#[derive(Default, Deserialize)]
pub(crate) struct Pin {
    pub hash: Option<String>,
    pub version: u32,
    by: Option<RequestId>,
}

#[derive(Default, Deserialize)]
pub(crate) struct Tries {
    pub attempts: Vec<(RequestId, AttemptTag)>,
    pub last: LogIndex,
}

#[derive(Deserialize)]
pub(crate) struct NewObject {
    pub content: ContentKey,
    pub class: ObjectClass,
    pub envelope: Envelope,
    pub excluded: BTreeMap<MemberId, Refusal>,
}

#[derive(Deserialize)]
pub(crate) struct Bootstrap {
    pub group: GroupId,
    pub epoch: ClusterEpoch,
    pub label: String,
    pub card: Card,
    pub smk: Smk,
    pub authority: Authority,
    #[serde(deserialize_with = "options")]
    pub options: Options,
}

#[derive(Deserialize)]
pub(crate) enum Command {
    Bootstrap(Box<Bootstrap>),
    Invite {
        id: InviteId,
        secret_hash: [u8; 32],
        expires: UnixMillis,
        at: UnixMillis,
        serving_role: ServingRole,
    },
    Admit {
        invite: InviteId,
        at: UnixMillis,
        card: Box<Card>,
    },
    Announce {
        member: MemberId,
        card: Box<Card>,
    },
    RemoveMember {
        member: MemberId,
    },
    EnterInSync {
        member: MemberId,
    },
    ReachInSync {
        member: MemberId,
        reached: LogIndex,
    },
    LeaveInSync {
        member: MemberId,
        reason: LeaveReason,
    },
    ReserveIds {
        member: MemberId,
        count: u64,
    },
    Create {
        request: Request,
        objects: Vec<NewObject>,
    },
    Finalize(Vec<Finalization>),
    Remove {
        request: Request,
        objects: Vec<ObjectId>,
    },
    SetOption(GroupOption),
    SetPin {
        role: Role,
        hash: Option<String>,
        follows: u32,
        by: Option<RequestId>,
    },
    CountPinAttempt {
        who: Principal,
        role: Role,
        attempt: RequestId,
        tag: AttemptTag,
    },
    ClearPin {
        who: Principal,
        role: Role,
    },
    Replace {
        request: Request,
        object: NewObject,
    },
    AddClient {
        name: Name,
        tls: Fingerprint,
    },
    RemoveClient {
        name: Name,
    },
    SetServingRole {
        member: MemberId,
        serving_role: ServingRole,
    },
    CountRetry {
        member: MemberId,
    },
    RequestReadmission {
        member: MemberId,
    },
    SetPriority {
        member: MemberId,
        priority: u8,
    },
    ConfirmFence {
        member: MemberId,
        since: LogIndex,
    },
    CompareFailed {
        request: Request,
        object: ObjectId,
        version: Version,
    },
}

/// The changes in a member's own slot.
#[derive(Deserialize)]
pub(crate) struct OwnSlot {
    pub group: GroupId,
    pub member: MemberId,
    pub last: u32,
    pub objects: BTreeMap<ObjectId, MemberObject>,
    pub deleted: BTreeSet<ObjectId>,
    recent_deletions: Vec<RequestId>,
}

// The request table, which decides whether a repeated command takes effect.

const CLIENTS_MAX: usize = 4096;
const OUTCOMES_PER_CLIENT_MAX: usize = 1024;

#[derive(Deserialize)]
pub(crate) struct Request {
    pub id: RequestId,
    watermark: u64,
    parameters: [u8; 16],
}

#[derive(Clone, Deserialize)]
#[expect(dead_code, reason = "bincode has no field names, so unused fields have to be decoded too")]
pub(crate) enum Outcome {
    Creating(Vec<ObjectId>),
    Removing(Vec<ObjectId>),
    Created(Vec<ObjectId>),
    Removed(Vec<ObjectId>),
    Aborted(Refusal),
    /// The number of the variant `NoSuchObject`, the only rejection that was recorded, and its object.
    Rejected(u32, ObjectId),
    Replaced(ObjectId),
    Differs(ObjectId),
}

impl Outcome {
    fn is_open(&self) -> bool {
        matches!(self, Self::Creating(_) | Self::Removing(_))
    }
}

#[derive(Default, Deserialize)]
pub(crate) struct RequestTable {
    clients: BTreeMap<ClientId, Client>,
    forgotten: Option<LogIndex>,
}

#[derive(Default, Deserialize)]
struct Client {
    watermark: u64,
    last: LogIndex,
    open: u64,
    outcomes: BTreeMap<u64, ([u8; 16], Outcome)>,
}

impl RequestTable {
    pub fn get(&self, id: RequestId) -> Option<&Outcome> {
        Some(&self.clients.get(&id.client)?.outcomes.get(&id.sequence)?.1)
    }

    /// True if the request is new, has not expired, and fits into the table.
    pub fn accepts(&self, request: &Request, index: LogIndex) -> bool {
        let RequestId { client, sequence } = request.id;
        if sequence < request.watermark.max(1) {
            return false;
        }
        let Some(row) = self.clients.get(&client) else {
            let has_room = self.clients.len() < CLIENTS_MAX || self.longest_idle().is_some();
            return client.born < index && self.forgotten < Some(client.born) && has_room;
        };
        let watermark = row.watermark.max(request.watermark);
        let kept = row.outcomes.iter().filter(|(at, (_, outcome))| **at >= watermark || outcome.is_open());
        !row.outcomes.contains_key(&sequence)
            && sequence >= watermark
            && kept.count() < OUTCOMES_PER_CLIENT_MAX
    }

    pub fn record(&mut self, request: &Request, index: LogIndex, outcome: Outcome) {
        let RequestId { client, sequence } = request.id;
        if !self.clients.contains_key(&client)
            && self.clients.len() >= CLIENTS_MAX
            && let Some(idle) = self.longest_idle()
        {
            self.clients.remove(&idle);
            self.forgotten = self.forgotten.max(Some(idle.born));
        }
        let row = self.clients.entry(client).or_default();
        let watermark = row.watermark.max(request.watermark);
        row.outcomes.retain(|at, (_, outcome)| *at >= watermark || outcome.is_open());
        (row.watermark, row.last) = (watermark, index);
        row.open += u64::from(outcome.is_open());
        row.outcomes.insert(sequence, (request.parameters, outcome));
    }

    /// Ends an open request.
    pub fn finish(&mut self, id: RequestId, index: LogIndex, outcome: Outcome) {
        let Some(client) = self.clients.get_mut(&id.client) else { return };
        let Some(row) = client.outcomes.get_mut(&id.sequence) else { return };
        row.1 = outcome;
        client.open = client.open.saturating_sub(1);
        client.last = index;
    }

    fn longest_idle(&self) -> Option<ClientId> {
        let idle = self.clients.iter().filter(|(_, row)| row.open == 0);
        idle.min_by_key(|(client, row)| (row.last, **client)).map(|(client, _)| *client)
    }
}
